"""The console page that searches a queue's jobs, and retries or cancels them in bulk."""

import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, cast

from fastapi import Request
from fastapi.responses import Response, StreamingResponse
from starlette.datastructures import FormData

from ....client.jobs.outcomes import JobOutcome
from ....client.jobs.summaries import count_matches
from ....client.types.job_ids import parse_id
from ....client.types.job_search import JobFilter, JobPage, JobRow
from ....common.errors import InvalidArgument, ProtocolError, TooLarge
from ....common.units import duration_ms
from ....protocol.job_status import SEARCHED, UNFINISHED, JobStatus
from ....protocol.limits import ITEMS_MAX
from ....protocol.queue_options import QUEUE
from ...plain import convert_top_level, json_text
from ...workers import run_conversion
from ..bodies import LINE_MAX, body_text, value_text
from ..page import Done, Question, action, is_confirmed, page, read_number, router, run_bulk_action, view_of
from ..templates import counted, cut
from ..view import View
from ..works import Work

ROWS: Final = 50
# The most requests to the broker for counting the jobs that match a search, per refresh and in total. Each takes up to
# 16 ms.
MATCH_REQUESTS = 8
MATCH_REQUESTS_MAX = 200
RESULTS_PER_FETCH: Final = (
    100  # The number of job results to fetch at once for a download. Each can be several megabytes.
)
PERIODS: Final[Mapping[str, str]] = {
    "": "at any time", "5m": "in the last 5 minutes", "1h": "in the last hour", "1d": "in the last day",
    "7d": "in the last week",
}  # fmt: skip
# Jobs have these statuses only briefly. So a job list that is filtered by one always shows the newest jobs, instead of
# keeping its position.
TRANSIENT_STATUSES: Final = UNFINISHED - {JobStatus.QUEUED}
ACTIONS: Final[Mapping[str, str]] = {"retry": "Retry jobs of", "cancel": "Cancel jobs of"}
OUTCOMES: Final[Mapping[str, str]] = {"retry": "submitted", "cancel": "cancelled"}
# The searches that find the jobs of each action. A retry takes a cancelled job only if its parent has failed.
TARGETS: Final[Mapping[str, Sequence[str]]] = {
    "retry": (JobStatus.DEAD, JobStatus.CANCELLED),
    "cancel": ("unfinished",),
}


class Matches(NamedTuple):
    """The number of jobs that match a search, as counted in `request_count` requests to the broker so far.

    If `after` is set, older jobs have not been counted yet.
    """

    count: int = 0  # type: ignore[assignment]
    after: int | None = None
    request_count: int = 0


class Row(NamedTuple):
    """A row of the job list: the job, its arguments on one line, and the seconds it has waited and run."""

    job: JobRow
    arguments: str
    waited: float | None
    ran: float | None


@page("/jobs", "jobs.html")
async def jobs(view: View) -> dict[str, Any]:
    """Return the template values for the search page: the matching jobs, or a list of queues if none is chosen."""
    counts = await view.sampler.overview()
    queue = view.arg("queue")
    common = {"queue": queue, "periods": PERIODS}
    if not queue:
        used_queues = [stats for stats in counts.queues.values() if stats.kind == QUEUE and stats.published]
        # List the queues with the most dead jobs first, then by unfinished jobs and by finished jobs.
        used_queues.sort(
            key=lambda stats: (
                -stats.dead,
                -stats.ready - stats.leased - stats.delayed - stats.waiting,
                -stats.settled,
                stats.name,
            )
        )
        return common | {"queues": used_queues[:ROWS], "size": len(used_queues)}

    # A queue is chosen, so count its jobs by status, and search for one page of them.
    statuses = await view.sampler.fetch_cached(("statuses", queue), lambda: view.client.count_jobs(queue))
    job_page = await _search_jobs(view, queue)
    now = time.time()
    queue_counts = counts.queues.get(queue)
    return common | {
        "matches": await _count_matches(view, queue, statuses) if job_page.next is not None else None,
        "statuses": {str(status): statuses[status] for status in SEARCHED if statuses.get(status)},
        "total": sum(statuses.values()),
        "actions": [verb for verb, targets in TARGETS.items() if view.arg("status") in ("", *SEARCHED[targets[0]])],
        "found": job_page,
        "rows": [row_of(job, now) for job in job_page.jobs],
        # The number of jobs that have been submitted since the page was opened.
        "newer": queue_counts.published - view.get_or_create("published", lambda: queue_counts.published)
        if queue_counts
        else 0,
        # The task names of the listed jobs. For a call such as "f(1)", the name is "f".
        "tasks": sorted({job.call.partition("(")[0] if job.call else job.task for job in job_page.jobs if job.task}),
    }


