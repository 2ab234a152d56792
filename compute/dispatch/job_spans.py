"""The spans that the supervisor makes, if tracing is on (`client/tracing.py`).

A worker process makes the spans of its jobs itself. If it dies, it cannot do that any more. But the supervisor knows
what ran there since when, and makes them in its place. A collective job runs in several processes, so the supervisor
makes its span, and each rank one below it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING

from ..protocol.frames import Fault, unpack
from ..tasks.job_metadata import BatchMetadata
from .in_flight import Call, InFlightJobs
from .job_source import JobSource

if TYPE_CHECKING:
    from ...client.tracing import ProcessSpan, Tracing


class JobSpans:
    """`tracing` None: it is off, and nothing happens here."""

    def __init__(self, tracing: Tracing | None, source: JobSource, in_flight: InFlightJobs) -> None:
        self._tracing = tracing
        self._source = source
        self._in_flight = in_flight
        self._begun: dict[tuple[int, int], ProcessSpan] = {}  # by batch and place

    def begin(self, batch: int, place: int, metadata: BatchMetadata, rank: int) -> BatchMetadata:
        """A job of several processes begins. Returns its metadata for them: there the trace goes on from its span."""
        span = None if self._tracing is None else self._tracing.begin([*metadata.each()], rank)
        if span is None:
            return metadata
        self._begun[batch, place] = span
        return metadata._replace(headers=[{**(headers or {}), **span.header} for headers in metadata.headers or [None]])

    def end(self, batch: int, place: int, fault: Fault | None, otherwise: str = "") -> None:
        """A job has ended whose span has begun here. `otherwise`: what became of it, if that was not its fault."""
        span = self._begun.pop((batch, place), None)
        if span is None:
            return
        if fault is not None:
            _fail(span, fault.error)
        elif otherwise:
            span.fail("Interrupted", otherwise)
        span.end()

    def broken_off(self, calls: Iterable[Call], error: bytes) -> None:
        """These calls ran in processes that cannot make their spans any more. Call it before the jobs are settled."""
        for ranks, batch, first, size, since_s in calls if self._tracing is not None else ():
            span = self._begun.pop((batch, first), None)
            if span is None:
                assert self._tracing is not None
                messages = self._in_flight.group(batch).messages[first : first + size]
                began_ns = time.time_ns() - int((time.monotonic() - since_s) * 1e9)
                span = self._tracing.begin([*self._source.metadata_of(messages).each()], ranks[0], began_ns)
            if span is not None:
                _fail(span, error)
                span.end()


def _fail(span: ProcessSpan, error: bytes) -> None:
    why = unpack(error)
    span.fail(why["type"], why["message"])
