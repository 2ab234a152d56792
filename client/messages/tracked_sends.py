"""Tracks which sends an ack has to wait for (decision 63). The connection's lock must be held.

Each thread or asyncio task has a **trail** of its unconfirmed sends. A logical clock advances with each receive and
each send. An ack waits for what was sent since its message was received, by the receiver or by the caller of `ack`. A
task that a receiver starts, as `asyncio.gather` does, shares the receiver's trail. Its context also says after which
receive it was started, so that an output that can never be stored is not blamed on the message of a neighbouring task.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Container, Iterator
from contextvars import ContextVar
from itertools import filterfalse
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary, ref

from ...common.errors import AlreadyExists, PenstockError
from .batcher import Batch
from .refusals import Blame, Part


class Actor:
    """The identity of a thread or task, which lives in its context and disappears with it."""

    def __init__(self, ident: int) -> None:
        self.ident = ident
        self.receives = False


OF_THREAD: Final = ContextVar[Actor | None]("penstock_thread", default=None)
OF_TASK: Final = ContextVar[Actor | None]("penstock_task", default=None)
# The trail's id and the clock of the latest receive in this task, or in the task that started it.
_ORIGIN: Final = ContextVar[object]("penstock_origin", default=None)
# The origin and the id of an asyncio task that sends or acks. Threads have their own trails, and need no such record.
# Each message has two of these, so they are plain tuples of numbers, which the garbage collector ignores.
Caller = tuple[object, int]


class Trail:
    """One actor's shares of unconfirmed or refused batches, in the order of their latest message."""

    def __init__(self, actor: Actor) -> None:
        self.actor = ref(actor)
        self.shares: dict[Batch, Share] = {}
        self.asked_at = 0  # The clock when the actor last asked for messages.
        self.sweep_at = 0  # The number of shares at which the finished ones are removed.


class Share:
    """The messages that one actor has added to one batch: their indexes, and the clock at each of them."""

    __slots__ = ("callers", "clocks", "indexes", "is_of_receiver", "is_told", "tracked")

    def __init__(self, tracked: TrackedBatch, is_of_receiver: bool) -> None:
        self.tracked = tracked
        self.is_of_receiver = is_of_receiver
        self.clocks: list[int] = []
        self.indexes: list[int] = []
        self.callers: dict[int, Caller] = {}  # By index.
        self.is_told = False  # Whether the application has been given the refusal.

    def between(self, since: int, until: int) -> list[int]:
        return self.indexes[bisect_right(self.clocks, since) : bisect_right(self.clocks, until)]


class TrackedBatch:
    """A batch that acks may depend on. After a refusal, it is sent in `parts`, which so far end at `cursor`."""

    def __init__(self, batch: Batch, producer: Any) -> None:
        self.batch, self.producer = batch, producer
        self.backlog = producer._backlog
        self.shares: list[Share] = []
        self.holds: list[Any] = []  # The acks that are waiting for this batch.
        self.receipts: list[ref[Any]] = []
        self.parts: list[Part] = []
        self.cursor = 0
        self.parked_ms = 0  # When the batch entered the backlog.
        self.is_atomic = False
        self.is_owed = False  # Whether an ack depends on the batch.
        self.is_bypassed = False  # Whether such an ack has gone ahead, so that only this process has the messages.
        self.is_asked = False  # Whether somebody is waiting for the outcome, so that the next refusal is final.

    def is_kept(self) -> bool:
        """Return whether the application has a receipt for this batch, and so may still ask for the outcome."""
        while self.receipts and self.receipts[-1]() is None:
            self.receipts.pop()
        return bool(self.receipts)

    def hasten(self, is_final: bool) -> None:
        """Send the batch now if it is still open. With `is_final`, do not repeat it after its next refusal."""
        if not self.batch.sent:
            self.producer.send_open()
        if is_final and not self.is_asked and not self.batch.done:
            self.is_asked = True
            self.backlog.end_pause()

    def tell(self, index: int) -> int | PenstockError:
        """Return the offset or the refusal of a message in a finished batch, for the application."""
        part = self.parts[bisect_right(self.parts, index, key=lambda each: each.end)]
        for share in self.shares if part.error else ():
            share.is_told = share.is_told or index in share.indexes
        return part.error or part.offset + index - part.first


class Refusal(NamedTuple):
    """The final refusal of the message at `place` in a batch."""

    share: Share
    place: int
    error: PenstockError
    blame: Blame

    @property
    def caller(self) -> Caller | None:
        return self.share.callers.get(self.place)


class Outputs:
    """The messages in `shares` that were sent between two readings of the clock: a receive, and its ack.

    `caller` is the task that acks. If it was started for this receive, `origin` is its origin.
    """

    __slots__ = ("caller", "origin", "shares", "since", "until")

    def __init__(self, shares: list[Share], since: int, until: int) -> None:
        self.shares, self.since, self.until = shares, since, until
        self.caller: Caller | None = None
        self.origin: object = None

    def find_pending(self, sources: Container[str]) -> TrackedBatch | None:
        """Return a batch that the ack still has to wait for, or None. `sources` are the queues of its consumer."""
        for share in self.shares:
            tracked = share.tracked
            if tracked.batch.done or (tracked.cursor and tracked.cursor > share.between(self.since, self.until)[-1]):
                continue
            if not (tracked.backlog.is_full and tracked.backlog.queue in sources):
                return tracked
            tracked.is_bypassed = True  # The ack goes ahead, because only acks can make room.
        return None

    def find_refusals(self) -> Iterator[Refusal]:
        """Yield the final refusals. A taken id does not count, because that message is stored already."""
        for share in self.shares:
            for first, end, _, error, blame in share.tracked.parts:
                if error is not None and not isinstance(error, AlreadyExists):
                    places = share.between(self.since, self.until)
                    refusals = (Refusal(share, place, error, blame) for place in places if first <= place < end)
                    yield from filterfalse(self._is_of_neighbour, refusals)

    def _is_of_neighbour(self, refusal: Refusal) -> bool:
        if self.origin is None or refusal.blame is Blame.NOBODY or refusal.caller is None:
            return False
        return refusal.caller[0] != self.origin


