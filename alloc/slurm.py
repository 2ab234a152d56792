"""Support for Slurm: batch scripts, `sbatch`, `squeue` and `scancel`. Tested with Slurm 22.05."""

import logging
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain, repeat, takewhile
from typing import Final

from .allocation import CANCELLED, ENDED, NODE_LOST, PREEMPTED, STARTING, TIME, WAITING, Listed
from .allocator import Allocator
from .manager import Jobs, Manager, ManagerFailed, Node, Run

log = logging.getLogger("penstock")

DIRECTIVE: Final = "#SBATCH "
NAMES_MAX: Final = 2_000  # The most job names in one call, because Linux limits a single argument to 128 KiB.
# The squeue command that lists jobs, with "|" between the fields. Splitting is safe because Penstock's job names never
# contain "|".
SQUEUE: Final = ("squeue", "--all", "-h", "-t", "all", "-o", "%i|%j|%T|%r|%S")
FORGOTTEN: Final = "Invalid job id"  # The error from squeue for a job that ended several minutes ago.
# srun replaces or removes these variables for its tasks, and an srun that a task starts reads them as its options.
SET_BY_SRUN: Final = (
    "SLURM_MPI_TYPE", "SLURM_NTASKS_PER_NODE", "SLURM_CPUS_PER_TASK", "SLURM_TRES_PER_TASK", "SLURM_DISTRIBUTION",
)  # fmt: skip
# sbatch sets these variables, and srun reads them as options. They would give a pool the GPUs of one task, or of the
# whole job. Removing them is not enough, because a step without a request of its own inherits the job's request.
GPU_VARIABLE: Final = re.compile(
    r"SLURM_(GPUS|GPUS_PER_\w+|(CPUS|NTASKS)_PER_(GPU|TRES)|(GPU|TRES)_BIND|TRES_PER_TASK)"
)
_NO_OP_PREFIX: Final = ("nice", "-n0")  # This prefix does nothing, but env would take a path with "=" for a variable.

