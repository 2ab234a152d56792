"""Acks and completions that wait until the sends before them are durable (decision 63).

Such a call is a *hold*. Its *outputs* are the messages that were sent between the receive and the ack, and its *input*
is the received message. If the broker finally refuses an output, the input is usually not acked, but delivered again.
A *run* is a range of consecutive messages in one delivery, or the holds of such messages.

Except in generators of steps, the connection's lock must be held.
"""

import logging
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from ...common.errors import PenstockError
from ..connection.alarm import Alarm
from ..connection.steps import Steps, Wait
from . import at_exit
from .ack_batcher import Settlement
from .ack_sender import AckSender, nack_args
from .batch import Refusal, TrackedBatch
from .blame import may_be_fault_of_message
from .delivery import Delivery
from .prefetch import Prefetcher
from .refusals import REFUSAL_GRACE_MS
from .tracked_sends import Outputs, Receiver

HELD_MAX: Final = 10_000  # With this many held acks, a consumer hands over no further messages.
UNWATCHED_MS: Final = 50  # This replaces `REFUSAL_GRACE_MS` if the application has no receipt for a refused message.
POLL_MAX_MS: Final = 100  # The longest pause between two looks at the sends of other threads, tasks and clients.
RELEASED: Final = "goes back to its queue without a failure, because what was sent for it was refused"
FAILED: Final = "has failed, because what was sent for it cannot be stored"
SUSPECTED: Final = "will be delivered again, to find out for which message an output was sent that cannot be stored"

log = logging.getLogger("penstock")


class Hold:
    """A held ack, or completion with `results`, of the messages at the indexes [first, end) of a delivery.

    To a receipt, it represents the `settlements` that it will become. `atomic_outputs` has the `outputs` of `complete`.
    """

    __slots__ = ("atomic_outputs", "delivery", "end", "first", "outputs", "results", "settlements")

    def __init__(
        self, delivery: Delivery, first: int, end: int, outputs: Outputs, results: Sequence[bytes] | None
    ) -> None:
        self.delivery = delivery
        self.first = first
        self.end = end
        self.outputs = outputs
        self.results = results
        self.atomic_outputs: Mapping[str, Sequence[bytes]] | None = None
        self.settlements: Sequence[Settlement] = ()

    @property
    def done(self) -> bool:
        return bool(self.settlements) and all(settlement.done for settlement in self.settlements)


