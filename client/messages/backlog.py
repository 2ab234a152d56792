"""Repeats the refused batches that acks depend on, in order and in parts that fit (decision 63).

All producers of a client share one backlog for each queue. The connection's lock must be held.
"""

from __future__ import annotations

import logging
from collections import deque
from functools import partial
from typing import Final

from ...common import errors
from ...common.errors import PenstockError
from ...protocol.refusal_texts import MESSAGES, parse_fullness
from ..connection.alarm import Alarm
from ..connection.base_connection import BaseConnection
from ..session.request import Request
from .held_acks import wake
from .refusals import WARN_MS, Blame, Part
from .tracked_sends import SendTracker, TrackedBatch

PAUSE_MIN_MS: Final = 5
PAUSE_MAX_MS: Final = 1_000
MISSING_MS: Final = 25_000  # How long a batch waits for a missing queue or right.
BYTES_MAX: Final = 16 << 20  # `send` waits at this size, without the batches whose receipts the application keeps.
BATCH_OVERHEAD: Final = 1_000
# The session has already waited for `retry_for`, or cannot go on at all.
OUTAGES: Final = errors.Timeout, errors.NoQuorum, errors.NotPrimary, errors.Closed, errors.Unauthenticated
OF_MESSAGE: Final = errors.TooLarge, errors.InvalidArgument, errors.AlreadyExists
WAITING: Final = "messages for %r were refused, so they and the acks after them wait: %s"
CIRCULAR: Final = (
    "messages for %r wait in memory, and are lost if the program ends, because the acks of that queue go ahead to make "
    "room; at 16 MiB, the program stands still until you raise the queue's limit: %s"
)
LOST: Final = (
    "%d messages for %r are lost: the queue is still full, and the messages that they were sent for are acknowledged; "
    "give a queue that feeds itself room for all its work, or no limit"
)

log = logging.getLogger("penstock")


