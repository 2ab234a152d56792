"""A pool on a queue in memory that runs many jobs at once in each worker process."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

pytestmark = pytest.mark.slow
Start = Callable[..., Any]
LIMIT_S = 60.0  # of jobs that are to end well: a busy machine may hold them up for longer than their task allows
FETCHES = [("fetch", {"seconds": 0.1}, LIMIT_S)] * 200


@pytest.fixture
def begin(start: Start) -> Start:
    return partial(start, tasks="waiting_tasks")


@pytest.mark.long
def test_each_process_runs_as_many_coroutines_as_the_task_allows(begin: Start) -> None:
    run = begin(FETCHES).finish()
    assert {how for how, _ in run.outcomes.values()} == {"done"}
    assert max(count for _, count in run.outcomes.values()) == 50
    assert (run.state.taken - run.state.returned, run.state.done, run.errors) == (200, 200, [""])


@pytest.mark.long
def test_plain_functions_run_in_threads_and_each_knows_its_job(begin: Start) -> None:
    run = begin([("meet", {})] * 16).finish()
    assert run.outcomes == {number: ("done", f"work/{number}") for number in range(16)}


def test_the_state_of_the_pool_has_one_line_for_all_jobs_of_a_rank(begin: Start) -> None:
    run = begin([("polls", {})] * 30, ranks=1)
    (call,) = run.until(
        lambda: run.states and [call for call in run.state.running if (call["jobs"], call["text"]) == (30, "polls")],
        "the state of all jobs",
    )
    assert (call["offset"], call["task"], call["progress"]) == (0, "polls", 0.5)


@pytest.mark.long
def test_ordinary_jobs_take_their_turn_between_them(begin: Start) -> None:
    jobs = [*FETCHES[:60], ("add", {"a": 1, "b": 2}), *FETCHES[:60], ("add", {"a": 3, "b": 4})]
    run = begin(jobs, ranks=1).finish()
    assert {how for how, _ in run.outcomes.values()} == {"done"}
    assert [run.outcomes[place][1] for place in (60, 121)] == [3, 7]


@pytest.mark.long
def test_wrong_arguments_and_exceptions_concern_one_job(begin: Start) -> None:
    run = begin([("fetch", {"second": 1}), ("fetch", {"seconds": "1"}), *FETCHES[:20]]).finish()
    assert [run.outcomes[place][0] for place in range(2)] == ["rejected"] * 2
    assert {run.outcomes[place][0] for place in range(2, 22)} == {"done"}


def test_a_coroutine_beyond_its_time_limit_fails_alone_with_the_place_where_it_was(begin: Start) -> None:
    run = begin([*FETCHES[:20], ("fetch", {"seconds": 60}), *FETCHES[:20]], ranks=1)
    pids = run.until(lambda: run.supervisor.processes["workers"], "a process")
    run.until(lambda: len(run.outcomes) == 41, "all jobs to end")
    assert run.supervisor.processes["workers"] == pids
    how, error = run.outcomes.pop(20)
    assert (how, error["type"]) == ("failed", "Timeout")
    assert "time limit of 1 s" in error["message"]
    assert stack_is_in(error, "fetch")
    assert {how for how, _ in run.outcomes.values()} == {"done"}


@pytest.mark.long
def test_a_thread_beyond_its_time_limit_costs_its_process_but_no_other_job(begin: Start) -> None:
    run = begin([("hang", {"seconds": 60}), *[("hang", {"seconds": 0.2}, LIMIT_S)] * 30], ranks=1).finish()
    how, error = run.outcomes.pop(0)
    assert (how, error["type"]) == ("failed", "Timeout")
    assert stack_is_in(error, "hang")
    assert {how for how, _ in run.outcomes.values()} == {"done"}


@pytest.mark.long
def test_a_job_that_holds_up_the_event_loop_is_found_and_fails(begin: Start) -> None:
    run = begin([*[("blocks", {"seconds": 0})] * 3, ("blocks", {"seconds": 60})], ranks=1).finish()
    how, error = run.outcomes.pop(3)
    assert (how, error["type"]) == ("failed", "Timeout")
    assert stack_is_in(error, "blocks")
    assert {how for how, _ in run.outcomes.values()} == {"done"}


@pytest.mark.long
def test_a_cancelled_coroutine_ends_at_once(begin: Start) -> None:
    run = begin([("polls", {})] * 3, cancel_grace_s=60)
    run.until(lambda: len(run.source.reports) == 3, "all jobs to begin")
    run.source.cancel(1)
    run.until(lambda: run.counters.cancelled == 1, "the end of the cancelled job")
    assert run.supervisor._dispatcher.running == 2


@pytest.mark.long
def test_a_cancelled_thread_is_killed_when_its_grace_is_over(begin: Start) -> None:
    run = begin([("meet", {})] * 7, ranks=1, cancel_grace_s=0.1)
    run.until(lambda: len(run.source.reports) == 7, "all jobs to begin")
    for number in range(7):
        run.source.cancel(number)
    run.until(lambda: run.counters.cancelled == 7, "the end of the cancelled jobs")


@pytest.mark.long
@pytest.mark.parametrize("ranks", [1, 2])
def test_of_all_jobs_that_ran_in_a_process_only_the_one_that_ended_it_fails(begin: Start, ranks: int) -> None:
    culprit = ("fetch", {"seconds": 0, "exit_code": 7}, LIMIT_S)
    run = begin([*FETCHES[:70], culprit, *FETCHES[:70]], ranks=ranks).finish()
    how, error = run.outcomes.pop(70)
    assert (how, error["type"]) == ("failed", "WorkerDied")
    assert "exited with status 7" in error["message"]
    assert {how for how, _ in run.outcomes.values()} == {"done"}


def stack_is_in(error: dict[str, Any], function: str) -> bool:
    found = re.search(rf'Rank \d was here.*(\n  File .*)*waiting_tasks.py", line \d+ in {function}', error["traceback"])
    return found is not None
