"""Starts the pools of one batch job: one on each node, or one on several nodes while MPI calls need that.

The process that does this is the *lead*. A call's *width* is the number of nodes that it needs, and a *wide* pool has
several nodes. The lead, its pools and the user's program talk through the table TABLE, which `run.py` describes.
"""

import math
import os
import re
import secrets
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ...alloc.manager import ManagerFailed, Node, run_program
from ...alloc.slurm import GPU_VARIABLE, gres_of
from ...client import Client
from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...common.errors import PenstockError
from ...common.installation import python_command
from ...common.own_main import run_main
from ...compute.process.lone_mpi import HOLDS_NO_CPUS, RANK_VARIABLE, is_in_step
from ...compute.process.resources import OF_FIRST_HOST, gpus_of
from ...protocol.job_needs import Room
from ..client_access import connection_of
from ..cluster_settings import Nodes
from .decisions import Pool, plan_pools, select_fitting_kinds
from .node_pool import CONNECT_TIMEOUT_S, GRACE_S, UNREACHABLE, run_node_pool
from .run import NAME, RETIRE, STOP, TABLE, Run, exports_of, read_log_tail, write_private
from .setup import mark_variables

POLL_INTERVAL_S: Final = 0.2
QUIET_S: Final = 3.0  # A shorter wait for other calls is not mentioned.
# The variables of the step that the program itself may run in. They would misplace the pools and their MPI ranks.
_STEP_VARIABLE: Final = re.compile(
    r"SLURM_(STEP|CPU_BIND|PROCID|LOCALID|GTIDS|SRUN_|TRES_PER_TASK|DISTRIBUTION|NTASKS|NPROCS)"
)

_THROUGH_SRUN: Final = {"HYDRA_LAUNCHER": "slurm"}  # Many clusters allow no ssh between their nodes.


@dataclass(eq=False)
class _Child:
    id: str
    nodes: tuple[int, ...]
    process: subprocess.Popen[bytes]
    log_start: int
    is_leaving: bool = False


def _copy_environment() -> dict[str, str]:
    """Return this process's variables for its pools, without those that describe its own Slurm step or MPI rank."""
    environment = {
        name: value
        for name, value in os.environ.items()
        if not (_STEP_VARIABLE.match(name) or RANK_VARIABLE.match(name))
    }
    environment["SLURM_EXPORT_ENV"] = "ALL"
    return environment


def _adapt_for_wide_pools(environment: dict[str, str], manager: str) -> dict[str, str]:
    """Return a copy of some variables that suits a pool whose MPI launcher starts processes on other hosts."""
    environment = dict(environment)
    if manager == "slurm":
        environment |= _THROUGH_SRUN

    # The variable that lists this host's GPUs must not be copied to the other hosts as it is, so rename it.
    if "SLURM_GPUS_ON_NODE" in os.environ:
        variable, _ = gpus_of(os.environ)
        if variable in os.environ:
            environment[OF_FIRST_HOST + variable] = environment.pop(variable)
    return environment


