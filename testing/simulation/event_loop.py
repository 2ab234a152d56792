"""The event loop of a simulated process. It yields to the scheduler where a real loop would wait for sockets."""

import asyncio
import selectors
from asyncio import TimerHandle
from asyncio.futures import _set_result_unless_cancelled  # type: ignore[attr-defined]
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .process import Process, current_thread


class Selector(selectors.SelectSelector):
    """A selector for simulated sockets. `is_woken` is set when another thread has scheduled a callback."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self.is_woken = False
        self._process = process

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._process.call()
        self._process.wait_for(lambda: self.is_woken or self._find_readable(), timeout, counts=False)
        self._process.call()
        self.is_woken = False
        return [(self.get_key(fd), selectors.EVENT_READ) for fd in self._find_readable()]

    def _find_readable(self) -> list[int]:
        registered = self.get_map()
        return [fd for connection in self._process.connections for fd in connection.readable if fd in registered]


class EventLoop(asyncio.SelectorEventLoop):
    def __init__(self, process: Process) -> None:
        self._selector = Selector(process)
        super().__init__(self._selector)

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None) -> TimerHandle:  # type: ignore[override]
        # `asyncio.sleep` is the caller if it passes this callback, so count a sleep.
        if callback is _set_result_unless_cancelled:
            current_thread().sleeps += 1
        return super().call_later(delay, callback, *args, context=context)

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        """Do nothing, because a simulation sends no signals."""

    def remove_signal_handler(self, sig: int) -> bool:
        return False

    def close(self) -> None:
        # Unfinished asyncio tasks remain if the simulation has ended their thread. Suppress Python's warning for each
        # of them.
        for task in asyncio.all_tasks(self):
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            # Closing fails if the coroutine's clean-up awaits something, which is no longer possible.
            with suppress(BaseException):
                task.get_coro().close()  # type: ignore[union-attr]  # Only a finished task has none.
        super().close()

    # A real loop wakes itself through a socket pair. This loop uses a flag instead.

    def _make_self_pipe(self) -> None:
        pass

    def _close_self_pipe(self) -> None:
        pass

    def _write_to_self(self) -> None:
        self._selector.is_woken = True
