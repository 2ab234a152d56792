"""Cancelled jobs in a pool, through real MPI: they see it, are killed after the grace, and no other job is charged."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from penstock.compute.dispatch import job_dispatcher

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
Start = Callable[..., Any]
REPORTING: dict[str, Any] = {"queue": "reports", "tasks": "reporting_tasks"}
SQUARES = [("square", {"n": n}) for n in range(100)]


@pytest.fixture(autouse=True)
def _jobs_are_leased_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    """As if all were known to be short. Otherwise the pool would not hold a job that has not begun."""
    monkeypatch.setattr(job_dispatcher.JobDispatcher, "_compute_lease_target", lambda self: (1000, 1))
    monkeypatch.setattr(job_dispatcher, "LONG_S", 60.0)


def all_but(run: Any, *cancelled: int) -> Any:
    """Stopped, when all others are done, each in its first try. The cancelled ones have no outcome from us."""
    others = {number for number in range(run.source.jobs) if number not in cancelled}
    run.until(lambda: run.outcomes.keys() >= others and run.counters.cancelled == len(cancelled), "the others to end")
    run.stop()
    assert {number for number, (how, _) in run.outcomes.items() if how == "done"} == others == run.outcomes.keys()
    assert run.source.released == []
    assert sorted(run.source.taken) == list(range(run.source.jobs))
    assert (run.state.failed, run.state.cancelled) == (0, len(cancelled))
    return run


def test_a_task_that_checks_for_cancellation_ends_by_itself(start: Start, tmp_path: Path) -> None:
    began, stopped = tmp_path / "began", tmp_path / "stopped"
    run = start([("obey", {"began": str(began), "stopped": str(stopped)}), *SQUARES], **REPORTING)
    run.until(began.exists, "the job to begin")
    run.source.cancel(0)
    assert all_but(run, 0).state.restarts == 0
    assert stopped.exists()


@pytest.mark.long
def test_a_task_that_ignores_its_cancellation_is_killed_after_the_grace(start: Start, tmp_path: Path) -> None:
    began = tmp_path / "began"
    run = start([("ignore", {"began": str(began)}), *SQUARES], cancel_grace_s=0.1, ranks=1, **REPORTING)
    run.until(began.exists, "the job to begin")
    run.source.cancel(0)
    assert all_but(run, 0).state.restarts == 1  # of its worker process


@pytest.mark.long
def test_a_cancelled_job_that_has_not_started_never_does(start: Start, tmp_path: Path) -> None:
    first, second, release = tmp_path / "first", tmp_path / "second", tmp_path / "release"
    jobs = [("ignore", {"began": str(first), "release": str(release)}), ("ignore", {"began": str(second)})]
    run = start([*jobs, *SQUARES], ranks=1, **REPORTING)
    run.until(first.exists, "the job before it to begin")
    run.until(lambda: 1 in run.source.taken, "it to be taken")
    run.source.cancel(1)
    run.until(lambda: not run.supervisor._cancel_flags.empty, "the pool to know it")
    release.touch()
    all_but(run, 1)
    assert not second.exists()


def batch_of_two(tmp_path: Path) -> list[tuple[str, Any]]:
    """Three jobs, of which one rank gets two in a call."""
    files = {"calls": str(tmp_path / "calls"), "release": str(tmp_path / "release")}
    return [("ignore_together", {"n": n, **files}) for n in range(3)]


def test_a_batch_call_with_one_cancelled_job_goes_on(start: Start, tmp_path: Path) -> None:
    run = start(batch_of_two(tmp_path), cancel_grace_s=0.0, ranks=1, **REPORTING)
    run.until((tmp_path / "calls").exists, "the call")
    workers = run.supervisor.processes["workers"]
    run.source.cancel(1)
    run.until(lambda: run.supervisor._dispatcher._settlement.cancelled.wait_s(time.monotonic()), "the grace to end")
    (tmp_path / "release").touch()
    run.until(lambda: 0 in run.outcomes, "the other one to end")
    assert run.supervisor.processes["workers"] == workers
    all_but(run, 1)
    assert (tmp_path / "calls").read_text() == "2\n1\n"


@pytest.mark.long
def test_a_batch_call_all_of_whose_jobs_are_cancelled_is_killed(start: Start, tmp_path: Path) -> None:
    run = start([*batch_of_two(tmp_path), *SQUARES], cancel_grace_s=0.05, ranks=1, **REPORTING)
    calls = tmp_path / "calls"
    run.until(lambda: calls.exists() and calls.read_text(), "the call")
    for number in (2, 1, 0):  # first the one that waits: it would begin as soon as the call is killed
        run.source.cancel(number)
    assert all_but(run, 0, 1, 2).state.restarts == 1  # of its worker process
    assert calls.read_text() == "2\n"


@pytest.mark.long
def test_all_ranks_of_a_collective_job_see_its_cancellation(start: Start, tmp_path: Path) -> None:
    began = tmp_path / "began"
    run = start([("obey_together", {"began": str(began)}), *SQUARES], **REPORTING)
    run.until(began.exists, "the job to begin")
    run.source.cancel(0)
    assert all_but(run, 0).state.restarts == 0


@pytest.mark.long
def test_a_collective_job_that_ignores_its_cancellation_ends_its_world(start: Start, tmp_path: Path) -> None:
    began = tmp_path / "began"
    run = start([*SQUARES, ("ignore_everywhere", {"began": str(began)}), *SQUARES], cancel_grace_s=0.1, **REPORTING)
    run.until(began.exists, "the job to begin")
    run.source.cancel(100)
    assert all_but(run, 100).state.restarts == 1


@pytest.mark.long
def test_ranks_blocked_by_a_cancelled_member_are_ended(start: Start, tmp_path: Path) -> None:
    began = tmp_path / "began"
    run = start([("one_obeys", {"began": str(began)}), *SQUARES], cancel_grace_s=60.0, **REPORTING)
    run.until(began.exists, "the job to begin")
    run.source.cancel(0)
    assert all_but(run, 0).state.restarts == 1


@pytest.mark.long
def test_a_collective_job_that_has_not_begun_never_does(start: Start, tmp_path: Path) -> None:
    first, second = tmp_path / "first", tmp_path / "second"
    jobs = [
        ("obey_together", {"began": str(first)}),
        ("ignore_everywhere", {"began": str(second)}),
        ("report_together", {}),
    ]
    run = start(jobs, **REPORTING)
    run.until(first.exists, "the first to begin")
    run.until(lambda: len(run.source.taken) == 3, "all to be taken")
    run.source.cancel(1)
    run.source.cancel(0)
    assert all_but(run, 0, 1).state.restarts == 0
    assert not second.exists()
