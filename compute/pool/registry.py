"""Finds and controls this user's pools on this machine, through the state files that they write.

Each pool writes its state to a file in a common directory, and `penstock pool status` and `pool stop` read these files.

Several hosts or containers may share the directory, for example on a scratch disk, and a process cannot check whether a
pid on another host is alive. So each file name includes the pid namespace (`pid_space`), and files from other
namespaces are ignored.
"""

import json
import logging
import math
import os
import shutil
import signal
import stat
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any

from ...common.durable_file import write_durably
from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...common.errors import Timeout as TimedOut
from ...common.system import system
from ..process.mpi_files import remove_unused
from ..process.open_files import check_ranks
from ..process.process_table import pid_space, started_ticks

log = logging.getLogger("penstock")

SERVICE_FOLDER = "/run/penstock"  # The RuntimeDirectory of the system service.
FOLDER_PREFIX = "penstock-pool-"
# If `up` or `serve` sets this variable, the pool keeps its own temporary files there, hidden from confined jobs.
TEMPORARY_VARIABLE = "PENSTOCK_POOL_TMPDIR"
WRITE_INTERVAL_S = 0.5  # The minimum interval between writes of the state file.
SILENT_S = 15.0  # A pool whose main loop has not run for this long is reported as unresponsive.
# `pool_status` reports these values as a pool's `phase` if the pool hangs or has lost its broker.
UNRESPONSIVE = "unresponsive"
DISCONNECTED = "disconnected"
# The longest allowed path of the pool's directory. A socket's name must fit after it.
FOLDER_BYTES_MAX = system.SOCKET_PATH_MAX - 27


@dataclass(frozen=True)
class PoolState:
    """The state of a pool.

    - `ranks_min` is the number of ranks that the pool's tasks need.
    - `taken`, `done`, `failed` (attempts), `returned` and `cancelled` count jobs since the pool started. `done` and
      `failed` also count the messages of the handlers.
    - `restarts` counts replaced worker processes plus restarts of the MPI ranks.
    - `in_hand` is the number of jobs that the pool holds, and `busy` is the number of ranks that have jobs.
    - `busy_ms` is the total time that all ranks have been busy, up to `busy_until_ms`.
    - `first_lease_ms` is when the first job was leased, and `last_result_ms` is when the broker confirmed the last
      result. Both are Unix times in milliseconds.
    - `processes` holds the pids of the `workers`, of the `ranks` of all MPI worlds, and of the oldest world's
      `launcher`. `serving` has the pool's rank for each of `ranks`. It also holds the `files` that MPI has created, and
      the `hosts` of the pool's ranks if there are several.
    - `running` lists the running calls. Each has `ranks`, the `offset` of its first job, the number of `jobs`, `task`,
      `since_ms`, `progress` and `text`.
    - `folder` is the directory of the pool's sockets and shared files.
    - `error` is the reason why the pool exited.
    - `handlers` has the fields of a `HandlerInfo` for each handler.
    """

    pid: int
    pid_started: int
    name: str
    queues: list[str]
    ranks: int
    ranks_min: int
    tasks: str
    endpoint: str  # The endpoints of all broker nodes, separated by spaces.
    phase: str
    started_ms: int
    taken: int = 0
    done: int = 0
    failed: int = 0
    returned: int = 0
    cancelled: int = 0
    restarts: int = 0
    in_hand: int = 0
    busy: int = 0
    busy_ms: int = 0
    busy_until_ms: int = 0
    first_lease_ms: int | None = None
    last_result_ms: int | None = None
    processes: dict[str, Any] = field(default_factory=dict)
    running: list[dict[str, Any]] = field(default_factory=list)
    folder: str = ""
    error: str = ""
    handlers: list[dict[str, Any]] = field(default_factory=list)

    @property
    def alive(self) -> bool:
        """Return whether the pool's process is still running. The start time is checked because pids are reused."""
        return started_ticks(self.pid) == self.pid_started

    def to_dict(self) -> dict[str, Any]:
        return asdict(self)


