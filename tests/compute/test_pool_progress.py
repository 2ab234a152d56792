"""Progress, logs, cancellation and time limits of jobs, from a rank to a client of the broker."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from reporting_tasks import count, count_together, ignore, obey, report_and_hold, report_together, square
from sample_tasks import nap

from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client import Client, Job, connect
from penstock.common.errors import JobCancelled
from penstock.compute.pool.pool import PoolProcess
from penstock.compute.pool.queue_source import QueueSource
from penstock.compute.pool.registry import PoolState
from penstock.compute.tasks.progress import JobReport

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
Spawn = Callable[..., PoolProcess]
Eventually = Callable[..., Any]
WAIT_S = 30.0
REPORTING: dict[str, Any] = {"queue": "reports", "tasks": "reporting_tasks"}


@pytest.fixture(autouse=True)
def empty_queue(client: Client) -> None:
    client.create_queue("reports", exist_ok=True)
    client.purge("reports")


def untouched(jobs: list[Job]) -> bool:
    """Each was given out once, and failed never."""
    return {(job.describe().attempt, job.describe().failures) for job in jobs} == {(1, 0)}


def state_of(pool: PoolProcess) -> PoolState:
    state = pool.state()
    assert state is not None
    return state


@pytest.mark.long
def test_progress_and_log_are_seen_while_a_job_runs_and_after(
    client: Client, spawn: Spawn, tmp_path: Path, eventually: Eventually
) -> None:
    pool = spawn(**REPORTING)
    job = report_and_hold.submit(client, release=str(tmp_path / "release"))
    details = eventually(lambda: (seen := job.describe()).lines and seen, "the log lines")
    assert (details.status, details.progress, details.text) == ("running", 0.4, "late")
    assert details.lines == ("from logging",)
    running = eventually(lambda: [call for call in state_of(pool).running if call["text"] == "late"], "it to be noted")
    assert [(call["offset"], call["jobs"], call["task"], call["progress"]) for call in running] == [
        (job.offset, 1, "report_and_hold", 0.4)
    ]
    seen = eventually(lambda: [it for pool in client.pools() for it in pool.workers if it.text == "late"], "its report")
    assert [(it.job, it.jobs, it.task, it.progress) for it in seen] == [(job.id, 1, "report_and_hold", 0.4)]
    assert seen[0].memory_bytes > 1 << 20
    (tmp_path / "release").touch()
    assert job.result(timeout=WAIT_S) == "done"
    assert (job.describe().progress, job.describe().lines) == (0.4, ("from logging",))


def test_the_last_report_arrives_before_the_result(client: Client, spawn: Spawn) -> None:
    spawn(**REPORTING)
    jobs = [*count.submit_many(client, [{"steps": 200}] * 3), report_together.submit(client)]
    jobs += count_together.submit_many(client, [{"n": n} for n in range(10)])
    for job in jobs:
        job.result(timeout=WAIT_S)
    assert [job.describe().progress for job in jobs] == [1.0, 1.0, 1.0, 0.5, *(n / 10 for n in range(10))]
    assert [len(job.describe().lines) for job in jobs[:4]] == [200, 200, 200, 1]


@pytest.mark.long
def test_a_running_job_sees_its_cancellation_at_once(
    client: Client, spawn: Spawn, tmp_path: Path, eventually: Eventually
) -> None:
    """At once: the lease is renewed every 20 s, and the test waits less than that."""
    pool = spawn(lease="60s", **REPORTING)
    began, stopped = tmp_path / "began", tmp_path / "stopped"
    job = obey.submit(client, began=str(began), stopped=str(stopped))
    others = square.submit_many(client, [{"n": n} for n in range(50)])
    eventually(began.exists, "the job to begin")
    job.cancel()
    eventually(stopped.exists, "the job to stop", 15.0)
    with pytest.raises(JobCancelled):
        job.result(timeout=WAIT_S)
    assert others.results(timeout=WAIT_S) == [n * n for n in range(50)]
    eventually(lambda: (state := state_of(pool)).cancelled == 1 and state.done >= 50, "all to be counted")
    assert (state_of(pool).restarts, state_of(pool).failed, state_of(pool).done) == (0, 0, 50)
    assert untouched(list(others))


@pytest.mark.long
def test_a_job_that_ignores_its_cancellation_is_killed_and_no_other_is_charged(
    client: Client, spawn: Spawn, tmp_path: Path, eventually: Eventually
) -> None:
    pool = spawn(ranks=1, cancel_grace_s=0.2, **REPORTING)
    job = ignore.submit(client, began=str(tmp_path / "began"))
    others = square.submit_many(client, [{"n": n} for n in range(50)])
    eventually((tmp_path / "began").exists, "the job to begin")
    job.cancel()
    assert others.results(timeout=WAIT_S) == [n * n for n in range(50)]
    assert job.status() == "cancelled"
    assert untouched(list(others))
    eventually(lambda: state_of(pool).restarts, "the restart to be counted")
    assert (state_of(pool).restarts, state_of(pool).failed) == (1, 0)


def test_a_source_learns_of_a_cancelled_job_by_event_and_by_lease_renewal(
    client: Client, eventually: Eventually
) -> None:
    for lease, watches in (("1h", True), ("600ms", False)):
        job = client.submit("reports", {})
        source = QueueSource(client, {"reports": None}, lease)
        woken: list[bool] = []
        if watches:
            source.on_cancelled(lambda woken=woken: woken.append(True))  # type: ignore[misc]
        (message,) = source.take(10, WAIT_S)
        job.cancel()
        assert list(eventually(source.take_cancelled, "its cancellation to arrive")) == [message]
        assert woken == [True] * watches
        source.complete([message], [b"\xc0"])  # not ours any more: nothing is asked, and nothing counted
        assert not source.has_pending()
        source.close()
        assert job.status() == "cancelled"


def test_reports_are_merged_while_one_is_unanswered_and_sent_before_the_result(client: Client) -> None:
    job = client.submit("reports", {})
    source = QueueSource(client, {"reports": None}, "30s")
    (message,) = source.take(10, WAIT_S)
    with client._connection.lock:  # the client reads no answer
        for step in range(100):
            report = JobReport()
            report.add((step / 100, ""), [f"line {step}"])
            source.send_report(message, report)
        assert source.has_pending()
        assert len(client._connection.session.outstanding) <= 3
        source.complete([message], [b"\xc0"])
    assert source.take_confirmed(WAIT_S) == 1
    assert (job.describe().progress, len(job.describe().lines)) == (0.99, 100)
    source.close()


@pytest.mark.long
def test_a_job_that_reports_progress_does_not_notice_that_the_daemon_is_away(
    spawn: Spawn, eventually: Eventually
) -> None:
    with PrivateDaemon() as lone, connect(lone.endpoint) as client:
        client.create_queue("reports")
        pool = spawn(endpoint=lone.endpoint, **REPORTING)
        job = count.submit(client, steps=300, pause=0.01)
        eventually(lambda: job.describe().progress, "the first report")
        os.kill(lone.pid, signal.SIGSTOP)
        try:
            time.sleep(2.0)  # the job goes on reporting, and the broker does not answer
        finally:
            os.kill(lone.pid, signal.SIGCONT)
        assert job.result(timeout=WAIT_S) == 300
        details = job.describe()
        assert (details.progress, details.attempt, details.failures) == (1.0, 1, 0)
        assert details.lines == tuple(f"line {step}" for step in range(1, 301))
        pool.stop()  # before its broker is gone


@pytest.mark.long
def test_a_job_beyond_its_time_limit_fails_and_is_tried_again(
    client: Client, spawn: Spawn, eventually: Eventually
) -> None:
    client.create_queue("work", exist_ok=True)
    client.purge("work")
    spawn()
    job = nap.options(time_limit="200ms", max_failures=2, retry_delay="1h").submit(client, seconds=60)
    eventually(lambda: job.status() == "failed", "the first try to fail")
    details = job.describe()
    assert details.failures == 1
    assert details.reason == "Timeout: the job ran longer than its time limit of 0.2 s and was killed"
    assert [step.what for step in details.history] == ["submitted", "leased", "nacked"]
    assert details.due_ms is not None
    assert details.due_ms - details.history[-1].at_ms == 3_600_000
