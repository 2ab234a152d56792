"""The protocol that transfers a snapshot from the primary to one replica. This module does no I/O.

A snapshot is a sequence of pieces, numbered from 0 (storage/snapshot_export.py describes them). The receiver accepts
pieces only in order, and answers each with the number of the piece that it needs next. The sender keeps at most
WINDOW_BYTES unacknowledged. If there is no progress for RESEND_MS, it resends from the first missing piece (go-back-N).
Both sides may lose messages or restart at any time.

A receiver must never combine pieces of two different snapshots. So a snapshot is identified by its sender, term and
last entry, and also by the checksum of its first piece, because a primary that restarts has the same entries but may
have fewer rows. The last piece contains a digest of all the other pieces. Only if the digest matches is `arrived` set,
and only then may `SnapshotService` install the snapshot. A snapshot that ends at or below the commit index is refused,
because it would replace newer entries that this node has acknowledged.
"""

from collections import deque
from collections.abc import Callable, Collection
from typing import Any, NamedTuple, Protocol

import msgpack

from ...common.flow import HANDLED_BYTES_PER_MS
from ...peers.transport.messages import SnapshotChunk
from ..storage.snapshot_export import chain
from ..storage.snapshot_import import BadSnapshot, NoRoom

WINDOW_BYTES = 4 << 20  # The most snapshot bytes that may be sent to one node without being acknowledged.
RESEND_MS = 500  # After this long without progress, the sender resends the unacknowledged pieces.
# After this long without progress, the sender gives up, because an open snapshot makes the data file grow.
GIVE_UP_MS = 10_000
# If a snapshot makes no progress for this long, the receiver accepts any other snapshot instead, even an older one.
STALE_MS = 5_000
REJECT_MS = 10_000  # How long the receiver ignores a snapshot that turned out to be bad.
NO_PIECE = (1 << 63) - 1  # In an acknowledgement, this piece number means that no more pieces are needed.


class Source(Protocol):
    """A snapshot to send. It contains everything up to log entry `index`, whose term is `index_term`."""

    index: int
    index_term: int

    @property
    def highest_piece(self) -> int:
        """The highest piece number that can be passed to `piece` so far.

        Reading that piece makes the next one available.
        """

    def piece(self, number: int) -> tuple[bytes, bool]:
        """Return the piece's payload and whether it is the last piece. Repeated calls return the same result."""


class Sink(Protocol):
    """Stores a snapshot while it is received."""

    def write(self, payload: bytes) -> int:
        """Store the records of one piece and return their count. Raises BadSnapshot."""

    def discard(self) -> None:
        """Delete everything that has been stored."""


class SnapshotPiece(NamedTuple):
    """One piece of a snapshot, ready to be sent."""

    number: int
    last: bool
    payload: bytes


