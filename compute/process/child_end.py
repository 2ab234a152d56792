"""Notifies an event loop when a child process has exited.

A thread waits for each child, because the alternatives do not work everywhere. `os.pidfd_open` is missing from many
kernels on HPC clusters and from the Python builds of conda-forge. SIGCHLD is handled only in the main thread. A pipe to
the child stays open as long as any of the child's own subprocesses has it.
"""

from threading import Thread

from ...client.connection.wakeup import Wakeup
from ...common.system import system


class ChildEnd:
    """A selectable object that becomes readable when a child process has exited.

    It does not reap the child, so the pid cannot be reused until the caller reaps it.
    """

    def __init__(self, pid: int) -> None:
        self._event = Wakeup()
        self._thread = Thread(target=self._wait, args=(pid,), name=f"end of {pid}", daemon=True)
        self._thread.start()

    def fileno(self) -> int:
        return self._event.fd

    def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` for the child to exit, and return whether it has exited."""
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def close(self) -> None:
        """Release the file descriptor. Call this only after the child has exited or has been killed."""
        self._thread.join()  # Otherwise the thread could write to another file that reuses the descriptor number.
        self._event.close()

    def _wait(self, pid: int) -> None:
        system.wait_for_exit(pid)
        self._event.set()
