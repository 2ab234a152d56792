"""Support for PBS: batch scripts, `qsub`, `qselect`, `qstat` and `qdel`.

This code follows the manual and the source of OpenPBS, and has been tested only against stand-ins for these commands.
"""

import getpass
import re
import shlex
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from .allocation import ENDED, STARTING, WAITING, Listed
from .allocator import Allocator
from .manager import Jobs, Manager, ManagerFailed, Node, Run

MARGIN_S = 30  # Seconds to allow between the start of the allocation's clock and the start of the script.
QUEUED: Final = ("Q", "H", "W", "T")
FINISHED: Final = ("F", "X")
# The comment that the PBS scheduler gives a job that requests more resources than exist.
HOPELESS: Final = "Can Never Run"
FORGOTTEN: Final = re.compile("Unknown Job Id|Job has finished", re.IGNORECASE)


class Pbs(Manager):
    NAME = "pbs"
    SUBMIT = ("qsub",)
    CANCEL = "qdel"
    JOB = "PBS_JOBID"
    CPUS = "NCPUS"
    REFUSED = ("-N", "-o", "-e", "-j", "-J", "-v", "-V", "select", "walltime", "nodes")

    def header(self, allocator: Allocator, name: str, output: str) -> list[str]:
        """Return the #PBS directives of a batch script, and the lines that prepare its output and environment."""
        minutes = -(-allocator.time_ms // 60_000)  # This division rounds up.
        parts = [f"select={allocator.nodes}", f"ncpus={allocator.cpus}"]
        parts += [f"ngpus={allocator.gpus}"] if allocator.gpus else []
        parts += [f"mem={allocator.memory_bytes >> 20}mb"] if allocator.memory_bytes else []
        options = [f"-N {name}", "-o /dev/null", "-j oe", "-r n", f"-l walltime={minutes // 60}:{minutes % 60:02}:00"]
        options += [f"-l {':'.join(parts)}", "-l place=scatter" * (allocator.nodes > 1), shlex.join(allocator.options)]

        # Redirect the output in the shell. PBS would copy it only when the job ends, using tools that break on paths
        # with spaces.
        lines = [*(f"#PBS {option}" for option in options if option), f"exec >{shlex.quote(output)} 2>&1"]
        # PBS sets OMP_NUM_THREADS to `ncpus`, which every rank would take for its own share.
        return [*lines, "unset OMP_NUM_THREADS"]

    def end_time_expression(self, allocator: Allocator) -> str:
        return f"$(($(date +%s) + {allocator.time_ms // 1000 - MARGIN_S}))"

    def launcher(self, allocator: Allocator) -> list[str]:
        return []  # A PBS allocation has a single node, and the script already runs on it.

    def list_job_nodes(self, run: Run, environment: Mapping[str, str]) -> list[Node]:
        """Return the nodes of the current PBS job, each with its CPUs and the prefix that runs a command there."""
        node_lines = Path(environment["PBS_NODEFILE"]).read_text().split()
        default_cpus = int(environment.get(self.CPUS, "1"))

        # Ask qstat for the CPUs of each host, because the job's environment does not have them. NCPUS holds the PBS
        # resource `ompthreads`, and the node file has a line for each of `mpiprocs`. Neither need be equal to `ncpus`.
        cpus_by_host = Counter[str]()
        with suppress(ManagerFailed):  # Some sites have no qstat on their nodes. The executor says what it uses.
            job_details = run(["qstat", "-f", environment.get(self.JOB, "")]).replace("\n\t", "")
            # `exec_host` looks like "node1/0*8+node2/0*8", where the number after "*" is the count of CPUs.
            for chunks in re.findall(r"(?m)^ +exec_host = (\S+)", job_details):
                for host, count in re.findall(r"([^+/.]+)[^+/]*/\d+(?:\*(\d+))?", chunks):
                    cpus_by_host[host] += int(count or 1)

        # Without an answer from qstat, fall back to NCPUS. A node has at least one CPU for each of its lines in the
        # node file. `pbsdsh -n` takes the index of such a line.
        return [
            Node(
                name,
                max(cpus_by_host[name.partition(".")[0]] or default_cpus, count),
                ["pbsdsh", "-n", str(node_lines.index(name)), "--"],
            )
            for name, count in Counter(node_lines).items()
        ]

    def list_jobs(self, run: Run, jobs: Jobs) -> dict[str, Listed]:
        """Return the state of those `jobs` that PBS lists. Details are requested only for these jobs."""
        qselect = ["qselect", "-u", getpass.getuser()]
        alive_ids = {*run(qselect).split()}
        ids = [id for id in jobs.values() if id in alive_ids]
        if len(alive_ids) > len(ids):  # A job may exist although `qsub` never returned its id, so look for it by name.
            ids += [
                id for name, stored_id in jobs.items() if stored_id == "" for id in run([*qselect, "-N", name]).split()
            ]
        return dict(_parse_qstat(run(["qstat", "-f", *ids]), [*jobs])) if ids else {}

    def query_job(self, run: Run, name: str, id: str) -> Listed | None:
        try:
            return dict(_parse_qstat(run(["qstat", "-f", id]), [name])).get(name)
        except ManagerFailed as error:
            if not FORGOTTEN.search(error.message):
                raise
            return Listed(id, ENDED, is_forgotten=True)


def _parse_qstat(text: str, names: Sequence[str]) -> Iterator[tuple[str, Listed]]:
    """Parse the plain output of `qstat -f`, in which long lines continue after a tab.

    The JSON output is not usable: it prints values such as 005 as invalid numbers, and only the first of several jobs.
    """
    # Each job starts with "Job Id: ID", followed by indented lines of the form "name = value".
    for part in re.split(r"^Job Id: ", text.replace("\n\t", ""), flags=re.MULTILINE)[1:]:
        id, _, lines = part.partition("\n")
        job = dict(re.findall(r"^    (\w+) = (.*)$", lines, re.MULTILINE))
        if (name := job.get("Job_Name", "")) in names and "job_state" in job:
            yield name, _parse_state(id.strip(), job["job_state"], job.get("comment", ""))


def _parse_state(id: str, state: str, comment: str) -> Listed:
    if state in FINISHED:
        return Listed(id, ENDED)
    if state in QUEUED:
        return Listed(id, WAITING, comment, is_hopeless=comment.startswith(HOPELESS))
    return Listed(id, STARTING)
