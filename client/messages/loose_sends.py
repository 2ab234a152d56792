"""Lets an ack wait for the sends of other threads, tasks and clients of its process (decision 63).

A send is *loose* if its thread or task does not receive messages. Nothing tells the output of a thread pool from the
sends of an unrelated thread, so an ack waits for all loose sends since its receive. A thread or task that settles a
message *claims* its own sends since that receive, and other acks stop waiting for them.

Each client has its own lock, and no code here takes the lock of another client. An ack only reads the other client's
batches, and polls them. Whatever needs that client's lock goes through its `SendLog.post`.
"""

import os
from collections import deque
from collections.abc import Callable, Container, Iterator
from itertools import count
from typing import Final, Protocol
from weakref import WeakSet, ref

from ...common.errors import PenstockError, Timeout, is_duplicate
from ..connection.alarm import Alarm
from ..connection.base_connection import BaseConnection
from .batch import Actor, Refusal, Share
from .blame import MISSING_MS, OUTAGES, never_fits
from .refusals import REFUSAL_GRACE_MS

WATCH_MS: Final = 10  # How often a client with unanswered sends looks for what other clients have posted.
SWEEP_MIN: Final = 16


class Tracker(Protocol):
    """The interface that this module needs from a `SendTracker`."""

    is_active: bool
    log: SendLog

    @property
    def is_receiving(self) -> bool: ...

    @property
    def has_stopping_consumer(self) -> bool: ...

    @property
    def has_redelivery(self) -> bool: ...

    def find_local_oldest(self, actor: Actor | None) -> int | None: ...


class ProcessSends:
    """The trackers of all clients of one process."""

    def __init__(self) -> None:
        self.tick = count(1).__next__  # Advances the logical clock that all clients share, and returns its time.
        self.trackers: WeakSet[Tracker] = WeakSet()
        self.only_receiver: int | None = None  # The `id` of the tracker with consumers, unless there are several.
        self.logged_at = 0  # The clock of the latest send in any `SendLog`.
        self._receivers: WeakSet[Tracker] = WeakSet()

    def add(self, tracker: Tracker) -> None:
        """Add a client's tracker. It tracks sends once the process has a consumer."""
        self.trackers.add(tracker)
        if any(receiver.is_receiving for receiver in self._receivers):
            tracker.is_active = True

    def add_receiver(self, tracker: Tracker) -> None:
        """Note that a client has a new consumer, whose acks may depend on the sends of any client."""
        self._receivers.add(tracker)
        self.only_receiver = id(tracker)
        if any(receiver is not tracker and receiver.is_receiving for receiver in self._receivers):
            self.only_receiver = None
        for member in self.trackers:
            member.is_active = True

    def find_oldest(self, actor: Actor | None = None) -> int:
        """Return the clock of the oldest receive, by this actor or any, whose message is still in hand."""
        now = self.tick()
        return min(filter(None, (receiver.find_local_oldest(actor) for receiver in self._receivers)), default=now)

    def find_shares(self, since: int) -> Iterator[tuple[SendLog, Share]]:
        """Yield the logged shares that have a send after the clock `since`, and are unanswered or refused."""
        for tracker in self.trackers:
            for share in tracker.log.find_shares(since):
                yield tracker.log, share

    def find_outputs(self, own_log: SendLog, since: int, actors: Container[ref[Actor]]) -> LooseOutputs | None:
        """Return the logged sends that an ack has to wait for. Leave out what `actors` have in `own_log`."""
        loose = LooseOutputs(own_log.connection, since, self.tick(), actors)
        for log, share in self.find_shares(since):
            if log is not own_log or share.actor not in actors:
                loose.add(log, share)
        return loose if loose.shares else None

    def claim(self, actor: Actor, since: int) -> None:
        """Note that an actor settles a message, so that its sends since that receive are no longer loose."""
        until = self.tick()
        for _, share in self.find_shares(since):
            if share.actor() is actor:
                share.claimed.update(share.between(since, until))


processes: dict[int, ProcessSends] = {}  # By process id, because forked and simulated processes inherit this module.


def find_process() -> ProcessSends:
    pid = os.getpid()
    return processes.get(pid) or processes.setdefault(pid, ProcessSends())


