"""Records which jobs answer the calls of a study's run. The jobs cannot say this, since a reused call leaves no job.

A run is one process of a script, one executor in a notebook, or one `job run --resume`. The record consists of rows in
the queue's code table. Each function keeps only the rows of the latest run that has
called it. A row is a dictionary, and readers ignore the keys that they do not know:

| key | contents |
|---|---|
| `run` | the fields of `Run` |
| `written_ms` | when the row was written |
| `function` | the function whose calls the row has, or "" in the row that closes the record |
| `calls` | the fields of each `RecordedCall`, with indexes into `versions` and `implied` in place of these two |
| `context` | the fields of a `Context`, in a row of its own before the first call that needs it |
| `end` | in the row that closes the record, the offset of the queue's next job |
"""

import atexit
import builtins
import os
import socket
import threading
import time
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, Final, NamedTuple

from ...client.code import rows
from ...client.connection.connection import Connection
from ...client.connection.forks import after_fork_in_child
from ...client.connection.operations import describe
from ...client.connection.queue_ref import QueueRef
from ...client.reuse.update_history import Closing, FetchRecords, UpdateHistory
from ...client.tables.rows import Row, Scan
from ...common import IMPORTED_S
from ...common.errors import NotFound, PenstockError
from ...common.warnings import warn_once
from ...protocol import values
from ...protocol.access import TABLE_SUFFIX
from ...protocol.bundles import NO_USER
from ...protocol.limits import DELAY_MAX_MS
from ...sources.modules import script
from ..unfinished_runs import Jobs, ScriptRun, join_run
from .baselines import Baselines, ColumnsOfArguments

PREFIX: Final = f"{NO_USER}/runs/"
DELAY_S: Final = 0.2  # Calls are written together, so that a loop of `submit` does not wait for the disk more often.
ROW_CALLS_MAX: Final = 2_000
ROW_BYTES_MAX: Final = 1 << 20

# All executors of a script add to one run, so they share these counters and baselines.
_row_numbers = count()
_call_numbers = count()
_context_numbers = count(1)
_baselines_of_scripts: dict[Run, dict[str, Baselines]] = {}
_open_records: set[RunRecord] = set()


class Run(NamedTuple):
    """One run of a study. `user` is what its process has written into the study's lock file."""

    number: int
    user: str
    started_s: float
    is_script: bool  # This is false in a notebook, where a call may replace an earlier call.
    study: bytes  # where the study was, which shows whether the project has been moved since


class Context(NamedTuple):
    """What a table needs to know about the program that has made some calls.

    `files` has the path, size, modification time and digest of each source file and declared file. `modules` names the
    program's own modules. `classes` has the field names of a record, or the member names of an enum by the `repr` of
    their values, for each "module:class".
    """

    number: int
    files: Sequence[Sequence[Any]] = ()
    modules: Sequence[str] = ()
    classes: Mapping[str, Sequence[str] | Mapping[str, str]] = {}


class Version(NamedTuple):
    """A function as it was at some calls. `variant` stands for its code and the globals that it uses."""

    function: str  # "module:qualified name"
    variant: str = ""
    context: int = 0
    is_pickled: bool = False
    is_redefinable: bool = False  # This is false if several functions may share the name, as closures do.
    settings: int = 0  # a hash of the function's implied cells, such as the variables of a closure


class CallDetails(NamedTuple):
    """What a table needs to know about a call. `RecordedCall` and `Baselines` explain the fields."""

    version: Version
    cells: dict[str, Any]
    implied: dict[str, Any]
    columns: ColumnsOfArguments
    parents: Sequence[Sequence[int]] = ()
    argument_code: Mapping[str, str] | None = None


class RecordedCall(NamedTuple):
    """One call. `key` is equal for the calls of one point, and `arguments` also for its separate samples.

    `cells` and `implied` have its parameters, because a job may lose them when it is cancelled. `parents` has the spans
    of its parents' offsets. In a notebook, `argument_code` has a digest for each class and function in its arguments.
    """

    number: int
    key: str
    offset: int
    version: Version
    implied: dict[str, Any] | None
    cells: dict[str, Any]
    arguments: int
    parents: Sequence[Sequence[int]]
    argument_code: Mapping[str, str] | None
    revealed: dict[str, Any] | None  # See `baselines.py`.


