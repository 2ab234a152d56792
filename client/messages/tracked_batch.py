"""A batch that acks may depend on, and who has sent which of its messages. The connection's lock must be held."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple, Protocol
from weakref import ref

from ...common.errors import AlreadyExists, PenstockError
from .batcher import Batch

if TYPE_CHECKING:
    from .lane import Lane

# The origin (see `tracked_sends.py`) and the `Sender.number` of an asyncio task that sends or acks. Each message has
# two of these, so they are plain tuples of numbers, which the garbage collector ignores.
Caller = tuple[object, int]


class Part(NamedTuple):
    """The outcome of the messages at the indexes [first, end) of a batch that was not accepted as a whole."""

    first: int
    end: int
    offset: int
    error: PenstockError | None = None
    blames_input: bool = False  # Whether the refusal is the fault of the received message for which they were sent.


class BatchOwner(Protocol):
    """The interface of the producer that has made a batch."""

    queue: str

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


class Share:
    """The messages that one actor has added to one batch: their indexes, and the clock at each of them."""

    __slots__ = ("callers", "clocks", "indexes", "is_of_receiver", "sender", "told", "tracked")

    def __init__(self, tracked: TrackedBatch, is_of_receiver: bool, sender: int) -> None:
        self.tracked = tracked
        self.is_of_receiver = is_of_receiver
        self.sender = sender
        self.clocks: list[int] = []
        self.indexes: list[int] = []
        self.callers: dict[int, Caller] = {}  # By index. Only asyncio tasks have shares in common.
        self.told: set[tuple[int, str]] = set()  # The senders that have been given a refusal, and its code.

    def between(self, since: int, until: int) -> list[int]:
        return self.indexes[bisect_right(self.clocks, since) : bisect_right(self.clocks, until)]

    def find_sender(self, index: int) -> int:
        return self.callers[index][1] if self.callers else self.sender

    def find_refusals(self, indexes: list[int] | None = None) -> Iterator[Refusal]:
        """Yield the final refusals among these messages, or among all messages of the share."""
        for index in (self.indexes if indexes is None else indexes) if self.tracked.parts else ():
            if (part := self.tracked.find_part(index)) is not None and part.error is not None:
                yield Refusal(self, index, part.error, part.blames_input)

    @property
    def is_open(self) -> bool:
        """Whether the batch is unanswered, or a sender does not know of its refusal."""
        return not self.tracked.batch.done or not all(each.is_told for each in self.find_refusals())


class Refusal(NamedTuple):
    """The final refusal of the message at `place` in a batch."""

    share: Share
    place: int
    error: PenstockError
    blames_input: bool

    @property
    def caller(self) -> Caller | None:
        return self.share.callers.get(self.place)

    @property
    def sender(self) -> int:
        return self.share.find_sender(self.place)

    @property
    def is_told(self) -> bool:
        return (self.sender, self.error.code) in self.share.told

    def mark_told(self) -> None:
        self.share.told.add((self.sender, self.error.code))


class TrackedBatch:
    """A batch in a lane. After a refusal, it may be sent in `parts`, which so far end at `cursor`."""

    def __init__(self, batch: Batch, owner: BatchOwner, lane: Lane) -> None:
        self.batch, self.owner, self.lane = batch, owner, lane
        batch.tracked = self
        self.shares: list[Share] = []
        self.listeners: list[Callable[[TrackedBatch], None]] = []  # Each is called once, with the next news.
        self.receipts: list[ref[object]] = []
        self.parts: list[Part] = []
        self.cursor = 0
        self.number = 0  # The position of the batch among all batches of its lane.
        self.parked_ms = 0  # When the batch entered the backlog.
        self.spare: Batch | None = None  # The messages, if a taken id has refused them before an ack depended on them.
        self.is_atomic = batch.is_one_send
        self.is_owed = False  # Whether an ack depends on the batch.
        self.is_bypassed = False  # Whether such an ack has gone ahead, so that only this process has the messages.
        self.is_asked = False  # Whether somebody is waiting for the outcome, so that the next refusal is final.

    @property
    def left(self) -> int:
        """The number of messages that have no outcome yet."""
        return len(self.batch.bodies) - self.cursor

    def is_kept(self) -> bool:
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
        """Return the outcome of a message in `parts`, if it has one. For `send_many`, return the gravest outcome."""
        if self.batch.is_one_send:
            parts = self.parts if self.batch.done else ()
            return min(parts, key=lambda it: (it.error is None, isinstance(it.error, AlreadyExists)), default=None)
        return self.parts[bisect_right(self.parts, index, key=lambda it: it.end)] if index < self.cursor else None

    def tell(self, index: int) -> int | PenstockError:
        """Return the offset or the refusal of a message in a finished batch, for the application."""
        part = self.find_part(index)
        assert part is not None
        if part.error is None:
            return part.offset + index - part.first
        for share in self.shares:
            if index in share.indexes:
                Refusal(share, index, part.error, part.blames_input).mark_told()
        return part.error

    def announce(self) -> None:
        listeners, self.listeners = self.listeners, []
        for listener in listeners:
            listener(self)
