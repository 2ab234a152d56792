"""A pool on a queue in memory, with real MPI: results, failures, crashes of workers and ranks, and the end of the
pool."""

import os
import re
import signal
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

from penstock.compute.dispatch import collective_jobs
from penstock.compute.pool import supervisor
from penstock.compute.process.process_table import started_ticks
from penstock.protocol.headers import FUNCTION

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
Start = Callable[..., Any]
SQUARES = [("square", {"n": n}) for n in range(300)]


def squares_are_done(outcomes: dict[int, tuple[str, Any]], first: int) -> bool:
    return all(outcomes[first + n] == ("done", n * n) for n in range(len(SQUARES)))


def stack_is_in(error: dict[str, Any], function: str) -> bool:
    """Does the error say where in this function of the sample tasks a process was?"""
    return (
        re.search(rf'Rank \d was here.*(\n  File .*)*sample_tasks.py", line \d+ in {function}', error["traceback"])
        is not None
    )


@pytest.mark.long
def test_jobs_are_spread_over_two_ranks(start: Start) -> None:
    run = start([*SQUARES, *[("where", {"seconds": 0.02})] * 20]).finish()
    assert squares_are_done(run.outcomes, 0)
    assert len({run.outcomes[300 + place][1]["pid"] for place in range(20)}) == 2
    kept = run.state.taken - run.state.returned  # jobs go back if they wait behind one that was held up
    assert (kept, run.state.done, run.state.failed, run.state.restarts) == (320, 320, 0, 0)
    assert run.errors == [""]


@pytest.mark.long
def test_one_rank_is_enough(start: Start) -> None:
    jobs = [("forecast", {"assets": [place % 100]}) for place in range(300)]
    run = start(jobs, ranks=1, queue="forecast", tasks="penstock.compute.forecast").finish()
    assert {how for how, _ in run.outcomes.values()} == {"done"}


def test_a_pool_ends_by_itself_when_it_has_had_no_job_for_its_idle_time(start: Start) -> None:
    run = start([], ranks=1, mpi=False, idle_s=0.05)
    assert run.thread is not None
    run.thread.join(60)
    assert run.errors == [""]
    assert [state.phase for state in run.states][-1] == "stopping"


@pytest.mark.long
def test_worker_processes_run_functions_of_allowed_modules(start: Start) -> None:
    calls = [{"function": f"allowed_module:{name}", "args": [[1, 2]]} for name in ("swap", "system")]
    run = start([(FUNCTION, call) for call in calls], allow=("allowed_module",)).finish()
    assert run.outcomes[0] == ("done", (2, 1))
    assert run.outcomes[1][0] == "rejected"


@pytest.mark.long
def test_worker_processes_run_coroutines_until_their_time_is_over(start: Start) -> None:
    run = start([("later", {"seconds": 0}), ("later", {"seconds": 60}), ("later", {"seconds": 0.01})]).finish()
    assert [run.outcomes[place] for place in (0, 2)] == [("done", "work/0"), ("done", "work/2")]
    assert run.outcomes[1][1]["type"] == "Timeout"


@pytest.mark.long
def test_an_exception_fails_its_job_with_traceback_and_rank(start: Start) -> None:
    run = start([*SQUARES, ("fail", {"message": "not today"})]).finish()
    how, error = run.outcomes[300]
    assert (how, error["type"], error["message"]) == ("failed", "ValueError", "not today")
    assert "raise ValueError(message)\nValueError: not today" in error["traceback"]
    assert "penstock" not in error["traceback"].replace("sample_tasks.py", "").replace(str(Path(__file__).parent), "")
    assert error["rank"] in (0, 1)
    assert squares_are_done(run.outcomes, 0)


@pytest.mark.long
def test_leaving_the_interpreter_fails_its_job_only(start: Start) -> None:
    run = start([("leave", {"status": 3}), *SQUARES]).finish()
    assert run.outcomes[0][0] == "failed"
    assert run.outcomes[0][1]["type"] == "SystemExit"
    assert squares_are_done(run.outcomes, 1)


