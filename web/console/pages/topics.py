"""The console pages for the list of topics, and for one topic with its groups and messages.

The actions that pause, resume and configure a topic are shared with queues, in `queues.py`.
"""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from starlette.datastructures import FormData

from ....client.messages.replay import Start
from ....client.overview import make_name_filter
from ....client.types.queues import TopicInfo
from ....common.errors import NotFound
from ....protocol.queue_options import TOPIC
from ..bodies import BYTES_MAX, body_text
from ..charts import chart_of, day_chart
from ..options import fields_of
from ..page import Done, action, confirm, page
from ..selection import follow_names, parse_order, part_of, sort_rows
from ..templates import counted
from ..times import parse_time_field
from ..view import View

SORTS: Final = ("name", "published_rate", "settled_rate", "ready", "bytes", "oldest_s", "dead")
MESSAGES: Final = 50
ENDS: Final[Mapping[str, Start]] = {"earliest": "earliest", "latest": "latest"}


@page("/topics", "topics.html")
async def topics(view: View) -> dict[str, Any]:
    """Return the template values for one page of the list of topics, filtered and sorted as the query says."""
    counts = await view.sampler.overview()
    matches_filter = make_name_filter(view.arg("match"))
    order = parse_order(view, "name", SORTS)
    all_topics = [row for row in counts.queues.values() if row.kind == TOPIC]
    matches = [row for row in all_topics if matches_filter(row.name)]
    names = follow_names(view, all_topics, matches, lambda listed: sort_rows(listed, *order))

    # Take the requested page of names, and describe the topics in it.
    current_page = part_of(names, view.number("start"))
    visible = [counts.queues[name] for name in current_page.rows]
    infos = await asyncio.gather(*(_describe_topic(view, row.name) for row in visible))
    rows = [(row, info) for row, info in zip(visible, infos, strict=True) if info is not None]
    return {"rows": rows, "part": current_page, "size": len(all_topics), "sorted": order}


async def _describe_topic(view: View, name: str) -> TopicInfo | None:
    try:
        info: TopicInfo = await view.describe_as(name, TOPIC)
    except NotFound:  # The topic has just been deleted.
        return None
    return info


@page("/topics/{name}", "topic.html")
async def topic(view: View, name: str) -> dict[str, Any]:
    """Return the template values for a topic's page: its counts, charts, options and one page of messages.

    The messages are None if the user may not read them.
    """
    counts = await view.sampler.overview()
    info: TopicInfo = await view.describe_as(name, TOPIC)
    # By default, show the messages that were the newest when the page was opened.
    start = view.arg("from") or view.get_or_create("start", lambda: str(max(info.first, info.next - MESSAGES)))
    messages = (
        await _read_messages(view, name, _parse_start({**view.args, "from": start}, "from"))
        if view.may("read", name)
        else None
    )
    return {
        "info": info,
        "counts": counts.queues.get(name),
        "chart": chart_of(view.sampler.samples, name),
        "day": await day_chart(view, name),
        "fields": fields_of(info.options),
        "start": start,
        "messages": messages,
        "size": MESSAGES,
        "strays": _count_strays(info),
    }


def _count_strays(info: TopicInfo) -> int:
    """Return the number of dead letters that belong to no existing group, or 0 if the broker does not know it."""
    counts = [group.dead_letters for group in info.groups if group.dead_letters is not None]
    return info.dead_letters - sum(counts) if len(counts) == len(info.groups) else 0


async def _read_messages(view: View, name: str, start: Start) -> list[tuple[int, int, str, str]]:
    """Return the offset, time in milliseconds, key and body of one page of messages, starting at `start`."""
    rows = []
    size = 0
    async for message in view.client.replay(name, start):
        rows.append((message.offset, round(message.timestamp * 1000), message.key or "", body_text(message.body, 500)))
        size += len(message.body)
        if len(rows) == MESSAGES or size > BYTES_MAX:
            break
    return rows


def _parse_start(form: Mapping[str, Any], field: str) -> Start:
    """Parse a form field as an offset, "earliest", "latest" or a time. Raise InvalidArgument if it is none of these."""
    text = str(form.get(field, "")).strip() or "earliest"
    if (end := ENDS.get(text)) is not None:
        return end
    if text.isascii() and text.isdecimal():
        return int(text)
    return parse_time_field(form, field)


@action("/topics/new")
async def create(view: View, form: FormData) -> Done:
    name = str(form.get("name", "")).strip()
    await view.client.create_topic(name)
    return Done(f"The topic {name} was created.", then=f"/topics/{name}")


@action("/topics/{name}/delete")
async def delete(view: View, form: FormData, name: str) -> Done:
    confirm(form, name)
    await view.client.delete(name)
    return Done(f"The topic {name} was deleted.", then="/topics")


@action("/topics/{name}/groups/new")
async def create_group(view: View, form: FormData, name: str) -> Done:
    group = str(form.get("group", "")).strip()
    await view.client.create_group(name, group, _parse_start(form, "start"))
    return Done(f"The group {group} reads {name}.")


@action("/topics/{name}/groups/{group}/seek")
async def seek(view: View, form: FormData, name: str, group: str) -> Done:
    info = await view.client.seek_group(name, group, _parse_start(form, "start"))
    return Done(f"{group} reads {name} starting at offset {info.floor:,}.")


@action("/topics/{name}/groups/{group}/retry")
async def retry(view: View, form: FormData, name: str, group: str) -> Done:
    text = f"{counted(await view.client.retry_group(name, group), 'dead letter')} will be redelivered to {group}."
    if remaining := (await view.client.describe_group(name, group)).dead_letters:
        text += (
            f" {counted(remaining, 'is', 'are')} dead now. A dead letter stays if the topic has deleted its message."
        )
    return Done(text)


@action("/topics/{name}/groups/{group}/delete")
async def delete_group(view: View, form: FormData, name: str, group: str) -> Done:
    confirm(form, group)
    await view.client.delete_group(name, group)
    return Done(f"The group {group} was deleted, with its position in {name}.")
