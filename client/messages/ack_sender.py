"""Sends one consumer's settlements (ack, nack, complete and so on), and handles the broker's replies.

`BaseConsumer` calls `settle` for a run of messages, `AckBatcher` decides when to send, and `_on_reply` gets the reply.
The broker refuses a whole request if even one of its messages is not leased any more. After LeaseLost:

1. `_probe` tries to extend the lease. If that fails, the lease is gone, and the whole settlement has failed.
2. If the lease still exists, some messages were removed from it, such as cancelled jobs. `_split` repeats the request
   in halves until only those messages fail.

A refusal is reported once: by the receipt, or by the next `flush` if the receipt was not checked. All methods must be
called with the connection's lock held.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ...common.errors import (
    AlreadyExists,
    InvalidArgument,
    LeaseLost,
    PenstockError,
    SessionExpired,
    is_duplicate,
    shown,
)
from ...common.library_values import to_built_in
from ...common.units import Duration, duration_ms, duration_text
from ...protocol import wire
from ...protocol.limits import DELAY_MAX_MS, REASON_MAX
from ..connection.base_connection import BaseConnection
from ..session.request import Request
from ..types.checks import read_bodies
from ..types.job_errors import pack_error, reason_of
from . import at_exit
from .ack_batcher import GATHER_BYTES, AckBatcher, Range, Settlement
from .delivery import Delivery, lost_hint
from .message import BaseMessage
from .refusals import REFUSAL_GRACE_MS

if TYPE_CHECKING:
    from ..tracing import Tracing

log = logging.getLogger("penstock")


def check_outputs(outputs: Mapping[str, Iterable[bytes]]) -> dict[str, list[bytes]]:
    """Validate the `outputs` of `complete`, and return them as lists of bytes by queue."""
    if not isinstance(outputs, Mapping) or not all(isinstance(queue, str) for queue in outputs):
        raise InvalidArgument(f"outputs is {shown(outputs)}", 'give a dictionary of bodies, as {"queue": [b"body"]}')
    return {queue: [*read_bodies(bodies, f"outputs[{queue!r}]")] for queue, bodies in outputs.items()}


def check_delay_ms(duration: Duration, name: str) -> int:
    """Return a duration in milliseconds, or raise InvalidArgument now, since nobody may look at the broker's reply."""
    if (ms := duration_ms(duration, name)) > DELAY_MAX_MS:
        raise InvalidArgument(f"{name} is {shown(duration)}", f"give at most {duration_text(DELAY_MAX_MS)}")
    return ms


def _delay_args(delay: Duration | None) -> dict[str, Any]:
    return {} if delay is None else {"delay_ms": check_delay_ms(delay, "delay")}


def check_text(text: object, name: str, size: int | None = REASON_MAX) -> str:
    """Return `text` as valid Unicode of at most `size` characters. Raises InvalidArgument if it is not a string."""
    text = to_built_in(text)
    if not isinstance(text, str):
        raise InvalidArgument(f"{name} is {shown(text)}", "give a string")
    return text.encode(errors="backslashreplace").decode()[:size]


def nack_args(delay: Duration | None, error: BaseException | Mapping[str, Any] | str | None) -> dict[str, Any]:
    """Return the request arguments for a nack. Raises InvalidArgument."""
    if isinstance(delay, BaseException):
        raise InvalidArgument(f"delay is {shown(delay)}", "write nack(error=error)")
    return _delay_args(delay) | ({} if error is None else {"error": pack_error(error), "reason": reason_of(error)})


def reject_args(reason: str | BaseException, error: BaseException | Mapping[str, Any] | str | None) -> dict[str, Any]:
    """Return the request arguments for a reject. Raises InvalidArgument."""
    if isinstance(reason, BaseException):
        reason, error = ("", reason) if error is None else (reason_of(reason), error)
    args: dict[str, Any] = {"reason": check_text(reason, "reason")} if reason else {}
    if error is not None:
        args["error"] = pack_error(error)
        args["error_text" if reason else "reason"] = reason_of(error)
    return args


