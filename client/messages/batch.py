"""A batch of messages, who has sent which of them, and what has become of them. The connection's lock must be held.

If the client has a consumer, acks wait for earlier sends, and batches are *tracked* (see `tracked_sends.py`). They then
leave through their queue's *lane*, which repeats refused batches. An *actor* is a thread or an asyncio task.
"""

import itertools
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol
from weakref import ref

from ...common.errors import PenstockError, is_duplicate
from ..connection.steps import Deadline, Steps
from ..types.headers import Header
from ..types.message_options import Shape

if TYPE_CHECKING:
    from ..session.request import Request
    from ..tracing import SendSpan

BATCH_MAX = 1_000  # the default number of messages in a full batch
BATCH_BYTES = 256 * 2**10
MESSAGE_OVERHEAD = 16  # the approximate bytes that a message takes beyond its body
NOT_STORED: Mapping[str, Any] = {"offset": -1, "index": 0}  # stands in for the reply to a refused batch

# The origin (see `tracked_sends.py`) and the `Sender.number` of an asyncio task that sends or acks. Each message has
# two of these, so they are plain tuples of numbers, which the garbage collector ignores.
Caller = tuple[object, int]


_numbers = itertools.count()


class Actor:
    """The identity of a thread or task, which lives in its context and disappears with it."""

    def __init__(self, ident: int) -> None:
        self.ident = ident
        self.receives = False


class Sender:
    """A thread or asyncio task that sends. A task that it starts, as `wait_for` does, can flush on its behalf."""

    __slots__ = ("batch", "ident", "number", "refused")

    def __init__(self, ident: int) -> None:
        self.ident = ident
        self.number = next(_numbers)  # Unlike the identity, the number is never reused.
        self.batch: Batch | None = None  # The latest batch to which the sender has added a message.
        # The refusals that the sender has not been given, each with the `Refusals` of its producer.
        self.refused: dict[Batch, tuple[object, PenstockError]] = {}


