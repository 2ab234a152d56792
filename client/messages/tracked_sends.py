"""Tracks which sends an ack has to wait for (decision 63). The connection's lock must be held.

Each thread or asyncio task has a **trail** of its unconfirmed sends. A logical clock advances with each receive and
each send. An ack waits for what was sent since its message was received, by the receiver or by the caller of `ack`. A
task that a receiver starts, as `asyncio.gather` does, shares the receiver's trail. Its context also says after which
receive it was started, so that an output that can never be stored is not blamed on the message of a neighbouring task.
`loose_sends.py` adds the sends of other threads, tasks and clients.

An **actor** is a thread or task. A **share** is the messages that one actor has added to one batch. The **outputs** of
a received message are the sends that its ack waits for. A task's **origin** identifies the receive after which it was
started. A **lane** sends the batches of one queue, and repeats refused batches.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from itertools import takewhile
from typing import TYPE_CHECKING, Final, Protocol
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary, ref

from ...common.errors import PenstockError, is_duplicate
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps
from .batch import Actor, Batch, BatchOwner, Caller, Carrier, Refusal, Share, TrackedBatch
from .refusals import SENDER, find_sender

if TYPE_CHECKING:
    from .loose_sends import LooseOutputs


class Receiver(Protocol):
    """The interface that the tracker and the held acks need from a consumer."""

    _stopped: bool

    @property
    def closed(self) -> bool: ...

    @property
    def queue(self) -> str: ...

    @property
    def queues(self) -> tuple[str, ...]: ...

    def _has_redelivery(self) -> bool:
        """Return whether a message is in hand that has been delivered before."""

    def _find_oldest(self, trail: Trail | None) -> int | None:
        """Return the clock of the oldest receive, by this trail or any, whose message is still in hand."""


THREAD_ACTOR: Final = ContextVar[Actor | None]("penstock_thread", default=None)
TASK_ACTOR: Final = ContextVar[Actor | None]("penstock_task", default=None)
# The trail's id and the clock of the latest receive in this task, or in the task that started it.
_ORIGIN: Final = ContextVar[object]("penstock_origin", default=None)


class Trail:
    """One actor's shares of unconfirmed or refused batches, in the order of their latest message."""

    def __init__(self, actor: Actor) -> None:
        self.actor = ref(actor)
        self.shares: dict[Batch, Share] = {}
        self.asked_at = 0  # The clock when the actor last asked for messages.
        self.sweep_at = 0  # The number of shares at which the finished ones are removed.


class Outputs:
    """The messages in `shares` that were sent between two readings of the clock: a receive, and its ack.

    `caller` is the task that acks. If it was started for this receive, `origin` is its origin. `loose` has the sends of
    other threads, tasks and clients, while the ack has to wait for them.
    """

    __slots__ = ("_bypassed", "caller", "loose", "origin", "shares", "since", "until")

    def __init__(self, shares: list[Share], since: int, until: int) -> None:
        self.shares = shares
        self.since = since
        self.until = until
        self.caller: Caller | None = None
        self.origin: object = None
        self.loose: LooseOutputs | None = None
        self._bypassed: tuple[TrackedBatch, ...] = ()  # The unanswered batches that the ack does not wait for.

    def find_pending(self, receiver: Receiver) -> TrackedBatch | None:
        """Return a batch that the ack still has to wait for, or None if the ack may be sent.

        The ack does not wait for a batch whose queue is full and is read by the acking consumer, `receiver`.
        """
        bypassed = []
        for share in self.shares:
            tracked = share.tracked
            # Skip a batch that is answered. Also skip a batch that is sent in `parts`, if the part with the last of
            # these outputs is answered. `between` returns the indexes of the outputs in the batch.
            if tracked.batch.done or (tracked.parts and tracked.find_part(share.between(self.since, self.until)[-1])):
                continue
            if not (tracked.lane.is_full and tracked.lane.queue in receiver.queues):
                return tracked
            bypassed.append(tracked)  # The ack goes ahead, because only acks can make room.
        self._bypassed = tuple(bypassed)
        return None

    def mark_bypassed(self) -> None:
        """Note that the ack is being sent, so that only this process has the batches that it has not waited for."""
        for tracked in self._bypassed:
            tracked.is_bypassed = True

    def find_refusals(self) -> Iterator[Refusal]:
        """Yield the final refusals. A duplicate does not count, because that message is stored already."""
        for share in self.shares:
            for refusal in share.find_refusals(share.between(self.since, self.until)):
                if not (is_duplicate(refusal.error) or self._is_of_neighbour(refusal)):
                    yield refusal

    def _is_of_neighbour(self, refusal: Refusal) -> bool:
        if self.origin is None or not refusal.blames_input or refusal.caller is None:
            return False
        return refusal.caller[0] != self.origin


