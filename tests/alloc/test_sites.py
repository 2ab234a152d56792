"""Slurm and PBS as sites set them up: what their programs get, and what they print."""

from collections.abc import Callable, Sequence

import pytest

from penstock.alloc.allocation import (
    CANCELLED,
    ENDED,
    REFUSED,
    STARTING,
    WAITING,
    Allocation,
    Listed,
    update_allocation,
)
from penstock.alloc.allocator import Allocator
from penstock.alloc.manager import ManagerFailed, ManagerTimedOut, filter_environment
from penstock.alloc.managers import MANAGERS, check_options
from penstock.alloc.script import output_of
from penstock.alloc.slurm import Slurm
from penstock.common.errors import InvalidArgument
from penstock.compute.pool.launcher import environment
from penstock.compute.process import startup

SLURM, PBS = MANAGERS["slurm"], MANAGERS["pbs"]


def answers(**programs: Callable[[Sequence[str]], str]) -> Callable[..., str]:
    return lambda words, stdin="", timeout_s=0.0: programs[words[0]](words[1:])


def failing(message: str) -> str:
    raise ManagerFailed(message)


# -- what they get -----------------------------------------------------------------------------------------------------


def test_the_batch_job_in_which_the_agent_runs_does_not_reach_the_allocations() -> None:
    job = dict.fromkeys(["SLURM_JOB_ID", "SLURM_MEM_PER_CPU", "SLURM_TIME_FORMAT", "PMI_RANK", "TMPDIR"], "1")
    job |= dict.fromkeys(["SBATCH_JOB_NAME", "SBATCH_MEM_PER_CPU", "SQUEUE_PARTITION", "CUDA_VISIBLE_DEVICES"], "1")
    kept = {"PATH": "/bin", "SLURM_CONF": "/etc/x", "SBATCH_ACCOUNT": "physics", "OMP_NUM_THREADS": "1"}
    assert filter_environment(job | kept) == kept
    assert filter_environment({"TMPDIR": "/scratch"}) == {"TMPDIR": "/scratch"}, "of a login node"
    pbs = {"PBS_SERVER": "head", "PBS_CONF_FILE": "/etc/pbs.conf"}
    assert (
        filter_environment({"PBS_JOBID": "7", "PBS_O_WORKDIR": "/", "PBS_DPREFIX": "#X", "PBS_NODEFILE": "x"} | pbs)
        == pbs
    )


def test_options_are_on_the_command_line_where_variables_of_the_user_do_not_count() -> None:
    allocator = Allocator(
        manager="slurm", queues=("q",), time_ms=3_600_000, cpus=4, folder="/My 'studies", options=("-p", "a b")
    )
    header = SLURM.header(allocator, "penstock-a", output_of(allocator, "a"))
    seen: list[str] = []
    run = answers(sbatch=lambda words: seen.extend(words) or "Maintenance on Friday: 7 h\n41;main\n")
    assert SLURM.submit("\n".join(["#!/bin/bash", *header, "set -e", "#SBATCH --time=1"]), run) == "41"
    assert {"--job-name=penstock-a", "--output=/My 'studies/penstock-a.out", "--time=60"} < {*seen}
    assert seen[-2:] == ["-p", "a b"]
    with pytest.raises(ManagerTimedOut, match="has printed no id"):  # the next listing says whether it was accepted
        SLURM.submit("", answers(sbatch=lambda words: "Welcome\n"))


def test_another_cluster_is_named_where_all_programs_of_slurm_see_it() -> None:
    for words in (["-M", "other"], ["-Mother"], ["--clusters=other"]):
        with pytest.raises(InvalidArgument) as caught:
            check_options(SLURM, words)
        assert "SLURM_CLUSTERS" in caught.value.hint


# -- what Slurm prints -------------------------------------------------------------------------------------------------


