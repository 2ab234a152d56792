"""MPI batch tasks on real MPI ranks."""

import os
import signal
import subprocess
import time
from collections import Counter
from pathlib import Path
from typing import Any

import psutil
import pytest
from kit.examples import write_recipe
from kit.waiting import wait_until

from penstock.cli.local.processes import PENSTOCK
from penstock.common.errors import JobFailed
from penstock.compute.forecast import forecast

pytestmark = [pytest.mark.mpi, pytest.mark.slow]

TASKS = "mpi_batch_tasks"


def numbered(task: str, count: int, special: dict[int, dict[str, Any]] | None = None, *limit: float) -> list[Any]:
    return [(task, {"n": n, **(special or {}).get(n, {})}, *limit) for n in range(count)]


def failed(run: Any) -> dict[int, Any]:
    """Check that every job that is done has its own result, and return the errors of the others."""
    for number, (how, value) in run.outcomes.items():
        assert how != "done" or value["n"] == value["offset"] == number
    return {number: value for number, (how, value) in run.outcomes.items() if how != "done"}


@pytest.mark.quick
def test_jobs_are_computed_by_the_mpi_processes_and_each_keeps_its_own_outcome(start: Any) -> None:
    special = {7: {"how": "return"}, 1500: {"how": "unsendable"}, 1999: {"how": "log"}, 1000: {"how": "log"}}
    jobs = numbered("together", 2000, special)
    jobs[900] = ("together", ["no", "dictionary"])
    run = start(jobs, tasks=TASKS).finish()
    errors = failed(run)
    assert {n: error["type"] for n, error in errors.items()} == {
        7: "ValueError", 900: "InvalidArgument", 1500: "ResultError",
    }  # fmt: skip
    assert run.outcomes[900][0] == "rejected"
    results = [value for how, value in run.outcomes.values() if how == "done"]
    ranks = next(state.processes["ranks"] for state in run.states if state.phase == "ready")
    assert {(each["rank"], each["pid"]) for each in results} == {*enumerate(ranks)}
    assert min(Counter(each["rank"] for each in results).values()) > 900
    assert max(sum(each["shares"]) for each in results) > 20, "batches grow"
    lines = {n: [line for report in reports for line in report.lines] for n, reports in run.source.reports.items()}
    assert {n: each for n, each in lines.items() if each} == {1000: ["line of 1000"], 1999: ["line of 1999"]}
    assert run.state.restarts == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("task", "how", "kind", "words"),
    [
        ("alone", "raise", "ValueError", "poison 3210"),
        ("together", "raise", "ValueError", "poison 3210"),
        ("alone", "crash", "WorkerDied", "SIGSEGV"),
    ],
)
def test_a_poison_job_among_5000_is_the_only_one_that_fails(
    start: Any, task: str, how: str, kind: str, words: str
) -> None:
    run = start(numbered(task, 5000, {3210: {"how": how}}), tasks=TASKS)
    wait_until(lambda: len(run.outcomes) == 5000, "all jobs", 240)
    ((number, error),) = failed(run.stop()).items()
    assert (number, error["type"], error["rank"] is None) == (3210, kind, False)
    assert words in error["message"]
    assert run.errors == [""]


@pytest.mark.long
def test_the_culprit_is_found_among_batches_that_ran_side_by_side(start: Any) -> None:
    run = start(numbered("pairs", 4, {3: {"how": "crash"}}), tasks=TASKS, ranks=4).finish()
    assert [(n, error["type"]) for n, error in failed(run).items()] == [(3, "WorkerDied")]


@pytest.mark.long
def test_a_job_that_hangs_past_the_time_limit_is_the_only_one_that_fails(start: Any) -> None:
    run = start(numbered("alone", 4, {3: {"how": "hang"}}, 2.0), tasks=TASKS).finish()
    ((number, error),) = failed(run).items()
    assert (number, error["type"]) == (3, "Timeout")
    assert "in run" in error["traceback"]
    assert "Rank 1" not in error["traceback"], "it had no job and had finished"


