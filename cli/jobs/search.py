"""The `penstock job list` command, and the filter options that other commands use to select jobs."""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from heapq import merge, nlargest
from typing import TYPE_CHECKING, Any, Final

import click

from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...common.units import duration_text, moment_ms, size_text
from ...protocol.job_status import SEARCHED, JobStatus
from ...protocol.limits import ITEMS_MAX, OFFSET_MAX
from ...protocol.queue_options import QUEUE
from ..common import output
from ..common.flags import Decorated, apply_decorators
from ..common.options import Options, ReadCommand, complete_names
from ..common.positions import moment
from .ids import parse_ids

if TYPE_CHECKING:
    from ...client import Client, JobRow

COLUMNS: Final = (
    "id", "status", "task", "submitted", "waited", "ran", "attempt", "submitter", "retried_as", "progress", "reason",
)  # fmt: skip
SORTED_COLUMNS: Final = (*COLUMNS[:6], "memory", "cpu", *COLUMNS[6:])
# A narrow terminal omits these, in this order.
SPARE_COLUMNS: Final = ("submitter", "waited", "attempt", "submitted", "cpu")

# The most queues that one command searches. Each costs a request, and the broker must load it from disk.
QUEUES_MAX: Final = 500
FIRST_PAGE_SIZE: Final = 8  # The number of jobs in the first request to each queue when several queues are searched.


def filter_options(function: Decorated) -> Decorated:
    """Add the search filters, except --status, to a command. The command collects them as `**wanted`."""
    since_help = "Only jobs submitted since this time, such as 15m or 2030-01-31T10:00."
    flags = [
        click.option("--task", help="Only jobs of this task, or calls of this function."),
        click.option("--submitter", help="Only jobs submitted by this user or client. Part of the name is enough."),
        click.option("--since", type=moment, metavar="TIME", help=since_help),
        click.option("--until", type=moment, metavar="TIME", help="Only jobs submitted before this time."),
        click.option("--text", help="Only jobs with this text in their arguments or in their error."),
        click.option("--tenant", help="Only jobs of this tenant."),
    ]
    return apply_decorators(function, flags)


def ids_or_queue(function: Decorated) -> Decorated:
    """Add the arguments that select jobs either by id, or by a queue plus filters or --all."""
    ids_argument = click.argument("ids", nargs=-1, callback=_parse_selection, metavar="ID...|QUEUE")
    all_option = click.option(
        "--all", "is_all", is_flag=True, help="Select every job in QUEUE that this command applies to."
    )
    return apply_decorators(function, [ids_argument, lambda command: filter_options(command), all_option])


def _parse_selection(ctx: click.Context, param: click.Parameter, arguments: tuple[str, ...]) -> tuple[str, ...]:
    """Return the job ids or the queue name that the user gave. At least one is required."""
    if not arguments:
        raise click.MissingParameter(ctx=ctx, param=param)
    return parse_ids(ctx, param, arguments)


def choose_search_queue(ids: Sequence[str], is_all: bool, filters: Mapping[str, Any]) -> str | None:
    """Return the queue to search, or None if `ids` are job ids. Raise InvalidArgument if the selection is ambiguous."""
    queues = [id for id in ids if "/" not in id]
    has_filter = any(value is not None for value in filters.values())
    if is_all and has_filter:
        raise InvalidArgument("--all cannot be used with a filter", "leave one of them out")

    is_search = is_all or has_filter
    if not queues and not is_search:
        return None
    if not is_search:
        raise InvalidArgument(
            f"{queues[0]!r} is not a job id, and for a queue you must say which of its jobs you mean",
            "give --all, or a filter such as --task or --text",
        )
    if len(ids) > 1 or not queues:
        raise InvalidArgument("filters and --all are for the jobs of one queue", "pass one queue name and no job ids")
    return queues[0]


