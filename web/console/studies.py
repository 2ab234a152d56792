"""Reads and caches the statistics of studies, and finds the studies that were submitted recently.

Here, a study is a job array: a range of jobs that one client has submitted. A span is a range of job offsets, as
(first, count).
"""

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
from ...common.errors import NotFound, PermissionDenied
from ...protocol.access import DEAD_SUFFIX
from ...protocol.queue_options import QUEUE
from ..study_html import study_panels
from .sampler import FRESH_S
from .view import View

STUDIES_MAX: Final = 8  # The most studies that are cached for one user.
# A study is read again only after this many times as long as the reading took, so that a page cannot load the broker.
PAUSE_FACTOR: Final = 10
FINISHED_PAUSE_FACTOR: Final = 100
READ_TIMEOUT_S: Final = 2.0  # A page waits this long for the statistics. If they take longer, a refresh shows them.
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
    """Return the statistics of a study, or None if the first reading takes longer than `READ_TIMEOUT_S`.

    The statistics are cached, and read again in the background once they are stale. They are read again at once when
    `version` changes.
    """
    cache: dict[Any, _Cached] = view.sampler.get_or_create("studies", dict)
    # `change_count` counts the user's actions in the console, so each action leads to a new reading.
    key = queue, tuple(spans), version, view.root, view.sampler.change_count
    # Move the entry to the end of the cache, and evict the least recently used entry if the cache is too large.
    cache[key] = cached = cache.pop(key, None) or _Cached()
    if len(cache) > STUDIES_MAX and (oldest := cache.pop(next(iter(cache)))).reading is not None:
        oldest.reading.cancel()

    if cached.reading is None and (cached.study is None or time.monotonic() >= cached.study.fresh_until):
        cached.reading = asyncio.ensure_future(_read_study(view, queue, spans))
        # Retrieve the exception, to avoid an asyncio warning if no page waits for the reading any more.
        cached.reading.add_done_callback(lambda done: done.cancelled() or done.exception())

    # Wait briefly for a reading in progress. If it does not finish, the previous statistics are returned.
    if (reading := cached.reading) is not None:
        await asyncio.wait([reading], timeout=READ_TIMEOUT_S)
        if reading.done() and not reading.cancelled():
            cached.reading = None
            cached.study = reading.result()
    return cached.study


async def _read_study(view: View, queue: str, spans: Sequence[Span]) -> Study:
    started_s = time.monotonic()
    timeline = Timeline()
    summary = await view.client._run(Summary(queue, spans).read(spans, timeline.add))
    html = Markup(study_panels(summary, timeline.data(summary), view.root))  # `study_panels` escapes
    now_s = time.monotonic()
    pause_s = (PAUSE_FACTOR if summary.unfinished else FINISHED_PAUSE_FACTOR) * (now_s - started_s)
    return Study(summary, html, now_s + max(FRESH_S, pause_s))


def latest_spans(summary: Summary, spans: Sequence[Span]) -> list[Span]:
    """Return the jobs in `spans` in the same order, with each retried job replaced by its latest retry."""
    # `summary.retries` has (first retried offset, count, offset of the first retry) for each retried range.
    retry_by_offset = {
        first + index: retry + index for first, count, retry in summary.retries for index in range(count)
    }
    latest: list[Span] = []
    retries = set(retry_by_offset.values())  # `spans` may include a retry, which is shown in the place of its original.

    for offset in (offset for first, count in spans for offset in range(first, first + count)):
        if offset in retries:
            continue
        # A retry may have been retried too, so follow the chain to its end.
        while offset in retry_by_offset:
            offset = retry_by_offset[offset]
        # Extend the last span by one if it ends right before this offset: it is popped, and appended again with a
        # larger count. Otherwise start a new span.
        latest.append((latest[-1][0], latest.pop()[1] + 1) if latest and sum(latest[-1]) == offset else (offset, 1))
    return latest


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
    used_queues = (row for row in queues if row.kind == QUEUE and row.published and not row.name.endswith(DEAD_SUFFIX))
    chosen = nlargest(QUEUES_MAX, used_queues, key=lambda row: (row.ready + row.leased, row.published))
    per_queue = await asyncio.gather(*(_fetch_arrays(view, row.name, limit) for row in chosen))
    newest = nlargest(limit, (array for arrays in per_queue for array in arrays), key=lambda array: array.submitted_ms)
    return await asyncio.gather(*(_with_failures(view, array) for array in newest))


async def studies_in(view: View, queue: str, limit: int) -> list[Recent]:
    """Return the newest studies of one queue, as far as the user may see them."""
    return await asyncio.gather(*(_with_failures(view, array) for array in await _fetch_arrays(view, queue, limit)))


async def _with_failures(view: View, array: Recent) -> Recent:
    """Return `array` with its numbers of dead and cancelled jobs in `failures`, or unchanged if they cannot be read.

    This takes only one request, so that a page cannot overload the broker. The request may not cover all jobs.
    """
    # A recent study is a single span of offsets.
    queue, ((first, count),) = parse_array_id(array.id)
    with suppress(NotFound, PermissionDenied):
        make_request = partial(ask, "job_ranges", queue=queue, offset=first, count=count)
        body = await view.sampler.fetch_cached(("failures", array.id), lambda: view.client._run(make_request()))
        # Each range in the reply is [first, count, status, ...].
        counts = {
            status: sum(job_range[1] for job_range in body["ranges"] if job_range[2] == status)
            for status in ("dead", "cancelled")
        }
        text = ", ".join(f"{number:,} {status}" for status, number in counts.items() if number)
        examined = body["next"] - first  # `next` is the offset at which the broker stopped.
        if examined < count:
            text = f"{text or 'none dead'} among the first {examined:,}"
        return array._replace(failures=text)
    return array


async def _fetch_arrays(view: View, queue: str, limit: int) -> list[Recent]:
    """Return the newest `limit` job arrays of a queue, or [] if they cannot be read."""
    with suppress(NotFound, PermissionDenied):  # The queue may just have been deleted.
        if view.may("job_arrays", queue):
            make_request = partial(ask, "job_arrays", queue=queue, limit=limit)
            body = await view.sampler.fetch_cached(("studies", queue, limit), lambda: view.client._run(make_request()))
            # The reply has all fields of `Recent` under the same names, except for `id` (first) and `failures` (last).
            field_names = Recent._fields[1:-1]
            return [
                Recent(array_id(queue, [(array["first"], array["count"])]), *map(array.get, field_names))
                for array in body["arrays"]
            ]
    return []


async def fetch_ended_pools(view: View) -> list[Period]:
    """Return the pools that have stopped or were lost during the last day and have not returned, newest first."""
    since_ms = int(1000 * time.time()) - DAY_MS
    periods = await view.sampler.fetch_cached("periods", lambda: view.client._run(read_periods(since_ms)))
    latest = {period.owner: period for period in periods}
    return sorted((period for period in latest.values() if period.how), key=lambda period: -period.ended_ms)
