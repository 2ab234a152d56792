"""Prefetching of messages, and renewal of their leases.

Without prefetching, each `receive` would cost a round trip. `Prefetcher` keeps up to `prefetch` messages buffered or
requested, and sends the next pull request when half are used up. The broker holds ("parks") a pull that finds no
message, and answers when a message arrives or after `LONG_POLL_MS`.

If `prefetch` is None, `Pace` adapts the number to the application's speed, and only one pull is open at a time. While
the queue is empty, a pull asks only for what `receive` is waiting for, since the next messages may be slow. Buffered
messages that are stuck behind a slow message are given back, because another consumer may be idle.

With `prefetch=0`, a pull is sent only while a `receive` is waiting. Messages that arrive after the wait has ended are
given back, unless they took long to cross the link: the next `receive` would then fare no better.

A message is leased from the moment the broker answers the pull. `tick` renews all leases after each third of the lease
duration, and the reply also reports ended leases and cancelled jobs. `BaseConsumer` calls all methods except `wait`
with the connection's lock held.

A message is *in hand* if the application has received it but not settled it. The *tracker* records which sends each ack
has to wait for. Its logical *clock* advances with each receive and send, and it has a *trail* for each thread or task.
"""

import logging
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

from ...common.errors import Closed, LeaseLost, PenstockError, TooLarge
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps, Wait
from ..session.request import Request
from .ack_sender import AckSender
from .delivery import Delivery, DeliveryOwner
from .message import BaseMessage
from .pace import AHEAD_MS, STUCK_CHECK_MS, STUCK_FACTOR, Pace
from .tracked_sends import SendTracker, Trail

PARK_MS = 20_000  # how long the broker may hold a pull that finds no message
PAUSE_MS = 200  # the pause before the next pull if the broker answered immediately with no messages
LAST_REPLY_TIMEOUT_S = 1.0  # how long to wait for the answer to a pull that was asked to end early
NEVER_MS = 2**62

log = logging.getLogger("penstock")


class Pull(Request):
    """A request for messages. If they are large, the broker first names their `lease`, so that it can be renewed."""

    __slots__ = ("lease", "on_lease")
    lease: int | None
    on_lease: Callable[[], None]

    def announce(self, notice: Mapping[str, Any]) -> None:
        self.lease = notice.get("lease")
        self.on_lease()