@pytest.mark.long
def test_no_job_is_charged_for_a_rank_that_is_killed_in_the_middle_of_a_batch(start: Any, tmp_path: Path) -> None:
    held = {"gate": str(tmp_path / "gate"), "mark": str(tmp_path / "pid")}
    run = start(numbered("together", 1000, {1: held}), tasks=TASKS)
    (mark,) = wait_until(lambda: [*tmp_path.glob("pid-*")], "the job to begin")
    os.kill(int(mark.name.removeprefix("pid-")), signal.SIGKILL)
    (tmp_path / "gate").touch()
    assert failed(run.finish()) == {}
    assert run.state.restarts == 1


@pytest.mark.long
def test_every_rank_is_called_even_if_there_are_fewer_jobs_than_ranks(start: Any) -> None:
    run = start(numbered("together", 3), tasks=TASKS, ranks=5).finish()
    assert failed(run) == {}
    assert [(run.outcomes[n][1]["rank"], run.outcomes[n][1]["shares"]) for n in range(3)] == [
        (rank, [1, 1, 1, 0, 0]) for rank in range(3)
    ]


@pytest.mark.long
def test_a_task_that_cannot_handle_an_empty_share_is_told_so(start: Any) -> None:
    how, error = start(numbered("not_empty", 1), tasks=TASKS).finish().outcomes[0]
    assert (how, error["type"], error["rank"]) == ("failed", "ValueError", 1)
    assert "this rank had no jobs" in error["message"]


@pytest.mark.long
def test_results_of_very_different_sizes_arrive_whole(start: Any) -> None:
    sizes = [(0, 1, 1_000_000, 300, 0, 70_000, 999_999)[n % 7] for n in range(150)] + [2_000_000]
    run = start(numbered("alone", 151, {n: {"size": size} for n, size in enumerate(sizes)}), tasks=TASKS, ranks=3)
    assert [(n, error["type"]) for n, error in failed(run.finish()).items()] == [(150, "ResultError")]
    assert all(run.outcomes[n][1]["data"] == bytes([n]) * sizes[n] for n in range(150))


@pytest.mark.long
def test_32_ranks_share_the_jobs(start: Any) -> None:
    run = start(numbered("alone", 3200, {1000: {"how": "return"}}), tasks=TASKS, ranks=32)
    wait_until(lambda: len(run.outcomes) == 3200, "all jobs", 240)
    assert [*failed(run.stop())] == [1000]
    assert {value["rank"] for how, value in run.outcomes.values() if how == "done"} == {*range(32)}


@pytest.mark.long
def test_ranks_use_no_processor_time_while_they_are_idle_or_wait_for_another_rank(start: Any, tmp_path: Path) -> None:
    held = {"gate": str(tmp_path / "gate"), "mark": str(tmp_path / "pid")}
    run = start(numbered("alone", 1, {0: held}), tasks=TASKS)
    wait_until(lambda: [*tmp_path.glob("pid-*")], "the job to begin")
    rank = psutil.Process(run.state.processes["ranks"][1])

    def used_s() -> float:
        before = sum(rank.cpu_times()[:2])
        time.sleep(1.0)  # the measurement itself
        return sum(rank.cpu_times()[:2]) - before

    assert used_s() < 0.15
    (tmp_path / "gate").touch()
    run.until(lambda: run.outcomes, "the job")
    assert used_s() < 0.05


@pytest.mark.long
@pytest.mark.parametrize("task", ["alone", "together"])
def test_a_cancelled_job_that_hangs_is_ended_and_its_neighbour_is_done(start: Any, task: str, tmp_path: Path) -> None:
    hangs = {"how": "hang", "mark": str(tmp_path / "pid")}
    run = start(numbered(task, 2, {0: hangs}), tasks=TASKS, cancel_grace_s=0.1)
    wait_until(lambda: [*tmp_path.glob("pid-*")], "the job to begin")
    run.source.cancel(0)
    run.until(lambda: run.outcomes and run.counters.cancelled, "both jobs")
    assert ([*run.outcomes], failed(run)) == ([1], {})
    assert len([*tmp_path.glob("pid-*")]) == 1, "the cancelled job has not begun again"