class SnapshotSender:
    """Sends one snapshot to one node."""

    def __init__(self, source: Source, now_ms: int) -> None:
        self._source = source
        self._next = 0  # The number of the next piece to send.
        self._acked = 0  # The receiver has all pieces below this number.
        # The piece that the receiver last asked for, if it had already acknowledged that piece, and otherwise None.
        self._requested_again: int | None = None
        self._count: int | None = None  # The total number of pieces, once the last piece has been read.
        self._unacked: deque[tuple[int, int]] = deque()  # The (number, size in bytes) of each unacknowledged piece.
        self._unacked_bytes = 0
        self._progress_ms = now_ms  # When the transfer last made progress. GIVE_UP_MS counts from here.
        self._sent_ms = now_ms  # When a piece was last sent or acknowledged. RESEND_MS counts from here.

    @property
    def is_done(self) -> bool:
        """Whether the receiver needs no further piece."""
        return self._acked == NO_PIECE or (self._count is not None and self._acked >= self._count)

    def is_stuck(self, now_ms: int) -> bool:
        return now_ms >= self._progress_ms + GIVE_UP_MS

    def acknowledge(self, next_piece: int, now_ms: int) -> None:
        """Handle an acknowledgement, which says that the receiver needs piece `next_piece` next."""
        self._requested_again = next_piece if next_piece < self._acked else None
        if next_piece > self._acked:
            self._acked = next_piece
            self._next = max(self._next, next_piece)
            self._progress_ms = self._sent_ms = now_ms
            # Take the acknowledged pieces, each stored as (number, size), out of the window.
            while self._unacked and self._unacked[0][0] < next_piece:
                self._unacked_bytes -= self._unacked.popleft()[1]
        # A request for piece 0 means that the receiver has restarted. A request for any other acknowledged piece may
        # just be a delayed message.
        elif next_piece == 0 and self._acked > 0:
            self._acked = 0
            self._rewind()

    def on_data_leaving(self, now_ms: int) -> None:
        """Do not count the time since the last piece was sent, because pieces are still on their way."""
        self._progress_ms = min(now_ms, self._progress_ms + now_ms - self._sent_ms)
        self._sent_ms = now_ms

    @property
    def _resend_ms(self) -> int:
        """When the unacknowledged pieces are sent again. The receiver is silent while it writes them."""
        return self._sent_ms + RESEND_MS + self._unacked_bytes // HANDLED_BYTES_PER_MS

    def _rewind(self) -> None:
        self._next = self._acked
        self._unacked.clear()
        self._unacked_bytes = 0

    def next_pieces(self, now_ms: int, bytes_max: int) -> list[SnapshotPiece]:
        """Return the snapshot pieces to send now, about `bytes_max` bytes in total.

        Sending pauses while WINDOW_BYTES are unacknowledged.
        """
        if self._unacked and now_ms >= self._resend_ms:
            # If the receiver still asks for a piece that it had acknowledged, it has restarted since, so resend from
            # that piece.
            self._acked = self._acked if self._requested_again is None else self._requested_again
            self._rewind()

        pieces: list[SnapshotPiece] = []
        while bytes_max > 0 and self._may_send:
            # The receiver may ask for a piece that has not been read from disk yet, if it got the preceding pieces in
            # an earlier transfer of the same snapshot. The preceding pieces are then read but not sent.
            number = min(self._next, self._source.highest_piece)
            payload, is_last = self._source.piece(number)
            bytes_max -= max(len(payload), 1)
            if is_last:
                self._count = number + 1
            if number < self._next:
                self._progress_ms = now_ms
                continue

            pieces.append(SnapshotPiece(number, is_last, payload))
            self._unacked.append((number, len(payload)))
            self._unacked_bytes += len(payload)
            self._next += 1
            self._sent_ms = now_ms
        return pieces

    @property
    def _may_send(self) -> bool:
        has_more = self._acked != NO_PIECE and (self._count is None or self._next < self._count)
        return has_more and self._unacked_bytes < WINDOW_BYTES

    def next_ms(self, now_ms: int) -> int:
        """Return the time at which `next_pieces` or `is_stuck` must next be called."""
        if self._may_send:
            return now_ms
        return min(self._resend_ms, self._progress_ms + GIVE_UP_MS)


class Arrived(NamedTuple):
    """The index and term of the last log entry in a completely received snapshot."""

    index: int  # type: ignore[assignment]
    index_term: int


