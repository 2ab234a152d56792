"""The console page of a job array, which shows its statistics and timeline, and draws one square per job.

A span is a range of job offsets, as (first, count). A run (`Neighbours`) is a range of consecutive jobs with the same
status. A block is an aligned range of BLOCK offsets. A study is a job array together with the statistics of its jobs.
"""

import asyncio
import shlex
from bisect import bisect_right
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import batched
from typing import Any, Final, NamedTuple

from fastapi import Request
from fastapi.responses import Response, StreamingResponse
from starlette.datastructures import FormData

from ....client.jobs.array_reading import count_by_status, fetch_ranges
from ....client.jobs.dropped_results import explain_dropped
from ....client.jobs.job_table import APPENDED, columns_of
from ....client.jobs.keeping import describe_missing_results
from ....client.jobs.summaries import BLOCK, Neighbours, Part, job_parts, job_status_runs
from ....client.types.job_ids import Span, array_id, merge_spans, parse_array_id, parse_id
from ....client.types.job_search import JobRow
from ....common.errors import NotFound
from ....common.spreadsheets.csv_writer import Spreadsheet
from ....common.suggestions import adapt_suggested_commands
from ....protocol.job_status import RETRIED, UNFINISHED, JobStatus
from ....protocol.queue_options import QUEUE
from ..page import Done, Question, action, confirm, page, router, run_bulk_action, view_of
from ..squares import Squares, draw_by_duration, draw_by_status, draw_by_worst
from ..studies import Study, latest_spans, study_of
from ..view import View
from ..works import Work
from .jobs import ROWS, Row, ask_about_array, row_of

SQUARES_MAX: Final = 10_000  # With more jobs than this, each square represents BLOCK or more consecutive jobs.
# The longest link and the longest file name, in characters.
LINK_MAX = 200
NAME_MAX = 100
CSV_CHUNK_LINES: Final = 500  # The number of CSV lines to send in one chunk.


class _Grid(NamedTuple):
    """The squares of a job array, and the jobs that they show."""

    squares: Squares
    spans: Sequence[Span]  # The jobs that are drawn, which may include retries.
    total: int  # The number of jobs, in which a job and its retries count once.
    counts: Counter[str]  # The number of drawn jobs with each status.
    jobs_per_square: int = 1
    dead_rows: Sequence[Row] = ()


@page("/jobs/{queue}/{parts}", "job_array.html")
async def job_array(view: View, queue: str, parts: str) -> dict[str, Any]:
    """Return the template values for the job array `queue`/`parts`, where `parts` lists offsets such as "0-9,20".

    Raise NotFound if the array includes a job that does not exist yet.
    """
    id = f"{queue}/{parts}"
    _, spans = parse_array_id(id)
    total = sum(count for _, count in spans)
    await _check_job_exists(view, queue, _find_last_offset(spans))
    has_durations = view.arg("by") == "duration" and total <= SQUARES_MAX

    # Cached statuses and statistics stay valid only while the queue's number of retried jobs is the same.
    queue_counts = await view.sampler.fetch_cached(("statuses", queue), lambda: view.client.count_jobs(queue))
    retried_count = queue_counts[RETRIED]

    # Get the statistics. They are None while they are still being read.
    study = await study_of(view, queue, spans, retried_count)

    if total <= SQUARES_MAX:
        grid = await _draw_each_job(view, queue, spans, study, has_durations, retried_count)
    else:
        grid = await _draw_blocks(view, queue, spans, study)

    # Count the jobs that have no result, by status.
    counts = grid.counts
    missing = {status: count for status, count in counts.items() if count and status not in (JobStatus.DONE, RETRIED)}
    why_gone = await _explain_gone(view, queue, grid.spans) if counts[JobStatus.EXPIRED] else None
    has_retries = bool(_list_retries(study) or counts[RETRIED])
    command = f"penstock job result {shlex.quote(id)}{' --latest' if has_retries else ''} --csv study.csv"
    is_from_executor = study is not None and study.summary.is_from_executor
    return {
        "queue": queue,
        "id": id,
        "total": grid.total,
        "size": grid.jobs_per_square,
        "spans": ",".join(f"{first}-{first + count - 1}" for first, count in grid.spans),
        "squares": grid.squares,
        "has_durations": has_durations,
        "counts": counts,
        "missing": describe_missing_results(view.client._connection, queue, missing, grid.total, why_gone),
        "dead": counts[JobStatus.DEAD],
        "retried": has_retries,
        "csv_command": adapt_suggested_commands(command) if is_from_executor else "",
        "statistics": "" if study is None else study.html,
        "is_reading": study is None,
        "unfinished": sum(counts[status] for status in UNFINISHED),
        "failed": grid.dead_rows,
        "last": _find_last_offset(grid.spans),
    }


