"""A tabular view of a job array: one row for each job, with its arguments, result or error, run time and host."""

from collections import Counter, deque
from collections.abc import Container, Iterator, Mapping
from functools import partial
from typing import Any, Final

from ...common.errors import TooLarge
from ...common.spreadsheets.csv_writer import LateName
from ...common.text.json_values import with_string_keys
from ...common.units import datetime_of
from ...protocol import values
from ...protocol.headers import CALL, PICKLED
from ...protocol.job_status import JobStatus
from ...protocol.limits import ITEMS_MAX
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps
from ..types.calls import format_call
from ..types.job_details import JobRun, host_of
from ..types.job_errors import LEFT_OUT, SHORTENED, make_shortened_error
from ..types.job_ids import Span
from ..types.job_search import JobRow
from .array_reading import ArrayReading, InOrder, fetch_ranges
from .decoders import Decoders, fetch_rows
from .dropped_results import explain_dropped
from .keeping import describe_missing_results
from .outcomes import NOT_KEPT, JobOutcome
from .parameter_gaps import ParameterGaps
from .result_cells import ResultCells

FIRST_COLUMNS: Final = ("id", "status", "error", "seconds", "host")
APPENDED: Final = "call"  # The key of a row that has the columns of an executor's call, which follow all other columns.
# The table has these columns already, so a parameter with such a name gets the prefix "call.".
_RESERVED_COLUMNS: Final = frozenset({
    *FIRST_COLUMNS, "retried_as", "result", "function", "arguments", "namespace", "final", "pickled_results", "state",
    "block", "call", "args", "kwargs",
})  # fmt: skip
# A label or an argument with one of these names gets the prefix "labels." or "arguments.".
_FIXED_COLUMNS: Final = frozenset({*FIRST_COLUMNS, "retried_as", "result"})


