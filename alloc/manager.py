"""The interface that the agent needs from a batch manager, and the code that runs the manager's commands."""

import os
import re
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from ..common.errors import PenstockError
from .allocation import Listed
from .allocator import Allocator

LIST_TIMEOUT_S: Final = 20.0
SUBMIT_TIMEOUT_S: Final = 60.0
ID: Final = re.compile(r"\d[\w.\[\]-]*(;.*)?")  # Matches a job id as sbatch or qsub prints it.
IDS_MAX: Final = 50  # The most job ids to cancel in one call. Some batch managers are too slow with hundreds.
# The most batch jobs to query by id in one check, when they are missing from the list of `squeue` or `qstat`.
ID_QUERIES_MAX: Final = 20
PREFIX: Final = "penstock-"  # With a 6-character tag, a job name has 15 characters, the limit of old PBS versions.
TIMED_OUT_CODES: Final = (124, 137)  # The exit codes of `timeout` after it has terminated or killed the command.

# Variables that describe a batch job in which the agent itself may be running, or that change the behaviour of the
# manager's commands. They must not leak into the allocations: for example, `srun` refuses to start if memory is
# requested in two ways.
_NOT_PASSED_ON: Final = re.compile(
    r"(PENSTOCK|SLURM|SLURMD|SBATCH|SQUEUE|SCANCEL|SRUN|SALLOC|PMI|PMIX|HYDI|PRTE|OMPI_COMM_WORLD)_"
    r"|PBS_(O_|JOB|NODE|TASK|ENVIRONMENT|QUEUE|DPREFIX)"
)
# These Slurm variables are passed on to allocations anyway. Users set them once for all their jobs, to choose the Slurm
# cluster, account and partition, and the way in which srun starts MPI.
_PASSED_ON: Final = frozenset(
    ["SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_CLUSTERS", "SLURM_JWT", "SLURM_SACK_JWKS", "SLURM_SACK_KEY"]
    + ["SLURM_MPI_TYPE"]
    + [f"SBATCH_{name}" for name in ("ACCOUNT", "CONSTRAINT", "PARTITION", "QOS", "RESERVATION", "WCKEY")]
)
# After these errors of Slurm and PBS, the controller may have received the request, and may even have carried it out.
_NO_ANSWER: Final = re.compile(r"timed out|Zero Bytes were|(send|receive|shutdown) failure|End of File", re.IGNORECASE)
_JOB_ID_VARIABLES: Final = ("SLURM_JOB_ID", "PBS_JOBID")
# If the agent runs inside a batch job, these variables describe its own node, so allocations must not inherit them.
_NODE_VARIABLES: Final = ("TMPDIR", "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL")


class ManagerFailed(PenstockError):
    """Raised when a command of the batch manager is missing, fails or times out."""


# Maps the names of batch jobs to their ids. An id of "" means that the job may or may not exist, and None that it has
# ended.
Jobs = Mapping[str, str | None]


class Node(NamedTuple):
    """A node of a batch job. `launcher` is the command prefix that starts one process there, with all its CPUs."""

    name: str
    cpus: int
    launcher: Sequence[str]
    gpus: int | None = None  # The job's GPUs on this node, if the launcher has to ask for them.


class Run(Protocol):
    """The signature of `run_program`."""

    def __call__(self, argv: Sequence[str], stdin: str = "", timeout_s: float = LIST_TIMEOUT_S) -> str: ...