async def _explain_gone(view: View, queue: str, spans: Sequence[Span]) -> str | None:
    """Return why some of these jobs have no outcome, or None if the expired ones have only outlived their `ttl`."""

    async def fetch() -> str | None:
        ranges = await view.client._run(fetch_ranges(queue, spans))
        is_any_gone = any(status == JobStatus.EXPIRED and not is_kept for _, _, status, is_kept in ranges)
        return await view.client._run(explain_dropped(queue)) if is_any_gone else None

    return await view.fetch_once("gone", fetch)


def _find_last_offset(spans: Sequence[Span]) -> int:
    """Return the highest offset in these spans."""
    return max(first + count for first, count in spans) - 1


async def _check_job_exists(view: View, queue: str, offset: int) -> None:
    """Raise NotFound if the queue has not had a job with this offset yet."""
    info = await view.describe_as(queue, QUEUE)
    if offset >= info.next:
        info = await view.client.describe(queue)  # The cached info may be stale, so ask the broker again.
    if offset >= info.next:
        raise NotFound(f"job {queue}/{offset} does not exist", f"there are {queue}/0 to {info.next - 1}")


def _list_retries(study: Study | None) -> list[tuple[int, int, int]]:
    """Return (first retried offset, count, offset of the first retry) for each known range of retried jobs."""
    return [] if study is None else study.summary.retries


async def _draw_each_job(
    view: View, queue: str, spans: Sequence[Span], study: Study | None, has_durations: bool, retried_count: int
) -> _Grid:
    """Draw one square for each job, with each retried job replaced by its latest retry."""
    retries = _list_retries(study)
    if study is not None and retries:
        spans = latest_spans(study.summary, spans)
    total = sum(count for _, count in spans)

    # Read the retried jobs too, since a few long ranges take fewer requests than many short ones.
    all_spans = merge_spans([*spans, *((first, count) for first, count, _ in retries)])
    jobs = _order_by_spans(await _fetch_statuses(view, queue, all_spans, has_durations, retried_count), spans)

    squares = draw_by_duration(jobs) if has_durations else draw_by_status(jobs)
    counts = count_by_status(jobs)
    dead_rows = await _get_dead_rows(view, queue, jobs)
    return _Grid(squares, spans, total, counts, dead_rows=dead_rows)


