"""Looks after the messages that an application has received and does not settle (decision 63)."""

from __future__ import annotations

import logging
from typing import Any, Final

from ...common import errors
from ..connection.steps import Steps, Wait
from ..session.request import Request
from .ack_sender import nack_args
from .delivery import Delivery
from .prefetch import Prefetcher
from .refusals import WARN_MS

# These errors, and Penstock's retryable errors, say nothing about the message in hand.
BLAMELESS: Final = (
    errors.NotFound, errors.PermissionDenied, errors.Unauthenticated, errors.LeaseLost, errors.SessionExpired,
    errors.InternalError, errors.Interrupted, BrokenPipeError,
)  # fmt: skip
EXPIRY_CHECKS, EXPIRY_S = 20, 0.05

Place = tuple[Delivery, int]

log = logging.getLogger("penstock")


def may_be_fault_of_message(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(may_be_fault_of_message, error.exceptions))
    is_temporary = isinstance(error, errors.PenstockError) and error.retryable
    return isinstance(error, Exception) and not is_temporary and not isinstance(error, BLAMELESS)


class UnsettledMessages:
    """Fails a consumer's messages in hand after an exception, and warns about messages that hold it up."""

    def __init__(self, consumer: Any, lease_ms: int) -> None:
        self._consumer = consumer
        self._prefetcher: Prefetcher = consumer._prefetcher
        self._patience_ms = lease_ms
        self._passed_ms: dict[Place, int] = {}  # Since when each message has been passed over.
        self._warned: set[Place] = set()
        self._taken = self._stall_warn_ms = 0

    def fail(self, error: BaseException) -> Steps[None]:
        """Fail the one message in hand. For several, end their leases, so that the broker looks for the culprit."""
        connection, sender = self._consumer._connection, self._consumer._ack_sender
        with connection.lock:
            places = self._find()
            if len(places) == 1:
                ((delivery, index),) = places
                sender.settle("nack", (delivery, index, index + 1), nack_args(None, error), None)
            sender.send_open()
        if len(places) > 1 and connection.stands:
            log.warning(
                "any of %d messages of %r may have caused the exception: they are delivered again, and one at a time "
                "if it recurs, so that only the culprit fails",
                len(places),
                self._consumer.queue,
            )
            leases = sorted({delivery.lease for delivery, _ in places})
            for _ in range(EXPIRY_CHECKS):  # Closing the client before the leases have ended would just release them.
                if len((yield Request("extend", {"leases": leases, "lease_ms": 1})).body["lost"]) == len(leases):
                    break
                yield Wait(lambda: False, EXPIRY_S)

    def review(self, now_ms: int) -> None:
        """Log the warnings that are due. Runs at each renewal of the leases, with the connection's lock held."""
        self._warn_if_stalled(now_ms)
        if self._prefetcher._renew:
            self._warn_if_passed_over(now_ms)

    def _find(self) -> list[Place]:
        deliveries = (each for each in self._prefetcher.open.values() if each.left)
        return [(each, index) for each in deliveries for index in range(each.taken) if not each.settled[index]]

    def _is_passed_over(self, place: Place) -> bool:
        """Return whether the message's receiver has asked for further messages, or has ended while others ask."""
        _, clock, trail, _ = place[0].take_of(place[1])
        return (trail.asked_at if trail.actor() else self._prefetcher.asked_at) > clock

    def _warn_if_passed_over(self, now_ms: int) -> None:
        before = self._passed_ms
        self._passed_ms = {each: before.get(each, now_ms) for each in filter(self._is_passed_over, self._find())}
        for delivery, index in self._warned - self._passed_ms.keys():
            self._warned.remove((delivery, index))
            if delivery.settled[index]:  # This program really works that long on a message, as a thread pool may.
                self._patience_ms = max(self._patience_ms, 2 * (now_ms - before[delivery, index]))
        late = [it for it, ms in self._passed_ms.items() if now_ms - ms >= self._patience_ms and it not in self._warned]
        if late:
            self._warned.update(late)
            delivery, index = late[0]
            log.warning(
                "the program has gone on for a whole lease without settling message %s/%d%s, which stays leased and is "
                "not delivered again: unless it is still being processed, call its ack, nack or release, also after "
                "an exception or a failed transaction",
                delivery.queue,
                delivery.offset_of(index),
                f" (and {len(late) - 1} more)" if len(late) > 1 else "",
            )

    def _warn_if_stalled(self, now_ms: int) -> None:
        is_stalled, self._taken = self._taken == self._prefetcher._taken, self._prefetcher._taken
        if not (is_stalled and self._prefetcher.pulling and now_ms >= self._stall_warn_ms):
            return
        if self._consumer._held.count_kept():
            self._stall_warn_ms = now_ms + WARN_MS
            log.warning(
                "the consumer of %r gets no messages while %d acks wait for sends whose receipts the program keeps: "
                "their messages stay leased, and count towards the limits max_leased and leased_max; wait for the "
                "receipts or flush the producer more often",
                self._consumer.queue,
                self._consumer._held.count,
            )
