"""The consumer of a pool, which keeps each outcome until the broker has it, because it may have taken hours.

It differs from an ordinary consumer in three ways:

- Its settlements wait through an outage of any length.
- If the broker has no room for a settlement, the consumer holds it, renews its lease, and offers it again.
- If a lease has ended, the consumer reclaims it (`broker/commands/reclaim.py`). An outcome is given up only if its job
  has finished, or another consumer has had it.

A *settlement* reports the outcome of some jobs to the broker, for example with "complete" or "release". A *delivery* is
the jobs of one lease. Unless noted, the methods run with the connection's lock held.
"""

import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from ...client import Consumer, Message
from ...client.connection.base_connection import BaseConnection
from ...client.messages import at_exit
from ...client.messages.ack_batcher import Settlement
from ...client.messages.ack_sender import AckSender, reject_args
from ...client.messages.delivery import Delivery
from ...client.messages.prefetch import Prefetcher
from ...client.session.request import KeptRequest, Request
from ...client.session.session import NEVER_MS
from ...common.errors import (
    Closed,
    InvalidArgument,
    LeaseLost,
    PenstockError,
    QueueFull,
    SessionExpired,
    StorageFull,
    Timeout,
    TooLarge,
)
from ...common.units import size_text
from ...protocol.large_values import MISSING
from ...protocol.limits import ANSWER_BYTES
from ...protocol.runs import RunFields
from ..tasks.result_error import DID_RUN

log = logging.getLogger("penstock")

# A held settlement is offered again after RETRY_MS, plus 1 ms for each BYTES_PER_MS of its results.
RETRY_MS = 500
RETRY_MAX_MS = 5_000
BYTES_PER_MS = 10_000
LOG_MS = 60_000
TAKEN_AWAY = "the job was cancelled or has finished, or another consumer has had it since the lease ended"


def make_unstorable_error(error: PenstockError) -> dict[str, str]:
    """Return the final error of a job whose result the broker will never accept."""
    return {"type": error.code, "message": f"{DID_RUN}, but the broker refused its result: {error}"}


def _describe_settlement(queue: str, settlement: Settlement) -> str:
    """Name the job with the largest result in a settlement, and the size of that result."""
    offsets = [job_offset for first, count in settlement.ranges for job_offset in range(first, first + count)]
    suffix = f" and {len(offsets) - 1} more" if len(offsets) > 1 else ""
    if not settlement.bodies:
        return f"the outcome of job {queue}/{offsets[0]}{suffix}"
    size, offset = max(zip(map(len, settlement.bodies), offsets, strict=False))
    return f"the result of job {queue}/{offset} ({size_text(size)}){suffix}"