class SendTracker:
    """The trails of one connection. The tracker becomes active once any client of the process has a consumer."""

    def __init__(self, connection: BaseConnection, identify: Callable[[], int]) -> None:
        from .loose_sends import SendLog, find_process

        variable = THREAD_ACTOR if identify is threading.get_ident else TASK_ACTOR
        self.process = find_process()
        self.log = SendLog(connection, self.process)
        self.is_active = False
        self.clock = 0  # The process's clock at the latest receive or send of this connection.
        self.has_sends = False
        self.consumers: WeakSet[Receiver] = WeakSet()
        self.lanes: WeakValueDictionary[str, Carrier] = WeakValueDictionary()  # By queue.
        self._variable = variable  # The context variable that holds the current actor.
        self._identify = identify  # Returns the identity of the calling thread or task.
        self._has_tasks = variable is TASK_ACTOR  # Whether the actors are asyncio tasks.
        self._trails: WeakKeyDictionary[Actor, Trail] = WeakKeyDictionary()
        self._actor = Actor(0)  # The latest actor and its trail, which saves most lookups.
        self._trail = Trail(self._actor)

    @property
    def is_receiving(self) -> bool:
        return self.log.connection.dead is None and not all(consumer.closed for consumer in self.consumers)

    @property
    def has_redelivery(self) -> bool:
        return self.is_receiving and any(consumer._has_redelivery() for consumer in self.consumers)

    @property
    def is_stopping(self) -> bool:
        """Whether a consumer of this client is stopping, or of any client if this client has no consumer."""
        trackers = (self,) if self.consumers else self.process.trackers
        return any(tracker.has_stopping_consumer for tracker in trackers)

    @property
    def has_stopping_consumer(self) -> bool:
        """Whether a consumer has been told to stop, and has not been closed yet."""
        if self.log.connection.dead is not None:
            return False
        return any(consumer._stopped and not consumer.closed for consumer in self.consumers)

    @property
    def is_stopped(self) -> bool:
        """Whether a consumer has been told to stop, and no other consumer is still running."""
        consumers = [*self.consumers]
        return any(consumer._stopped for consumer in consumers) and all(
            consumer._stopped or consumer.closed for consumer in consumers
        )

    def reads(self, queue: str) -> bool:
        return any(queue in consumer.queues for consumer in self.consumers)

    def record_receive(self) -> Trail:
        """Note that the calling thread or task asks for messages, and return its trail."""
        actor = self._variable.get()
        # A task inherits its parent's actor with the context, but needs its own once it receives.
        if actor is None or actor.ident != self._identify():
            self._variable.set(actor := Actor(self._identify()))
        actor.receives = True
        # `_trail` caches the trail of the latest actor, and `_switch` looks up or creates any other trail.
        trail = self._trail if actor is self._actor else self._switch(actor)
        trail.asked_at = self.clock = self.process.tick()
        # Asyncio tasks that are started from now on inherit this receive as their origin.
        if self._has_tasks:
            _ORIGIN.set((id(trail), self.clock))
        return trail

    def find_trail(self) -> Trail:
        """Return the trail for the sends of the calling thread or task."""
        actor = self._variable.get()
        if actor is None or (not actor.receives and actor.ident != self._identify()):
            self._variable.set(actor := Actor(self._identify()))
        return self._trail if actor is self._actor else self._switch(actor)

    def record_send(self, tracked: TrackedBatch, index: int, receipt: object) -> bool:
        """Add the message at `index` of a batch to the caller's trail, so that later acks wait for it.

        Return whether the send has to wait for its answer, because an unseen refusal has cost acks before.
        """
        trail = self.find_trail()
        batch = tracked.batch
        # Removing and inserting the share moves it to the end, which keeps the trail in the order of the sends.
        share = trail.shares.pop(batch, None) or self._add_share(trail, tracked)
        trail.shares[batch] = share

        self.clock = self.process.tick()
        share.indexes.append(index)  # Other clients read the share without the lock, and start from `clocks`.
        share.clocks.append(self.clock)
        if self._has_tasks:
            share.callers[index] = _ORIGIN.get(), SENDER.get().number
        tracked.receipts.append(ref(receipt))

        is_watched = self.process.only_receiver != id(self)
        if share.is_of_receiver and not is_watched:
            return False
        self.log.add(share, is_watched)
        return bool(self.log.confirmed) and (tracked.lane.queue, share.is_of_receiver) in self.log.confirmed

    def find_outputs(self, since: int, receivers: tuple[Trail, ...]) -> Outputs | None:
        """Return the sends that the caller's ack has to wait for, or None if there are none.

        The acked messages were received by `receivers` from the clock `since` on. The sends of these receivers and of
        the caller count, and so do loose sends, if they are unanswered or have a refusal that their sender has not
        seen.
        """
        caller_trail = self.find_trail()
        # Collect the shares, going through each trail from its newest send back to the receive.
        shares = []
        for trail in receivers if caller_trail in receivers else (caller_trail, *receivers):
            for share in reversed(trail.shares.values()):
                if share.clocks[-1] < since:
                    break
                batch = share.tracked.batch
                if not batch.done or (batch.error is not None and share.is_open):  # unanswered, or an unseen refusal
                    shares.append(share)
        loose = self._find_loose(since, receivers) if self.process.logged_at > since else None
        if not shares and loose is None:
            return None

        # Record that an ack depends on these batches (they are *owed*), starting with the oldest.
        for share in shares if len(shares) == 1 else reversed(shares):
            if not share.tracked.has_own_ack:
                share.make_owed()

        outputs = Outputs(shares, since, self.clock)
        outputs.loose = loose
        # With asyncio, record which task acks, and whether it was started for this receive.
        if self._has_tasks:
            outputs.caller = (origin := _ORIGIN.get()), find_sender(self._identify()).number
            if origin == (id(receivers[0]), since):
                outputs.origin = origin
        return outputs

    def _find_loose(self, since: int, receivers: tuple[Trail, ...]) -> LooseOutputs | None:
        """Return the logged sends that the caller's ack has to wait for, and claim the caller's sends."""
        actors = {ref(self._actor), *(trail.actor for trail in receivers)}
        self.record_settlement(since)
        return self.process.find_outputs(self.log, since, actors)

    def record_settlement(self, since: int) -> None:
        """Note that the caller settles a message that was received at the clock `since`."""
        self.find_trail()
        if not self._actor.receives:
            self.process.claim(self._actor, since)

    def record_release(self, since: int, receivers: set[Trail]) -> None:
        """Link the unanswered outputs of a released message, so that a refusal leaves no gap among them.

        To release a message is to return it to its queue without an ack. Its outputs may still be on their way, in
        several batches. If an early batch were refused and a later one stored, the stored outputs would have a gap. So
        each batch gets the next batch of its lane as a *sequel*, which the lane can give up together with it.

        `receivers` are the trails of the actors that got the message, at the clock `since`.
        """
        for trail in {self.find_trail(), *receivers}:
            # Collect the unanswered batches with sends since the receive, from the newest to the oldest.
            shares = takewhile(lambda share: share.clocks[-1] > since, reversed(trail.shares.values()))
            unanswered = [share.tracked for share in shares if not share.tracked.batch.done]

            # In this order, a batch's sequel is the batch of its lane that was visited last.
            next_by_lane: dict[Carrier, TrackedBatch] = {}
            for tracked in unanswered:
                sequel = next_by_lane.get(tracked.lane)
                if sequel is not None and sequel not in tracked.sequels:
                    tracked.sequels.append(sequel)
                    # Send the sequel now if it is still open, so that the next message's outputs cannot join it.
                    sequel.hasten(is_final=False)
                next_by_lane[tracked.lane] = tracked

    def record_raised(
        self, owner: BatchOwner, error: PenstockError, batches: Sequence[Batch], is_closing: bool
    ) -> None:
        """Record that `flush` or `close` of the producer `owner` raises `error` for these refused batches.

        This matters because an ack is sent despite a refusal if the program has seen that refusal. `flush` marks the
        refusals as seen. `close` removes the refused sends from the caller's trail instead: its error comes too late
        for the acks before it, but a later ack shows that the program carried on.
        """
        trail = self.find_trail()
        sender = SENDER.get().number
        # A task that a receiver has started shares the receiver's trail, and does not own it.
        is_own_trail = self._actor.ident == self._identify()
        # The error must not count as a failure of the current message if the sends were for other messages.
        if not any(self._may_be_for_message_in_hand(batch, trail) for batch in batches):
            error._blames_input = False

        # Update the caller's shares in this producer's refused batches.
        for batch, share in [*trail.shares.items()]:
            if share.tracked.owner is not owner or share.tracked.batch.error is None:
                continue
            if is_closing:
                del trail.shares[batch]
                self.log.discard(share)
                continue
            # The trail's owner learns of the refusals of all its tasks, and any other task only of its own.
            senders = {refusal.sender for refusal in share.find_refusals()} if is_own_trail else {sender}
            # Only a sender's first `flush` after a refusal reports it. `flushed` has the senders that have had theirs.
            share.reported |= {(sender_number, error.code) for sender_number in senders - share.flushed}
            share.flushed |= senders

    def _may_be_for_message_in_hand(self, batch: Batch, trail: Trail) -> bool:
        """Return whether a batch's refused messages may have been sent for a message that the caller has in hand."""
        is_receiver = self._actor.receives
        since = self.process.find_oldest(self._actor if is_receiver else None)
        return batch.is_checked or any(
            any(share.find_refusals(share.between(since, self.clock)))
            for share in (batch.tracked.shares if batch.tracked else ())
            if share is trail.shares.get(batch) or not (is_receiver and share.is_of_receiver)
        )

    def find_oldest(self) -> int:
        """Return the clock at which the oldest unsettled message was received. No ack can need an earlier send."""
        return self.process.find_oldest()

    def find_local_oldest(self, actor: Actor | None) -> int | None:
        """Return the clock of this client's oldest receive in hand, by this actor or any. This needs no lock."""
        trail = None if actor is None else self._trails.get(actor)
        if self.log.connection.dead is not None or (actor is not None and trail is None):
            return None
        clocks = (consumer._find_oldest(trail) for consumer in self.consumers if not consumer.closed)
        return min(filter(None, clocks), default=None)

    def _switch(self, actor: Actor) -> Trail:
        if actor not in self._trails:
            self._trails[actor] = Trail(actor)
        self._actor = actor
        self._trail = self._trails[actor]
        return self._trail

    def _add_share(self, trail: Trail, tracked: TrackedBatch) -> Share:
        """Create and return the current actor's share of a batch. The caller adds the share to the trail."""
        self.has_sends = True

        # Whenever the trail has doubled, remove the shares that no ack can need. A share stays if its batch is
        # unanswered, or has an unseen refusal and was sent after the oldest unsettled message was received.
        if len(trail.shares) >= trail.sweep_at:
            oldest = self.find_oldest() if any(batch.error for batch in trail.shares) else 0  # Only refusals need it.
            trail.shares = {
                batch: share
                for batch, share in trail.shares.items()
                if not batch.done or (batch.error is not None and share.clocks[-1] > oldest and share.is_open)
            }
            trail.sweep_at = 2 * len(trail.shares)

        tracked.shares.append(share := Share(tracked, self._actor, SENDER.get().number))
        return share


def open_tracker(connection: BaseConnection, identify: Callable[[], int]) -> SendTracker:
    """Return the connection's tracker, and create it if necessary. This needs no lock."""
    if connection.tracker is None:
        new_tracker = SendTracker(connection, identify)
        connection.tracker = connection.tracker or new_tracker  # Another thread may have been faster.
    tracker = connection.tracker
    assert isinstance(tracker, SendTracker)
    if not tracker.is_active:
        tracker.process.add(tracker)
    return tracker


def find_tracker(connection: BaseConnection) -> SendTracker | None:
    """Return the connection's tracker if it is active."""
    tracker = connection.tracker
    return tracker if isinstance(tracker, SendTracker) and tracker.is_active else None


def wait_for_lanes(connection: BaseConnection, deadline: Deadline | None = None) -> Steps[None]:
    """Let the waiting batches of all lanes leave, so that the caller's next request does not overtake them."""
    if (tracker := find_tracker(connection)) is not None and tracker.has_sends:
        with connection.lock:
            busy = [lane for lane in tracker.lanes.values() if lane.is_busy]
        for lane in busy:
            yield from lane.let_leave(deadline or Deadline(None))
