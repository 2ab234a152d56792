"""The helper process behind `Executor.local`.

It runs a broker and a pool in a private directory until the user's program exits. The helper is not killed together
with the program, because it must then kill its own descendants and delete the directory. The broker and the pool are
forked from the helper, which saves importing Penstock twice more.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from ...client.code.local_broker import OPENED
from ...client.jobs.functions import EVERYTHING, FUNCTIONS_QUEUE
from ...compute.process import program_runner
from ...compute.process.process_table import freeze
from ...compute.process.resources import Resources, cores_of, gpus_of, memory_of
from ...compute.tasks.ending import CLEANUP_S
from ...peers.system import system

LOOK_S: Final = 0.1  # Seconds between checks of whether the user's program is still running.
START_LOOK_S: Final = 0.005
# The longest temporary directory path that is usable for sockets. They are two levels below it, and a socket path is
# limited to about 100 bytes.
DIRECTORY_BYTES_MAX: Final = 30
STOP_S: Final = 15.0  # How long the broker of a study may take for its last checkpoint.
SAVE_S: Final = 2.0  # How long the running calls of a study may take to save their state once the program has ended.
POOL_STOP_S: Final = SAVE_S + CLEANUP_S + 0.5
KEPT: Final = "36500d"  # How long a study keeps results.
ABANDONED_S: Final = 90 * 86_400  # How long a study keeps an interrupted call that no program submits again.
RESULT_BYTES_MAX: Final = 1_000 << 20  # This limits only what is not a file, such as an exception.
_ENDS: Final = {signal.SIGTERM, signal.SIGHUP, signal.SIGINT, signal.SIGCHLD, signal.SIGUSR1}


def main(asked: Mapping[str, Any]) -> int:
    signal.pthread_sigmask(signal.SIG_BLOCK, _ENDS)
    if system.HAS_PRCTL:
        program_runner.adopt_orphans()
    usual = tempfile.gettempdir()
    directory = sockets = Path(tempfile.mkdtemp(prefix="penstock-"))
    if len(os.fsencode(usual)) > DIRECTORY_BYTES_MAX:
        sockets = Path(tempfile.mkdtemp(prefix="penstock-", dir="/tmp"))
    broker = pool = None
    for descriptor in asked["locks"]:
        os.set_inheritable(descriptor, False)
    try:
        ranks, endpoint = cores_of() if asked["ranks"] is None else asked["ranks"], f"ipc://{sockets}/socket"
        fork, data = partial(_fork, directory, asked["answer"]), Path(asked["study"] or directory / "data")
        children = {broker := fork(partial(_serve, data, endpoint, asked["study"] is not None))}
        is_ready = partial(_is_serving, data, endpoint)
        run_pool = partial(_run_pool, directory, sockets, is_ready, endpoint, ranks, asked)
        if ranks:
            children.add(pool := fork(run_pool))
        has_answered = False
        while os.getppid() == asked["parent"]:
            if not has_answered and ((directory / OPENED).exists() if ranks and asked["study"] else is_ready()):
                room = Resources(cores_of(), memory_of(os.environ), gpus_of(os.environ)[1]).room(ranks or 1)
                answer = {"endpoint": endpoint, "ranks": ranks, "directory": str(directory), "room": room}
                os.write(asked["answer"], json.dumps(answer).encode() + b"\n")
                has_answered = True
            number = system.wait_for_signal(_ENDS, LOOK_S if has_answered else START_LOOK_S)
            # `LocalBroker.interrupt` deletes the file first, unlike a batch system that sends the same signal.
            if number == signal.SIGUSR1 and pool is not None and asked["study"] and not (directory / OPENED).exists():
                _stop(pool, signal.SIGTERM, POOL_STOP_S)
                _stop(pool, signal.SIGKILL, POOL_STOP_S)
                children = {broker, pool := fork(run_pool)}  # The new pool first cancels all unfinished calls.
            elif number not in (None, signal.SIGCHLD, signal.SIGUSR1):
                break
            if not children.isdisjoint(_exited()):
                last = (directory / "log").read_text(errors="replace").splitlines()[-30:]
                sys.stderr.write("\n".join(["penstock: the private broker or its pool has exited:", *last, ""]))
                return 1
        if pool is not None and has_answered:
            _stop(pool, signal.SIGTERM, POOL_STOP_S)  # Running calls can save their state and clean up.
        return 0
    finally:
        if broker is not None and asked["study"]:
            _stop(broker, signal.SIGINT, STOP_S)  # It writes a checkpoint, so its next start need not replay the log.
        _kill_descendants()
        for own in {directory, sockets}:
            shutil.rmtree(own, ignore_errors=True)


def _kill_descendants() -> None:
    if system.HAS_PRCTL:
        program_runner.kill_descendants({})
        return
    # Orphans are not adopted, so find all descendants before killing the first.
    children = [pid for pid in system.pids() if system.parent_of(pid) == os.getpid()]
    for pid in [pid for child in children for pid in freeze(child)]:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)
    for child in children:
        os.waitpid(child, 0)


def _is_serving(data: Path, endpoint: str) -> bool:
    """Return whether the broker accepts clients. A study may still have the endpoint file of a broker that crashed."""
    try:
        return endpoint in (data / "endpoint").read_text()
    except FileNotFoundError:
        return False


def _stop(child: int, number: int, patience_s: float) -> None:
    """Send a signal to a child, and wait at most `patience_s` for it to exit."""
    end_s = time.monotonic() + patience_s
    with suppress(ChildProcessError):  # The child has exited already.
        if not os.waitpid(child, os.WNOHANG)[0]:
            os.kill(child, number)
            while not os.waitpid(child, os.WNOHANG)[0] and time.monotonic() < end_s:
                time.sleep(START_LOOK_S)


def _exited() -> list[int]:
    """Reap the children that have exited, and return their pids."""
    found = []
    try:
        while pid := os.waitpid(-1, os.WNOHANG)[0]:
            found.append(pid)
    except ChildProcessError:
        pass
    return found


def _fork(directory: Path, answer: int, run: Callable[[tuple[int, int]], object]) -> int:
    """Fork a child that calls `run` with its output redirected to the log, and return the child's pid.

    `run` receives the descriptors of the original stdout and stderr.
    """
    parent = os.getpid()
    if pid := os.fork():
        return pid
    try:
        system.die_with_parent(parent)
        os.close(answer)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _ENDS)
        output = os.dup(1), os.dup(2)
        log = os.open(directory / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        os.dup2(log, 1)
        os.dup2(log, 2)
        run(output)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)


def _serve(data: Path, endpoint: str, is_kept: bool, output: tuple[int, int]) -> None:
    from ...broker import config, config_file
    from ...broker.daemon.loop import serve

    # A batch system sends SIGTERM to all processes, but the calls still need the broker to save their state.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    storage = config.Storage(max_message_bytes=RESULT_BYTES_MAX)
    if not is_kept:  # The data does not outlive the user's program, so there is no need to wait for fsync.
        storage = config.Storage(max_message_bytes=RESULT_BYTES_MAX, durability="interval", interval_ms=1_000)
    serve(config_file.override(config.Config(storage=storage), str(data), (endpoint,)), None, is_private=True)


def _open_study(endpoint: str) -> None:
    """Make the queue keep its results, and cancel the calls of an earlier program, for which nobody waits any more."""
    from ...client import connect

    with connect(endpoint, name="penstock study") as client:
        client.create_queue(FUNCTIONS_QUEUE, exist_ok=True, result_ttl=KEPT, unique=KEPT)
        # Count back from the latest call instead of from today, because this run may continue after a long break.
        for job in client.search_jobs(FUNCTIONS_QUEUE, limit=1).jobs:
            if job.submitted_at is not None:
                client.jobs(FUNCTIONS_QUEUE, status="cancelled", until=job.submitted_at - ABANDONED_S).forget()
        client.jobs(FUNCTIONS_QUEUE, status="unfinished").cancel()


def _run_pool(
    directory: Path,
    sockets: Path,
    is_ready: Callable[[], bool],
    endpoint: str,
    ranks: int,
    asked: Mapping[str, Any],
    output: tuple[int, int],
) -> None:
    from ...compute.pool.config import PoolConfig
    from ...compute.pool.pool import run_pool

    tempfile.tempdir = str(sockets)
    sys.path[:] = asked["path"]
    own = {name: os.environ[name] for name in ("PENSTOCK_ENDPOINT",) if name in os.environ}
    config = PoolConfig(
        endpoint,
        (),
        "",
        ranks,
        state_dir=directory / "pools",
        env=own,
        allow=(EVERYTHING,),
        mpi=False,
        is_private=True,
        grace_s=SAVE_S if asked["study"] else 0,
        cancel_grace_s=0.5,
        jobs_per_process=asked["jobs_per_process"],
    )
    # This cannot loop forever: the parent kills this process if the broker fails.
    while not is_ready():
        time.sleep(START_LOOK_S)
    if asked["study"]:
        _open_study(endpoint)
        (directory / OPENED).touch()
    run_pool(config, output if asked["prints"] else None)
    logging.shutdown()


if __name__ == "__main__":
    os._exit(main(json.loads(sys.argv[1])))