class Manager(ABC):
    """The base class for the code that is specific to a batch manager.

    Its methods build command lines and parse their output. The `run` argument executes a command and returns its
    output, or raises ManagerFailed.
    """

    NAME: str
    SUBMIT: Sequence[str]  # The command that reads a script from stdin and prints the job's id.
    CANCEL: str  # The command that cancels jobs by id.
    JOB: str  # The environment variable that holds the id of the job inside a batch job.
    CPUS: str  # The environment variable that holds a node's number of CPUs inside the script.
    REFUSED: Sequence[str]  # The sbatch or qsub options that users may not pass, because the batch script sets them.

    @abstractmethod
    def header(self, allocator: Allocator, name: str, output: str) -> list[str]:
        """Return the script's header lines, which hold the directives for the batch manager."""

    @abstractmethod
    def end_time_expression(self, allocator: Allocator) -> str:
        """Return a shell expression for the time at which the allocation ends."""

    @abstractmethod
    def launcher(self, allocator: Allocator) -> list[str]:
        """Return the command prefix that starts one pool per node, or a single pool for the "world" layout."""

    @abstractmethod
    def list_job_nodes(self, run: Run, environment: Mapping[str, str]) -> list[Node]:
        """Return the nodes of the batch job in which a process with this environment is running."""

    def as_step(self, allocator: Allocator, command: str) -> str:
        """Return the last lines of a batch script, which run a pool on its only node."""
        return f"exec {command}"

    def pools_hold_cpus(self, run: Run) -> bool:
        """Return whether a process that the launcher of a `Node` has started may keep other steps waiting."""
        return True

    def query_max_nodes(self, run: Run, id: str) -> int | None:
        """Return how many nodes a pending job could get if all were up, or None if that is unknown."""
        return None

    def query_end_time(self, run: Run, id: str) -> str:
        """Return the Unix time at which a running batch job ends, or "" if it is unknown."""
        return ""

    def submit(self, script: str, run: Run) -> str:
        """Submit `script` and return the job's id. Raise ManagerFailed if that fails."""
        output = run([*self.SUBMIT, *self.extract_options(script)], script, SUBMIT_TIMEOUT_S)
        for line in reversed(output.splitlines()):  # The site may print notices before the id.
            if ID.fullmatch(line.strip()):
                return line.strip().partition(";")[0]  # Slurm may append the name of the Slurm cluster.
        raise ManagerTimedOut(f"{self.SUBMIT[0]} has printed no id: {output.strip()[-200:]!r}")

    def extract_options(self, script: str) -> list[str]:
        """Return the options in the batch script that must be repeated on the command line of sbatch or qsub."""
        return []

    def query_jobs(self, run: Run, jobs: Jobs) -> dict[str, Listed]:
        """Return the state of the given batch jobs, keyed by job name.

        A job that is missing from the result has not necessarily ended. The batch manager's job list is often
        incomplete, so only a query for the job's id can confirm its end.
        """
        listed_jobs = self.list_jobs(run, jobs)
        missing = [(name, id) for name, id in jobs.items() if id and name not in listed_jobs]
        replies = {name: self.query_job(run, name, id) for name, id in missing[:ID_QUERIES_MAX]}
        return listed_jobs | {name: reply for name, reply in replies.items() if reply}

    @abstractmethod
    def list_jobs(self, run: Run, jobs: Jobs) -> dict[str, Listed]:
        """Return the state of those `jobs` that appear in the batch manager's job list, keyed by job name."""

    @abstractmethod
    def query_job(self, run: Run, name: str, id: str) -> Listed | None:
        """Query a single job by id. Return None if the batch manager gives no information about it."""


def check_program(name: str) -> None:
    """Raise ManagerFailed if the executable `name` is not installed."""
    if shutil.which(name) is None:
        raise ManagerFailed(f"there is no program {name} here", "run the agent where you submit batch jobs")


def run_program(argv: Sequence[str], stdin: str = "", timeout_s: float = LIST_TIMEOUT_S) -> str:
    """Run a command of the batch manager and return its output. Raise ManagerFailed if it fails.

    The command runs under `timeout`, which kills it even if this process has died. Otherwise a hanging submission could
    succeed much later, when nothing expects it.
    """
    check_program(argv[0])
    command = ["timeout", "--kill-after=5", f"{timeout_s:g}", *argv]
    environment = filter_environment(os.environ)
    try:
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace", env=environment)
    except OSError as error:  # For example, the user has reached the process limit.
        raise ManagerFailed(f"{argv[0]} could not be started: {error}", "the agent tries again") from error

    if result.returncode in TIMED_OUT_CODES:
        raise ManagerTimedOut(f"{argv[0]} did not answer within {timeout_s:g} s", "the agent tries again")
    if result.returncode:
        text = (result.stderr.strip() or result.stdout.strip() or f"exit code {result.returncode}")[-1000:]
        error_class = ManagerTimedOut if _NO_ANSWER.search(text) else ManagerFailed
        raise error_class(f"{argv[0]} failed: {text}")
    return result.stdout


def filter_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for the manager's commands, which the allocations inherit.

    Penstock's own variables are removed, because they could contain a token.
    """
    is_in_a_job = any(name in environment for name in _JOB_ID_VARIABLES)
    excluded = _NODE_VARIABLES if is_in_a_job else ()
    return {
        name: value
        for name, value in environment.items()
        if name in _PASSED_ON or not (name in excluded or _NOT_PASSED_ON.match(name))
    }


class ManagerTimedOut(ManagerFailed):
    """Raised when it is unknown whether the batch manager's command took effect."""