class HeldAcks:
    """The held calls of one consumer, whose leases it keeps renewing.

    They cover `count` messages, and receiving has to check for room at `limit`. `error` says why acks were not carried
    out, for the next `flush`.
    """

    def __init__(self, consumer: Receiver, prefetcher: Prefetcher, sender: AckSender) -> None:
        self.consumer = consumer
        self.prefetcher = prefetcher
        self.sender = sender
        self.connection = sender.connection
        self.count = 0
        self.limit = HELD_MAX
        self.error: PenstockError | None = None
        self._holds: dict[Hold, None] = {}  # All holds, as an ordered set.
        self._refused: list[Hold] = []  # The holds with a refused output, which wait for `settle_refused`.
        self._pending: dict[TrackedBatch, list[Hold]] = {}  # The calls that wait for a change of each batch.
        self._polled: list[Hold] = []  # The holds that wait for the sends of other threads, tasks and clients.
        self._poll_alarm = Alarm(self.connection, self._poll_loose)
        self._poll_ms = 1
        # Python sets `last_exc` if the program is exiting with an exception.
        self._alarm = Alarm(
            self.connection, lambda: self.settle_refused(vars(sys).get("last_exc") if self._is_exiting else None)
        )
        self._is_exiting = False
        self.suspects: dict[Delivery, None] = {}  # These leases are ended once their other messages are settled.
        self._suspects_alarm = Alarm(self.connection, self._end_suspected_leases)

    def add(
        self,
        run: tuple[Delivery, int, int],
        outputs: Outputs,
        results: Sequence[bytes] | None,
        atomic_outputs: Mapping[str, Sequence[bytes]] | None = None,
    ) -> list[Hold | Settlement]:
        """Ack or complete a run of messages once their outputs are durable, and return the holds.

        `run` is (delivery, first index, end index). Messages that are already settled or lost get a settlement that has
        failed.
        """
        delivery, first, end = run
        settlements: list[Hold | Settlement] = []
        failed_count = end - first
        # `delivery.settle` returns the ranges of indexes that were still unsettled.
        for start, stop in delivery.settle(first, end):
            # With its first hold, a delivery needs its lease renewed, and the exit handler has to wait for it.
            if not delivery.held_count:
                at_exit.unfinished.add(self)
                self.connection.log_outages()
                self.prefetcher.start_renewing()

            run_results = results and results[start - first : stop - first]  # None for an ack, which has no results
            hold = Hold(delivery, start, stop, outputs, run_results)
            hold.atomic_outputs = atomic_outputs
            self._holds[hold] = None
            self.count += stop - start
            failed_count -= stop - start
            delivery.held_count += 1
            settlements.append(hold)
            if self._check_hold(hold):  # The outputs are already durable.
                self.send_holds([hold])

        if failed_count:
            settlements.append(_make_failure(delivery, delivery.make_lost_error(first)))
        return settlements

    def _check_hold(self, hold: Hold) -> bool:
        """Return whether a hold may be sent, because all its outputs are durable.

        If an output is unanswered, the hold is checked again when that batch changes. If an output was refused, the
        hold is left to `settle_refused`. Loose sends come first, and are left to `_poll_loose`.
        """
        outputs = hold.outputs
        if outputs.loose is not None:
            self._polled.append(hold)
            self._poll_ms = 1
            self._set_poll_alarm()
            return False

        if (pending := outputs.find_pending(self.consumer)) is not None:
            if pending not in self._pending:
                self._pending[pending] = []
                pending.listeners.append(self._on_batch_changed)
            self._pending[pending].append(hold)
            return False

        # All outputs are answered, so look for a refusal. A share is the part of a batch that one thread or task has
        # sent, and `tracked` is that batch.
        for share in outputs.shares:
            if share.tracked.parts:  # Only a batch that was not accepted as a whole has parts.
                refusal = next(outputs.find_refusals(), None)
                if refusal is not None:
                    self.defer_refused(hold, refusal.share.tracked)
                return refusal is None
        return True

    def _on_batch_changed(self, tracked: TrackedBatch) -> None:
        """Send the acks that no longer have to wait, now that the state of this batch has changed."""
        self._send_ready(self._pending.pop(tracked))

    def _set_poll_alarm(self) -> None:
        self._poll_alarm.set(self._poll_ms + len(self._polled) // 100)  # Looking at many holds takes time.

    def _poll_loose(self) -> None:
        """Pass on the holds whose loose sends are stored, and release those whose loose sends are lost."""
        queues = self.consumer.queues
        polled = self._polled
        self._polled = []
        ready = []
        holds_by_reason = dict[str, list[Hold]]()
        for hold in polled:
            loose = hold.outputs.loose  # The holds of one ack share their outputs.
            if loose is not None and not loose.poll(queues):
                self._polled.append(hold)
            elif loose is None or loose.error is None:
                hold.outputs.loose = None
                ready.append(hold)
            else:
                self.error = loose.error
                fate = self._give_back_loose(hold, loose.may_blame(hold.delivery.is_redelivered(hold.first)))
                self._remove([hold], [_make_failure(hold.delivery, loose.error)])
                holds_by_reason.setdefault(f"{fate}: {loose.error}", []).append(hold)

        self._send_ready(ready)
        if self.suspects and not self.consumer.closed:
            self._end_suspected_leases()
        _log_decisions(holds_by_reason)
        if self._polled:
            self._poll_ms = min(self._poll_ms + 1 + self._poll_ms // 4, POLL_MAX_MS)
            self._set_poll_alarm()

    def _give_back_loose(self, hold: Hold, is_suspect: bool) -> str:
        """Release the messages of a hold or make them suspects, and return the decision for the log."""
        if is_suspect:
            self.suspects[hold.delivery] = None
            return SUSPECTED
        self._release(hold)
        return RELEASED

    def _send_ready(self, holds: list[Hold]) -> None:
        """Send each of these holds if its outputs are durable."""
        # Group the holds that may be sent, so that plain acks of consecutive messages are sent together.
        runs: list[list[Hold]] = []
        previous = None
        for hold in filter(self._check_hold, holds):
            if (
                previous
                and previous.delivery is hold.delivery
                and previous.end == hold.first
                and previous.results is hold.results is None  # Neither is a completion.
            ):
                runs[-1].append(hold)
            else:
                runs.append([hold])
            previous = hold

        for run in runs:
            self.send_holds(run)
        self.sender.push_if_due()

    def send_holds(self, run: list[Hold]) -> None:
        """Pass one completion, or the acks of consecutive messages, to the sender, and remove their holds.

        `run` has several holds only if they are plain acks, so its first hold describes the whole request.
        """
        # An ack does not wait for outputs to the consumer's own full queue. Record that it has gone ahead of them.
        for member in run:
            member.outputs.mark_bypassed()

        hold = run[0]
        # A completion that also appends messages to other queues needs a request of its own.
        if hold.atomic_outputs is not None and hold.results:
            hold.delivery.unsettle(hold.first)  # `complete_with` marks the message as settled again.
            settlements = [self.sender.complete_with(hold.delivery, hold.first, hold.results[0], hold.atomic_outputs)]
        else:
            op = "ack" if hold.results is None else "complete"
            settlements = self.sender._gather(op, hold.delivery, hold.first, run[-1].end, {}, hold.results)
        self._remove(run, settlements)

    def _remove(self, run: list[Hold], settlements: Sequence[Settlement]) -> None:
        """Forget the holds of consecutive messages. Their receipts follow `settlements` from now on."""
        for hold in run:
            hold.settlements = settlements
            hold.results = None
            hold.atomic_outputs = None
            del self._holds[hold]

        delivery = run[0].delivery
        delivery.held_count -= len(run)
        if not delivery.held_count and not delivery.unsettled_count:
            self.prefetcher.drop(delivery)  # The lease need not be renewed any more.

        self.count -= run[-1].end - run[0].first
        if not self.count:
            self.limit = HELD_MAX  # `wait_for_room` may have raised the limit.
            at_exit.unfinished.discard(self)

    # -- waiting ---------------------------------------------------------------------------------------------------

    def hasten(self, is_final: bool) -> None:
        """Send the open batches that acks wait for. With `is_final`, do not repeat them after their next refusal."""
        for tracked in dict.fromkeys(share.tracked for hold in self._holds for share in hold.outputs.shares):
            tracked.hasten(is_final)
        if is_final:
            for hold in self._polled:
                if hold.outputs.loose is not None:
                    hold.outputs.loose.hasten()

    def count_with_receipts(self) -> int:
        """Return how many held messages have an output whose receipt the application keeps."""
        holds = (hold for hold in self._holds if any(share.tracked.has_receipt() for share in hold.outputs.shares))
        return sum(hold.end - hold.first for hold in holds)

    def wait_for_room(self, timeout_s: float | None) -> Steps[bool]:
        """Wait until the consumer may hand over further messages, and return whether it may."""
        with self.connection.lock:
            # Messages whose outputs have a receipt in the application's hands do not count towards the limit.
            self.limit = HELD_MAX + self.count_with_receipts()
            self.hasten(is_final=False)

        def has_room() -> bool:
            return self.count < self.limit - HELD_MAX // 20  # The margin keeps the counting above rare.

        yield Wait(lambda: has_room() or self.consumer._stopped or self.consumer.closed, timeout_s)
        return has_room()

    def finish(self, crash: BaseException | None) -> Steps[None]:
        """Give the sends one last try, and then settle all held messages."""
        with self.connection.lock:
            self.hasten(is_final=True)
        yield Wait(lambda: len(self._holds) == len(self._refused))
        with self.connection.lock:
            self.settle_refused(crash)

    # -- final refusals --------------------------------------------------------------------------------------------

    def defer_refused(self, hold: Hold, refused: TrackedBatch) -> None:
        """Decide about an ack when the application has had the time to look at the refusal."""
        self._refused.append(hold)
        self._alarm.set(REFUSAL_GRACE_MS if refused.is_asked or refused.has_receipt() else UNWATCHED_MS)

    def settle_refused(self, crash: BaseException | None) -> None:
        """Decide what happens to each held message that has a refused output, and log the decisions.

        `crash` is the exception that the program has raised, if any. The ack is sent if the program has seen the
        refusal and has not crashed. Otherwise the message is released if it is not to blame, and is nacked if it is
        certainly to blame. If another message may be to blame, it becomes a *suspect*, whose lease is ended early.
        """
        refused_holds = self._refused
        self._refused = []
        candidate_counts = self._count_candidates(crash, len(refused_holds)) if refused_holds else Counter[Refusal]()

        holds_by_reason = dict[str, list[Hold]]()
        for hold in refused_holds:
            # A refusal is handled if it was reported to the program, and the program has not crashed.
            unhandled = [
                refusal for refusal in hold.outputs.find_refusals() if crash is not None or not refusal.is_reported
            ]
            if not unhandled:
                self.send_holds([hold])
                continue

            # Prefer a refusal that is blamed on an input, and among those, the one with the fewest possible inputs.
            cause = min(unhandled, key=lambda refusal: (refusal not in candidate_counts, candidate_counts[refusal]))
            self.error = cause.error
            fate = self._give_back(hold, cause, candidate_counts[cause])
            self._remove([hold], [_make_failure(hold.delivery, cause.error)])
            holds_by_reason.setdefault(f"{fate}: {cause.error}", []).append(hold)

        self.sender.send_gathered()
        if not self.consumer.closed:
            self._end_suspected_leases()
        _log_decisions(holds_by_reason)

    def _count_candidates(self, crash: BaseException | None, refused_count: int) -> Counter[Refusal]:
        """For each refusal that is the fault of an input, count the holds that may have that input.

        `refused_count` is the number of holds with a refused output.
        """

        def is_blamed(refusal: Refusal) -> bool:
            # A refusal that has crashed the program is blamed too, if it was reported or only one hold was refused.
            # Otherwise, closing a producer at the end of many inputs has merely cut their wait short.
            return refusal.blames_input or (
                (refusal.is_reported or refused_count == 1) and self._has_caused(refusal, crash)
            )

        candidate_counts = Counter[Refusal]()
        for hold in self._holds:
            candidate_counts.update(filter(is_blamed, hold.outputs.find_refusals()))
        return candidate_counts

    def _give_back(self, hold: Hold, cause: Refusal, candidate_count: int) -> str:
        """Release or nack the messages of a hold, or make them suspects, and return the decision for the log.

        `candidate_count` is the number of holds that may be to blame for `cause`, or 0 if no input is to blame.
        """
        delivery = hold.delivery
        if not candidate_count:
            self._release(hold)
            return RELEASED

        if candidate_count == 1 and self._is_only_input(hold, cause):
            self.sender._gather("nack", delivery, hold.first, hold.end, nack_args(None, cause.error), None)
            return FAILED

        # The broker finds the culprit among several messages when their lease ends, as after a crash.
        self.suspects[delivery] = None
        return SUSPECTED

    def _release(self, hold: Hold) -> None:
        # Without a working connection and lease, the end of the lease returns the messages anyway.
        if self.connection.stands and not hold.delivery.lost_reason:
            self.sender._gather("release", hold.delivery, hold.first, hold.end, {}, None)

    def _end_suspected_leases(self) -> None:
        for delivery in [*self.suspects]:
            if delivery.lost_reason or not (delivery.held_count or delivery.unsettled_count):
                del self.suspects[delivery]
                self.sender.send_gathered()
                self.sender.extend(delivery, 1)
        if self.suspects and not self.consumer.closed:
            self._suspects_alarm.set(UNWATCHED_MS)

    def _has_caused(self, refusal: Refusal, crash: BaseException | None) -> bool:
        """Return whether a refusal has crashed the program, and would do so again with the same input."""
        is_same = isinstance(crash, PenstockError) and crash.message == refusal.error.message and not crash.retryable
        return is_same and not self.consumer._stopped and may_be_fault_of_message(refusal.error, self.consumer.queues)

    def _is_only_input(self, hold: Hold, refusal: Refusal) -> bool:
        """Return whether an output that no other ack waits for was certainly sent for the message of this ack."""
        if hold.end - hold.first > 1 or hold.delivery.take_of(hold.first)[3] > 1:
            return False
        # Another task may have sent it for a message that is still in hand.
        return refusal.caller == hold.outputs.caller or not self.prefetcher._in_hand

    # -- for the exit handler --------------------------------------------------------------------------------------

    @property
    def is_answered(self) -> bool:
        return not self.count and self.sender.is_answered

    def _send_last(self) -> None:
        self._is_exiting = True
        self.hasten(is_final=True)

    def loss(self) -> str:
        if not self.count:
            return ""
        return (
            f"{self.count} messages of {self.consumer.queue!r} will be delivered again: the program ended before the "
            "messages that it sent for them were confirmed; close the consumer before exiting to wait for that"
        )


def _log_decisions(holds_by_reason: Mapping[str, Sequence[Hold]]) -> None:
    """Log one warning for each combination of decision and error, naming the first of its messages."""
    for reason, holds in holds_by_reason.items():
        delivery = holds[0].delivery
        other_count = sum(hold.end - hold.first for hold in holds) - 1
        name = f"{delivery.queue}/{delivery.offset_of(holds[0].first)}"
        log.warning("message %s%s %s", name, f" (and {other_count} more)" if other_count else "", reason)


def _make_failure(delivery: Delivery, error: PenstockError) -> Settlement:
    failure = Settlement("ack", delivery.lease, {})
    failure.end(error)
    return failure
