"""Takes the cells of a table from the pickled results of an executor's calls, and reports what it has to leave out."""

from collections import Counter
from collections.abc import Iterable, Set
from typing import Any, Final

from ...common.text.json_values import with_string_keys
from ...protocol.headers import CALL, PICKLED
from ..types.calls import SCALARS
from ..types.job_details import JobDetails
from ..types.job_search import JobRow
from ..types.pickle_literals import OPCODES_MAX, fields_of, literal_of

COLUMNS_MAX: Final = 2_000  # A result with more items gives no cells.
NESTED_MAX: Final = 32  # A dictionary or tuple inside a result gives cells if it has no more items.
LEVELS_MAX: Final = 8  # Dataclasses give cells down to this depth.
NAMED_MAX: Final = 5
ADVICE: Final = (
    "Only numbers and strings become cells, up to two levels deep in small dictionaries and tuples. Return a flat "
    "dictionary such as {'loss': float(loss)}, or run the study's script again, which gets the stored objects"
)


def flatten_result(job: JobRow | JobDetails, result: Any, is_saved: bool = False) -> dict[Any, Any]:
    """Return the table cells for the pickled result of an executor's call, or {} if the result is no such pickle.

    A dictionary or tuple gives a cell for each item, and any other result gives the single cell "value". An ellipsis
    stands for any object that is not a scalar.

    `is_saved` means that the table is saved rather than displayed. Only a saved table gets the fields of dataclasses,
    because a pickle does not say which of them have `repr=False`.
    """
    # The job's arguments say whether its result is pickled. If they were not kept, assume that it is.
    flags = job.arguments if isinstance(job.arguments, dict) else {"pickled_results": True}
    is_pickle = type(result) is bytes and flags.get("pickled_results") and str(job.task).startswith((CALL, PICKLED))
    # A pickle starts with the byte 0x80.
    if not is_pickle or result[:1] != b"\x80":
        return {}

    # Read the value without unpickling it. A block is a job of several calls, so it has no single result.
    literal: Any = ... if flags.get("block") else literal_of(result, None if is_saved else OPCODES_MAX)
    if literal is None:
        return {}
    if is_saved:
        literal = fields_of(literal) or literal  # A dataclass becomes a dictionary of its fields.
    if type(literal) not in (dict, tuple) or len(literal) > COLUMNS_MAX:
        literal = {"value": literal}

    cells = _collect_cells(literal, is_saved)
    # Join the keys on the path to a nested value with dots.
    return with_string_keys(cells, lambda key: ".".join(map(str, key)) if type(key) is tuple else str(key))


def _collect_cells(literal: Any, expands_dataclasses: bool) -> dict[Any, Any]:
    """Return the values in a dictionary or tuple by their key, or by their path of keys if they are nested."""
    cells: dict[Any, Any] = {}
    expanded_count = 0  # Objects can refer to each other, so the number of their fields needs a limit too.

    def add(path: tuple[Any, ...], value: Any) -> None:
        """Add a cell for the value at this path of keys, or recurse into the value.

        Dataclasses are expanded within the limits. Small dictionaries and tuples are expanded only at the top level.
        """
        nonlocal expanded_count
        depth = len(path)
        fields = fields_of(value) if expands_dataclasses and depth < LEVELS_MAX else None
        is_small_container = type(value) in (dict, tuple) and len(value) <= NESTED_MAX

        if fields and expanded_count + len(fields) <= COLUMNS_MAX:
            expanded_count += len(fields)
            value = fields
        elif depth > 1 or not is_small_container:
            # The value gets a cell of its own. An ellipsis stands for an object that is not a scalar.
            cell_key = path if depth > 1 else path[0]
            cells[cell_key] = value if type(value) in SCALARS else ...
            return

        for inner_key, item in _list_items(value):
            add((*path, inner_key), item)

    for key, value in _list_items(literal):
        add((key,), value)
    return cells


def _list_items(container: Any) -> Iterable[tuple[Any, Any]]:
    return container.items() if type(container) is dict else enumerate(container)


class ResultCells:
    """The columns `result.NAME` of one table."""

    def __init__(self) -> None:
        self._filled: set[str] = set()  # The columns that have a cell in at least one row.
        # The number of rows, by whether they have any cell, and by the columns for which they have an object instead.
        self._lacking: Counter[tuple[bool, frozenset[str]]] = Counter()

    def read(self, job: JobRow, result: Any) -> dict[str, Any]:
        """Return the cells of the next row."""
        items = {f"result.{key}": value for key, value in flatten_result(job, result, is_saved=True).items()}
        cells = {column: value for column, value in items.items() if value is not ...}
        self._filled.update(cells)
        if len(cells) < len(items):
            self._lacking[bool(cells), frozenset(items.keys() - cells.keys())] += 1
        return cells

    @property
    def warning(self) -> str:
        """A warning if some rows have no cell at all, or none in a column that other rows fill. Else it is empty."""
        row_count = 0
        missing_columns = set[str]()
        # An object cannot become a cell. A row without any cell lacks all the columns that other rows fill.
        for (has_cells, object_columns), count in self._lacking.items():
            if not has_cells or object_columns & self._filled:
                row_count += count
                missing_columns |= (object_columns & self._filled) if has_cells else self._filled
        if not row_count:
            return ""
        return (
            f"{row_count:,} of the finished rows gave no cell for {name_columns(missing_columns) or 'their result'}. "
            f"{ADVICE}"
        )

    @property
    def note(self) -> str:
        """A note if some parts of the results are objects in all rows, and so have no column. Else it is empty."""
        absent = {column for has_cells, columns in self._lacking if has_cells for column in columns} - self._filled
        row_count = sum(count for (_, columns), count in self._lacking.items() if columns & absent)
        if not row_count:
            return ""
        return f"there is no column for {name_columns(absent)}. This affects {row_count:,} of the rows. {ADVICE}"


def name_columns(columns: Set[str]) -> str:
    """Return the names of the first few columns, separated by commas."""
    overflow_note = f" and {len(columns) - NAMED_MAX:,} more" if len(columns) > NAMED_MAX else ""
    return ", ".join(sorted(columns)[:NAMED_MAX]) + overflow_note
