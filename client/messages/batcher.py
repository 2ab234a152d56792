"""The batching of a producer's messages.

A batch is sent when it is full, when a caller waits for it, or when no other batch is in flight and the `linger` time
is over. So a single message leaves at once, and under load each batch grows while the previous batch is in flight.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ...common.errors import InvalidArgument, PenstockError
from ..types.headers import Header
from ..types.message_options import Shape

if TYPE_CHECKING:
    from ..tracing import SendSpan
    from .refusals import Sender
    from .tracked_batch import TrackedBatch

BATCH_MAX = 1_000  # the default number of messages in a full batch
BATCH_BYTES = 256 * 2**10
IN_FLIGHT_MAX = 16  # `send` blocks once this many batches are unanswered
IN_FLIGHT_BYTES = 16 * 2**20
MESSAGE_OVERHEAD = 16  # the approximate bytes that a message takes beyond its body


class Batch:
    """Messages that are published together. Once `done`, it has the `offset` of its first message, or an `error`."""

    __slots__ = (
        "answer",
        "bodies",
        "born_ms",
        "done",
        "error",
        "error_seen",
        "full",
        "headers",
        "is_checked",
        "is_one_send",
        "log_index",
        "max_bytes",
        "max_messages",
        "offset",
        "senders",
        "sent",
        "shape",
        "size",
        "span",
        "times",
        "tracked",
    )

    def __init__(
        self,
        shape: Shape | None = None,
        born_ms: int = 0,
        max_messages: int = BATCH_MAX,
        max_bytes: int = BATCH_BYTES,
    ) -> None:
        self.bodies: list[bytes] = []
        self.headers: list[Header] | None = None  # None if no message has headers
        self.shape = shape  # the send options that all messages of the batch share, or None
        self.times: list[int] = []  # each message's delay or due time, if the messages have one (`shape.clock`)
        self.size = 0
        self.max_messages, self.max_bytes = max_messages, max_bytes
        self.full = False  # true if the batch must be sent before another message is added
        self.born_ms = born_ms
        self.sent = False
        self.done = False
        self.offset = -1
        self.log_index = 0  # the index of the log entry that stores the batch
        self.answer: Mapping[str, Any] = {}
        self.error: PenstockError | None = None
        self.error_seen = False  # true once the error has been raised to the application
        self.span: SendSpan | None = None  # the tracing span, or None if tracing is off
        self.is_checked = False  # true if Penstock itself sends the batch, and so will look at its receipt
        self.is_one_send = False  # true if index 0 and its receipt stand for all messages, as after `send_many`
        self.senders: list[Sender] = []  # the threads or tasks that have added messages, until they know the outcome
        self.tracked: TrackedBatch | None = None  # set while acks may depend on the batch, and after a refusal

    def add(self, body: bytes, size: int, header: Header = None) -> int:
        """Add a message of `size` bytes, and return its index in the batch."""
        bodies = self.bodies
        index = len(bodies)
        bodies.append(body)
        if header is not None:
            self._add_header(index, header)
        self.size = total = self.size + size + MESSAGE_OVERHEAD
        if total >= self.max_bytes or index + 1 >= self.max_messages:
            self.full = True
        return index

    def _add_header(self, index: int, header: Header) -> None:
        if self.headers is None:
            self.headers = [None] * index
        else:
            self.headers += [None] * (index - len(self.headers))
        self.headers.append(header)

    def all_headers(self) -> list[Header] | None:
        """Return a header entry for each message, or None if no message has headers."""
        if self.headers is not None:
            self.headers += [None] * (len(self.bodies) - len(self.headers))
        return self.headers

    def properties(self) -> Mapping[str, Any]:
        """Return the messages' options as arguments of the `append` request."""
        if self.shape is None:
            return {}
        args, clock = self.shape
        if not clock:
            return args
        return {**args, clock: self.times[0] if len(set(self.times)) == 1 else self.times}

    @property
    def ids(self) -> Sequence[str]:
        return () if self.shape is None else self.shape.args.get("ids", ())

    def find_shared_options(self) -> Mapping[str, Any] | None:
        """Return what batches must have in common to share a request, or None if this batch needs its own."""
        options = {**self.properties(), "ids": bool(self.ids)}
        is_own = self.is_checked or self.span is not None or "once" in options or list in map(type, options.values())
        return None if is_own else options


