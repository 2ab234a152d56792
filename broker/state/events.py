"""Events, which commands emit and clients can watch. Every node keeps the most recent events.

All nodes apply the same commands, so they emit the same events at the same positions. After a failover, a client
continues from the same position on the new primary.
"""

from bisect import bisect_right
from collections.abc import Callable
from fnmatch import fnmatchcase
from functools import lru_cache
from operator import itemgetter
from typing import Any, NamedTuple

from ...common.errors import InvalidArgument, shown

KEPT_EVENTS = 50_000  # The minimum number of recent events that are kept.
# The event buffer may grow this far beyond KEPT_EVENTS before it is trimmed, because dropping events one at a time is
# slow.
SLACK = 5_000
TEXT_MAX = 200  # Strings in events are truncated to this length, because a reason can have thousands of characters.
QUEUE_TYPES = ("created", "configured", "deleted", "paused", "resumed")
TABLE_TYPES = ("created", "configured", "deleted", "cleared")
JOB_TYPES = ("queued", "leased", "running", "done", "failed", "dead", "cancelled", "expired", "progress")
SCHEDULE_TYPES = ("added", "removed", "paused", "resumed", "fired", "skipped")
TYPES = frozenset(
    [
        *[f"{kind}.{action}" for kind in ("queue", "topic") for action in QUEUE_TYPES],
        *[f"table.{action}" for action in TABLE_TYPES],
        *[f"group.{action}" for action in ("created", "deleted", "sought")],
        *[f"job.{action}" for action in JOB_TYPES],
        *[f"schedule.{action}" for action in SCHEDULE_TYPES],
        *[f"pool.{action}" for action in ("started", "stopped", "lost")],
        *("queue.purged", "message.acked", "session.opened", "session.ended", "node.primary", "member.changed"),
    ]
)
EventPosition = tuple[int, int]  # The position of an event, as (log index, number of the event within that log entry).
# The fields of an `Event`. Every publish emits an event, and a plain tuple is created three times as fast as a named
# tuple.
EventFields = tuple[EventPosition, str, int, str | None, int, int, dict[str, Any]]

# A function that says whether a client may see the events of the named queue or topic. It gets None for events without
# a queue.
MaySee = Callable[[str | None], bool]
# Event fields that are hidden from some watchers: strings written by tasks and users, and the identity of a client.
TEXT_FIELDS = frozenset(("reason", "text"))
CLIENT_FIELDS = frozenset(("client",))


class Subject(NamedTuple):
    """What a client watches for events: the messages [first, end) of a queue or topic.

    If `end` is 0, the watch covers all events of the queue, including events that concern no messages.
    """

    queue: str
    first: int
    end: int

    def has(self, event: EventFields) -> bool:
        _, _, _, queue, first, count, _ = event
        return queue == self.queue and (not self.end or (first < self.end and self.first < first + count))


class Event(NamedTuple):
    """An event about `count` messages (possibly none) of `queue`, starting at offset `first`.

    `more` holds the fields that are specific to this type of event.
    """

    position: EventPosition
    type: str
    at_ms: int
    queue: str | None
    first: int
    count: int  # type: ignore[assignment]
    more: dict[str, Any]

    def to_body(self, hidden: frozenset[str] = frozenset()) -> dict[str, Any]:
        """Return the event as it is sent to clients, leaving out the `hidden` fields."""
        body = {"cursor": cursor(self.position), "index": self.position[0], "type": self.type, "at_ms": self.at_ms}
        if self.queue is not None:
            body["queue"] = self.queue
        if self.count:
            body |= {"first": self.first, "count": self.count}
        return body | {key: value for key, value in self.more.items() if key not in hidden}


def cursor(position: EventPosition) -> str:
    """Format an event position as the cursor string that clients use."""
    return f"{position[0]}.{position[1]}"


