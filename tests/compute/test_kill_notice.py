"""A task is told before it is killed."""

import math
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

import pytest
import told_tasks
from dispatcher_stage import ERROR, Stage
from kit.waiting import wait_until

import penstock
from penstock.compute.pool.config import PoolConfig, ending_of
from penstock.compute.process.process_table import find_family
from penstock.compute.protocol.frames import Fault
from penstock.compute.tasks.ending import NEVER, Ending
from penstock.protocol.headers import COMMAND

pytestmark = pytest.mark.slow

slow, mpi = pytest.mark.slow, pytest.mark.mpi
TOLD = {"tasks": "told_tasks"}
KINDS = ["plain", "swallows", "stubborn", "prints", "batch", "coroutine", "blocking", "concurrent", "thread"]
CLEANED = {"began0", "cleaned0"}
BOTH_CLEANED = CLEANED | {"began1", "cleaned1"}


def notes(directory):
    return {each.name for each in directory.iterdir()}


def kinds(*in_ci):
    return [pytest.param(each, marks=slow if each in in_ci else pytest.mark.long) for each in KINDS]


@pytest.mark.long_except("plain")
@pytest.mark.parametrize("task", kinds("plain", "swallows", "batch", "blocking"))
def test_a_task_cleans_up_at_its_time_limit_and_still_fails(start, tmp_path, task):
    run = start([(task, {"at": str(tmp_path)}, 0.7)], ranks=1, **TOLD).finish()
    how, error = run.outcomes[0]
    assert (how, error["type"], notes(tmp_path)) == ("failed", "Timeout", CLEANED)
    assert task == "coroutine" or task == "prints" or f"in {task}" in error["traceback"]


@pytest.mark.long_except("grace-coroutine")
@pytest.mark.parametrize("task", kinds("coroutine", "thread"))
@pytest.mark.parametrize("why", ["grace", "second signal", "cancelled"])
def test_a_task_cleans_up_before_a_kill_that_is_no_failure(start, tmp_path, task, why):
    run = start([(task, {"at": str(tmp_path)})], ranks=1, grace_s=0 if why == "grace" else 60, cancel_grace_s=0, **TOLD)
    run.until(lambda: notes(tmp_path), "the job to start")
    if why == "cancelled":
        run.source.cancel(0)
        run.until(lambda: run.counters.cancelled, "the kill")
    elif why == "second signal":
        run.supervisor.stop()
    run.stop()
    assert (notes(tmp_path), run.outcomes, run.errors) == (CLEANED, {}, [""])
    assert run.source.released == ([] if why == "cancelled" else [0])


@pytest.mark.long
@slow
def test_the_neighbour_of_a_stuck_thread_cleans_up_and_runs_again(start, tmp_path):
    at = {"at": str(tmp_path)}
    run = start([("concurrent", at | {"name": 1}), ("thread", at, 0.7)], ranks=1, **TOLD).finish()
    assert (run.outcomes[0], run.outcomes[1][1]["type"], notes(tmp_path)) == (("done", None), "Timeout", BOTH_CLEANED)


@pytest.mark.long
@slow
def test_a_job_that_has_just_returned_keeps_its_result_and_the_next_job_is_left_alone(start):
    run = start([("just_in_time", {}, 1.5), ("gets_a_late_signal", {})], ranks=1, **TOLD).finish()
    assert run.outcomes[0][0] == "done"
    assert (run.outcomes[1], run.state.restarts) == (run.outcomes[0], 0)


@pytest.mark.long_except("0.7")
@slow
@pytest.mark.parametrize("limit_s", [0.7, None])
def test_a_command_gets_sigterm_and_a_clean_exit_is_no_result(start, tmp_path, limit_s):
    script = "trap 'touch cleaned0; exit 0' TERM; touch began0; sleep 60 & wait"
    job = COMMAND, {"command": ["sh", "-c", script], "cwd": str(tmp_path)}, limit_s
    run = start([job], ranks=1, allow_commands=True, grace_s=0, **TOLD)
    run.until(lambda: run.outcomes if limit_s else notes(tmp_path), "the command")
    assert [how for how, _ in run.stop().outcomes.values()] == (["failed"] if limit_s else [])
    assert notes(tmp_path) == CLEANED


@pytest.mark.long
@slow
def test_a_command_may_finish_in_the_grace_period(start, tmp_path):
    job = COMMAND, {"command": ["sh", "-c", "touch began0; sleep 0.7"], "cwd": str(tmp_path)}
    run = start([job], ranks=1, allow_commands=True, **TOLD)
    run.until(lambda: notes(tmp_path), "the command")
    assert run.stop().outcomes[0][0] == "done"


@pytest.mark.long
@slow
@mpi
@pytest.mark.parametrize(("task", "hosts"), [("collective", "localhost"), ("shares", "")])
@pytest.mark.parametrize("limit_s", [1.0, None])
def test_all_ranks_clean_up(start, tmp_path, task, hosts, limit_s):
    run = start([(task, {"at": str(tmp_path)}, limit_s)], hosts=hosts, grace_s=0, **TOLD)
    run.until(lambda: run.outcomes if limit_s else len(notes(tmp_path)) == 2, "the job")
    errors = [(error["type"], error["traceback"].count("in hang")) for _, error in run.stop().outcomes.values()]
    assert (errors, notes(tmp_path)) == ([("Timeout", 2)] if limit_s else [], BOTH_CLEANED)


