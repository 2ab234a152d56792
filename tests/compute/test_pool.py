"""Pools as processes of their own, on a real broker: outcomes, dead letters, leases, kills of each process, and idle
CPU time."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import psutil
import pytest
import two_queues
from allowed_module import nested
from kit.waiting import wait_until
from needing_tasks import GPUS, THREADS, compare, look
from sample_tasks import (
    die,
    fail,
    held,
    nap,
    one_dies,
    pair,
    square,
    submits,
    together,
    total,
    where,
    who,
    who_everywhere,
    who_together,
)
from waiting_tasks import fetch, polls

from penstock import Executor
from penstock.client import Client, Job
from penstock.common.errors import InvalidArgument, JobCancelled, JobFailed, PenstockError
from penstock.compute.pool.config import PoolConfig, PoolPlan, plan_of
from penstock.compute.pool.pool import PoolProcess
from penstock.compute.pool.registry import PoolState, pool_status, stop_and_count

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
Spawn = Callable[..., PoolProcess]
Eventually = Callable[..., Any]
HERE = str(Path(__file__).parent)
WAIT_S = 60.0


@pytest.fixture(autouse=True)
def empty_queue(client: Client) -> None:
    """Each test begins with nothing in the queue of the sample tasks."""
    client.create_queue("work", max_failures=2, exist_ok=True)
    client.purge("work")


def error_of(job: Job) -> JobFailed:
    with pytest.raises(JobFailed) as caught:
        job.result(timeout=WAIT_S)
    return caught.value


def family(state: PoolState) -> list[psutil.Process]:
    """The supervisor and all that it started, now."""
    supervisor = psutil.Process(state.pid)
    return [supervisor, *supervisor.children(recursive=True)]


def all_gone(processes: list[psutil.Process]) -> bool:
    """Zombies count as gone: init reaps them."""
    for each in processes:
        with suppress(psutil.NoSuchProcess):  # it was reaped between the two questions
            if each.is_running() and each.status() != psutil.STATUS_ZOMBIE:
                return False
    return True


@pytest.mark.long
def test_jobs_are_submitted_run_and_answered(client: Client, spawn: Spawn) -> None:
    jobs = square.submit_many(client, [{"n": n} for n in range(500)])
    collective = together.submit(client, n=3)
    spawn()
    assert [job.result(timeout=WAIT_S) for job in jobs] == [n * n for n in range(500)]
    assert collective.result(timeout=WAIT_S) == [0, 3]
    assert str(jobs[0].describe().owner).startswith("pool work on ")


@pytest.mark.long
def test_pools_run_on_the_python_of_conda(client: Client, spawn: Spawn, tmp_path: Path) -> None:
    """It is built for old systems, and so it lacks functions for what only newer ones can do."""
    (tmp_path / "sitecustomize.py").write_text(
        "import os, signal\nfor name in ('pidfd_open', 'memfd_create', 'copy_file_range'): vars(os).pop(name, None)\n"
        "del signal.pidfd_send_signal\n"
    )
    env = {"PYTHONPATH": f"{tmp_path}{os.pathsep}{HERE}"}
    spawn(mpi=False, env=env)
    spawn(hosts="localhost", env=env)
    assert square.submit(client, n=3).result(timeout=WAIT_S) == 9
    assert together.submit(client, n=3).result(timeout=WAIT_S) == [0, 3]


@pytest.mark.long
def test_a_task_finds_the_daemon_of_its_pool_and_the_log_has_the_time(
    client: Client, spawn: Spawn, tmp_path: Path
) -> None:
    job = submits.submit(client, n=3)
    spawn(mpi=False)
    assert client.job(job.result(timeout=WAIT_S)).result(timeout=WAIT_S) == 9
    line = r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z INFO pool work: 2 ranks are ready for work\n"
    assert re.search(line, (tmp_path / "pool.log").read_text(), re.MULTILINE)  # a slow import is noted before it


@pytest.mark.long
def test_a_rank_gets_a_new_process_after_so_many_jobs(client: Client, spawn: Spawn) -> None:
    jobs = where.submit_many(client, [{}] * 9)
    spawn(mpi=False, ranks=1, jobs_per_process=2)
    pids = [job.result(timeout=2 * WAIT_S)["pid"] for job in jobs]
    assert sorted(pids.count(each) for each in {*pids}) == [1, 2, 2, 2, 2]
    assert {job.describe().attempt for job in jobs} == {1}


@pytest.mark.long
def test_calls_may_wait_for_calls_in_a_full_pool(client: Client, spawn: Spawn) -> None:
    """The only rank is lent to those for which its job waits."""
    spawn(queue="functions", tasks="", allow=("allowed_module",), ranks=1, mpi=False)
    with Executor(client) as executor:
        assert executor.submit(nested, 2).result(2 * WAIT_S) == 2
    wait_until(lambda: [pool.name for pool in client.pools()] == ["functions"], "the lent rank is taken back")


@pytest.mark.long
def test_a_task_knows_its_job(client: Client, spawn: Spawn) -> None:
    spawn()
    job = who.options(key="k", headers={"a": 1}).submit(client)
    found = {"id": job.id, "attempt": 1, "key": "k", "headers": {"a": 1}, "parents": []}
    assert job.result(timeout=WAIT_S) == found
    many = who_together.submit_many(client, [{}] * 100)
    assert many.results(timeout=WAIT_S) == [each.id for each in many]
    everywhere = who_everywhere.submit(client)
    assert everywhere.result(timeout=WAIT_S) == [everywhere.id] * 2


@pytest.mark.long
def test_a_gather_task_is_given_what_its_parents_returned(client: Client, spawn: Spawn) -> None:
    parts = square.submit_many(client, [{"n": n} for n in range(20)], gather=(total, {}))
    spawn(mpi=False)
    assert parts.gather is not None
    assert parts.gather.result(timeout=WAIT_S) == sum(n * n for n in range(20))


@pytest.mark.long
def test_a_job_may_have_a_time_limit_of_its_own(client: Client, spawn: Spawn) -> None:
    spawn(mpi=False)
    slow = nap.options(time_limit="200ms").submit(client, seconds=60)
    good = nap.options(time_limit="30s").submit(client, seconds=0.01)
    assert "time limit of 0.2 s" in str(error_of(slow))
    assert good.result(timeout=WAIT_S) == 0.01


@pytest.mark.long
def test_a_failed_job_is_tried_again_and_dies_with_traceback_and_rank(client: Client, spawn: Spawn) -> None:
    spawn(mpi=False)
    job = fail.submit(client, message="never")
    error = error_of(job)
    assert "ValueError: never" in error.traceback
    assert error.rank in (0, 1)
    assert job.status() == "dead"


@pytest.mark.long
def test_killers_among_good_jobs_die_alone(client: Client, spawn: Spawn, eventually: Eventually) -> None:
    good = square.submit_many(client, [{"n": n} for n in range(100)])
    bad = [die.submit(client, how=how) for how in ("exit", "kill")]
    more = square.submit_many(client, [{"n": n} for n in range(100)])
    pool = spawn(mpi=False)
    assert [job.result(timeout=WAIT_S) for job in good + more] == [n * n for n in range(100)] * 2
    assert "exited with status 3" in str(error_of(bad[0]))
    assert "killed by SIGKILL" in str(error_of(bad[1]))
    failures = sum(job.describe().failures for job in bad)  # each needs a new worker process; the MPI ranks live
    eventually(lambda: (state := pool.state()) is not None and state.restarts == failures, "the restarts to be counted")


@pytest.mark.long
def test_a_job_that_always_ends_the_mpi_ranks_runs_as_often_as_it_may_fail(client: Client, spawn: Spawn) -> None:
    poison = one_dies.options(max_failures=1).submit(client, rank=1)
    good = square.submit_many(client, [{"n": n} for n in range(100)])
    spawn()
    error = error_of(poison)
    assert re.search("MPI rank 1 on .* was killed by SIGKILL", str(error))
    assert error.rank == 1
    assert [job.result(timeout=WAIT_S) for job in good] == [n * n for n in range(100)]
    assert client.describe("work").delayed == 0
    assert poison.describe().failures == 1


def test_arguments_that_are_wrong_die_at_once(client: Client, spawn: Spawn) -> None:
    spawn(mpi=False)
    assert "n is 'x'" in str(error_of(client.submit("work", {"n": "x"}, task="square")))
    assert "submit a dictionary of arguments" in str(error_of(client.submit("work", [1, 2], task="square")))


@pytest.mark.long
def test_jobs_of_tasks_that_the_pool_lacks_are_left_to_others(client: Client, spawn: Spawn) -> None:
    other = client.submit("work", {}, task="nowhere")
    spawn(mpi=False)
    assert square.submit(client, n=3).result(timeout=WAIT_S) == 9
    assert (other.status(), other.describe().attempt) == ("queued", 0)
    assert "nowhere" in str(other.explain())
    other.cancel()


@pytest.mark.long
def test_a_pool_works_on_all_queues_of_its_tasks(client: Client, spawn: Spawn) -> None:
    spawn(queue=(), tasks="two_queues").wait_ready()
    jobs = [task.submit(client) for task in (two_queues.left, two_queues.right) for _ in range(3)]
    assert [job.result(timeout=WAIT_S) for job in jobs] == [job.id for job in jobs]


@pytest.mark.long
def test_jobs_get_what_they_need(client: Client, spawn: Spawn) -> None:
    """There is no GPU here: what counts is which ones the tasks would see."""
    client.create_queue("needing")
    spawn(queue="needing", tasks="needing_tasks", ranks=4, env={"PYTHONPATH": HERE, GPUS: "5,6,7,8", THREADS: "9"})
    assert look.options(gpus=2).submit(client).result(WAIT_S) == ["5,6", "1", {"cores": 1, "gpus": 2}]
    gpu, threads, needs = look.options(cores=None).submit(client).result(WAIT_S)
    assert (gpu in "5678", threads, needs) == (True, "9", {})
    assert compare.submit(client).result(WAIT_S) == ["5", "6"]
    assert compare.options(ranks=4).submit(client).result(WAIT_S) == ["5", "6", "7", "8"]
    too_many = look.options(gpus=5).submit(client)
    assert [reason.code for reason in too_many.explain()] == ["no_room"]


@pytest.mark.long
def test_a_cancelled_job_takes_no_results_of_others_with_it(
    client: Client, spawn: Spawn, tmp_path: Path, eventually: Eventually
) -> None:
    spawn(mpi=False).wait_ready()
    jobs = held.submit_many(client, [{"release": str(tmp_path / "release")}] * 8)
    eventually(lambda: client.describe("work").leased, "a lease")
    jobs[3].cancel()
    (tmp_path / "release").touch()
    with pytest.raises(JobCancelled):
        jobs[3].result(timeout=WAIT_S)
    assert [job.result(timeout=WAIT_S) for job in jobs[:3] + jobs[4:]] == ["released"] * 7


@pytest.mark.long
def test_jobs_that_take_a_while_are_shown_as_running(client: Client, spawn: Spawn, eventually: Eventually) -> None:
    spawn()
    for task in (nap, pair):
        job = task.submit(client, seconds=60)
        eventually(lambda job=job: job.status() == "running", "the job to run")
        job.cancel()


@pytest.mark.long
def test_many_jobs_run_at_once_and_each_can_be_cancelled(client: Client, spawn: Spawn, eventually: Eventually) -> None:
    spawn(tasks="waiting_tasks", ranks=1)
    endless = polls.submit(client)
    jobs = fetch.submit_many(client, [{"seconds": 0.1}] * 100)
    assert max(job.result(timeout=WAIT_S) for job in jobs) > 10
    eventually(lambda: endless.status() == "running", "the job to be shown as running")
    endless.cancel()
    with pytest.raises(JobCancelled):
        endless.result(timeout=WAIT_S)


@pytest.mark.long
def test_a_lease_is_renewed_while_a_job_runs(client: Client, spawn: Spawn) -> None:
    spawn(mpi=False, lease=timedelta(milliseconds=600))
    job = nap.submit(client, seconds=2.0)
    assert job.result(timeout=WAIT_S) == 2.0
    assert job.describe().failures == 0


@pytest.mark.long
def test_a_clean_stop_gives_back_what_has_not_begun(
    client: Client, spawn: Spawn, tmp_path: Path, eventually: Eventually
) -> None:
    pool = spawn(name="mine")
    pool.wait_ready()
    jobs = nap.submit_many(client, [{"seconds": 0.3}] * 200)  # some are left however late the stop comes
    eventually(lambda: client.describe("work").leased, "a lease")
    assert [each.pid for each in pool_status(tmp_path)] == [pool.pid]
    processes = family(pool_status(tmp_path)[0])
    stop_and_count("mine", tmp_path, timeout_s=20)
    eventually(lambda: pool.poll() is not None, "the exit code")  # its last threads may end after the first one
    assert pool.poll() == 0
    assert pool_status(tmp_path) == []
    assert all_gone(processes)
    info = client.describe("work")
    assert info.leased == 0
    assert info.delayed == 0
    statuses = {job.status() for job in jobs}
    assert statuses <= {"done", "queued"}
    assert "queued" in statuses


@pytest.mark.long
@pytest.mark.parametrize("victim", ["supervisor", "launcher", "rank", "worker"])
def test_kill_9_of_any_process_leaves_no_orphan_and_loses_no_job(
    client: Client, spawn: Spawn, victim: str, eventually: Eventually
) -> None:
    pool = spawn(lease="1s")
    pool.wait_ready()
    # Nobody knows which jobs ran in a pool that was killed, so none of them is charged.
    task = nap.options(max_failures=1) if victim == "supervisor" else nap
    jobs = task.submit_many(client, [{"seconds": 0.05}] * 30)
    eventually(lambda: client.describe("work").leased or jobs[0].status() == "done", "a lease")
    state = eventually(lambda: pool.state() if pool.state().processes else None, "the pids")
    before = family(state)
    pid = {
        "supervisor": state.pid,
        "launcher": state.processes["launcher"],
        "rank": state.processes["ranks"][1],
        "worker": state.processes["workers"][1],
    }[victim]
    os.kill(pid, signal.SIGKILL)
    if victim == "supervisor":
        eventually(lambda: all_gone(before), "the whole family to end")
        pool = spawn()
        pool.wait_ready()
        assert not Path(state.folder).exists()
    assert [job.result(timeout=WAIT_S) for job in jobs] == [0.05] * 30
    pool.stop()
    eventually(lambda: all_gone(before), "the whole family to end")


@pytest.mark.long
def test_a_pool_dies_with_the_thread_that_is_bound_to_it(daemon: Any, tmp_path: Path, eventually: Eventually) -> None:
    code = (
        "import sys; from pathlib import Path; from penstock.compute.pool.config import PoolConfig\n"
        "from penstock.compute.pool.pool import spawn_pool\n"
        f"p = spawn_pool(PoolConfig({daemon.endpoint!r}, 'forecast', 'penstock.compute.forecast',"
        f" state_dir=Path({str(tmp_path)!r})), log=Path({str(tmp_path / 'log')!r}))\n"
        "p.wait_ready(); print(p.pid, flush=True); sys.stdin.read()"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        pid = int(owner.stdout.readline())
        processes = family(next(state for state in pool_status(tmp_path) if state.pid == pid))
        owner.kill()
    eventually(lambda: all_gone(processes), "the pool to end")
    assert pool_status(tmp_path) == []


@pytest.mark.long
def test_an_idle_pool_uses_no_cpu_time(spawn: Spawn) -> None:
    """CPU time, not wall time: others on the machine make it no larger. A rank that spins uses 3 s of these 3 s."""
    processes = family(spawn().wait_ready())
    used_s = busy_s(processes)
    time.sleep(3.0)
    assert busy_s(processes) - used_s <= 0.06


def busy_s(processes: list[psutil.Process]) -> float:
    threads = (path for each in processes for path in Path(f"/proc/{each.pid}/task").iterdir())
    return sum(int((path / "schedstat").read_text().split()[0]) for path in threads) / 1e9


@pytest.mark.long_except("config0-cannot be imported")
@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"tasks": "no_such_module"}, "cannot be imported"),
        ({"tasks": "json"}, "has no tasks"),
        ({"queue": "elsewhere"}, "no task for queue 'elsewhere'"),
        ({"tasks": "wide_tasks", "queue": ()}, "needs 9 ranks, the pool has 2"),
        ({"queue": "work=0"}, "NAME=WEIGHT with a number above 0"),
        ({"ranks": 0}, "give a positive integer"),
        ({"lease": "soon"}, "lease is 'soon'"),
        ({"launcher": "no-such-mpiexec"}, "no program 'no-such-mpiexec'"),
    ],
)
def test_a_wrong_configuration_is_refused_before_anything_starts(config: dict[str, Any], expected: str) -> None:
    with pytest.raises(PenstockError) as refusal:
        plan_of(PoolConfig(**({"endpoint": "ipc:///nobody", "queue": "work", "tasks": "sample_tasks"} | config)))
    assert expected in str(refusal.value)


def test_a_pool_serves_the_queues_whose_tasks_it_can_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "mixed_tasks.py").write_text(
        "from penstock import task\n"
        "@task(queue='one')\ndef plain(): ...\n"
        "@task(queue='all', ranks='all')\ndef together(comm): ...\n"
        "@task(queue='three', ranks=3)\ndef wide(comm): ...\n"
    )
    monkeypatch.syspath_prepend(tmp_path)

    def plan(**settings: Any) -> PoolPlan:
        return plan_of(PoolConfig("ipc:///nobody", settings.pop("queue", ()), "mixed_tasks", **settings))

    assert [*plan(mpi=False).tasks] == ["one"]
    narrow = plan(ranks=2)
    assert [*narrow.tasks] == ["one", "all"]
    assert narrow.explain_left_out() == {"wide": "it needs 3 ranks, the pool has 2"}
    assert replace(narrow, config=replace(narrow.config, ranks=3)).explain_left_out() == {"wide": ""}
    with pytest.raises(InvalidArgument, match="'together' of queue 'all': it needs MPI"):
        plan(mpi=False, queue=("one", "all"))