class KeepingSender(AckSender):
    """Sends settlements until the broker has accepted them, or never will."""

    REQUEST = KeptRequest

    def __init__(
        self, connection: BaseConnection, queue: str, group: str, lease_ms: int, on_lost: Callable[[int], None]
    ) -> None:
        super().__init__(connection, queue, group, lease_ms, on_lost)
        self.due_ms = NEVER_MS  # When the next postponed settlement is offered again.
        self.reclaims = True  # Whether the consumer asks to get a lease back after it has ended.
        self.gathers = False  # While this is true, settlements are sent only together with a pull.
        # The settlements that the broker has not confirmed. A settlement that was split is replaced by its halves.
        self.unconfirmed: dict[Settlement, Delivery] = {}
        self.refusals: dict[Settlement, PenstockError] = {}  # Why the broker has put off some of them.
        self._counts: Counter[Delivery] = Counter()  # The number of unconfirmed settlements of each delivery.
        self._postponed: list[Settlement] = []  # These settlements wait to be offered again.
        self._reclaiming: dict[Delivery, list[Settlement]] = {}  # These settlements wait for their lease.
        self._log_ms = 0  # The earliest time for the next warning about held results.
        self._is_abandoned = False  # Whether the pool has stopped waiting for the broker.
        connection.timers.append(self)

    def tick(self, now_ms: int) -> None:
        """Offer one held settlement again. Each acceptance makes the next one due."""
        if now_ms >= self.due_ms:
            self.due_ms = NEVER_MS
            if self._postponed:
                self._send(self._postponed.pop(0))

    def reclaim(self, delivery: Delivery) -> list[Settlement]:
        """Ask for a lease that may have ended, and return the list of the settlements that wait for the answer."""
        if delivery not in self._reclaiming:
            self._reclaiming[delivery] = []
            self._request_reclaim(delivery)
        return self._reclaiming.get(delivery, [])

    def abandon(self) -> int:
        """Stop waiting for the broker, and return the number of results that it has not confirmed."""
        count = sum(settlement.count for settlement in self.unconfirmed if settlement.op == "complete")
        at_exit.unfinished.discard(self)
        self._is_abandoned = True
        self._postponed.clear()
        self._reclaiming.clear()
        return count

    def _gather(
        self, op: str, delivery: Delivery, first: int, end: int, args: Mapping[str, Any], bodies: Sequence[bytes] | None
    ) -> list[Settlement]:
        settlements = super()._gather(op, delivery, first, end, args, bodies)
        for settlement in settlements:
            if settlement not in self.unconfirmed:
                self.unconfirmed[settlement] = delivery
                self._counts[delivery] += 1
        return settlements

    def _send(self, settlement: Settlement) -> None:
        """Send a settlement, keep it until its lease is reclaimed, or end it if its jobs have been taken away."""
        delivery = self.unconfirmed.get(settlement)
        # A settlement that is not tracked here is sent as in an ordinary consumer.
        if delivery is None:
            super()._send(settlement)
        elif delivery.lost_reason:
            self._end(settlement, LeaseLost(TAKEN_AWAY))
        elif delivery in self._reclaiming:
            self._reclaiming[delivery].append(settlement)
            self._schedule_offer(0)
        elif self.connection.session.id is None:  # The next session has to reclaim the lease first.
            self._postpone(settlement)
        elif "refused" in settlement.args:  # The task has refused the job's arguments, so the reply needs a check.
            on_reply = partial(self._on_refusal_reply, settlement)
            self.connection.ask(KeptRequest(settlement.op, settlement.request_args(), then=on_reply))
        else:
            super()._send(settlement)

    def _on_refusal_reply(self, settlement: Settlement, request: Request) -> None:
        if request.error is None and "dead" not in request.body:  # The broker has left the jobs to other pools.
            settlement.root.op = "release"
        self._on_reply(settlement, request.error)

    def _on_reply(self, settlement: Settlement, error: PenstockError | None) -> None:
        """Handle the broker's reply to a settlement. End the settlement, unless it can be sent again in some form."""
        if self._is_abandoned:
            return
        delivery = self.unconfirmed.get(settlement)
        # Nothing is left to try if the broker has accepted it, if it is untracked, or if its jobs or the connection are
        # gone.
        if error is None or delivery is None or delivery.lost_reason or self.connection.dead is not None:
            self._end(settlement, error)
        elif isinstance(error, (LeaseLost, SessionExpired)):
            # Get the lease back, and send the settlement again afterwards.
            if self.reclaims:
                self.reclaim(delivery).append(settlement)
            else:
                super()._on_reply(settlement, error)
        elif isinstance(error, (TooLarge, InvalidArgument)) and settlement.op == "complete":
            # The broker will never accept these results together. Try halves, or else make the jobs dead letters.
            if isinstance(error, TooLarge) and settlement.count > 1:
                self._split(settlement)
                return
            log.error("the broker refused %d results of %r: %s", settlement.count, delivery.queue, error)
            settlement.op = "reject"
            settlement.args = reject_args("", make_unstorable_error(error))
            settlement.bodies = None  # A rejection has no results.
            self._send(settlement)
        elif error.message.startswith(MISSING) and settlement.op == "complete":
            # The broker lacks a large value that a result refers to. Find that job by halving, and let it run again.
            if settlement.count > 1:
                self._split(settlement)
                return
            log.warning(
                "%s has to be computed again: %s", _describe_settlement(delivery.queue, settlement), error.message
            )
            settlement.op = "release"
            settlement.args = {}
            settlement.bodies = None
            self._send(settlement)
        elif error.retryable or isinstance(error, QueueFull):
            # The refusal is temporary. Offer the settlement again later, in halves, because a half may fit.
            if (now_ms := self.connection.now_ms()) >= self._log_ms:
                self._log_ms = now_ms + LOG_MS
                log.warning(
                    "the pool holds its results of %r, and leases no further jobs: the broker refused %s: %s",
                    delivery.queue,
                    _describe_settlement(delivery.queue, settlement),
                    error,
                )
            parts = self._replace_with_halves(settlement) if settlement.count > 1 else (settlement,)
            for part in parts:
                self.refusals[part] = error
                self._postpone(part)
        else:
            self._end(settlement, error)

    def _postpone(self, settlement: Settlement) -> None:
        self._postponed.append(settlement)
        self._schedule_offer(min(RETRY_MAX_MS, RETRY_MS + sum(map(len, settlement.bodies or ())) // BYTES_PER_MS))

    def _schedule_offer(self, delay_ms: int) -> None:
        if self._postponed:
            self.due_ms = min(self.due_ms, self.connection.now_ms() + delay_ms)
            self.connection.hurry(self.due_ms)

    def _request_reclaim(self, delivery: Delivery) -> None:
        jobs = [(first, count, attempt, failures) for first, count, attempt, _, failures in delivery.ranges]
        args = {"queue": delivery.queue, "lease": delivery.lease, "jobs": jobs, "lease_ms": self._lease_ms}
        self.connection.ask(
            KeptRequest("reclaim", args, then=lambda request: self._on_reclaim_reply(delivery, request))
        )

    def _on_reclaim_reply(self, delivery: Delivery, request: Request) -> None:
        """Handle the broker's reply to a request to get a lease back.

        Give up the jobs that the broker has not returned, and send the waiting settlements of the other jobs.
        """
        if self._is_abandoned:
            return
        if isinstance(request.error, SessionExpired):
            self._request_reclaim(delivery)
            return

        # The reply has the ranges of offsets that this consumer holds again, and the jobs that were cancelled.
        reclaimed = {
            offset for first, count in request.body.get("ranges", ()) for offset in range(first, first + count)
        }
        for lease, first, count in request.body.get("cancelled", ()):
            if lease == delivery.lease:
                delivery.consumer.cancel(delivery, first, count)
        if not reclaimed and not delivery.lost_reason:
            self._on_lost(delivery.lease)

        # The broker has taken the other jobs away. Mark them as settled, so that a new delivery of them is no longer a
        # duplicate. `settle` returns a true value if the job was still open.
        if reclaimed and delivery.unsettled_count:
            for index in range(len(delivery.settled)):
                if delivery.offset_of(index) not in reclaimed and delivery.settle(index, index + 1):
                    log.warning("job %s/%d is lost: %s", delivery.queue, delivery.offset_of(index), TAKEN_AWAY)
        if not delivery.unsettled_count and not delivery.lost_reason:
            delivery.consumer.drop(delivery)

        self._resume_settlements(delivery, reclaimed, request.error)

    def _resume_settlements(self, delivery: Delivery, reclaimed: set[int], error: PenstockError | None) -> None:
        """Send the waiting settlements of the jobs at the offsets `reclaimed`, and end the others as failed."""
        # Split a settlement until either all or none of its jobs have been reclaimed.
        settlements = self._reclaiming.pop(delivery, [])
        while settlements:
            settlement = settlements.pop()
            offsets = [offset for first, count in settlement.ranges for offset in range(first, first + count)]
            if reclaimed.issuperset(offsets):
                self._send(settlement)
            elif reclaimed.isdisjoint(offsets):
                self._end(settlement, error or LeaseLost(TAKEN_AWAY))
            else:
                settlements += self._replace_with_halves(settlement)

    def _split(self, settlement: Settlement) -> None:
        for half in self._replace_with_halves(settlement):
            self._send(half)

    def _replace_with_halves(self, settlement: Settlement) -> Sequence[Settlement]:
        halves = settlement.split_in_halves()
        delivery = self.unconfirmed.pop(settlement)
        self.refusals.pop(settlement, None)
        self.unconfirmed |= dict.fromkeys(halves, delivery)
        self._counts[delivery] += 1
        self._acks.requests_open += 1
        return halves

    def push_if_due(self) -> None:
        if self.gathers:
            return
        if self._postponed:  # Held settlements count as requests in flight, but must not delay the others.
            self.send_gathered()
        else:
            super().push_if_due()

    def _end(self, settlement: Settlement, error: PenstockError | None) -> None:
        """Finish a settlement that the broker has accepted, or that has failed for good with `error`.

        Forget its delivery if all its jobs are settled and confirmed, and schedule the next postponed settlement.
        """
        if (delivery := self.unconfirmed.pop(settlement, None)) is not None:
            self._counts[delivery] -= 1
            if not self._counts[delivery]:
                del self._counts[delivery]
                if not delivery.unsettled_count and not delivery.lost_reason:
                    delivery.consumer.drop(delivery)
        # If this settlement had been refused before, the broker may have room again, so offer the next one at once.
        was_refused = self.refusals.pop(settlement, None) is not None
        self._schedule_offer(0 if was_refused else RETRY_MS)
        super()._end(settlement, error)
        self.refused.clear()  # Each refusal has been logged, and a pool never flushes.

    def needs(self, delivery: Delivery) -> bool:
        return delivery in self._counts


class KeepingPrefetcher(Prefetcher):
    """Renews a lease until its settlements are confirmed, and reclaims it if it has ended."""

    _ack_sender: KeepingSender
    awaits_arrivals = True

    def lose(self, delivery: Delivery, reason: str) -> None:
        if self._ack_sender.reclaims:
            self._ack_sender.reclaim(delivery)
        else:
            super().lose(delivery, reason)

    def drop(self, delivery: Delivery) -> None:
        if not self._ack_sender.needs(delivery):
            super().drop(delivery)

    def give_up(self, lease: int) -> None:
        if lease in self.open:
            super().lose(self.open[lease], TAKEN_AWAY)

    def _on_renewed(self, request: Request) -> None:
        if not isinstance(request.error, (Closed, Timeout)):  # The pool reports an outage and its own exit once.
            super()._on_renewed(request)

    def _on_pulled(self, request: Request, credit: int, requested_ms: int) -> None:
        if (lease := request.body.get("lease")) is not None:
            self.give_up(lease)  # Only a broker with other data, such as a restored one, grants the same id again.
            if earlier_deliveries := self._find_earlier_deliveries(request.body):
                for delivery in earlier_deliveries:
                    self._ack_sender.reclaim(delivery)
                self._connection.ask(KeptRequest("release", {"lease": lease}))  # This returns any other jobs in it.
                request.body = {"lease": None}
        super()._on_pulled(request, credit, requested_ms)

    def _find_earlier_deliveries(self, body: Mapping[str, Any]) -> list[Delivery]:
        """Return the deliveries with jobs that have come again although the pool is running or holding them.

        `body` is the broker's reply to a pull.
        """
        redelivered = {
            offset
            for first, count, attempt, *_ in body["ranges"]
            if attempt > 1
            for offset in range(first, first + count)
        }
        if not redelivered or not self._ack_sender.reclaims:
            return []

        # Find the deliveries in which such a job has an outcome that the broker has not confirmed.
        deliveries = [
            delivery
            for settlement, delivery in self._ack_sender.unconfirmed.items()
            if settlement.op in ("complete", "reject")
            and any(not redelivered.isdisjoint(range(first, first + count)) for first, count in settlement.ranges)
        ]

        # Add the deliveries in which such a job is unfinished. `start` is the index of a range's first message.
        for delivery in self.open.values():
            for start, (first, count, *_) in zip(delivery.starts, delivery.ranges, strict=True):
                if any(
                    not delivery.settled[start + offset - first]
                    for offset in redelivered.intersection(range(first, first + count))
                ):
                    deliveries.append(delivery)

        # Offsets repeat between queues, so keep only the deliveries of the same queue that are not lost.
        return [delivery for delivery in deliveries if delivery.queue == body["queue"] and not delivery.lost_reason]


class PoolConsumer(Consumer):
    """The methods of this class may be called from any thread."""

    _SENDER = KeepingSender
    _PREFETCHER = KeepingPrefetcher
    _ack_sender: KeepingSender
    _prefetcher: KeepingPrefetcher
    _keeps_stubs = True  # The workers download large bodies.
    inline_max = 0  # A larger body arrives as a stub.

    def _source_args(self) -> dict[str, Any]:
        return super()._source_args() | {"inline_max": self.inline_max, "bytes": ANSWER_BYTES}

    @property
    def has_undelivered(self) -> bool:
        """Whether the broker has yet to confirm the outcome of a job."""
        with self._lock:
            return any(settlement.op != "release" for settlement in self._ack_sender.unconfirmed)

    def interrupt(self) -> None:
        """End the current `receive` call, or else the next one, as if its time were over."""
        with self._lock:
            self._prefetcher.is_cut = True
            self._connection.notify()

    def gather(self, may_wait: bool) -> None:
        """Let settlements wait for the next pull, or send them as usual again."""
        with self._lock:
            self._ack_sender.gathers = may_wait
            self._ack_sender.push_if_due()

    def refuse(self, message: Message, op: str, args: Mapping[str, Any]) -> Settlement:
        """Settle a refused job, and return the settlement. Its `op` becomes "release" if the job is handed on."""
        settlement = self._settle(op, [message], args)._settlements[0]
        assert isinstance(settlement, Settlement)
        return settlement

    def report_start(self, delivery: Delivery, runs: Sequence[RunFields]) -> None:
        """Tell the broker that the jobs of these runs have started. After a refusal, they still show as leased."""
        self._check_open()
        with self._lock:
            if not delivery.lost_reason:
                self._connection.ask(KeptRequest("job_start", {"lease": delivery.lease, "runs": runs}))

    def cancel_before(self, index: int, queue: str, first: int, count: int) -> None:
        """Cancel jobs that were leased before the log entry `index`. A later lease may be from a new queue."""
        with self._lock:
            for delivery in [*self._prefetcher.open.values()]:
                if delivery.queue == queue and delivery.lease < index:
                    self.cancel(delivery, first, count)

    def find_full_queues(self, queues: Sequence[str]) -> set[str]:
        """Return the queues for whose results the broker has no room at present."""
        with self._lock:
            refusals = self._ack_sender.refusals
            if any(isinstance(error, StorageFull) for error in refusals.values()):
                return {*queues}
            return {self._ack_sender.unconfirmed[settlement].queue for settlement in refusals}

    def wait(self, timeout_s: float) -> None:
        """Wait until the broker has confirmed all settlements, or the timeout has passed."""
        if self._connection.dead is None:
            self.settle_until(lambda: self._ack_sender.is_answered, timeout_s)

    def leave(self) -> int:
        """Close the consumer without waiting, and return the number of undelivered results."""
        self.retire()
        with self._lock:
            return self._ack_sender.abandon()

    def _lose_lease(self, lease: int) -> None:
        self._prefetcher.give_up(lease)
