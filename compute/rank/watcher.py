"""The watcher process that accompanies each MPI rank in a pool with several hosts.

A rank expects the supervisor on its own host: it connects to a Unix socket, reads cancelled jobs from a shared file,
and dumps its Python stack to another file. The watcher takes the supervisor's place. It keeps these files in its own
directory, and relays their contents over an encrypted connection (`watcher_link.py`).

    mpiexec ─ the process that mpiexec started ─ watcher ─ rank

The last three are forks of one process, made before MPI starts. When one rank exits, MPICH's launcher immediately kills
all processes that it started. Each watcher runs in its own session and survives this. It then kills its rank, removes
its files, and tells the supervisor how the rank exited.

The watcher also kills its rank if the supervisor is silent for too long.
"""

import json
import math
import os
import shutil
import signal
import socket
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from selectors import EVENT_READ, DefaultSelector

from ...common.sockets.curve import new_keys
from ..process import mpi_files
from ..process.child_end import ChildEnd
from ..process.stacks import give_notice, take_stacks
from ..process.startup import WARNINGS, share_cores
from ..protocol.cancel_flags import CancelFlags
from ..protocol.frame_stream import FrameStream
from ..protocol.frames import Frame, Kind, pack, unpack
from ..protocol.pool_settings import VARIABLE, PoolSettings
from ..protocol.watcher_link import BEATS, Link, LinkSettings, RankEnd, RankStart, frame_of
from ..protocol.watcher_link import VARIABLE as LINK
from ..tasks.ending import CLEANUP_S, Ending

DIRECTORY_PREFIX = "penstock-rank-"
# How long to wait before killing the rank after mpiexec exits. After MPI_Abort, the rank exits by itself.
ABORT_WAIT_S = 0.2
# The seconds between scans for MPI's temporary files while a rank starts. A crash would leave these files behind.
SCAN_INTERVAL_S = 0.1
# How long a watcher process stays alive after its rank fails, so that the supervisor can reach the other watchers.
LINGER_S = 1.0


def become_rank(settings: LinkSettings, launcher_pid: int) -> None:
    """Fork the watcher and the rank. Only the rank's process returns, with its environment set up.

    `launcher_pid` is the pid of the MPI launcher on this host.
    """
    # The supervisor also receives these signals, and shuts down cleanly.
    for signal_number in (signal.SIGTERM, *WARNINGS):
        signal.signal(signal_number, signal.SIG_IGN)

    # Only this process keeps the pipe's write end open, so `exit_reader` becomes readable when this process exits.
    exit_reader, exit_writer = os.pipe()
    if watcher_pid := os.fork():  # The original process only waits for the watcher, and passes its exit code on.
        _, status = os.waitpid(watcher_pid, 0)
        os._exit(os.waitstatus_to_exitcode(status) % 256)
    os.close(exit_writer)
    os.setsid()

    env_reader, env_writer = os.pipe()
    if rank_pid := os.fork():  # The parent becomes the watcher.
        os.close(env_reader)
        os._exit(Watcher(settings, launcher_pid, exit_reader, rank_pid, env_writer).run())

    # The child becomes the rank. It waits until the watcher sends its environment variables.
    os.close(env_writer)
    with open(env_reader, "rb") as pipe:
        variables = pipe.read()
    if not variables:
        os._exit(1)  # The watcher has exited.
    os.environ.update(json.loads(variables))
    # Pools that a task starts must not inherit the settings for connecting to this pool's supervisor.
    del os.environ[LINK]


