"""Tells whether the Slurm or PBS job in which a broker ran has ended, and has thereby ended the broker too."""

import os
import re
import subprocess
import time

COMMAND_TIMEOUT_S = 20.0
ENDING_TIMEOUT_S = (
    45.0  # How long to wait for a job whose processes are being killed. Slurm's default for that is 30 s.
)
# The states of a Slurm job that has no processes. A job that is pending again has been requeued.
_WITHOUT_PROCESSES = re.compile(
    "BOOT_FAIL|CANCELLED|COMPLETED|DEADLINE|FAILED|NODE_FAIL|OUT_OF_MEMORY|PENDING|PREEMPTED|TIMEOUT"
)


def describe_current_job() -> str:
    """Return the batch job that this process ends with, as "slurm ID RESTARTS CLUSTER" or "pbs ID", or else ""."""
    get = os.environ.get
    if get("SLURM_JOB_ID") and get("SLURMD_NODENAME"):  # The shell of `salloc` lacks the second variable.
        return f"slurm {get('SLURM_JOB_ID')} {get('SLURM_RESTART_COUNT', '0')} {get('SLURM_CLUSTER_NAME', '?')}"
    return f"pbs {get('PBS_JOBID')}" if get("PBS_JOBID") else ""


def has_ended(job: str) -> bool:
    """Return whether the batch system confirms the end of a job that `describe_current_job` has described."""
    match job.split(), describe_current_job().split():
        # This process runs in the same Slurm job. The described run has ended if the job has been restarted since.
        case ["slurm", id, restarts, cluster], ["slurm", current_id, current_restarts, current_cluster] if (
            id,
            cluster,
        ) == (current_id, current_cluster):
            return restarts.isdecimal() and current_restarts.isdecimal() and int(restarts) < int(current_restarts)
        # For any other Slurm job, ask Slurm, and wait for a while if the job's processes are still being killed.
        case ["slurm", id, _, cluster], _ if id.isdecimal():
            # Give up unless this is the job's cluster. Another cluster may share the disk, and use the same ids.
            if not re.search(
                rf"(?m)^ClusterName *= *{re.escape(cluster)} *$", _run_for_output("scontrol", "show", "config")
            ):
                return False
            deadline_s = time.monotonic() + ENDING_TIMEOUT_S
            while "COMPLETING" in (states := _states_of(id)) and time.monotonic() < deadline_s:
                time.sleep(1.0)
            return bool(states) and all(map(_WITHOUT_PROCESSES.fullmatch, states))
        # For a PBS job, `qstat` reports an unknown or finished job with one of these messages.
        case ["pbs", id], _ if id[0].isdecimal():
            return (
                re.search("Unknown Job Id|Job has finished", _run_for_output("qstat", "-f", id), re.IGNORECASE)
                is not None
            )
    return False


def _states_of(id: str) -> list[str]:
    """Return the states of the Slurm jobs in which a process with this SLURM_JOB_ID may run.

    Each line of squeue has a job's id, its displayed id and its state. For the id 7, it may print:

        7 7 RUNNING      An ordinary job.
        7 7_2 RUNNING    The last element of an array, which has the id of the array.
        8 7_1 RUNNING    Another element of that array. It does not count, because it has its own SLURM_JOB_ID.
        8 7+1 RUNNING    A component of the heterogeneous job 7, which is one job in several parts. All of them count.
    """
    output = _run_for_output("squeue", "-h", "-t", "all", "-j", id, "-o", "%A %i %T")
    ids_of_job = rf"{id} \S+"
    ids_of_component = rf"\d+ {id}\+\d+"
    states = re.findall(rf"(?m)^(?:{ids_of_job}|{ids_of_component}) (\w+)$", output)
    if states:
        return states

    if "Invalid job id" in output:  # Slurm forgets a job some time after it has ended.
        return ["COMPLETED"]

    # The job itself is not listed, so be cautious and count every line. The job then passes for ended only if all
    # listed jobs have ended. The last word of an error message is no state, so it does not confirm an end.
    return [line.split()[-1] for line in output.splitlines() if line.strip()]


def _run_for_output(*command: str) -> str:
    """Return all output of a command, or "" if the command is missing or does not answer."""
    # Variables such as SQUEUE_PARTITION would change what squeue lists.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SQUEUE_")}
    try:
        process = subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=COMMAND_TIMEOUT_S, env=environment
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    return process.stdout + process.stderr
