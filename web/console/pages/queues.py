"""The console pages for the list of queues and for one queue, and the actions that topics and tables share."""

import time
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from starlette.datastructures import FormData

from ....client.jobs.summaries import job_errors
from ....client.messages.dead_letters import read_letters
from ....client.overview import AsyncOverview, QueueCounts, make_name_filter
from ....client.types.queues import QueueInfo
from ....common.errors import InvalidArgument
from ....protocol.headers import TASK
from ....protocol.queue_options import QUEUE
from ..bodies import BYTES_MAX, is_plain_message, preview_message
from ..charts import chart_of, day_chart
from ..options import fields_of, parse_changes
from ..page import Done, Question, action, confirm, is_confirmed, page, run_bulk_action
from ..selection import STATES, follow_rows, group_by_prefix, parse_order, part_of, sort_rows, total_of
from ..studies import studies_in
from ..templates import counted
from ..view import View
from ..works import Work

SORTS: Final = (
    "name", "ready", "leased", "delayed", "waiting", "dead", "published_rate", "settled_rate", "oldest_s", "bytes",
)  # fmt: skip
NEXT_MESSAGES: Final = 10
ERRORS_MAX: Final = 10  # The number of distinct errors of dead jobs that a queue's page lists.
# The minimum seconds between recounts of a queue's dead jobs by error. One count can take the broker 0.4 s.
RECOUNT_INTERVAL_S: Final = 10.0
RETRY_BATCH_SIZE: Final = (
    1_000  # The number of dead jobs to retry per request when all dead jobs of a queue are retried.
)
GROUPS_FROM: Final = 200  # With this many queues or more, the list is grouped by name prefix by default.


@page("/queues", "queues.html")
async def queues(view: View) -> dict[str, Any]:
    """Return the template values for one page of the list of queues, filtered, sorted and possibly grouped."""
    counts = await view.sampler.overview()
    order = parse_order(view, "oldest_s", SORTS)
    all_queues = [row for row in counts.queues.values() if row.kind == QUEUE]
    # Unless the query says otherwise, group by name prefix if there are many queues and no name filter.
    is_long = view.get_or_create("is_long", lambda: len(all_queues) >= GROUPS_FROM)
    is_grouped = view.arg("group", "1" if is_long and not view.arg("match") else "") == "1"
    matches = _filter_rows(all_queues, view.args)
    rows = follow_rows(view, all_queues, matches, lambda listed: _arrange_rows(listed, view.args, order, is_grouped))
    current_page = part_of([*rows], view.number("start"))
    return {
        "rows": [_sum_counts(name, rows[name], counts) for name in current_page.rows],
        "part": current_page,
        "size": len(all_queues),
        "found": len(matches),
        "states": {key: label for key, (label, _) in STATES.items()},
        "sorted": order,
        "is_grouped": is_grouped,
    }


def _arrange_rows(
    rows: Iterable[QueueCounts], args: Mapping[str, str], order: tuple[str, bool], is_grouped: bool
) -> dict[str, Sequence[str]]:
    """Return the rows of the queue list in display order, as a mapping from each row's name to its queues.

    A row has several queues if the list is grouped by name prefix.
    """
    if not is_grouped:
        return {stats.name: (stats.name,) for stats in sort_rows(rows, *order)}
    # The groups are formed after the part of the name filter that precedes its first wildcard.
    prefix = args.get("match", "").partition("*")[0].partition("?")[0]
    groups = group_by_prefix(rows, prefix)
    totals = [total_of(name, group) for name, group in groups.items()]
    return {stats.name: [row.name for row in groups[stats.name]] for stats in sort_rows(totals, *order)}


def _filter_rows(rows: Iterable[QueueCounts], args: Mapping[str, str]) -> list[QueueCounts]:
    fits = make_name_filter(args.get("match", "").strip())
    (_, is_wanted) = STATES.get(args.get("state", ""), STATES[""])
    return [row for row in rows if fits(row.name) and is_wanted(row)]