@pytest.mark.long
def test_a_cancelled_job_does_not_end_a_neighbour_that_still_works(start: Any, tmp_path: Path) -> None:
    held = {"gate": str(tmp_path / "gate"), "mark": str(tmp_path / "pid")}
    run = start(numbered("together", 2, {0: held, 1: held}), tasks=TASKS, cancel_grace_s=0.0)
    wait_until(lambda: len([*tmp_path.glob("pid-*")]) == 2, "both jobs to begin")
    run.source.cancel(0)
    (call,) = run.supervisor._dispatcher.mpi
    first_s = wait_until(lambda: call.probed_s, "a probe")
    wait_until(lambda: call.probed_s > first_s + 0.9, "two more probes")
    (tmp_path / "gate").touch()
    run.until(lambda: run.outcomes, "the other job")
    assert (failed(run.stop()), run.state.restarts) == ({}, 0)


@pytest.mark.long
def test_a_rank_that_returns_early_never_makes_a_later_result_wrong(spawn: Any, client: Any) -> None:
    client.create_queue("work", exist_ok=True)
    spawn(tasks=TASKS)
    for how in ("bcast", "send", "allreduce"):  # the other rank would wait in the last one forever
        alone = client.submit("work", {"n": -1, "how": how}, task="returns_early", max_failures=1)
        if how == "send":
            assert alone.result(60) == -1
        else:
            with pytest.raises(JobFailed, match="rank 1 returned after 0 collective calls"):
                alone.result(60)
        pair = client.submit_many("work", [{"n": n, "how": how} for n in (1, 2)], task="returns_early")
        assert pair.results(60) == [1, 1]


@pytest.mark.long
def test_a_batch_that_outlasts_the_grace_of_a_stop_goes_back_without_a_failure(start: Any, tmp_path: Path) -> None:
    run = start(numbered("alone", 2, {1: {"how": "hang", "mark": str(tmp_path / "pid")}}), tasks=TASKS, grace_s=0.1)
    wait_until(lambda: [*tmp_path.glob("pid-*")], "the job to begin")
    assert (run.stop().errors, run.outcomes, run.source.released) == ([""], {}, [0, 1])


@pytest.mark.long
def test_an_interrupted_call_gives_its_jobs_back_without_a_failure(start: Any, tmp_path: Path) -> None:
    run = start(numbered("alone", 2, {1: {"how": "interrupt", "once": str(tmp_path / "once")}}), tasks=TASKS).finish()
    assert (failed(run), run.source.released) == ({}, [0, 1])


@pytest.mark.long
def test_jobs_behind_a_long_batch_go_back_to_the_queue(start: Any, tmp_path: Path) -> None:
    run = start(numbered("alone", 30_000, {10_000: {"gate": str(tmp_path / "gate")}}), tasks=TASKS)

    def holds_only_the_long_batch() -> bool:
        dispatcher = run.supervisor._dispatcher
        calls = [*dispatcher.mpi._calls.values()]
        return len(calls) == 1 and calls[0].is_long and dispatcher.held_jobs == calls[0].assignment.size

    # Now and then the batch is all that the pool has leased, so nothing has to be given back.
    run.until(lambda: run.outcomes and holds_only_the_long_batch(), "the other jobs to be given back")
    (tmp_path / "gate").touch()
    assert failed(run.finish()) == {}


@pytest.mark.long
@pytest.mark.parametrize("task", ["announce_job", "announce_batch"])
def test_a_message_that_a_failed_call_has_left_never_reaches_the_next_call(spawn: Any, client: Any, task: str) -> None:
    client.create_queue("work", exist_ok=True)
    spawn(tasks=TASKS)
    for n in range(3):
        with pytest.raises(JobFailed, match="before the broadcast"):
            client.call("work", {"n": -1, "fail": True}, task=task, max_failures=1, timeout=60)
        assert client.call("work", {"n": n, "fail": False}, task=task, timeout=60) == n


