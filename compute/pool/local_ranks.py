"""MPI ranks on the supervisor's host. Each rank has a socket to the supervisor, and dumps its Python stack to a file.

When one rank exits, the launcher kills the other ranks. Only the order in which their sockets close shows which rank
exited first: MPICH reports the lowest rank that died from a signal, which may be a rank that the launcher killed. The
class `system.Hangups` preserves this order, however late the supervisor asks. The main selector does not, because it
reports sockets in the order in which they became readable.
"""

import re
import socket
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from selectors import EVENT_READ, BaseSelector
from types import MappingProxyType

from ...common.system import system
from ..process.lone_mpi import ON_THIS_HOST
from ..process.process_table import started_ticks
from ..process.stacks import fatal_signal, give_notice, take_stacks
from ..protocol.frame_stream import FrameStream
from ..protocol.frames import Frame, Kind
from ..protocol.job_errors import describe_status
from ..protocol.pool_settings import PoolSettings
from .mpi_world import Cause
from .output import Output

REPORT_S = 1.0  # How long to wait for the launcher to report how a rank died. It usually needs a tenth of this.
_SIGNAL = re.compile(r"\bsignal (\d+)\b")  # Finds the signal number in the output of the MPICH and Open MPI launchers.


@dataclass(slots=True)
class _Rank:
    pid: int
    ticks: int  # The start time of the process, in clock ticks.
    stream: FrameStream
    descriptor: int  # The file descriptor of the socket to this rank.


class LocalRanks:
    """Implements `Ranks` for MPI ranks on this host. `output` receives what the launcher prints."""

    variables: Mapping[str, str] = MappingProxyType(ON_THIS_HOST)

    def __init__(
        self, settings: PoolSettings, selector: BaseSelector, output: Output, handle: Callable[[Frame], None]
    ) -> None:
        self._settings = settings
        self._selector = selector
        self._output = output
        self._handle = handle
        self._connecting: list[FrameStream] = []  # The connections that have not said which rank they belong to.
        self._ranks: dict[int, _Rank] = {}
        self._hangups = system.Hangups()  # Records the order in which the ranks' sockets close.
        # The first rank that exited, and the time at which that was noticed.
        self._first_exit: tuple[int, float] | None = None
        self._has_begun = False  # Whether MPI has started in at least one rank.

        # Hold back the launcher's output until a rank connects, because a failing launcher repeats its error each time.
        output.hold()
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(settings.ranks_socket)
        self._listener.listen()
        selector.register(self._listener, EVENT_READ, self._accept)

    @property
    def processes(self) -> dict[int, int]:
        return {process.pid: process.ticks for _, process in sorted(self._ranks.items())}

    def send(self, frame: Frame) -> None:
        rank = self._ranks[frame.rank]
        if frame.kind is Kind.NOTICE and started_ticks(rank.pid) == rank.ticks:
            give_notice(rank.pid)
        rank.stream.send(frame)

    def alive(self) -> bool:
        """Return False once a rank has exited and the launcher has had time to report how."""
        self._detect_first_exit()
        return self._first_exit is None or time.monotonic() - self._first_exit[1] <= REPORT_S

    def stop(self) -> None:
        for process in self._ranks.values():
            # Closing alone would not unregister the socket if a newly forked child also has it open.
            self._hangups.forget(process.descriptor)
            process.stream.close()
            self._settings.stack_file(process.pid).unlink(missing_ok=True)
        self._ranks.clear()

    def end(self, status: int | None) -> Cause:
        """Return why the ranks have ended: which rank exited first and how, and the ranks' stack traces.

        `status` is the launcher's exit status, or None if it is still running.
        """
        self._detect_first_exit()
        stack_files = {rank: self._settings.stack_file(process.pid) for rank, process in sorted(self._ranks.items())}
        fatal_signal_number = None if self._first_exit is None else fatal_signal(stack_files[self._first_exit[0]])
        stacks = take_stacks(stack_files)  # Ranks that have crashed or were interrupted have dumped their stacks.

        if not self._has_begun:  # No rank has connected, so report the launcher's own error message.
            self._output.copy()
            return Cause(text=self._output.error_line, is_refusal=True)
        if self._first_exit is None:
            return Cause(stacks=stacks)

        # Say how the first rank has ended. The signal in its stack file is preferred to the launcher's exit status.
        rank = self._first_exit[0]
        ending = "ended"
        if fatal_signal_number is not None:
            ending = describe_status(-fatal_signal_number)
        elif status is not None:
            self._output.copy()
            signal_numbers = _SIGNAL.findall(self._output.tail)
            # If the launcher's output names its exit status as a signal, pass it as a negative status, which means a
            # signal.
            ending = describe_status(-status if signal_numbers and int(signal_numbers[-1]) == status else status)
        return Cause(rank, f"MPI rank {rank} on {socket.gethostname()} {ending}", stacks)

    def _detect_first_exit(self) -> None:
        if self._first_exit is None and (descriptor := self._hangups.first()) is not None:
            rank = next(rank for rank, process in self._ranks.items() if process.descriptor == descriptor)
            self._first_exit = rank, time.monotonic()

    def close(self) -> None:
        for stream in (*self._connecting, *(process.stream for process in self._ranks.values())):
            stream.receive()  # Handle the results that have already arrived, so that their jobs do not run again.
            stream.close()
        self._selector.unregister(self._listener)
        self._listener.close()
        Path(self._settings.ranks_socket).unlink(missing_ok=True)
        self._hangups.close()

    def _accept(self) -> None:
        """Accept the connection of an MPI rank. The rank is registered when its first frame tells its number."""
        connection, _ = self._listener.accept()
        self._has_begun = True
        self._output.show()

        def handle(frame: Frame) -> None:
            # A second process that claims the same rank is not registered. `MpiWorld` reports it as an MPI library
            # mismatch.
            if frame.kind in (Kind.CONNECTED, Kind.READY) and frame.rank not in self._ranks:
                self._connecting.remove(stream)
                # These frames have the rank's pid in their `size` field.
                self._ranks[frame.rank] = _Rank(frame.size, started_ticks(frame.size) or 0, stream, connection.fileno())
                self._hangups.watch(connection.fileno())
            self._handle(frame)

        stream = FrameStream(connection, self._selector, handle)
        self._connecting.append(stream)