def join_batches(batches: Sequence[Batch]) -> Batch:
    """Return a new batch with the messages of batches that can share a request."""
    ids = [id for each in batches for id in each.ids]
    joined = Batch(Shape({**batches[0].properties(), **({"ids": ids} if ids else {})}))
    joined.size, joined.is_one_send = sum(each.size for each in batches), True
    for each in batches:
        joined.bodies += each.bodies
    if any(each.headers for each in batches):
        joined.headers = [it for each in batches for it in each.all_headers() or [None] * len(each.bodies)]
    return joined


class Batcher:
    """Tracks one producer's batches.

    `open` is the batch that accepts new messages, and `in_flight` has the batches that are sent but unanswered.
    `is_crowded` is true when so many batches are in flight that senders must wait.
    """

    def __init__(self, linger_ms: int = 0, batch_max: int = BATCH_MAX, batch_bytes: int = BATCH_BYTES) -> None:
        if batch_max < 1 or batch_bytes < 1:
            raise InvalidArgument("batch_max and batch_bytes must be at least 1")
        self.open: Batch | None = None
        self.in_flight: dict[Batch, None] = {}  # used as an ordered set
        self.in_flight_bytes = 0
        self.parked: set[Batch] = set()  # the batches of `in_flight` that are in a backlog, which has its own limit
        self.is_crowded = False
        self._linger_ms = linger_ms
        self._max, self._bytes = batch_max, batch_bytes

    def begin(self, shape: Shape | None = None, now_ms: int = 0) -> Batch:
        """Open a new batch."""
        self.open = batch = Batch(shape, now_ms, self._max, self._bytes)
        return batch

    def due(self, now_ms: int) -> Batch | None:
        """Return the open batch if it should be sent now, and None otherwise."""
        batch = self.open
        if batch is None:
            return None
        if batch.full:
            return batch
        return batch if not self.in_flight and now_ms - batch.born_ms >= self._linger_ms else None

    def due_ms(self) -> int | None:
        """Return the time at which the open batch's `linger` ends.

        Returns None if there is no open batch, or if another batch is in flight.
        """
        return self.open.born_ms + self._linger_ms if self.open is not None and not self.in_flight else None

    def sent(self, batch: Batch) -> None:
        """Record that the batch has been sent."""
        if batch is self.open:
            self.open = None
        batch.sent = True
        self.in_flight[batch] = None
        self.in_flight_bytes += batch.size
        if len(self.in_flight) >= IN_FLIGHT_MAX or self.in_flight_bytes >= IN_FLIGHT_BYTES:
            self._count()

    def park(self, batch: Batch) -> None:
        """Record that a backlog has taken over this batch."""
        self.parked.add(batch)
        self.in_flight_bytes -= batch.size
        self._count()

    def _count(self) -> None:
        on_the_way = len(self.in_flight) - len(self.parked)
        self.is_crowded = on_the_way >= IN_FLIGHT_MAX or self.in_flight_bytes >= IN_FLIGHT_BYTES

    def answered(self, batch: Batch, offset: int, log_index: int, error: PenstockError | None) -> None:
        """Record the broker's reply, and free the batch's messages, since a receipt may keep the batch alive."""
        del self.in_flight[batch]
        if batch in self.parked:
            self.parked.remove(batch)
        else:
            self.in_flight_bytes -= batch.size
        if self.is_crowded:
            self._count()
        batch.bodies, batch.headers, batch.shape, batch.times = [], None, None, []
        batch.offset, batch.log_index = offset, log_index
        batch.error, batch.done = error, True