class SendTracker:
    """The trails of one connection. A connection gets its tracker with its first consumer."""

    def __init__(self, variable: ContextVar[Actor | None], identify: Callable[[], int]) -> None:
        self.clock = 0
        self.has_sends = False
        self.consumers: WeakSet[Any] = WeakSet()
        self.backlogs: WeakValueDictionary[str, Any] = WeakValueDictionary()
        self.closing_error: PenstockError | None = None  # An earlier refusal that closing a producer has raised.
        self._variable, self._identify = variable, identify
        self._has_tasks = variable is OF_TASK
        self._trails: WeakKeyDictionary[Actor, Trail] = WeakKeyDictionary()
        self._actor = Actor(0)  # The latest actor and its trail, which saves most lookups.
        self._trail = Trail(self._actor)

    @property
    def is_stopping(self) -> bool:
        """Whether a consumer has been told to stop, and has not been closed yet."""
        return any(each._stopped and not each.closed for each in self.consumers)

    @property
    def is_stopped(self) -> bool:
        """Whether a consumer has been told to stop, and no other consumer is still running."""
        consumers = [*self.consumers]
        return any(each._stopped for each in consumers) and all(each._stopped or each.closed for each in consumers)

    def note_receive(self) -> Trail:
        """Note that the calling thread or task asks for messages, and return its trail."""
        actor = self._variable.get()
        if actor is None or actor.ident != self._identify():
            self._variable.set(actor := Actor(self._identify()))
        actor.receives = True
        trail = self._trail if actor is self._actor else self._switch(actor)
        trail.asked_at = self.clock = self.clock + 1
        if self._has_tasks:
            _ORIGIN.set((id(trail), self.clock))
        return trail

    def find_trail(self) -> Trail:
        """Return the trail for the sends of the calling thread or task."""
        actor = self._variable.get()
        if actor is None or (not actor.receives and actor.ident != self._identify()):
            self._variable.set(actor := Actor(self._identify()))
        return self._trail if actor is self._actor else self._switch(actor)

    def note_send(self, producer: Any, batch: Batch, index: int, receipt: object) -> TrackedBatch:
        trail = self.find_trail()
        share = trail.shares.pop(batch, None) or self._add_share(trail, producer, batch)
        trail.shares[batch] = share
        self.clock += 1
        share.clocks.append(self.clock)
        share.indexes.append(index)
        if self._has_tasks:
            share.callers[index] = _ORIGIN.get(), self._identify()
        share.tracked.receipts.append(ref(receipt))
        return share.tracked

    def find_outputs(self, since: int, receivers: tuple[Trail, ...]) -> Outputs | None:
        """Return what the caller's ack depends on, for messages that `receivers` got from the clock `since` on."""
        own, found = self.find_trail(), []
        for trail in receivers if own in receivers else (own, *receivers):
            for share in reversed(trail.shares.values()):
                if share.clocks[-1] < since:
                    break
                batch = share.tracked.batch
                if not batch.done or (batch.error is not None and not share.is_told):
                    share.tracked.is_owed = True
                    found.append(share)
        if not found:
            return None
        outputs = Outputs(found, since, self.clock)
        if self._has_tasks:
            outputs.caller = (origin := _ORIGIN.get()), self._identify()
            if origin == (id(receivers[0]), since):
                outputs.origin = origin
        return outputs

    def note_raised(self, producer: Any, is_closing: bool) -> None:
        """Note that `flush` or `close` gives the caller the refusals of a producer.

        The error of `close` comes too late for the acks before it. But a later ack shows that the program carried on.
        """
        shares = self.find_trail().shares
        for batch, share in [*shares.items()]:
            if share.tracked.producer is producer and batch.error is not None:
                share.is_told |= not is_closing
                del shares[batch]

    def find_oldest(self) -> int:
        """Return the clock at which the oldest unsettled message was received. No ack can need an earlier send."""
        deliveries = (it for each in self.consumers if not each.closed for it in each._prefetcher.open.values())
        firsts = ((it, it.settled.find(0, 0, it.taken)) for it in deliveries if it.left and it.takes)
        return min((it.take_of(index)[1] for it, index in firsts if index >= 0), default=self.clock + 1)

    def _switch(self, actor: Actor) -> Trail:
        if actor not in self._trails:
            self._trails[actor] = Trail(actor)
        self._actor, self._trail = actor, self._trails[actor]
        return self._trail

    def _add_share(self, trail: Trail, producer: Any, batch: Batch) -> Share:
        self.has_sends = True
        if len(trail.shares) >= trail.sweep_at:
            oldest = self.find_oldest() if any(each.error for each in trail.shares) else 0
            trail.shares = {
                each: share
                for each, share in trail.shares.items()
                if not each.done or (each.error is not None and not share.is_told and share.clocks[-1] > oldest)
            }
            trail.sweep_at = 2 * len(trail.shares)
        tracked: TrackedBatch = batch.tracked or TrackedBatch(batch, producer)
        batch.tracked = tracked
        tracked.shares.append(share := Share(tracked, self._actor.receives))
        return share
