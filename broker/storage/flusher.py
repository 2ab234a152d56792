"""The thread that flushes the journal while the primary goes on with its next turns. See `node/flush_overlap.py`."""

import os
import time
from concurrent.futures import Future, ThreadPoolExecutor

from .journal import Journal


class Flusher:
    """Runs one flush at a time. `fileno` is readable from the end of a flush until `wait` is called."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, "penstock-flush")  # The first flush starts its thread.
        self._reader, self._writer = os.pipe()
        self._flush: Future[float] | None = None

    def fileno(self) -> int:
        return self._reader

    def start(self, journal: Journal) -> None:
        """Start to flush the journal's latest record. Nothing may use the journal until `wait` has returned."""
        assert self._flush is None
        self._flush = self._executor.submit(_time_flush, journal)
        self._flush.add_done_callback(lambda _: os.write(self._writer, b"\0"))

    @property
    def has_ended(self) -> bool:
        return self._flush is not None and self._flush.done()

    def wait(self) -> float:
        """Wait for the end of the flush, and return how many milliseconds it took. Raises its error."""
        flush = self._flush
        assert flush is not None
        self._flush = None
        os.read(self._reader, 1)
        return flush.result()

    def close(self) -> None:
        """End the thread. This waits for a running flush, so that its file can be closed afterwards."""
        self._executor.shutdown()
        os.close(self._reader)
        os.close(self._writer)


def _time_flush(journal: Journal) -> float:
    started_s = time.perf_counter()
    journal.commit()
    return (time.perf_counter() - started_s) * 1000
