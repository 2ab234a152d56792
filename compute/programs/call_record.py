"""Records the inputs of one call whose result may be reused, and stores the record with its jobs.

Inputs are the files, environment variables and other things that the call has used. A recording collects them in its
`footprint`. Doubts are warnings that are stored with the result.
"""

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final

from ...capture.inputs.record import (
    ALL_RANKS,
    DRAWN,
    JOB_SIZE,
    JOB_SIZE_WARNING,
    READ,
    UNKNOWN,
    UNSEEDED,
    VARIABLE,
    WARNED,
    Record,
    is_in_batch_job,
)
from ...capture.inputs.recorder import Recorder, Recording
from ...capture.inputs.unchecked import Declarations, explain, find_undeclared
from ...capture.inputs.user_calls import add_task_package
from ...capture.state.draws import DrawWatch
from ...common.errors import PenstockError
from ...protocol.headers import RECORDED, SEEDS
from ...protocol.limits import SAVED_BYTES
from ...protocol.log_lines import NOTE
from ...protocol.reuse import unpack_seeds
from ..tasks.current_job import Running
from .program_state import initializer_draws, process_doubts
from .programs import programs

_MAY_HAVE_SAVED: Final = attrgetter("may_have_saved")


class CallRecorder(Recorder):
    """The recorder of a worker process."""

    def __init__(self, pool_directory: str) -> None:
        super().__init__(os.path.join(pool_directory, ""))
        self._explained: set[tuple[str, str]] = set()  # each explanation that was given, after the key of its calls
        self._latest = "", b""  # the key and the record that were examined last

    def start_call(self, running: Running, key: str) -> RecordedCall:
        return RecordedCall(self, running, key)

    def explain_once(self, recording: Recording, record: bytes) -> str:
        """Return why a result is not reusable without a declaration, or "" if it is or if that has been said."""
        if (recording.key, record) == self._latest:
            return ""
        self._latest = recording.key, record

        options = recording.options
        marks = find_undeclared(Record.unpack(record), Declarations(options.has_files, options.has_age))
        if not marks or (recording.key, text := explain(marks)) in self._explained:
            return ""
        self._explained.add((recording.key, text))
        return text


