"""Chooses the parameter columns for the recorded calls of a study.

A *cell* is the value of one column in a row. *Implied* cells are not arguments: they are attributes, closure variables
and defaults. The first value of an implied column is its *baseline*. The record has AT_BASELINE in place of it, and a
call *reveals* the baseline only if the column varies. See `executor/reuse/parameters.py` and `baselines.py` there.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final

from ...client.jobs.functions import FUNCTIONS_QUEUE
from ..reuse.baselines import AT_BASELINE
from ..reuse.run_record import RecordedCall
from .cells import Cells

ANCESTORS_MAX: Final = 3  # A row shows the parameters of this many generations of parents.


class RecordedParameters:
    """The parameters of the current calls of one run.

    `all_calls` includes the calls that were replaced, which may have revealed baselines.
    `list_unrecorded` returns the parameters of a parent that the record no longer has, from the offset of its job.
    """

    def __init__(
        self, calls: Sequence[RecordedCall], all_calls: Sequence[RecordedCall], list_unrecorded: Callable[[int], Cells]
    ) -> None:
        """Index the calls that are parents of other calls, and collect the revealed baselines of each function."""
        self._list_unrecorded = list_unrecorded
        # A parent is a call whose future is an argument. `call.parents` has pairs of a first offset and a count.
        parent_offsets = {first for call in calls for first, _ in call.parents}
        self._parents = {call.offset: call for call in calls if call.offset in parent_offsets}
        self._baselines: dict[str, Cells] = defaultdict(dict)  # Only the columns with a revealed baseline are shown.
        for call in all_calls:
            if call.revealed:
                self._baselines[call.version.function] |= call.revealed

    def list_cells(self, call: RecordedCall, generation: int = 0) -> Cells:
        """Return the cells of a call, including the implied cells that vary.

        A future is represented by the parameters of its own call. `generation` counts how many futures were followed.
        """
        baselines = self._baselines[call.version.function]
        if not baselines and not call.parents:
            return call.cells

        # Replace each placeholder with its baseline, and leave out the columns whose baseline was never revealed.
        implied: Cells = {}
        for column, cell in (call.implied or {}).items():
            if cell != AT_BASELINE:
                implied[column] = cell
            elif column in baselines:
                implied[column] = baselines[column]

        cells: Cells = {}
        for column, cell in (call.cells | implied).items():
            if type(cell) is list:  # The argument was a future, and the list has the offset of its job.
                cells |= self._list_cells_of_parent(column, cell[0], generation + 1)
            else:
                cells[column] = cell
        return cells

    def _list_cells_of_parent(self, column: str, offset: int, generation: int) -> Cells:
        """Return the cells for a future in `column`: the parameters of its call, or else the id of its job."""
        cells: Cells
        if generation > ANCESTORS_MAX:
            cells = {}
        elif offset in self._parents:
            cells = self.list_cells(self._parents[offset], generation)
        else:
            cells = self._list_unrecorded(offset)

        if not cells:
            return {column: f"<{FUNCTIONS_QUEUE}/{offset}>"}
        return {f"{column}.{name}": cell for name, cell in cells.items()}