async def _search_jobs(view: View, queue: str) -> JobPage:
    """Return the jobs to list on the search page. The list stays at the same jobs when new jobs arrive."""
    job_filter = view.get_or_create("wanted", lambda: parse_filter(view.args))

    async def search() -> JobPage:
        # The search returns the jobs below the offset `after`. The first search stores the offset just above its newest
        # job as "place", so that each refresh starts at the same job, even if newer jobs exist.
        after = view.state.get("place", view.number("after") or None)
        job_page = await view.client.search_jobs(queue, limit=ROWS, after=after, arguments=True, **job_filter)
        if job_page.jobs and job_filter.get("status") not in TRANSIENT_STATUSES:
            view.state.setdefault("place", parse_id(job_page.jobs[0].id)[1] + 1)
        return job_page

    if job_filter.keys() & {"text", "task", "submitter"}:
        # Searching by text, task or submitter can cost the broker several milliseconds, so do not repeat it at each
        # refresh.
        return await view.fetch_once("found", search)
    return await search()


async def _count_matches(view: View, queue: str, statuses: Mapping[str, int]) -> Matches:
    """Count the jobs that match the page's filters, continuing the count at each refresh.

    `statuses` has the queue's number of jobs for each status.
    """
    job_filter: JobFilter = view.state["wanted"]  # `_search_jobs` has stored the filter.
    # If only the status is filtered, add up the known counts of the statuses that SEARCHED lists for it. Without any
    # filter, add up all statuses.
    if not job_filter.keys() - {"status"}:
        return Matches(
            sum(statuses.get(status, 0) for status in SEARCHED.get(job_filter.get("status") or "", statuses))
        )

    # Otherwise continue the count of the last refresh. It ends at the limit on requests, or when no older jobs remain.
    matches: Matches = view.state.get("matches", Matches())
    for _ in range(MATCH_REQUESTS):
        is_finished = matches.request_count == MATCH_REQUESTS_MAX or (matches.request_count and matches.after is None)
        if is_finished:
            break
        count, after = await view.client._run(count_matches(queue, job_filter, matches.after))
        matches = view.state["matches"] = Matches(matches.count + count, after, matches.request_count + 1)
    return matches


def parse_filter(args: Mapping[str, str]) -> JobFilter:
    """Convert a page's query arguments to a job filter. Raise InvalidArgument if `since` is invalid."""
    texts = {name: args.get(name, "").strip() for name in ("status", "task", "submitter", "text", "since")}
    job_filter: dict[str, Any] = {name: value for name, value in texts.items() if value}
    if "since" in job_filter:
        job_filter["since"] = time.time() - duration_ms(job_filter["since"], "since") / 1000
    return cast(JobFilter, job_filter)


def row_of(job: JobRow, now: float) -> Row:
    started, ran = job._times(now)
    ready_at = max(filter(None, (job.submitted_at, job.due_at)), default=None)
    waited = None if ready_at is None else max(0.0, (started or job.ended_at or now) - ready_at)
    if isinstance(job.arguments, bytes):  # This is a plain message.
        arguments = body_text(job.arguments, LINE_MAX)
    else:
        arguments = "" if job.arguments is None else cut(value_text(job.arguments, indent=None), LINE_MAX)
    return Row(job, job.call or arguments, waited, ran)


