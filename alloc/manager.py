"""What the agent needs of a batch manager, and how it runs its programs."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from ..peers.errors import PenstockError
from .allocation import Listed
from .allocator import Allocator

LIST_S: Final = 20.0
SUBMIT_S: Final = 60.0
ID: Final = re.compile(r"\d[\w.\[\]-]*(;.*)?")  # as the programs that submit print it
IDS_MAX: Final = 50  # of one call that cancels: with hundreds of them, some managers take too long
ASKED_MAX: Final = 20  # jobs that are missing in a list, and asked for one by one, in a turn
PREFIX: Final = (
    "penstock-"  # of the names of jobs. With a tag of 6 letters it has 15, the most that old versions of PBS take
)

# Variables that describe the batch job in which the agent may run itself, or that change what the programs of the
# manager do. They would reach the allocations, too: `srun` refuses to start if they ask for memory in two ways.
_NOT_PASSED_ON: Final = re.compile(
    r"(PENSTOCK|SLURM|SLURMD|SBATCH|SQUEUE|SCANCEL|SRUN|SALLOC|PMI|PMIX|HYDI|PRTE|OMPI_COMM_WORLD)_"
    r"|PBS_(O_|JOB|NODE|TASK|ENVIRONMENT|QUEUE|DPREFIX)"
)
# Which manager, and who pays for the jobs on which nodes: people set these once for all of their jobs.
_PASSED_ON: Final = frozenset(
    ["SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_CLUSTERS", "SLURM_JWT", "SLURM_SACK_JWKS", "SLURM_SACK_KEY"]
    + [f"SBATCH_{name}" for name in ("ACCOUNT", "CONSTRAINT", "PARTITION", "QOS", "RESERVATION", "WCKEY")]
)
_IN_A_JOB: Final = ("SLURM_JOB_ID", "PBS_JOBID")
_OF_THE_NODE: Final = ("TMPDIR", "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL")  # of this job


class ManagerFailed(PenstockError):
    """A program of the batch manager is missing, failed, or did not answer in time."""


Jobs = Mapping[str, str | None]  # their ids by name; "": nobody knows whether there is one; None: it has ended


class Run(Protocol):
    """See `run_program`."""

    def __call__(self, words: Sequence[str], stdin: str = "", timeout_s: float = LIST_S) -> str: ...


class Manager(ABC):
    """All that differs between managers. Its methods build texts and read them; `run` runs a program and returns what
    it prints, or raises ManagerFailed."""

    NAME: str
    SUBMIT: Sequence[str]  # reads the script from stdin, and prints the id of the job
    CANCEL: str  # takes ids
    CPUS: str  # the variable of the script with the number of CPUs on a node
    REFUSED: Sequence[str]  # options that the script has already

    @abstractmethod
    def header(self, allocator: Allocator, name: str, output: str) -> list[str]:
        """The lines of the script that the manager reads."""

    @abstractmethod
    def ends(self, allocator: Allocator) -> str:
        """When the allocation ends, as a word of the script."""

    @abstractmethod
    def launcher(self, allocator: Allocator) -> list[str]:
        """The words before the pool, which start one on each node; a world is a single one."""

    def submit(self, script: str, run: Run) -> str:
        """Returns the id of the job. Raises ManagerFailed."""
        printed = run([*self.SUBMIT, *self.given(script)], script, SUBMIT_S)
        for line in reversed(printed.splitlines()):  # the site may say something before
            if ID.fullmatch(line.strip()):
                return line.strip().partition(";")[0]  # Slurm may add the name of the cluster
        raise ManagerTimedOut(f"{self.SUBMIT[0]} has printed no id: {printed.strip()[-200:]!r}")

    def given(self, script: str) -> list[str]:
        """Options of the script that have to be on the command line, too."""
        return []

    def listing(self, run: Run, jobs: Jobs) -> dict[str, Listed]:
        """What has become of these jobs, by name. One that is left out has not ended: lists leave out much, and only
        the answer to a question for its id says that."""
        found = self.listed(run, jobs)
        missing = [(name, id) for name, id in jobs.items() if id and name not in found]
        answers = {name: self.asked(run, name, id) for name, id in missing[:ASKED_MAX]}
        return found | {name: answer for name, answer in answers.items() if answer}

    @abstractmethod
    def listed(self, run: Run, jobs: Jobs) -> dict[str, Listed]:
        """Those of these jobs that the manager lists."""

    @abstractmethod
    def asked(self, run: Run, name: str, id: str) -> Listed | None:
        """A single job. None: the manager does not say what has become of it."""


def check_program(name: str) -> None:
    """Raises ManagerFailed if it is not installed."""
    if shutil.which(name) is None:
        raise ManagerFailed(f"there is no program {name} here", "run the agent where you submit batch jobs")


def run_program(words: Sequence[str], stdin: str = "", timeout_s: float = LIST_S) -> str:
    """What the program prints. Raises ManagerFailed.

    `timeout` ends the program even if this process has died: a submission that hangs must not come through much later,
    when nobody expects it any more.
    """
    check_program(words[0])
    bounded = ["timeout", "--kill-after=5", f"{timeout_s:g}", *words]
    environment = passed_on(os.environ)
    try:
        done = subprocess.run(bounded, input=stdin, capture_output=True, text=True, errors="replace", env=environment)
    except OSError as error:  # for example, since this user has too many processes
        raise ManagerFailed(f"{words[0]} could not be started: {error}", "the agent tries again") from error
    if done.returncode in (124, 137):
        raise ManagerTimedOut(f"{words[0]} did not answer within {timeout_s:g} s", "the agent tries again")
    if done.returncode:
        text = (done.stderr.strip() or done.stdout.strip() or f"exit code {done.returncode}")[-1000:]
        raise ManagerFailed(f"{words[0]} failed: {text}")
    return done.stdout


def passed_on(environment: Mapping[str, str]) -> dict[str, str]:
    """The variables that the programs of the manager get, and by them the allocations. Ours could have a token."""
    is_in_a_job = any(name in environment for name in _IN_A_JOB)
    left_out = _OF_THE_NODE if is_in_a_job else ()
    return {
        name: value
        for name, value in environment.items()
        if name in _PASSED_ON or not (name in left_out or _NOT_PASSED_ON.match(name))
    }


class ManagerTimedOut(ManagerFailed):
    """Nobody knows whether the program has had its effect."""