class RunRecord:
    """Writes the record of one executor, or of one `job run --resume`. Thread-safe.

    A record that cannot be written causes a warning, but never fails a call.
    """

    def __init__(self, connection: Connection, queue: str, study: Path) -> None:
        """Read the existing record, start or continue a run, and note which rows belong to earlier runs."""
        self._connection = connection
        self._queue = queue
        self._study = study.resolve()
        self._pid = os.getpid()
        self._write_lock = threading.RLock()
        self._unwritten: deque[RecordedCall] = deque()
        self._timer: threading.Timer | None = None  # It calls `flush` while there are unwritten calls.
        self._has_rows = False  # whether this object has written any row

        # Read the key, the run and the function of each row. The rows are in order, so the last is from the latest run.
        headers = []
        self._closed_offset = 0  # the offset of the queue's next job when a record was last closed
        self._closed_ms = 0
        for row in scan_record(connection, queue):
            headers.append((row.key, Run(*row.value["run"]), row.value["function"]))
            if "end" in row.value:
                self._closed_offset = row.value["end"]
                self._closed_ms = row.value["written_ms"]
        self._has_earlier_rows = bool(headers)
        runs = [run for _, run, _ in headers]
        latest_run = runs[-1] if runs else None
        self._run = _choose_run(study, latest_run)
        self._baselines: dict[str, Baselines] = defaultdict(Baselines)  # by function
        if self._run.is_script:
            self._baselines = _baselines_of_scripts.setdefault(self._run, self._baselines)

        # A function's rows from earlier runs are replaced once this run calls it, so remember their keys.
        self._keys_of_earlier_runs: dict[str, list[str]] = defaultdict(list)  # by function
        for key, run, function in headers:
            if run.number != self._run.number:
                self._keys_of_earlier_runs[function].append(key)

        _open_records.add(self)
        atexit.register(self.close)

    def join_run(self) -> ScriptRun:
        """Return the run of the script or of the notebook's cell, which may continue an interrupted run."""
        return join_run(self._study, self._read_jobs)

    def make_history(self, directory: str, fetch_records: FetchRecords, has_commands: bool = False) -> UpdateHistory:
        """Return the history of the study's updated files. `UpdateHistory` explains the parameters."""
        closing = Closing(self._closed_offset, self._closed_ms)
        return UpdateHistory(self._study, self._queue, directory, fetch_records, closing, has_commands)

    def _read_jobs(self) -> Jobs:
        ref = QueueRef(self._queue)
        next_offset = self._connection.run(describe(self._queue)).next
        self._connection.run(ref.ask())
        # Without any rows, the study is new, or is from a release that has kept no record.
        return Jobs(ref.incarnation, next_offset, self._closed_offset if self._has_earlier_rows else next_offset)

    def add_context(self, function: str, context: Context) -> int:
        """Write a context before the calls that need it are submitted, and return the number that it has got.

        So even if the program is killed at once, the calls of an earlier run no longer count as the latest.
        """
        context = context._replace(number=next(_context_numbers))
        with self._write_lock:
            try:
                self._write_row(function, {"context": [*context]})
            except PenstockError as error:
                _warn_of_failure(error)
        return context.number

    @property
    def is_script(self) -> bool:
        return self._run.is_script

    def add_call(self, key: str, offset: int, details: CallDetails, arguments: int = 0) -> None:
        """Note a call, and start a timer that writes it within DELAY_S. `RecordedCall` explains the parameters."""
        version, cells, all_implied, columns, parents, argument_code = details
        # Implied cells, such as attributes and defaults, may hold passwords, so only those that vary are recorded.
        implied, revealed = self._baselines[version.function].conceal(cells, all_implied, columns)
        number = next(_call_numbers)
        self._unwritten.append(
            RecordedCall(number, key, offset, version, implied, cells, arguments, parents, argument_code, revealed)
        )

        if self._timer is not None:
            return
        timer = self._timer = threading.Timer(DELAY_S, self.flush)
        timer.daemon = True
        try:
            timer.start()
        except RuntimeError:  # Python starts no threads while it exits.
            self.flush()

    def flush(self) -> bool:
        """Write the calls that have been noted, and return whether that has succeeded."""
        with self._write_lock:
            if (timer := self._timer) is not None:
                timer.cancel()
            self._timer = None  # From here on, a new call starts another timer.
            if self._connection.dead is not None:
                return False
            calls = [self._unwritten.popleft() for _ in range(len(self._unwritten))]
            try:
                self._write_calls(calls)
            except BaseException as error:
                # The next flush tries again. A reader ignores the calls that are then written twice.
                self._unwritten.extendleft(reversed(calls))
                if not isinstance(error, PenstockError):
                    raise
                _warn_of_failure(error)
                return False
            return True

    def close(self) -> None:
        """Write the remaining calls, and mark the record as complete. The connection must still be open."""
        atexit.unregister(self.close)
        if os.getpid() != self._pid:  # The child of a fork leaves the record to its parent.
            return
        with self._write_lock:
            was_open = self in _open_records
            _open_records.discard(self)
            # Write the closing row only once, and only if the record is complete and not empty.
            if not (was_open and self.flush() and self._has_rows):
                return
            try:
                self._write_row("", {"end": self._connection.run(describe(self._queue)).next})
            except PenstockError as error:
                _warn_of_failure(error)

    def _write_calls(self, calls: Iterable[RecordedCall]) -> None:
        calls_by_function: dict[str, list[RecordedCall]] = defaultdict(list)
        for call in calls:
            calls_by_function[call.version.function].append(call)
        for function, calls_of_function in calls_by_function.items():
            for start in range(0, len(calls_of_function), ROW_CALLS_MAX):
                for fields in _pack_calls(calls_of_function[start : start + ROW_CALLS_MAX]):
                    self._write_row(function, fields)

    def _write_row(self, function: str, fields: Mapping[str, Any]) -> None:
        """Write one row, and then delete the rows that earlier runs have for its function."""
        table = self._queue + TABLE_SUFFIX
        key = f"{PREFIX}{self._run.number:08d}/{next(_row_numbers):012d}"
        row = {"run": [*self._run], "written_ms": round(1000 * time.time()), "function": function, **fields}
        self._connection.run(rows.put(self._connection, table, key, row, DELAY_MAX_MS / 1000))
        self._has_rows = True

        if old_keys := self._keys_of_earlier_runs.pop(function, None):
            self._connection.run(rows.remove(self._connection, table, old_keys))


