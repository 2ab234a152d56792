"""The tracing spans that the supervisor creates if tracing is enabled (see `client/tracing.py`).

A worker process normally creates the spans of its own jobs. If it dies, the supervisor creates them instead, because it
knows which jobs ran there and when they started. A collective job runs in several processes, so the supervisor creates
the job's span, and each rank creates a child span.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from ..protocol.frames import Fault, unpack
from ..tasks.job_metadata import BatchMetadata
from .clock import Clock
from .in_flight import Call, InFlightJobs
from .job_source import JobSource

if TYPE_CHECKING:
    from ...client.tracing import ProcessSpan, Tracing


class JobSpans:
    """Creates the supervisor's tracing spans for jobs. If `tracing` is None, the methods do nothing."""

    def __init__(self, tracing: Tracing | None, source: JobSource, in_flight: InFlightJobs, clock: Clock) -> None:
        self._clock = clock
        self._tracing = tracing
        self._source = source
        self._in_flight = in_flight
        # The unfinished tracing spans, keyed by (batch number, job index).
        self._begun: dict[tuple[int, int], ProcessSpan] = {}

    def begin(self, batch: int, index: int, metadata: BatchMetadata, rank: int) -> BatchMetadata:
        """Start the tracing span of a job that runs in several processes.

        Return a copy of `metadata` that makes this span the parent of the spans that those processes create. If the job
        is not traced, return `metadata` unchanged.
        """
        span = None if self._tracing is None else self._tracing.begin([*metadata.iter_jobs()], rank)
        if span is None:
            return metadata
        self._begun[batch, index] = span
        # `metadata.headers` is None if the job has no headers, and then gets one entry with the span's header.
        return metadata._replace(headers=[{**(headers or {}), **span.header} for headers in metadata.headers or [None]])

    def end(self, batch: int, index: int, fault: Fault | None, abort_reason: str = "") -> None:
        """End the tracing span that `begin` started for a job.

        If the job was aborted without an error of its own, `abort_reason` is recorded as the reason.
        """
        span = self._begun.pop((batch, index), None)
        if span is None:
            return
        if fault is not None:
            _fail_span(span, fault.error)
        elif abort_reason:
            span.fail("Interrupted", abort_reason)
        span.end()

    def record_aborted(self, calls: Iterable[Call], error: bytes) -> None:
        """Record a failed tracing span for each task call whose process has died.

        Call this before the jobs are removed from `InFlightJobs`.
        """
        if self._tracing is not None:
            for ranks, batch, first, size, since_s, _ in calls:
                span = self._begun.pop((batch, first), None)
                if span is None:  # The dead process had the span, so create one with the call's start time.
                    assert self._tracing is not None
                    messages = self._in_flight.group(batch).messages[first : first + size]
                    started_ns = 1000 * self._clock.wall_us(since_s)
                    span = self._tracing.begin([*self._source.metadata_of(messages).iter_jobs()], ranks[0], started_ns)
                if span is not None:
                    _fail_span(span, error)
                    span.end()


def _fail_span(span: ProcessSpan, error: bytes) -> None:
    details = unpack(error)
    span.fail(details["type"], details["message"])