class SnapshotReceiver:
    """Receives one snapshot at a time."""

    def __init__(self, formats: Collection[int], open_sink: Callable[[int], Sink]) -> None:
        """Create a receiver.

        `formats` lists the disk formats that this node can read. `open_sink` creates the object that stores the
        snapshot, given the approximate size of the snapshot in bytes.
        """
        self._formats = formats
        self._open_sink = open_sink
        self.sink: Sink | None = None  # Stores the snapshot being received, or is None if there is none.
        self.arrived: Arrived | None = None  # Set when the snapshot is complete.
        # Identifies the snapshot being received, as (sender, sender's term, index of its last entry, term of that
        # entry).
        self._stream = (0, 0, 0, 0)
        self._first_checksum = 0  # The checksum of the current snapshot's first piece.
        # The (term, last log index) of the snapshot being received. A snapshot with a higher pair replaces it.
        self._version = (0, 0)
        self._next = 0  # The number of the next piece that is needed.
        # The number of records received so far and a digest of the pieces. The last piece must agree with both.
        self._record_count = 0
        self._digest = b""
        self._progress_ms = 0  # When a piece was last accepted.
        self._rejected = (0, 0, 0, 0)  # Identifies the most recent bad snapshot, in the same form as `_stream`.
        self._rejected_ms = 0

    def handle(self, chunk: SnapshotChunk, commit: int, now_ms: int) -> int | None:
        """Handle a piece, and return the number of the next piece needed, or None to send no acknowledgement.

        `commit` is this node's commit index. Raises BadSnapshot or NoRoom if the snapshot had to be discarded.
        """
        self.discard_outdated(commit)
        if chunk.index <= commit:  # This node already has everything that the snapshot contains.
            return NO_PIECE

        # `stream` identifies the piece's snapshot. Ignore a damaged piece, and a snapshot that was just rejected.
        stream = (chunk.sender, chunk.term, chunk.index, chunk.index_term)
        if not chunk.is_sound or (stream == self._rejected and now_ms < self._rejected_ms + REJECT_MS):
            return None
        if stream == self._stream and chunk.number == 0 and chunk.checksum != self._first_checksum:
            self.discard()  # The sender has exported the snapshot again, and the pieces have changed.
        # Switch to another snapshot only if it may replace the current one, and only from its first piece.
        if stream != self._stream:
            # `_is_replaced_by` is true if there is no current snapshot, or if it is older than the chunk's snapshot or
            # has stalled.
            if not self._is_replaced_by(chunk, now_ms):
                return None
            if chunk.number:
                return 0  # Ask the sender to start with the first piece.

        # Accept the next piece of the current snapshot, or the first piece of a new one.
        if (self.arrived is None and chunk.number == self._next) or stream != self._stream:
            try:
                self._accept(chunk, stream, now_ms)
            except BadSnapshot, NoRoom:
                self._stream = stream  # `reject` remembers the snapshot that `_stream` identifies.
                self.reject(now_ms)
                raise
        return self._next

    def discard_outdated(self, commit: int) -> None:
        """Discard the current snapshot if Raft has committed its last entry in the meantime."""
        if self.sink is not None and self._stream[2] <= commit:
            self.discard()

    def discard(self) -> None:
        """Delete the pieces received so far, and forget which snapshot they belonged to."""
        sink = self.sink
        self.sink = None
        self.arrived = None
        self._stream = (0, 0, 0, 0)
        self._version = (0, 0)
        self._next = 0
        if sink is not None:
            sink.discard()

    def reject(self, now_ms: int) -> None:
        """Discard a bad snapshot, and ignore it for REJECT_MS."""
        self._rejected = self._stream
        self._rejected_ms = now_ms
        self.discard()

    def release(self) -> None:
        """Get ready for another snapshot after the current one was installed, without deleting its data."""
        self.sink = None
        self.discard()

    def _is_replaced_by(self, chunk: SnapshotChunk, now_ms: int) -> bool:
        is_newer = (chunk.term, chunk.index) > self._version
        return self.sink is None or is_newer or now_ms >= self._progress_ms + STALE_MS

    def _accept(self, chunk: SnapshotChunk, stream: tuple[int, int, int, int], now_ms: int) -> None:
        """Store the next piece of a snapshot. Raises BadSnapshot or NoRoom.

        The first piece starts the snapshot. The last piece has the record count and the digest, and completes the
        snapshot if they match what has arrived.
        """
        self._progress_ms = now_ms
        if chunk.number == 0:
            self._begin(chunk, stream)
        elif chunk.last:
            if _unpack(chunk.payload) != (self._record_count, self._digest):
                raise BadSnapshot(f"it differs from what was sent: {self._record_count} records arrived")
            self.arrived = Arrived(chunk.index, chunk.index_term)
        else:
            assert self.sink is not None
            self._record_count += self.sink.write(chunk.payload)
            self._digest = chain(self._digest, chunk.payload)
        self._next = chunk.number + 1

    def _begin(self, chunk: SnapshotChunk, stream: tuple[int, int, int, int]) -> None:
        """Discard the current snapshot, and start a new one from its first piece, which has its disk format and size.

        Raises BadSnapshot if this node cannot read that format.
        """
        self.discard()
        disk_format, size = _unpack(chunk.payload)
        if disk_format not in self._formats:
            supported = ", ".join(map(str, self._formats))
            raise BadSnapshot(
                f"it has disk format {disk_format}, and this node reads {supported}: install a newer version on it"
            )

        self.sink = self._open_sink(size)
        self._stream = stream
        self._first_checksum = chunk.checksum
        self._version = (chunk.term, chunk.index)
        self._record_count = 0
        self._digest = chain(b"", chunk.payload)


def _unpack(payload: bytes) -> tuple[Any, Any]:
    try:
        first, second = msgpack.unpackb(payload)
    except Exception as error:  # msgpack raises many exception types, and all of them mean a bad piece.
        raise BadSnapshot(f"its first or last piece cannot be decoded: {type(error).__name__}") from error
    return first, second