class StateWriter:
    """Calls `write` with the pool's state when it has changed. `state` is the state that was written last."""

    def __init__(self, state: PoolState, write: Callable[[PoolState], None]) -> None:
        self.state = state
        self._write = write
        self._due_s = math.inf  # The time at which to write the changed state, or infinity if nothing has changed.
        self._reports = 0
        # The number of busy ranks at the last update, and the time of that update.
        self._busy = 0
        self._since_s = 0.0
        self._busy_s = 0.0  # The total busy time of all ranks.

    def wait_s(self) -> float:
        """Return the number of seconds until a pending write is due."""
        return self._due_s - time.monotonic()

    def update(
        self, busy: int, reports: int, running: Callable[[], list[dict[str, Any]]], at_once: bool, **figures: Any
    ) -> None:
        """Write the state if it has changed, at most once every `WRITE_INTERVAL_S`, or immediately with `at_once`.

        Call this in every loop iteration, because it adds up the time for which `busy` ranks were busy. `reports` is
        the number of progress reports so far; a new report means that the result of `running` has changed. `figures`
        has new values for other fields of `PoolState`.
        """
        now_s = time.monotonic()
        self._busy_s += self._busy * (now_s - self._since_s)
        self._busy = busy
        self._since_s = now_s

        if not at_once and now_s < self._due_s < math.inf:  # A write is already scheduled.
            return
        state = replace(self.state, busy=busy, **figures)
        if not at_once and state == self.state and reports == self._reports:
            self._due_s = math.inf
            return

        # Schedule the write, or keep an earlier schedule, and write if that time has come.
        self._due_s = now_s if at_once else min(self._due_s, now_s + WRITE_INTERVAL_S)
        if now_s >= self._due_s:
            until_ms = time.time_ns() // 1_000_000
            self.state = replace(state, running=running(), busy_ms=int(self._busy_s * 1000), busy_until_ms=until_ms)
            self._write(self.state)
            self._reports = reports
            self._due_s = math.inf


def default_directory() -> Path:
    """Return a directory under XDG_RUNTIME_DIR, under /run/penstock for the service's user, or else under TMPDIR."""
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    # The service has its own /tmp, and `su` keeps the variable of the previous user.
    if os.getuid() and _is_owned_by_user(SERVICE_FOLDER) and not (runtime and _is_owned_by_user(runtime)):
        return Path(SERVICE_FOLDER, "pools")
    if runtime and Path(runtime).is_dir():
        return Path(runtime, "penstock-pools")
    return Path(tempfile.gettempdir(), f"penstock-pools-{os.getuid()}")


def _is_owned_by_user(path: str) -> bool:
    return os.path.isdir(path) and os.stat(path).st_uid == os.getuid()


def make_temporary_directory() -> tempfile.TemporaryDirectory[str]:
    """Create the directory for a pool's sockets and shared files. Raises InvalidArgument if its path is too long."""
    directory = tempfile.TemporaryDirectory(prefix=FOLDER_PREFIX, dir=os.environ.get(TEMPORARY_VARIABLE))
    if len(os.fsencode(directory.name)) > FOLDER_BYTES_MAX:
        directory.cleanup()
        raise InvalidArgument(
            f"the temporary directory {directory.name} has too long a path",
            f"socket paths are limited to {system.SOCKET_PATH_MAX} bytes: set TMPDIR to a shorter path, such as /tmp",
        )
    return directory


def ensure_state_directory(directory: Path | None) -> Path:
    """Return the directory of the state files, and create it if it is missing.

    Raises PermissionDenied if another user owns it, because `pool stop` sends signals to the pids in its files.
    """
    directory = directory or default_directory()
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    status = directory.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid():
        raise PermissionDenied(f"{directory} is not a directory that you own", "give another directory as state_dir")
    return directory


def state_path(directory: Path | None, pid: int) -> Path:
    """Return the path of the state file for the pool with this pid on this machine."""
    return ensure_state_directory(directory) / f"{pid}-{pid_space()}.json"


