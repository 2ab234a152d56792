"""The stream of the broker's events, such as `job.failed`.

`EventStream` requests the events after its cursor, and the broker holds the request until there are some. `Watch`
buffers the replies. A cursor is a position in the replicated log, so a watch can continue at another node after a
fail-over.
"""

import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ...common.errors import InvalidArgument
from ...protocol.limits import ITEMS_MAX
from ..connection.base_connection import BaseConnection
from ..connection.steps import Steps
from ..connection.streams import BaseReader, Reader, Stream
from ..session.request import Request
from ..types.job_ids import parse_array_id
from ..types.older_pickles import load_older_pickles

DROPPED = "events.dropped"


@load_older_pickles
@dataclass(frozen=True, slots=True)
class Event:
    """Something that happened in the broker.

    Attributes:
        type: What happened, such as `"job.failed"`. The type `"events.dropped"` means that earlier events were lost.
        at: When it happened, in seconds since 1970.
        cursor: The value to pass as `after` to `Client.watch` to continue after this event.
        queue: The queue or topic that the event is about, if any.
        first: The offset of the first message that the event is about.
        count: The number of messages that the event is about, which may be 0. It is `None` for `"events.dropped"`.
        more: Further values, which depend on the type.
    """

    type: str
    at: float
    cursor: str
    queue: str | None = None
    first: int = 0
    count: int | None = 0
    more: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> Event:
        """Build an instance from the broker's reply. For internal use."""
        fields = dict(body)
        type = fields.pop("type")
        at = fields.pop("at_ms") / 1000
        cursor = fields.pop("cursor")
        del fields["index"]
        return cls(type, at, cursor, fields.pop("queue", None), fields.pop("first", 0), fields.pop("count", 0), fields)


class EventStream(Stream[Event]):
    """Requests the broker's events for a `Watch`, and keeps the cursor up to which they have been read."""

    def __init__(self, patterns: str | Iterable[str], after: str | None, about: str | None) -> None:
        """Check the arguments of `Client.watch`. Raises InvalidArgument.

        `patterns` selects the types of events, and `about` selects a queue or job. `after` is a cursor, "now", or
        "earliest" or None for the oldest event that the broker still has.
        """
        super().__init__()
        is_single = isinstance(patterns, str) or not isinstance(patterns, Iterable)
        self.patterns = [patterns] if is_single else list(patterns)
        if not self.patterns or not all(isinstance(pattern, str) for pattern in self.patterns):
            raise InvalidArgument(
                f"patterns is {patterns!r:.80}", 'give strings such as "job.*", or "*" for everything'
            )
        if after is not None and not isinstance(after, str):
            raise InvalidArgument(f"after is {after!r:.80}", 'give the cursor of an event, "now" or "earliest"')
        self.cursor = None if after == "earliest" else after
        self._args = {"patterns": self.patterns, **({} if about is None else subject_of(about))}

    def begin(self) -> Steps[None]:
        """If the watch starts at "now", fetch the current cursor, so that no event before the first read is skipped."""
        if self.cursor == "now":
            reply = yield Request("watch", {**self._args, "after": "now", "limit": 1})
            self.cursor = str(reply.body["next"])

    def more(self, wait_ms: int) -> Steps[list[Event]]:
        """Wait up to `wait_ms` for the events after the cursor, advance the cursor, and return the events.

        If the broker has lost events, the list starts with a DROPPED event. It is empty if the stream was stopped.
        """
        args = {**self._args, "after": self.cursor, "limit": ITEMS_MAX, "wait_ms": wait_ms}
        request = Request("watch", args, wait_ms=wait_ms)
        if not self.park(request):  # This lets `stop` end the request, and is false if the stream is already stopped.
            return []

        body = (yield request).body
        drop_events = [Event(DROPPED, time.time(), self.cursor or "", count=None)] if body["dropped"] else []
        self.cursor = str(body["next"])
        return drop_events + [Event.from_body(event) for event in body["events"]]


def subject_of(about: str) -> dict[str, Any]:
    """Convert a queue name or a job id into arguments of the `watch` request. Raises InvalidArgument."""
    if not isinstance(about, str) or "/" not in about:
        return {"queue": about}
    queue, spans = parse_array_id(about)
    if len(spans) > 1:
        raise InvalidArgument(f"about is {about!r:.80}, which has several parts", "watch one after the other")
    return {"queue": queue, "first": spans[0][0], "count": spans[0][1]}


class BaseWatch(BaseReader[Event]):
    """The base class of `Watch` and `AsyncWatch`."""

    _stream: EventStream

    def __init__(self, connection: BaseConnection, stream: EventStream) -> None:
        super().__init__(connection, stream)
        self._start = stream.cursor

    @property
    def cursor(self) -> str | None:
        """The position after the last event that you received. Pass it as `after` to continue with a new watch."""
        if not self._buffer:
            return self._stream.cursor
        return self._start if self._latest is None else self._latest.cursor


class Watch(Reader[Event], BaseWatch):
    """An iterator over the broker's events as they happen. `Client.watch` returns one.

    It runs until you call `stop` or its `with` block ends, and it survives lost connections and fail-overs. Use it from
    one thread; any thread may call `stop`.

    The broker keeps a limited number of events, and loses them when it restarts. If events were lost before the watch
    read them, it yields an event of the type `"events.dropped"` in their place.
    """