class Batch:
    """Messages that are published together. Once `done`, it has the `offset` of its first message, or an `error`."""

    __slots__ = (
        "announced_error",
        "answer",
        "bodies",
        "done",
        "error",
        "error_seen",
        "full",
        "headers",
        "is_checked",
        "is_one_send",
        "is_repeat",
        "log_index",
        "max_bytes",
        "max_messages",
        "must_match",
        "number",
        "offset",
        "opened_ms",
        "outcomes",
        "senders",
        "sent",
        "shape",
        "size",
        "span",
        "terms",
        "times",
        "tracked",
        "unseen",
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
        self.size = 0  # the approximate bytes; after a refusal, the number of refused messages
        self.max_messages = max_messages
        self.max_bytes = max_bytes
        self.full = False  # true if the batch must be sent before another message is added
        self.opened_ms = born_ms
        self.sent = False
        self.number = 0  # the position among the batches that its producer has sent
        self.done = False
        self.offset = -1  # the offset of the first message, once it is stored
        # Each message's offset or error, if the batch had large messages and no lane.
        self.outcomes: Sequence[int | PenstockError] = ()
        self.unseen: set[int] | None = None  # the indexes of the errors in `outcomes` that no receipt has raised
        self.terms = 0  # the number of Raft term changes (`Terms.count`) when the reply arrived
        self.log_index = 0  # the index of the log entry that stores the batch
        self.answer: Mapping[str, Any] = {}  # the body of the broker's reply
        self.error: PenstockError | None = None
        self.error_seen = False  # true once the error has been raised to the application
        self.announced_error: type | None = None  # the class of an error that a receipt has raised since the send
        self.span: SendSpan | None = None  # the tracing span, or None if tracing is off
        self.is_checked = False  # true if Penstock itself sends the batch, and so will look at its receipt
        self.is_one_send = False  # true if index 0 and its receipt stand for all messages, as after `send_many`
        self.is_repeat = False  # true if the batch was refused, but the queue has a message for each of its ids
        self.must_match = False  # true if other content under its used key `once` is refused, instead of skipped
        self.senders: list[Sender] = []  # the threads or tasks that have added messages, until they know the outcome
        self.tracked: TrackedBatch | None = None  # set while acks may depend on the batch, and after a refusal

    def add(self, body: bytes, size: int, header: Header = None) -> int:
        """Add a message of `size` bytes, and return its index in the batch. Sets `full` if a limit is reached."""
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

    def differs_from_first(self, reply: Mapping[str, Any]) -> bool:
        """Return whether the broker's reply says that the key `once` was used for other messages or options."""
        # Trace ids never repeat, so with tracing only a comparison without them counts.
        return ("differs" if self.span is None else "content_differs") in reply

    @property
    def ids(self) -> Sequence[str]:
        return () if self.shape is None else self.shape.args.get("ids", ())

    def find_shared_options(self) -> Mapping[str, Any] | None:
        """Return what batches must have in common to share a request, or None if this batch needs its own."""
        options = {**self.properties(), "ids": bool(self.ids)}
        needs_own_request = (
            self.is_checked or self.span is not None or "once" in options or list in map(type, options.values())
        )
        return None if needs_own_request else options


def join_batches(batches: Sequence[Batch]) -> Batch:
    """Return a new batch with the messages of batches that can share a request."""
    ids = [id for batch in batches for id in batch.ids]
    # A `Shape` has the send options. The batches have the same options, except for their deduplication ids.
    joined = Batch(Shape({**batches[0].properties(), **({"ids": ids} if ids else {})}))
    joined.size = sum(batch.size for batch in batches)
    # One outcome stands for all messages of the request.
    joined.is_one_send = True
    for batch in batches:
        joined.bodies += batch.bodies
    # If any message has headers, each message needs an entry, which is None if it has none.
    if any(batch.headers for batch in batches):
        joined.headers = [header for batch in batches for header in batch.all_headers() or [None] * len(batch.bodies)]
    return joined


class Part(NamedTuple):
    """The outcome of the messages at the indexes [first, end) of a batch that was not accepted as a whole."""

    first: int
    end: int
    offset: int
    error: PenstockError | None = None
    blames_input: bool = False  # Whether the refusal is the fault of the received message for which they were sent.


# Sends a number of a batch's messages, from an index on, and passes the answered request to a function.
Append = Callable[[Batch, int, int, Callable[["Request"], None]], None]


class BatchOwner(Protocol):
    """The interface of the producer that has made a batch."""

    def send_open(self) -> None:
        """Send the open batch without waiting for more messages."""

    def _end_linger(self, batch: Batch) -> None:
        """Send an open batch as soon as if there were no `linger`."""

    def _send(self, batch: Batch) -> None:
        """Count a batch as unanswered, and pass it to its lane."""

    def _park(self, batch: Batch) -> None:
        """Note that a batch counts towards the limit of a backlog from now on."""

    def _finish(self, tracked: TrackedBatch) -> None:
        """Note that each message of a batch is durable or finally refused."""


class Stall(NamedTuple):
    """Since when a lane has stored nothing, and the first refusal of that time."""

    since_ms: int
    error: PenstockError


class Carrier(Protocol):
    """The interface of the `Lane` that sends a batch."""

    queue: str
    is_full: bool
    is_repeating: bool
    stall: Stall | None

    @property
    def is_busy(self) -> bool: ...

    @property
    def is_heavy(self) -> bool: ...

    def add(self, tracked: TrackedBatch) -> None: ...

    def let_leave(self, deadline: Deadline) -> Steps[None]: ...

    def end_pause(self) -> None: ...


class Share:
    """The messages that one actor has added to one batch: their indexes, and the clock at each of them."""

    __slots__ = (
        "actor", "callers", "claimed", "clocks", "flushed", "indexes", "is_of_receiver", "reported", "sender",
        "tracked",
    )  # fmt: skip

    def __init__(self, tracked: TrackedBatch, actor: Actor, sender: int) -> None:
        self.tracked = tracked
        self.actor = ref(actor)
        self.is_of_receiver = actor.receives
        self.claimed: set[int] = set()  # The indexes of the messages after which the actor has settled an input.
        self.sender = sender
        self.clocks: list[int] = []
        self.indexes: list[int] = []
        self.callers: dict[int, Caller] = {}  # By index. Only asyncio tasks have shares in common.
        self.flushed: set[int] = set()  # The senders for whom a later `flush` says nothing about this batch.
        self.reported: set[tuple[int, str]] = set()  # The senders that have been given a refusal, and its code.

    def between(self, since: int, until: int) -> list[int]:
        return self.indexes[bisect_right(self.clocks, since) : bisect_right(self.clocks, until)]

    def find_sender(self, index: int) -> int:
        return self.callers[index][1] if self.callers else self.sender

    def find_refusals(self, indexes: list[int] | None = None) -> Iterator[Refusal]:
        """Yield the final refusals among these messages, or among all messages of the share."""
        if self.tracked.parts:
            for index in self.indexes if indexes is None else indexes:
                if (part := self.tracked.find_part(index)) is not None and part.error is not None:
                    yield Refusal(self, index, part.error, part.blames_input)

    @property
    def is_open(self) -> bool:
        """Whether the batch is unanswered, or a sender does not know of its refusal."""
        return not self.tracked.batch.done or not all(refusal.is_reported for refusal in self.find_refusals())

    def end_linger(self) -> None:
        """Send the batch without waiting for its `linger`, because the next input may depend on an ack behind it."""
        if not self.tracked.batch.sent:
            self.tracked.owner._end_linger(self.tracked.batch)

    def make_owed(self) -> None:
        """Record that the messages are outputs on which an ack depends, and make sure that they get sent.

        If the batch was refused because one deduplication id was taken, and the application has not seen that, its
        messages (`spare`) are sent again. The lane then splits them, so that the others are stored.
        """
        tracked = self.tracked
        tracked.is_owed = tracked.has_own_ack = True
        self.end_linger()
        if (spare := tracked.spare) is not None and self.is_open:
            retry = TrackedBatch(spare, tracked.owner, tracked.lane)
            retry.shares = [self]
            retry.is_owed = retry.has_own_ack = True
            self.tracked = retry  # Other clients read this without the lock, so it changes first.
            tracked.spare = None
            tracked.is_atomic = False
            tracked.owner._send(spare)


class Refusal(NamedTuple):
    """The final refusal of the message at `message_index` in a batch."""

    share: Share
    message_index: int
    error: PenstockError
    blames_input: bool

    @property
    def caller(self) -> Caller | None:
        return self.share.callers.get(self.message_index)

    @property
    def sender(self) -> int:
        return self.share.find_sender(self.message_index)

    @property
    def is_reported(self) -> bool:
        return (self.sender, self.error.code) in self.share.reported

    def mark_reported(self) -> None:
        self.share.reported.add((self.sender, self.error.code))


class TrackedBatch:
    """A batch in a lane. After a refusal, it may be sent in `parts`, which so far end at `cursor`."""

    def __init__(self, batch: Batch, owner: BatchOwner, lane: Carrier) -> None:
        self.batch = batch
        self.owner = owner
        self.lane = lane
        batch.tracked = self
        self.shares: list[Share] = []  # Which actor has added which messages.
        self.listeners: list[Callable[[TrackedBatch], None]] = []  # Each is called once, at the batch's next change.
        self.receipts: list[ref[object]] = []  # Weak references, which show whether the application keeps a receipt.
        self.parts: list[Part] = []  # The outcomes so far, if the batch was not accepted as a whole.
        self.sequels: list[TrackedBatch] = []  # Later batches with outputs of an input that was released.
        self.cursor = 0  # The index of the first message that has no outcome yet.
        self.number = 0  # The position of the batch among all batches of its lane.
        self.parked_ms = 0  # When the batch entered the backlog.
        self.spare: Batch | None = None  # The messages, if a taken id has refused them before an ack depended on them.
        self.is_atomic = batch.is_one_send  # Whether the messages must be stored or refused together.
        self.is_owed = False  # Whether an ack depends on the batch.
        self.has_own_ack = False  # Whether such an ack comes from a sender, or from a receive of a sender.
        self.is_bypassed = False  # Whether such an ack has gone ahead, so that only this process has the messages.
        self.is_asked = False  # Whether somebody is waiting for the outcome, so that the next refusal is final.

    @property
    def remaining(self) -> int:
        """The number of messages that have no outcome yet."""
        return len(self.batch.bodies) - self.cursor

    @property
    def is_loose(self) -> bool:
        """Whether acks wait for the batch only because it may have their outputs (see `loose_sends.py`)."""
        return self.is_owed and not (self.has_own_ack or any(share.is_of_receiver for share in self.shares))

    def has_receipt(self) -> bool:
        """Return whether the application has a receipt for this batch, and so may still ask for the outcome."""
        while self.receipts and self.receipts[-1]() is None:
            self.receipts.pop()
        return bool(self.receipts)

    def hasten(self, is_final: bool) -> None:
        """Send the batch now if it is still open. With `is_final`, do not repeat it after its next refusal."""
        if not self.batch.sent:
            self.owner.send_open()
        if is_final and not self.is_asked and not self.batch.done:
            self.is_asked = True
            self.lane.end_pause()

    def add_part(self, count: int, offset: int, error: PenstockError | None = None, blames_input: bool = False) -> None:
        self.parts.append(Part(self.cursor, self.cursor + count, offset, error, blames_input))
        self.cursor += count

    def find_part(self, index: int) -> Part | None:
        """Return the outcome of a message in `parts`, if it has one. For `send_many`, return the worst outcome."""
        if self.batch.is_one_send:
            parts = self.parts if self.batch.done else ()
            return min(parts, key=lambda part: (part.error is None, is_duplicate(part.error)), default=None)
        return self.parts[bisect_right(self.parts, index, key=lambda part: part.end)] if index < self.cursor else None

    def report_outcome(self, index: int) -> int | PenstockError:
        """Return the offset or the refusal of the message at `index` in a finished batch.

        A refusal is marked as reported, because the caller passes it on to the application.
        """
        part = self.find_part(index)
        assert part is not None
        if part.error is None:
            return part.offset + index - part.first
        for share in self.shares:
            if index in share.indexes:
                Refusal(share, index, part.error, part.blames_input).mark_reported()
        return part.error

    def notify_listeners(self) -> None:
        listeners = self.listeners
        self.listeners = []
        for listener in listeners:
            listener(self)