def _sum_counts(name: str, members: Sequence[str], counts: AsyncOverview) -> tuple[QueueCounts, str, int]:
    """Return the summed message counts, the name, and the number of queues for one row of the queue list."""
    return total_of(name, [counts.queues[member] for member in members]), name, len(members)


@action("/queues")
async def act_on_many(view: View, form: FormData) -> Done | Question:
    """Pause, resume or retry the selected queues, or all queues that match the filters."""
    verb = str(form.get("do", ""))
    names = [str(name) for name in form.getlist("name")]
    if form.get("all"):
        counts = await view.sampler.overview()
        filters = {name: str(form.get(name, "")) for name in ("match", "state")}
        names = [row.name for row in _filter_rows(counts.queues.values(), filters) if row.kind == QUEUE]
    if not names:
        raise InvalidArgument("no queue is selected", "select some first")
    if verb not in ("pause", "resume", "retry"):
        raise InvalidArgument("nothing was done", "select queues, and then press one of the buttons")
    if verb == "retry":
        return await _retry_queues(view, form, names)

    async def apply_to_queues() -> AsyncIterator[int]:
        for name in names:
            await getattr(view.client, verb)(name)
            yield 1

    return await run_bulk_action(view, Work(f"{verb.capitalize()} queues", apply_to_queues(), len(names)))


async def _retry_queues(view: View, form: FormData, names: Sequence[str]) -> Done | Question:
    """Retry the dead jobs of these queues. For several jobs, ask first."""
    counts = (await view.sampler.overview()).queues
    total = sum(counts[name].dead for name in names if name in counts)
    if total != 1 and not is_confirmed(form):  # The counts may be a moment old, so ask about none, too.
        label = f"Retry {counted(total, 'dead job')}"
        return Question(f"{label} of {counted(len(names), 'queue')}?", "Each is submitted again as a new job.", label)

    batches = (size for name in names async for size in _retry_all(view, name))
    return await run_bulk_action(view, Work("Retry the dead jobs of queues", batches, total, "submitted"))


async def _retry_all(view: View, name: str) -> AsyncIterator[int]:
    """Retry a queue's dead jobs in batches, and yield each batch's size. Jobs that die again are not retried twice."""
    remaining = (await view.client.describe(name)).dead_letters
    while remaining > 0:
        new_jobs = await view.client.retry_dead(name, limit=min(remaining, RETRY_BATCH_SIZE))
        yield len(new_jobs)
        remaining = remaining - len(new_jobs) if len(new_jobs) else 0


@page("/queues/{name}", "queue.html")
async def queue(view: View, name: str) -> dict[str, Any]:
    """Return the template values for a queue's page: its counts, charts, options, next messages and errors."""
    counts = await view.sampler.overview()
    info = await view.describe_as(name, QUEUE)
    pools = await view.sampler.fetch_cached("pools", view.client.pools)
    return {
        "info": info,
        "counts": counts.queues.get(name),
        "chart": chart_of(view.sampler.samples, name),
        "day": await day_chart(view, name),
        "studies": await studies_in(view, name, 5),  # The queue's five newest job arrays.
        "fields": fields_of(info.options, info.overrides),
        "pools": [pool for pool in pools if name in pool.queues],
        "messages": await _peek_messages(view, name),
        "reasons": await _explain_next_job(view, info),
        "errors": await _get_errors(view, info),
        "has_dead_messages": await _has_dead_messages(view, info),
    }


async def _peek_messages(view: View, name: str) -> list[tuple[int, str, str]]:
    """Return the offset, task and body of the next messages in a queue."""
    if not view.may("peek", name):
        return []
    messages = await view.client.peek(name, limit=NEXT_MESSAGES, max_bytes=BYTES_MAX)
    return [(message.offset, str(message.all_headers.get(TASK, "")), preview_message(message)) for message in messages]


async def _has_dead_messages(view: View, info: QueueInfo) -> bool:
    """Return whether the oldest dead letter of a queue is a plain message, such as an event, rather than a job."""
    if not info.dead_letters or not view.may("peek", info.name) or not view.client._connection.lists_dead_letters:
        return False
    reader = view.client._new_closed_consumer(info.name, "")
    messages = await view.fetch_once(
        "letter", lambda: view.client._run(read_letters(reader, None, None, None, 1, None))
    )
    return any(is_plain_message(message.body, message.all_headers) for message in messages)