class Lead:
    """The pools of the batch job `tag`, which has the nodes `job_nodes`. Call `turn` several times a second."""

    def __init__(self, run: Run, client: Client, tag: str, job_nodes: list[Node]) -> None:
        self._run = run
        self._client = client
        self._tag = tag
        self._job_nodes = job_nodes
        self._table = client.table(TABLE)
        self._log = run.log_of(tag)
        self._children: list[_Child] = []
        self._usable_nodes = [*range(len(job_nodes))]  # The indexes of the nodes that may still get a pool.
        self.error = ""  # why the latest node was given up
        self._explain_at_s = math.inf  # when to tell the program that an MPI call is waiting for other calls

        self._environment = _copy_environment()  # for the pools on a single node
        self._wide_environment = _adapt_for_wide_pools(self._environment, run.settings.manager)
        # Tell the pools if their own Slurm steps do not keep other steps from using the CPUs.
        with suppress(ManagerFailed):  # If srun does not work, the start of the first pool says why.
            if len(job_nodes) > 1 and not is_in_step(os.environ) and not run.manager.pools_hold_cpus(run_program):
                self._environment[HOLDS_NO_CPUS] = "1"

        # Describe the batch job for the planning, as if each node had the CPUs of the smallest one.
        cpus = min(node.cpus for node in job_nodes)
        ranks = sum(run.settings.ranks or node.cpus for node in job_nodes)
        self._nodes = Nodes(Room(run.settings.ranks or cpus, cpus), len(job_nodes), ranks=ranks)

    @property
    def is_over(self) -> bool:
        return not self._children and not self._usable_nodes

    def turn(self) -> None:
        """Handle the pools that have exited, and start or retire pools to suit the calls in the queue."""
        for child in [child for child in self._children if child.process.poll() is not None]:
            self._children.remove(child)
            self._on_pool_exit(child)

        # Each item of `kinds` pairs the calls that have the same needs with their width. The widest come first.
        kinds = select_fitting_kinds(self._client.demand(FUNCTIONS_QUEUE), self._nodes)
        # Fail the calls that need more nodes than are left after an error.
        if self.error and any(kind.ready and width > len(self._usable_nodes) for kind, width in kinds):
            self._report(self.error, len(self._usable_nodes) + 1)

        # Plan the pools. Which nodes are busy matters only if there are wide calls.
        busy_nodes = self._find_busy_nodes() if any(width > 1 for _, width in kinds) else set()
        pools = {
            Pool(child.nodes, not busy_nodes.isdisjoint(child.nodes), child.is_leaving): child
            for child in self._children
        }
        to_start, to_retire = plan_pools(self._usable_nodes, [*pools], kinds)
        for pool in to_retire:
            self._send_order(pools[pool], RETIRE)
        for nodes in to_start:
            self._start_pool(nodes)

        widest_waiting = next((width for kind, width in kinds if kind.ready), 0)
        self._explain_wait(widest_waiting, [*pools])

    def _explain_wait(self, width: int, pools: list[Pool]) -> None:
        """Tell the program, once, if a call of this width has waited for QUIET_S because a leaving pool is busy."""
        is_wide_and_fits = 1 < width <= len(self._usable_nodes)
        is_held_up = is_wide_and_fits and any(pool.is_busy and pool.is_leaving for pool in pools)
        if not is_held_up:  # The time for the message keeps moving ahead.
            self._explain_at_s = time.monotonic() + QUIET_S
        elif time.monotonic() > self._explain_at_s:
            self._explain_at_s = math.inf
            self._report(f"waiting for {width} nodes: an MPI call starts when the calls on them have finished", 0)

    def stop(self, timeout_s: float) -> None:
        """Let the running calls save their state, and wait at most `timeout_s` for the pools to exit."""
        with suppress(PenstockError):
            for child in self._children:
                self._send_order(child, STOP)
        self.wait(timeout_s)
        for child in self._children:
            child.process.terminate()

    def wait(self, timeout_s: float) -> bool:
        """Return whether all pools exit within `timeout_s`."""
        end_s = time.monotonic() + timeout_s
        while any(child.process.poll() is None for child in self._children):
            if time.monotonic() >= end_s:
                return False
            time.sleep(0.01)
        return True

    def _find_busy_nodes(self) -> set[int]:
        """Return the indexes of the nodes whose pools have jobs. Hosts are compared without their domains."""
        pools = (pool for pool in self._client.pools() if pool.name == f"{NAME}/{self._tag}" and pool.in_hand)
        hosts = {host.partition(".")[0] for pool in pools for host in pool.hosts or [pool.host]}
        return {number for number, node in enumerate(self._job_nodes) if node.name.partition(".")[0] in hosts}

    def _send_order(self, child: _Child, order: str) -> None:
        child.is_leaving = True
        self._table.put(f"orders/{child.id}", order)

    def _start_pool(self, numbers: tuple[int, ...]) -> None:
        """Start a pool on the nodes with these indexes, with its output in the batch job's log.

        A pool on one node is started there through the node's launcher. A wide pool starts here, and gets its `hosts`.
        """
        id = secrets.token_hex(4)
        nodes = [self._job_nodes[number] for number in numbers]
        if len(nodes) == 1:
            command = self._make_single_node_command(id, nodes[0])
            environment = self._environment
        else:
            hosts = ",".join(f"{node.name}:{self._run.settings.ranks or node.cpus}" for node in nodes)
            command = self._make_pool_command(id, self._nodes.room.cores, hosts)
            environment = self._environment_of(nodes)

        with self._log.open("ab") as log:
            log_start = log.tell()
            process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._children.append(_Child(id, numbers, process, log_start))

    def _make_pool_command(self, id: str, cpus: int | None, hosts: str) -> list[str]:
        """Return the command that runs the module `node_pool` as a script, with the arguments of `run_node_pool`."""
        arguments = [str(self._run.directory), self._tag, id, str(cpus), hosts]
        return [*python_command(), "-P", "-m", run_node_pool.__module__, *arguments]

    def _make_single_node_command(self, id: str, node: Node) -> list[str]:
        """Return the command that starts a pool on `node` through its launcher, such as srun."""
        command = self._make_pool_command(id, node.cpus, hosts="")
        if self._run.settings.manager == "pbs":
            # pbsdsh passes on neither variables nor the directory. So let bash load the variables from a file, change
            # the directory, and then become the pool.
            exports = self._run.directory / f"environment-{id}"
            write_private(exports, exports_of(self._environment))
            script = '. "$0" && cd "$1" && shift && exec "$@"'
            command = ["/bin/bash", "-c", script, str(exports), os.getcwd(), *command]
        return ["env", *node.launcher, *command]  # With `env`, a missing srun is logged.

    def _environment_of(self, nodes: list[Node]) -> dict[str, str]:
        """Return the variables of a pool on several nodes, whose MPI launcher calls srun itself."""
        if nodes[0].gpus is None:
            return self._wide_environment
        environment = {
            name: value for name, value in self._wide_environment.items() if not GPU_VARIABLE.fullmatch(name)
        }
        return environment | {"SLURM_GRES": gres_of(min(node.gpus or 0 for node in nodes))}

    def _on_pool_exit(self, child: _Child) -> None:
        """Decide whether the nodes of a pool get new pools. They do, unless its time is up or it cannot start."""
        if child.is_leaving:
            return

        names = ", ".join(self._job_nodes[number].name for number in child.nodes)
        log_tail = read_log_tail(self._log, child.log_start)
        # Under PBS, the exit code says nothing, so a pool writes the row `ended/ID` before a normal exit.
        has_died = self._run.settings.manager == "pbs" and self._table.get(f"ended/{child.id}") is None
        if self._table.get(f"ready/{child.id}") is None:
            self._on_failed_start(child, f"the pool on {names} has not started. {self._log} ends with:\n{log_tail}")
        # `run.job` is set if the pools run in the program's own batch job. There, any exit is unexpected.
        elif child.process.returncode or has_died or self._run.job:
            self._report(f"the pool on {names} has died, and is replaced. {self._log} ends with:\n{log_tail}", 0)
        else:
            # The pool has exited normally, so its time is up.
            self._usable_nodes = [number for number in self._usable_nodes if number not in child.nodes]

    def _on_failed_start(self, child: _Child, text: str) -> None:
        """Fail the wide calls if a wide pool has not started. Otherwise give up the pool's node."""
        if len(child.nodes) > 1:
            self._report(text, width=2)
            time.sleep(1.0)  # The program needs a moment to cancel these calls.
            return

        self.error = text
        self._usable_nodes.remove(child.nodes[0])
        if self._usable_nodes:
            self._report(text, width=0)  # This only warns.
        else:
            self._report(text, width=1)  # This fails all calls.

    def _report(self, text: str, width: int) -> None:
        """Fail the waiting calls that need at least `width` nodes. With 0, only warn the program."""
        if self._run.job or width != 1:  # Otherwise the allocation exits, and the provider reads its log.
            self._table.put(f"errors/{self._tag}-{width}", [text, width])