@pytest.mark.long
def test_what_jobs_print_at_once_comes_out_in_whole_lines(start: Start, capsys: pytest.CaptureFixture[str]) -> None:
    start([("prints", {"count": 200})] * 4).finish()
    lines = [line for line in capsys.readouterr().err.splitlines() if " line " in line]
    assert len(lines) == 4 * 2 * 200
    assert all(re.fullmatch(r"\d+ (prints|complains of) line \d+\.", line) for line in lines)


@pytest.mark.long
def test_the_last_line_that_was_printed_comes_out_without_its_end(
    start: Start, capsys: pytest.CaptureFixture[str]
) -> None:
    start([("prints", {"count": 0, "rest": "no more to say"})]).finish()
    assert "no more to say\n" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize("task", ["long", "long_ones", "long_together"])
def test_a_result_that_no_daemon_takes_fails_its_job_and_no_other(start: Start, task: str) -> None:
    run = start([*SQUARES, (task, {"size": 2**20}), (task, {"size": 9}), *SQUARES]).finish()
    how, error = run.outcomes[300]
    assert (how, error["type"]) == ("rejected", "ResultError")
    assert "has 1048581 bytes, but the broker's limit is 1048576" in error["message"]
    assert run.outcomes[301] == ("done", bytes(9))
    assert squares_are_done(run.outcomes, 0)
    assert squares_are_done(run.outcomes, 302)


@pytest.mark.long
def test_the_beginning_and_the_end_of_a_long_error_are_kept(start: Start) -> None:
    run = start([("shout", {"size": 2**24}), ("square", {"n": 3})]).finish()
    error = run.outcomes[0][1]
    assert error["message"].startswith("aaa")
    assert error["message"].endswith("aaaend")
    assert "bytes left out" in error["message"]
    assert error["traceback"].startswith("Traceback")
    assert len(error["message"]) + len(error["traceback"]) < 2**16
    assert run.outcomes[1] == ("done", 9)


@pytest.mark.long
def test_an_exception_without_a_readable_message_fails_its_job_only(start: Start) -> None:
    run = start([("mute", {}), ("lost_file", {}), ("square", {"n": 3})]).finish()
    how, error = run.outcomes[0]
    assert (how, error["type"]) == ("failed", "Mute")
    assert "is not available: RuntimeError" in error["message"]
    assert "'/no/such/\\udcff'" in run.outcomes[1][1]["message"]
    assert run.outcomes[2] == ("done", 9)


@pytest.mark.long
def test_worker_processes_that_replace_crashed_ones_draw_new_random_numbers(start: Start) -> None:
    run = start([("draw", {"crash": place % 25 == 5}) for place in range(100)]).finish()
    drawn = [value for how, value in run.outcomes.values() if how == "done"]
    assert len(drawn) == 96
    for numbers in zip(*drawn, strict=True):
        assert len(set(numbers)) == 96


@pytest.mark.long
@pytest.mark.parametrize(("how", "expected"), [("exit", "exited with status 3"), ("kill", "was killed by SIGKILL")])
def test_a_job_that_kills_its_process_fails_alone_and_the_world_lives(start: Start, how: str, expected: str) -> None:
    run = start([*SQUARES, ("die", {"how": how}), *SQUARES]).finish()
    assert run.outcomes[300][0] == "failed"
    assert run.outcomes[300][1]["type"] == "WorkerDied"
    assert expected in run.outcomes[300][1]["message"]
    assert squares_are_done(run.outcomes, 0)
    assert squares_are_done(run.outcomes, 301)
    assert run.state.restarts == 1  # of the worker process


@pytest.mark.long
def test_the_error_of_a_job_that_crashes_has_its_python_stack(start: Start) -> None:
    run = start([("die", {"how": "segfault"}), *SQUARES]).finish()
    assert "was killed by SIGSEGV" in run.outcomes[0][1]["message"]
    assert stack_is_in(run.outcomes[0][1], "die")
    assert squares_are_done(run.outcomes, 1)