class Errors(NamedTuple):
    """A summary of why a queue's jobs died.

    `common` lists the most frequent errors, each with a search string and a job count. `others` counts the jobs with
    other errors. `counted` is the number of jobs examined, and `is_all` says whether that was all of them.
    """

    common: Sequence[tuple[str, str, int]]
    others: int
    counted: int
    is_all: bool


async def _get_errors(view: View, info: QueueInfo) -> Errors | None:
    if not info.dead_letters or not view.may("jobs", info.name):
        return None
    now_s = time.monotonic()
    cached = view.state.get("errors", (0, -RECOUNT_INTERVAL_S, None))
    if cached[0] != info.dead_letters and now_s >= cached[1] + RECOUNT_INTERVAL_S:
        view.state["errors"] = cached = info.dead_letters, now_s, await _count_errors(view, info.name)
    errors: Errors | None = cached[2]
    return errors


async def _count_errors(view: View, name: str) -> Errors:
    errors, is_all = await view.client._run(job_errors(name))
    common = [(text, max(text.split("…"), key=len).strip(), number) for text, number in errors.most_common(ERRORS_MAX)]
    total = errors.total()
    return Errors(common, total - sum(number for *_, number in common), total, is_all)


async def _explain_next_job(view: View, info: QueueInfo) -> list[str]:
    """Return the reasons why the queue's next job is not running."""
    if not info.ready or not view.may("job_explain", info.name) or not view.may("peek", info.name):
        return []
    for message in await view.client.peek(info.name, limit=1):
        return [reason.text for reason in await view.client.job(f"{info.name}/{message.offset}").explain()]
    return []


@action("/queues/new")
async def create(view: View, form: FormData) -> Done:
    name = str(form.get("name", "")).strip()
    await view.client.create_queue(name)
    return Done(f"The queue {name} was created.", then=f"/queues/{name}")


@action("/queues/{name}/pause")
@action("/topics/{name}/pause")
async def pause(view: View, form: FormData, name: str) -> Done:
    await view.client.pause(name)
    return Done(f"{name} is paused: it accepts messages but does not deliver them.")


@action("/queues/{name}/resume")
@action("/topics/{name}/resume")
async def resume(view: View, form: FormData, name: str) -> Done:
    await view.client.resume(name)
    return Done(f"{name} delivers messages again.")


@action("/queues/{name}/retry")
async def retry(view: View, form: FormData, name: str) -> Done:
    total = (await view.client.describe(name)).dead_letters
    work = Work(f"Retry the dead jobs of {name}", _retry_all(view, name), total, "submitted")
    return await run_bulk_action(view, work)


@action("/queues/{name}/move")
async def move(view: View, form: FormData, name: str) -> Done:
    target = str(form.get("target", "")).strip()
    moved = await view.client.move(name, target)
    return Done(f"{counted(moved, 'message')} moved from {name} to {target}.", f"/queues/{target}")


@action("/queues/{name}/purge")
async def purge(view: View, form: FormData, name: str) -> Done:
    confirm(form, name)
    return Done(f"{counted(await view.client.purge(name), 'message was', 'messages were')} deleted from {name}.")


@action("/queues/{name}/delete")
async def delete(view: View, form: FormData, name: str) -> Done:
    confirm(form, name)
    await view.client.delete(name)
    return Done(f"The queue {name} was deleted.", then="/queues")


@action("/queues/{name}/configure")
@action("/topics/{name}/configure")
@action("/tables/{name}/configure")
async def configure(view: View, form: FormData, name: str) -> Done:
    changes = parse_changes(form, (await view.client.describe(name)).options)
    unset = changes.pop("unset", [])
    info = await view.client.configure(name, unset=unset, **changes)
    notes = "".join(f" {note.capitalize()}." for note in info.notes)
    return Done(f"The options of {name} were changed: {', '.join([*changes, *unset])}.{notes}")