def main(run: Run, tag: str) -> int:
    """Start and replace the pools of an allocation until SIGTERM, or until no node is usable.

    Return the exit code of its batch script, which is 1 if a node was given up after an error.
    """
    if run.settings.setup:
        mark_variables(run.settings.setup, run.read_exports(), run.path)
    job_nodes = run.list_job_nodes()
    # With a single node, this process becomes the pool, and the call never returns.
    if len(job_nodes) == 1:
        run_node_pool(run, tag, tag, job_nodes[0].cpus)

    stop_signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, frame: stop_signals.append(number))
    try:
        client = run.connect(f"lead of {NAME}/{tag}", CONNECT_TIMEOUT_S)
    except PenstockError as error:
        raise PenstockError(error.message, UNREACHABLE if error.retryable else error.hint) from error
    # Even requests that normally wait without a limit get a deadline.
    connection_of(client).is_impatient = True
    lead = Lead(run, client, tag, job_nodes)

    try:
        while not (stop_signals or lead.is_over):
            lead.turn()
            time.sleep(POLL_INTERVAL_S)
    finally:
        if stop_signals and not lead.wait(1.0):  # The batch system has usually told the pools too.
            lead.stop(GRACE_S * 2)
    return int(bool(lead.error))


if __name__ == "__main__":
    try:
        os._exit(run_main(lambda: main(Run.load(Path(sys.argv[1])), sys.argv[2])))
    except PenstockError as failure:
        sys.stderr.write(f"penstock: {failure}\n")
        os._exit(1)