class StateFile:
    """The state file of one pool. It is replaced atomically, so readers never see a partial file."""

    def __init__(self, directory: Path | None, pid: int) -> None:
        self.path = state_path(directory, pid)
        self._written = ""
        self._has_warned = False

    def write(self, state: PoolState) -> None:
        text = json.dumps(state.to_dict())
        if text != self._written and self._replace(self.path, text):
            self._written = text

    def beat(self, is_connected: bool, is_expected: bool = True) -> None:
        """Write a heartbeat to show that the pool's loop is running.

        If `is_expected` is false, the pool is not considered unresponsive, however long the next heartbeat takes.
        """
        self._replace(_beat_file(self.path), json.dumps([time.monotonic() if is_expected else None, is_connected]))

    def _replace(self, path: Path, text: str) -> bool:
        """Replace a file atomically, and return whether that worked. Only the first failure is logged."""
        draft = self.path.with_suffix(".new")
        try:
            # Recreate the directory, in case a cleanup of temporary files has removed it.
            ensure_state_directory(self.path.parent)
            draft.write_text(text)
            os.replace(draft, path)
        except OSError as error:  # Keep running jobs, because only the `penstock pool` commands need this file.
            if not self._has_warned:
                log.warning("the state of this pool cannot be written to %s: %s", self.path, error.strerror)
            self._has_warned = True
            return False
        return True

    def take_requested_ranks(self) -> int | None:
        """Return the number of ranks that was requested with SIGUSR1, which is 0 for `retire_pool`, or None.

        The request is removed, so that a later SIGUSR1 from Slurm is not mistaken for it.
        """
        request = self.path.with_suffix(".taken-ranks")
        try:
            os.replace(_ranks_file(self.path), request)  # A request that arrives meanwhile must not be removed unread.
            return int(request.read_text())
        except FileNotFoundError:
            return None
        finally:
            request.unlink(missing_ok=True)

    def hide_token(self) -> None:
        """Move this process's token from the environment to a file that only this user can read.

        The pool's processes inherit the file name instead of the token. Some MPI launchers put environment variables on
        command lines, where every user of the machine can see them.
        """
        token = os.environ.pop("PENSTOCK_TOKEN", None)
        if token:
            write_durably(_token_file(self.path), token.encode())
            os.environ["PENSTOCK_TOKEN_FILE"] = str(_token_file(self.path))

    def report_interrupted(self, count: int) -> None:
        """Tell `stop_and_count` how many jobs were interrupted. Its file exists only while it waits."""
        with suppress(OSError), _count_file(self.path).open("r+") as file:
            file.write(str(count))

    def remove(self) -> None:
        for path in (self.path, _ranks_file(self.path), _token_file(self.path), _beat_file(self.path)):
            path.unlink(missing_ok=True)


def _token_file(state_file: Path) -> Path:
    return state_file.with_suffix(".token")


def _beat_file(state_file: Path) -> Path:
    return state_file.with_suffix(".beat")


def _count_file(state_file: Path) -> Path:
    return state_file.with_suffix(".interrupted")


def _ranks_file(state_file: Path) -> Path:
    return state_file.with_suffix(".ranks")


def read_state(path: Path) -> PoolState | None:
    """Read a state file. Return None if it is missing or was written by an incompatible version of Penstock."""
    try:
        stored = json.loads(path.read_text())
    except FileNotFoundError, json.JSONDecodeError:
        return None
    field_names = {state_field.name for state_field in fields(PoolState)}
    # The file must have exactly the fields of `PoolState`, except that a pool of 0.10.0 may leave out `handlers`.
    if not isinstance(stored, dict) or stored.keys() | {"handlers"} != field_names:
        return None
    return PoolState(**stored)


def pool_status(state_dir: Path | None = None) -> list[PoolState]:
    """Return the running pools, oldest first, and remove the files that killed pools have left behind.

    A pool's phase is "unresponsive" if its main loop has stalled, and "disconnected" if it cannot reach its broker.
    """
    states = [_with_true_phase(path, state) for path, state in _find_running(state_dir).items()]
    return sorted(states, key=lambda state: state.started_ms)


def _with_true_phase(path: Path, state: PoolState) -> PoolState:
    try:
        beat_s, is_connected = json.loads(_beat_file(path).read_text())
    except FileNotFoundError, ValueError:  # The pool has not written a heartbeat yet.
        return state
    if beat_s is not None and time.monotonic() - beat_s > SILENT_S:
        return replace(state, phase=UNRESPONSIVE)
    return state if is_connected else replace(state, phase=DISCONNECTED)


def _find_running(state_dir: Path | None) -> dict[Path, PoolState]:
    """Return the state of each pool that is running on this machine, by the path of its state file.

    Also remove the files of pools that have died.
    """
    states = {}
    for path in ensure_state_directory(state_dir).glob(f"*-{pid_space()}.json"):
        state = read_state(path)
        if state is not None and state.alive:
            states[path] = state
        elif state is not None:
            _remove_dead(path, state)
    return states


def _remove_dead(path: Path, state: PoolState) -> None:
    """Remove the files of a killed pool. The paths are trusted, because only this user can write the state file."""
    if not remove_unused(state.processes.get("files", [])):
        return  # The pool's ranks are still running, so a later call will remove the files.
    if Path(state.folder).name.startswith(FOLDER_PREFIX):
        shutil.rmtree(state.folder, ignore_errors=True)
    for file in (_token_file(path), _beat_file(path), path):
        file.unlink(missing_ok=True)