def explain_empty_search(client: Client, queue: str | None, as_json: bool) -> None:
    """Say after a search without matches that the user's rights may be the cause. JSON output gets no note."""
    from .rights import describe_reading_limit  # Imported late to keep startup fast.

    if not as_json and (limit := describe_reading_limit(client, queue)):
        output.print_note(f"no job was found, but {limit}")


def times_of(filters: Mapping[str, Any]) -> dict[str, int]:
    """Return --since and --until as timestamps, so that the output shows how they were interpreted."""
    return {
        f"{name}_ms": moment_ms(filters[name], name) for name in ("since", "until") if filters.get(name) is not None
    }


@click.command(name="list", cls=ReadCommand)
@click.argument("queue", required=False, shell_complete=complete_names("queue"))
@click.option("--status", type=click.Choice([*SEARCHED]), help="Only jobs with this status.")
@filter_options
@click.option("--oldest", is_flag=True, help="List the oldest jobs first.")
@click.option(
    "--sort", type=click.Choice(["duration", "memory"]), help="List the jobs that ran longest, or used the most memory."
)
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(min=1), help="List at most this many jobs."
)
@click.pass_obj
def list_jobs(
    options: Options, /, queue: str | None, oldest: bool, sort: str | None, limit: int, **wanted: Any
) -> None:
    """List jobs, newest first.

    Without QUEUE, lists the jobs of all queues.

    Columns: id, status, task (or an executor's call), submitted (time), waited (until a consumer took the job), ran,
    attempt, submitter, retried_as (the new job, if a dead job was retried), progress, reason (the latest error, or why
    the job ended). --json adds the arguments if they are short. A narrow terminal omits some columns; `job show` has
    their values.

    --sort examines all matching jobs, lists those that have run, and adds the columns memory (the peak) and cpu.

    Dead jobs that were retried still have the status dead, but --status dead omits them. Use --status retried to list
    them. For a job that is done or cancelled, --text searches the arguments that the broker has kept.

    For --task, a job that names no task belongs to the task that ran it. While the job waits, it belongs to the task
    that the queue's pools would run, if they all agree.

    \b
    Examples:
      penstock job list --since 1h
      penstock job list render --status dead --since 1h
      penstock job list render --task frame --text harbour
      penstock job list render --sort memory --limit 10
    """
    found_count = 0
    with options.connect_for_reading() as client:
        # `wanted` holds the search filters. Only JSON output needs the jobs' arguments.
        wanted["arguments"] = options.json
        # Fetch one extra job to find out whether there are more. Sorting needs all matching jobs.
        fetch_limit = limit + 1 if sort is None else OFFSET_MAX

        def find(count: int, filters: dict[str, Any]) -> Iterator[JobRow]:
            if queue is None:
                return _search_all_queues(client, oldest, count, filters)
            # The second `count` is the size of the first page, so that one request normally fetches all.
            return _search_queue(client, queue, oldest, count, filters, count)

        rows = find(fetch_limit, wanted)
        if sort is not None:
            rows = _select_largest(rows, sort, limit + 1)

        def format_rows() -> Iterator[dict[str, Any]]:
            nonlocal found_count
            for row in rows:
                found_count += 1
                if found_count <= limit:
                    yield output.jsonable(row) if options.json else _make_text_row(row, sort is not None)

        output.print_rows(format_rows(), COLUMNS if sort is None else SORTED_COLUMNS, options.json, spare=SPARE_COLUMNS)
        # The status "failed" means that a job waits for a retry, but the user may have meant dead jobs.
        if (
            not found_count
            and wanted["status"] == JobStatus.FAILED
            and any(find(1, wanted | {"status": JobStatus.DEAD}))
        ):
            output.print_note(
                "no job is waiting for a retry, but some have failed for good: list them with --status dead"
            )
        elif not found_count:
            explain_empty_search(client, queue, options.json)

    if found_count > limit:
        output.print_note(
            f"there are more jobs than these {limit}: list them with --limit, such as --limit {10 * limit}"
        )