def test_lines_about_no_job_of_ours_are_skipped() -> None:
    lines = [
        "Maintenance on Friday",
        "7|my",
        "fit|RUNNING|None|N/A",
        "8|fit|RUNNING|None|N/A",
        "",
        "9|penstock-a|RUNNING|None|N/A",
    ]
    assert SLURM.query_jobs(answers(squeue=lambda words: "\n".join(lines)), {"penstock-a": "9"}) == {
        "penstock-a": Listed("9", STARTING)
    }


def test_only_the_answer_for_its_id_says_that_a_job_is_gone() -> None:
    asked: list[Sequence[str]] = []

    def squeue(words: Sequence[str]) -> str:
        asked.append(words)
        assert "--all" in words
        if "-j" not in words:
            return ""
        answer = {"1": "", "2": "2|penstock-b|PENDING|Priority|N/A\n"}.get(words[-1])
        return failing("slurm_load_jobs error: Invalid job id specified") if answer is None else answer

    jobs = {"penstock-a": "1", "penstock-b": "2", "penstock-c": "3", "penstock-d": "", "penstock-e": None}
    assert SLURM.query_jobs(answers(squeue=squeue), jobs) == {
        "penstock-b": Listed("2", WAITING, "others are before it (Priority)"),
        "penstock-c": Listed("3", ENDED, is_forgotten=True),
    }
    assert len(asked) == 4
    with pytest.raises(ManagerFailed):
        SLURM.query_jobs(answers(squeue=lambda words: failing("Unable to contact slurm controller")), jobs)


def slurm_job(state: str, reason: str = "None") -> Listed:
    line = f"7|penstock-a|{state}|{reason}|N/A"
    return SLURM.query_jobs(answers(squeue=lambda words: line), {"penstock-a": "7"})["penstock-a"]


NEVER = """
    AccountNotAllowed AssocMaxCpuMinutesPerJobLimit AssocMaxCpuPerJobLimit AssocMaxGRESPerNode AssocMaxMemPerJob
    AssocMaxNodePerJobLimit AssocMaxWallDurationPerJobLimit BadConstraints DependencyNeverSatisfied
    InvalidQOS JobHoldMaxRequeue MaxMemPerLimit PartitionConfig PartitionTimeLimit QOSMaxCpuPerJobLimit
    QOSMaxCpuPerNode QOSMaxGRESMinutesPerJob QOSMaxMemoryPerJob QOSMaxNodePerJobLimit QOSMaxWallDurationPerJobLimit
    QOSMinCpuNotSatisfied QOSMinGRES QOSNotAllowed ReservationDeleted
"""
SOME_DAY = """
    AssocGrpCPURunMinutesLimit AssocGrpGRES AssocMaxJobsLimit BeginTime JobArrayTaskLimit JobHeldAdmin JobHeldUser
    Licenses MaxCpuPerAccount None NodeDown PartitionDown PartitionNodeLimit Priority Prolog QOSGrpCpuLimit
    QOSMaxCpuPerUserLimit QOSMaxGRESPerUser QOSMaxJobsPerUserLimit QOSUsageThreshold ReqNodeNotAvail Reservation
    Resources
"""


@pytest.mark.parametrize(("reasons", "is_hopeless"), [(NEVER.split(), True), (SOME_DAY.split(), False)])
def test_a_limit_that_a_job_can_never_meet_is_no_reason_to_wait(reasons: list[str], is_hopeless: bool) -> None:
    found = {reason: slurm_job("PENDING", reason) for reason in reasons}
    assert [reason for reason, job in found.items() if job.is_hopeless != is_hopeless] == []
    assert all(job.state == WAITING and reason in job.note for reason, job in found.items())


@pytest.mark.parametrize("state", ["CONFIGURING", "POWER_UP_NODE"])
def test_a_node_may_boot_for_half_an_hour(state):
    # squeue(1), "JOB STATE CODES": the job has its resources, and waits for them to become ready, as by booting.
    waiting = Allocation("t", 1, 3_600_000, 0, WAITING)
    assert update_allocation(waiting, {"t": slurm_job(state)}, [], 1_800_000).state == WAITING


