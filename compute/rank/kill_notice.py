"""Interrupts the tasks of a process that is about to be killed, so that their `finally` and `with` blocks run.

The supervisor sends STACK_SIGNAL. `faulthandler` first dumps the stack, which works even inside C code, and then passes
the signal on to the handler here. The handler raises `Killed` in a function, or cancels a coroutine. It leaves a task
alone that has already returned.

An interrupted call reports no outcome, whatever it raises or returns. Its process sends an UNWOUND frame and waits for
the kill, because an exception at an arbitrary point may have damaged its state. The supervisor then blames and requeues
jobs in the same way as for a process that never reacted.
"""

import _thread
import ctypes
import signal
import sys
import time
from collections.abc import Callable
from traceback import walk_stack
from types import FrameType
from typing import Final
from weakref import WeakKeyDictionary

from ...common.system import system
from ..tasks.current_job import Running, open_calls, running_call
from ..tasks.ending import CLEANUP_S, Killed
from .progress_reporter import ReportSender

RETRY_S: Final = 0.02  # The delay before the next try, if a task cannot be interrupted at this moment.
OWN_CODE_TRIES: Final = 3  # A task that is in Penstock's code this often is waiting there, and is not just returning.
BLOCKED_TRIES: Final = 10  # A coroutine that has not been cancelled after this many tries is blocking its event loop.
_OWN_MODULES: Final = __name__.partition(".")[0] + "."
_cancelled_s: Final[WeakKeyDictionary[Running, float]] = WeakKeyDictionary()


def claim_cancellation(call: Running) -> bool:
    """Return whether the caller may cancel this call's coroutine, which it must then do.

    A second cancellation would end the clean-up that the first one has started, so it has to wait for CLEANUP_S.
    """
    if _is_cleaning_up(call):
        return False
    _cancelled_s[call] = time.monotonic()
    return True


def _is_cleaning_up(call: Running) -> bool:
    return call in _cancelled_s and time.monotonic() < _cancelled_s[call] + CLEANUP_S


class KillNotice:
    """The signal handler that interrupts tasks.

    `is_meant` returns whether the signal is about what this process is running now. `has_arrived` becomes true when the
    main thread handles such a signal.
    """

    def __init__(self) -> None:
        self.is_meant: Callable[[], bool] = lambda: True
        self.has_arrived = False

    def __call__(self, _number: int, frame: FrameType | None) -> None:
        """Interrupt each running call. If some cannot be interrupted yet, try again after RETRY_S."""
        signal.siginterrupt(system.STACK_SIGNAL, True)  # `faulthandler` resets this after each signal.
        if not self.is_meant():
            return
        self.has_arrived = True

        calls = [*open_calls]
        to_interrupt = [call for call in calls if not (call.has_returned or call.is_killed)]
        must_raise = [_interrupt(call, frame) for call in to_interrupt]
        if not calls or not all(call.is_killed for call in calls):  # Another call may be about to start.
            # The next try uses SIGIO, which another thread sends to this thread.
            signal.signal(signal.SIGIO, self)  # STACK_SIGNAL would dump another stack.
            _thread.start_new_thread(_signal_again, (_thread.get_ident(),))  # `threading` takes locks.
        if any(must_raise):
            raise Killed("the pool is about to kill this job")


def _signal_again(thread: int) -> None:
    time.sleep(RETRY_S)
    signal.pthread_kill(thread, signal.SIGIO)


def _interrupt(call: Running, frame: FrameType | None) -> bool:
    """Try to interrupt a call. Return True if that requires raising `Killed` in this thread, which is at `frame`."""
    call.notices += 1  # This counts the tries to interrupt the call.
    if call.polls_notices:  # The call checks `notices` itself.
        return False
    if call.coroutine is not None:
        return _interrupt_coroutine(call, frame)

    is_in_this_thread = call.thread == _thread.get_ident()
    if not _may_raise(call, frame if is_in_this_thread else sys._current_frames().get(call.thread)):
        return False
    call.is_killed = True
    if not is_in_this_thread:
        # Make the other thread raise `Killed`.
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(call.thread), ctypes.py_object(Killed))
    return is_in_this_thread


def _interrupt_coroutine(call: Running, frame: FrameType | None) -> bool:
    """Ask the event loop to cancel a call's coroutine.

    Return True if the coroutine is blocking the loop in this thread, so that the caller must raise `Killed` instead.

    `call.coroutine` is the asyncio task that runs the coroutine. Each try queues another `cancel` on the loop, and
    setting `call.coroutine` to None makes all of the queued ones do nothing.
    """
    from asyncio import _get_running_loop, current_task

    def cancel() -> None:
        if call.coroutine is not None and not call.has_returned and call in open_calls and claim_cancellation(call):
            call.is_killed = True
            call.coroutine.cancel()
            call.coroutine = None

    if (asyncio_task := call.coroutine) is None or asyncio_task.done():
        return False
    loop = asyncio_task.get_loop()
    loop.call_soon_threadsafe(cancel)

    # The loop cannot run `cancel` while the call blocks it. `running_call()` reads a context variable, so it also
    # matches in the child tasks and callbacks that have inherited the call's context.
    is_blocking = call.notices > BLOCKED_TRIES and running_call() is call and _get_running_loop() is loop
    # Raise only if the call is blocking the loop and an exception is safe at `frame`. Even then, a call that was
    # cancelled less than CLEANUP_S ago is left to finish its clean-up.
    if _is_cleaning_up(call) or not (is_blocking and _may_raise(call, frame)):
        return False
    call.is_killed = True
    # If the call's own task gets `Killed`, disable the queued `cancel`, which would interrupt its clean-up. If a child
    # task or a callback gets it, the call's own task still has to be cancelled.
    if current_task() is asyncio_task:
        call.coroutine = None
    return True


def _may_raise(call: Running, frame: FrameType | None) -> bool:
    """Return False if an exception at `frame` could lose a result, or leave half a frame in the supervisor's socket."""
    if frame is None or any(caller.f_code is ReportSender.flush.__code__ for caller, _ in walk_stack(frame)):
        return False
    is_in_penstock = str(frame.f_globals.get("__name__")).startswith(_OWN_MODULES)
    return not call.has_returned and (not is_in_penstock or call.notices > OWN_CODE_TRIES)
