"""The metadata that a task gets with each job: its queue, offset, attempt and headers."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from ...protocol.headers import FIRST_JOB, NEEDS, client_header
from ...protocol.job_needs import NOTHING, Needs
from ...protocol.wire import is_shared

if TYPE_CHECKING:
    from ...client.messages.delivery import Span

Headers = Mapping[str, Any] | None
Harmless = tuple[str, str, int, int]  # A task, and the fields of a `Failure` that has not harmed that task.


def needs_of(headers: Headers) -> Needs:
    """Return the resources that a job's headers ask for."""
    needs = client_header(headers, NEEDS)
    return Needs(*needs) if needs else NOTHING


class JobMetadata(NamedTuple):
    """The metadata of one job. `timestamp` is its submission time, in seconds since 1970."""

    queue: str
    offset: int
    attempt: int
    headers: Headers = None
    lease: int = 0
    timestamp: float = 0.0
    failures: int = 0
    incarnation: str = ""  # Tells the job's queue from earlier queues with the same name.

    @property
    def may_have_saved(self) -> bool:
        """Whether an earlier attempt or job may have saved values for this job."""
        return self.attempt != 1 or FIRST_JOB in (self.headers or ())


class BatchMetadata(NamedTuple):
    """The metadata of several jobs of one queue, in order.

    `spans` is [(first offset, number of jobs, attempt, lease, published_ms, failures), ...]. Most jobs of a batch have
    consecutive offsets, so thousands of jobs need only a few bytes. `headers` has an entry for each job, or one entry
    for all jobs, or is None if no job has headers. `last` has the offsets of the last attempts that may ask for a new
    process, and `harmless` has failures that are no reason for one. Both stay whole in `cut`, so that all ranks of an
    MPI batch know about them. `incarnations` has a pair (lease, incarnation of the queue) for each lease, because the
    queue may have been deleted and created again between two deliveries.
    """

    queue: str
    spans: Sequence[Span]
    headers: Sequence[Headers] | None = None
    last: Sequence[int] = ()
    harmless: Sequence[Harmless] = ()
    incarnations: Sequence[tuple[int, str]] = ()

    def cut(self, first: int, end: int) -> BatchMetadata:
        """Return the metadata of the jobs from index `first` up to, but not including, index `end`."""
        spans: list[Span] = []
        span_start = 0
        for offset, count, attempt, lease, published_ms, failures in self.spans:
            # Intersect the span's indexes with the requested ones.
            low = max(first, span_start)
            high = min(end, span_start + count)
            if low < high:
                spans.append((offset + low - span_start, high - low, attempt, lease, published_ms, failures))
            span_start += count

        headers = self.headers
        if headers is not None and len(headers) != 1:  # Each job has its own entry.
            headers = headers[first:end]
        return BatchMetadata(self.queue, spans, headers, self.last, self.harmless, self.incarnations)

    def with_needs(self, needs: Needs) -> BatchMetadata:
        """Return the metadata as if the jobs had been submitted with these needs."""
        return self._replace(
            headers=[{**(job_headers or {}), NEEDS: [*needs]} for job_headers in self.headers or [None]]
        )

    def iter_jobs(self) -> Iterator[JobMetadata]:
        """Yield the metadata of each job, in order."""
        header_entries = self.headers or [None]
        # Either each job has its own entry, or all jobs share one.
        headers = iter(header_entries) if len(header_entries) > 1 else repeat(header_entries[0])
        incarnations = dict(self.incarnations)
        for first, count, attempt, lease, published_ms, failures in self.spans:
            # This builds the tuples without any Python code per job, which matters for tiny jobs.
            fields = zip(
                repeat(self.queue), range(first, first + count), repeat(attempt), headers, repeat(lease),
                repeat(published_ms / 1000), repeat(failures), repeat(incarnations.get(lease, "")), strict=False,
            )  # fmt: skip
            yield from map(tuple.__new__, repeat(JobMetadata), fields)


def list_headers(jobs: Sequence[JobMetadata]) -> list[Headers]:
    """Return the headers of these jobs. If all jobs share their headers, list them only once."""
    all_headers = [*map(attrgetter("headers"), jobs)]
    return all_headers[:1] if is_shared(all_headers) else all_headers
