"""Formats the latest events for display, newest first."""

import time
from collections import deque
from collections.abc import Sequence
from itertools import count
from typing import Any, Final, NamedTuple

from ...client.async_client import AsyncClient
from ...client.connection.operations import ask
from ...client.messages.events import DROPPED, Event, subject_of
from ...common.units import duration_text, moment_text
from ...protocol.access import DEAD_SUFFIX
from .templates import counted

LINES_MAX: Final = 200
MOMENT_MIN_MS: Final = 10**12  # A smaller number of milliseconds in an event is a duration.


class Line(NamedTuple):
    """An event, formatted for the console.

    `subject` names the queue, job or schedule that it is about, `link` is the path of that object's page, and `text`
    has the details.
    """

    key: str
    at_ms: int
    type: str
    subject: str
    link: str
    text: str


class Feed:
    """The latest events that match `patterns`, optionally limited to one queue."""

    def __init__(self, client: AsyncClient, patterns: Sequence[str], queue: str = "") -> None:
        self._client = client
        self._patterns = [*patterns]
        self._queue = queue or None
        self._cursor: str | None = None  # None means the oldest event that the broker still has.
        self._lines: deque[Line] = deque(maxlen=LINES_MAX)
        self._numbers = count()

    async def lines(self) -> list[Line]:
        """Read the newest events and return the lines, newest first.

        Raise InvalidArgument if a pattern matches no event type.
        """
        # Ask for the events after the cursor, which marks the end of the previous read.
        args = {"patterns": self._patterns, "after": self._cursor, "limit": LINES_MAX}
        args |= {} if self._queue is None else subject_of(self._queue)
        body = await self._client._run(ask("watch", **args, newest=True))

        events = [*map(Event.from_body, body["events"])]
        # The broker has discarded events since the last read, so show a line that marks the gap.
        if body["dropped"] and self._lines:
            events.insert(0, Event(DROPPED, events[0].at if events else time.time(), ""))
        self._cursor = body["next"]
        self._lines.extendleft(_format_event(event, next(self._numbers)) for event in events if not _is_hidden(event))
        return [*self._lines]


def _is_hidden(event: Event) -> bool:
    """Return whether the event is about a dead-letter queue itself. These queues come and go automatically."""
    return event.type.startswith("queue.") and (event.queue or "").endswith(DEAD_SUFFIX)


def _format_event(event: Event, number: int) -> Line:
    """Convert an event to a line, with a link to the object that it is about. `number` makes the line's key unique."""
    at_ms = round(event.at * 1000)
    if event.type == DROPPED:
        text = "too many events arrived at once, or the broker restarted"
        return Line(f"e{number}", at_ms, "events are missing", subject="", link="", text=text)

    kind = event.type.partition(".")[0]  # This is "job" for the type "job.dead", for example.
    subject, link = _find_subject(event, kind)
    return Line(f"e{number}", at_ms, event.type, subject, link if subject else "", _format_details(event, kind))


def _find_subject(event: Event, kind: str) -> tuple[str, str]:
    """Return the name of the object that an event of this kind is about, or "", and the path of that object's page."""
    if kind == "pool":
        return str(event.more.get("pool", "")), "/pools"
    if kind in ("node", "member", "session"):
        return "", "/cluster"

    name = str(event.more.get("schedule") or event.queue or "")
    if kind not in ("job", "message"):
        section = "topics" if kind == "group" else f"{kind}s"  # A consumer group is shown on the page of its topic.
        return name, f"/{section}/{name}"

    # The event covers `event.count` offsets from `event.first`. They belong to a topic if it names a consumer group.
    ids = name
    if event.count:
        ids += f"/{event.first}" + (f"-{event.first + event.count - 1}" if event.count > 1 else "")
    if "group" in event.more:
        return ids, f"/topics/{name}?from={event.first}"
    return ids, (f"/jobs/{ids}" if event.count else f"/queues/{name}")


def _format_details(event: Event, kind: str) -> str:
    """Return the text of an event's line: its reason, followed by its remaining details that are not empty."""
    if kind == "pool":
        return f"on {event.more.get('host')}, with {counted(event.more.get('ranks', 0), 'rank')}"

    # The schedule is the line's subject, and a job's own page shows its failures.
    details = {key: value for key, value in event.more.items() if key not in ("schedule", "failures")}
    texts = [str(details.pop("reason", "") or details.pop("text", ""))]
    texts += [_format_detail(key, value) for key, value in details.items() if value not in (None, "", [], {}, ())]
    return ", ".join(filter(None, texts))


def _format_detail(key: str, value: Any) -> str:
    """Format a field of an event for people, so that `due_ms` becomes a time, for example."""
    if isinstance(value, dict):
        return ", ".join(_format_detail(str(name), item) for name, item in value.items())
    if key.endswith("_ms") and isinstance(value, int):
        key = key.removesuffix("_ms")
        value = moment_text(value) if value >= MOMENT_MIN_MS else duration_text(value)
    return f"{key.replace('_', ' ')} {value}"
