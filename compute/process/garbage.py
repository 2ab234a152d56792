"""Frees the local variables of failed jobs.

An exception and the frames of its traceback often refer to each other, so only the garbage collector frees them. It
counts objects and not bytes, and may therefore leave a few large arrays alone for hours.
"""

from __future__ import annotations

import gc
import os
import time
from typing import Final

from ...common.system import system

REST: Final = 50  # A collection is repeated after this many times its duration, or after the growth of GROWTH_BYTES.
GROWTH_BYTES: Final = 32 << 20


class Garbage:
    """Set `is_left` when a job has failed, and call `collect` once its exception has been handled."""

    def __init__(self) -> None:
        self.is_left = False
        self._next_s, self._size = 0.0, 0

    def collect(self) -> None:
        if not self.is_left:
            return
        began_s = time.monotonic()
        if began_s >= self._next_s or system.resident_bytes(os.getpid()) > self._size + GROWTH_BYTES:
            self.is_left = False
            gc.collect()
            self._next_s, self._size = began_s + REST * (time.monotonic() - began_s), system.resident_bytes(os.getpid())


garbage: Final = Garbage()
