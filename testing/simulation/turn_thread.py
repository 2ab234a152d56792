"""A cooperatively scheduled thread. Exactly one thread of a simulation runs at any time."""

import sys
import threading
import traceback
from _thread import allocate_lock
from collections.abc import Callable
from pathlib import Path

from ...common.errors import InvalidArgument

BUSY_TIMEOUT_S = 60.0  # The most seconds of real time that a simulated thread may run without yielding.
# The source files of debuggers. A thread may run without a time limit while one of them is on its stack.
DEBUGGERS = frozenset({"bdb.py", "pydevd.py"})
UNWIND_S = 5.0
# A thread that catches `Ended` this many times is blocked forever, since it evidently will not exit.
UNWOUND_MAX = 1_000

start_thread = threading.Thread.start  # The original `Thread.start`, saved because a simulation patches it.


class NotSimulated(InvalidArgument):
    """The application does something that cannot be simulated."""


class Ended(BaseException):
    """Raised in each simulated thread when the run is over. It is not an Exception, so user code rarely catches it."""


class TurnThread:
    """A thread that runs `function`, starting with the first `resume`. `error` is the exception that ended it."""

    def __init__(self, name: str, function: Callable[[], None]) -> None:
        self.is_finished = False
        self.error: Exception | None = None
        self._function = function
        # This is 0 while the simulation runs. After that, it counts how often `Ended` was raised in the thread.
        self._end_count = 0
        # Both locks start out held, and act as signals. The scheduler releases `_resume_lock` to let the thread run,
        # and the thread releases `_pause_lock` to hand control back.
        self._resume_lock = allocate_lock()
        self._pause_lock = allocate_lock()
        self._resume_lock.acquire()
        self._pause_lock.acquire()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self.has_begun = False

    def resume(self) -> None:
        """Let the thread run until it pauses or exits. Raises NotSimulated if it runs too long without pausing."""
        self._hand_over()
        while not self._pause_lock.acquire(timeout=BUSY_TIMEOUT_S):
            # The thread has not paused in time. That is fine only if it has stopped in a debugger.
            stack = traceback.extract_stack(sys._current_frames().get(self._thread.ident or 0))
            if not any(Path(frame.filename).name in DEBUGGERS for frame in stack):
                location = "".join(traceback.format_list(stack[-3:]))
                raise NotSimulated(
                    f"{self._thread.name} has been busy for {BUSY_TIMEOUT_S:g} s, in\n{location}",
                    "in a simulation, wait only with the client's methods and with time.sleep",
                )

    def pause(self) -> None:
        """Yield to the scheduler until the next `resume`. Only the thread itself may call this.

        Raises Ended once the run is over.
        """
        if not self._end_count:  # The run is still going on, so hand control back and wait.
            self._pause_lock.release()
            self._resume_lock.acquire()

        # This is not an `else`, because `end` may have been called during the wait.
        if self._end_count:
            self._end_count += 1
            if self._end_count > UNWOUND_MAX:  # The function keeps catching `Ended`, so give up on it.
                self._pause_lock.release()
                self._resume_lock.acquire()  # Block forever, because nothing releases this lock again.
            raise Ended

    def end(self) -> None:
        """End the thread by raising `Ended` where it is paused."""
        if self.has_begun and not self.is_finished:
            self._end_count = 1
            self._resume_lock.release()
            self._pause_lock.acquire(timeout=UNWIND_S)

    @property
    def is_ending(self) -> bool:
        return self._end_count > 0

    def _hand_over(self) -> None:
        if self.has_begun:
            self._resume_lock.release()
        else:
            self.has_begun = True
            self._resume_lock.release()
            start_thread(self._thread)

    def _run(self) -> None:
        """Wait for the first `resume`, run the function, and hand control back. Runs in the thread itself."""
        self._resume_lock.acquire()
        try:
            self._function()
        except Ended:
            pass
        except Exception as error:
            self.error = error
        except SystemExit:  # The simulated program called `sys.exit`, which is a normal exit.
            pass
        finally:
            self.is_finished = True
            self._pause_lock.release()
