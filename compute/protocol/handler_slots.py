"""Shared memory in which a handler's process shows its running calls to its pool.

The pool reads it without the process's help, so it also sees a call that holds the GIL. Each loop of the handler has
one slot, and is its only writer.
"""

import mmap
import os
import time
from typing import Final, NamedTuple

# The indexes of a slot's numbers. STARTED is a reading of the monotonic clock, or 0 between calls. TOTAL and COUNT are
# the seconds and the number of the calls that have returned.
STARTED, OFFSET, TOTAL, COUNT = range(4)
SLOT_LENGTH: Final = 4
NUMBER_BYTES: Final = 8


class RunningCall(NamedTuple):
    seconds: float
    offset: int


class HandlerSlots:
    """The slots in the file with the descriptor `file`, which the pool and the handler's process both map."""

    def __init__(self, file: int, count: int) -> None:
        size = count * SLOT_LENGTH * NUMBER_BYTES
        if os.fstat(file).st_size < size:
            os.pwrite(file, bytes(size), 0)  # In a sparse file, a full disk would crash the first writer.
        self._numbers = memoryview(mmap.mmap(file, size)).cast("d")

    def get_slot(self, index: int) -> memoryview[float]:
        return self._numbers[index * SLOT_LENGTH : (index + 1) * SLOT_LENGTH]

    def list_calls(self) -> list[RunningCall]:
        """Return the running calls, the longest first."""
        now_s = time.monotonic()
        slots = zip(self._numbers[STARTED::SLOT_LENGTH], self._numbers[OFFSET::SLOT_LENGTH], strict=True)
        calls = [RunningCall(now_s - started_s, int(offset)) for started_s, offset in slots if started_s]
        return sorted(calls, reverse=True)

    def measure_usual_s(self) -> float:
        """Return the mean duration of the calls that have returned, or 0 if there are none."""
        return sum(self._numbers[TOTAL::SLOT_LENGTH]) / max(1, sum(self._numbers[COUNT::SLOT_LENGTH]))

    def forget_calls(self) -> None:
        """Mark all slots as idle, after their process has exited."""
        for index in range(STARTED, len(self._numbers), SLOT_LENGTH):
            self._numbers[index] = 0.0