def release_args(delay: Duration | None, interrupted: str) -> dict[str, Any]:
    """Return the request arguments for a release. Raises InvalidArgument."""
    return _delay_args(delay) | ({"interrupted": check_text(interrupted, "interrupted")} if interrupted else {})


class AckSender:
    """Sends one consumer's acks, nacks and other settlements. `on_lost` is called with the id of a lease that ended."""

    REQUEST = Request

    def __init__(
        self, connection: BaseConnection, queue: str, group: str, lease_ms: int, on_lost: Callable[[int], None]
    ) -> None:
        self.lost = 0  # the number of messages that could not be settled because their lease had ended
        self.completed = 0  # the number of results that the broker has confirmed
        self._on_lost = on_lost
        self.connection = connection
        self._queue = queue
        self._group = group
        self._lease_ms = lease_ms
        self._acks = AckBatcher()
        # the acks and other settlements that the broker has refused since the last flush
        self.refused: dict[Settlement, None] = {}
        # This is called with a message that is unsettled again, because the outputs of its completion were refused.
        self.on_refused: Callable[[tuple[Delivery, int], Settlement], None] | None = None
        self._next_warning_ms = 0  # the earliest time for another warning about refused outputs
        at_exit.register()

    @property
    def is_answered(self) -> bool:
        """Whether the broker has answered every ack and other settlement."""
        return not self._acks.requests_open and not self._acks.gathered

    def needs(self, delivery: Delivery) -> bool:
        """Return whether a lease must still be renewed although all its messages are settled."""
        return delivery.held_count > 0

    def loss(self) -> str:
        """Return a warning about unconfirmed acks for when the program exits, or "" if there are none."""
        if self.is_answered:
            return ""
        return (
            f"messages of {self._queue!r} may be delivered again: the program ended before their acks were confirmed; "
            "close the consumer before exiting to wait for the confirmations"
        )

    def settle(
        self,
        op: str,
        run: tuple[Delivery, int, int],
        args: Mapping[str, Any],
        bodies: Sequence[bytes] | None,
    ) -> list[Settlement]:
        """Apply `op`, such as "ack", to consecutive messages, and return the settlements that carry it.

        `run` is (delivery, first index, end index). Messages that were already settled, or whose lease has ended, get a
        settlement that has already failed.
        """
        delivery, first, end = run
        settlements: list[Settlement] = []
        settled_count = 0
        # `delivery.settle` returns the ranges of indexes that were still unsettled.
        for start, stop in delivery.settle(first, end):
            settled_count += stop - start
            run_bodies = None if bodies is None else bodies[start - first : stop - first]
            settlements += self._gather(op, delivery, start, stop, args, run_bodies)

        if settled_count < end - first:
            failure = Settlement(op, delivery.lease, args)
            failure.end(delivery.make_lost_error(first))
            settlements.append(failure)
        return settlements

    def complete_with(
        self, delivery: Delivery, index: int, result: bytes, outputs: Mapping[str, Sequence[bytes]]
    ) -> Settlement:
        """Complete one message and append `outputs` to other queues, atomically.

        If the broker refuses the request, the application can settle the message again.
        """
        bodies = [body for queue_bodies in outputs.values() for body in queue_bodies]
        # The broker uses these counts to divide the output bodies among the queues.
        counts = [[queue, len(queue_bodies)] for queue, queue_bodies in outputs.items() if queue_bodies]
        settlement = Settlement("complete", delivery.lease, {"outputs": counts}, [])
        # Mark the message as settled. That fails if it is already settled, or if its lease has ended.
        if not delivery.settle(index, index + 1):
            settlement.end(delivery.make_lost_error(index))
            return settlement

        def on_reply(request: Request) -> None:
            # If the request was refused but the lease still holds, the message becomes unsettled again.
            if request.error is not None and not isinstance(request.error, (LeaseLost, SessionExpired)):
                delivery.unsettle(index)
                delivery.consumer.keep(delivery)  # The consumer must go on renewing the lease.
                if self.on_refused is not None:
                    self.on_refused((delivery, index), settlement)
            self._on_reply(settlement, request.error)

        if self.connection.tracing is not None:
            self._trace(self.connection.tracing, [settlement], delivery, index, index + 1)

        # This request is sent at once, without batching. Its payload has the result, followed by the outputs.
        settlement.add(delivery.offsets(index, index + 1), [result, *bodies])
        self._acks.requests_open += 1
        at_exit.unfinished.add(self)
        payload = wire.pack_payload(settlement.bodies or [])
        self.connection.ask(Request("complete", settlement.request_args(), payload, then=on_reply))
        return settlement

    def report(self, message: BaseMessage, op: str, args: Mapping[str, Any]) -> Settlement:
        """Report a job's start, progress or log lines to the broker. The job stays leased.

        Return a settlement that ends with the broker's reply. It fails at once if the lease has ended or the job was
        cancelled.
        """
        delivery = message._delivery
        settlement = Settlement(op, delivery.lease, {})
        if delivery.lost_reason or message.cancelled:
            settlement.end(delivery.make_lost_error(message._index))
            return settlement
        request_args = {"lease": delivery.lease, "offset": message.offset, **args}
        self.connection.ask(self.REQUEST(op, request_args, then=lambda request: settlement.end(request.error)))
        return settlement

    def release(self, lease: int, ranges: Sequence[Range]) -> None:
        """Give back messages that the application never received."""
        self._acks.add("release", lease, {}, ranges)
        self.push_if_due()

    def extend(self, delivery: Delivery, lease_ms: int | None = None) -> Settlement:
        """Extend a lease to `lease_ms` from now, by default the consumer's lease duration.

        The settlement's error is LeaseLost if the lease has already ended.
        """
        settlement = Settlement("extend", delivery.lease, {})
        if delivery.lost_reason:
            settlement.end(delivery.make_lost_error(0))
            return settlement

        def on_extended(request: Request) -> None:
            # The reply also lists the ranges of jobs that have been cancelled, and the leases that have ended ("lost").
            for lease, first, count in request.body.get("cancelled", ()):
                if lease == delivery.lease:
                    delivery.consumer.cancel(delivery, first, count)
            if request.error is None and request.body["lost"]:
                delivery.consumer.lose(delivery)
                settlement.end(delivery.make_lost_error(0))
            else:
                settlement.end(request.error)

        args = {"leases": [delivery.lease], "lease_ms": lease_ms or self._lease_ms}
        self.connection.ask(Request("extend", args, then=on_extended))
        return settlement

    def send_gathered(self) -> None:
        """Send all collected acks and other settlements now."""
        if self._acks.gathered:
            for settlement in self._acks.take():
                self._send(settlement)

    def _send_last(self) -> None:
        self.send_gathered()

    def push_if_due(self) -> None:
        """Send the collected acks and other settlements if no request is in flight, or if many have collected."""
        if self._acks.is_due():
            self.send_gathered()

    def take_refusal(self) -> PenstockError | None:
        """Return an error for the settlements that the broker has refused since the last call, or None.

        Errors that a receipt has already raised are left out.
        """
        unseen = [settlement for settlement in self.refused if not settlement.root.error_seen]
        self.refused = {}
        if not unseen or (first_error := unseen[0].error) is None:
            return None
        count = sum(settlement.count for settlement in unseen)
        summary = type(first_error)(
            f"{count} messages of {self._queue!r} could not be settled: {first_error.message}", first_error.hint
        )
        if isinstance(summary, AlreadyExists):
            summary.is_of_other_tenant = not is_duplicate(first_error)
        return summary

    # -- requests --------------------------------------------------------------------------------------------------

    def _gather(
        self,
        op: str,
        delivery: Delivery,
        first: int,
        end: int,
        args: Mapping[str, Any],
        bodies: Sequence[bytes] | None,
    ) -> list[Settlement]:
        """Add the messages at the indexes [first, end) to the next batch of `op`, and return their settlements.

        `bodies` has their results, if there are any. The caller has already marked the messages as settled.
        """
        add = self._acks.add
        lease = delivery.lease
        at_exit.unfinished.add(self)
        if bodies is None or sum(map(len, bodies)) < GATHER_BYTES:
            settlements = [add(op, lease, args, delivery.offsets(first, end), bodies, delivery.runs)]
        else:  # split large results, because one request could exceed the broker's size limit
            indexes = range(first, end)
            settlements = [
                add(op, lease, args, delivery.offsets(index, index + 1), [body], delivery.runs)
                for index, body in zip(indexes, bodies, strict=True)
            ]
        if self.connection.tracing is not None:
            self._trace(self.connection.tracing, settlements, delivery, first, end)
        return settlements

    def _trace(
        self, tracing: Tracing, settlements: Sequence[Settlement], delivery: Delivery, first: int, end: int
    ) -> None:
        """Attach tracing spans to `settlements`, which has either one item for all messages or one item per message."""
        size = (end - first) // len(settlements)  # the number of messages in each settlement
        for start, settlement in zip(range(first, end, size), settlements, strict=True):
            if settlement.spans is None:
                settlement.spans = tracing.settle(settlement.op, delivery.queue)
            if delivery.headers is not None:
                settlement.spans.add(delivery.headers[start : start + size])

    def _send(self, settlement: Settlement) -> None:
        """Send a settlement as one request. `_on_reply` handles the reply."""
        payload = None if settlement.bodies is None else wire.chain_payload(settlement.bodies)
        self.connection.ask(
            self.REQUEST(
                settlement.op,
                settlement.request_args(),
                payload,
                then=lambda request: self._on_reply(settlement, request.error),
            )
        )

    def _on_reply(self, settlement: Settlement, error: PenstockError | None) -> None:
        if not isinstance(error, LeaseLost) or settlement.op == "release":
            self._end(settlement, error)
        elif settlement.parent is None:
            self._probe(settlement, error)
        elif settlement.count > 1:
            self._split(settlement)
        else:
            self._end(settlement, error)

    def _probe(self, settlement: Settlement, error: LeaseLost) -> None:
        """Ask the broker whether the whole lease has ended. If it has not, split the refused request and retry.

        The question is a request to extend the lease. The settlement fails with `error` if the lease has ended, if the
        question fails, or if the settlement has only one message and so cannot be split.
        """

        def on_probed(request: Request) -> None:
            if request.error is None and request.body["lost"]:
                self._on_lost(settlement.lease)
            elif request.error is None and settlement.count > 1:
                self._split(settlement)
                return
            self._end(settlement, error)

        args = {"leases": [settlement.lease], "lease_ms": self._lease_ms}
        self.connection.ask(Request("extend", args, then=on_probed))

    def _split(self, settlement: Settlement) -> None:
        self._acks.requests_open += 1  # the two halves replace one request, so one more request is in flight
        for half in settlement.split_in_halves():
            self._send(half)

    def _end(self, settlement: Settlement, error: PenstockError | None) -> None:
        """Finish a settlement with the broker's final reply, and send further settlements if they are due.

        A refusal is counted, logged and kept for the next `flush`. The refusal of a release is ignored.
        """
        self._acks.requests_open -= 1
        if error is not None and settlement.op != "release":
            self.refused[settlement] = None
            if isinstance(error, (LeaseLost, SessionExpired)):
                self.lost += settlement.count
            if isinstance(error, LeaseLost):
                # The broker's hint names only some of the causes.
                error.hint = lost_hint(self._group)
            # Limit the warnings about outputs, because the same messages are refused again and again while the queue
            # of their outputs is full or missing.
            if "outputs" not in settlement.args or self.connection.now_ms() >= self._next_warning_ms:
                self._next_warning_ms = self.connection.now_ms() + REFUSAL_GRACE_MS
                log.warning("%s of %d messages of %r failed: %s", settlement.op, settlement.count, self._queue, error)
        elif error is None and settlement.op == "complete":
            self.completed += settlement.count

        # The exit handler no longer has to wait for this sender once everything is answered.
        settlement.end(error)
        self.push_if_due()
        if self.is_answered:
            at_exit.unfinished.discard(self)