async def _draw_blocks(view: View, queue: str, spans: Sequence[Span], study: Study | None) -> _Grid:
    """Draw a large array and its retries, with squares that each show the worst status of one or more blocks."""
    total = sum(count for _, count in spans)
    blocks_per_square = -(-total // (SQUARES_MAX * BLOCK))  # Divide and round up.
    jobs_per_square = blocks_per_square * BLOCK

    if retries := _list_retries(study):
        spans = merge_spans([*spans, *((retry, count) for _, count, retry in retries)])
    summaries = [
        summary for span in spans for summary in await view.client._run(job_parts(queue, span, jobs_per_square))
    ]

    if study is not None:
        _remove_replaced(summaries, study.summary.replaced)

    squares = draw_by_worst(summaries)
    counts = sum((Counter(summary.counts) for summary in summaries), Counter[str]())
    return _Grid(squares, spans, counts.total(), counts, jobs_per_square=jobs_per_square)


def _remove_replaced(parts: Sequence[Part], replaced: Iterable[tuple[int, int, str]]) -> None:
    """Take the retried jobs out of the counts of `parts`, which are in offset order. Their retries count instead."""
    for first, count, stored_status in replaced:
        status = RETRIED if stored_status == JobStatus.DEAD else stored_status
        start = bisect_right(parts, first, key=lambda part: part.first) - 1
        stop = bisect_right(parts, first + count - 1, key=lambda part: part.first)
        for part in parts[start:stop]:
            overlap = min(first + count, part.first + part.count) - max(first, part.first)
            part.counts[status] = max(0, part.counts.get(status, 0) - overlap)


def _order_by_spans(jobs: Sequence[Neighbours], spans: Sequence[Span]) -> list[Neighbours]:
    """Return the statuses of the jobs in `spans`, in that order. `jobs` has their statuses in offset order."""
    ordered = []
    for first, count in spans:
        # Start with the run that contains `first`, and clip each run to the span.
        index = bisect_right(jobs, first, key=lambda run: run.first) - 1
        end = first + count
        while first < end:
            stop = min(end, jobs[index].first + jobs[index].count)
            ordered.append(jobs[index]._replace(first=first, count=stop - first))
            index = index + 1
            first = stop
    return ordered


async def _fetch_statuses(
    view: View, queue: str, spans: Sequence[Span], has_durations: bool, retried: int
) -> list[Neighbours]:
    """Return the statuses of the jobs in the offset ranges `spans`.

    Blocks in which all jobs have finished are cached, until the queue's number of `retried` jobs changes.
    """
    # The view lasts while the page is open, so this cache is kept from one refresh to the next.
    cached: dict[Span, list[Neighbours]] = view.get_or_create("jobs", dict)
    if view.state.get("retried") != retried:
        cached.clear()
        view.state["retried"] = retried

    statuses: list[Neighbours] = []
    for block in _split_into_blocks(spans):
        runs = cached.get(block)
        if runs is None:
            runs = await view.client._run(job_status_runs(queue, block, has_durations))
            if not any(run.status in UNFINISHED for run in runs):
                cached[block] = runs
        statuses += runs
    return statuses


def _split_into_blocks(spans: Sequence[Span]) -> Iterator[Span]:
    for first, count in spans:
        end = first + count
        while first < end:
            stop = min(end, (first // BLOCK + 1) * BLOCK)
            yield first, stop - first
            first = stop


async def _get_dead_rows(view: View, queue: str, jobs: Sequence[Neighbours]) -> Sequence[Row]:
    """Return the table rows of the first `ROWS` dead jobs, with their errors.

    The rows are cached in the view, and fetched again only when those dead jobs change.
    """
    dead = [
        offset for run in jobs if run.status == JobStatus.DEAD for offset in range(run.first, run.first + run.count)
    ]
    dead = sorted({*dead[:ROWS]})
    if view.state.get("dead") != dead:
        view.state["dead"], view.state["failed"] = dead, await _fetch_dead_rows(view, queue, dead)
    rows: Sequence[Row] = view.state["failed"]
    return rows


async def _fetch_dead_rows(view: View, queue: str, dead: Sequence[int]) -> Sequence[Row]:
    """Fetch the table rows of the dead jobs whose sorted offsets are `dead`, and return them oldest first."""
    rows: list[JobRow] = []
    # The search goes from newer to older jobs, and returns those with offsets below `after`.
    after = dead[-1] + 1 if dead else 0
    while dead and after > dead[0]:
        job_page = await view.client.search_jobs(queue, status=JobStatus.DEAD, limit=ROWS, after=after, arguments=True)
        # Keep only the wanted jobs. `parse_id` returns a job's queue and offset.
        rows += [job for job in job_page.jobs if parse_id(job.id)[1] in dead]
        if job_page.next is None:
            break
        after = job_page.next
    return [row_of(job, 0) for job in reversed(rows)]  # Dead jobs have finished, so the current time is not needed.


async def save(request: Request) -> Response:
    """Send the jobs as a CSV file, like `penstock job result --csv`. All rows are read first, to find the columns."""
    view = await view_of(request)
    id = f"{request.path_params['queue']}/{request.path_params['parts']}"
    jobs = view.client.job_array(id)
    # With the query argument `latest`, each retried job is replaced by its latest retry.
    table = (await jobs.latest() if view.arg("latest") else jobs)._table()
    with ExitStack() as stack:
        sheet = stack.enter_context(Spreadsheet())
        while not table.over:  # `over` is true once all rows have been read.
            rows = await view.client._run(table.more())
            await asyncio.to_thread(_add_rows, sheet, rows)
        # Keep the spreadsheet open after this block. `stream_csv` closes it once it has been sent.
        resources = stack.pop_all()

    def stream_csv() -> Iterator[bytes]:
        with resources:
            for chunk in batched(sheet.lines(), CSV_CHUNK_LINES, strict=False):
                yield b"".join(chunk)

    name = id.replace("/", "-")[:NAME_MAX]
    headers = {"Content-Disposition": f'attachment; filename="{name}.csv"'}
    if warning := "; ".join([*table.warnings, *table.notes, *sheet.warnings]):
        # Escape the warning, because it can name keys of results, which may contain any character.
        headers["Penstock-Warning"] = warning.encode("unicode_escape").decode()
    return StreamingResponse(stream_csv(), media_type="text/csv", headers=headers)


def _add_rows(sheet: Spreadsheet, rows: Iterable[Mapping[str, Any]]) -> None:
    for row in rows:
        sheet.add(dict(columns_of(row)), row.get(APPENDED))


router.add_route("/jobs/{queue}/{parts}/table.csv", save, methods=["GET"])


@action("/jobs/{queue}/{parts}/retry")
async def retry(view: View, form: FormData, queue: str, parts: str) -> Done | Question:
    """Ask, and then retry the array's dead jobs. If that finishes quickly, the result links to the new jobs."""
    id = f"{queue}/{parts}"
    if question := await ask_about_array(view, form, "retry", id):
        return question

    links: list[str] = []  # Receives the link to the new jobs once `work` has created them.

    async def work() -> AsyncIterator[int]:
        new_jobs = await view.client.job_array(id).retry()
        links.append(f"/jobs/{new_jobs.id}")
        yield len(new_jobs)

    done = await run_bulk_action(view, Work(f"Retry the dead jobs of {id}", work(), outcome="submitted"))
    return done._replace(link=links[0]) if links and len(links[0]) < LINK_MAX else done


@action("/jobs/{queue}/{parts}/cancel")
async def cancel(view: View, form: FormData, queue: str, parts: str) -> Done:
    id = f"{queue}/{parts}"
    confirm(form, id)

    async def work() -> AsyncIterator[int]:
        for span in _split_into_blocks(merge_spans(parse_array_id((await view.client.job_array(id).latest()).id)[1])):
            yield await view.client.job_array(array_id(queue, [span])).cancel()

    return await run_bulk_action(view, Work(f"Cancel the jobs of {id}", work(), outcome="cancelled"))
