"""The job systems that can be compared, and how a trial of each system is started."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from brokers.broker import program_path

from .measure import WORKERS, Metrics, Sizes

TRIAL_S = 600.0
UNSHARE = ("unshare", "--map-root-user", "--net")


@dataclass(frozen=True, slots=True)
class System:
    """A job system, which `module` measures. It needs the Python modules `imports` and the executable `program`."""

    name: str
    module: str
    on_disk: str = "no"
    imports: tuple[str, ...] = ()
    program: str = ""
    private_network: bool = False  # The system cannot be told to listen only on loopback.

    def obstacle(self) -> str | None:
        """Return the reason why the system cannot be measured on this machine, or None."""
        for module in self.imports:
            if find_spec(module) is None:
                return f"the Python module {module} is not installed"
        if self.program and program_path(self.program) is None:
            return f"the program {self.program} is not installed"
        if self.private_network and (
            program_path("unshare") is None or subprocess.run([*UNSHARE, "true"], check=False).returncode
        ):
            return f"it listens on all interfaces, and `{' '.join(UNSHARE)}` cannot give it a private network"
        return None

    def measure(self, sizes: Sizes) -> Metrics:
        """Start the system, measure it and stop it. Raises RuntimeError if that fails or a result is wrong."""
        command = [sys.executable, "-P"]
        if self.program == "mpiexec":
            launcher = [str(program_path("mpiexec")), "-hosts", "127.0.0.1", "-localhost", "127.0.0.1"]
            command = [*launcher, "-n", str(WORKERS + 1), *command, "-m", "mpi4py.futures"]
        command += ["-m", "job_systems.trial", self.module, str(sizes.jobs), str(sizes.seconds)]
        if self.private_network:
            command = [*UNSHARE, sys.executable, "-P", "-m", "job_systems.loopback", *command]
        metrics: Metrics = run_trial(self.name, command)
        return metrics


def run_trial(name: str, command: Sequence[str]) -> Any:
    """Run a trial in a temporary directory, and return the JSON value on the last line of its output."""
    env = {key: value for key, value in os.environ.items() if not key.startswith(("PENSTOCK_", "CELERY_"))}
    with TemporaryDirectory(prefix="penstock-jobs-") as directory:
        env |= {"PYTHONPATH": str(Path(__file__).resolve().parents[1]), "TMPDIR": directory}
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, process_group=0
        ) as process:
            try:
                out, errors = process.communicate(timeout=TRIAL_S)
            finally:
                with suppress(ProcessLookupError):  # After a complete trial, no process is left.
                    os.killpg(process.pid, signal.SIGKILL)
    if process.returncode:
        raise RuntimeError(f"{name} could not be measured: {errors.decode()[-2000:]}")
    return json.loads(out.splitlines()[-1])


# Systems that are compared with each other run close together, so that they meet the same background load.
SYSTEMS = {
    "xadd": System("redis-py's `XADD`", "redis_xadd", imports=("redis",), program="redis-server"),
    "socket": System("a bare pyzmq socket", "bare_socket"),
    "xargs": System("`xargs -P`, the limit for commands", "xargs", program="xargs"),
    "parallel": System("GNU parallel, including its start", "gnu_parallel", program="parallel"),
    "run": System("Penstock, `job run --local`, including its start", "penstock_run"),
    "hyperqueue": System("HyperQueue", "hyperqueue_cluster", imports=("hyperqueue",), private_network=True),
    "penstock": System("Penstock, tasks and commands", "penstock_pool", "yes (fsync)"),
    "celery": System(
        "Celery with Redis, `appendfsync always`", "celery_redis", "yes (fsync)", ("celery", "redis"), "redis-server"
    ),
    "executor": System("Penstock, `Executor` with a shared pool", "penstock_executor", "yes (fsync)"),
    "processes": System("`ProcessPoolExecutor`", "process_pool"),
    "local": System("Penstock, `Executor.local()`", "penstock_local", "no"),
    "mpi4py": System("`mpi4py.futures`", "mpi_futures", imports=("mpi4py",), program="mpiexec", private_network=True),
    "dask": System("Dask", "dask_cluster", imports=("distributed",)),
}
