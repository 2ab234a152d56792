"""Sends the neighbours of a message that exceeds its queue's `max_message` again. The connection's lock must be held.

The broker refuses a whole batch, and its error names the limit. The producer then holds back new batches until those in
flight are answered, and sends the small messages again, unless that would put them behind a later message. From then
on it knows the limit, and nothing follows a batch with a large message until that batch is answered. The broker still
decides about each large message, because the limit may have been raised.
"""

import sys
from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from ...common.errors import PenstockError, TooLarge
from ...protocol.refusal_texts import describe_large_body, parse_body_limit
from ..session.request import Request
from .batch import NOT_STORED, Append, Batch
from .batcher import Batcher

NO_LIMIT: Final = sys.maxsize
OVERTAKEN: Final = (
    "the smaller messages of its batch were refused too, because a later message may already be stored, and they would "
    "be out of order"
)
OVERTAKEN_HINT: Final = "send them again; to avoid this, wait for the receipt of each message that may be too large"


class Oversize(NamedTuple):
    """The broker's refusal of a batch for a body that has more than `limit` bytes."""

    queue: str
    limit: int
    error: PenstockError

    def explain(self, body: bytes) -> TooLarge:
        """Return the error for a large body, or for a small one that cannot be sent again."""
        if len(body) > self.limit:
            return TooLarge(describe_large_body(len(body), self.queue, self.limit), self.error.hint)
        return self.explain_neighbours()

    def explain_neighbours(self) -> TooLarge:
        return TooLarge(f"{self.error.message}; {OVERTAKEN}", OVERTAKEN_HINT)


def find_oversize(queue: str, batch: Batch, error: PenstockError) -> Oversize | None:
    """Return the details if a batch of single sends was refused for a large body, and otherwise None."""
    limit = parse_body_limit(error.message) if isinstance(error, TooLarge) and not batch.is_one_send else None
    return None if limit is None else Oversize(queue, limit, error)


class Owner(Protocol):
    """The interface that a resender needs from its producer."""

    queue: str
    _batcher: Batcher

    def _send(self, batch: Batch) -> None: ...

    def _end(self, batch: Batch, body: Mapping[str, Any], error: PenstockError | None, refused: int) -> None: ...


