"""The properties of a received message, and the grouping of messages that are settled together."""

import json
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import cache
from typing import TYPE_CHECKING, Any, overload

from ...common.errors import InvalidArgument
from ...protocol import values
from ...protocol.headers import (
    DUE,
    FROM,
    FROM_PARENTS,
    KEY,
    SCHEDULE,
    SCHEDULED,
    ZONE,
    ZONES,
    client_header,
    select_user_headers,
)
from ..types.guesses import HidingGuesses, correct_guesses
from ..types.headers import Header
from .delivery import Delivery, Span

if TYPE_CHECKING:
    from ..tracing import Tracing


@cache
def _import_reader() -> Callable[[bytes, Any, Any], Any]:
    from ..values.event_reader import read_event  # imported here because few programs need it

    return read_event


def pack_result(message: Any, result: Any) -> bytes:
    """Serialize the result of a job. A submitter that has not set the header FROM can read only the plain form."""
    headers = message._delivery.headers if isinstance(message, BaseMessage) else None
    knows_classes = headers is not None and FROM in (headers[message._index] or ())
    return values.pack(result) if knows_classes else values.pack_plain(result)


@correct_guesses("Message", "value data payload topic nak redelivered")
class BaseMessage(metaclass=HidingGuesses):
    """The body and properties that all message classes share."""

    __slots__ = ("_delivery", "_index", "body")

    def __init__(self, delivery: Delivery, index: int, body: bytes) -> None:
        self._delivery = delivery
        self._index = index
        self.body = body

    @property
    def arguments(self) -> Any:
        """The decoded arguments of a job.

        Raises `ProtocolError` if the body is raw bytes rather than a msgpack value, and `InvalidArgument` if the
        arguments refer to the results of other jobs, which only a pool loads.
        """
        if FROM_PARENTS in self.all_headers:
            raise InvalidArgument(f"job {self.id} has the results of other jobs as arguments", "run it in a pool")
        return values.unpack(self.body)

    @overload
    def json[T](self, cls: type[T]) -> T: ...
    @overload
    def json(self, cls: Any = None) -> Any: ...
    def json(self, cls: Any = None) -> Any:
        """Parse the body as JSON, whatever its content type, and return the value.

        With `cls`, such as a dataclass, a pydantic model or `list[Order]`, check the value and convert it to that type.
        Fields that a dataclass lacks are ignored, so that senders can add some. In a union such as `Paid | Shipped`,
        exactly one class must fit. It must have all the fields, unless it has a `Literal` field as its tag. A `Decimal`
        gets all digits of a number, and a time gets the named zone with which `send_json` has sent it.

        Raises `ValueError` if the body is not JSON, or does not fit `cls`. For the arguments of a job, use `arguments`.
        """
        if cls is None:
            return json.loads(self.body)
        headers = self._delivery.headers
        header = None if headers is None else headers[self._index]
        return _import_reader()(self.body, cls, header and header.get(ZONES))

    @property
    def queue(self) -> str:
        """The name of the message's queue or topic."""
        return self._delivery.queue

    @property
    def offset(self) -> int:
        """The number of the message in its queue or topic, starting at 0."""
        return self._delivery.offset_of(self._index)

    @property
    def id(self) -> str:
        """The id of the message or job, `QUEUE/OFFSET`. To recognize repeated work, use `idempotency_key`."""
        return f"{self.queue}/{self.offset}"

    @property
    def idempotency_key(self) -> str:
        """A string that identifies the message, for `once` or for an external service that recognizes repeats.

        It stays the same in every attempt, and when a dead letter is retried. Unlike `id`, it does not repeat after the
        queue or topic is deleted and created again. Raises `InvalidArgument` if the message was read without a lease.
        """
        from ...protocol.idempotency_keys import make_idempotency_key  # Imported late to keep startup fast.

        if not self.lease:
            raise InvalidArgument(
                f"message {self.id} was read without a lease, so it has no idempotency key",
                "receive it with a consumer",
            )
        return make_idempotency_key(self.queue, self.offset, self._delivery.incarnation, self.all_headers)

    @property
    def attempt(self) -> int:
        """How many times the message has been delivered, including this time.

        The number only grows, so another system can use it as a fencing token to refuse a late writer.
        """
        delivery = self._delivery
        return delivery.ranges[delivery.range_of(self._index)][2]

    @property
    def timestamp(self) -> float:
        """When the message was published, in seconds since 1970 (UTC)."""
        delivery = self._delivery
        return delivery.ranges[delivery.range_of(self._index)][3] / 1000

    @property
    def failures(self) -> int:
        """How many times the message was nacked or its lease ran out."""
        delivery = self._delivery
        return delivery.ranges[delivery.range_of(self._index)][4]

    @property
    def lease(self) -> int:
        """The id of the message's lease.

        Later leases have higher ids, so another system can use it as a fencing token to refuse a late writer.
        """
        return self._delivery.lease

    @property
    def lost(self) -> bool:
        """Whether the lease has ended, as far as this client knows."""
        return self._delivery.lost_reason != ""

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled after delivery, as far as this client knows. If so, its result is refused."""
        return self._delivery.is_cancelled(self._index)

    @property
    def all_headers(self) -> dict[str, Any]:
        """All headers, including Penstock's own, such as `penstock-task`, or `penstock-reason` in a dead letter."""
        headers = self._delivery.headers
        header = dict((headers[self._index] if headers is not None else None) or {})
        if SCHEDULED not in header:
            return header
        from ...protocol.scheduled import parse_header  # Imported late to keep startup fast.

        # A job that a client submits to fill a gap of a schedule cannot have the schedule's reserved headers. It has
        # the header SCHEDULED instead, so derive the reserved headers from that.
        scheduled = parse_header(header[SCHEDULED])
        if scheduled is None or scheduled.due_ms is None:
            return header
        return {SCHEDULE: scheduled.name, DUE: scheduled.due_ms, ZONE: scheduled.zone, **header}

    @property
    def headers(self) -> dict[str, Any]:
        """The headers that the producer sent."""
        return select_user_headers(self.all_headers)

    @property
    def key(self) -> str | None:
        """The ordering key that the producer sent, or `None`."""
        headers = self._delivery.headers  # A handler asks for each message, so the headers are not copied.
        header = None if headers is None else headers[self._index]
        key: str | None = client_header(header, KEY) if header and KEY in header else None
        return key

    def traced(self) -> AbstractContextManager[None]:
        """Return a context manager that records the work on this message as a span in its sender's trace.

        Spans that are created inside `with message.traced():` become its children. It does nothing unless the client
        was connected with tracing.
        """
        consumer: Any = self._delivery.consumer
        tracing: Tracing | None = consumer._connection.tracing
        return nullcontext() if tracing is None else tracing.process([self])

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} attempt {self.attempt}, {len(self.body)} bytes>"


