"""Publishes the lines of stdin as they arrive, for `penstock push QUEUE -`."""

import io
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from queue import Empty, Queue
from typing import TYPE_CHECKING, BinaryIO, Final

from ...client.messages.in_order import PART_BYTES, PART_MAX, Sent
from ...common.errors import Interrupted, PenstockError, TooLarge

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

READ_BYTES: Final = 1 << 16
CHUNKS_AHEAD: Final = 4
STOPPED_MESSAGE: Final = "a signal has stopped the command"
BATCH_WAIT_S: Final = 0.25  # A line waits this long for further lines to share its batch.


class ArrivingInput(io.RawIOBase):
    """A file that calls `before_read` while it waits for data. It uses a thread, because Windows cannot poll pipes."""

    def __init__(self, file: BinaryIO) -> None:
        # Called with False before each read, and with True whenever no data has arrived for BATCH_WAIT_S.
        self.before_read: Callable[[bool], None] = lambda is_paused: None
        self.signals: Sequence[int] = ()  # After a signal, the end of the file may be in the middle of a line.
        # The data that the thread has read ahead. b"" marks the end of the file, and an exception is raised in turn.
        self._chunks: Queue[bytes | BaseException] = Queue(CHUNKS_AHEAD)
        self._current_chunk: bytes | BaseException | None = (
            None  # The unread rest of a chunk, or None if there is none.
        )
        # Python cannot exit while a thread holds the lock of a buffered stdin.
        threading.Thread(target=self._read_ahead, args=(getattr(file, "raw", file),), daemon=True).start()

    def readable(self) -> bool:
        return True

    def stop(self) -> None:
        """Make reading raise Interrupted after the data that has already been taken from the file."""
        self._chunks.put(Interrupted(STOPPED_MESSAGE))

    def readinto(self, buffer: WriteableBuffer) -> int:
        """Wait for data, copy it into `buffer`, and return the number of bytes, or 0 at the end of the file.

        Raise Interrupted after `stop` or a signal, and re-raise any error of the reading thread.
        """
        # The argument says whether the input has paused.
        self.before_read(False)
        while self._current_chunk is None:
            try:
                self._current_chunk = self._chunks.get(timeout=BATCH_WAIT_S)
            except Empty:
                self.before_read(True)

        if isinstance(chunk := self._current_chunk, BaseException):
            raise chunk
        if not chunk and self.signals:
            raise Interrupted(STOPPED_MESSAGE)

        view = memoryview(buffer)
        count = min(len(chunk), len(view))
        view[:count] = chunk[:count]
        # Keep the rest of the chunk. At the end of the file, keep b"", so that later reads also return 0.
        self._current_chunk = (chunk[count:] or None) if chunk else chunk
        return count

    def _read_ahead(self, file: BinaryIO) -> None:
        try:
            while chunk := file.read(READ_BYTES):
                self._chunks.put(chunk)
            self._chunks.put(b"")
        except (OSError, ValueError) as error:
            self._chunks.put(error)


def send_arriving(source: ArrivingInput, lines: Iterator[bytes], send_all: Callable[[Iterable[bytes]], Sent]) -> Sent:
    """Send the `lines` of `source` in order, each within about 2 * BATCH_WAIT_S, and return the total receipt.

    Lines are collected, and `source` triggers the sending before it reads more. Errors are as for `Producer.send_all`:
    their `stored` counts all lines that were stored.
    """
    pending_lines: list[bytes] = []
    # A call without lines checks the options, and gives an empty receipt to add to.
    sent = send_all(())
    due_s = 0.0  # The monotonic time at which the pending lines must be sent.
    size = 0  # An upper bound on the bytes that were read since the last batch.

    def send_if_due(is_paused: bool) -> None:
        """Send the pending lines if the input has paused, if they fill a batch, or if they have waited long enough."""
        nonlocal sent, due_s, size
        # Each call precedes a read of at most READ_BYTES.
        size += READ_BYTES
        if is_paused or size >= PART_BYTES or len(pending_lines) >= PART_MAX or time.monotonic() >= due_s:
            batch = [*pending_lines]
            pending_lines[:] = []
            if batch:
                batch_sent = send_all(batch)
                sent = Sent(sent.messages + batch_sent.messages, batch_sent.last)
            due_s = time.monotonic() + BATCH_WAIT_S
            size = 0

    source.before_read = send_if_due
    try:
        try:
            for line in lines:
                pending_lines.append(line)
        # Send the complete lines that came before the error. If a batch was refused, no lines are pending.
        except Interrupted, TooLarge:
            send_if_due(True)  # Claiming a pause makes it send at once.
            raise
        send_if_due(True)
    except PenstockError as error:
        error.stored = sent.messages + (error.stored or 0)
        raise
    return sent
