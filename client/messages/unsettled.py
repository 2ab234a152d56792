"""Looks after the messages that an application has received and does not settle (decision 63).

To *settle* a message is to ack, nack or release it. A *completion* acks a message and sends its output messages in one
request, which the broker may refuse.
"""

import logging
from weakref import WeakValueDictionary

from ...common.errors import PenstockError
from ..connection.alarm import Alarm
from ..connection.steps import Steps, Wait
from ..session.request import Request
from .ack_batcher import Settlement
from .ack_sender import nack_args
from .blame import MISSING_MS, may_be_fault_of_message, never_fits
from .delivery import Delivery
from .held_acks import UNWATCHED_MS, HeldAcks
from .refusals import REFUSAL_GRACE_MS, WARN_INTERVAL_MS

EXPIRY_CHECKS = 20
EXPIRY_S = 0.05
SKIPPED = "the consumer went on without settling the message"  # The reason that is recorded with the failure.

MessageRef = tuple[Delivery, int]  # A delivery, and the index of a message in it.

log = logging.getLogger("penstock")


class UnsettledMessages:
    """Settles messages that were skipped, raised an exception or had a refused `complete`, and warns about others."""

    def __init__(self, held_acks: HeldAcks, lease_ms: int) -> None:
        self.receipts: WeakValueDictionary[MessageRef, object] = WeakValueDictionary()  # Of `complete` with outputs.
        self._held_acks = held_acks
        self._prefetcher = held_acks.prefetcher
        self._sender = held_acks.sender
        self._connection = held_acks.connection
        self._warn_after_ms = self._lease_ms = lease_ms
        self._refused: dict[MessageRef, tuple[Settlement, int]] = {}  # The refused completions, and their times.
        # When each error about a missing queue or right first and last occurred, by the error's message.
        self._missing_ms: dict[str, tuple[int, int]] = {}
        self._alarm = Alarm(held_acks.connection, self.settle_refused)
        self._passed_ms: dict[MessageRef, int] = {}  # Since when each message has been passed over.
        self._warned: set[MessageRef] = set()  # The passed-over messages that a warning has covered.
        # How many messages the application had taken at the last `review`, and when a stall may be logged again.
        self._taken_at_review = self._stall_warn_ms = 0

    def is_in_hand(self, message_ref: MessageRef) -> bool:
        """Return whether it is up to the application to settle a message."""
        delivery, index = message_ref
        return not delivery.settled[index] and (
            message_ref not in self._refused or self._refused[message_ref][0].error_seen
        )

    def on_refused(self, message_ref: MessageRef, completion: Settlement) -> None:
        self._refused[message_ref] = completion, self._connection.now_ms()
        self._alarm.set(UNWATCHED_MS)

    def settle_refused(self, is_closing: bool = False) -> None:
        """Give back or fail the messages whose outputs were refused, unless a receipt has reported that.

        The application first gets a grace period in which it may settle the message itself. That is a whole lease if it
        keeps the receipt or has got the refusal from `flush`. With `is_closing`, there is no grace period.
        """
        now_ms = self._connection.now_ms()
        for message_ref, (completion, refused_ms) in [*self._refused.items()]:
            delivery, index = message_ref
            error = completion.error
            # There is nothing to do if the application has seen the error, or has settled the message.
            if error is None or completion.error_seen or delivery.settled[index]:
                del self._refused[message_ref]
                continue

            # Give the application time to react, and check again later.
            remaining_ms = refused_ms + self._choose_grace_ms(message_ref, completion, error) - now_ms
            if remaining_ms > 0 and not is_closing:
                self._alarm.set(min(max(remaining_ms, UNWATCHED_MS), REFUSAL_GRACE_MS))
                continue

            # Fail the message if another attempt cannot succeed, and otherwise return it to its queue.
            if self._is_permanent(error, now_ms):
                self._sender.settle("nack", (delivery, index, index + 1), nack_args(None, error), None)
            else:
                self._release(message_ref, completion, is_closing)
            if not delivery.unsettled_count:
                self._prefetcher.drop(delivery)  # The lease need not be renewed any more.
            del self._refused[message_ref]

        self._sender.push_if_due()

    def _choose_grace_ms(self, message_ref: MessageRef, completion: Settlement, error: PenstockError) -> int:
        """Return how long after a refusal the program may still settle the message itself."""
        is_watched = message_ref in self.receipts or completion not in self._sender.refused
        if is_watched:
            return self._lease_ms
        return UNWATCHED_MS if never_fits(error) else REFUSAL_GRACE_MS

    def _release(self, message_ref: MessageRef, completion: Settlement, is_closing: bool) -> None:
        """Give a message back to its queue, unless the consumer is closing during an outage."""
        if is_closing and not self._connection.stands:
            return

        delivery, index = message_ref
        self._sender.settle("release", (delivery, index, index + 1), {}, None)
        if not is_closing:  # The message will be tried again, so `flush` has no loss to report.
            self._sender.refused.pop(completion, None)

    def _is_permanent(self, error: PenstockError, now_ms: int) -> bool:
        """Return whether a refusal would recur: the output can never fit, or the error has lasted for `MISSING_MS`."""
        if never_fits(error) or not may_be_fault_of_message(error, ()):
            return never_fits(error)

        forgotten_ms = now_ms - MISSING_MS - self._lease_ms
        self._missing_ms = {text: times for text, times in self._missing_ms.items() if times[1] > forgotten_ms}
        first_ms, _ = self._missing_ms.get(error.message, (now_ms, now_ms))
        self._missing_ms[error.message] = first_ms, now_ms
        return now_ms - first_ms >= MISSING_MS

    def fail(self, error: BaseException | None) -> Steps[None]:
        """Fail the one message that may have caused an exception, when the consumer is closed.

        If several messages are under suspicion, end their leases, so that the broker looks for the culprit.
        """
        connection = self._connection
        sender = self._sender
        sources = self._held_acks.consumer.queues
        with connection.lock:
            # Find the messages that may have caused the error. `of_any` asks whether any received message may be at
            # fault.
            candidates = (
                self._find_unsettled()
                if error is not None and may_be_fault_of_message(error, sources, of_any=True)
                else []
            )
            # If there is only one candidate, and no held ack is already a suspect, its lease need not be ended. Fail
            # the message, unless the error is known not to be the current message's fault.
            if error is not None and len(candidates) == 1 and not self._held_acks.suspects:
                delivery, index = candidates.pop()
                if may_be_fault_of_message(error, sources):
                    sender.settle("nack", (delivery, index, index + 1), nack_args(None, error), None)
            sender.send_gathered()
            # The remaining candidates and the suspects get their leases ended.
            leases = sorted(
                {delivery.lease for delivery, _ in candidates} | {suspect.lease for suspect in self._held_acks.suspects}
            )

        if len(candidates) > 1 and connection.stands:
            log.warning(
                "any of %d messages of %r may have caused the exception: they are delivered again, and one at a time "
                "if it recurs, so that only the culprit fails",
                len(candidates),
                self._held_acks.consumer.queue,
            )

        # End the leases by shortening them to 1 ms, and poll until the broker reports all of them as lost.
        if leases and connection.stands:
            for _ in range(EXPIRY_CHECKS):  # Closing the client before the leases have ended would just release them.
                reply = yield Request("extend", {"leases": leases, "lease_ms": 1})
                if len(reply.body["lost"]) == len(leases):
                    break
                yield Wait(lambda: False, EXPIRY_S)

    def review(self, now_ms: int) -> None:
        """Fail skipped messages, and log warnings. Runs at each renewal of the leases, with the connection's lock."""
        self._warn_if_stalled(now_ms)
        if self._prefetcher._renew:
            self._fail_skipped(now_ms)
            self._warn_if_passed_over(now_ms)

    def _find_unsettled(self) -> list[MessageRef]:
        deliveries = (delivery for delivery in self._prefetcher.open.values() if delivery.unsettled_count)
        return [
            (delivery, index)
            for delivery in deliveries
            for index in range(delivery.taken_count)
            if not delivery.settled[index]
        ]

    def _is_passed_over(self, message_ref: MessageRef) -> bool:
        """Return whether the message's receiver has asked for further messages, or has ended while others ask."""
        _, clock, trail, _ = message_ref[0].take_of(message_ref[1])
        return (trail.asked_at if trail.actor() else self._prefetcher.asked_at) > clock

    def _fail_skipped(self, now_ms: int) -> None:
        """Fail the messages that have been passed over for a whole lease, and that the program no longer has."""
        overdue = [
            (delivery, index)
            for (delivery, index), since_ms in self._passed_ms.items()
            if now_ms - since_ms >= self._lease_ms and not delivery.settled[index] and not delivery.lost_reason
        ]
        if not overdue:
            return
        from .references import find_unreachable  # Most programs never need this module.

        skipped = find_unreachable([message_ref for message_ref in overdue if message_ref not in self._refused])
        for delivery, index in skipped:
            self._sender.settle("nack", (delivery, index, index + 1), nack_args(None, SKIPPED), None)
            self._warned.discard((delivery, index))
            if not delivery.unsettled_count:
                self._prefetcher.drop(delivery)  # The lease need not be renewed any more.

        if skipped:
            self._sender.send_gathered()
            delivery, index = skipped[0]
            log.warning(
                "the program has dropped message %s/%d%s without settling it, so it counts as failed and is delivered "
                "again: call its ack, nack or release, also after an exception or a failed transaction",
                delivery.queue,
                delivery.offset_of(index),
                f" (and {len(skipped) - 1} more)" if len(skipped) > 1 else "",
            )

    def _warn_if_passed_over(self, now_ms: int) -> None:
        """Warn about the messages that have been passed over for too long.

        A message is *passed over* if the application has asked for further messages without settling it.
        """
        # Find the messages that are passed over now. Each keeps the time at which that was first noticed.
        previous_ms = self._passed_ms
        self._passed_ms = {
            message_ref: previous_ms.get(message_ref, now_ms)
            for message_ref in filter(self._is_passed_over, self._find_unsettled())
        }
        # Forget the warned messages that are no longer passed over. If one was settled after all, warn later next time.
        for delivery, index in self._warned - self._passed_ms.keys():
            self._warned.remove((delivery, index))
            if delivery.settled[index]:  # This program really works that long on a message, as a thread pool may.
                self._warn_after_ms = max(self._warn_after_ms, 2 * (now_ms - previous_ms[delivery, index]))

        # Warn once about each message that has been passed over for `_warn_after_ms`.
        overdue = [
            message_ref
            for message_ref, since_ms in self._passed_ms.items()
            if now_ms - since_ms >= self._warn_after_ms and message_ref not in self._warned
        ]
        if overdue:
            self._warned.update(overdue)
            delivery, index = overdue[0]
            log.warning(
                "the program has gone on for a whole lease without settling message %s/%d%s, which stays leased as "
                "long as the program keeps it: unless it is still being processed, call its ack, nack or release, also "
                "after an exception or a failed transaction",
                delivery.queue,
                delivery.offset_of(index),
                f" (and {len(overdue) - 1} more)" if len(overdue) > 1 else "",
            )

    def _warn_if_stalled(self, now_ms: int) -> None:
        """Warn if the consumer has got no message since the last `review` while acks are waiting for sends."""
        is_stalled = self._taken_at_review == self._prefetcher._taken_count
        self._taken_at_review = self._prefetcher._taken_count
        if not (is_stalled and self._prefetcher.pulling and now_ms >= self._stall_warn_ms):
            return
        if self._held_acks.count_with_receipts():
            self._stall_warn_ms = now_ms + WARN_INTERVAL_MS
            log.warning(
                "the consumer of %r gets no messages while %d acks wait for sends whose receipts the program keeps: "
                "their messages stay leased, and count towards the limits max_leased and leased_max; wait for the "
                "receipts or flush the producer more often",
                self._held_acks.consumer.queue,
                self._held_acks.count,
            )
