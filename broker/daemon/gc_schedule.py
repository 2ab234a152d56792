"""Schedules full garbage collections, and the release of freed memory, for moments when no client is waiting.

A full collection visits every object in memory. With 300,000 delayed messages that takes 40 ms, which delays everything
that becomes due in the meantime, and Python starts one whenever enough objects have been created. The broker creates
almost no long-lived reference cycles, so it runs full collections itself: when it is idle, or after a long time in any
case, so that garbage does not accumulate. The frequent collections of young objects are unchanged.

The C library keeps most of the memory that large requests have used. Returning that memory to the system also takes
milliseconds.
"""

import gc
from collections.abc import Callable
from types import TracebackType
from typing import Final, Self

from .system import return_memory

QUIET_MS: Final = 1_000  # The broker counts as idle after this long without a client request.
DUE_MS: Final = 10 * 60_000  # The interval between full collections if the broker is idle.
FORCED_MS: Final = 6 * 3_600_000  # The longest interval between full collections, even if the broker is never idle.
TRIM_MS: Final = 10_000  # The minimum interval between releases of freed memory to the system.
NEVER: Final = 2**31 - 1  # A threshold so high that Python never starts a full collection by itself.


class GcSchedule:
    """A context manager that takes over full garbage collections for the process, and restores the settings on exit."""

    def __init__(
        self,
        now_ms: int,
        collect: Callable[[], object] = gc.collect,
        return_memory: Callable[[], object] = return_memory,
    ) -> None:
        self._collect = collect
        self._return_memory = return_memory
        # The times of the last client request, the last full collection and the last release of memory.
        self._received_ms = self._full_ms = self._returned_ms = now_ms

    def __enter__(self) -> Self:
        self._collect()
        self._old_thresholds = gc.get_threshold()
        gc.freeze()  # The objects that exist at startup live until exit, so collections need not visit them.
        young, middle, _ = self._old_thresholds
        gc.set_threshold(young, middle, NEVER)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        gc.set_threshold(*self._old_thresholds)
        gc.unfreeze()

    def run_if_due(self, now_ms: int, has_requests: bool) -> None:
        """Run a full garbage collection or release memory if either is due.

        The main loop calls this after every iteration, so at least once a second. `has_requests` says whether the
        iteration had any client requests.
        """
        if has_requests:
            self._received_ms = now_ms
        is_idle = now_ms - self._received_ms >= QUIET_MS
        if now_ms - self._full_ms >= (DUE_MS if is_idle else FORCED_MS):
            self.collect_now(now_ms)
        # Memory is released only if there have been requests since the last release.
        if is_idle and self._returned_ms < self._received_ms and now_ms - self._returned_ms >= TRIM_MS:
            self._return_memory()
            self._returned_ms = now_ms

    def collect_now(self, now_ms: int) -> None:
        """Run a full collection immediately, for example after a large structure with reference cycles was dropped."""
        self._collect()
        self._full_ms = now_ms
