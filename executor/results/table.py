"""Adds the result, the status and the error of each job to the rows of a table."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from ...client.connection.connection import Connection
from ...client.connection.steps import Deadline
from ...client.jobs.array_reading import ArrayReading, InOrder
from ...client.jobs.decoders import unwrap_django_result
from ...client.jobs.job_pages import JobFields
from ...client.jobs.outcomes import NOT_KEPT, JobOutcome, fetch_large
from ...client.types.job_ids import spans_of
from ...common.errors import NoQuorum, SessionExpired, Timeout
from ...protocol.job_status import JobStatus
from .cells import Cells, split_value

LAST_COLUMNS: Final = ("status", "error", "job")
# A parameter with one of these names gets the prefix "call.".
_RESERVED_NAMES: Final = frozenset({"result", *LAST_COLUMNS})


class Point(NamedTuple):
    """A job that gets a row.

    `labels` are the table's own first columns, such as `due`. `remarks` are its own columns behind the result, such as
    `code`. `job` needs only the fields `status` and `reason`, and is empty if the broker no longer has the job. `load`
    returns the value of the job's outcome. Without it, nothing is unpickled.
    """

    labels: Cells
    parameters: Cells
    remarks: Cells
    offset: int
    job: JobFields
    load: Callable[[JobOutcome], Any] | None = None


class Row(NamedTuple):
    """The cells of one row. The columns of each part stay together, even if the rows have different columns."""

    point: Cells
    result: Cells
    state: Cells


class ResultTable:
    """The results of some jobs of one queue. `warnings` is complete only after the last row has been read."""

    def __init__(self, connection: Connection, queue: str, points: Iterable[Point], warnings: list[str]) -> None:
        self.warnings = warnings
        self.empty_columns = [*LAST_COLUMNS]  # the columns that the table has if it has no rows
        self.counts: Counter[str] = Counter()  # the number of rows in each status
        self._connection = connection
        self._queue = queue
        self._points = [*points]
        self._load_errors: list[str] = []

    def iterate_rows(self) -> Iterator[Row]:
        """Yield the rows in the order of the points. Only a few results are in memory at a time."""
        outcomes = self._iterate_outcomes()  # one for each point whose job is done, in the same order
        for point in self._points:
            status = point.job.get("status", JobStatus.EXPIRED)
            error = point.job.get("reason")
            result: Cells = {}
            if status == JobStatus.DONE:
                status, result, error = self._read_result(point, next(outcomes))
            if status == JobStatus.EXPIRED and not error:
                error = f"no result is kept: {NOT_KEPT}"

            self.counts[str(status)] += 1
            state = {**point.remarks, "status": str(status), "error": error, "job": f"{self._queue}/{point.offset}"}
            yield Row(_name_columns(point), result, state)
        self._add_warnings()

    def read_all(self) -> tuple[list[str], list[Cells]]:
        """Return the names of the columns, and the rows. A row lacks the columns for which it has no value."""
        # These are the ordered sets of the column names in each of the three parts of a `Row`.
        names_by_part: list[Cells] = [{}, {}, {}]
        rows = []
        for row in self.iterate_rows():
            for names, cells in zip(names_by_part, row, strict=True):
                if not cells.keys() <= names.keys():
                    names |= dict.fromkeys(cells)
            rows.append(row.point | row.result | row.state)
        columns = [name for names in names_by_part for name in names]
        return columns or self.empty_columns, rows

    def _iterate_outcomes(self) -> Iterator[JobOutcome]:
        """Yield the outcome for each point whose job is done, in the order of the points."""
        offsets = [point.offset for point in self._points if point.job.get("status") == JobStatus.DONE]
        distinct_offsets = sorted({*offsets})
        reading = ArrayReading(self._queue, spans_of(distinct_offsets), Deadline(None))
        reading.keeps_stubs = True  # Each large result is fetched when its row is next.
        ordered = InOrder(reading, iter(offsets), is_repeated=len(distinct_offsets) < len(offsets))
        while not ordered.over:
            yield from self._connection.run(ordered.more())

    def _read_result(self, point: Point, outcome: JobOutcome) -> tuple[str, Cells, str | None]:
        """Return the status, the cells of the result, and the error of a job that was done when it was listed."""
        if outcome.status != JobStatus.DONE or outcome.data is None:
            return outcome.status, {}, outcome.reason
        try:
            load = point.load or self._load_plain
            value = load(outcome)
            cells = {} if value is None else split_value("result", value)
        except NoQuorum, SessionExpired, Timeout:  # These errors concern the broker, and not this result.
            raise
        except Exception as error:  # Unpickling can raise anything, and the other rows are still useful.
            self._load_errors.append(f"the result cannot be loaded: {type(error).__name__}: {error}")
            return outcome.status, {}, self._load_errors[-1]
        return outcome.status, cells, None

    def _load_plain(self, outcome: JobOutcome) -> Any:
        return unwrap_django_result(load_plain(self._connection, outcome))

    def _add_warnings(self) -> None:
        total = self.counts.total()
        if self._load_errors:
            self.warnings.append(f"in {len(self._load_errors):,} of {total:,} rows, {self._load_errors[0]}")
        if missing_count := total - self.counts[JobStatus.DONE]:
            counts = [f"{count:,} {status}" for status, count in self.counts.most_common() if status != JobStatus.DONE]
            self.warnings.append(f"there is no result in {missing_count:,} of {total:,} rows: {', '.join(counts)}")


def load_plain(connection: Connection, outcome: JobOutcome) -> Any:
    """Return the value of an outcome without unpickling it. A large result is downloaded first."""
    connection.run(fetch_large([outcome]))
    return outcome.value


def _name_columns(point: Point) -> Cells:
    """Return the labels and the parameters of a point. No parameter hides one of the table's own columns."""
    cells = dict(point.labels)
    for name, value in point.parameters.items():
        is_taken = name.partition(".")[0] in _RESERVED_NAMES or name in point.labels or name in point.remarks
        cells[f"call.{name}" if is_taken else name] = value
    return cells
