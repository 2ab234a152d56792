"""Reads and caches the statistics of studies, and finds the studies that were submitted recently."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from heapq import nlargest
from typing import Any, Final, NamedTuple

from markupsafe import Markup

from ...client.connection.operations import ask
from ...client.overview import QueueCounts
from ...client.stats.reading import Period, read_periods
from ...client.stats.summary import Summary
from ...client.stats.timeline import Timeline
from ...client.types.job_ids import Span, array_id, parse_array_id
from ...common.errors import InvalidArgument, NotFound, PermissionDenied, ProtocolError
from ...protocol.access import DEAD_SUFFIX
from ...protocol.queue_options import QUEUE
from ..study_html import study_panels
from .sampler import FRESH_S
from .view import View

STUDIES_MAX: Final = 8  # The most studies that are cached for one user.
# A study is read again only after this many times as long as the reading took, so that a page cannot load the broker.
REST: Final = 10
REST_FINISHED: Final = 100
PATIENCE_S: Final = 2.0  # A page waits this long for the statistics. If they take longer, a refresh shows them.
QUEUES_MAX: Final = 20  # The most queues in which the overview looks for studies.
DAY_MS: Final = 86_400_000


class Study(NamedTuple):
    """The statistics of a study with their HTML. They are reused until the monotonic time `fresh_until`."""

    summary: Summary
    html: Markup
    fresh_until: float


class _Cached:
    def __init__(self) -> None:
        self.study: Study | None = None
        self.reading: asyncio.Future[Study] | None = None


async def study_of(view: View, queue: str, spans: Sequence[Span], version: Any) -> Study | None:
    """Return the statistics of a study, or None if they are still being read.

    They are read again at once when `version` changes.
    """
    cache: dict[Any, _Cached] = view.sampler.kept("studies", dict)
    key = queue, tuple(spans), version, view.root, view.sampler.changes
    cache[key] = cached = cache.pop(key, None) or _Cached()
    if len(cache) > STUDIES_MAX and (oldest := cache.pop(next(iter(cache)))).reading is not None:
        oldest.reading.cancel()
    if cached.reading is None and (cached.study is None or time.monotonic() >= cached.study.fresh_until):
        cached.reading = asyncio.ensure_future(_read(view, queue, spans))
        cached.reading.add_done_callback(lambda done: done.cancelled() or done.exception())
    if (reading := cached.reading) is not None:
        await asyncio.wait([reading], timeout=PATIENCE_S)
        if reading.done() and not reading.cancelled():
            cached.reading = None
            cached.study = reading.result()
    return cached.study


async def _read(view: View, queue: str, spans: Sequence[Span]) -> Study:
    began_s = time.monotonic()
    timeline = Timeline()
    summary = await view.client._run(Summary(queue, spans).read(spans, timeline.add))
    html = Markup(study_panels(summary, timeline.data(summary), view.root))  # `study_panels` escapes
    now_s = time.monotonic()
    rest_s = (REST if summary.unfinished else REST_FINISHED) * (now_s - began_s)
    return Study(summary, html, now_s + max(FRESH_S, rest_s))


def latest_spans(summary: Summary, spans: Sequence[Span]) -> list[Span]:
    """Return the jobs in `spans` in the same order, with each retried job replaced by its latest retry."""
    again = {first + at: retry + at for first, count, retry in summary.retries for at in range(count)}
    found: list[Span] = []
    retries = set(again.values())  # `spans` may include a retry, which is shown in the place of its original.
    for offset in (offset for first, count in spans for offset in range(first, first + count)):
        if offset in retries:
            continue
        while offset in again:
            offset = again[offset]
        found.append((found[-1][0], found.pop()[1] + 1) if found and sum(found[-1]) == offset else (offset, 1))
    return found


class Recent(NamedTuple):
    """A range of jobs that one client has submitted."""

    id: str
    count: int  # type: ignore[assignment]
    unfinished: int
    task: str | None
    submitter: str
    submitted_ms: int
    failures: str = ""


async def recent_studies(view: View, queues: Sequence[QueueCounts], limit: int) -> list[Recent]:
    """Return the newest studies of the queues that have the most unfinished jobs, or were used most."""
    used = (it for it in queues if it.kind == QUEUE and it.published and not it.name.endswith(DEAD_SUFFIX))
    chosen = nlargest(QUEUES_MAX, used, key=lambda it: (it.ready + it.leased, it.published))
    found = await asyncio.gather(*(_arrays_in(view, it.name, limit) for it in chosen))
    newest = nlargest(limit, (each for some in found for each in some), key=lambda each: each.submitted_ms)
    return await asyncio.gather(*(_with_failures(view, each) for each in newest))


async def studies_in(view: View, queue: str, limit: int) -> list[Recent]:
    """Return the newest studies of one queue, as far as the user may see them."""
    return await asyncio.gather(*(_with_failures(view, each) for each in await _arrays_in(view, queue, limit)))


async def _with_failures(view: View, array: Recent) -> Recent:
    """Count the dead and cancelled jobs of an array. This takes one request, so that a page cannot load the broker."""
    queue, ((first, count),) = parse_array_id(array.id)
    with suppress(NotFound, PermissionDenied):
        steps = partial(ask, "job_ranges", queue=queue, offset=first, count=count)
        body = await view.sampler.shared(("failures", array.id), lambda: view.client._run(steps()))
        counts = {status: sum(it[1] for it in body["ranges"] if it[2] == status) for status in ("dead", "cancelled")}
        text = ", ".join(f"{number:,} {status}" for status, number in counts.items() if number)
        if (seen := body["next"] - first) < count:
            text = f"{text or 'none dead'} among the first {seen:,}"
        return array._replace(failures=text)
    return array


async def _arrays_in(view: View, queue: str, limit: int) -> list[Recent]:
    # The queue may just have been deleted, and a broker older than 0.4.0 does not know the request.
    with suppress(NotFound, PermissionDenied, ProtocolError):
        if view.may("job_arrays", queue):
            steps = partial(ask, "job_arrays", queue=queue, limit=limit)
            body = await view.sampler.shared(("studies", queue, limit), lambda: view.client._run(steps()))
            names = Recent._fields[1:-1]
            return [Recent(array_id(queue, [(it["first"], it["count"])]), *map(it.get, names)) for it in body["arrays"]]
    return []


async def ended_pools(view: View) -> list[Period]:
    """Return the pools that have stopped or were lost during the last day and have not returned, newest first."""
    try:
        since_ms = int(1000 * time.time()) - DAY_MS
        periods = await view.sampler.shared("periods", lambda: view.client._run(read_periods(since_ms)))
    except InvalidArgument:  # The broker is older than 0.4.0.
        return []
    latest = {period.owner: period for period in periods}
    return sorted((period for period in latest.values() if period.how), key=lambda period: -period.ended_ms)