def runs_of(messages: Sequence[BaseMessage]) -> list[tuple[Delivery, int, int]]:
    """Group the messages into runs that are consecutive within one delivery, keeping their order.

    Each run is (delivery, first index, end index). Messages that are in delivery order are compared in bulk, which
    takes 5 ns per message.
    """
    position = 0
    total = len(messages)
    if total == 1:
        message = messages[0]
        return [(message._delivery, message._index, message._index + 1)]

    runs: list[tuple[Delivery, int, int]] = []
    message_list = messages if type(messages) is list else list(messages)
    while position < total:
        message = message_list[position]
        delivery = message._delivery
        first = message._index
        # Guess the longest possible run. If the guess is wrong, extend the run message by message.
        length = max(1, min(len(delivery.messages) - first, total - position))
        # The guess is right if both slices are equal. Checking the last message first keeps many short runs from taking
        # quadratic time.
        last_matches = _is_at(message_list[position + length - 1], delivery, first + length - 1)
        is_guess_wrong = length > 1 and not (
            last_matches and delivery.messages[first : first + length] == message_list[position : position + length]
        )
        if is_guess_wrong:
            length = 1
            while position + length < total and _is_at(message_list[position + length], delivery, first + length):
                length += 1

        runs.append((delivery, first, first + length))
        position += length
    return runs


def _is_at(message: BaseMessage, delivery: Delivery, index: int) -> bool:
    return message._delivery is delivery and message._index == index


def spans_and_headers_of(messages: Sequence[BaseMessage]) -> tuple[list[Span], list[Header] | None]:
    """Return the messages' ranges of offsets, and a list of their headers. The list is None if none has headers."""
    spans: list[Span] = []
    headers: list[Header] = []
    for delivery, first, end in runs_of(messages):
        spans += delivery.spans(first, end)
        headers += [None] * (end - first) if delivery.headers is None else delivery.headers[first:end]
    return spans, headers if any(headers) else None
