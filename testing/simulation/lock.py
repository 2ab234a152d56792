"""A lock on which simulated threads wait in simulated time.

The standard library builds its conditions, events, queues and executors from such locks, so they are simulated too.
"""

from _thread import allocate_lock

from .process import here
from .thread import Thread


class Lock:
    """A replacement for `threading.Lock`. Threads outside the simulation can use it too.

    Simulated processes share module variables, and therefore the locks in them. Like a database lock, such a lock
    becomes free when the process that holds it dies.
    """

    def __init__(self) -> None:
        self._lock = allocate_lock()
        self._holder: Thread | None = None  # The simulated thread that acquired the lock last.
        self.locked = self._lock.locked
        self._at_fork_reinit = self._lock._at_fork_reinit  # type: ignore[attr-defined]  # the standard library needs it

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock, waiting in simulated time.

        Return False after a timeout, or if not `blocking` and it is held.
        """
        process = here.process  # The simulated process of the current thread, if any.
        while not self._try_acquire():
            if not blocking:
                return False
            if process is None:  # A thread outside the simulation waits in real time.
                return self._lock.acquire(blocking, timeout)
            # Wait until the lock is released or its holder is killed. A negative timeout means forever.
            if not process.wait_for(lambda: not self.locked() or self._is_abandoned, None if timeout < 0 else timeout):
                return False
        return True

    def release(self) -> None:
        if here.thread is not None and here.thread.is_abandoned and not self.locked():
            # This thread's process was killed, and another thread has since taken over the lock and released it.
            return
        self._lock.release()

    @property
    def _is_abandoned(self) -> bool:
        """Whether the thread that holds the lock was killed and will never release it.

        This is false during the final clean-up, when killed threads unwind and do release their locks.
        """
        is_ending = here.thread is not None and here.thread.is_abandoned
        return self._holder is not None and self._holder.is_abandoned and not is_ending

    def _try_acquire(self) -> bool:
        if not self._lock.acquire(blocking=False) and not self._is_abandoned:
            return False
        self._holder = here.thread
        return True

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *error: object) -> None:
        self.release()
