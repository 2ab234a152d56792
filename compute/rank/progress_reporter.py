"""Sends the progress and log lines of running jobs to the supervisor, at most twice a second and before the result.

A job may report thousands of times a second. So reports are merged (`JobReport`) and sent together. A timer thread
sends them, because the main thread is running the task.
"""

import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from ...common.errors import InvalidArgument
from ..protocol.cancel_flags import CancelFlags
from ..protocol.frames import Frame, Kind, pack_reports
from ..tasks.progress import JobReport

INTERVAL_S = 0.5


class ReportSender:
    """Collects the progress and log lines of all jobs in one process, and sends them to the supervisor.

    The `send` callback is called with each frame, always with `lock` held.
    """

    def __init__(self, send: Callable[[Frame], None], cancel_flags: CancelFlags) -> None:
        self.lock = threading.RLock()
        self.cancel_flags = cancel_flags
        self._send = send
        # The unsent progress and log lines, keyed by batch number and then by job index.
        self._reports: dict[int, dict[int, JobReport]] = {}
        self._due_s = 0.0
        self._timer: threading.Timer | None = None
        self._pid = os.getpid()

    def add(self, batch: int, index: int, progress: tuple[float, str] | None, lines: Sequence[str] = ()) -> None:
        """Send a job's progress and log lines at once, or buffer them if the last send was within INTERVAL_S."""
        if os.getpid() != self._pid:
            raise InvalidArgument(
                "a process that a task has started cannot report for its job", "return the progress to the task"
            )
        with self.lock:
            self._reports.setdefault(batch, {}).setdefault(index, JobReport()).add(progress, lines)
            remaining_s = self._due_s - time.monotonic()
            if remaining_s <= 0:
                self.flush()
            elif self._timer is None:
                self._timer = threading.Timer(remaining_s, self.flush)
                self._timer.name = "penstock reports"
                self._timer.daemon = True
                self._timer.start()

    def flush(self) -> None:
        """Send all buffered progress and log lines.

        Call this before sending a job's result, because the broker refuses them once the job has finished.
        """
        if not self._reports:
            return
        with self.lock, suppress(OSError):  # If the supervisor has exited, this process is about to be killed anyway.
            if self._timer is not None:
                self._timer.cancel()
            reports = self._reports
            self._reports = {}
            self._timer = None
            self._due_s = time.monotonic() + INTERVAL_S
            for batch, by_index in reports.items():
                self._send(Frame(Kind.REPORTS, batch=batch, size=len(by_index), payload=pack_reports(by_index)))


class JobReporter:
    """The `Reporter` for the jobs of one batch.

    If `silent` is true, reports are dropped but cancellation is still visible. All ranks of a collective job except the
    first are silent.
    """

    __slots__ = ("_sender", "_silent", "batch")

    def __init__(self, sender: ReportSender, batch: int, silent: bool = False) -> None:
        self._sender = sender
        self.batch = batch
        self._silent = silent

    def progress(self, index: int, fraction: float, text: str) -> None:
        if not self._silent:
            self._sender.add(self.batch, index, (fraction, text))

    def log(self, index: int, lines: Sequence[str]) -> None:
        if not self._silent:
            self._sender.add(self.batch, index, None, lines)

    def is_cancelled(self, index: int) -> bool:
        return self._sender.cancel_flags.holds(self.batch, index)