# The reasons that `squeue` gives for a pending job. The first matching pattern wins. True means that the job would wait
# forever, which can happen because `sbatch` accepts jobs that exceed a limit. A per-job or per-node limit can never be
# met. A limit on all jobs of a user, an account or a quality of service (QOS) is met once other jobs end.
REASONS: Final = [
    (re.compile(pattern), explanation, is_hopeless)
    for pattern, explanation, is_hopeless in [
        ("AccountNotAllowed", "the partition does not accept this account", True),
        ("BadConstraints", "no node has what the options ask for", True),
        ("DependencyNeverSatisfied", "the job on which it depends has failed", True),
        ("InvalidAccount", "the account is not valid", False),  # See NO_ACCOUNT.
        ("InvalidQOS", "the quality of service is not valid", True),
        ("MaxMemPerLimit", "a node, or a CPU, may not have so much memory", True),
        ("PartitionConfig", "the partition does not allow so much time, or so many nodes or CPUs", True),
        ("PartitionTimeLimit", "the partition does not allow so much time", True),
        ("QOSNotAllowed", "the partition does not accept this quality of service", True),
        ("Reservation(Deleted|Invalid)", "its reservation is gone", True),
        (
            "JobHoldMaxRequeue|.*requeued.held.*|.*requeued in held state",
            "Slurm could not start it, and holds it",
            True,
        ),
        (r"(Assoc|QOS)Max\w*WallDurationPerJobLimit", "a job of yours may not take so much time", True),
        (r"(Assoc|QOS)Max\w*Per(Job|Node)(Limit)?", "a job of yours may not have so much", True),
        (r"QOSMin\w*", "the quality of service is for larger jobs", True),
        ("AssocGrpCpuLimit", "your account uses all CPUs that it may", False),
        ("AssocGrpNodeLimit", "your account uses all nodes that it may", False),
        (r"AssocGrp\w*", "your account uses all that it may", False),
        (r"QOSGrp\w*", "the jobs of this quality of service use all that they may", False),
        ("BeginTime", "its time has not come yet", False),
        ("JobHeldAdmin", "an administrator holds it back", False),
        ("JobHeldUser", "it is held back: scontrol release releases it", False),
        ("Licenses", "others use the licenses that it needs", False),
        ("None", "Slurm has not looked at it yet", False),
        ("PartitionDown", "its partition is down", False),
        ("PartitionInactive", "its partition is inactive", False),
        ("PartitionNodeLimit", "its partition has too few nodes, or they are down", False),
        ("Priority", "others are before it", False),
        (r"QOSMaxJobsPerUserLimit|AssocMaxJobsLimit|MaxJobsPerAccount", "you have as many jobs as you may", False),
        (r"QOSMax\w*PerUser(Limit)?|Max\w*PerAccount", "your jobs use all that they may", False),
        ("ReqNodeNotAvail", "a node that it needs is not available", False),
        ("Reservation", "its reservation has not begun", False),
        ("Resources", "it is the next one, and waits for free nodes", False),
    ]
]
# The `squeue` states of a job that is waiting, held or over. Any other state, including one from a later Slurm version,
# means that the job has its nodes.
QUEUED: Final = ("PENDING", "REQUEUED", "REQUEUE_FED")
# The job has been given nodes that are still booting. Slurm limits that time itself, with ResumeTimeout.
BOOTING: Final = ("CONFIGURING", "POWER_UP_NODE")
# Slurm 23.11 without accounting gives this reason for ordinary jobs, until its backfill scheduler starts them.
NO_ACCOUNT: Final = "InvalidAccount"
NO_ACCOUNTING: Final = re.compile(r"^AccountingStorageType\s*= *(\(null\)|accounting_storage/none) *$", re.MULTILINE)
HELD: Final = {
    "REQUEUE_HOLD": "it has run, and was put back and held",
    "RESV_DEL_HOLD": "its reservation was deleted",
    "SPECIAL_EXIT": "it has run, and was put back and held",
}
FINISHED: Final = ("COMPLETED", "FAILED", "LAUNCH_FAILED", "OUT_OF_MEMORY", "RECONFIG_FAIL")
END_REASONS: Final = {
    "BOOT_FAIL": NODE_LOST,
    "CANCELLED": CANCELLED,
    "DEADLINE": CANCELLED,
    "NODE_FAIL": NODE_LOST,
    "PREEMPTED": PREEMPTED,
    "REVOKED": CANCELLED,
    "TIMEOUT": TIME,
}


