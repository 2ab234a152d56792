"""Replays, which read a topic without a group, a stored position or leases.

`pack_start` converts a position in a topic into request arguments. New consumer groups use it too.
"""

from contextlib import suppress
from datetime import datetime
from typing import Any

from ...common.errors import Closed, InvalidArgument
from ...common.library_values import to_built_in
from ...common.units import Duration, duration_ms, moment_ms, normalize_text
from ...protocol.incarnations import INCARNATION
from ...protocol.limits import OFFSET_MAX
from ..connection.base_connection import BaseConnection, Consistency
from ..connection.queue_ref import QueueRef
from ..connection.steps import Steps, Wait
from ..session.request import Request
from ..types.moments import parse_position
from .delivery import Delivery, DeliveryOwner

type Start = int | float | datetime | str
type Stop = int | float | datetime | str

PAGE_SIZE = 5_000  # the maximum number of messages in one reply
PARK_MS = 20_000  # how long the broker may hold a request that finds no message
NEVER_MS = 2**62
ENDS = ("earliest", "latest")
POSITION_HINT = (
    'give "earliest", "latest", an offset (an int), or a time: a datetime, "15m" for 15 minutes ago, '
    '"2030-01-31T10:00", or seconds since 1970 as a float'
)


def pack_start(start: Start) -> dict[str, Any]:
    """Convert a position in a topic into request arguments. Raises InvalidArgument.

    An int is an offset, and a float is seconds since 1970. A datetime without a time zone is local time.
    """
    if isinstance(start, str) and (end := normalize_text(start).lower()) in ENDS:
        return {"start": end}
    offset, at_ms = _parse_position(start, "start")
    return {"start": "time", "at": at_ms} if offset is None else {"start": "offset", "at": offset}


def _parse_position(value: Stop, name: str) -> tuple[int | None, int]:
    """Return (offset, 0) for an offset, or (None, ms since 1970) for a time.

    An int is an offset, a float or datetime is a time, and a string may be either. Raises InvalidArgument, whose
    message calls the value `name`.
    """
    value = to_built_in(value)
    if isinstance(value, str):
        try:
            value = parse_position(value, name)
        except InvalidArgument as error:
            raise InvalidArgument(error.message, POSITION_HINT) from None
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value < OFFSET_MAX:
        return value, 0
    if isinstance(value, (float, datetime)):
        return None, moment_ms(value, name)
    raise InvalidArgument(f"{name} is {value!r}", POSITION_HINT)


class Replay:
    """A cursor that reads a topic page by page. `is_over` is true once there is nothing more to read.

    `stop` is an exclusive offset or time. `wait` is how long to wait at the end of the topic for another message, or
    None for forever. Without either, the replay stops where the topic ended when it started.
    """

    def __init__(self, reader: DeliveryOwner, start: Start, stop: Stop | None, wait: Duration | None) -> None:
        self.is_over = False
        self._reader = reader  # a closed consumer, so that the messages cannot be settled
        self._position_args = pack_start(start)  # the request arguments that say where the next page starts
        self._topic = QueueRef(reader.queue)
        # The offset or the time at which to stop. The one that does not apply is None or 0.
        self._stop, self._stop_ms = (None, 0) if stop is None else _parse_position(stop, "stop")
        self._wait_ms = NEVER_MS if wait is None else duration_ms(wait, "wait")
        self._remaining_wait_ms = self._wait_ms  # how much longer the replay waits for the next message
        self._stops_at_end = stop is None and not self._wait_ms
        self._latest: Request | None = None  # the request for the position of "latest"
        self._may_lag = False  # whether the node that is read may not have reached that position
        self.start_consistency: Consistency = "primary"  # the consistency with which to run `begin`

    @property
    def waits(self) -> bool:
        """Whether the replay waits for new messages at the end of the topic."""
        return self._wait_ms > 0

    def ask_for_start(self, connection: BaseConnection, consistency: Consistency) -> None:
        """If the replay starts at "latest", request that offset now. `begin` waits for the reply.

        The request goes to the primary if possible, because only the primary answers it before it stores the client's
        later sends.
        """
        if self._position_args["start"] != "latest":
            return
        self._may_lag = consistency == "local"
        self._latest = Request(
            "read", {"topic": self._topic.name, "messages": 1, **self._position_args, **self._topic.args}
        )
        with suppress(Closed):  # `begin` raises this error again.
            if self._may_lag and not connection.stands:  # A local replay also works without a primary.
                connection = connection.local()
                self.start_consistency = "local"
            connection.limit(self._latest)
            connection.tell(self._latest)

    def begin(self) -> Steps[None]:
        """Wait for the answer to `ask_for_start`, and raise its error."""
        if (request := self._latest) is not None:
            yield Wait(lambda: request.done)
            if request.error is not None:
                raise request.error
            self._position_args = {"start": "offset", "at": request.body["next"]}
            self._topic.incarnation = request.body.get(INCARNATION)

    def read_page(self) -> Steps[list[Any]]:
        """Return the next messages, or [] if none arrived in time or the replay is over."""
        return self._topic.tie(self._read_page())

    def _read_page(self) -> Steps[list[Any]]:
        """Request the next page, and return its messages. Set `is_over` if the replay has reached its end."""
        # A local node may not have reached the offset of "latest" yet, and would refuse it. So the first call only asks
        # where the node's copy ends. If it has nothing after that offset, the replay is over.
        if self._may_lag:
            reply = yield Request("read", {"topic": self._topic.name, "messages": 1, "start": "latest"})
            self._may_lag = False
            self.is_over = reply.body["end"] <= self._position_args["at"]
            return []

        # Do not read beyond the offset at which to stop.
        count = PAGE_SIZE
        if self._stop is not None and self._position_args["start"] == "offset":
            count = min(PAGE_SIZE, self._stop - self._position_args["at"])
            if count <= 0:
                self.is_over = True
                return []

        wait_ms = min(PARK_MS, self._remaining_wait_ms)
        args = {"topic": self._reader.queue, "messages": count, "wait_ms": wait_ms, **self._position_args}
        reply = yield Request("read", args, wait_ms=wait_ms)
        body = reply.body

        self._position_args = {"start": "offset", "at": body["next"]}
        if self._stops_at_end:  # The first reply says where the topic ended when the replay started.
            self._stops_at_end = False
            self._stop = body["end"]

        # An empty page uses up waiting time, and a page with messages restores it.
        if not body["ranges"]:
            self._remaining_wait_ms -= wait_ms
            self.is_over = self._remaining_wait_ms <= 0
            return []
        self._remaining_wait_ms = self._wait_ms
        self.is_over = not self._wait_ms and body["next"] >= body["end"]
        return self._before_stop(Delivery(self._reader, body, reply.data or b""))

    def _before_stop(self, delivery: Delivery) -> list[Any]:
        """Return the messages of a delivery that come before `stop`, and set `is_over` if any are left out.

        A stop time cuts between two ranges, because the messages of a range were published together. A stop offset may
        cut inside a range. `delivery.starts` has the index of each range's first message.
        """
        messages = delivery.messages
        for range_index, offset_range in enumerate(delivery.ranges):
            # A range is (first offset, count, attempt, time of publication in ms, failures).
            if self._stop_ms and offset_range[3] >= self._stop_ms:  # It was published at or after the stop time.
                self.is_over = True
                return messages[: delivery.starts[range_index]]
            if self._stop is not None and offset_range[0] + offset_range[1] > self._stop:  # It ends after the stop.
                self.is_over = True
                return messages[: delivery.starts[range_index] + max(0, self._stop - offset_range[0])]
        return messages
