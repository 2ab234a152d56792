"""One start of `mpiexec`, with all the MPI ranks that it creates, for the MPI tasks of a pool.

If a rank dies, MPI cannot go on, so a world is never repaired: the supervisor ends it and starts the next one. The
worker processes do not belong to it and go on.

The ranks run on this host (`local_ranks.py`) or on several ones (`watched_ranks.py`). `Ranks` is all in which the two
differ.

The end of a world is hard to get right. Launchers do not notice every death of a rank, hence the look at the ranks
(`dead`). A rank that is blocked in MPI ignores SIGTERM, hence SIGKILL. And a process that is killed cannot remove its
files, hence the order in `end`: stop all processes, list their files of MPI, kill them, remove the files.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Collection, Mapping
from selectors import EVENT_READ, BaseSelector
from types import MappingProxyType
from typing import NamedTuple, Protocol

from ..process import mpi_files
from ..process.child_end import ChildEnd
from ..process.process_table import freeze, started_ticks
from ..protocol.frames import Frame, Kind, unpack
from ..protocol.job_errors import Stacks, how_it_ended
from .output import Output

STOP_S = 5.0  # an idle world needs a tenth of that


class Cause(NamedTuple):
    """Why a world has ended. `rank`: the first one that did, if it was one. `text`: "" if only the launcher can tell.
    `stacks`: where the Python code of ranks was. `is_outside`: no job can have done it. `is_refusal`: MPI has not
    started in any rank."""

    rank: int | None = None
    text: str = ""
    stacks: Stacks = MappingProxyType({})
    is_outside: bool = False
    is_refusal: bool = False


class Ranks(Protocol):
    """The MPI ranks of one world, as they connect."""

    @property
    def variables(self) -> Mapping[str, str]:
        """What the environment of the launcher needs, so that the ranks find the supervisor."""

    @property
    def processes(self) -> dict[int, int]:
        """Those on this host, in the order of the ranks: pid -> start time."""

    @property
    def hosts(self) -> Mapping[int, str]:
        """By rank, if they are on several ones."""

    def send(self, frame: Frame) -> None: ...

    def alive(self) -> bool:
        """False once the world has to end because of a rank. Call it in each turn."""

    def stop(self) -> None:
        """Let the ranks end, which are idle."""

    def end(self, status: int | None, overdue: Collection[int]) -> Cause:
        """Why the world ends. `status`: of the launcher, if that has ended. `overdue`: ranks whose job makes it end."""

    def close(self) -> None:
        """All processes have ended."""


Connect = Callable[[Callable[[Frame], None]], Ranks]  # gets the function that handles the frames of all ranks


class MpiWorld:
    """`start` starts the launcher with so many ranks, and with variables for them; it may raise OSError.
    `foreign_library`: the MPI library of the ranks, if the launcher has not made one world of them."""

    def __init__(
        self,
        start: Callable[[int, Mapping[str, str]], subprocess.Popen[bytes]],
        size: int,
        connect: Connect,
        selector: BaseSelector,
        output: Output,
        handle: Callable[[Frame], None],
    ) -> None:
        self._size = size
        self._selector = selector
        self._output = output
        self._handle = handle
        self._ready_ranks: set[int] = set()
        self.foreign_library = ""
        self._files: set[str] = set()  # of MPI, that still have a name
        self._ranks = connect(self._receive)
        try:
            self._process = start(size, self._ranks.variables)
        except OSError:
            self._ranks.close()
            raise
        self._launcher_end = ChildEnd(self._process.pid)
        self.started_s = time.monotonic()
        self.ready_s: float | None = None
        selector.register(self._launcher_end, EVENT_READ, self._stop_watching_launcher)

    @property
    def pid(self) -> int:
        """Of the launcher."""
        return self._process.pid

    @property
    def pids(self) -> list[int]:
        """Of the ranks on this host."""
        return [*self._ranks.processes]

    @property
    def hosts(self) -> list[str]:
        """Of the ranks, in their order, if they are on several ones."""
        return [*self._ranks.hosts.values()]

    @property
    def files(self) -> list[str]:
        return sorted(self._files)

    def send(self, frame: Frame) -> None:
        self._ranks.send(frame)

    def dead(self) -> bool:
        return self._process.poll() is not None or not self._ranks.alive()

    def stop(self) -> None:
        """End an idle world in order."""
        if self.ready_s is not None:
            self._ranks.stop()
            deadline_s = time.monotonic() + STOP_S
            while self._process.poll() is None and time.monotonic() < deadline_s:
                self._output.copy()  # a process that blocks in a full pipe never ends
                time.sleep(0.005)
        self.end()

    def end(self, overdue: Collection[int] = ()) -> Cause:
        """Kill all processes of the world, and remove the files that MPI has made for them."""
        status = self._process.poll()
        cause = self._ranks.end(status, overdue)
        if not cause.text:
            text = "the pool ended the MPI ranks" if status is None else f"mpiexec {how_it_ended(status)}"
            if status is None and self.ready_s is None:
                text = f"only {len(self._ready_ranks)} of {self._size} MPI ranks had started"
            cause = cause._replace(text=text)
        remaining = self._ranks.processes  # they may outlive the launcher
        if self._process.poll() is None:
            remaining |= freeze(self._process.pid)
            self._files |= mpi_files.files_of(remaining)
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
        for pid, ticks in remaining.items():
            if started_ticks(pid) == ticks:
                os.kill(pid, signal.SIGKILL)
        mpi_files.remove(self._files)
        self._ranks.close()
        self._stop_watching_launcher()
        self._launcher_end.close()
        return cause

    def _stop_watching_launcher(self) -> None:
        """It has woken up the loop once, which is enough."""
        if self._launcher_end in self._selector.get_map():
            self._selector.unregister(self._launcher_end)

    def _receive(self, frame: Frame) -> None:
        if frame.kind is Kind.READY:
            # With the launcher of another library, each process is rank 0 of a world of its own.
            size, library = unpack(frame.payload)
            if size != self._size or frame.rank in self._ready_ranks:
                self.foreign_library = " ".join(re.split(r"[,\n\0]", library)[0].split())
                return
            self._ready_ranks.add(frame.rank)
            if len(self._ready_ranks) == self._size:
                self.ready_s = time.monotonic()
                self._files = mpi_files.files_of(self.pids)
        self._handle(frame)