class Resender:
    """Decides when the batches of a producer leave, from its first large message on."""

    def __init__(self, owner: Owner, append: Append) -> None:
        self._owner = owner
        self._batcher = owner._batcher
        self._append = append
        self._limit = NO_LIMIT  # The largest body that the queue accepts, according to the latest refusal.
        self._waiting: deque[Batch] = deque()  # The batches that have not left yet, in order.
        self._refused: list[Batch] = []  # These batches wait for the replies to all batches in flight.
        self._oversizes: dict[Batch, Oversize] = {}  # The refusal of each batch that will be sent again.
        self._suspect: Batch | None = None  # A batch in flight that the broker will probably refuse.
        self._is_advancing = False

    def add(self, batch: Batch) -> None:
        self._waiting.append(batch)
        self.advance()

    def on_refusal(self, batch: Batch, oversize: Oversize) -> None:
        """Handle a batch that the broker has refused for a large body, and remember the queue's limit.

        If all its messages are too large, the batch fails. Otherwise its small messages are queued to be sent again.
        """
        self._limit = oversize.limit
        if batch is self._suspect:
            self._suspect = None

        if min(map(len, batch.bodies)) > oversize.limit:
            self._finish(batch, oversize, {}, NOT_STORED)
        else:
            self._refused.append(batch)
            self._oversizes[batch] = oversize
            self.advance()

    def advance(self) -> None:
        """Send the waiting batches that may leave now."""
        if self._is_advancing:  # Sending a batch can deliver replies.
            return
        self._is_advancing = True
        try:
            while (batch := self._take_next()) is not None:
                self._send(batch)
        finally:
            self._is_advancing = False

    def _take_next(self) -> Batch | None:
        """Remove and return the next batch that may be sent, or return None if there is none or it has to wait."""
        # Nothing may follow a batch with a large message until that batch is answered.
        if self._suspect is not None:
            if not self._suspect.done:
                return None
            if self._suspect.error is None:
                self._limit = NO_LIMIT  # The large message was accepted, so the limit has been raised.
            self._suspect = None

        # Refused batches go first, in their original order, but only once no request is unanswered. `in_flight` also
        # counts the batches that are waiting here.
        if self._refused:
            if len(self._batcher.in_flight) > len(self._waiting) + len(self._refused):
                return None
            self._waiting.extendleft(sorted(self._refused, key=lambda batch: batch.number, reverse=True))
            self._refused.clear()
        return self._waiting.popleft() if self._waiting else None

    def _send(self, batch: Batch) -> None:
        """Send a new batch as a whole, or send the small messages of a refused batch again."""
        oversize = self._oversizes.pop(batch, None)
        if oversize is None:
            may_be_split = batch.tracked is None and not batch.is_one_send  # A lane splits tracked batches itself.
            # A batch with both small and large messages will probably be refused, and must not be overtaken.
            if may_be_split and min(map(len, batch.bodies)) <= self._limit < max(map(len, batch.bodies)):
                self._suspect = batch
            self._owner._send(batch)
            return

        # The batch was refused before, so only its small messages are left to send.
        small_indexes = [index for index, body in enumerate(batch.bodies) if len(body) <= oversize.limit]
        if batch.number < self._batcher.last_stored:  # A later batch may be stored, so resending would break the order.
            self._finish(batch, oversize, dict.fromkeys(small_indexes, oversize.explain_neighbours()), NOT_STORED)
        else:
            handle_reply = partial(self._handle_reply, batch, oversize, small_indexes)
            self._append(_select_messages(batch, small_indexes), 0, len(small_indexes), handle_reply)

    def _handle_reply(self, batch: Batch, oversize: Oversize, indexes: list[int], request: Request) -> None:
        if request.error is None:
            offsets = {index: offset for offset, index in enumerate(indexes, request.body["offset"])}
            self._finish(batch, oversize, offsets, request.body)
        elif (new_oversize := find_oversize(self._owner.queue, batch, request.error)) is not None:
            self.on_refusal(batch, new_oversize)
        else:
            self._finish(batch, oversize, dict.fromkeys(indexes, request.error), NOT_STORED)

    def _finish(
        self, batch: Batch, oversize: Oversize, neighbours: Mapping[int, int | PenstockError], reply: Mapping[str, Any]
    ) -> None:
        """End a batch that had a large message, and record the outcome of each message.

        `neighbours` has the offset or the error of each small message, by its index. Each large message gets a TooLarge
        error. `reply` is the broker's reply for the small messages, or NOT_STORED.
        """
        batch.outcomes = [
            neighbours[index] if index in neighbours else oversize.explain(body)
            for index, body in enumerate(batch.bodies)
        ]
        errors = {index: outcome for index, outcome in enumerate(batch.outcomes) if not isinstance(outcome, int)}
        batch.unseen = set(errors)

        # `flush` raises one error for the batch. Choose a small message's error if there is one (False sorts first),
        # because the loss of small messages is the greater surprise.
        reported_index = min(errors, key=lambda index: index not in neighbours)
        self._owner._end(batch, reply, errors[reported_index], len(errors))


def _select_messages(batch: Batch, indexes: list[int]) -> Batch:
    """Return a new batch with the messages at these indexes."""
    selection = Batch(batch.shape)
    selection.span = batch.span
    selection.bodies = [batch.bodies[index] for index in indexes]
    if batch.times:
        selection.times = [batch.times[index] for index in indexes]
    if (headers := batch.all_headers()) is not None:
        selection.headers = [headers[index] for index in indexes]
    return selection