class Backlog:
    """Sends one part at a time. A refusal shrinks the part, and two acceptances in a row double it."""

    def __init__(self, connection: BaseConnection, tracker: SendTracker, queue: str) -> None:
        self.queue = queue
        self.batches: deque[TrackedBatch] = deque()
        self.is_full = False  # Whether the latest refusal was for a lack of room in the queue.
        self._connection, self._tracker = connection, tracker
        self._alarm = Alarm(connection, self._offer)
        self._size, self._may_grow = 1, False
        self._pause_ms, self._warn_ms = PAUSE_MIN_MS, 0
        self._missing_ms: int | None = None  # Since when the refusals have been of a kind that needs an administrator.
        self._unsent = 0  # So many batches at the end have never been sent.
        self._bytes = self._kept_bytes = self._review_bytes = 0
        self._kept: set[TrackedBatch] = set()  # The batches that had a receipt at the latest review.

    @property
    def is_heavy(self) -> bool:
        return self._bytes - self._kept_bytes >= BYTES_MAX

    def add_refused(self, tracked: TrackedBatch, error: PenstockError) -> bool:
        """Take over a batch after its first refusal, if an ack depends on it or still may. Return whether one does."""
        if isinstance(error, (errors.AlreadyExists, *OUTAGES)):
            return False
        if not self._is_needed(tracked, 0 if tracked.is_owed else self._tracker.find_oldest()):
            return False
        self._insert(max(1, len(self.batches) - self._unsent), tracked)  # The first batch may be in flight.
        if len(self.batches) == 1:
            self._handle_refusal(tracked, len(tracked.batch.bodies), error)
        return True

    def add_unsent(self, tracked: TrackedBatch) -> None:
        """Add a new batch, which must not overtake the refused batches."""
        self._insert(len(self.batches), tracked)
        self._unsent += 1

    def end_pause(self) -> None:
        if self._alarm.is_set:
            self._alarm.set(0)

    def _insert(self, position: int, tracked: TrackedBatch) -> None:
        self.batches.insert(position, tracked)
        tracked.parked_ms = self._connection.now_ms()
        tracked.producer._batcher.park(tracked.batch)
        if self._kept_bytes >= self._review_bytes:  # A review for every batch would take quadratic time.
            self._kept = {each for each in self._kept if each.is_kept()}
            self._kept_bytes = sum(map(_weigh, self._kept))
            self._review_bytes = self._kept_bytes * 5 // 4
        self._kept.add(tracked)
        self._kept_bytes += _weigh(tracked)
        self._bytes += _weigh(tracked)

    def _is_needed(self, tracked: TrackedBatch, oldest: int) -> bool:
        if tracked.is_asked:
            return False
        if self.is_heavy and self._tracker.is_stopping:  # A blocked `send` would keep the program from stopping.
            return False
        return tracked.is_owed or any(
            share.clocks[-1] > oldest and (share.is_of_receiver or not self.is_heavy) for share in tracked.shares
        )

    def _offer(self) -> None:
        if not self.batches:
            self.is_full = False
            self._pause_ms, self._missing_ms, self._unsent, self._review_bytes = PAUSE_MIN_MS, None, 0, 0
            return
        tracked = self.batches[0]
        left = len(tracked.batch.bodies) - tracked.cursor
        count = left if tracked.is_atomic else min(self._size, left)
        tracked.producer._append(tracked.batch, tracked.cursor, count, partial(self._answered, tracked, count))

    def _answered(self, tracked: TrackedBatch, count: int, request: Request) -> None:
        if request.error is not None:
            self._handle_refusal(tracked, count, request.error)
            return
        self._size = max(self._size, 2 * count if self._may_grow else count)
        self._may_grow, self._pause_ms, self._missing_ms = True, PAUSE_MIN_MS, None
        tracked.batch.answer = request.body
        self._advance(tracked, Part(tracked.cursor, tracked.cursor + count, request.body["offset"]))

    def _handle_refusal(self, tracked: TrackedBatch, count: int, error: PenstockError) -> None:
        fullness = parse_fullness(error.message) if isinstance(error, errors.QueueFull) else None
        never_fits = isinstance(error, OF_MESSAGE) or (fullness is not None and fullness.needed > fullness.most)
        is_divisible = count > 1 and not tracked.is_atomic
        self.is_full = fullness is not None and (is_divisible or not never_fits)
        room = fullness.most - fullness.held if fullness is not None and fullness.unit == MESSAGES else None
        self._may_grow = room is not None
        size = count // 2 if room is None else room
        if is_divisible and (self.is_full or never_fits) and size > 0:
            self._size = size
            self._offer()
        elif never_fits and not is_divisible:
            self._advance(tracked, Part(tracked.cursor, tracked.cursor + count, -1, error, Blame.INPUT))
        else:
            self._pause(error)

    def _advance(self, tracked: TrackedBatch, part: Part) -> None:
        tracked.parts.append(part)
        tracked.cursor = part.end
        is_finished = part.end == len(tracked.batch.bodies)
        if is_finished:
            self.batches.popleft()
        self._offer()
        if is_finished:
            self._finish(tracked)
        else:
            wake(tracked)

    def _finish(self, tracked: TrackedBatch) -> None:
        self._bytes -= _weigh(tracked)
        if tracked in self._kept:
            self._kept.remove(tracked)
            self._kept_bytes -= _weigh(tracked)
        tracked.producer._end_in_parts(tracked)

    def _pause(self, error: PenstockError) -> None:
        """Give up the batches for which this refusal is final, and try the others again later."""
        now_ms = self._connection.now_ms()
        for producer in dict.fromkeys(each.producer for each in self.batches):
            if producer._batcher.open is not None and producer._batcher.open.tracked is not None:
                producer.send_open()  # Its messages now share the fate and the deadline of the backlog.
        final = self._take_final(error, now_ms)
        if self.batches:
            self._alarm.set(self._pause_ms)
            self._pause_ms = min(2 * self._pause_ms, PAUSE_MAX_MS)
        else:
            self._offer()
        if lost := sum(len(each.batch.bodies) - each.cursor for each in final if each.is_bypassed):
            log.error(LOST, lost, self.queue)
        for tracked in final:
            self._finish(tracked)
        if self.is_full and any(self.queue in consumer._sources for consumer in self._tracker.consumers):
            for tracked in [*self.batches]:
                wake(tracked)
        if self.batches and now_ms >= self._warn_ms:
            is_at_risk = self.batches[0].is_bypassed
            if is_at_risk or self._pause_ms == PAUSE_MAX_MS:
                self._warn_ms = now_ms + WARN_MS
                log.warning(CIRCULAR if is_at_risk else WAITING, self.queue, error)

    def _take_final(self, error: PenstockError, now_ms: int) -> list[TrackedBatch]:
        if error.retryable or isinstance(error, errors.SessionExpired):
            self._missing_ms = None
        elif self._missing_ms is None:
            self._missing_ms = now_ms
        oldest, final, waiting = self._tracker.find_oldest(), [], deque[TrackedBatch]()
        for tracked in self.batches:
            is_late = self._missing_ms is not None and now_ms - max(self._missing_ms, tracked.parked_ms) >= MISSING_MS
            if is_late or isinstance(error, OUTAGES) or not self._is_needed(tracked, oldest):
                blame = Blame.INPUT if is_late else Blame.NOBODY
                tracked.parts.append(Part(tracked.cursor, len(tracked.batch.bodies), -1, error, blame))
                final.append(tracked)
            else:
                waiting.append(tracked)
        self.batches = waiting
        return final


def _weigh(tracked: TrackedBatch) -> int:
    return tracked.batch.size + BATCH_OVERHEAD
