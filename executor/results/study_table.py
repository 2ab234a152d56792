"""Loads the results of a study's calls, and checks their recorded inputs on the way."""

import io
from collections.abc import Callable
from functools import partial
from typing import Any

from ...client.connection.connection import Connection
from ...client.jobs.commands import COMMANDS_QUEUE
from ...client.jobs.outcomes import JobOutcome
from ...client.large.stubs import open_pickle, read_saved_inline
from ...protocol import values
from ...protocol.large_values import is_stub
from ...protocol.reuse import INPUTS
from ..reuse.calls import record_of
from ..reuse.run_record import Context
from .changed_files import ChangedFiles
from .stand_ins import ResultUnpickler, Shortcomings
from .table import Point, ResultTable, load_plain

Loader = Callable[[JobOutcome], Any]


class StudyTable(ResultTable):
    """The table of a study. `changed_files` is None if the run is not known."""

    def __init__(self, connection: Connection, queue: str) -> None:
        super().__init__(connection, queue, [], [])
        self.changed_files: ChangedFiles | None = None
        self._loaders: dict[tuple[bool, int | None], Loader] = {}
        self._shortcomings = Shortcomings()

    def set_points(self, points: list[Point]) -> None:
        self._points = points

    def choose_loader(self, is_pickled: bool, context: Context | None) -> Loader:
        """Return the function that loads the results of the calls with this `context`, creating it on first use.

        A context describes the program's modules and classes. Only the calls of a recorded run have one, and only their
        loaders also check whether the inputs of a call have changed.
        """
        key = is_pickled, context and context.number
        if key not in self._loaders:
            is_current = context is not None
            if is_pickled:
                unpickler = ResultUnpickler(context or Context(0), self._shortcomings)
                self._loaders[key] = partial(self._load_pickle, unpickler, is_current)
            else:
                self._loaders[key] = partial(self._load_unpickled, is_current)
        return self._loaders[key]

    def _load_pickle(self, unpickler: ResultUnpickler, is_current: bool, outcome: JobOutcome) -> Any:
        """Load a pickled result. If it belongs to the run that is shown (`is_current`), check its inputs too."""
        assert outcome.data is not None
        if is_current:
            self._check_inputs(record_of(outcome.data))

        if not is_stub(outcome.data):
            return unpickler.load(io.BytesIO(outcome.value))
        with open_pickle(self._run_steps, None, self._queue, outcome.offset, outcome.data, is_old=True) as file:
            return unpickler.load(file)

    def _load_unpickled(self, is_current: bool, outcome: JobOutcome) -> Any:
        """Load the result of a command, or of an executor with `pickled_results=False`."""
        if is_current:
            saved = self._connection.run(read_saved_inline(self._queue, outcome.offset, INPUTS))
            self._check_inputs(saved and values.unpack(saved))

        result = load_plain(self._connection, outcome)
        if self._queue == COMMANDS_QUEUE and result is not None:
            record = result.pop(INPUTS, None)
            self._check_inputs(record if is_current else None)
        return result

    def _run_steps(self, make_steps: Callable[[], Any]) -> Any:
        return self._connection.run(make_steps())

    def _check_inputs(self, packed_record: bytes | None) -> None:
        if packed_record and self.changed_files is not None:
            self.changed_files.check_inputs(packed_record)

    def _add_warnings(self) -> None:
        super()._add_warnings()
        self.warnings += self._shortcomings.list_warnings()
        if self.changed_files is not None and (warning := self.changed_files.make_warning()):
            self.warnings.append(warning)