def _choose_run(study: Path, latest: Run | None) -> Run:
    """Return a new run, or the latest run if an earlier executor of this script has started it."""
    user = f"{os.getpid()} {socket.gethostname()}"
    is_script = script() is not None and not hasattr(builtins, "get_ipython")
    if is_script and latest is not None and (latest.user, latest.started_s) == (user, IMPORTED_S):
        return latest

    number = 1 if latest is None else latest.number + 1
    # All executors of a script share its start time, by which the test above recognizes their run.
    started_s = IMPORTED_S if is_script else time.time()
    return Run(number, user, started_s, is_script, os.fsencode(study.resolve()))


def _pack_calls(calls: Sequence[RecordedCall]) -> Iterator[dict[str, Any]]:
    """Yield the fields of as many rows as these calls need. The calls are halved until each row is small enough."""
    # Many calls share their version and their implied cells. A row lists each of these objects once, and a call has
    # their indexes in place of its fields 3 (`version`) and 4 (`implied`).
    versions = {id(call.version): call.version for call in calls}
    implied = {id(call.implied): call.implied for call in calls}
    # Map the id of each shared object to its position in its own list.
    indexes = {identity: index for shared in (versions, implied) for index, identity in enumerate(shared)}
    fields = {
        "versions": [[*version] for version in versions.values()],
        "implied": [*implied.values()],
        "calls": [[*call[:3], indexes[id(call.version)], indexes[id(call.implied)], *call[5:]] for call in calls],
    }

    if len(calls) == 1 or len(values.pack(fields)) <= ROW_BYTES_MAX:
        yield fields
        return
    middle = len(calls) // 2
    yield from _pack_calls(calls[:middle])
    yield from _pack_calls(calls[middle:])


def unpack_calls(row: Mapping[str, Any]) -> list[RecordedCall]:
    """Return the calls in a row of a record."""
    versions = [Version(*fields) for fields in row.get("versions", ())]
    calls = []
    for number, key, offset, version, implied, cells, arguments, parents, *other_fields in row.get("calls", ()):
        shared = versions[version], row["implied"][implied]
        calls.append(RecordedCall(number, key, offset, *shared, cells, arguments, parents or (), *other_fields))
    return calls


def scan_record(connection: Connection, queue: str) -> Iterator[Row]:
    """Yield the rows of a queue's record in the order in which they were written."""
    scan = Scan(connection, queue + TABLE_SUFFIX, PREFIX, after="", reverse=False, limit=None)
    with suppress(NotFound):  # The table is created with its first row.
        while not scan.is_over:
            yield from connection.run(scan.read_page())


def flush_open_records() -> None:
    """Write the latest calls of this process, which is about to read a study."""
    for record in [*_open_records]:
        record.flush()


def _warn_of_failure(error: PenstockError) -> None:
    warn_once(f"the study's table of results may lack some calls, because they cannot be recorded: {error.message}")


after_fork_in_child(_open_records.clear)
