"""Makes MPI a world of one rank in the processes that are not MPI ranks of a pool, as it is under plain `python`.

MPI finds its launcher through environment variables. If srun or mpiexec has started the pool, a process that inherited
them would try to join that launcher's world, and would hang or abort.
"""

import ctypes
import itertools
import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

log = logging.getLogger("penstock")

# Matches the variables through which launchers identify a rank. Similar variables that users set are kept, such as
# OMPI_MCA_btl, HYDRA_LAUNCHER and PMIX_MCA_gds. Open MPI takes SLURM_STEP_ID as the sign that srun is its launcher.
RANK_VARIABLE = re.compile(
    "HYDI_|MPI_LOCAL|PMI_(?!DEBUG|MAX_|MMAP_|NO_)|PMIX_(?!MCA_|INSTALL_)|PRTE_LAUNCHED|SLURM_STEP_ID$|ORTE_SCHIZO_"
    "|OMPI_(APP_CTX|ARGV|COMMAND|COMM_WORLD|FILE_LOCATION|FIRST_RANKS|NUM_APP_CTX|UNIVERSE)"
    "|OMPI_MCA_(ess(_base_.*)?|initial_wdir|mpi_oversubscribe|pmix|shmem_RUNTIME_QUERY_hint)$"
    "|OMPI_MCA_orte_(app_num|bound_at|ess_|hnp_uri|jobfam|launch|local_daemon|num_nodes|precondition|top_session)"
)
# These variables make mpiexec (MPICH, Open MPI 5 and Open MPI 4) start all processes on this host without asking Slurm.
# Otherwise it would use srun, which hangs if srun started the pool, or it would assume that there is only one slot.
ON_THIS_HOST = {"HYDRA_RMK": "user", "PRTE_MCA_ras": "^slurm", "OMPI_MCA_ras": "^slurm"}
HOLDS_NO_CPUS = "PENSTOCK_STEP_HOLDS_NO_CPUS"  # This variable is set if the pool's step keeps no other step waiting.
# Without a launcher, Open MPI 4 starts a helper daemon, and ends the process when that daemon gets SIGTERM. Batch
# systems send SIGTERM to all processes, so the pool would die without its grace period. Only MPI_Comm_spawn needs the
# daemon. Without it, all processes would share one session directory and remove it under each other, so they get none.
NO_DAEMON = {"OMPI_MCA_ess_singleton_isolated": "1", "OMPI_MCA_orte_create_session_dirs": "0"}
# The step id of an `salloc` shell. A lower id means that srun itself has started this process.
INTERACTIVE_STEP = 0xFFFFFFFA
TRIAL_S = 60.0
_MODULE = "mpi4py.MPI"


def is_in_step(environment: Mapping[str, str]) -> bool:
    """Return whether srun has started the process with this environment, or one of its ancestors."""
    step = environment.get("SLURM_STEP_ID") or environment.get("SLURM_STEPID", "")
    return step.isdecimal() and int(step) < INTERACTIVE_STEP


def make_overlap_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that keep srun from waiting for the CPUs of the pool's own step or of another MPI world.

    They are left out where possible, because Slurm starts all overlapping steps on the same node.
    """
    return {} if HOLDS_NO_CPUS in environment else {"SLURM_OVERLAP": "1"}


def outside_launcher(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which MPI starts alone, and in which mpiexec and srun can start new worlds."""
    variables = {name: value for name, value in environment.items() if not RANK_VARIABLE.match(name)}
    if not is_in_step(environment):
        return variables
    # A new srun would take the cores of the pool's own step as its --cpu-bind option.
    return (
        ON_THIS_HOST
        | make_overlap_variables(variables)
        | {name: variables[name] for name in variables if not name.startswith("SLURM_CPU_BIND")}
    )


def is_finalized() -> bool:
    """Return whether MPI has been finalized in this process, so that any further MPI call would abort it."""
    return _MODULE in sys.modules and bool(getattr(sys.modules[_MODULE], "Is_finalized", bool)())