class RecordedCall:
    """The recording of a call. Call `begin` before the user's function, `finish` after it, and `close` in any case."""

    __slots__ = ("_draws", "_recorder", "_recording", "_running")

    def __init__(self, recorder: CallRecorder, running: Running, key: str) -> None:
        self._recorder = recorder
        self._running = running
        self._recording = self._recorder.open(key)
        self._draws: DrawWatch | None = None

    def close(self) -> None:
        self._running.record_so_far = None
        self._recorder.close(self._recording)

    def begin(
        self, functions: Sequence[Any], arguments: Sequence[Any], package: str, files: Sequence[str], draws: DrawWatch
    ) -> None:
        """Start to record a call with these arguments. `functions` has the user's function and its sent hooks.

        `package` and `files` are the package and the declared files of a pool's task. `draws` watches the call.
        """
        self._draws = draws
        recorder = self._recorder
        running = self._running
        if package:
            add_task_package(package)
        # The directory of the loaded code bundle is the project's directory.
        if not recorder.project and (entered := programs.entered) is not None:
            recorder.project = entered.bundle.directory
            recorder.is_portable = entered.bundle.is_isolated

        # The call runs the functions, and may depend on what the executor's initializer has done.
        recorder.begin(self._recording, (*functions, programs.initializer), arguments)
        if running.unchecked_marks:
            self._mark(running.unchecked_marks)
        if files:
            recorder.add_declared(self._recording, files)
        running.record_so_far = self._record_so_far  # A job that saves a value stores this record with it.
        # A job that continues from saved values also depends on the inputs of its earlier attempts.
        if any(map(_MAY_HAVE_SAVED, running.metadata)):
            earlier_records = [job._saved.read_earlier_inputs() for job in running.jobs()]
            for earlier_record in filter(None, earlier_records):
                recorder.resume(self._recording, earlier_record)

    def record_draws(self, drawn: Sequence[str]) -> None:
        """Record the packages from whose global generators the call or the initializer has drawn."""
        if drawn or initializer_draws:
            # The jobs of a batch may come from several programs.
            for header in {str((job.headers or {}).get(SEEDS, "")) for job in self._running.metadata}:
                self._mark(_list_draw_marks(header, *initializer_draws, *drawn))

    def _record_doubts(self) -> None:
        """Add the doubts of this call and this process to the record. Reading the batch job's size is a doubt too."""
        footprint = self._recording.footprint
        running = self._running
        asks_for_size = footprint is not None and (VARIABLE, JOB_SIZE) in footprint.inputs
        if asks_for_size and JOB_SIZE_WARNING not in running.doubts and is_in_batch_job():
            running.doubts += (JOB_SIZE_WARNING,)
            running.log([NOTE + JOB_SIZE_WARNING])
        if process_doubts or self._running.doubts:
            self._mark([WARNED + text for text in (*process_doubts, *self._running.doubts)])

    def _mark(self, names: Sequence[str]) -> None:
        """Add markers to the record, in the form of missing variables with these names."""
        self._recording.marks = (*dict.fromkeys([*self._recording.marks, *names]),)

    def share(self, exchange: Callable[[bytes], Iterable[bytes]], is_batch: bool) -> None:
        """Add the inputs of the other ranks. `exchange` takes this rank's record, and returns every rank's record."""
        local_record = self.finish()
        for other_record in {*exchange(local_record)} - {local_record, b""}:
            self._recorder.resume(self._recording, other_record)
        if is_batch:
            self._mark([ALL_RANKS])

    def warn_if_unchecked(self, record: bytes, name: str) -> None:
        """Tell the user at the first result that its record will not allow reuse, and what to declare."""
        if self._running.metadata and (text := self._recorder.explain_once(self._recording, record)):
            self._running.log([f"{NOTE}a later run will compute the results of {name} again, because {text}"])

    def _record_so_far(self, comm: Any = None) -> bytes:
        """Return the packed record of the inputs up to now, which is stored with a value that the job saves.

        With the MPI communicator `comm`, only add the other ranks' inputs to this rank's recording, and return b"".
        """
        if comm is not None:
            local_record = self._record_so_far()
            for other_record in {*comm.allgather(local_record)} - {local_record, b""}:
                self._recorder.resume(self._recording, other_record)
            return b""

        if self._draws is not None:
            self.record_draws(self._draws.list_drawn())
        self._record_doubts()
        if self._recording.footprint is not None:
            self._recording.footprint.on_creation = self._renew_saved_record
        return _fit_record(self._recorder.record(self._recording, is_final=False))

    def finish(self) -> bytes:
        """Return the packed record of a call that has returned."""
        self._record_doubts()
        # A signal may have cut the call short. An input of unknown state keeps the result from being reused.
        if self._running.is_distrusted:
            self._recording.earlier_inputs = {
                **(self._recording.earlier_inputs or {}),
                (READ, "a signal during the call"): UNKNOWN,
            }
        if self._recording.footprint is not None:
            self._recording.footprint.on_creation = object  # Calling `object` does nothing, so this removes the hook.
        return self._recorder.record(self._recording)

    def _renew_saved_record(self) -> None:
        """Keep a path that the call creates after its last save from looking like a changed input."""
        with suppress(PenstockError):  # The next run then drops the checkpoint, and says why.
            for job in self._running.jobs():
                if job._saved._saved_inputs:
                    job._saved.save_inputs(self._record_so_far())


@lru_cache(maxsize=100)
def _list_draw_marks(header: str, *packages: str) -> tuple[str, ...]:
    """Return the marks for draws from the generators of these packages, given the header SEEDS."""
    seeds = unpack_seeds(header)
    return tuple(f"{DRAWN}{package} {seeds.get(package) or UNSEEDED}" for package in packages)


def store_record(running: Running, record: bytes) -> None:
    """Save a record with each job of a call."""
    record = _fit_record(record)
    for job in running.jobs():
        if RECORDED in job._headers:
            job._saved.save_inputs(record, is_final=True)


def _fit_record(record: bytes) -> bytes:
    """Replace a record that is too large for a saved value with a record that lets the call run again."""
    if len(record) <= SAVED_BYTES:
        return record
    return Record.unpack(record)._replace(inputs=((READ, "more files than a job can list", UNKNOWN),)).pack()