# -- many jobs ---------------------------------------------------------------------------------------------------------


@action("/jobs")
async def act_on_many(view: View, form: FormData) -> Done | Question:
    """Retry or cancel the selected jobs, or all jobs that match the filters. For several jobs, ask first."""
    verb = str(form.get("do", ""))
    queue = str(form.get("queue", ""))
    if verb not in ACTIONS:
        raise InvalidArgument("nothing was done", "select jobs, and then press Retry or Cancel")
    if form.get("all"):
        return await _act_on_all(view, form, verb, queue)

    offsets = [str(offset) for offset in form.getlist("offset")]
    if not offsets:
        raise InvalidArgument("no job is selected", "select some first")
    ids = f"{queue}/{','.join(offsets)}"
    if question := await ask_about_array(view, form, verb, ids):
        return question

    count = await _act_on_jobs(view, verb, ids)
    return Done(f"{ACTIONS[verb]} {queue}: {count:,} {OUTCOMES[verb]}.")


async def _act_on_all(view: View, form: FormData, verb: str, queue: str) -> Done | Question:
    """Ask about all jobs that match the filters, and then act on them. Jobs that are newer than the question stay."""
    job_filter = parse_filter({name: str(value) for name, value in form.items()})
    if is_confirmed(form):
        end = read_number(form, "end")
        total = read_number(form, "total")
    else:
        end = (await view.client.describe(queue)).next
        counts, is_complete = await _count_targets(view, verb, queue, job_filter, end)
        total = counts[TARGETS[verb][0]]
        if question := _make_question(verb, queue, counts, is_complete):
            return question._replace(fields={"end": end, "total": total if is_complete else 0})

    batches = _act_on_matches(view, verb, queue, job_filter, end)
    return await run_bulk_action(view, Work(f"{ACTIONS[verb]} {queue}", batches, total, OUTCOMES[verb]))


async def _count_targets(
    view: View, verb: str, queue: str, job_filter: JobFilter, end: int
) -> tuple[Counter[str], bool]:
    """Count the matching jobs below `end` for each of an action's TARGETS, and tell whether all were counted."""
    counts = Counter[str]()
    is_complete = True
    chosen_status = job_filter.get("status") or ""
    for target in TARGETS[verb]:
        if not SEARCHED[target] & SEARCHED.get(chosen_status or target, frozenset()):
            continue
        target_filter: JobFilter = {
            **job_filter,
            "status": chosen_status if chosen_status in SEARCHED[target] else target,
        }
        after: int | None = end
        for _ in range(MATCH_REQUESTS_MAX):
            count, after = await view.client._run(count_matches(queue, target_filter, after))
            counts[target] += count
            if after is None:
                break
        is_complete &= after is None
    return counts, is_complete


async def ask_about_array(view: View, form: FormData, verb: str, id: str) -> Question | None:
    """Return the question before an action on a job array.

    Return None if the action affects at most one job, or no more jobs than the user has confirmed.
    """
    jobs = view.client.job_array(id)
    if verb == "retry":
        jobs = await jobs.latest()
    statuses = await jobs.statuses()
    counts = {target: sum(statuses.get(status, 0) for status in SEARCHED[target]) for target in TARGETS[verb]}
    total = sum(counts.values())
    if is_confirmed(form) and ("asked" not in form or total <= read_number(form, "asked")):
        return None
    question = _make_question(verb, jobs.queue, Counter(counts))
    return question and question._replace(fields={"asked": total})


