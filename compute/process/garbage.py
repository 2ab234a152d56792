"""Frees the local variables of failed jobs.

An exception and the frames of its traceback often refer to each other, so only the garbage collector frees them. It
counts objects and not bytes, and may therefore leave a few large arrays alone for hours. A pool cannot see a GPU's
memory. So the frames are cleared before the next call, and an occasional collection frees the remaining cycles.
"""

import gc
import os
import threading
import time
from collections.abc import Iterator
from traceback import walk_tb
from types import FrameType
from typing import Final

from ...common.system import system

# A collection is repeated after this many times its duration, or after the growth of GROWTH_BYTES.
PAUSE_FACTOR: Final = 50
GROWTH_BYTES: Final = 32 << 20


class Garbage:
    """What failed calls have left. Call `add` with each exception, and `collect` once it has been handled."""

    def __init__(self) -> None:
        self.has_garbage = False  # Whether a call has failed since the last collection.
        self._next_s = 0.0  # The time at which the next collection is due.
        self._resident_bytes = 0  # The memory of this process after the last collection.
        self.clears_frames = False  # Only a pool's processes set this. Elsewhere, a debugger may need the variables.
        self._errors: dict[int, list[BaseException]] = {}  # The keys are thread ids.

    def add(self, error: BaseException) -> None:
        """Note an exception. Its frames stay intact for now, because other errors of the same call may share them."""
        self.has_garbage = True
        if self.clears_frames:
            self._errors.setdefault(threading.get_ident(), []).append(error)

    def clear_frames(self) -> None:
        """Free the variables of this thread's failed calls. Hooks and error trackers must have seen them by now."""
        if not self._errors:
            return
        for frame in _find_finished_frames(self._errors.pop(threading.get_ident(), [])):
            frame.clear()

    def collect(self) -> None:
        """Clear the frames of failed calls, and run the garbage collector if it is due or the memory has grown."""
        if not self.has_garbage:
            return
        self.clear_frames()
        started_s = time.monotonic()
        if started_s >= self._next_s or system.resident_bytes(os.getpid()) > self._resident_bytes + GROWTH_BYTES:
            self.has_garbage = False
            gc.collect()
            self._next_s = started_s + PAUSE_FACTOR * (time.monotonic() - started_s)
            self._resident_bytes = system.resident_bytes(os.getpid())


garbage: Final = Garbage()


def _find_finished_frames(errors: list[BaseException]) -> set[FrameType]:
    """Return the finished frames that these exceptions keep alive, which include the callers of their tracebacks."""
    frames: set[FrameType] = set()
    frame: FrameType | None
    for error in _with_related(errors):
        for frame, _ in walk_tb(error.__traceback__):
            # The collector tracks a frame only once no thread, generator or coroutine owns it. Clearing the frame of a
            # suspended coroutine would close it, although it may be serving other jobs.
            while frame is not None and frame not in frames and gc.is_tracked(frame):
                frames.add(frame)
                frame = frame.f_back
    return frames


def _with_related(errors: list[BaseException]) -> Iterator[BaseException]:
    """Yield these exceptions, their causes and contexts, and the members of groups, each of them once."""
    pending: list[BaseException | None] = [*errors]
    seen = set()
    while pending:
        error = pending.pop()
        if error is not None and id(error) not in seen:
            seen.add(id(error))
            yield error
            pending += error.__cause__, error.__context__
            if isinstance(error, BaseExceptionGroup):
                pending += error.exceptions