def _select_largest(rows: Iterator[JobRow], sort: str, limit: int) -> Iterator[JobRow]:
    """Return the jobs with the longest duration or the most memory. Jobs without that value are left out."""
    now = time.time()

    def sort_value(row: JobRow) -> float | None:
        if sort == "memory":
            return None if row.run is None else row.run.memory_bytes
        # `_times` returns (start, duration). A running job's duration lasts until now.
        return row._times(now if row.status == JobStatus.RUNNING else None)[1]

    return iter(
        nlargest(limit, (row for row in rows if sort_value(row) is not None), key=lambda row: sort_value(row) or 0)
    )


def _search_queue(
    client: Client, queue: str, oldest: bool, limit: int, filters: dict[str, Any], page_size: int
) -> Iterator[JobRow]:
    """Yield up to `limit` matching jobs of a queue.

    The first request fetches `page_size` jobs, and each further request twice as many as the one before.
    """
    after = None
    while limit:
        page_size = min(page_size, limit, ITEMS_MAX)
        page = client.search_jobs(queue, newest=not oldest, limit=page_size, after=after, **filters)
        yield from page.jobs
        limit = limit - len(page.jobs)
        after = page.next
        page_size *= 2
        if after is None:
            return


def _search_all_queues(client: Client, oldest: bool, limit: int, filters: dict[str, Any]) -> Iterator[JobRow]:
    """Return the matching jobs of all queues that the caller may read, merged by submission time.

    `limit` applies to each queue. Of more than QUEUES_MAX queues, only those with the most unfinished jobs are
    searched. A note tells the user if queues are left out.
    """
    used_queues = [counts for counts in client.overview().queues.values() if counts.kind == QUEUE and counts.published]
    if len(used_queues) > QUEUES_MAX:
        output.print_note(
            f"there are {len(used_queues)} queues; these are the jobs of the {QUEUES_MAX} with the most work"
        )
        # Rank the queues by their unfinished jobs (published but not settled), and then by all their jobs.
        used_queues = nlargest(
            QUEUES_MAX, used_queues, key=lambda counts: (counts.published - counts.settled, counts.published)
        )

    denied_queues: list[str] = []

    def rows_of(queue: str) -> Iterator[JobRow]:
        try:
            with suppress(NotFound):  # The queue was just deleted.
                yield from _search_queue(client, queue, oldest, limit, filters, FIRST_PAGE_SIZE)
        except PermissionDenied as denied:  # The user may see this queue's statistics but not its jobs.
            if not denied_queues:
                output.print_note(f"some jobs are left out: {denied}")
            denied_queues.append(queue)

    return merge(
        *(rows_of(counts.name) for counts in used_queues), key=lambda row: row.submitted_at or 0.0, reverse=not oldest
    )


def _make_text_row(row: JobRow, is_sorted: bool = False) -> dict[str, Any]:
    """Return a job's row for text output. In a sorted list, a running job shows how long it has run so far."""
    # `_times` returns the job's start and its duration. Given the present time, it also measures a running job.
    (started_at, ran_s) = row._times(time.time() if is_sorted and row.status == JobStatus.RUNNING else None)
    # `run` has the resources that the latest attempt used, and is None if they are unknown. "(over)" marks a job that
    # used more memory than it asked for.
    run = row.run
    cells: dict[str, Any] = output.jsonable(row)
    return cells | {
        "task": row.call or row.task,
        "submitted": output.time_of(None if row.submitted_at is None else round(row.submitted_at * 1000)),
        "waited": _format_duration(row.submitted_at, started_at),
        "ran": _format_duration(0, ran_s),
        "memory": run and run.memory_bytes and size_text(run.memory_bytes) + " (over)" * run.over_memory,
        "cpu": run and _format_duration(0, run.cpu_seconds),
        "progress": None if row.progress is None else f"{row.progress:.0%} {row.text or ''}".rstrip(),
    }


def _format_duration(start: float | None, end: float | None) -> str | None:
    return None if start is None or end is None else duration_text(max(0, round((end - start) * 1000)))
