"""MPI ranks on the host of the supervisor. Each has a socket to it, and its Python stack in a file.

When one of them ends, the launcher ends all others. Which one was the first, only the order tells in which their
sockets are closed: MPICH names the lowest rank that has ended by a signal, which may be one of these others. The kernel
keeps that order in an epoll that waits for nothing else, however late the supervisor looks. The selector does not: it
reports first what was readable first.
"""

from __future__ import annotations

import re
import select
import socket
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from selectors import EVENT_READ, BaseSelector
from types import MappingProxyType

from ..process.process_table import started_ticks
from ..process.stacks import ask_for_stacks, fatal_signal, take_stacks
from ..protocol.frame_stream import FrameStream
from ..protocol.frames import Frame, Kind
from ..protocol.job_errors import how_it_ended
from ..protocol.pool_settings import PoolSettings
from ..tasks.commands import ON_THIS_HOST
from .mpi_world import Cause
from .output import Output

REPORT_S = 1.0  # after the death of a rank, the launcher takes a tenth of that to print how it ended
_SIGNAL = re.compile(r"\bsignal (\d+)\b")  # as the launchers of MPICH and Open MPI print it


@dataclass(slots=True)
class _Rank:
    pid: int
    ticks: int  # its start time
    stream: FrameStream
    descriptor: int  # of the stream


class LocalRanks:
    """See `Ranks`. `output`: what the launcher prints."""

    variables: Mapping[str, str] = MappingProxyType(ON_THIS_HOST)
    hosts: Mapping[int, str] = MappingProxyType({})

    def __init__(
        self, settings: PoolSettings, selector: BaseSelector, output: Output, handle: Callable[[Frame], None]
    ) -> None:
        self._settings = settings
        self._selector = selector
        self._output = output
        self._handle = handle
        self._connecting: list[FrameStream] = []
        self._ranks: dict[int, _Rank] = {}
        self._hangups = select.epoll()
        self._lost: tuple[int, float] | None = None  # the first rank that has ended, and when
        self._has_begun = False  # MPI has started in a rank
        output.hold()  # a launcher that refuses says the same in each attempt
        Path(settings.ranks_socket).unlink(missing_ok=True)  # of the last world
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(settings.ranks_socket)
        self._listener.listen()
        selector.register(self._listener, EVENT_READ, self._accept)

    @property
    def processes(self) -> dict[int, int]:
        return {each.pid: each.ticks for _, each in sorted(self._ranks.items())}

    def send(self, frame: Frame) -> None:
        self._ranks[frame.rank].stream.send(frame)

    def alive(self) -> bool:
        """After the end of a rank, the launcher has a moment to say how."""
        self._look_who_ended()
        return self._lost is None or time.monotonic() - self._lost[1] <= REPORT_S

    def stop(self) -> None:
        for each in self._ranks.values():
            self._hangups.unregister(each.descriptor)  # a child that was just forked may have the socket, too
            each.stream.close()
        self._ranks.clear()

    def end(self, status: int | None, overdue: Collection[int]) -> Cause:
        self._look_who_ended()
        files = {rank: self._settings.stack_file(each.pid) for rank, each in sorted(self._ranks.items())}
        fatal = None if self._lost is None else fatal_signal(files[self._lost[0]])
        stacks = ask_for_stacks({rank: (self._ranks[rank].pid, files[rank]) for rank in overdue})
        stacks = stacks or take_stacks(files)  # of ranks that a signal has ended
        if not self._has_begun:
            self._output.copy()
            return Cause(text=self._output.telling_line, is_refusal=True)
        if self._lost is None:
            return Cause(stacks=stacks)
        rank, how = self._lost[0], "ended"
        if fatal is not None:
            how = how_it_ended(-fatal)
        elif status is not None:
            self._output.copy()
            number = _SIGNAL.findall(self._output.tail)
            how = how_it_ended(-status if number and int(number[-1]) == status else status)
        return Cause(rank, f"MPI rank {rank} on {socket.gethostname()} {how}", stacks)

    def _look_who_ended(self) -> None:
        if self._lost is None and (ended := self._hangups.poll(0, maxevents=1)):
            rank = next(rank for rank, each in self._ranks.items() if each.descriptor == ended[0][0])
            self._lost = rank, time.monotonic()

    def close(self) -> None:
        for stream in (*self._connecting, *(each.stream for each in self._ranks.values())):
            stream.receive()  # results that have arrived count: their jobs must not run again
            stream.close()
        self._selector.unregister(self._listener)
        self._listener.close()
        self._hangups.close()

    def _accept(self) -> None:
        connection, _ = self._listener.accept()
        self._has_begun = True
        self._output.show()

        def handle(frame: Frame) -> None:
            if frame.kind is Kind.READY and frame.rank not in self._ranks:  # `MpiWorld` refuses a second one
                self._connecting.remove(stream)
                self._ranks[frame.rank] = _Rank(frame.size, started_ticks(frame.size) or 0, stream, connection.fileno())
                self._hangups.register(connection, select.EPOLLRDHUP)
            self._handle(frame)

        stream = FrameStream(connection, self._selector, handle)
        self._connecting.append(stream)