class Watcher:
    """Relays frames between one MPI rank and a supervisor on another host, and reports how the rank exits.

    `launcher_pid` is the pid of mpiexec on this host. `exit_reader` is a descriptor that becomes readable when the
    process that mpiexec started has exited. `rank_pid` is the pid of the rank's process, which reads its environment
    variables from the pipe `env_writer`.
    """

    def __init__(
        self, settings: LinkSettings, launcher_pid: int, exit_reader: int, rank_pid: int, env_writer: int
    ) -> None:
        self._silence_s = settings.silence_s
        self._launcher_pid = launcher_pid
        self._exit_reader = exit_reader
        self._rank_pid = rank_pid
        self._env_writer = env_writer
        # The pool's settings, with `folder` pointing to this watcher's own temporary directory.
        self._pool: PoolSettings | None = None
        self._cancel_flags: CancelFlags | None = None
        self._stream: FrameStream | None = None  # The socket connection to the MPI rank that this process watches.
        self._last_received_s = time.monotonic()  # When the supervisor was last heard from.
        self._kill_s = math.inf  # The monotonic time at which to kill the MPI rank, or infinity if no kill is planned.
        self._has_killed = False  # Whether this watcher has killed the rank.
        self._status: int | None = None  # The rank's exit code (negative for a signal), or None while it runs.
        self._is_starting = True  # True until the rank reports that it is ready.
        self._mpi_files: set[str] = set()  # The files that MPI created before the rank became ready.

        self._selector = DefaultSelector()
        self._selector.register(exit_reader, EVENT_READ, self._on_launcher_exit)
        self._rank_end = ChildEnd(rank_pid)
        self._selector.register(self._rank_end, EVENT_READ, self._on_rank_exit)

        self._link = Link(settings.endpoint, self._silence_s, self._selector, self._receive, new_keys(), settings.key)
        # The first message identifies this watcher to the supervisor.
        self._link.send(settings.secret.encode(), socket.gethostname().encode())

    def run(self) -> int:
        """Watch the rank until it exits, and return its exit code (128 + N if it was killed by signal N).

        Meanwhile, relay frames, send heartbeats, and kill the rank if the supervisor stays silent. At the end, remove
        the rank's files, and tell the supervisor how the rank exited.
        """
        heartbeat_interval_s = self._silence_s / BEATS
        next_heartbeat_s = time.monotonic() + heartbeat_interval_s
        while self._status is None:
            wait_s = min(next_heartbeat_s, self._kill_s) - time.monotonic()
            if self._is_starting:
                self._mpi_files |= mpi_files.files_of([self._launcher_pid, self._rank_pid])
                wait_s = min(wait_s, SCAN_INTERVAL_S)
            for key, _ in self._selector.select(wait_s):
                key.data()  # The data of a selector key is its callback.

            now_s = time.monotonic()
            if now_s >= next_heartbeat_s:
                self._link.send(Frame(Kind.ALIVE).encode())
                next_heartbeat_s = now_s + heartbeat_interval_s
            if now_s >= self._kill_s:
                self._kill()
            elif now_s >= self._last_received_s + self._silence_s and not self._has_killed and self._kill_s == math.inf:
                # The supervisor is lost. Plan the kill, but let a running rank clean up its task first.
                self._report_silence()
                self._kill_s = now_s
                if not self._is_starting and self._status is None:
                    give_notice(self._rank_pid)
                    self._kill_s += CLEANUP_S

        # The rank has exited. Read its last stack trace before its files are removed.
        stack = "" if self._pool is None else take_stacks({0: self._pool.stack_file(self._rank_pid)}).get(0, "")
        if self._status:  # After a clean exit, the other ranks still need their files, and MPI removes them.
            mpi_files.remove(self._mpi_files)
        if self._pool is not None:
            shutil.rmtree(self._pool.folder, ignore_errors=True)

        has_exited_by_itself = not self._has_killed or self._status != -signal.SIGKILL
        end = RankEnd(self._status, has_exited_by_itself, stack)
        self._link.send(Frame(Kind.RANK_ENDED, payload=pack(end)).encode())
        if self._status and not self._has_killed:
            # When this process exits, mpiexec kills all other ranks. Give the supervisor time to contact their watchers
            # first.
            self._link.wait(LINGER_S)
        self._link.close()
        return self._status if self._status >= 0 else 128 - self._status

    def _receive(self, parts: list[bytes]) -> None:
        """Handle a message from the supervisor. Frames that are not meant for the watcher are forwarded to the rank."""
        if self._status is not None:
            return
        frame = frame_of(parts[0])
        self._last_received_s = time.monotonic()

        match frame.kind:
            case Kind.START:
                self._start(RankStart(*unpack(frame.payload)))
            case Kind.ALIVE:
                pass
            case Kind.CANCELLED:
                assert self._cancel_flags is not None
                self._cancel_flags.copy(bytes(frame.payload))
            case Kind.STOPPING:
                assert self._cancel_flags is not None
                self._cancel_flags.announce_stop(time.monotonic() + frame.seconds)
            case Kind.NOTICE:
                assert self._stream is not None
                # The rank is about to be killed, so interrupt its task.
                give_notice(self._rank_pid)
                self._stream.send(frame)
            case Kind.KILL:
                self._kill()
            case Kind.CLOSE:
                assert self._stream is not None
                self._stream.close()
            case _:
                assert self._stream is not None
                self._stream.send(frame)

    def _start(self, start: RankStart) -> None:
        """Create the rank's local files, and send it the environment variables that it is waiting for."""
        directory = Path(tempfile.mkdtemp(prefix=DIRECTORY_PREFIX))
        pool = PoolSettings.from_environment()
        # Each host has its own monotonic clock, so convert the deadlines.
        clock_offset_s = time.monotonic() - start.monotonic_s
        ending = Ending(*(deadline_s + clock_offset_s for deadline_s in pool.ending))
        self._pool = pool = replace(pool, folder=str(directory), ending=ending)

        # Record the warning signals of the batch system in the shared file, where the rank's tasks can see them.
        self._cancel_flags = flags = CancelFlags.create(pool.cancel_file)
        for warning_signal in WARNINGS:
            signal.signal(warning_signal, lambda number, frame: flags.announce_warning(number, time.monotonic()))

        pool.write_code(start.code)
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(pool.ranks_socket)
        listener.listen()
        self._selector.register(listener, EVENT_READ, lambda: self._accept(listener))

        # The variables have the settings, the rank's thread counts, and the paths of the host files and the token.
        variables = {VARIABLE: pool.to_text()}
        # Divide this host's cores among its ranks. MPICH gives their number, and otherwise each rank gets one core.
        threads = share_cores(os.environ, int(os.environ.get("MPI_LOCALNRANKS", os.cpu_count() or 1)))
        variables |= {name: value for name, value in threads.items() if name not in os.environ}
        for name, text in start.host_files.items():
            (directory / name).write_text(text)
            variables[name] = str(directory / name)
        if start.token is not None:
            token_file = directory / "token"
            token_file.write_text(start.token)
            variables["PENSTOCK_TOKEN_FILE"] = str(token_file)

        with open(self._env_writer, "w") as pipe:
            pipe.write(json.dumps(variables))

    def _accept(self, listener: socket.socket) -> None:
        connection, _ = listener.accept()
        self._selector.unregister(listener)
        listener.close()
        self._stream = FrameStream(connection, self._selector, self._forward_to_supervisor)

    def _forward_to_supervisor(self, frame: Frame) -> None:
        if frame.kind is Kind.READY:
            self._is_starting = False
        self._link.send(frame.encode())

    def _kill(self) -> None:
        if self._status is not None:
            return  # The rank has been reaped, so its pid may already belong to another process.
        self._has_killed = True
        self._kill_s = math.inf
        os.kill(self._rank_pid, signal.SIGSTOP)  # A rank that is starting must create no file after the last scan.
        self._mpi_files |= mpi_files.files_of([self._rank_pid])
        os.kill(self._rank_pid, signal.SIGKILL)

    def _on_launcher_exit(self) -> None:
        self._selector.unregister(self._exit_reader)
        self._kill_s = time.monotonic() + ABORT_WAIT_S

    def _on_rank_exit(self) -> None:
        self._selector.unregister(self._rank_end)
        if self._stream is not None:
            self._stream.receive()  # Forward the results that the rank sent before it exited.
        self._status = os.waitstatus_to_exitcode(os.waitpid(self._rank_pid, 0)[1])

    def _report_silence(self) -> None:
        """Write to stderr that the supervisor has never answered, or has stopped answering."""
        hostname = socket.gethostname()
        endpoint = self._link.endpoint
        if self._pool is None:
            hint = "if this host cannot reach that address, start the pool with another `--address`"
            text = f"{hostname}: the pool does not answer at {endpoint}; {hint}"
        else:
            text = (
                f"{hostname}: the pool at {endpoint} has been silent for {self._silence_s:g} s: stopping this MPI rank"
            )
        with suppress(OSError):  # stderr is closed if the launcher has exited.
            sys.stderr.write(f"{text}\n")