class JobTable:
    """A reader that returns a table row for each job of an array, in array order and page by page.

    Unfinished jobs also get a row. `is_repeated` means that the array may contain a job twice. Without `decoders`,
    the rows have plain values. After the last page, the caller must show `warnings` and `notes` to the user.
    """

    def __init__(
        self, connection: BaseConnection, queue: str, spans: list[Span], is_repeated: bool, decoders: Decoders | None
    ) -> None:
        self._connection = connection
        self._queue = queue
        self._spans = spans
        self._is_repeated = is_repeated
        self._decoders = decoders
        # The first offset and the number of jobs of each page.
        self._parts = (
            (start, min(ITEMS_MAX, first + count - start))
            for first, count in spans
            for start in range(first, first + count, ITEMS_MAX)
        )
        self._remaining = self._total = sum(count for _, count in spans)
        self._missing: Counter[str] = Counter()  # the number of rows so far without a result, by status
        self._why_gone: str | None = None  # why the broker has no outcome of some finished jobs
        self._incomplete_count = 0  # the number of rows so far that lack some or all of their arguments
        self._gaps = ParameterGaps()  # collects the notes about parameters that have no column
        self._ended: set[int] = set()  # the offsets of the jobs that have a stored outcome
        self._reading: InOrder | None = None  # reads the stored outcomes; the first call of `more` creates it
        self._outcomes: deque[JobOutcome] = deque()  # the outcomes that have been read, but have no row yet
        self._cells = ResultCells()  # turns pickled results into columns
        self._oversized_ids: list[str] = []  # the commands so far whose output is too large for a result

    @property
    def over(self) -> bool:
        return not self._remaining

    @property
    def output_error(self) -> TooLarge | None:
        """The error to report if the rows so far lack the output of commands, because a result cannot hold it."""
        if not (ids := self._oversized_ids):
            return None
        return TooLarge(
            f"{len(ids):,} of the rows lack a command's output, which is too large for a table, and say so in the "
            "column error",
            f"all other cells are whole, and `penstock job result {ids[0]} --output` prints the first such output",
        )

    @property
    def warnings(self) -> list[str]:
        """Warnings about the results and arguments that the rows so far lack."""
        messages = [describe_missing_results(self._connection, self._queue, self._missing, self._total, self._why_gone)]
        if self.output_error is not None:
            messages.append(str(self.output_error))
        if self._incomplete_count:
            messages.append(
                f"{self._incomplete_count:,} of the rows lack some arguments. If they were too large to keep, raise "
                f"the limit for future jobs: penstock queue configure {self._queue} --max-kept-arguments 1MiB"
            )
        return [*filter(None, (*messages, self._cells.warning))]

    @property
    def notes(self) -> list[str]:
        """Notes about the parameters and the parts of results that have no cell in the rows so far."""
        return [*filter(None, (*self._gaps.notes, self._cells.note))]

    def more(self) -> Steps[list[dict[str, Any]]]:
        """Return the next page of rows as dictionaries. Raises NotFound if a job never existed."""
        if self._reading is None:
            self._reading = yield from self._start_reading()

        # Fetch the jobs of this page with their arguments, and let the decoders look up each job's task.
        first, count = next(self._parts)
        self._remaining -= count
        job_by_offset = yield from fetch_rows(self._queue, first, first + count, True)
        if decoders := self._decoders:
            yield from decoders.learn([*job_by_offset], job_by_offset)
        # Count the rows whose arguments are missing, except pickled calls whose parameters are shown anyway.
        self._incomplete_count += sum(
            not job.has_all_arguments and not _is_described_pickle(job) for job in job_by_offset.values()
        )

        rows = []
        for offset in range(first, first + count):
            # The stored outcomes arrive in the order of the jobs, so the next outcome belongs to this job.
            outcome = None
            if offset in self._ended:
                while not self._outcomes:
                    self._outcomes += yield from self._reading.more()
                outcome = self._outcomes.popleft()
                outcome._unpack = partial(decoders.result, offset) if decoders else None

            # Build the row. A job that an executor submitted gets further columns for its call.
            job = job_by_offset.get(offset)
            row = _build_row(f"{self._queue}/{offset}", job, outcome)
            if job is not None:
                row[APPENDED] = _columns_of_call(job, self._cells.read(job, row["result"]))
                self._gaps.add(job, "job.call" in row[APPENDED])  # Collect the parameters that have no cell.
                if decoders:
                    row["arguments"] = decoders.arguments(offset, job.arguments)

            if job is None or outcome is None or not outcome._has_result:
                self._record_missing_result(row)
            elif outcome._is_shortened:
                self._oversized_ids.append(row["id"])
            rows.append(row)
        return rows

    def _start_reading(self) -> Steps[InOrder]:
        """Find out which jobs have a stored outcome, and return a reader of these outcomes."""
        ranges = yield from fetch_ranges(self._queue, self._spans)
        stored_spans = [(first, count) for first, count, _, is_kept in ranges if is_kept]
        if any(status == JobStatus.EXPIRED and not is_kept for _, _, status, is_kept in ranges):
            self._why_gone = yield from explain_dropped(self._queue)
        self._ended = {offset for first, count in stored_spans for offset in range(first, first + count)}

        offsets = (offset for first, count in stored_spans for offset in range(first, first + count))
        return InOrder(ArrayReading(self._queue, stored_spans, Deadline(None)), offsets, self._is_repeated)

    def _record_missing_result(self, row: dict[str, Any]) -> None:
        """Count a row without a result for the warnings, and give it an error if its status does not explain that."""
        status = row["status"]
        if status == JobStatus.DONE:
            status = "not read"
            row["error"] = "it was acked, or it changed while the table was read"
        elif status == JobStatus.EXPIRED and not row.get("error"):
            row["error"] = f"no result is kept: {NOT_KEPT}"
        self._missing[status] += 1


def _build_row(id: str, job: JobRow | None, outcome: JobOutcome | None) -> dict[str, Any]:
    """Return the table row for a job. `outcome` is None if the job has no stored outcome."""
    if job is None:  # the broker has forgotten the job, or a consumer acked it
        return {"id": id, "status": JobStatus.EXPIRED if outcome is None else outcome.status}
    # `_times` returns the start and the duration of the latest attempt.
    took_s = job._times()[1]
    run = job.run
    return {
        "id": id, "status": job.status, "error": None if job.status == JobStatus.DONE else job.reason,
        "seconds": None if took_s is None else round(took_s, 3), "host": run.host if run else host_of(job.owner),
        "retried_as": job.retried_as, "code": job.code, "run": run and _columns_of_run(run),
        "labels": job.labels, "arguments": job.arguments, **_read_result(outcome),
    }  # fmt: skip


