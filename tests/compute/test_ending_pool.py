"""A pool whose time is over: which jobs still begin, what becomes of those that run, and who finishes them."""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import ending_tasks
import psutil
import pytest
from kit.waiting import wait_until

import penstock
from penstock.client import Client
from penstock.common.errors import Interrupted, InvalidArgument, JobFailed
from penstock.compute.calls.commands import run_command
from penstock.compute.dispatch.leasing import TimeLeft
from penstock.compute.pool.config import PoolConfig, ending_of
from penstock.compute.pool.pool import PoolProcess
from penstock.compute.tasks.current_job import Running
from penstock.compute.tasks.ending import NEVER, Ending
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.compute.tasks.saved_values import JobOrigin
from penstock.testing import Broker
from penstock.testing.run_tasks import Ran

WAIT_S = 30.0


# -- which jobs begin --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("longest_s", "limit_s", "last_s"),
    [
        (None, None, 500),  # nothing is known: until half of the time is gone
        (None, 100, 900),
        (100, None, 880),  # the longest run, and a fifth more
        (100, 2000, 880),  # the limit only guards this task: its jobs are much shorter
        (100, 110, 890),  # no job can take longer than that
    ],
)
def test_a_job_begins_if_it_is_likely_to_end_in_time(
    longest_s: float | None, limit_s: float | None, last_s: float
) -> None:
    left = TimeLeft(Ending(save_s=1000, kill_s=1045), started_s=0)
    if longest_s is not None:
        for seconds in (longest_s / 2, longest_s, 1.0):
            left.record_run("simulate", seconds)
    assert left.is_enough("simulate", limit_s, last_s)
    assert not left.is_enough("simulate", limit_s, last_s + 1)


def test_a_pool_without_an_end_takes_all_jobs() -> None:
    left = TimeLeft(NEVER, started_s=5)
    assert left.is_enough("simulate", None, 1e9)
    assert left.is_enough("simulate", 1e9, 1e9)


# -- when the time is over -------------------------------------------------------------------------------------------


START_S = 1_900_000_000  # since 1970


def ending(ends: Any = None, **environment: str) -> Ending:
    """For a pool that starts at `START_S`, when the monotonic clock shows 50 s."""
    return ending_of(PoolConfig("", "work", "", ends=ends, save_s=40), environment, START_S, 50)


def test_the_end_comes_from_the_configuration_or_from_the_batch_system() -> None:
    local = datetime.fromtimestamp(START_S + 100)
    seconds = str(START_S + 100)
    expected = Ending(save_s=110, kill_s=140)
    assert [ending(START_S + 100), ending(local), ending(local.isoformat()), ending(seconds)] == [expected] * 4
    assert ending(PENSTOCK_ENDS=local.isoformat()) == expected
    assert ending(PENSTOCK_ENDS=seconds, SLURM_JOB_END_TIME="2000000000") == expected
    assert ending(START_S + 100, PENSTOCK_ENDS="2000000000") == expected
    assert ending(PENSTOCK_ENDS="", SLURM_JOB_END_TIME=seconds) == expected
    assert ending() == ending(PENSTOCK_ENDS="NONE") == ending(PENSTOCK_ENDS="N/A") == NEVER


def test_an_end_that_is_over_or_no_time_is_refused() -> None:
    with pytest.raises(InvalidArgument, match=r"PENSTOCK_ENDS is .*, which is in the past"):
        ending(PENSTOCK_ENDS=str(START_S))
    with pytest.raises(InvalidArgument, match="ends is 'tomorrow', which is not a time"):
        ending("tomorrow")


# -- what tasks can do -------------------------------------------------------------------------------------------------


@penstock.task(queue="work")
def saves(steps: int) -> list[Any]:
    job = penstock.current_job()
    if job.ending:
        assert 0 < job.time_left() <= 60
        job.save((job.saved or 0) + steps)
        raise penstock.Interrupted("the state is saved")
    assert job.time_left() == math.inf
    return [job.saved, job.attempt]


@penstock.task(queue="work")
def gives_up() -> None:
    raise penstock.Interrupted


@penstock.task(queue="work", batch=True)
def gives_some_back(jobs: list[dict[str, Any]]) -> list[Any]:
    calls.append(len(jobs))
    if penstock.current_jobs()[0].attempt == 1:
        raise penstock.Interrupted
    return [penstock.Interrupted() if job["n"] else job["n"] for job in jobs]


calls: list[int] = []


@pytest.fixture
def broker() -> Iterator[Broker]:
    calls.clear()
    with Broker() as broker:
        broker.connect().create_queue("work", max_failures=1)
        yield broker


@pytest.mark.slow
def test_an_interrupted_job_goes_on_with_what_it_has_saved(broker: Broker) -> None:
    job = saves.submit(broker.connect(), steps=2)
    for _ in range(5):  # more often than a job may be interrupted that saves nothing
        assert broker.run_tasks("work", saves, ending=True) == Ran(interrupted=1)
    details = job.describe()
    assert (details.status, details.failures) == ("queued", 0)
    assert [step.reason for step in details.history if step.what == "interrupted"] == ["the state is saved"] * 5
    assert broker.run_tasks("work", saves) == Ran(done=1)
    assert job.result(WAIT_S) == [10, 6]


