"""Runs one pool of `Executor.cluster`. It follows the orders of its lead, and exits when the program has gone."""

import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from ...client.jobs.functions import EVERYTHING
from ...common.errors import PenstockError
from ...common.own_main import run_main
from ...common.system import system
from ...compute.pool.config import PoolConfig, resources_of
from ...compute.pool.forked_workers import fork_workers
from ...compute.pool.launcher import pass_on_options
from ...compute.pool.pool import run_with_callbacks
from ...compute.pool.supervisor import Supervisor
from ...compute.process import program_runner
from ...compute.protocol.job_errors import LOG_FILE
from ..client_access import connection_of
from .run import NAME, RETIRE, STOP, TABLE, Run
from .setup import path_after_setup

POLL_INTERVAL_S: Final = 0.25
CONNECT_TIMEOUT_S: Final = 20.0  # How long a new pool tries to reach the program.
SILENCE_S: Final = 25.0  # A pool exits if it has not reached the program for this long.
# The time for calls to save their state, in an allocation and in the program's own job.
GRACE_S = 10.0
SAVE_S = 2.0
PATH_BYTES_MAX: Final = 30  # A longer temporary directory leaves no room for the names of sockets.
UNREACHABLE: Final = (
    "a firewall may keep the nodes from reaching the program: pass a port that they may use as "
    'address="HOST:PORT", or run the script with sbatch'
)


def run_node_pool(run: Run, tag: str, id: str, cpus: int, hosts: str = "") -> NoReturn:
    """Run a pool on this node, or on `hosts` with at least `cpus` each. Exit with 0 unless the pool has failed.

    `hosts` has the form "HOST:RANKS,HOST:RANKS". `tag` identifies the batch job and `id` the pool. They are equal if
    the batch job has a single node, and therefore no lead (the process that starts pools on several nodes).
    """
    pass_on_options()
    sys.path[:] = path_after_setup(run.path)
    os.environ[LOG_FILE] = str(run.log_of(tag))
    # Give the pool a private temporary directory, with a path that is short enough for sockets.
    default_temp = tempfile.gettempdir()
    parent = default_temp if len(default_temp) <= PATH_BYTES_MAX else "/tmp"
    directory = tempfile.tempdir = tempfile.mkdtemp(prefix="penstock-", dir=parent)
    config = _make_pool_config(run, tag, cpus, hosts, directory)

    # Fork the workers before any thread starts. A pool on several hosts gets none here.
    fork_workers(0 if hosts else config.ranks, is_for_calls=True)
    if system.HAS_PRCTL:
        program_runner.adopt_orphans()

    status = 1  # The exit code, which stays 1 if the pool cannot start.
    try:
        follower = _OrderFollower(run, tag, id, config, directory)
        threading.Thread(target=follower.follow, name="penstock orders", daemon=True).start()
        status = run_with_callbacks(config, None, follower.on_start)
        # Under PBS, the lead cannot see the exit code, so tell it that the pool has ended normally.
        has_lead_in_allocation = not run.job and id != tag
        if not status and run.settings.manager == "pbs" and has_lead_in_allocation:
            follower.record_end()
    except PenstockError as error:
        sys.stderr.write(f"penstock: the pool on {os.uname().nodename} cannot start: {error}\n")
    _exit(directory, status)


def _make_pool_config(run: Run, tag: str, cpus: int, hosts: str, directory: str) -> PoolConfig:
    """Return the settings of a pool that runs any call. `directory` is its temporary directory."""
    if hosts:
        ranks = sum(int(host.rpartition(":")[2]) for host in hosts.split(","))
    else:
        ranks = run.settings.ranks or cpus

    return PoolConfig(
        endpoint=run.endpoint,
        queue=(),
        tasks="",
        ranks=ranks,
        state_dir=Path(directory, "pools"),
        name=f"{NAME}/{tag}",
        env={name: os.environ[name] for name in ("PENSTOCK_ENDPOINT",) if name in os.environ},
        allow=(EVERYTHING,),
        grace_s=SAVE_S if run.job else GRACE_S,
        cancel_grace_s=0.5,
        save_s=run.settings.save_ms / 1000,
        hosts=hosts,
        jobs_per_process=run.jobs_per_process,
        is_private=bool(run.job),
        cores=cpus,
    )


class _OrderFollower:
    """The second connection of a pool. Raises PenstockError if the program cannot be reached."""

    def __init__(self, run: Run, tag: str, id: str, config: PoolConfig, directory: str) -> None:
        """Connect to the program's broker, with requests that fail after SILENCE_S without an answer."""
        try:
            self._client = run.connect(f"orders of {config.name}", CONNECT_TIMEOUT_S)
        except PenstockError as error:
            raise PenstockError(error.message, UNREACHABLE if error.retryable else error.hint) from error
        connection_of(self._client).retry_for(round(1000 * SILENCE_S))
        connection_of(self._client).is_impatient = True
        self._tag = tag
        self._id = id
        self._config = config
        self._directory = directory
        self._supervisor: Supervisor | None = None
        self._is_ready = threading.Event()

    def on_start(self, supervisor: Supervisor) -> None:
        if supervisor.is_ready:
            self._supervisor = supervisor
            self._is_ready.set()

    def record_end(self) -> None:
        with suppress(PenstockError):  # The program has gone.
            self._client.table(TABLE).put(f"ended/{self._id}", True)

    def follow(self) -> None:
        """Report that the pool is ready, and then carry out its orders. Exit the process when the program has gone.

        The lead, which has started this pool, writes the orders to a table. STOP stops the pool as SIGTERM does, and
        RETIRE lets it finish its calls and exit.
        """
        table = self._client.table(TABLE)
        has_reported_ready = False
        try:
            while True:
                if has_reported_ready:
                    time.sleep(POLL_INTERVAL_S)
                else:
                    self._is_ready.wait(POLL_INTERVAL_S)

                if self._supervisor is not None and not has_reported_ready:
                    self._report_ready()
                    has_reported_ready = True

                row = table.get(f"orders/{self._id}")
                order = row and row.value
                if order == STOP and not (self._supervisor and self._supervisor.is_stopped):
                    os.kill(os.getpid(), signal.SIGTERM)
                elif order == RETIRE and self._supervisor is not None:
                    self._supervisor.retire()
        except PenstockError as error:
            with suppress(OSError):
                sys.stderr.write(f"penstock: this pool exits, because its program has gone: {error.message}\n")
        _exit(self._directory, 0)

    def _report_ready(self) -> None:
        """Write the row `ready` for both the batch job and this pool. A pool on one node adds that node's resources."""
        resources = None
        if not self._config.hosts:
            room = resources_of(self._config, os.environ).room(self._config.ranks)
            resources = [room.ranks, room.cores, room.gpus, room.memory_bytes]

        table = self._client.table(TABLE)
        for name in {self._tag, self._id}:
            table.put(f"ready/{name}", resources)


def _exit(directory: str, status: int) -> NoReturn:
    if system.HAS_PRCTL:
        program_runner.kill_descendants({})
    shutil.rmtree(directory, ignore_errors=True)
    os._exit(status)


if __name__ == "__main__":
    run_main(
        lambda: run_node_pool(Run.load(Path(sys.argv[1])), sys.argv[2], sys.argv[3], int(sys.argv[4]), sys.argv[5])
    )