def position_of(text: object) -> EventPosition:
    """Parse a cursor string, "INDEX.NUMBER", into an event position. Raises InvalidArgument."""
    if type(text) is str and len(text) <= 40:
        index, dot, number = text.partition(".")
        # The number -1 is the position before the first event of a log entry.
        if dot and index.isdecimal() and (number == "-1" or number.isdecimal()):
            return int(index), int(number)
    raise InvalidArgument(
        f"after is {shown(text)}, which is not a cursor",
        'give the cursor of an event, or "now"; "earliest" (nil, on the wire) is everything that is kept',
    )


@lru_cache(maxsize=1024)
def types_of(patterns: tuple[str, ...]) -> frozenset[str]:
    """Return the event types that match these glob patterns. Raises InvalidArgument if a pattern matches none."""
    types: set[str] = set()
    for pattern in patterns:
        # Most patterns are plain type names, which need no glob matching.
        matches = {pattern} & TYPES or {type for type in TYPES if fnmatchcase(type, pattern)}
        if not matches:
            raise InvalidArgument(
                f"patterns has {shown(pattern)}, which matches no type of event",
                f"types are {', '.join(sorted(TYPES))}",
            )
        types |= matches
    return frozenset(types)


class EventBuffer:
    """A node's most recent events, in order.

    Events up to position `floor` have been dropped, and `last` is the position of the latest event.
    """

    def __init__(self, last: EventPosition) -> None:
        self.floor = self.last = last
        self._events: list[EventFields] = []

    def __len__(self) -> int:
        return len(self._events)

    def take(self, events: list[EventFields]) -> None:
        """Move new events from the list `events` into the buffer, leaving the list empty.

        Events that the buffer has already received are skipped. If the buffer grows too large, its oldest events are
        dropped.
        """
        # The first field of an event is its position.
        if events and events[0][0] <= self.last:  # The state was rebuilt, which emitted these events a second time.
            del events[: bisect_right(events, self.last, key=itemgetter(0))]
        if not events:
            return

        self.last = events[-1][0]
        self._events += events
        events.clear()
        if len(self._events) > KEPT_EVENTS + SLACK:
            self.floor = self._events[-KEPT_EVENTS - 1][0]
            del self._events[:-KEPT_EVENTS]

    def reset(self, last: EventPosition) -> None:
        """Adjust the buffer after the node has reloaded its state, whose last event is at position `last`.

        Later events are dropped, because they were either never committed or will be emitted again. If `last` is
        outside the buffer, the buffer is cleared, since it would have a gap.
        """
        if self.floor <= last <= self.last:
            del self._events[self._index_after(last) :]
            self.last = last
        else:
            self._events.clear()
            self.floor = self.last = last

    def after(
        self,
        position: EventPosition,
        types: frozenset[str],
        limit: int,
        may_see: MaySee | None = None,
        subject: Subject | None = None,
        newest: bool = False,
    ) -> tuple[list[Event], EventPosition]:
        """Return up to `limit` events of these types after `position`, and the position to continue from.

        If given, `may_see` filters by the caller's rights, and `subject` filters by queue and messages. If there are
        more than `limit` events, the oldest are returned, unless `newest` is true.
        """
        matches: list[Event] = []
        events = self._events[self._index_after(position) :]
        for event in reversed(events) if newest else events:
            # Fields 0, 1 and 3 of an event are its position, type and queue (see `Event`).
            is_match = event[1] in types and (subject is None or subject.has(event))
            if is_match and (may_see is None or may_see(event[3])):
                matches.append(Event(*event))
                if len(matches) == limit:
                    # With `newest`, the older matches are skipped for good. Otherwise the client continues after this
                    # event.
                    if newest:
                        break
                    return matches, event[0]
        # Return the matches oldest first. The client continues after the last event in the buffer.
        return matches[::-1] if newest else matches, max(position, self.last)

    def holds(self, position: EventPosition) -> bool:
        """Return whether the buffer has all events after `position`.

        The result is false for a position beyond the last event, which can only come from a log that was lost.
        """
        return self.floor <= position <= self.last

    def count(self, after: EventPosition, until: EventPosition) -> int:
        """Return the number of events between two positions."""
        return self._index_after(until) - self._index_after(after)

    def _index_after(self, position: EventPosition) -> int:
        return bisect_right(self._events, position, key=itemgetter(0))
