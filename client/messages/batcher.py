"""The batching of a producer's messages.

A batch is sent when it is full, when a caller waits for it, or when no other batch is in flight and the `linger` time
is over. So a single message leaves at once, and under load each batch grows while the previous batch is in flight.
"""

from ...common.errors import AlreadyExists, InvalidArgument, PenstockError, QueueFull, TooLarge
from ..types.message_options import Shape
from .batch import BATCH_BYTES, BATCH_MAX, Batch

IN_FLIGHT_MAX = 16  # `send` blocks once this many batches are unanswered
IN_FLIGHT_BYTES = 16 * 2**20
NEVER_STORED = TooLarge, QueueFull, AlreadyExists, InvalidArgument  # After a timeout, a batch may still be stored.


class Batcher:
    """Tracks one producer's batches.

    `open` is the batch that accepts new messages, and `in_flight` has the batches that are sent but unanswered.
    `is_crowded` is true when so many batches are in flight that senders must wait.
    """

    def __init__(self, linger_ms: int = 0, batch_max: int = BATCH_MAX, batch_bytes: int = BATCH_BYTES) -> None:
        if batch_max < 1 or batch_bytes < 1:
            raise InvalidArgument("batch_max and batch_bytes must be at least 1")
        self.open: Batch | None = None
        self.in_flight: dict[Batch, None] = {}  # used as an ordered set
        self.in_flight_bytes = 0
        self.parked: set[Batch] = set()  # the batches of `in_flight` that are in a backlog, which has its own limit
        self.is_crowded = False
        self.last_stored = 0  # the highest `Batch.number` of an answered batch whose messages may be stored
        self._sent_count = 0
        self._linger_ms = linger_ms
        self._max_messages = batch_max
        self._max_bytes = batch_bytes

    def begin(self, shape: Shape | None = None, now_ms: int = 0) -> Batch:
        """Open a new batch."""
        self.open = batch = Batch(shape, now_ms, self._max_messages, self._max_bytes)
        return batch

    def find_due(self, now_ms: int) -> Batch | None:
        """Return the open batch if it should be sent now, and None otherwise."""
        batch = self.open
        if batch is None:
            return None
        if batch.full:
            return batch
        return batch if not self.in_flight and now_ms - batch.opened_ms >= self._linger_ms else None

    def due_ms(self) -> int | None:
        """Return the time at which the open batch's `linger` ends.

        Returns None if there is no open batch, or if another batch is in flight.
        """
        return self.open.opened_ms + self._linger_ms if self.open is not None and not self.in_flight else None

    def mark_sent(self, batch: Batch) -> None:
        """Record that the batch has been sent."""
        if batch is self.open:
            self.open = None
        batch.sent = True
        self._sent_count += 1
        batch.number = self._sent_count

        # A single small batch cannot make senders wait, so the common case skips the update.
        is_alone = not self.in_flight
        self.in_flight[batch] = None
        self.in_flight_bytes += batch.size
        if not is_alone or self.in_flight_bytes >= IN_FLIGHT_BYTES:
            self._update_crowded()

    def park(self, batch: Batch) -> None:
        """Record that a backlog has taken over this batch."""
        self.parked.add(batch)
        self.in_flight_bytes -= batch.size
        self._update_crowded()

    def _update_crowded(self) -> None:
        active_count = len(self.in_flight) - len(self.parked)
        self.is_crowded = active_count >= IN_FLIGHT_MAX or self.in_flight_bytes >= IN_FLIGHT_BYTES

    def mark_answered(self, batch: Batch, offset: int, log_index: int, error: PenstockError | None) -> None:
        """Record the broker's reply, and free the batch's messages, since a receipt may keep the batch alive."""
        del self.in_flight[batch]
        if batch in self.parked:
            self.parked.remove(batch)
        else:
            self.in_flight_bytes -= batch.size
        if self.is_crowded:
            self._update_crowded()

        # An offset of -1 means that the batch has failed, but only some errors prove that nothing was stored.
        may_be_stored = offset >= 0 or not isinstance(error, NEVER_STORED)
        if may_be_stored and batch.number > self.last_stored:
            self.last_stored = batch.number

        batch.bodies = []
        batch.headers = None
        batch.shape = None
        batch.times = []
        batch.offset = offset
        batch.log_index = log_index
        batch.error = error
        batch.done = True
