"""Reads and caches the statistics of studies, and finds the studies that were submitted recently.

Here, a study is a job array: a range of jobs that one client has submitted. A span is a range of job offsets, as
(first, count).
"""

import asyncio
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from heapq import nlargest
from itertools import islice
from typing import Any, Final, NamedTuple

from markupsafe import Markup

from ...client.connection.operations import ask
from ...client.connection.steps import Steps
from ...client.jobs.latest import find_links, follow_retries, replace_retried
from ...client.jobs.summaries import Neighbours
from ...client.overview import QueueCounts
from ...client.stats.reading import Period, read_periods
from ...client.stats.summary import Summary
from ...client.stats.timeline import Timeline
from ...client.types.info import JobInfo
from ...client.types.job_ids import Span, array_id, parse_array_id, spans_of
from ...common.errors import NotFound, PermissionDenied
from ...protocol.access import DEAD_SUFFIX
from ...protocol.job_status import RETRIED, UNFINISHED, JobStatus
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
FOLLOWED_MAX: Final = 5_000  # The most jobs of a recent study that are followed to their retries.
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
    links = {first + index: retry + index for first, count, retry in summary.retries for index in range(count)}
    offsets = (offset for first, count in spans for offset in range(first, first + count))
    return spans_of(replace_retried(offsets, links))


class Recent(NamedTuple):
    """A range of jobs that one client has submitted."""

    id: str
    count: int  # type: ignore[assignment]
    unfinished: int
    task: str | None
    submitter: str
    submitted_ms: int
    failures: str = ""


class _Statuses(NamedTuple):
    """The statuses of the first jobs of a recent study. `infos` has the jobs that may be retried, and their retries."""

    runs: Sequence[Neighbours]
    infos: Mapping[int, JobInfo]


async def recent_studies(view: View, queues: Sequence[QueueCounts], limit: int) -> list[Recent]:
    """Return the newest studies of the queues that have the most unfinished jobs, or were used most."""
    used_queues = (row for row in queues if row.kind == QUEUE and row.published and not row.name.endswith(DEAD_SUFFIX))
    chosen = nlargest(QUEUES_MAX, used_queues, key=lambda row: (row.ready + row.leased, row.published))
    per_queue = await asyncio.gather(*(_fetch_arrays(view, row.name, limit) for row in chosen))
    newest = nlargest(limit, (array for arrays in per_queue for array in arrays), key=lambda array: array.submitted_ms)
    return await _count_jobs(view, newest)


async def studies_in(view: View, queue: str, limit: int) -> list[Recent]:
    """Return the newest studies of one queue, as far as the user may see them."""
    return await _count_jobs(view, await _fetch_arrays(view, queue, limit))


async def _count_jobs(view: View, arrays: Sequence[Recent]) -> list[Recent]:
    """Return the arrays with their failures. A job and its retries count once, in the array of the job."""
    all_statuses = await asyncio.gather(*(_fetch_statuses(view, array.id) for array in arrays))
    infos_by_queue: dict[str, dict[int, JobInfo]] = {}
    for array, statuses in zip(arrays, all_statuses, strict=True):
        infos_by_queue.setdefault(array.id.rpartition("/")[0], {}).update(statuses.infos)

    counted = [
        _count_latest(array, statuses.runs, infos_by_queue[array.id.rpartition("/")[0]]) if statuses.runs else array
        for array, statuses in zip(arrays, all_statuses, strict=True)
    ]
    return [array for array in counted if array.count]


def _count_latest(array: Recent, runs: Sequence[Neighbours], infos: Mapping[int, JobInfo]) -> Recent:
    """Count an array's jobs by their latest retries. `runs` has the statuses of its first jobs, or of all of them."""
    queue, ((first, count),) = parse_array_id(array.id)  # A recent study is a single span of offsets.
    offsets = range(first, first + count)
    links = find_links(queue, infos.values())
    retries = set(links.values())

    # Take out the retried jobs and the retries, and put in the latest retry of each job.
    linked = [offset for offset in retries | links.keys() if offset in offsets]
    changes = Counter(_status_of(infos[offset]) for offset in replace_retried(linked, links))
    changes.subtract(_status_of(infos[offset]) for offset in linked)
    counts = changes.copy()
    for run in runs:
        counts[run.status] += run.count

    failures = (JobStatus.DEAD, JobStatus.CANCELLED)
    text = ", ".join(f"{counts[status]:,} {status}" for status in failures if counts[status] > 0)
    if (examined := sum(run.count for run in runs)) < count:
        text = f"{text or 'none dead'} among the first {examined:,}"

    # The range may start with the retries of an older array.
    start = next((offset for offset in offsets if offset not in retries), first)
    return array._replace(
        id=array_id(queue, [(start, offsets.stop - start)]),
        count=count + changes.total(),
        unfinished=max(0, array.unfinished + sum(changes[status] for status in UNFINISHED)),
        failures=text,
    )


def _status_of(info: JobInfo) -> str:
    """Return a job's status as `job_courses` reports it."""
    return RETRIED if info.status == JobStatus.DEAD and info.retried_as else info.status


async def _fetch_statuses(view: View, id: str) -> _Statuses:
    """Return the statuses of a recent study, which are empty if they cannot be read."""
    with suppress(NotFound, PermissionDenied):
        return await view.sampler.fetch_cached(("failures", id), lambda: view.client._run(_read_statuses(id)))
    return _Statuses((), {})


def _read_statuses(id: str) -> Steps[_Statuses]:
    """Read the statuses of as many jobs as a few requests cover, so that a page cannot overload the broker."""
    queue, ((first, count),) = parse_array_id(id)
    courses = yield from ask("job_courses", queue=queue, offset=first, count=count)
    runs = [*map(Neighbours._make, courses["courses"])]

    # A job that is done or cancelled keeps its status when it is retried.
    has_reruns = (yield from ask("job_status", queue=queue, offsets=[])).get("has_reruns")
    statuses = (RETRIED, JobStatus.DONE, JobStatus.CANCELLED) if has_reruns else (RETRIED,)
    candidates = (
        offset for run in runs if run.status in statuses for offset in range(run.first, run.first + run.count)
    )
    infos = yield from follow_retries(queue, islice(candidates, FOLLOWED_MAX))

    if (end := next(candidates, None)) is not None:
        runs = [run._replace(count=min(run.count, end - run.first)) for run in runs if run.first < end]
    return _Statuses(runs, infos)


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
