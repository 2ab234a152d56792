"""MPI ranks on several hosts. Each rank talks to the supervisor through a watcher process (`rank/watcher.py`).

A host counts as lost if it is silent for too long, or if its watchers do not report how their ranks exited. No job is
blamed for a lost host.
"""

import math
import os
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from selectors import BaseSelector

from ...common.sockets.curve import new_keys
from ..protocol.cancel_flags import CancelFlags
from ..protocol.frames import Frame, Kind, pack, unpack
from ..protocol.job_errors import describe_status
from ..protocol.watcher_link import VARIABLE, Link, LinkSettings, RankEnd, RankStart, frame_of
from ..tasks.ending import CLEANUP_S
from .mpi_world import Cause

REPORT_S = 3.0  # How long the watchers get to report how their ranks exited. They usually need a few milliseconds.


@dataclass(slots=True)
class _Watcher:
    host: str
    last_received_s: float
    rank: int | None = None  # The watcher's MPI rank, or None until that rank reports that it is ready.


class WatchedRanks:
    """Implements `Ranks` for MPI ranks on several hosts.

    `address` is where the other hosts can reach this host. A host that is silent for `silence_s` counts as lost.
    """

    def __init__(
        self,
        address: str,
        silence_s: float,
        code: bytes,
        host_files: dict[str, str],
        cancel_flags: CancelFlags,
        selector: BaseSelector,
        handle: Callable[[Frame], None],
    ) -> None:
        self._silence_s = silence_s
        self._code = code
        self._host_files = host_files
        self._cancel_flags = cancel_flags

        # The set of cancelled jobs, in the encoding in which it was last sent to the other hosts.
        self._cancelled = cancel_flags.content
        self._stop_s = math.inf  # The end of the pool's grace period, as the other hosts know it.
        self._lost: set[str] = set()  # The hosts that have been silent for too long.
        self._kill_s = math.inf  # Once a host is lost, the time until which the other ranks may clean up.
        self._handle = handle

        self._watchers: dict[bytes, _Watcher] = {}  # Keyed by the ZeroMQ routing id of the connection.
        self._by_rank: dict[int, bytes] = {}  # The routing id of each rank that is ready.
        self._ends: dict[bytes, RankEnd] = {}  # How the ranks exited, in the order in which the reports arrived.

        self._secret = secrets.token_urlsafe()  # A watcher must send this in its first message.
        keys = new_keys()
        self._link = Link(f"tcp://{address}:*", silence_s, selector, self._receive, keys)
        settings = LinkSettings(self._link.endpoint, keys.public, self._secret, silence_s)
        self.variables = {VARIABLE: settings.to_text()}

    @property
    def processes(self) -> dict[int, int]:
        """Return no pids, because each MPI rank is killed by its own watcher process and not by the supervisor."""
        return {}

    @property
    def hosts(self) -> dict[int, str]:
        return {rank: self._watchers[name].host for rank, name in sorted(self._by_rank.items())}

    def send(self, frame: Frame) -> None:
        self._link.send(self._by_rank[frame.rank], frame.encode())

    def alive(self) -> bool:
        """Return False once a rank has exited, or a host is lost and the other ranks have had time to clean up.

        Also tell the watchers about cancelled jobs and the pool's stop, and interrupt all tasks when a host is lost.
        """
        if self._cancelled != self._cancel_flags.content:
            self._cancelled = self._cancel_flags.content
            self._send_all(Frame(Kind.CANCELLED, payload=self._cancelled))
        if self._stop_s != self._cancel_flags.stop_deadline_s():
            self._stop_s = self._cancel_flags.stop_deadline_s()
            self._send_all(Frame(Kind.STOPPING, seconds=self._stop_s - time.monotonic()))

        # Read pending heartbeats first, so that hosts do not look silent after this process was suspended.
        self._link.receive()
        if not self._lost and (silent := self._find_silent_hosts()):
            self._lost, self._kill_s = silent, time.monotonic() + CLEANUP_S
            for rank in self._by_rank:
                self.send(Frame(Kind.NOTICE, rank=rank))
        return not self._ends and time.monotonic() < self._kill_s

    def stop(self) -> None:
        self._send_all(Frame(Kind.CLOSE))

    def end(self, status: int | None) -> Cause:
        """Have the watchers kill their ranks, wait for their reports, and return why the ranks have ended.

        The cause is a lost host, a rank that has exited by itself, or a start that hung. Otherwise its text is empty.
        `status` is the launcher's exit status, or None if it is still running.
        """
        self._secret = secrets.token_urlsafe()  # Refuse late watchers, which would be killed before they can clean up.
        self._send_all(Frame(Kind.KILL))
        silent = self._find_silent_hosts()
        deadline_s = time.monotonic() + REPORT_S
        while self._find_unreported_hosts() - silent and (remaining_s := deadline_s - time.monotonic()) > 0:
            self._link.wait(remaining_s)

        ends = [(self._watchers[name].rank, end) for name, end in self._ends.items()]
        stacks = {rank: end.stack for rank, end in ends if rank is not None and end.stack}
        # A host that has not reported counts as lost only if a rank has been ready. If the launcher cannot start the
        # ranks of one host, it kills the watchers on the healthy hosts.
        lost_hosts = self._lost or (self._find_unreported_hosts() if self._by_rank else silent)
        if lost := ", ".join(sorted(lost_hosts)):
            return Cause(text=f"nothing was heard of {lost} any more", stacks=stacks, is_outside=True)

        self_exits = [(rank, end) for rank, end in ends if rank is not None and end.by_itself]
        if not self_exits:
            connected_hosts = ", ".join(sorted({watcher.host for watcher in self._watchers.values()}))
            is_hung = status is None and not self._by_rank  # The launcher is running, but no rank became ready.
            text = (
                f"MPI did not start, and only {connected_hosts or 'no host'} answered" * is_hung
            )  # "" unless it has hung.
            return Cause(text=text, stacks=stacks)

        # Blame a rank that died from a signal, if any: its status is negative, so it sorts first. The other ranks
        # probably exited because they lost contact with it.
        rank, end = min(self_exits, key=lambda entry: entry[1].status >= 0)
        return Cause(rank, f"MPI rank {rank} on {self.hosts[rank]} {describe_status(end.status)}", stacks)

    def close(self) -> None:
        self._link.close()

    def _receive(self, parts: list[bytes]) -> None:
        """Handle a ZeroMQ message from a watcher.

        A watcher's first message has the parts [routing id, secret, host name], and is answered with what the rank
        needs to start. Later messages have the parts [routing id, frame].
        """
        routing_id = parts[0]
        message = parts[1]
        now_s = time.monotonic()
        watcher = self._watchers.get(routing_id)
        if watcher is None:
            # Accept new watchers only until the first rank is ready. By then all ranks have started, so a later
            # connection belongs to another run of mpiexec.
            if not self._by_rank and len(parts) == 3 and secrets.compare_digest(message, self._secret.encode()):
                self._watchers[routing_id] = _Watcher(parts[2].decode(), now_s)
                start = RankStart(now_s, _read_token(), self._code, self._host_files)
                self._link.send(routing_id, Frame(Kind.START, payload=pack(start)).encode())
            return

        watcher.last_received_s = now_s
        frame = frame_of(message)
        match frame.kind:
            case Kind.ALIVE:  # Echo the heartbeat.
                self._link.send(routing_id, message)
            case Kind.RANK_ENDED:
                self._ends[routing_id] = RankEnd(*unpack(frame.payload))
            case Kind.READY:
                watcher.rank = frame.rank
                self._by_rank[frame.rank] = routing_id
                self._handle(frame)
            case _:
                self._handle(frame)

    def _send_all(self, frame: Frame) -> None:
        for name in self._watchers:
            self._link.send(name, frame.encode())

    def _find_unreported_hosts(self) -> set[str]:
        """Return the hosts on which a watcher process has not yet reported that its MPI rank has exited."""
        return {watcher.host for name, watcher in self._watchers.items() if name not in self._ends}

    def _find_silent_hosts(self) -> set[str]:
        """Return the hosts that have been silent for too long."""
        since_s = time.monotonic() - self._silence_s
        return {watcher.host for watcher in self._watchers.values() if watcher.last_received_s < since_s}


def _read_token() -> str | None:
    """Return the token with which the pool logs in to the broker, or None.

    The token is sent to the other hosts, because its file exists only on this host.
    """
    file = os.environ.get("PENSTOCK_TOKEN_FILE")
    return None if file is None else Path(file).read_text()