class Prefetcher:
    """Requests messages ahead of time for one consumer, buffers them, and renews their leases."""

    # Whether a wait outlasts its timeout while a delivery is arriving, so that the queue does not look empty.
    awaits_arrivals = False

    def __init__(
        self,
        consumer: DeliveryOwner,
        connection: BaseConnection,
        ack_sender: AckSender,
        sources: Callable[[], dict[str, Any]],
        lease_ms: int,
        prefetch: int | None,
        renew: bool,
    ) -> None:
        self.due_ms = NEVER_MS  # when the connection must call `tick` next
        self.is_cut = False  # if true, the current or the next wait ends as if its time were over (prefetch=0 only)
        self.has_stubs = False  # true once a body has arrived that the consumer has to download
        self.buffered = 0  # the number of messages not yet handed to the application
        self.open: dict[int, Delivery] = {}  # by lease id: deliveries with messages that are not settled
        self.error: PenstockError | None = None  # why the last pull failed
        self.lost_error: LeaseLost | None = None  # the error for the first lease that was lost since the last flush
        self.lost = 0  # the number of received messages whose lease ended before they were settled
        self.tracker: SendTracker | None = None  # None if the consumer's owner has its own rules, as a pool does
        self.asked_at = 0  # the tracker's clock when the application last waited for messages
        self.on_renewal: Callable[[int], None] | None = None  # called with the time
        self._consumer = consumer
        self._connection = connection
        self._ack_sender = ack_sender
        self._sources = sources  # a function that returns the pull arguments that select the queues and tasks
        self._lease_ms = lease_ms
        self._prefetch = prefetch  # the number of messages to request in advance, or None to let `_pace` decide
        self._pace = Pace(connection.now_ms()) if prefetch is None else None
        self._demand = 0  # how many messages the waiting `receive` calls want (only with prefetch=None)
        # How many messages the application has received: so far, and as of the last check for stuck messages.
        self._taken_count = self._taken_at_check = 0
        self._renew = renew  # if false, only the leases with held acks are renewed
        self._buffer: deque[Delivery] = deque()  # the deliveries with messages that the application has not received
        self._requested = 0  # the number of messages that the unanswered pull requests may bring
        self._pulls: set[Pull] = set()  # the unanswered pull requests
        # The next times at which `tick` renews leases, pulls again, and checks for stuck prefetched messages.
        self._renew_ms = self._pull_ms = self._stuck_check_ms = NEVER_MS
        self._announced_ms = 0  # when the broker last announced a large delivery
        self._receivers = 0  # the number of waiting `receive` calls (prefetch=0 only)
        # The receives whose leases have ended. Their sends keep their order until the receiver asks for more.
        self._lost_takes: list[tuple[int, Trail]] = []
        self._closed = False
        connection.timers.append(self)
        connection.on_session_lost.append(self._on_session_lost)

    # -- for the consumer ------------------------------------------------------------------------------------------

    def wait(self, limit: int, deadline: Deadline, stopped: Callable[[], bool]) -> Steps[None]:
        """Wait until there are messages, or `stopped()`, or the deadline. Raises the error of the last pull."""
        if self.error is not None and self.error.retryable:
            self.error = None  # the error is from an earlier wait, and a new pull may succeed
        # Tell the tracker that the application is asking for messages, and remember its clock.
        if self.tracker is not None:
            with self._connection.lock:
                self.asked_at = self.tracker.record_receive().asked_at

        def ready() -> bool:
            return bool(self.buffered) or self.error is not None or stopped()

        # The three cases are adaptive prefetching, a fixed `prefetch`, and no prefetching.
        if self._pace is not None:
            yield from self._wait_at_pace(self._pace, ready, limit, deadline)
        elif self._prefetch:
            with self._connection.lock:
                self.pull_if_low()
            yield Wait(ready, deadline.remaining_s)
        else:
            yield from self._pull_until(ready, limit, deadline)

        if not self.buffered and self.error is not None:
            error = self.error
            self.error = None
            raise error

    def _wait_at_pace(self, pace: Pace, ready: Callable[[], bool], limit: int, deadline: Deadline) -> Steps[None]:
        """Request `limit` messages and wait until `ready()` or the deadline, for a consumer with prefetch=None.

        If the application has no message in hand, the waiting time is left out of the estimate of its speed.
        """
        connection = self._connection
        with connection.lock:
            self._demand += limit
            self.pull_if_low()
            is_idle = not self._in_hand
        try:
            yield Wait(ready, deadline.remaining_s)
        finally:
            with connection.lock:
                # Reduce `_demand` before `_await_last_reply` runs, or the reply that it waits for would trigger another
                # pull.
                self._demand -= limit
                if is_idle:
                    pace.skip_idle_time(connection.now_ms())

        # If the last waiting `receive` has timed out, end the open pull.
        if not self._demand and not ready():
            yield from self._await_last_reply(ready)

    def _pull_until(self, ready: Callable[[], bool], limit: int, deadline: Deadline) -> Steps[None]:
        """Send pull requests until `ready()`, for a consumer with prefetch=0.

        One pull may not be enough, because the pull in progress may belong to an earlier `receive` with a shorter
        timeout.
        """
        connection = self._connection
        self._receivers += 1
        try:
            while not ready():
                sent_ms = connection.now_ms()
                wait_ms = deadline.wait_ms(PARK_MS)
                with connection.lock:
                    if not self._requested:
                        self._pull(limit, wait_ms)
                # Wait for messages, for an empty reply, or until `is_cut` says to end the wait as if its time were
                # over.
                is_ready = yield Wait(lambda: ready() or not self._requested or self.is_cut, wait_ms / 1000)
                if self.is_cut:
                    self.is_cut = False
                    deadline.end_now()
                if is_ready and not ready() and connection.now_ms() - sent_ms < min(wait_ms // 2, PAUSE_MS):
                    # The broker answered at once instead of waiting for messages. Pause, to avoid a busy loop.
                    yield Wait(ready, min(deadline.wait_ms(PARK_MS), PAUSE_MS) / 1000)
                if deadline.over:
                    break
            # The last `receive` to time out ends the open pull, and waits briefly for its reply.
            if self._receivers == 1 and not ready():
                yield from self._await_last_reply(ready)
        finally:
            self._receivers -= 1
            if not self._receivers:
                self._end_pulls()  # end the pulls even after Ctrl-C, or they would lease messages that nobody receives

    def _await_last_reply(self, ready: Callable[[], bool]) -> Steps[None]:
        """After a timeout, end the open pulls and wait briefly, since a reply with messages may be on its way."""
        self._end_pulls()
        yield Wait(lambda: ready() or not self.pulling, LAST_REPLY_TIMEOUT_S)
        if self.awaits_arrivals and self._is_arriving():
            yield Wait(lambda: ready() or not self._is_arriving())

    def _is_arriving(self) -> bool:
        with self._connection.lock:
            return self.pulling and any(pull.lease is not None for pull in self._pulls)

    def take(self, limit: int) -> list[Any]:
        """Remove and return up to `limit` messages from the buffer, and record the receive for the tracker."""
        messages: list[BaseMessage] = []
        buffer = self._buffer
        total = limit if limit < self.buffered else self.buffered  # the number of messages that this call returns
        trail = None if self.tracker is None else self.tracker.record_receive()

        while limit and buffer:
            delivery = buffer[0]
            first = delivery.taken_count
            chunk = delivery.messages[first : first + limit]
            if trail is not None:
                # Record (first index, the tracker's clock, who has received them, the size of the whole receive).
                delivery.takes.append((first, trail.asked_at, trail, total))
            delivery.taken_count += len(chunk)
            limit -= len(chunk)
            messages = messages + chunk if messages else chunk  # The first chunk needs no copy.
            if delivery.taken_count == len(delivery.messages):
                buffer.popleft()

        self.buffered -= len(messages)
        self._taken_count += len(messages)
        return messages

    def pull_if_low(self) -> None:
        """Request more messages if those buffered and requested have fallen to half of the prefetch target or less."""
        if self._closed or self.error is not None or not self._is_low():
            return
        pace = self._pace
        if pace is not None:
            # Allow only one pull at a time, to keep the messages in order. A second pull could be answered first. If
            # both replies were then lost, the repeated first pull would bring later messages than the second pull.
            if self._pulls:
                return
            pace.update(self._connection.now_ms(), self._taken_count, self._in_hand)
            # The update may have lowered the target.
            if not self._is_low():
                return

        missing_count = self._target_count - self.buffered - self._requested
        if missing_count:
            # If adaptive prefetching asks for messages in advance, the broker holds the pull only briefly.
            self._pull(missing_count, PARK_MS if pace is None or not pace.ahead else AHEAD_MS)

    def _is_low(self) -> bool:
        return self.buffered + self._requested <= self._target_count // 2

    @property
    def _target_count(self) -> int:
        """How many messages should be buffered or requested."""
        return (self._prefetch or 0) if self._pace is None else self._demand + self._pace.ahead

    @property
    def _in_hand(self) -> int:
        """The number of messages that the application has received but not settled."""
        return sum(
            max(0, delivery.taken_count + delivery.unsettled_count - len(delivery.settled))
            for delivery in self.open.values()
        )

    def find_oldest(self, trail: Trail | None) -> int | None:
        """Return the tracker's clock at the oldest receive whose message is still in hand, or None if there is none.

        Only the receives of `trail` count, or the receives of all threads and tasks if it is None.
        """
        # A receive whose lease has ended still counts until its receiver asks for more messages.
        clocks = [
            take_clock
            for take_clock, receiver in self._lost_takes
            if receiver.asked_at == take_clock and trail in (None, receiver)
        ]

        # In each delivery, find the first matching message that is received but unsettled. Its byte in `settled` is 0.
        for delivery in [*self.open.values()]:  # Other clients call this without the lock.
            index = -1
            while delivery.takes and (index := delivery.settled.find(0, index + 1, delivery.taken_count)) >= 0:
                _, clock, receiver, _ = delivery.take_of(index)  # when and by whom the message was received
                if trail in (None, receiver):
                    clocks.append(clock)
                    break
        return min(clocks, default=None)

    def close(self) -> None:
        """Stop prefetching, and release the buffered messages.

        Messages that arrive later are released by `_on_pulled`.
        """
        self._closed = True
        self._release_buffered()
        self._connection.timers.remove(self)
        self._connection.on_session_lost.remove(self._on_session_lost)

    def _release_buffered(self) -> None:
        """End the open pulls, and give the buffered messages back to the broker."""
        self._end_pulls()  # end the pulls first, or the broker would deliver the released messages to them
        for delivery in self._buffer:
            end = len(delivery.messages)
            ranges = delivery.offsets(delivery.taken_count, end)
            delivery.settle(delivery.taken_count, end)
            self._ack_sender.release(delivery.lease, ranges)
            if delivery.unsettled_count == 0 and not delivery.held_count:
                self.open.pop(delivery.lease, None)
        self._buffer.clear()
        self.buffered = 0

    def _end_pulls(self) -> None:
        with self._connection.lock:
            for pull in list(self._pulls):
                self._connection.end_wait(pull)

    @property
    def pulling(self) -> bool:
        """Whether a pull request is unanswered and its connection still works."""
        return bool(self._pulls) and self._connection.stands

    # -- pulls -----------------------------------------------------------------------------------------------------

    def _pull(self, credit: int, wait_ms: int) -> None:
        """Request up to `credit` messages. The broker may hold the request for `wait_ms` if it has none."""
        # Send acks first: they may unblock deliveries, and the broker handles both requests together.
        self._ack_sender.send_gathered()
        credit = min(credit, self._connection.session.max_batch)

        # If this machine dies, the broker still holds its pull. That pull must end before this consumer's leases do.
        # Otherwise it would receive their expired messages again, and each of them would fail a second time.
        # A lease that is renewed after each third of its duration has about two thirds left at worst.
        if self.open and self.tracker is not None:  # An owner with its own rules, such as a pool, has no tracker.
            wait_ms = min(wait_ms, max(2 * self._lease_ms // 3, PAUSE_MS))

        self._requested += credit
        sent_ms = self._connection.now_ms()
        args = {**self._sources(), "lease_ms": self._lease_ms, "messages": credit, "wait_ms": wait_ms}
        pull = Pull("pull", args, wait_ms=wait_ms, then=lambda request: self._on_pulled(request, credit, sent_ms))
        pull.lease = None  # The broker names the lease in advance only if the messages are large.
        pull.on_lease = self._expect_large
        self._pulls.add(pull)
        self._connection.ask(pull)

    def _expect_large(self) -> None:
        self._announced_ms = self._connection.now_ms()
        if self._renew and not self._closed:
            self.start_renewing()

    def _on_pulled(self, request: Request, credit: int, sent_ms: int) -> None:
        """Handle the reply to a pull for `credit` messages: record its error, pull again, or buffer its messages.

        Messages that nobody will receive are given back.
        """
        self._pulls.discard(request)
        self._requested -= credit
        if request.error is not None:
            self.error = request.error
            # Announced messages were too large to arrive. Release them, since another consumer's link may be faster.
            if isinstance(request.error, TooLarge) and isinstance(request, Pull) and request.lease is not None:
                self._connection.ask(Request("release", {"lease": request.lease}))
        elif request.body["lease"] is None:
            # The reply has no messages, so pull again. If the broker has answered at once although it was asked to
            # wait, pause first, to avoid a busy loop.
            now_ms = self._connection.now_ms()
            if self._pace is not None:
                self._pace.reset()
            if request.args["wait_ms"] == 0 or now_ms - sent_ms >= min(request.wait_ms // 2, PAUSE_MS):
                self.pull_if_low()  # this branch also covers pulls that the consumer itself ended early
            else:
                self._pull_ms = self._set_due(now_ms + PAUSE_MS)
        elif self._closed or (self._prefetch == 0 and not self._receivers and not self._keep_for_next(request)):
            # No `receive` waits any more. If the messages were kept, their lease would be renewed forever.
            # Each range starts with its first offset and its count.
            self._ack_sender.release(request.body["lease"], [(span[0], span[1]) for span in request.body["ranges"]])
        else:
            self._add_delivery(Delivery(self._consumer, request.body, request.data or b""))

    def _keep_for_next(self, pull: Request) -> bool:
        """Return whether to keep messages that have arrived after their `receive` has ended (prefetch=0 only).

        They are kept if they were announced as large and were slow to arrive, because the next `receive` would fare no
        better. In that case, this method sets a timer that gives them back unless they are received in time.
        """
        now_ms = self._connection.now_ms()
        if (
            not isinstance(pull, Pull)
            or pull.lease is None
            or now_ms - self._announced_ms < LAST_REPLY_TIMEOUT_S * 1000
        ):
            return False
        self._stuck_check_ms = self._set_due(now_ms + self._lease_ms // 3)
        return True

    def _add_delivery(self, delivery: Delivery) -> None:
        """Buffer the messages of a delivery, start the timers that look after them, and pull more if necessary."""
        self.open[delivery.lease] = delivery
        self._buffer.append(delivery)
        self.has_stubs |= delivery.has_stubs
        self.buffered += len(delivery.messages)
        if self._renew:
            self.start_renewing()
        # With adaptive prefetching, start checking whether the buffered messages get stuck behind a slow message.
        if self._pace is not None and self._stuck_check_ms == NEVER_MS:
            self._taken_at_check = self._taken_count
            self._stuck_check_ms = self._set_due(self._connection.now_ms() + STUCK_CHECK_MS)
        self.pull_if_low()

    # -- leases ----------------------------------------------------------------------------------------------------

    def start_renewing(self) -> None:
        """Set the timer that renews leases. Without `renew`, it renews only the leases with held acks."""
        if self._renew_ms == NEVER_MS or not self._renew:  # Without `renew`, most of the lease may be used up.
            delay_ms = self._lease_ms // 3 if self._renew else min(PAUSE_MS, self._lease_ms // 3)
            self._renew_ms = self._set_due(min(self._renew_ms, self._connection.now_ms() + delay_ms))

    def tick(self, now_ms: int) -> None:
        """Run the timers: renew leases, pull again after a pause, and release prefetched messages that are stuck."""
        if now_ms >= self._stuck_check_ms:
            self._release_if_stuck(now_ms)
        if now_ms >= self._pull_ms:
            self._pull_ms = NEVER_MS
            self.pull_if_low()
        if now_ms >= self._renew_ms:
            self._renew_ms = NEVER_MS
            if self.on_renewal is not None:
                self.on_renewal(now_ms)
            # Renew the leases of the deliveries, and of the large deliveries that are announced but still arriving.
            leases = [lease for lease, delivery in self.open.items() if self._renew or delivery.held_count]
            leases += [pull.lease for pull in self._pulls if self._renew and pull.lease is not None]
            if leases:
                self._renew_ms = now_ms + max(1, self._lease_ms // 3)
                args = {"leases": leases, "lease_ms": self._lease_ms}
                self._connection.ask(Request("extend", args, then=self._on_renewed))
        self.due_ms = min(self._pull_ms, self._renew_ms, self._stuck_check_ms)

    def _release_if_stuck(self, now_ms: int) -> None:
        """Give the buffered messages back if the application will not get to them soon."""
        # The messages are stuck if there are STUCK_FACTOR times more of them than were received since the last check.
        # Never release them while a `receive` is waiting (`_demand`). No pull is in progress, so it would wait forever.
        is_stuck = not self._demand and self.buffered > STUCK_FACTOR * (self._taken_count - self._taken_at_check)
        if self._pace is not None and is_stuck:
            self._pace.reset()
            self._release_buffered()
        elif self._prefetch == 0 and not self._receivers:  # No `receive` has come for what `_keep_for_next` kept.
            self._release_buffered()
        self._taken_at_check = self._taken_count
        self._stuck_check_ms = now_ms + STUCK_CHECK_MS if self.buffered else NEVER_MS

    def lose(self, delivery: Delivery, reason: str) -> None:
        """Handle an ended lease: drop its buffered messages, and count its unsettled received messages as lost."""
        if self.open.pop(delivery.lease, None) is None:
            return
        delivery.lost_reason = reason
        # Count the zeros in `settled` up to `taken_count`, which are the received messages that are unsettled.
        lost_count = delivery.settled.count(0, 0, delivery.taken_count)
        if delivery in self._buffer:  # a late renewal reply can arrive after `close` has emptied the buffer
            self.buffered -= len(delivery.settled) - delivery.taken_count
            self._buffer.remove(delivery)

        if lost_count:
            error = delivery.make_lost_error(0)
            self.lost += lost_count
            # Remember the receives as (clock, trail), which is `take[1:3]`, so that their sends keep their order.
            # Forget a receive once its thread or task (`trail.actor()`) is gone or has asked for more messages.
            takes = [*self._lost_takes, *(take[1:3] for take in delivery.takes)]
            self._lost_takes = [(clock, trail) for clock, trail in takes if trail.asked_at == clock and trail.actor()]
            self.lost_error = self.lost_error or error
            log.warning("%d received messages were lost: %s", lost_count, error)
        self.pull_if_low()

    def drop(self, delivery: Delivery) -> None:
        """Forget a delivery whose messages are all settled.

        It can still be in the buffer if its jobs were cancelled.
        """
        if not delivery.held_count:
            self.open.pop(delivery.lease, None)
        if delivery in self._buffer:
            self.buffered -= len(delivery.settled) - delivery.taken_count
            self._buffer.remove(delivery)

    def _set_due(self, at_ms: int) -> int:
        if at_ms < self.due_ms:
            self.due_ms = at_ms
            self._connection.hurry(at_ms)
        return at_ms

    def _on_renewed(self, request: Request) -> None:
        if request.error is not None and not isinstance(request.error, Closed):
            log.warning("the leases of %r could not be renewed: %s", self._consumer.queue, request.error)
        for lease, first, count in request.body.get("cancelled", ()):
            if (delivery := self.open.get(lease)) is not None:
                self._consumer.cancel(delivery, first, count)
        for lease in request.body.get("lost", ()):
            if (delivery := self.open.get(lease)) is not None:
                self.lose(delivery, "its lease has ended")

    def _on_session_lost(self) -> None:
        for delivery in list(self.open.values()):
            self.lose(delivery, "the session of this client has ended, and all its leases with it")
