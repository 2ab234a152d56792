"""The console page that shows the broker's events as they happen."""

from collections.abc import Mapping
from typing import Any, Final

from ..feed import Feed
from ..page import page
from ..view import View

KINDS: Final[Mapping[str, tuple[str, ...]]] = {
    "notable": (
        "job.dead", "job.cancelled", "queue.*", "topic.*", "group.*", "table.*", "schedule.*", "node.*", "member.*",
        "pool.*",
    ),
    "failures": ("job.failed", "job.dead"),
    "jobs": ("job.*",),
    "queues": ("queue.*", "topic.*", "group.*", "table.*"),
    "schedules": ("schedule.*",),
    "pools": ("pool.*",),
    "cluster": ("node.*", "member.*"),
    "clients": ("session.*",),
    "all": ("*",),
}  # fmt: skip


@page("/events", "events.html")
async def events(view: View) -> dict[str, Any]:
    kind = view.arg("types", "notable")
    patterns = KINDS.get(kind) or kind.replace(",", " ").split()
    feed = view.get_or_create("feed", lambda: Feed(view.client, patterns, view.arg("queue")))
    return {"lines": await feed.lines(), "kinds": [*KINDS], "kind": kind}
