"""The connection from an MPI rank to the supervisor.

A background thread reads the frames. So while the main thread runs a task, the next batch can arrive, and the
supervisor can withdraw that batch or ask whether the task is blocked.
"""

import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import astuple
from functools import partial
from queue import SimpleQueue

from ..process.printing import flush_output
from ..protocol.cancel_flags import CancelFlags
from ..protocol.frames import Frame, Kind, pack, read, widen, write
from ..protocol.shares import CommUse
from .kill_notice import KillNotice
from .progress_reporter import ReportSender

BLOCKED_S = 0.25  # A rank that stays in an MPI call for this long after a kill was announced will not clean up.


class SupervisorLink:
    """A rank's connection to the supervisor. Iterating over it yields frames until the supervisor closes it."""

    def __init__(self, stream: socket.socket, cancel_flags: CancelFlags, notice: KillNotice) -> None:
        widen(stream)
        self.notice = notice
        self.reports = ReportSender(partial(write, stream), cancel_flags)
        # While a task runs, this holds the call's chunk number and the counts of the task's MPI calls.
        self.running: tuple[int, CommUse] | None = None
        self._stream = stream
        self._frames: SimpleQueue[Frame | Exception | None] = SimpleQueue()
        self._unstarted: set[int] = set()  # The chunk numbers of the MPI batches that have arrived but not started.
        self._lock = threading.Lock()

    def __iter__(self) -> Iterator[Frame]:
        threading.Thread(target=self._read, name="penstock frames", daemon=True).start()
        while (frame := self._frames.get()) is not None:
            if isinstance(frame, Exception):
                raise frame
            yield frame

    def send(self, frame: Frame) -> None:
        """Send a frame to the supervisor, after flushing the task's output, progress and log lines.

        They go first because the broker refuses them once a job has its result.
        """
        flush_output()
        with self.reports.lock:
            self.reports.flush()
            write(self._stream, frame)

    def claim(self, chunk: int) -> bool:
        """Claim an MPI batch that has arrived but not started, in order to run or withdraw it.

        Only the first caller for a batch gets True.
        """
        with self._lock:
            is_claimed = chunk in self._unstarted
            self._unstarted.discard(chunk)
        return is_claimed

    def _read(self) -> None:
        try:
            while (frame := read(self._stream)) is not None:
                self._receive(frame)
        except Exception as error:  # Pass the error on, because the main thread would otherwise wait forever.
            self._frames.put(error)
        self._frames.put(None)

    def _receive(self, frame: Frame) -> None:
        """Answer a control frame in the reading thread, or queue a frame with jobs for the main thread."""
        match frame.kind:
            case Kind.TAKE_BACK:  # The supervisor withdraws a batch. Confirm that if the batch has not started.
                if self.claim(frame.chunk):
                    self._reply(frame)
            case Kind.PROBE:  # The supervisor asks for the counts of the running task's MPI calls.
                # The lock keeps this reply from being sent after the frame that reports the end of the task call.
                with self.reports.lock:
                    running = self.running
                    # `running` is the pair of the call's chunk number and its counts.
                    if running is not None and running[0] == frame.chunk:
                        self._reply(frame._replace(payload=pack(astuple(running[1]))))
            case Kind.NOTICE:  # The rank is about to be killed.
                time.sleep(BLOCKED_S)
                # If the task is blocked inside MPI, it cannot clean up, so tell the supervisor not to wait for that.
                if not self.notice.has_arrived and (running := self.running) and running[1].is_inside:
                    self._reply(frame._replace(kind=Kind.UNWOUND))
            case Kind.MPI_BATCH:
                with self._lock:
                    self._unstarted.add(frame.chunk)
                self._frames.put(frame)
            case _:
                self._frames.put(frame)

    def _reply(self, frame: Frame) -> None:
        with self.reports.lock:
            write(self._stream, frame)