class LoneMpi:
    """Imports tasks whose modules may start MPI.

    On some machines, MPI aborts any process that no launcher has started. `works` is None until a child process has
    tried it. If it is false, mpi4py is imported without starting MPI, which is enough for constants such as `MPI.SUM`.
    """

    def __init__(self) -> None:
        self.works: bool | None = None
        self._has_started = False  # Whether `is_spoiled` has seen that MPI is initialized.

    def is_spoiled(self) -> bool:
        """Return whether a job has finalized MPI, or has sent itself a message that the next job would receive."""
        if _MODULE not in sys.modules:
            return False
        mpi = sys.modules[_MODULE]
        if not self._has_started:
            if not getattr(mpi, "Is_initialized", bool)():  # `bool()` gives False if the function is missing.
                return False
            self._has_started = True
            _unlink_segment()  # Otherwise a killed process would leave MPICH's shared memory file behind.
        # Open MPI may show a message only to the second probe.
        return is_finalized() or any(comm.Iprobe() for comm in (mpi.COMM_WORLD, mpi.COMM_SELF, mpi.COMM_WORLD))

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Make MPI a world of one rank if it starts within the block."""
        if _MODULE in sys.modules:
            yield
            return
        # Hide the launcher's variables. In a batch job, also add NO_DAEMON, unless one of its variables is set.
        hidden = {name: os.environ.pop(name) for name in [*os.environ] if RANK_VARIABLE.match(name)}
        is_batch_job = "SLURM_JOB_ID" in os.environ or "PBS_JOBID" in os.environ
        added = NO_DAEMON if is_batch_job and NO_DAEMON.keys().isdisjoint(os.environ) else {}
        os.environ.update(added)
        sys.meta_path.insert(0, self)  # Python now calls `find_spec` before it imports mpi4py.

        try:
            yield
        finally:
            sys.meta_path.remove(self)
            for name in added:
                os.environ.pop(name, None)
            if _MODULE in sys.modules:  # MPI was imported in the block, so remove its variables and its file.
                _unset_variables_of_mpi()
                _unlink_segment()
            os.environ.update(hidden)

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Decide whether MPI starts, just before the other finders import mpi4py's extension module."""
        if name != _MODULE:
            return
        if self.works is None:
            reason = _try_in_child()
            self.works = not reason
            if reason:
                log.warning("MPI does not start without mpiexec, so only tasks with `ranks` can use it: %s", reason)
        if not self.works:
            sys.modules["mpi4py"].rc.initialize = False


lone_mpi = LoneMpi()


def _try_in_child() -> str:
    """Start MPI in a new process, and return why that failed, or ""."""
    command = [sys.executable, "-c", f"import sys; sys.path[:] = sys.argv[1:]; import {_MODULE}", *sys.path]
    try:
        trial = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TRIAL_S, check=False)
    except subprocess.TimeoutExpired:
        return f"it did not start within {TRIAL_S:g} s"
    lines = re.findall(r"(?m)^(?!Traceback| ).*[A-Za-z].*", trial.stderr.decode(errors="replace"))
    return "" if trial.returncode == 0 else next(iter(lines), f"exit code {trial.returncode}")


def _unlink_segment() -> None:
    from .mpi_files import unlink_lone_segment  # Most workers never import MPI.

    unlink_lone_segment()


def _unset_variables_of_mpi() -> None:
    """Remove the variables that Open MPI has set in C. An mpiexec that inherits them fails without a message."""
    entries = ctypes.POINTER(ctypes.c_char_p).in_dll(ctypes.CDLL(None), "environ")
    texts = itertools.takewhile(bool, (entries[index] for index in itertools.count()))
    for name in [os.fsdecode(text).partition("=")[0] for text in texts]:
        if name not in os.environ and RANK_VARIABLE.match(name):
            os.unsetenv(name)