class SendLog:
    """The shares of one client that the acks of other threads, tasks or clients may have to wait for.

    Any thread may call `find_shares` and `post`. The other methods need the connection's lock.
    """

    def __init__(self, connection: BaseConnection, process: ProcessSends) -> None:
        self.connection = connection
        self.watched_ms = 0  # When the client last showed that it handles replies and posts.
        # The sends that wait for their answer and raise a refusal, as (queue, whether the sender receives messages).
        self.confirmed: set[tuple[str, bool]] = set()
        self._process = process
        self._shares: list[Share] = []  # In the order of the sends. Only appended to or replaced, for other threads.
        self._sweep_at = SWEEP_MIN
        self._posts: deque[tuple[Callable[[Share], None], Share]] = deque()
        self._alarm = Alarm(connection, self._watch)

    def add(self, share: Share, is_watched: bool) -> None:
        """Record the latest send of a share. `is_watched` says that another client may come to wait for it."""
        if not self._shares or self._shares[-1] is not share:
            if len(self._shares) >= self._sweep_at:
                self._sweep()
            self._shares.append(share)
        clock = share.clocks[-1]
        if clock > self._process.logged_at:  # Another thread could run during a call of `max`.
            self._process.logged_at = clock
        if is_watched and not self._alarm.is_set:
            self.watched_ms = self.connection.now_ms()
            self._alarm.set(WATCH_MS)

    def discard(self, share: Share) -> None:
        """Hide a share from later acks."""
        self._shares = [other for other in self._shares if other is not share]

    def find_shares(self, since: int) -> dict[Share, None]:
        shares: dict[Share, None] = {}
        for share in reversed(self._shares):
            if share.clocks[-1] < since:
                break
            batch = share.tracked.batch
            if not batch.done or share.tracked.parts:
                shares[share] = None
        return shares

    def post(self, action: Callable[[Share], None], share: Share, caller: BaseConnection) -> None:
        """Call `action(share)` with this client's lock: at once if the caller holds it, and otherwise soon."""
        if caller is self.connection:
            action(share)
        else:
            self._posts.append((action, share))

    def _watch(self) -> None:
        self.watched_ms = self.connection.now_ms()
        while self._posts:
            action, share = self._posts.popleft()
            action(share)

        # An ack may still ask for the spare messages of a batch that a taken id has refused.
        self._sweep()
        if any(not share.tracked.batch.done or share.tracked.spare for share in self._shares):
            self._alarm.set(WATCH_MS + len(self._shares) // 20)

    def _sweep(self) -> None:
        """Remove the shares that no ack can need, and all but the last entry of each other share."""
        latest_first = [share for share in dict.fromkeys(reversed(self._shares)) if share.is_open]
        oldest = self._process.find_oldest() if any(share.tracked.batch.done for share in latest_first) else 0
        self._shares = [
            share
            for share in reversed(latest_first)
            if not share.tracked.batch.done
            or share.clocks[-1] > oldest
            or (share.tracked.spare and share.tracked.is_owed)
        ]
        self._sweep_at = 2 * len(self._shares) + SWEEP_MIN


class LooseOutputs:
    """The logged sends between a receive and its ack, which belongs to `connection`.

    The sends of `actors`, who have received or acked the message, are certainly its outputs. After `poll` has returned
    true, `error` says why the ack must not be sent, or is None.
    """

    def __init__(self, connection: BaseConnection, since: int, until: int, actors: Container[ref[Actor]]) -> None:
        self.error: PenstockError | None = None
        self.patience_ms = MISSING_MS + 2 * REFUSAL_GRACE_MS  # Usually, the lane gives up before this time.
        self.is_final = False
        self.shares: list[tuple[SendLog, Share]] = []
        self._connection = connection
        self._since = since
        self._until = until
        self._actors = actors
        self._refused_ms: int | None = None  # When a refusal was first found that its sender does not know of.

    def add(self, log: SendLog, share: Share) -> None:
        """Wait for a share, if it is loose or belongs to one of the `actors`."""
        if (share.is_of_receiver and share.actor not in self._actors) or not self._find_indexes(share):
            return
        self.shares.append((log, share))
        tracked = share.tracked
        if share.actor in self._actors:
            if not tracked.has_own_ack and share.is_open:
                tracked.is_owed = tracked.has_own_ack = True
                log.post(Share.make_owed, share, self._connection)
        elif not tracked.is_owed:
            tracked.is_owed = True
            log.post(Share.end_linger, share, self._connection)

    @property
    def is_stored(self) -> bool:
        """Whether all batches were accepted as a whole, which is the usual end of the wait."""
        return all(share.tracked.batch.done and not share.tracked.parts for _, share in self.shares)

    def may_blame(self, is_redelivered: bool) -> bool:
        """Return whether the refusal may count against the received message.

        That needs a message that came back, and an output that can never be stored. A program that exits with each
        such error never gets to the sends that raise it, so releases alone would repeat the message forever.
        """
        return is_redelivered and self.error is not None and never_fits(self.error)

    def hasten(self) -> None:
        """Wait only briefly for refused sends from now on, because the consumer or the program is ending."""
        self.is_final = True
        self.patience_ms = REFUSAL_GRACE_MS

    def poll(self, queues: Container[str]) -> bool:
        """Return whether the wait is over. `queues` are the queues that the acking consumer reads."""
        now_ms = self._connection.now_ms()
        while self.shares and self.error is None:
            log, share = self.shares[-1]
            if not self._poll_share(log, share, queues, now_ms):
                return False
            self.shares.pop()
            self._refused_ms = None
        return True

    def _find_indexes(self, share: Share) -> list[int]:
        indexes = share.between(self._since, self._until)
        if share.claimed and share.actor not in self._actors:
            return [index for index in indexes if index not in share.claimed]
        return indexes

    def _poll_share(self, log: SendLog, share: Share, queues: Container[str], now_ms: int) -> bool:
        tracked = share.tracked
        if tracked.batch.done and not tracked.parts:
            return True
        if not (indexes := self._find_indexes(share)):
            return True
        if not (tracked.batch.done or (tracked.parts and tracked.find_part(indexes[-1]))):
            return self._poll_unanswered(log, share, queues, now_ms)

        unseen = [refusal for refusal in share.find_refusals(indexes) if _is_unseen_loss(refusal)]
        if share.tracked is not tracked:  # The other client has just sent the spare messages.
            return False
        if not unseen:
            return True

        # Give the sender the time to look at the refusal or to claim the send. Unwatched spare messages go at once.
        if self._refused_ms is None:
            self._refused_ms = now_ms
        waited_ms = now_ms - self._refused_ms
        kind = tracked.lane.queue, share.is_of_receiver
        is_awaited = tracked.is_asked and kind not in log.confirmed  # A send that confirms itself raises no taken id.
        is_watched = is_awaited or any(receipt() is not None for receipt in [*tracked.receipts])
        if waited_ms < REFUSAL_GRACE_MS and (is_watched or tracked.spare is None):
            return False
        if tracked.spare is not None and waited_ms < REFUSAL_GRACE_MS + self.patience_ms:
            log.post(Share.make_owed, share, self._connection)
            return False

        refusal = unseen[0]
        may_recur = refusal.blames_input or not (share.is_of_receiver or isinstance(refusal.error, OUTAGES))
        if may_recur:
            log.confirmed.add(kind)
        self._fail(refusal.error)
        return True

    def _poll_unanswered(self, log: SendLog, share: Share, queues: Container[str], now_ms: int) -> bool:
        lane = share.tracked.lane
        is_local = log.connection is self._connection
        is_own = share.actor in self._actors
        if lane.is_full and lane.queue in queues and _has_same_broker(log.connection, self._connection):
            return True  # The ack goes ahead, because only acks can make room.

        stall = lane.stall
        if stall is not None and now_ms - stall.since_ms >= self.patience_ms and (self.is_final or not is_own):
            if not self.is_final:
                log.confirmed.add((lane.queue, share.is_of_receiver))
            self._fail(stall.error)
        elif not is_local and now_ms - log.watched_ms >= self.patience_ms:
            self._fail(
                Timeout(
                    f"another client of this process has stopped sending its messages for {lane.queue!r}",
                    "close its producer before you end or block its event loop",
                )
            )
        return self.error is not None

    def _fail(self, cause: PenstockError) -> None:
        self.error = type(cause)(cause.message, cause.hint)
        self.error.retryable = cause.retryable
        self.error._blames_input = False  # The send may have been made for another message, or for none.


def _is_unseen_loss(refusal: Refusal) -> bool:
    """Return whether a refusal has dropped a message without its sender's knowledge. A single taken id drops none."""
    tracked = refusal.share.tracked
    has_dropped_others = tracked.is_atomic and tracked.cursor > 1  # `cursor` counts the answered messages.
    return not refusal.is_reported and (has_dropped_others or not is_duplicate(refusal.error))


def _has_same_broker(first: BaseConnection, second: BaseConnection) -> bool:
    return first is second or not set(first._endpoints).isdisjoint(second._endpoints)