def _find_pool(name_or_pid: str | int, state_dir: Path | None = None) -> tuple[Path, PoolState]:
    """Return the state file and state of the pool with this name or pid.

    Raises NotFound if there is no such pool, and InvalidArgument if several pools have this name.
    """
    pools = _find_running(state_dir)
    matches = [(path, pool) for path, pool in pools.items() if str(name_or_pid) in (pool.name, str(pool.pid))]
    if not matches:
        pool_names = ", ".join(f"{pool.name} (pid {pool.pid})" for pool in pools.values()) or "none"
        raise NotFound(f"no pool {name_or_pid!r} runs here", f"running: {pool_names}")
    if len(matches) > 1:
        pids = ", ".join(f"{pool.pid} ({pool.endpoint})" for _, pool in matches)
        raise InvalidArgument(f"{len(matches)} pools are called {name_or_pid!r}", f"give one of the pids: {pids}")
    return matches[0]


def stop_and_count(name_or_pid: str | int, state_dir: Path | None, timeout_s: float) -> tuple[PoolState, int]:
    """Ask a pool to stop gracefully, wait until it exits, and return its last state and its number of interrupted jobs.

    Raises NotFound if there is no such pool, InvalidArgument if several pools have this name, and Timeout if the pool
    has not exited after `timeout_s`.
    """
    path, pool = _find_pool(name_or_pid, state_dir)

    def has_exited() -> bool:
        nonlocal pool
        pool = read_state(path) or pool
        return not pool.alive

    # The pool writes the number to this file when it exits, but only if the file exists.
    with _count_file(path).open("a+") as count_file:
        try:
            os.kill(pool.pid, signal.SIGTERM)
            wait_until(has_exited, timeout_s, f"pool {pool.name} (pid {pool.pid}) to exit; it is still shutting down")
        finally:
            _count_file(path).unlink(missing_ok=True)
        return replace(pool, phase="ended", processes={}, running=[]), int(count_file.read() or 0)


def retire_pool(pid: int, state_dir: Path | None = None) -> bool:
    """Make a pool exit once its running jobs have finished. Return False if it has not started yet, or has exited."""
    with suppress(NotFound, OSError):
        path, pool = _find_pool(pid, state_dir)
        if pool.phase != "starting":
            _request_ranks(path, pid, 0)
            return True
    return False


def _request_ranks(path: Path, pid: int, ranks: int) -> None:
    ranks_file = _ranks_file(path)
    draft = ranks_file.with_suffix(".new-ranks")
    draft.write_text(str(ranks))
    os.replace(draft, ranks_file)
    os.kill(pid, signal.SIGUSR1)


def scale_pool(name_or_pid: str | int, ranks: int, state_dir: Path | None = None, timeout_s: float = 20.0) -> PoolState:
    """Change a pool's number of ranks, and wait until the new processes are ready. Running jobs are not disturbed.

    Raises NotFound if there is no such pool, and Timeout after `timeout_s`. Raises InvalidArgument if several pools
    have this name or a task needs more ranks, and LimitReached if the machine cannot run that many ranks.
    """
    path, pool = _find_pool(name_or_pid, state_dir)
    if ranks < pool.ranks_min:
        raise InvalidArgument(f"a task of the pool {pool.name} needs {pool.ranks_min} ranks", "give at least as many")
    hosts = max(1, len({*pool.processes.get("hosts", ())}))
    has_mpi_launcher = pool.processes.get("launcher") is not None
    check_ranks(ranks, hosts, has_mpi_launcher, pool.pid)
    _request_ranks(path, pool.pid, ranks)

    def is_done() -> bool:
        nonlocal pool
        pool = read_state(path) or pool
        return not pool.alive or (pool.ranks == ranks and pool.phase == "ready")

    wait_until(is_done, timeout_s, f"pool {pool.name} (pid {pool.pid}) to have {ranks} ranks")
    return pool


def wait_until(condition: Callable[[], bool], timeout_s: float, description: str) -> None:
    """Wait until `condition` returns true. After `timeout_s`, raise Timeout with `description` in its message."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline:
            raise TimedOut(f"waited {timeout_s:g} s for {description}")
        time.sleep(0.01)