@pytest.mark.long
@slow
@mpi
def test_the_other_ranks_of_a_failed_job_clean_up(start, tmp_path):
    run = start([("one_raises", {"at": str(tmp_path)})], **TOLD).finish()
    assert (run.outcomes[0][1]["type"], notes(tmp_path)) == ("KeyError", CLEANED)


@pytest.mark.long
@slow
@mpi
def test_ranks_with_watchers_learn_of_a_stop(start, tmp_path):
    run = start([("ends_together", {"at": str(tmp_path)})], hosts="localhost", grace_s=100, **TOLD)
    run.until(lambda: len(notes(tmp_path)) == 2, "the job to start")
    assert run.stop().outcomes[0] == ("done", [pytest.approx(90, abs=15)] * 2)


@pytest.mark.long
@slow
@mpi
def test_a_stopping_pool_does_not_release_a_job_that_has_returned(start, tmp_path):
    run = start([("unsendable_at_the_end", {"at": str(tmp_path)})], **TOLD)
    run.until(lambda: len(notes(tmp_path)) == 2, "the job to start")
    how, error = run.stop().outcomes[0]
    assert (how, error["type"], run.source.released) == ("rejected", "ResultError", [])


@pytest.mark.long
@slow
def test_a_task_saves_after_sigterm_and_no_interruption_is_counted(client, spawn, tmp_path):
    client.create_queue("told")
    job = told_tasks.saves.submit(client, at=str(tmp_path))
    pool = spawn(queue="told", ranks=1, **TOLD)
    wait_until(lambda: [*tmp_path.glob("began*")], "the job to start")
    pool.stop()
    details = job.describe()
    assert (details.status, details.failures, 0 < job.saved() <= 10) == ("queued", 0, True)
    assert "interrupted" not in [step.what for step in details.history]


def test_an_estimated_end_that_is_invalid_or_over_is_ignored():
    config = PoolConfig("", "work", "", is_private=True)
    found = [ending_of(config, {"PENSTOCK_ENDS": each}, 1.9e9, 0) for each in ("1900000100", "1800000000", "soon", "")]
    assert found == [Ending(40, 100, 160), NEVER, NEVER, NEVER]
    assert [found[0].is_near(now_s) for now_s in (39, 41, 101, 161)] == [False, True, True, False]


def test_a_job_that_saves_for_an_estimated_end_waits_for_that_end(tmp_path):
    end_s = time.monotonic() + 1000
    stage = Stage(tmp_path, ending=Ending(0, end_s, end_s))
    stage.end(0, 1, faults=[Fault(0, ERROR, interrupted=True)])
    assert (stage.source.delays_s, stage.source.interrupted) == ({0: pytest.approx(1000, abs=60)}, {})
    assert stage.source.limits[1] == math.inf


@pytest.mark.long
@slow
def test_a_private_pool_sets_ending_and_keeps_taking_calls(monkeypatch):
    monkeypatch.setenv("PENSTOCK_ENDS", str(int(time.time()) + 55))
    with penstock.Executor.local(max_workers=1) as executor:
        for _ in range(2):
            assert executor.submit(eval, "__import__('penstock').current_job().ending", {}).result(30) is True


STUDY = """
import time
from pathlib import Path
import penstock

def work():
    job = penstock.current_job()
    if job.saved:
        return job.saved
    try:
        Path("began0").touch()
        while not job.ending:
            time.sleep(0.01)
        time.sleep(0.2)  # By now, a broker that obeys SIGTERM would have gone.
        job.save("saved at the end")
        time.sleep(60)
    finally:
        Path("cleaned0").touch()

with penstock.Executor.local("study", max_workers=1) as executor:
    print(executor.submit(work).result())
"""


@pytest.mark.long
@slow
@pytest.mark.parametrize("whom", [find_family, lambda pid: [pid]], ids=["all processes", "the program"])
def test_the_call_of_a_study_saves_and_cleans_up_after_sigterm(tmp_path, whom):
    (tmp_path / "script.py").write_text(STUDY)
    command = [sys.executable, "script.py"]
    with subprocess.Popen(command, cwd=tmp_path) as program:
        try:
            wait_until((tmp_path / "began0").exists, "the call to start")
        finally:
            for pid in whom(program.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60) == "saved at the end\n"
    assert notes(tmp_path) >= CLEANED


@pytest.mark.long
@slow
@pytest.mark.parametrize(("limit_s", "how"), [(0.5, "failed"), (1.6, "done")], ids=["limit first", "kill first"])
def test_a_coroutine_is_cancelled_once_by_its_limit_and_a_stuck_thread(start, tmp_path, limit_s, how):
    at = {"at": str(tmp_path)}
    run = start([("thread", at, 0.5), ("cleans_slowly", at, limit_s)], ranks=1, **TOLD).finish()
    assert (run.outcomes[0][1]["type"], run.outcomes[1][0], notes(tmp_path)) == ("Timeout", how, BOTH_CLEANED)


@pytest.mark.long
@slow
def test_a_thread_saves_at_its_time_limit(client, spawn):
    client.create_queue("threads")
    spawn(queue="threads", ranks=1, **TOLD)
    # The first save of a process imports the client, which can outlast the time limit on a busy machine.
    told_tasks.thread_saves.options(time_limit=60).submit(client, only_connects=True).result(60)
    job = told_tasks.thread_saves.submit(client)
    wait_until(lambda: job.status() == "dead", "the time limit")
    assert "has saved" in job.describe().lines