class Slurm(Manager):
    NAME = "slurm"
    SUBMIT = ("sbatch", "--parsable")
    CANCEL = "scancel"
    JOB = "SLURM_JOB_ID"
    CPUS = "SLURM_CPUS_ON_NODE"
    REFUSED = (
        *("-t", "--time", "-N", "--nodes", "-J", "--job-name", "-o", "--output", "-e", "--error", "-a", "--array"),
        *("-M", "--clusters"),  # squeue would not find a job on another Slurm cluster. See `check_options`.
    )

    def header(self, allocator: Allocator, name: str, output: str) -> list[str]:
        """Return the #SBATCH lines of a batch script. `name` is the job's name, and `output` the path of its log."""
        minutes = -(-allocator.time_ms // 60_000)  # This division rounds up.
        # With the layout "world", one MPI pool spans all nodes. MPI places as many consecutive ranks on a node as Slurm
        # reports tasks for it.
        tasks = (allocator.node_ranks or 1) if allocator.is_world else 1
        size = f"--cpus-per-task={allocator.cpus // tasks or 1}" if allocator.cpus else "--exclusive"
        options = [f"--job-name={name}", f"--output={output.replace('%', '%%')}", "--no-requeue", f"--time={minutes}"]
        options += [f"--nodes={allocator.nodes}", f"--ntasks-per-node={tasks}", size]
        options += [f"--gres=gpu:{allocator.gpus}"] if allocator.gpus else []
        options += [f"--mem={allocator.memory_bytes >> 20}M"] if allocator.memory_bytes else []
        return [DIRECTIVE + line for line in (*map(shlex.quote, options), shlex.join(allocator.options)) if line]

    def end_time_expression(self, allocator: Allocator) -> str:
        # Request a Unix timestamp, because users may have set another format and local times can be ambiguous. `tail`
        # skips any site notices.
        return '$(SLURM_TIME_FORMAT=%s squeue -h -j "$SLURM_JOB_ID" -o %e | tail -n 1)'

    def launcher(self, allocator: Allocator) -> list[str]:
        # Since 22.05, srun does not inherit the number of CPUs from sbatch. --export=ALL is needed because some sites
        # enforce `sbatch --export=NONE`, which would hide the script's variables.
        if allocator.is_world:  # mpiexec calls srun itself.
            return ["env", "SLURM_EXPORT_ENV=ALL"]
        cpus = f'--cpus-per-task="${self.CPUS}"'
        restore = '${SLURM_MPI_TYPE:+env SLURM_MPI_TYPE="$SLURM_MPI_TYPE"}'  # See SET_BY_SRUN.
        return ["srun", "--export=ALL", "--ntasks-per-node=1", cpus, "--kill-on-bad-exit=0", restore]

    def as_step(self, allocator: Allocator, command: str) -> str:
        # Slurm sends a warning signal either to the steps or to the script. The pool must get it whenever the steps of
        # its jobs do. The script passes it on with scancel, because srun answers SIGTERM by killing its tasks.
        lines = [
            " ".join([*self.launcher(allocator), *_NO_OP_PREFIX, command, "&"]),
            """trap 'scancel --signal=TERM "$SLURM_JOB_ID" 2>/dev/null || true' TERM; trap '' USR1 USR2""",
            "until wait $!; do status=$?; kill -0 $! 2>/dev/null || exit $status; done",
        ]
        return "\n".join(lines)

    def list_job_nodes(self, run: Run, environment: Mapping[str, str]) -> list[Node]:
        """Return the nodes of the current Slurm job.

        Each node has its CPUs, its GPUs, and the `srun` prefix that runs a command there.
        """
        names = _expand_hosts(run, environment.get("SLURM_JOB_NODELIST", ""))
        # The variable looks like "16(x2),8", which means two nodes with 16 CPUs and one with 8.
        counts = re.findall(r"(\d+)(?:\(x(\d+)\))?", environment.get("SLURM_JOB_CPUS_PER_NODE", ""))
        cpus = [int(count) for count, times in counts for _ in range(int(times or 1))]

        # --overlap lets the step share its CPUs with the script's own step, and with the steps that MPI starts.
        srun = ["srun", "--quiet", "--export=ALL", "--overlap", "--mpi=none", "--cpu-bind=none", "--input=none"]
        srun += ["--nodes=1", "--ntasks=1", "--ntasks-per-node=1"]
        # `restore` undoes the changes that srun makes to the variables in SET_BY_SRUN.
        restore = ["env", *(f"-u{name}" for name in SET_BY_SRUN)]
        restore += [f"{name}={environment[name]}" for name in SET_BY_SRUN if name in environment]

        gpus = _gpus_by_host(run, environment, names)
        nodes = []
        # Build each node's launcher. A node without an entry in `cpus` gets one CPU.
        for name, count in zip(names, chain(cpus, repeat(1)), strict=False):
            launcher = [*srun, f"--nodelist={name}", f"--cpus-per-task={count}"]
            if name in gpus:
                # The variables in which sbatch describes the GPUs would override our own request. See GPU_VARIABLE.
                unset = [f"-u{variable}" for variable in filter(GPU_VARIABLE.fullmatch, environment)]
                # Slurm refuses a --gres above the job's smallest node, and not every site supports --gpus.
                is_above_smallest = gpus[name] > min(gpus.values())
                launcher = [
                    "env",
                    *unset,
                    *launcher,
                    f"--gpus={gpus[name]}" if is_above_smallest else f"--gres={gres_of(gpus[name])}",
                ]
            nodes.append(Node(name, count, [*launcher, *restore, *_NO_OP_PREFIX], gpus.get(name)))
        return nodes

    def pools_hold_cpus(self, run: Run) -> bool:
        # Since 22.05, the CPUs of a step with --overlap count as free.
        match = re.search(r"slurm\S* (\d+)\.(\d+)", run(["srun", "--version"]))
        return not match or (int(match[1]), int(match[2])) < (22, 5)

    def query_end_time(self, run: Run, id: str) -> str:
        # The id may also name a whole array or heterogeneous job, whose other parts end at other times.
        output = run(["env", "SLURM_TIME_FORMAT=%s", "squeue", "-h", "-j", id, "-o", "%A %e"])
        return match[1] if (match := re.search(rf"(?m)^{re.escape(id)} (\d+)$", output)) else ""

    def query_max_nodes(self, run: Run, id: str) -> int | None:
        partitions = run(["squeue", "-h", "-j", id, "-o", "%P"]).split()
        sizes = []
        if partitions:
            for name in partitions[-1].split(","):
                details = run(["scontrol", "--all", "show", "partition", name])
                sizes.append(min(map(int, re.findall(r"\b(?:Total|Max)Nodes=(\d+)", details)), default=0))
        return max(sizes) if sizes and all(sizes) else None  # An empty partition may get dynamic nodes.

    def extract_options(self, script: str) -> list[str]:
        """Return all #SBATCH options of the script, to repeat them on the command line.

        This is needed because variables such as SBATCH_PARTITION override the script, but not the command line.
        """
        header = takewhile(lambda line: line.startswith("#"), script.splitlines())
        return [word for line in header if line.startswith(DIRECTIVE) for word in shlex.split(line[len(DIRECTIVE) :])]

    def list_jobs(self, run: Run, jobs: Jobs) -> dict[str, Listed]:
        """Return the state of those `jobs` that squeue lists. A job stays listed for a few minutes after it ends."""
        names = [*jobs]
        listed_jobs = dict[str, Listed]()
        for first in range(0, len(names), NAMES_MAX):
            chunk = names[first : first + NAMES_MAX]
            listed_jobs |= dict(_parse_squeue(run([*SQUEUE, "--me", f"--name={','.join(chunk)}"]), chunk))

        # A job is doubtful if it waits with the reason NO_ACCOUNT, which is harmless if Slurm has no accounting.
        if any(job.is_doubtful for job in listed_jobs.values()) and _lacks_accounting(run):
            note = f"it waits for the scheduler ({NO_ACCOUNT} means nothing without accounting)"
            listed_jobs |= {
                name: Listed(job.job, WAITING, note) for name, job in listed_jobs.items() if job.is_doubtful
            }
        return listed_jobs

    def query_job(self, run: Run, name: str, id: str) -> Listed | None:
        try:
            return dict(_parse_squeue(run([*SQUEUE, "-j", id]), [name])).get(name)
        except ManagerFailed as error:
            if FORGOTTEN not in error.message:
                raise
            return Listed(id, ENDED, is_forgotten=True)


def gres_of(gpus: int) -> str:
    """Return the value of --gres for a step with this many GPUs on each node."""
    return f"gpu:{gpus}" if gpus else "none"


def _expand_hosts(run: Run, hosts: str) -> list[str]:
    return (
        [hosts] if re.fullmatch(r"[\w.-]+", hosts) else run(["scontrol", "show", "hostnames", *hosts.split()]).split()
    )


def _gpus_by_host(run: Run, environment: Mapping[str, str], hosts: Sequence[str]) -> dict[str, int]:
    """Return the job's number of GPUs on each host, or nothing if a step gets all of them without asking."""
    # A step has to ask for GPUs only if one of the variables that sbatch has set mentions them.
    if not any(
        GPU_VARIABLE.fullmatch(name) and "GPU" in f"{name} {value}".upper() for name, value in environment.items()
    ):
        return {}

    id = environment.get(Slurm.JOB, "")
    gpus = dict[str, int]()
    local_gpus = environment.get("SLURM_GPUS_ON_NODE", "")
    with suppress(ManagerFailed):  # Some sites hide scontrol. Their nodes are then taken to be like this node.
        jobs = re.split(r"(?m)^JobId=", run(["scontrol", "--details", "show", "job", id]))
        our_job = next((job for job in jobs if job.startswith(f"{id} ")), "")
        # Each line of the details names some hosts and their resources, such as "GRES=gpu:a100:2(IDX:0-1)".
        for host_list, gres in re.findall(r"(?m)^ +Nodes=(\S+) CPU_IDs=.* GRES=(\S*)", our_job):
            counts = re.findall(r"\bgpu(?::[^:,(]+)?(?::|\(CNT:)(\d+)(?=[(),]|$)", gres)
            gpus |= dict.fromkeys(_expand_hosts(run, host_list), sum(map(int, counts)))

    # If scontrol has shown no GPUs, assume that every host has as many GPUs as this host.
    if any(gpus.values()):
        return gpus
    if local_gpus.isdecimal():
        return dict.fromkeys(hosts, int(local_gpus))
    return {}


def _lacks_accounting(run: Run) -> bool:
    try:
        return NO_ACCOUNTING.search(run(["scontrol", "show", "config"])) is not None
    except ManagerFailed:  # Some sites hide scontrol. They have accounting.
        return False


def _parse_squeue(text: str, names: Sequence[str]) -> Iterator[tuple[str, Listed]]:
    """Parse the output of squeue. Skip malformed lines, which are site notices or parts of multi-line job names."""
    our_names = {*names}
    for line in text.splitlines():
        match line.split("|", 4):
            case [job, name, state, reason, start]:
                if name in our_names:
                    yield name, _parse_state(job, state, reason.strip("()").partition(",")[0], start)
            case _:
                _warn_of_line(line)


# The cache ensures that each distinct line is logged only once, although the agent runs squeue repeatedly.
@lru_cache(maxsize=256)
def _warn_of_line(line: str) -> None:
    log.warning("ignoring an unexpected line from squeue: %r", line[:200])


def _parse_state(job: str, state: str, reason: str, start: str) -> Listed:
    """Translate the state, the reason and the expected start that squeue reports for a job into a `Listed`.

    The result is WAITING, STARTING (the job has its nodes) or ENDED. A hopeless job would wait forever, and a doubtful
    job would too, unless its reason passes soon.
    """
    if state in HELD:
        return Listed(job, WAITING, f"{HELD[state]} ({state})", is_hopeless=True)
    if state in BOOTING:
        return Listed(job, WAITING, f"its node is booting ({state})")
    if state in QUEUED:
        explanation, is_hopeless = _explain_reason(reason)
        if is_hopeless or reason == NO_ACCOUNT:
            return Listed(job, WAITING, explanation, is_hopeless, is_doubtful=not is_hopeless)
        return Listed(
            job, WAITING, explanation if start == "N/A" else f"{explanation}; Slurm expects its start at {start}"
        )

    if state not in END_REASONS and state not in FINISHED:
        return Listed(job, STARTING)
    note = f"Slurm says {state} ({reason})" if state in END_REASONS and reason != "None" else ""
    return Listed(job, ENDED, note, end_reason=END_REASONS.get(state, ""), failed=state != "COMPLETED")


def _explain_reason(reason: str) -> tuple[str, bool]:
    """Explain a reason code that squeue gives for a pending job, and return whether the job would wait forever."""
    for pattern, explanation, is_hopeless in REASONS:
        if pattern.fullmatch(reason):
            return f"{explanation} ({reason})", is_hopeless
    return reason, False
