"""Job records, which hold a job's progress, log lines and failed attempts. Most jobs have no record.

Jobs that failed together share one record, so an expired lease of a thousand messages needs only one row.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgpack

from ...protocol.limits import ERROR_KEPT_MAX, LINES_BYTES_MAX, LINES_MAX
from ..earlier_rows import has_retried
from ..rows.row_store import Ranges, RowKind, RowStore, fields_of, number
from .message_ranges import Failure, JobRecord, SavedValues, StoredRun

FAILURES_MAX = 20  # The most failures, and the most runs, that are kept per job. Older ones are dropped.
# The values of `Failure.how`.
NACKED = "nacked"
REJECTED = "rejected"
EXPIRED = "expired"
INTERRUPTED = "interrupted"
DROP_MAX = 256  # The most job records that one command deletes. Later `Sweep` commands delete the rest.


Change = Callable[[JobRecord], JobRecord]


def job_record_of(fields: Any) -> JobRecord:
    """Build a `JobRecord` from the fields of its row."""
    first, end, failures, *rest = fields
    record = JobRecord(first, end, tuple(Failure(*failure) for failure in failures), *rest)
    if record.runs:
        record = record._replace(runs=tuple(StoredRun(*run) for run in record.runs))
    return record if record.saved is None else record._replace(saved=SavedValues(*record.saved))


def _pack_record(record: JobRecord) -> bytes:
    """Pack a record. The stored format omits the later fields if they are unused."""
    if record.saved is not None and not record.saved.stamp_ms:
        record = record._replace(saved=record.saved[:-1])  # type: ignore[arg-type]
    if record.runs:
        record = record._replace(runs=tuple(run if run.saved_us else run[:-1] for run in record.runs))  # type: ignore[misc]
    packed: bytes = msgpack.packb(record if record.runs else record[:-1])
    return packed


RECORDS: Final = RowKind("job_records", b"", lambda raw: job_record_of(fields_of(raw)), _pack_record)


class JobRecords:
    """The job records (progress, log lines and failures) of one queue. No job is in more than one record.

    `rows` is the number of records, and `retried` is the number of dead jobs that were resubmitted. `dropped_values`
    lists the saved values of the jobs whose records the last `sweep` dropped.
    """

    __slots__ = ("_records", "dropped_values", "has_reruns", "retried", "rows", "to_drop")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self.rows = self.retried = 0
        self.has_reruns = False  # True once a job that was done or cancelled has been submitted again.
        self.to_drop: list[tuple[int, int]] = []  # Ranges of jobs whose records `sweep` will drop.
        self.dropped_values: list[SavedValues] = []
        self._records = Ranges(store, RECORDS, queue_id)

    # -- reading ------------------------------------------------------------------------------------------------------

    def at(self, offset: int) -> JobRecord | None:
        """Return the record of the job at `offset`, or None."""
        return self._records.over(offset) if self.rows else None

    def _find_overlapping(self, offset: int, end: int) -> JobRecord | None:
        """Return the first record that overlaps [offset, end), or None."""
        return self._records.next_over(offset, end) if self.rows else None

    def along(self, first: int, end: int) -> Iterator[tuple[int, int, JobRecord | None]]:
        """Yield (first, end, record or None) for each part of the jobs [first, end) that shares a record."""
        while first < end:
            record = self._find_overlapping(first, end)
            if record is None or first < record.first:
                stop = end if record is None else record.first
                yield first, stop, None
                first = stop
            if record is not None:
                stop = min(end, record.end)
                yield first, stop, record
                first = stop

    def measure(self, first: int, end: int) -> int:
        """Return roughly how many bytes the logs and errors of the jobs [first, end) take."""
        # A record that several outcomes share counts for the outcome of its first job.
        records = [record for start, _, record in self.along(first, end) if record and record.first == start]
        return sum([len(record.error) + sum(map(len, record.lines)) for record in records])

    def all(self) -> Iterator[JobRecord]:
        """Yield all records in offset order."""
        return (record for _, record in self._records.scan())

    # -- writing ------------------------------------------------------------------------------------------------------

    def change(self, first: int, end: int, change: Change) -> None:
        """Apply `change` to the records of the jobs [first, end), creating records for jobs that have none."""
        while first < end:
            record = self._find_overlapping(first, end)
            if record is None:
                self._put(change(JobRecord(first, end)))
                return
            # Jobs in the gap before the record get a new record.
            if first < record.first:
                self._put(change(JobRecord(first, record.first)))
                first = record.first
            # Split the jobs in the range off the record, and change only their part.
            stop = min(end, record.end)
            self._cut(record, first, stop)
            self._put(change(record._replace(first=first, end=stop)))
            first = stop

    def drop(self, first: int, end: int) -> None:
        """Schedule the records of these jobs for deletion. `sweep` deletes a limited number per command."""
        if self.rows:
            self.to_drop.append((first, end))

    def sweep(self) -> bool:
        """Delete up to DROP_MAX of the job records that `drop` has scheduled, and return whether more remain.

        Each value that a job has saved counts as one more record.
        """
        rows = 0
        self.dropped_values = []
        while self.to_drop:
            first, end = self.to_drop.pop()
            while first < end and (record := self._find_overlapping(first, end)) is not None:
                if rows >= DROP_MAX:
                    self.to_drop.append((first, end))
                    return True
                stop = min(end, record.end)
                self._cut(record, max(first, record.first), stop)
                first = stop
                rows += 1
                if record.saved is not None:
                    self.dropped_values.append(record.saved)
                    rows += len(record.saved.names)
        return False

    def _cut(self, record: JobRecord, first: int, end: int) -> None:
        """Remove the jobs [first, end) from a record, keeping the record for its other jobs."""
        self._records.remove(number(record.first), record)
        self._count(record, -1)
        if record.first < first:
            self._put(record._replace(end=first))
        if end < record.end:
            self._put(record._replace(first=end))

    def _put(self, record: JobRecord) -> None:
        self._records.put(number(record.first), record)
        self._count(record, 1)

    def _count(self, record: JobRecord, sign: int) -> None:
        self.rows += sign
        if record.again is not None and record.again[0] is None:
            self.has_reruns = True
        elif record.again is not None:
            self.retried += sign * (record.end - record.first)

    # -- disk ---------------------------------------------------------------------------------------------------------

    def pack(self) -> list[Any]:
        """Return the fields that are stored in the queue's row. The records themselves have their own rows."""
        return [self.rows, self.to_drop, self.retried, *([True] if self.has_reruns else [])]

    def restore(self, packed: Any) -> None:
        """Load the fields that `pack` returned."""
        self.rows = packed[0]
        self.to_drop = [(first, end) for first, end in packed[1]]
        self.has_reruns = len(packed) > 3
        if has_retried(packed):
            self.retried = packed[2]
        else:
            self.retried = sum([record.end - record.first for record in self.all() if record.again is not None])


