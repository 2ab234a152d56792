"""A `concurrent.futures.Future` that is cheap to create.

A `threading.Condition` consists of nine objects. Creating them, and the garbage collector's visits, took a fifth of a
small call's time in the submitting program. Most futures are finished before a thread asks, and need only the lock.
"""

import _thread
import threading
from concurrent.futures import Future
from concurrent.futures._base import PENDING
from typing import Any


class LazyCondition(_thread.RLock):  # type: ignore[misc]
    """A lock with the methods of a condition that `Future` uses. Call them while you hold the lock."""

    __slots__ = ("_condition",)

    def __init__(self) -> None:
        self._condition: threading.Condition | None = None

    def wait(self, timeout: float | None = None) -> bool:
        if self._condition is None:
            self._condition = threading.Condition(self)
        return self._condition.wait(timeout)

    def notify_all(self) -> None:
        if self._condition is not None:
            self._condition.notify_all()


class LightFuture(Future[Any]):
    def __init__(self) -> None:
        """Set the attributes that `Future.__init__` sets. A test compares the two."""
        self._condition = LazyCondition()  # type: ignore[assignment]
        self._state = PENDING
        self._result = None
        self._exception = None
        self._waiters = []
        self._done_callbacks: list[Any] = []
