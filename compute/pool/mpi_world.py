"""An MPI world: one run of `mpiexec`, with all the MPI ranks that it starts.

MPI cannot continue after a rank dies, so a world is never repaired: the supervisor kills it and starts a new world.
Other worlds and the worker processes keep running.

The ranks run on this host (`local_ranks.py`) or on several hosts (`watched_ranks.py`). The `Ranks` protocol hides the
differences.

Shutting down a world needs care. Launchers do not notice every death of a rank, so `is_dead` also checks the ranks. A
rank that is blocked in MPI ignores SIGTERM, so SIGKILL is used. A killed process cannot remove its files, so `end`
works in this order: suspend all processes, list their MPI files, kill the processes, and remove the files.
"""

import math
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from selectors import EVENT_READ, BaseSelector
from types import MappingProxyType
from typing import NamedTuple, Protocol

from ...common.system import system
from ..process import mpi_files
from ..process.child_end import ChildEnd
from ..process.places import Place
from ..process.process_table import find_family, freeze, started_ticks
from ..protocol.frames import Frame, Kind, unpack
from ..protocol.job_errors import Stacks, describe_status

STOP_S = 5.0  # How long an idle MPI world gets to exit cleanly. It usually needs a tenth of this.


class Cause(NamedTuple):
    """The reason why an MPI world exited.

    `rank` is the rank that exited first, if known. `text` describes the cause, or is "" if only the launcher's exit
    status can tell. `stacks` holds the ranks' Python stack traces. `is_outside` is true if no job can have been the
    cause. `is_refusal` is true if MPI did not start in any rank.
    """

    rank: int | None = None
    text: str = ""
    stacks: Stacks = MappingProxyType({})
    is_outside: bool = False
    is_refusal: bool = False


class Ranks(Protocol):
    """The supervisor's connections to the ranks of one MPI world."""

    @property
    def variables(self) -> Mapping[str, str]:
        """Return the environment variables that the launcher needs so that the ranks can find the supervisor."""

    @property
    def processes(self) -> dict[int, int]:
        """Return {pid: start time} for the rank processes on this host, in rank order."""

    def send(self, frame: Frame) -> None: ...

    def alive(self) -> bool:
        """Return False once a rank has died, so that all ranks must be shut down. Call this in every loop iteration."""

    def stop(self) -> None:
        """Tell the ranks, which must be idle, to exit."""

    def end(self, status: int | None) -> Cause:
        """Begin shutting down the ranks, and return the cause.

        `status` is the launcher's exit status, or None if it is still running.
        """

    def close(self) -> None:
        """Close the connections, after all processes have exited."""


# The type of a function that takes a handler for frames from the MPI ranks, and returns a `Ranks` object.
Connect = Callable[[Callable[[Frame], None]], Ranks]


class MpiWorld:
    """One run of the MPI launcher, with its ranks.

    `start` starts the launcher, given the ranks' environment variables. It may raise OSError.
    `foreign_library` is set to the name of the ranks' MPI library if the launcher failed to join them into one world.
    """

    def __init__(
        self,
        start: Callable[[Mapping[str, str]], subprocess.Popen[bytes]],
        size: int,
        connect: Connect,
        selector: BaseSelector,
        handle: Callable[[Frame], None],
    ) -> None:
        self._size = size
        self._selector = selector
        self._handle = handle
        self.locations: dict[int, Place] = {}  # The places of the ranks that are ready.
        self.connected = 0  # The number of ranks in which MPI has started.
        self._stop_s = math.inf  # Once `stop` has been called, the time at which the world is killed.
        self.foreign_library = ""
        self._files: set[str] = set()  # The temporary files that MPI has created and not unlinked.

        self._ranks = connect(self._receive)
        try:
            self._process = start(self._ranks.variables)
        except OSError:
            self._ranks.close()
            raise

        self._launcher_end = ChildEnd(self._process.pid)
        self.started_s = time.monotonic()
        self.ready_s: float | None = None  # The time at which all ranks were ready, or None until then.
        selector.register(self._launcher_end, EVENT_READ, self._stop_watching_launcher)

    @property
    def pid(self) -> int:
        """Return the pid of the launcher."""
        return self._process.pid

    @property
    def pids(self) -> list[int]:
        """Return the pids of the ranks on this host."""
        return [*self._ranks.processes]

    @property
    def files(self) -> list[str]:
        return sorted(self._files)

    def send(self, frame: Frame) -> None:
        self._ranks.send(frame)

    def is_dead(self) -> bool:
        return self._process.poll() is not None or not self._ranks.alive()

    def stop(self) -> bool:
        """Shut down an idle MPI world cleanly, without waiting. Call this again until it returns True."""
        if self.ready_s is not None:  # A world that never became ready is killed at once.
            if self._stop_s == math.inf:  # This is the first call.
                self._stop_s = time.monotonic() + STOP_S
                self._ranks.stop()
            if self._process.poll() is None and time.monotonic() < self._stop_s:
                return False
        self.end()
        return True

    def end(self) -> Cause:
        """Kill the launcher and all ranks, remove MPI's temporary files, and return why the ranks had to stop."""
        status = self._process.poll()
        cause = self._ranks.end(status)
        if not cause.text:
            text = "the pool stopped the MPI ranks" if status is None else f"mpiexec {describe_status(status)}"
            if status is None and self.ready_s is None:
                text = f"only {self.connected} of {self._size} MPI ranks had started"
            cause = cause._replace(text=text)

        # Kill the launcher's group, and then each remaining process. `remaining` maps pids to their start times.
        remaining = self._ranks.processes  # The ranks may outlive the launcher.
        if self._process.poll() is None:
            # Suspend the processes first, so that they create no more files while their files are listed.
            remaining |= freeze(self._process.pid)
            self._files |= mpi_files.files_of(remaining)
            system.kill_group(self._process.pid, signal.SIGKILL)
            self._process.wait()
        for pid, ticks in remaining.items():
            if started_ticks(pid) == ticks:  # The start time shows that the pid has not been reused.
                with suppress(ProcessLookupError):  # It may have just died with the launcher.
                    os.kill(pid, signal.SIGKILL)

        mpi_files.remove(self._files)
        self._ranks.close()
        self._stop_watching_launcher()
        self._launcher_end.close()
        return cause

    def _stop_watching_launcher(self) -> None:
        """Stop watching for the launcher's exit, which would otherwise keep waking the loop."""
        if self._launcher_end in self._selector.get_map():
            self._selector.unregister(self._launcher_end)

    def _receive(self, frame: Frame) -> None:
        """Track the start of the ranks from their CONNECTED and READY frames, and pass on the other frames.

        A READY frame is passed on too, unless it shows that the ranks have not formed one world.
        """
        if frame.kind is Kind.CONNECTED:
            self.connected += 1
            return
        if frame.kind is Kind.READY:
            # If mpiexec belongs to another MPI library than mpi4py, each process believes that it is rank 0 of 1.
            size, library, packed_place = unpack(frame.payload)
            if size != self._size or frame.rank in self.locations:
                # Keep only the library's name and version from the start of its description, with single spaces.
                self.foreign_library = " ".join(re.split(r"[,\n\0]", library)[0].split())
                return
            self.locations[frame.rank] = Place.unpack(packed_place)
            if len(self.locations) == self._size:
                self.ready_s = time.monotonic()
                self._files = mpi_files.files_of({*self.pids, *find_family(self.pid)})
        self._handle(frame)