def _make_question(verb: str, queue: str, counts: Counter[str], is_complete: bool = True) -> Question | None:
    """Return the question for an action with these `counts` of its TARGETS, or None for at most one job."""
    if is_complete and counts.total() <= 1:
        return None

    target = TARGETS[verb][0]
    jobs = counted(counts[target], f"{target} job")
    label = f"{verb.capitalize()} {jobs if is_complete else f'at least {jobs}'}"
    if verb == "cancel":
        text = "A job that is running is cancelled too, and its result is refused."
    else:
        text = "Each of them is submitted again as a new job."
    if cancelled := counts[JobStatus.CANCELLED]:
        text += f" The selection also has {counted(cancelled, 'cancelled job')}."
        text += " A job that was cancelled because a parent failed runs again too, after that parent."
    return Question(f"{label} of {queue}?", text, label)


async def _act_on_jobs(view: View, verb: str, ids: str) -> int:
    job_array = view.client.job_array(ids)
    return len(await job_array.retry()) if verb == "retry" else await job_array.cancel()


async def _act_on_matches(view: View, verb: str, queue: str, job_filter: JobFilter, end: int) -> AsyncIterator[int]:
    """Apply an action to all matching jobs below the offset `end` in batches, newest first."""
    async for job_page in _fetch_pages(view, queue, job_filter, after=end):
        # A retried job is left out, because its retry gets its own turn if it matches.
        jobs = JobPage(tuple(job for job in job_page.jobs if not job.retried_as), None, None)
        yield await _act_on_jobs(view, verb, jobs.id) if jobs.jobs else 0


async def _fetch_pages(
    view: View, queue: str, job_filter: JobFilter, arguments: bool = False, after: int | None = None
) -> AsyncIterator[JobPage]:
    """Yield the pages of the matching jobs below the offset `after`, newest first. `arguments` adds their arguments."""
    while True:
        job_page = await view.client.search_jobs(queue, limit=ITEMS_MAX, after=after, arguments=arguments, **job_filter)
        yield job_page
        if job_page.next is None:
            return
        after = job_page.next


async def download(request: Request) -> Response:
    """Stream all matching jobs and their results, with one JSON object per line."""
    view = await view_of(request)
    queue = view.arg("queue")
    pages = _fetch_pages(view, queue, parse_filter(view.args), arguments=True)
    first_page = await anext(pages)  # Fetch the first page now, so that an error is raised before the response starts.

    async def lines() -> AsyncIterator[str]:
        """Yield the JSON lines of all pages, fetching the results of `RESULTS_PER_FETCH` jobs at a time."""
        job_page = first_page
        while True:
            for start in range(0, len(job_page.jobs), RESULTS_PER_FETCH):
                chunk = job_page.jobs[start : start + RESULTS_PER_FETCH]
                outcomes = await _fetch_outcomes(view, chunk)
                result_bytes = sum(len(outcome.data or b"") for outcome in outcomes)
                yield await run_conversion(result_bytes, _format_lines, chunk, outcomes)
            if job_page.next is None:
                return
            job_page = await anext(pages)

    headers = {"Content-Disposition": f'attachment; filename="{queue}.ndjson"'}
    return StreamingResponse(lines(), media_type="application/x-ndjson", headers=headers)


async def _fetch_outcomes(view: View, jobs: Sequence[JobRow]) -> Sequence[JobOutcome]:
    """Return the outcomes of the `jobs` that succeeded."""
    done = JobPage(tuple(job for job in jobs if job.status == JobStatus.DONE), None, None)
    return await view.client.job_array(done.id).outcomes() if done.jobs else []


def _format_lines(jobs: Sequence[JobRow], outcomes: Sequence[JobOutcome]) -> str:
    results = {}
    for outcome in outcomes:
        try:
            results[outcome.id] = {"result": outcome.value}
        except (ProtocolError, TooLarge) as error:  # The response has started, so its status cannot report this.
            results[outcome.id] = {"reason": str(error)}
    return "".join(f"{json_text(convert_top_level(job) | results.get(job.id, {}))}\n" for job in jobs)


router.add_route("/jobs/download", download, methods=["GET"])