@pytest.mark.parametrize(
    ("storage", "minutes", "reason"),
    [("accounting_storage/slurmdbd", 1, ""), ("accounting_storage/slurmdbd", 6, REFUSED), ("(null)", 60, "")],
)
def test_an_invalid_account_is_final_only_if_it_lasts_and_there_is_accounting(storage, minutes, reason):
    # Slurm 23.11 without slurmdbd, as Ubuntu 24.04 installs it, is reported to show this reason for every new job.
    def run(words):
        return f"AccountingStorageType   = {storage}\n" if words[0] == "scontrol" else "7|t|PENDING|InvalidAccount|N/A"

    assert (
        update_allocation(
            Allocation("t", 1, 3_600_000, 0, WAITING), Slurm().list_jobs(run, {"t": "7"}), [], minutes * 60_000
        ).reason
        == reason
    )


def test_the_ranks_do_not_each_take_the_threads_that_pbs_has_set(monkeypatch):
    # pbs_resources(7B), "ompthreads": PBS sets OMP_NUM_THREADS and NCPUS to it, and it defaults to ncpus.
    monkeypatch.setattr(startup, "cores_of", lambda: 64)
    for name, value in {"PBS_JOBID": "7.head", "NCPUS": "64", "OMP_NUM_THREADS": "64"}.items():
        monkeypatch.setenv(name, value)
    assert [environment({}, ranks)["OMP_NUM_THREADS"] for ranks in (64, 16, 1)] == ["1", "4", "64"]
    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    assert environment({}, 64)["OMP_NUM_THREADS"] == "2"


def test_a_state_that_is_not_known_is_no_end() -> None:
    for state in ("RESIZING", "EXPEDITING", "COMPLETING", "WHATEVER_COMES"):
        assert slurm_job(state) == Listed("7", STARTING)
    assert slurm_job("REQUEUE_HOLD").is_hopeless
    assert slurm_job("CANCELLED", "Prolog") == Listed(
        "7", ENDED, "Slurm says CANCELLED (Prolog)", end_reason=CANCELLED, failed=True
    )


# -- what PBS prints ---------------------------------------------------------------------------------------------------

OWN = """Job Id: 77.head
    Job_Name = penstock-a
    Job_Owner = ana@head
    job_state = Q
    comment = Not Running: Insufficient amount of resource: ncpus (R: 64 A: 3
\t2 T: 128)
    Variable_List = PBS_O_HOME=/home/ana,SUBJECT=005,ALPHA=.5,
\tPBS_O_WORKDIR=/home/ana

"""


def test_pbs_is_asked_in_a_format_that_names_and_variables_do_not_break() -> None:
    asked: list[Sequence[str]] = []

    def qstat(words: Sequence[str]) -> str:
        asked.append(words)
        return OWN if "77.head" in words else failing("qstat: Unknown Job Id 78.head")

    run = answers(qselect=lambda words: "" if "-N" in words else "12.head\n77.head\n", qstat=qstat)
    assert PBS.query_jobs(run, {"penstock-a": "77.head", "penstock-b": "78.head", "penstock-c": ""}) == {
        "penstock-a": Listed(
            "77.head", WAITING, "Not Running: Insufficient amount of resource: ncpus (R: 64 A: 32 T: 128)"
        ),
        "penstock-b": Listed("78.head", ENDED, is_forgotten=True),
    }
    assert asked == [["-f", "77.head"], ["-f", "78.head"]], "the job 12 belongs to somebody else"
    never = OWN.replace("Not Running", "Can Never Run")
    run = answers(qselect=lambda words: "77.head\n", qstat=lambda words: never)
    assert PBS.query_jobs(run, {"penstock-a": "77.head"})["penstock-a"].is_hopeless