# -- changes of a record ----------------------------------------------------------------------------------------------


def with_failure(failure: Failure, error: bytes) -> Change:
    """Return a function that adds a failed attempt to a job record."""
    stored_error = error if len(error) <= ERROR_KEPT_MAX else b""

    def change(record: JobRecord) -> JobRecord:
        return record._replace(failures=(*record.failures, failure)[-FAILURES_MAX:], error=stored_error)

    return change


def with_progress(progress: tuple[float, str, int]) -> Change:
    """Return a function that sets the progress in a job record."""
    return lambda record: record._replace(progress=progress)


def with_start(start: tuple[int, int]) -> Change:
    """Return a function that notes the start of an attempt in a job record. `start` is (attempt number, time)."""
    return lambda record: record._replace(start=start)


def with_run(run: StoredRun) -> Change:
    """Return a function that adds a run to a job record, in place of an earlier report of the same attempt."""

    def change(record: JobRecord) -> JobRecord:
        other_runs = [earlier_run for earlier_run in record.runs if earlier_run.attempt != run.attempt]
        saved_us = sum(earlier_run.saved_us for earlier_run in record.runs if earlier_run.attempt == run.attempt)
        return record._replace(runs=(*other_runs, run._replace(saved_us=run.saved_us or saved_us))[-FAILURES_MAX:])

    return change


def with_retry(queue: str | None, shift: int, moved_values: dict[int, SavedValues] | None = None) -> Change:
    """Return a change that marks a job as resubmitted to `queue`, at its old offset plus `shift`.

    `queue` is None if the job was not dead. If `moved_values` is a dictionary, the job's saved values are moved into
    it, keyed by the old offset. Otherwise they stay with the old job.
    """

    def change(record: JobRecord) -> JobRecord:
        if moved_values is not None and record.saved is not None:
            moved_values[record.first] = record.saved
            record = record._replace(saved=None)
        return record._replace(again=(queue, shift))

    return change


def with_saved(saved: SavedValues | None) -> Change:
    """Return a function that notes a job's saved values in its record and resets its interruption count."""
    return lambda record: record._replace(saved=saved, interruptions=0)


def with_interruption(records: list[JobRecord]) -> Change:
    """Return a function that counts an interruption in a job record and appends the changed record to `records`."""

    def change(record: JobRecord) -> JobRecord:
        records.append(record._replace(interruptions=record.interruptions + 1))
        return records[-1]

    return change


def with_lines(lines: list[str]) -> Change:
    """Return a function that appends log lines to a job record, dropping the oldest lines to stay within the limits."""

    def change(record: JobRecord) -> JobRecord:
        all_lines = [*record.lines, *lines]
        size = sum(map(_size, all_lines))
        drop_count = 0
        while len(all_lines) - drop_count > LINES_MAX or size > LINES_BYTES_MAX:
            size -= _size(all_lines[drop_count])
            drop_count += 1
        return record._replace(lines=tuple(all_lines[drop_count:]), dropped=record.dropped + drop_count)

    return change


def _size(line: str) -> int:
    return len(line.encode(errors="surrogatepass"))