@pytest.mark.long
def test_exceptions_that_leave_nothing_behind_start_no_new_processes(start: Any) -> None:
    run = start(numbered("alone", 80, {n: {"how": "raise"} for n in range(2, 60)}), tasks=TASKS).finish()
    assert sorted(failed(run)) == [*range(2, 60)]
    assert len({value["pid"] for how, value in run.outcomes.values() if how == "done"}) == 2
    assert run.errors == [""]


@pytest.mark.long
@pytest.mark.parametrize("launcher", [None, "{bin}/mpiexec -n 4"], ids=["own worlds", "shared world"])
def test_batches_run_on_some_of_the_ranks(start: Any, launcher: str | None) -> None:
    run = start(numbered("pairs", 500, {250: {"how": "raise"}}), tasks=TASKS, ranks=4, launcher=launcher).finish()
    assert [*failed(run)] == [250]


@pytest.mark.long
def test_plain_jobs_and_batches_share_a_pool(start: Any) -> None:
    jobs = [("plain" if n % 50 < 5 else "alone", {"n": n}) for n in range(3000)]
    run = start(jobs, tasks=TASKS).finish()
    assert [value if n % 50 < 5 else value["n"] for n, (_, value) in sorted(run.outcomes.items())] == [*range(3000)]


@pytest.mark.long
@pytest.mark.parametrize("mpi", [True, False])
def test_forecasts_run_with_and_without_mpi(start: Any, mpi: bool) -> None:
    jobs = [{"assets": [n]} for n in range(100)]
    tasks = "penstock.compute.forecast"
    every = [("forecast", job) for job in jobs]
    run = start(every, queue="forecast", tasks=tasks, mpi=mpi).finish()
    assert [run.outcomes[n] for n in range(100)] == [("done", result) for result in forecast(jobs)]
    assert any(state.processes.get("launcher") for state in run.states) == mpi


@pytest.mark.long
def test_the_examples_of_the_manual_work(client: Any, daemon: Any, tmp_path: Path) -> None:
    """`tests/manual` follows the recipes, but gives the task `look_up` only one job."""
    write_recipe("lookup.py", tmp_path)
    environment = os.environ | {"PENSTOCK_ENDPOINT": daemon.endpoint}
    command = [*PENSTOCK, "pool", "start", "--tasks=lookup", "--ranks=3", f"--state-dir={tmp_path}"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment) as pool:
        try:
            client.create_queue("lookup", exist_ok=True)
            assert client.submit_many("lookup", [{"key": key} for key in range(500)]).results(60) == [
                key / 2 for key in range(500)
            ]
            assert client.call("lookup", {"key": 7}, timeout=60) == 3.5
        finally:
            pool.terminate()


@pytest.mark.long
def test_the_daemon_knows_the_share_of_each_rank(spawn: Any, client: Any, tmp_path: Path) -> None:
    """`penstock top` and the console show what `client.pools()` returns."""
    client.create_queue("work", exist_ok=True)
    jobs = client.submit_many("work", [{"n": n, "gate": str(tmp_path / "gate")} for n in range(2)], task="alone")
    pool = spawn(tasks=TASKS)

    def shown() -> list[tuple[int, int, str]]:
        pools = [each for each in client.pools() if each.pid == pool.pid]
        return [(worker.jobs, worker.offset, worker.task) for each in pools for worker in each.workers]

    wait_until(lambda: shown() == [(1, job.offset, "alone") for job in jobs], "both shares")
    wait_until(lambda: jobs.statuses() == {"running": 2}, "both jobs")
    (tmp_path / "gate").touch()
    assert [result["rank"] for result in jobs.results(60)] == [0, 1]
