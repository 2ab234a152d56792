"""Enforces the time limit of a handler in a test, where no process can be killed."""

import asyncio
import ctypes
import signal
import threading
from contextlib import ExitStack
from typing import Any

from ..client.messages.message import BaseMessage
from ..compute.tasks.ending import Killed
from ..compute.tasks.handler import Handler
from ..compute.tasks.handler_guard import CallGuard


class ThreadGuard(CallGuard):
    """Raises `Killed` in a call that exceeds its limit. Only in the main thread does that end a blocking call."""

    def __init__(self, handler: Handler[..., Any]) -> None:
        super().__init__(handler)
        self._cleanup = ExitStack()
        self._is_running = False

    def begin(self, message: BaseMessage) -> None:
        self._is_running = True
        if self.handler.time_limit_s is None:
            return

        uses_signal = hasattr(signal, "pthread_kill") and threading.current_thread() is threading.main_thread()
        if uses_signal:  # SIGALRM belongs to plugins such as pytest-timeout.
            previous = signal.signal(signal.SIGURG, self._on_signal)
            self._cleanup.callback(signal.signal, signal.SIGURG, previous or signal.SIG_DFL)
        timer = threading.Timer(self.handler.time_limit_s, self._expire, (threading.get_ident(), uses_signal))
        timer.start()
        self._cleanup.callback(timer.join)
        self._cleanup.callback(timer.cancel)

    def end(self, error: BaseException | None) -> None:
        self._is_running = False
        self._cleanup.close()
        super().end(error)

    def is_stop(self, error: BaseException) -> bool:
        """Return whether an error is meant for the test, as Ctrl-C and `pytest.fail` are."""
        return not isinstance(error, Exception | SystemExit | asyncio.CancelledError | BaseExceptionGroup)

    def _expire(self, thread: int, uses_signal: bool) -> None:
        if not self._is_running:
            return
        self.has_expired = True
        if self.handler.is_async:  # It is cancelled at its next `await`. An exception could break the event loop.
            return
        if uses_signal:
            signal.pthread_kill(thread, signal.SIGURG)
        else:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(Killed))

    def _on_signal(self, _number: int, _frame: object) -> None:
        if self._is_running and self.has_expired:
            raise Killed("the time limit is over")