def test_a_job_that_never_saves_is_a_dead_letter_after_three_interruptions(broker: Broker) -> None:
    job = gives_up.submit(broker.connect())
    assert [broker.run_tasks("work", gives_up) for _ in range(4)] == [Ran(interrupted=1)] * 3 + [Ran()]
    with pytest.raises(JobFailed, match="interrupted 3 times, at last after 0s, and it saved nothing in between: let"):
        job.result(WAIT_S)
    assert job.describe().failures == 0
    again = job.retry()
    assert broker.run_tasks("work", gives_up) == Ran(interrupted=1)
    assert again.status() == "queued"


def test_a_batch_that_is_interrupted_is_called_once(broker: Broker) -> None:
    jobs = gives_some_back.submit_many(broker.connect(), [{"n": n} for n in range(5)])
    assert broker.run_tasks("work", gives_some_back) == Ran(interrupted=5)
    assert broker.run_tasks("work", gives_some_back) == Ran(done=1, interrupted=4)
    assert calls == [5, 5]
    assert jobs.statuses() == {"done": 1, "queued": 4}


class EndsWhenReady:
    """The time of the pool is over as soon as the program has printed something."""

    def __init__(self, origin: JobOrigin) -> None:
        self._origin = origin

    def log(self, place: int, lines: Sequence[str]) -> None:
        self._origin.ending = Ending(save_s=0.0)

    def progress(self, place: int, fraction: float, text: str) -> None:
        raise AssertionError("a program has no progress")

    def is_cancelled(self, place: int) -> bool:
        return False


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trap", "outcome"),
    [("trap 'echo saved; exit 0' TERM", ""), ("", "was ended by SIGTERM"), ("trap 'exit 7' TERM", "with exit code 7")],
)
def test_a_program_is_asked_to_save_and_its_exit_code_says_whether_it_has_ended(trap: str, outcome: str) -> None:
    origin = JobOrigin(())
    words = ["sh", "-c", f"{trap}\necho ready; while :; do sleep 0.01; done"]
    with Running(origin, [JobMetadata("commands", 0, 1, None)], EndsWhenReady(origin)):
        if not outcome:
            assert run_command(words)["stdout"] == "ready\nsaved\n"
            return
        with pytest.raises(Interrupted, match=f"the time of the pool was over, and the program .*{outcome}"):
            run_command(words, final=True)


# -- real pools --------------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.mpi
def test_a_pool_ends_with_its_allocation_and_the_next_one_finishes_its_jobs(
    client: Client, spawn: Callable[..., PoolProcess], tmp_path: Path
) -> None:
    client.create_queue("ending", max_failures=1)  # any failure would be the end of a job
    end = tmp_path / "end"
    config = {"queue": "ending", "tasks": "ending_tasks", "allow_commands": True, "ranks": 6}
    script = f"trap 'touch {tmp_path}/state; exit 75' TERM; until [ -e {tmp_path}/state ]; do sleep 0.05; done"
    jobs = [
        ending_tasks.steady.submit(client, end=str(end)),
        ending_tasks.stubborn.submit(client, end=str(end)),
        ending_tasks.together.submit(client, end=str(end)),
        client.submit_command(["sh", "-c", script], queue="ending"),
    ]
    late = ending_tasks.stubborn.options(time_limit="1h").submit(client, end=str(end))
    # Jobs without a time limit begin in the first half of this time only, and a busy machine needs some to start.
    pool = spawn(**config, ends=time.time() + 30, save_s=4, name="first")
    assert pool._process.wait(2 * WAIT_S) == 0
    assert [job.describe().failures for job in [*jobs, late]] == [0] * 5
    history = [[step.what for step in job.describe().history].count("interrupted") for job in [*jobs, late]]
    assert history == [1, 1, 1, 1, 0], (tmp_path / "pool.log").read_text()
    assert jobs[3].saved() == {"exit_code": 75}
    end.touch()
    spawn(**config, name="second")
    began, count, attempt = jobs[0].result(WAIT_S)
    assert 0 < began <= count
    assert min(attempt, *(job.result(WAIT_S) for job in jobs[1:3])) >= 2  # A pool may return a job without running it.
    assert jobs[3].result(WAIT_S)["exit_code"] == 0


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
def test_no_job_is_to_blame_if_all_processes_of_an_allocation_are_ended(
    client: Client, spawn: Callable[..., PoolProcess], tmp_path: Path
) -> None:
    client.create_queue("ending", max_failures=1, exist_ok=True)
    client.purge("ending")
    jobs = [
        ending_tasks.stubborn.submit(client, end=str(tmp_path / "end")),
        ending_tasks.together.submit(client, end=str(tmp_path / "end")),
        client.submit_command(["sleep", "60"], queue="ending"),
    ]
    pool = spawn(queue="ending", tasks="ending_tasks", allow_commands=True, ranks=4)
    wait_until(lambda: [job.status() for job in jobs] == ["running"] * 3, "the jobs to run", WAIT_S)
    supervisor = psutil.Process(pool.pid)
    for process in (*reversed(supervisor.children(recursive=True)), supervisor):  # as `scancel` of Slurm does
        with suppress(psutil.NoSuchProcess):
            process.terminate()
    assert pool._process.wait(WAIT_S) == 0
    assert [(job.status(), job.describe().failures) for job in jobs] == [("queued", 0)] * 3
