"""Sends a service's batches to one queue, and keeps their order through refusals (decision 63).

**Nothing is in flight behind a batch that may be refused and repeated.** So a lane has one request in flight, unless
its queue has no limits. A request has a part of one batch, or several whole batches with equal options. A refusal
shrinks the next request, and two acceptances in a row double it. The connection's lock must be held.

A service receives messages (its *inputs*) and sends others (its *outputs*). A batch is *owed* if the ack of an input
depends on it, and the lane repeats such a batch after a refusal. A batch is *asked* if a caller is waiting for its
outcome, and *atomic* if its messages must be stored or refused together. To *give up* a batch is to fail its remaining
messages. In `add_part`, the offset -1 stands for messages that were not stored.
"""

import logging
from collections import deque
from functools import partial
from typing import Final, Protocol

from ...common import errors
from ...common.errors import PenstockError
from ...protocol.refusal_texts import MESSAGES, parse_fullness
from ..connection.alarm import Alarm
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps, Wait
from ..session.request import Request
from .backlog import Backlog
from .batch import Append, Batch, Stall, TrackedBatch, join_batches
from .blame import MISSING_MS, OUTAGES, never_fits
from .large_messages import NO_LIMIT, Oversize, find_oversize
from .refusals import REFUSAL_GRACE_MS, WARN_INTERVAL_MS

PAUSE_MIN_MS: Final = 5
PAUSE_MAX_MS: Final = 1_000
JOINED_BYTES: Final = 4 << 20
BUSY_BATCHES: Final = 4  # With so many waiting batches, it pays to ask for the queue's limits.
LIMITS: Final = "max_messages", "max_bytes", "max_message"
WAITING_WARNING: Final = "messages for %r were refused, so they and the acks after them wait: %s"
CIRCULAR_WARNING: Final = (
    "messages for %r wait in memory, and are lost if the program ends, because the acks of that queue go ahead to make "
    "room; at 16 MiB, the program stands still until you raise the queue's limit: %s"
)
LOST_WARNING: Final = (
    "%d messages for %r are lost: the queue is still full, and the messages that they were sent for are acknowledged; "
    "give a queue that feeds itself room for all its work, or no limit"
)

log = logging.getLogger("penstock")


class Inputs(Protocol):
    """What a lane has to know about the messages that its process receives."""

    @property
    def is_stopping(self) -> bool: ...

    def find_oldest(self) -> int: ...

    def reads(self, queue: str) -> bool: ...


class _Rejection:
    """What the broker's `error` says about a request with `count` messages."""

    def __init__(self, error: PenstockError, count: int) -> None:
        """Work out from the error whether a smaller request may succeed, and how many messages it should have."""
        self.error = error
        self.count = count
        self.never_fits = never_fits(error)  # It is useless to repeat the same request. This includes a taken id.
        self.is_id_taken = isinstance(error, errors.AlreadyExists)

        fullness = parse_fullness(error.message) if isinstance(error, errors.QueueFull) else None
        self.is_queue_full = fullness is not None
        self.smaller_may_pass = self.never_fits or self.is_queue_full
        self.free_messages: int | None = None  # The queue's free capacity, if its limit on messages was reached.
        if fullness is not None and fullness.unit == MESSAGES:
            self.free_messages = fullness.limit - fullness.used

        # The number of messages to try next: as many as are free, or else half as many. It is 0 or less if none fit.
        self.next_size = count // 2 if self.free_messages is None else self.free_messages


