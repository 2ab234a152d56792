"""The console page that lists the dead letters of a queue or topic by cause, and the action that retries them."""

import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

from starlette.datastructures import FormData

from ....client.messages.dead_letters import Causes, DeadLetter, LetterRun, count_causes, read_letters, read_runs
from ....client.types.job_ids import array_id, merge_spans
from ....common.errors import InvalidArgument, visible
from ....protocol.queue_options import QUEUE, TOPIC
from ..bodies import BYTES_MAX, preview_message
from ..page import Done, action, page, read_number
from ..templates import counted
from ..view import View

LETTERS: Final = 50
CAUSES_MAX: Final = 20
RECOUNT_FACTOR: Final = 20  # An open page waits this many times as long as a count took before it counts again.


@page("/queues/{name}/dead", "dead.html")
async def dead_of_queue(view: View, name: str) -> dict[str, Any]:
    return await _list_letters(view, await view.describe_as(name, QUEUE), None)


@page("/topics/{name}/dead", "dead.html")
async def dead_of_topic(view: View, name: str) -> dict[str, Any]:
    return await _list_letters(view, await view.describe_as(name, TOPIC), view.arg("group") or None)


async def _list_letters(view: View, info: Any, group: str | None) -> dict[str, Any]:
    """Return the template values: the counts by cause, and one page of the dead letters that the query selects."""
    if not view.client._connection.lists_dead_letters:
        raise InvalidArgument("the list of dead letters needs Penstock 0.11.0 on all nodes", "upgrade the broker")

    cause = view.args.get("cause")
    after = view.number("after") if view.arg("after") else None
    causes = await _get_causes(view, info.name, group)
    reader = view.client._new_closed_consumer(info.name, "")
    messages = await view.client._run(read_letters(reader, group, cause, after, LETTERS, BYTES_MAX))
    return {
        "info": info,
        "group": group,
        "cause": cause,
        "causes": causes.counts.most_common(CAUSES_MAX),
        "total": causes.counts.total(),
        "matches": causes.counts.total() if cause is None else causes.counts[cause],
        "end": causes.end,
        "letters": [
            (DeadLetter.from_message(message), message.queue, preview_message(message)) for message in messages
        ],
        "may_retry": view.may("group_retry" if info.kind == TOPIC else "job_retry", info.name),
    }


async def _get_causes(view: View, name: str, group: str | None) -> Causes:
    started_s = time.monotonic()
    if started_s >= view.state.get("recount_s", started_s):
        view.state["causes"] = await view.client._run(count_causes(name, group))
        view.state["recount_s"] = started_s + RECOUNT_FACTOR * (time.monotonic() - started_s)
    causes: Causes = view.state["causes"]
    return causes


@action("/queues/{name}/dead/retry")
@action("/topics/{name}/dead/retry")
async def retry(view: View, form: FormData, name: str) -> Done:
    """Retry the dead letters from the position `first` up to `end`, or those among them with a `group` or `cause`.

    The page sets `end`, so that the action never includes dead letters that arrived after the user has decided.
    """
    info = await view.client.describe(name)
    group = str(form.get("group", "")) or None
    cause = str(form["cause"]) if "cause" in form else None
    position: int | None = read_number(form, "first")
    end = read_number(form, "end")

    selected = retried = 0
    while position is not None and position < end:
        runs, position = await view.client._run(read_runs(name, group, position))
        # The form has the cause as the page has shown it, with control characters escaped.
        runs = [run for run in runs if cause in (None, visible(run.cause))]
        runs = [run._replace(size=min(run.size, end - run.position)) for run in runs if run.position < end]
        selected += sum(run.size for run in runs)
        retried += await _retry_runs(view, info, runs)

    if not selected:
        return Done("Nothing was sent back, because these dead letters have already been retried or deleted.")
    target = group or ("their groups" if info.kind == TOPIC else name)
    text = f"{counted(retried, 'message was', 'messages were')} sent back to {target}."
    if retried < selected:
        text += f" {selected - retried:,} stayed, because the original message or its group is gone."
    return Done(text)


async def _retry_runs(view: View, info: Any, runs: Sequence[LetterRun]) -> int:
    """Send dead letters back to the queue or group in which they failed, and return their number."""
    spans = defaultdict[str, list[tuple[int, int]]](list)  # A queue has one group, whose name is empty.
    for run in runs:
        if run.queue == info.name and run.offset is not None:
            spans[run.group or ""].append((run.offset, run.size))

    if info.kind == QUEUE:
        jobs = array_id(info.name, merge_spans(spans[""]))
        return len(await view.client.job_array(jobs).retry()) if jobs else 0

    count = 0
    for group in info.groups:
        offsets = [offset for first, size in spans[group.name] for offset in range(first, first + size)]
        # An event has several dead letters if it has died again after its group was rewound. All of them are removed.
        count += min(len(offsets), await view.client.retry_group(info.name, group.name, None, offsets=offsets))
    return count
