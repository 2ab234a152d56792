"""Keeps the implied cells that never vary out of a study's record, because they may be passwords.

A *cell* is the value of one column in a call's row. *Implied* cells are not arguments: they are the attributes of an
object, the variables of a closure, and default arguments.

The first value of each implied column is its *baseline*, and stays in memory. The record has a placeholder for it. The
first call that has another value, lacks the attribute, or passes the column as an argument *reveals* the baseline,
which is then recorded too.
"""

from collections.abc import Mapping
from typing import Any, Final

AT_BASELINE: Final[list[Any]] = []

Cells = dict[str, Any]
ColumnsOfArguments = Mapping[tuple[str, str], frozenset[str]]  # the implied columns, by an argument's name and class


class Baselines:
    """The baselines of one function in one run."""

    def __init__(self) -> None:
        self._values: Cells = {}  # the baseline of each column
        self._revealed: set[str] = set()
        self._passed: set[str] = set()  # the columns that some call has passed as arguments
        self._first_columns: dict[object, frozenset[str]] = {}  # the implied columns that each argument had at first
        # The latest implied cells, their types, and their concealed form, which many calls may share.
        self._latest: tuple[Cells, list[type], Cells] = {}, [], {}

    def conceal(self, cells: Cells, implied: Cells, columns: ColumnsOfArguments) -> tuple[Cells | None, Cells | None]:
        """Return a call's implied cells with placeholders, and the baselines that the call reveals.

        Either is None if it would be empty. `cells` has the arguments that the call passes.
        """
        self._passed.update(cells)
        # A column varies if an argument has gained or lost it since the first call.
        varying: set[str] = set()
        for argument, names in columns.items():
            varying |= names ^ self._first_columns.setdefault(argument, names)
        if not implied and not self._values:
            return None, None

        # A column also varies if its value differs from the baseline. The types are compared because 1 equals 1.0.
        # If the implied cells are the same as in the previous call, its concealed form is used again.
        latest_implied, latest_types, concealed = self._latest
        types = [*map(type, implied.values())]
        if implied != latest_implied or types != latest_types:
            concealed = {column: self._conceal_cell(column, cell) for column, cell in implied.items()}
            varying |= {column for column, cell in concealed.items() if cell is not AT_BASELINE}
            self._latest = implied, types, concealed

        # Reveal, once, the baseline of each column that varies or that some call passes as an argument.
        newly_revealed = {column for column in (varying | self._passed) - self._revealed if column in self._values}
        self._revealed |= newly_revealed
        revealed = {column: self._values[column] for column in newly_revealed}
        return concealed or None, revealed or None

    def _conceal_cell(self, column: str, cell: Any) -> Any:
        """Return the placeholder if a cell has its column's baseline. The first cell of a column sets that baseline."""
        baseline = self._values.setdefault(column, cell)
        return AT_BASELINE if _is_same(baseline, cell) else cell


def _is_same(first: Any, second: Any) -> bool:
    return first is second or repr(first) == repr(second)  # 1 equals 1.0, and a NaN does not equal itself.