def _read_result(outcome: JobOutcome | None) -> dict[str, Any]:
    """Return the result of a row. A command's stream that was shortened is left out, and the row gets an error."""
    if outcome is None or not outcome._is_shortened:
        return {"result": None if outcome is None else outcome.value}

    data = outcome.data or b""
    result = values.unpack(data)
    del result[SHORTENED]
    for stream in ("stdout", "stderr"):
        if LEFT_OUT.search(result[stream]):
            result[stream] = None
    return {"result": result, "error": str(make_shortened_error(outcome.id, data))}


def _is_described_pickle(job: JobRow) -> bool:
    """Return whether the table shows a call's parameters, so that nobody misses its pickled arguments."""
    return job.call is not None and not job.call.endswith("(...)") and str(job.task).startswith((CALL, PICKLED))


def _columns_of_call(job: JobRow, result_columns: dict[str, Any]) -> dict[str, Any]:
    """Return the columns for an executor's call: its function, its parameters, and then `result_columns`.

    A job that is not such a call gets only `result_columns`.
    """
    if not job.call:
        return result_columns

    # `job.call` is a string such as "simulate(x=3)".
    function = job.call.partition("(")[0]
    parameters = job.parameters or {}
    columns: dict[str, Any] = {"job.function": function}

    for name, value in parameters.items():
        column = f"call.{name}" if name in _RESERVED_COLUMNS or name.startswith(("job.", "result.")) else name
        # The parameters that are listed in `further` get a `LateName`, which puts their column last in the table.
        columns[LateName(column) if name in getattr(parameters, "further", ()) else column] = value

    columns |= result_columns
    if job.call != format_call(function, parameters):  # A parameter such as a list has no column of its own.
        columns["job.call"] = job.call
    return columns


def _columns_of_run(run: JobRun) -> dict[str, Any]:
    """Return the `job.*` columns that say where and when a job ran, and which resources it used."""
    # Convert the Unix times to ISO format. A missing time stays None.
    started, ended = (
        time_s and datetime_of(round(1000 * time_s)).isoformat(timespec="milliseconds")
        for time_s in (run.started_at, run.ended_at)
    )
    return {
        "job.pool": run.pool, "job.rank": run.ranks[0] if run.ranks else None, "job.started": started,
        "job.ended": ended, "job.cpu_seconds": None if run.cpu_seconds is None else round(run.cpu_seconds, 3),
        "job.memory_bytes": run.memory_bytes, "job.shared": run.shared, "job.over_memory": run.over_memory,
    }  # fmt: skip


def columns_of(row: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Flatten a row into (column, value) pairs, with a column for each label, argument and key of the result."""
    for name in FIRST_COLUMNS:
        yield name, row.get(name)
    if row.get("retried_as"):
        yield "retried_as", row["retried_as"]

    for name in ("labels", "arguments", "result"):
        value = row.get(name)
        if isinstance(value, Mapping):
            yield from _columns_of_mapping(name, value, row.get("arguments"))
        elif value is not None:
            yield name, value

    # The remaining columns start with "job.", which no argument name does, so they cannot clash with another column.
    if row.get("code"):
        yield "job.code", row["code"]
    yield from (row.get("run") or {}).items()


def _columns_of_mapping(name: str, mapping: Mapping[Any, Any], arguments: Any) -> list[tuple[str, Any]]:
    """Return a (column, value) pair for each key of a row's labels, arguments or result.

    `name` says which of the three `mapping` is. It becomes a prefix for all keys of a result, and for any other key
    that would clash with another column. A label also gets the prefix if it clashes with one of the row's `arguments`.
    """
    taken_by_arguments: Container[str] = ()
    if name == "labels":
        # Arguments that are not a mapping have a single column, which is called "arguments".
        taken_by_arguments = arguments if isinstance(arguments, Mapping) else ("arguments",)

    columns = []
    for key, cell in with_string_keys(mapping).items():
        is_taken = key in _FIXED_COLUMNS or key.startswith(("result.", "job.")) or key in taken_by_arguments
        column = f"{name}.{key}" if name == "result" or is_taken else key
        columns.append((column, cell))
    return columns