class Lane:
    """Owns the tracked batches of all producers of a queue. From a refusal on, it is repeating until it is empty."""

    def __init__(self, connection: BaseConnection, inputs: Inputs, queue: str, append: Append) -> None:
        self.queue = queue
        self._backlog = Backlog()  # Measures the memory of the batches that wait after a refusal.
        self.is_repeating = False  # True from a repeated refusal until the lane is empty.
        self.is_full = False  # Whether the latest refusal was for a lack of room in the queue.
        self.stall: Stall | None = None  # Set from a pause until the lane stores something or is idle.
        self._is_refused = False  # Whether a refusal, other than an expired session, came since the lane was idle.
        self._connection = connection
        self._inputs = inputs
        self._append = append
        self._waiting: deque[TrackedBatch] = deque()
        self._added_count = self._in_flight = 0  # The batches added so far, and the requests that have no reply.
        self._last_stored = 0  # The highest number of a batch that has stored messages.
        self._oversizes: dict[TrackedBatch, Oversize] = {}  # Batches to split, unless a request in flight overtakes.
        self._body_limit = NO_LIMIT  # The queue's `max_message`, if a refusal has named it since the lane was idle.
        self._is_blocked = False  # Whether nothing may follow the requests in flight.
        self._is_unlimited: bool | None = None  # None until the broker has been asked.
        self._alarm = Alarm(connection, self._advance)  # It is set while the lane pauses after a refusal.
        self._request_size = connection.session.max_batch  # The most messages in a request while the lane repeats.
        self._may_grow = False  # Whether the next acceptance doubles `_request_size`.
        self._pause_ms = PAUSE_MIN_MS
        self._next_warning_ms = {WAITING_WARNING: 0, CIRCULAR_WARNING: 0}  # When each warning may be logged again.
        # Since when the refusals have been of a kind that needs an administrator, such as a missing queue or right.
        self._missing_since_ms: int | None = None

    @property
    def is_busy(self) -> bool:
        return bool(self._in_flight or self._waiting)

    @property
    def is_heavy(self) -> bool:
        return self._backlog.is_heavy

    @property
    def _may_be_stuck(self) -> bool:
        return self.is_repeating and self._is_refused

    def add(self, tracked: TrackedBatch) -> None:
        tracked.number = self._added_count = self._added_count + 1
        self._waiting.append(tracked)
        if self.is_repeating:
            self._backlog.add(tracked, self._connection.now_ms())
        elif self._is_unlimited is None and len(self._waiting) >= BUSY_BATCHES:
            self._is_unlimited = False
            self._connection.ask(Request("describe", {"name": self.queue}, then=self._on_described))
        self._advance()

    def let_leave(self, deadline: Deadline) -> Steps[None]:
        """Wait until the batches that are waiting now have been sent. Call this without the lock.

        If an outage has failed the last of these batches, raise its error. A refusal (`_may_be_stuck`) ends the wait,
        because the caller may be the only one who can make room. An expired session does not end the wait, because the
        next session sends the batches.
        """
        with self._connection.lock:
            if self._may_be_stuck or not self._waiting:
                return
            last = self._waiting[-1]
        yield Wait(lambda: self._may_be_stuck or last not in self._waiting, deadline.remaining_s)
        if isinstance(error := last.batch.error, OUTAGES):
            raise type(error)(error.message, "earlier messages were still waiting, so this request was not sent")

    def end_pause(self) -> None:
        if self._alarm.is_set:
            self._alarm.set(0)

    # -- sending ---------------------------------------------------------------------------------------------------

    def _on_described(self, request: Request) -> None:
        self._is_unlimited = request.error is None and not any(map(request.body["options"].get, LIMITS))

    def _advance(self) -> None:
        """Send waiting batches until none is left, the lane pauses, or a request has to be answered first."""
        while self._waiting and not (self._is_blocked or self._alarm.is_set):
            first_batch = self._waiting[0]
            # Requests may overlap only if no refusal is expected: the queue has no limits, the batch has at most one
            # deduplication id, and the connection works (`stands`). The last matters because the session may expire
            # during an outage, which refuses only the requests that have already left.
            may_pipeline = self._is_unlimited and self._connection.stands and len(first_batch.batch.ids) < 2
            self._is_blocked = self.is_repeating or not may_pipeline
            if self._is_blocked and self._in_flight:
                return

            # Send the first batch, or a part of it. If nothing can follow this request, let further batches join it.
            request_batches = [self._waiting.popleft()]
            batch = first_batch.batch
            # While the lane repeats, it sends a batch in smaller parts, unless the batch is atomic.
            count = (
                self._measure_part(first_batch)
                if self.is_repeating and not first_batch.is_atomic
                else first_batch.remaining
            )
            is_whole = count == len(batch.bodies)
            if self._is_blocked and self._waiting and is_whole and (followers := self._take_followers(batch)):
                request_batches += followers
                batch = join_batches([member.batch for member in request_batches])
                count = len(batch.bodies)

            self._in_flight += 1
            self._append(batch, first_batch.cursor, count, partial(self._handle_reply, request_batches, count))

    def _measure_part(self, tracked: TrackedBatch) -> int:
        """Return the size of a batch's next part. A large message goes alone, since the limit may have been raised."""
        count = min(self._request_size, tracked.remaining)
        if self._body_limit == NO_LIMIT:
            return count
        bodies = tracked.batch.bodies
        large_indexes = (index for index in range(count) if len(bodies[tracked.cursor + index]) > self._body_limit)
        return max(1, next(large_indexes, count))

    def _take_followers(self, first: Batch) -> list[TrackedBatch]:
        """Remove and return the waiting batches that can share the request of `first`.

        These are the next batches that have the same options, as long as the request stays within its size limits.
        """
        session = self._connection.session
        options = first.find_shared_options()
        followers = []
        count = len(first.bodies)
        size = first.size

        while options is not None and self._waiting and self._waiting[0].batch.find_shared_options() == options:
            count = count + self._waiting[0].remaining
            size = size + self._waiting[0].batch.size
            if count > min(self._request_size, session.max_batch) or size > min(JOINED_BYTES, session.max_message // 2):
                break
            followers.append(self._waiting.popleft())
        return followers

    def _handle_reply(self, group: list[TrackedBatch], count: int, request: Request) -> None:
        """Handle the reply to a request, and send the next request.

        The request had `count` messages from the batches in `group`.
        """
        if request.error is None:
            self._accept(group, count, request)
        else:
            self._refuse(group, count, request.error)
        # Once no other reply is outstanding, it is known whether a later batch has overtaken a batch with an oversized
        # message. `_in_flight` still counts this request, so it is 1 then.
        if self._oversizes and self._in_flight == 1:
            self._give_up_overtaken()

        self._in_flight -= 1
        if not self._in_flight:
            self._is_blocked = False
            if not self._waiting:
                # The lane is idle, so forget the refusals.
                self.is_repeating = self.is_full = self._is_refused = False
                self._body_limit = NO_LIMIT
                self._request_size = self._connection.session.max_batch
                self._pause_ms = PAUSE_MIN_MS
                self._missing_since_ms = self.stall = None

        self._advance()

    def _accept(self, group: list[TrackedBatch], count: int, request: Request) -> None:
        """Record the offsets of `count` messages that the broker has stored, and allow larger requests again."""
        # The first acceptance after a refusal usually only sets `_may_grow`. Further ones double the request size.
        self._request_size = max(self._request_size, 2 * count if self._may_grow else count)
        self._may_grow = True
        self._pause_ms = PAUSE_MIN_MS
        self._missing_since_ms = self.stall = None

        head = group[0]
        offset = request.body["offset"]
        if head.number > self._last_stored:
            self._last_stored = head.number
        if count < len(head.batch.bodies):
            # The request had only a part of one batch.
            head.batch.answer = request.body
            head.add_part(count, offset)
            self._finish_part(head)
            return

        # The request had whole batches, whose messages have consecutive offsets.
        for tracked in group:
            tracked.batch.answer = {**request.body, "offset": offset}
            offset += tracked.remaining
            self._finish(tracked)

    def _finish_part(self, tracked: TrackedBatch) -> None:
        """Report the outcome of a part, and let the rest of its batch go next."""
        if tracked.remaining:
            self._waiting.appendleft(tracked)
            tracked.notify_listeners()
        else:
            self._finish(tracked)

    def _finish(self, tracked: TrackedBatch) -> None:
        self._backlog.discard(tracked)
        tracked.sequels.clear()
        tracked.owner._finish(tracked)
        tracked.notify_listeners()

    # -- refusals --------------------------------------------------------------------------------------------------

    def _refuse(self, group: list[TrackedBatch], count: int, error: PenstockError) -> None:
        """Split, repeat or give up the batches of a request with `count` messages that the broker has refused.

        The first case that applies decides. `_request_size` is the most messages that the next request may have.
        """
        head = group[0]
        rejection = _Rejection(error, count)
        oversize = find_oversize(self.queue, head.batch, error)  # None unless a message is too large for the queue.
        self._learn_from(rejection, oversize)

        if len(group) > 1 and rejection.smaller_may_pass:
            # The lane has joined these batches, and they must not fail merely for that. Try fewer of them together.
            self._request_size = max(1, rejection.next_size)
            self._put_back(group)
        elif count > 1 and oversize and not self._may_be_owed(head):
            # One message is too large for the queue. Send the other messages of its batch again. If a later batch that
            # is in flight gets stored first, `_give_up_overtaken` fails them instead.
            self._oversizes[head] = oversize
            self._request_size = rejection.next_size
            self.is_full = False
            self._repeat(group)
        elif self._is_refusal_final(group, error):  # No ack can depend on the batches.
            self._give_up_group(group, rejection)
        elif rejection.is_id_taken and head.is_atomic and count > 1:  # One of several deduplication ids is taken.
            self._handle_taken_id(head, error)
        elif rejection.never_fits and (count == 1 or head.is_atomic):
            # The part cannot be split further, so it fails, and the rest of its batch goes on.
            self.is_full = False
            head.add_part(count, -1, error, blames_input=True)
            self._finish_part(head)
        else:
            self._retry(group, rejection)

    def _learn_from(self, rejection: _Rejection, oversize: Oversize | None) -> None:
        """Update what the lane assumes about its queue."""
        self._may_grow = rejection.free_messages is not None
        if not isinstance(rejection.error, errors.SessionExpired):
            self._is_refused = True
        if self._is_unlimited and not rejection.is_id_taken:
            self._is_unlimited = None  # The queue may have got a limit.
        if oversize:
            self._body_limit = oversize.limit

    def _is_refusal_final(self, group: list[TrackedBatch], error: PenstockError) -> bool:
        """Return whether to report a refusal at once, because no ack can depend on these batches."""
        if self.is_repeating or isinstance(error, OUTAGES):
            return False
        return not any(map(self._may_be_owed, group))

    def _give_up_group(self, group: list[TrackedBatch], rejection: _Rejection) -> None:
        """Fail the refused batches. Unless their content is to blame, fail their sequels too, to leave no gap."""
        if not rejection.never_fits:
            group = group + self._take_sequels(group)
        for tracked in group:
            self._give_up(tracked, rejection.error)

    def _retry(self, group: list[TrackedBatch], rejection: _Rejection) -> None:
        """Send refused batches again: at once if a smaller request may pass, and otherwise after a pause."""
        may_split = self._may_split(group[0], rejection)  # Ask first, because `_repeat` sets `is_repeating`.
        self.is_full = rejection.is_queue_full
        self._repeat(group)

        if may_split:
            self._request_size = rejection.next_size
        # `_in_flight` still counts the refused request.
        elif self._in_flight == 1:  # Otherwise further refusals are on their way.
            self._pause(rejection.error)

    def _may_split(self, head: TrackedBatch, rejection: _Rejection) -> bool:
        """Return whether it is allowed and useful to send a part of a refused batch."""
        if head.is_atomic:
            return False
        # A program that waits for a batch before its ack gets all or nothing, as it does without a consumer.
        if rejection.is_queue_full and head.is_asked and not (head.is_owed or self.is_repeating):
            return False
        return rejection.smaller_may_pass and rejection.count > 1 and rejection.next_size > 0

    def _give_up_overtaken(self) -> None:
        """Fail each batch with an oversized message if a later batch has been stored meanwhile.

        Sending the batch's other messages now would break the order, and no ack depends on them.
        """
        oversizes = self._oversizes
        self._oversizes = {}
        for tracked, oversize in oversizes.items():
            if tracked.number < self._last_stored and tracked in self._waiting:
                self._waiting.remove(tracked)
                for body in tracked.batch.bodies[tracked.cursor :]:
                    tracked.add_part(1, -1, oversize.explain(body))
                self._finish(tracked)

    def _take_sequels(self, group: list[TrackedBatch]) -> list[TrackedBatch]:
        """Remove and return the waiting sequels of the failed batches in `group`, and the sequels of those in turn.

        A sequel is a later batch with outputs of the same released input. Sending it would leave a gap in these
        outputs. A sequel on which an ack may depend stays in the lane.
        """
        candidates = {batch for tracked in group for batch in tracked.sequels}
        sequels = dict[TrackedBatch, None]()
        if candidates:
            for tracked in self._waiting:
                if tracked in candidates and not self._may_be_owed(tracked):
                    sequels[tracked] = None
                    candidates.update(tracked.sequels)

        if sequels:
            self._waiting = deque(batch for batch in self._waiting if batch not in sequels)
        return [*sequels]

    def _handle_taken_id(self, tracked: TrackedBatch, error: PenstockError) -> None:
        """Handle an atomic batch that was refused because one of its deduplication ids is taken.

        If an ack depends on the batch, the messages with new ids must not be dropped, so the batch is split. If an ack
        may still come, wait briefly for it. If the sender may look at the error before an ack, report it instead.
        """
        # `parked_ms` is when the batch entered the backlog.
        waited_ms = self._connection.now_ms() - tracked.parked_ms if self.is_repeating else 0
        # The error cannot wait if the batch has waited long enough for an ack, or a caller waits for an outcome.
        is_urgent = waited_ms >= REFUSAL_GRACE_MS or any(batch.is_asked for batch in (tracked, *self._waiting))
        # The application may be watching a receipt. At first, the receipt may merely be in the hands of `send_many`.
        is_watched = waited_ms >= PAUSE_MIN_MS and tracked.has_receipt()

        # The ack of an unrelated thread must not split the batch of a sender who checks the outcome.
        if tracked.has_own_ack or (tracked.is_owed and not (tracked.is_asked or tracked.has_receipt())):
            # An error would come too late for the ack, so send the batch in halves.
            tracked.is_atomic = False
            self._request_size = tracked.remaining // 2
            self._repeat([tracked])
        elif not self._may_be_owed(tracked):
            self._give_up(tracked, error)
        elif is_urgent or is_watched:
            # Report the error now, but keep a copy of the messages in case an ack comes to depend on them.
            tracked.spare = join_batches([tracked.batch])
            self._give_up(tracked, error)
        else:
            # Try again after a pause that grows with the time waited, since the ack may come by then.
            self._repeat([tracked])
            self._alarm.set(max(PAUSE_MIN_MS, waited_ms // 2))

    def _put_back(self, group: list[TrackedBatch]) -> None:
        """Return refused batches to the front of the waiting batches, in their original order."""
        is_overtaking = self._waiting and self._waiting[0].number < group[0].number  # Several requests were in flight.
        self._waiting.extendleft(reversed(group))
        if is_overtaking:
            self._waiting = deque(sorted(self._waiting, key=lambda batch: batch.number))

    def _repeat(self, group: list[TrackedBatch]) -> None:
        """Put refused batches back to be sent again, and count all waiting batches as backlog."""
        self._put_back(group)
        for tracked in group if self.is_repeating else self._waiting:
            if tracked not in self._backlog.weights:
                self._backlog.add(tracked, self._connection.now_ms())
        self.is_repeating = self._is_blocked = True

    def _give_up(self, tracked: TrackedBatch, error: PenstockError, blames_input: bool = False) -> None:
        tracked.add_part(tracked.remaining, -1, error, blames_input)
        self._finish(tracked)

    def _may_be_owed(self, tracked: TrackedBatch, oldest: int | None = None) -> bool:
        """Return whether an ack depends on a batch or still may. `oldest` saves a call of `Inputs.find_oldest`."""
        if tracked.is_owed:
            return True
        since = self._inputs.find_oldest() if oldest is None else oldest
        return any(
            share.clocks[-1] > since and (share.is_of_receiver or not self._backlog.is_heavy)
            for share in tracked.shares
        )

    def _pause(self, error: PenstockError) -> None:
        """Give up the batches for which this refusal is final, and set the alarm to try the others again.

        The pause doubles each time, up to PAUSE_MAX_MS. A warning about the waiting batches is logged occasionally.
        """
        now_ms = self._connection.now_ms()
        self.stall = self.stall or Stall(now_ms, error)
        # Make each producer send its open batch, so that those messages share the backlog's outcome and deadline.
        for owner in dict.fromkeys(tracked_batch.owner for tracked_batch in self._waiting):
            owner.send_open()
        self._give_up_final(error, now_ms)
        if not self._waiting:
            return

        self._alarm.set(self._pause_ms)
        self._pause_ms = min(2 * self._pause_ms, PAUSE_MAX_MS)
        # If this client consumes the full queue, its acks may have to go ahead of these batches to make room. The
        # listeners are the acks that wait for a batch.
        if self.is_full and self._inputs.reads(self.queue):
            for tracked in [*self._waiting]:
                tracked.notify_listeners()

        # If an ack has gone ahead of a batch, the messages exist only in this process. Warn at once in that case, and
        # otherwise only when the pause has reached its maximum.
        is_at_risk = any(tracked_batch.is_bypassed for tracked_batch in self._waiting)
        warning = CIRCULAR_WARNING if is_at_risk else WAITING_WARNING
        if now_ms >= self._next_warning_ms[warning] and (is_at_risk or self._pause_ms == PAUSE_MAX_MS):
            self._next_warning_ms[warning] = now_ms + WARN_INTERVAL_MS
            log.warning(warning, self.queue, error)

    def _give_up_final(self, error: PenstockError, now_ms: int) -> None:
        """Give up the waiting batches that should not be repeated after `error`.

        An outage gives up all batches, and so does a large backlog while the program is stopping. Otherwise a batch is
        given up if a caller waits for it, if no ack can depend on it, or if a missing queue or right has held it up for
        `MISSING_MS`. Loose batches are given up once the lane has stored nothing for that long, because the acks that
        wait for them may be the only way to make room.
        """
        # Track since when the errors have been of a kind that only an administrator can fix.
        if error.retryable or isinstance(error, errors.SessionExpired):
            self._missing_since_ms = None
        elif self._missing_since_ms is None:
            self._missing_since_ms = now_ms

        # A blocked `send` would keep the program from stopping.
        must_give_up = isinstance(error, OUTAGES) or (self._backlog.is_heavy and self._inputs.is_stopping)
        oldest = self._inputs.find_oldest()
        is_stalled = self.stall is not None and now_ms - self.stall.since_ms >= MISSING_MS
        to_give_up = dict[TrackedBatch, bool]()  # The value says whether the batch has waited for `MISSING_MS`.
        for tracked in self._waiting:
            # The wait counts from the first such error, or from when the batch entered the backlog, whichever is later.
            is_late = (
                self._missing_since_ms is not None
                and now_ms - max(self._missing_since_ms, tracked.parked_ms) >= MISSING_MS
            )
            is_final = is_late or must_give_up or tracked.is_asked or (is_stalled and tracked.is_loose)
            if is_final or not self._may_be_owed(tracked, oldest):
                to_give_up[tracked] = is_late

        self._waiting = deque(batch for batch in self._waiting if batch not in to_give_up)
        # The acks of bypassed batches have gone ahead, so nothing will send their messages again.
        if lost_count := sum(batch.remaining for batch in to_give_up if batch.is_bypassed):
            log.error(LOST_WARNING, lost_count, self.queue)
        for tracked, is_late in to_give_up.items():
            self._give_up(tracked, error, blames_input=is_late)