@pytest.mark.long
def test_a_job_beyond_its_time_limit_is_killed_and_named(start: Start) -> None:
    run = start([("sleep", {"seconds": 60}), *SQUARES, ("sleep", {"seconds": 0.01}, 60.0)]).finish()
    assert run.outcomes[0][0] == "failed"
    assert run.outcomes[0][1]["type"] == "Timeout"
    assert "time limit of 0.3 s" in run.outcomes[0][1]["message"]
    assert stack_is_in(run.outcomes[0][1], "sleep")
    assert run.outcomes[301] == ("done", 0.01)
    assert squares_are_done(run.outcomes, 1)


@pytest.mark.long
def test_wrong_arguments_are_rejected_for_good(start: Start) -> None:
    run = start([("square", {"n": "x"}), ("square", {}), ("nowhere", {}), ("square", {"n": 3})]).finish()
    assert [run.outcomes[place][0] for place in range(4)] == ["rejected", "rejected", "rejected", "done"]
    assert "n is 'x'" in run.outcomes[0][1]["message"]
    assert "nowhere" in run.outcomes[2][1]["message"]


@pytest.mark.long
def test_a_batch_task_may_fail_single_jobs(start: Start) -> None:
    run = start([("halve", {"n": n}) for n in range(200)]).finish()
    assert all(run.outcomes[n] == ("done", n // 2) for n in range(0, 200, 2))
    assert all(run.outcomes[n][1]["message"] == f"{n} is odd" for n in range(1, 200, 2))


@pytest.mark.long
def test_only_the_culprit_of_a_batch_that_raises_fails(start: Start) -> None:
    run = start([("raises", {"n": -1 if n == 77 else n}) for n in range(200)]).finish()
    assert {n for n in range(200) if run.outcomes[n][0] != "done"} == {77}
    assert run.outcomes[77][1]["traceback"].count("Traceback") == 1


@pytest.mark.long
def test_a_batch_that_dies_is_run_one_by_one(start: Start) -> None:
    run = start([("halve", {"n": 2 * n, "die": n == 77}) for n in range(200)]).finish()
    assert {n for n in range(200) if run.outcomes[n][0] != "done"} == {77}
    assert run.outcomes[77][1]["type"] == "WorkerDied"
    assert run.state.restarts == 2  # of a worker process


@pytest.mark.long
def test_a_collective_job_runs_on_all_ranks_and_rank_0_answers(start: Start) -> None:
    run = start([*SQUARES, ("together", {"n": 2}), ("together", {"n": 3}), *SQUARES], ranks=3).finish()
    assert run.outcomes[300] == ("done", [0, 2, 4])
    assert run.outcomes[301] == ("done", [0, 3, 6])
    assert squares_are_done(run.outcomes, 0)
    assert squares_are_done(run.outcomes, 302)


@pytest.mark.long
def test_a_module_of_tasks_may_import_mpi_which_starts_in_workers_too(start: Start) -> None:
    run = start([("largest", {"n": 7}), ("began", {})], tasks="mpi_tasks").finish()
    assert run.outcomes == {0: ("done", 7), 1: ("done", True)}
    assert run.state.restarts == 0


def test_processes_of_a_job_end_with_its_worker_process(start: Start, eventually: Callable[..., Any]) -> None:
    run = start([("starts", {"die": False}), ("starts", {"die": True})], tasks="mpi_tasks", ranks=1).finish()
    assert run.outcomes[1][1]["type"] == "WorkerDied"
    eventually(lambda: started_ticks(run.outcomes[0][1]) is None, "the end of what the first job has started")


@pytest.mark.long
def test_a_collective_job_may_ask_for_some_ranks(start: Start) -> None:
    run = start([("pair", {})] * 5 + SQUARES, ranks=3).finish()
    assert all(run.outcomes[place] == ("done", 2) for place in range(5))
    assert squares_are_done(run.outcomes, 5)


@pytest.mark.long
@pytest.mark.parametrize("rank", [0, 1])
def test_an_exception_in_one_rank_fails_a_collective_job(
    start: Start, rank: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(collective_jobs, "MEMBER_GRACE_S", 30.0)  # the other rank may be late, but it is not stuck
    run = start([("one_raises", {"rank": rank, "stuck": False}), ("together", {"n": 1})]).finish()
    assert run.outcomes[0][0] == "failed"
    assert (run.outcomes[0][1]["type"], run.outcomes[0][1]["rank"]) == ("ValueError", rank)
    assert run.outcomes[1] == ("done", [0, 1])
    assert run.state.restarts == 0


@pytest.mark.long
def test_ranks_that_wait_for_one_that_raised_are_ended_and_the_job_is_named(start: Start) -> None:
    run = start([("one_raises", {"rank": 1, "stuck": True}), ("together", {"n": 1}), *SQUARES]).finish()
    assert run.outcomes[0][0] == "failed"
    assert run.outcomes[0][1]["message"] == "rank 1 does not like this"
    assert re.search(
        r'Rank 0 was here.*\n  File ".*sample_tasks.py", line \d+ in one_raises', run.outcomes[0][1]["traceback"]
    )
    assert run.outcomes[1] == ("done", [0, 1])
    assert squares_are_done(run.outcomes, 2)
    assert run.state.restarts == 1


@pytest.mark.long
@pytest.mark.parametrize(("how", "signal"), [("kill", "SIGKILL"), ("segfault", "SIGSEGV")])
def test_a_collective_job_that_kills_a_rank_fails_with_rank_and_signal_and_no_other_is_charged(
    start: Start, how: str, signal: str
) -> None:
    jobs = [*SQUARES, ("one_dies", {"rank": 2, "how": how}), ("together", {"n": 1}), *SQUARES]
    run = start(jobs, ranks=4).finish()
    outcome, error = run.outcomes[300]
    assert (outcome, error["rank"]) == ("failed", 2)
    assert f"MPI rank 2 on {socket.gethostname()} was killed by {signal}" in error["message"]
    assert stack_is_in(error, "one_dies") == (how == "segfault")
    assert {place for place, (how, _) in run.outcomes.items() if how != "done"} == {300}
    assert run.state.restarts == 1


@pytest.mark.long
@pytest.mark.parametrize(("launcher", "restarts"), [(None, 1), ("{bin}/mpiexec -n 4", 2)], ids=["own", "shared"])
def test_of_several_collective_jobs_only_the_one_that_kills_a_rank_fails(
    start: Start, tmp_path: Path, launcher: str | None, restarts: int
) -> None:
    release = tmp_path / "release"
    jobs = [("pair", {"release": str(release)}), ("pair", {"seconds": 0.1, "die": True}), ("pair", {"seconds": 0.1})]
    run = start(jobs, ranks=4, launcher=launcher)
    run.until(lambda: run.states and run.state.restarts, "the ranks to end while the first job runs")
    release.touch()
    run.finish()
    assert [run.outcomes[place][0] for place in range(3)] == ["done", "failed", "done"]
    assert run.state.restarts == restarts


@pytest.mark.long
def test_jobs_in_worker_processes_go_on_while_the_mpi_ranks_start_anew(start: Start) -> None:
    run = start([("nap", {"seconds": 1.0}), ("pair", {"die": True})], ranks=3).finish()
    assert run.outcomes[0] == ("done", 1.0)
    assert run.source.taken == [0, 1], "the job was not started twice"


@pytest.mark.long
def test_the_log_names_the_jobs_that_ran_when_the_mpi_ranks_ended(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    start([("one_dies", {"rank": 1})]).finish()
    (message,) = [record.getMessage() for record in caplog.records if "have ended" in record.getMessage()]
    assert f"MPI rank 1 on {socket.gethostname()} was killed by SIGKILL" in message
    assert "they were running work/0 (one_dies); `penstock job show work/0` shows" in message


@pytest.mark.long
def test_a_collective_job_beyond_its_time_limit_ends_its_world(start: Start) -> None:
    run = start([("hang", {}), ("together", {"n": 1})]).finish()
    assert run.outcomes[0][0] == "failed"
    assert run.outcomes[0][1]["type"] == "Timeout"
    assert re.search(
        r'Rank 0 was here.*\n  File ".*sample_tasks.py", line \d+ in hang', run.outcomes[0][1]["traceback"]
    )
    assert run.outcomes[1] == ("done", [0, 1])


@pytest.mark.long
@pytest.mark.parametrize("victim", ["launcher", "rank", "worker", "all workers"])
def test_the_pool_goes_on_after_kill_9(start: Start, victim: str) -> None:
    run = start([("nap", {"seconds": 0.02})] * 100, mpi=True)
    run.until(lambda: len(run.outcomes) >= 5, "the first jobs to end")
    world = run.supervisor.processes
    victims = {
        "launcher": [world["launcher"]],
        "rank": world["ranks"][:1],
        "worker": world["workers"][:1],
        "all workers": world["workers"],
    }[victim]
    for pid in victims:
        os.kill(pid, signal.SIGKILL)
    run.until(lambda: run.state.restarts, "the pool to notice it")  # the jobs may end sooner
    run.finish()
    failed = [error for how, error in run.outcomes.values() if how != "done"]
    if "worker" in victim:
        # The pool cannot know that the job is innocent: it is charged with a failure, and tried again.
        assert len(failed) <= len(victims)
        assert all(error["type"] == "WorkerDied" for error in failed)
    else:
        assert failed == []
        assert run.state.restarts == 1
    pids = (world["launcher"], *world["ranks"], *world["workers"])
    wait_until(lambda: all(started_ticks(pid) is None for pid in pids), "the end of all processes")


@pytest.mark.long
def test_a_pool_grows_and_shrinks_while_it_works(start: Start, tmp_path: Path) -> None:
    began, release = tmp_path / "began", tmp_path / "release"
    first, jobs = ("held", {"began": str(began), "release": str(release)}), [("nap", {"seconds": 0.3})] * 6
    run = start([first, *jobs[1:], ("together", {"n": 1}), *jobs], ranks=1)
    run.until(began.exists, "the first job to begin")
    run.supervisor.scale(3)
    run.until(lambda: len(run.supervisor.processes["workers"]) == 3, "three worker processes")
    release.touch()
    run.until(lambda: 6 in run.outcomes, "the collective job")
    assert run.outcomes[6] == ("done", [0, 1, 2])
    run.supervisor.scale(2)
    run.until(lambda: len(run.supervisor.processes["workers"]) == 2, "two worker processes")
    run.finish()
    assert {how for how, _ in run.outcomes.values()} == {"done"}
    assert (run.state.failed, run.state.restarts, run.state.ranks) == (0, 0, 2)


@pytest.mark.long
def test_a_stop_finishes_what_runs_and_gives_back_the_rest(start: Start) -> None:
    run = start([("nap", {"seconds": 0.5})] * 20)
    run.until(lambda: run.source.taken, "the first lease")
    world = run.until(lambda: run.supervisor.processes, "a world")
    run.stop()
    ended, returned = set(run.outcomes), set(run.source.released)
    assert ended | returned == set(run.source.taken)
    assert not ended & returned
    assert all(how == "done" for how, _ in run.outcomes.values())
    assert run.errors == [""]
    assert all(started_ticks(pid) is None for pid in (world["launcher"], *world["ranks"], *world["workers"]))


@pytest.mark.long
def test_a_stop_waits_no_longer_than_its_grace(start: Start) -> None:
    run = start([("nap", {"seconds": 60})] * 2, grace_s=0.1)
    run.until(lambda: len(run.source.taken) == 2, "both leases")
    run.stop()
    assert run.outcomes == {}
    assert sorted(run.source.released) == [0, 1]


@pytest.mark.long
def test_what_fails_after_a_stop_goes_back(start: Start, tmp_path: Path) -> None:
    began, release = tmp_path / "began", tmp_path / "release"
    run = start([("held", {"began": str(began), "release": str(release), "fails": True})], grace_s=600)
    run.until(began.exists, "a running job")
    run.supervisor.stop()
    run.until(lambda: run.state.phase == "stopping", "the pool to know it")
    release.touch()
    run.until(lambda: run.errors, "the pool to end")
    assert (run.outcomes, run.source.released, run.counters.returned) == ({}, [0], 1)


@pytest.mark.long
def test_a_job_finds_its_process_as_the_first_one_did(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    run = start([("surroundings", {}), ("disturbs", {}), ("surroundings", {}), ("nap", {"seconds": 1.2})], ranks=1)
    run.finish()
    assert run.state.restarts == 0
    before, after = (run.outcomes[offset][1] for offset in (0, 2))
    assert before[3].pop("PENSTOCK_OF_MODULE") is None
    assert after[3].pop("PENSTOCK_OF_MODULE") == "kept", "the module is not imported again"
    assert after == before


def test_the_child_of_a_task_that_forks_ends_where_the_task_ends(start: Start) -> None:
    run = start([("forks", {"how": how}) for how in ("return", "exit", "raise")], ranks=1)
    run.finish()
    assert run.outcomes == {0: ("done", 0), 1: ("done", 3), 2: ("done", 1)}
    assert run.state.restarts == 0


def test_a_worker_process_goes_on_after_signals_of_a_batch_system_and_what_it_has_started_ends(start: Start) -> None:
    run = start([("nap", {"seconds": 0.5}), ("ends_its_child", {})], ranks=1)
    run.until(lambda: run.source.taken, "the first lease")
    for pid in run.supervisor.processes["workers"]:
        for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM):
            os.kill(pid, number)
    run.finish()
    assert run.outcomes == {0: ("done", 0.5), 1: ("done", -signal.SIGTERM)}
    assert run.state.restarts == 0


@pytest.mark.long
def test_tasks_that_only_the_mpi_ranks_cannot_import_end_the_pool_with_their_last_output(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "lonely_tasks.py").write_text(
        "import os\nfrom penstock.compute.tasks.task import task\n"
        "if 'ONLY_RANKS' in os.environ: raise RuntimeError('not among MPI ranks')\n"
        "@task(queue='work', ranks='all')\ndef f(comm) -> int: return 1\n"
    )
    monkeypatch.syspath_prepend(str(tmp_path))
    run = start([], tasks="lonely_tasks", launcher="env ONLY_RANKS=1 {bin}/mpiexec -n {ranks}")
    run.until(lambda: run.errors, "the pool to give up")
    assert "the MPI ranks died 3 times during startup: MPI rank " in run.errors[0]
    assert "not among MPI ranks" in run.errors[0]


@pytest.mark.long
def test_tasks_that_only_the_ranks_cannot_import_are_given_up_with_the_reason(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "picky_tasks.py").write_text(
        "import os\nfrom penstock.compute.tasks.task import task\n"
        "if 'PENSTOCK_POOL' in os.environ: raise RuntimeError('not among ranks')\n"
        "@task(queue='work')\ndef f(n: int) -> int: return n\n"
    )
    monkeypatch.syspath_prepend(str(tmp_path))
    run = start([], tasks="picky_tasks")
    run.until(lambda: run.errors, "the pool to give up")
    assert "not among ranks" in run.errors[0]


def test_a_pool_that_cannot_start_says_why_in_one_line(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_arguments: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(supervisor, "start_worker", fail)
    run = start([("square", {"n": 3})])
    run.until(lambda: run.errors, "the pool to end")
    (error,) = run.errors
    assert re.fullmatch(
        r"it cannot start: RuntimeError: can't start new thread \(.*test_supervisor\.py, line \d+\)", error
    )
