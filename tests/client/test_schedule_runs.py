"""A schedule remembers its latest runs, and describes each by its latest retry."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from kit import scheduled
from kit.scheduled import QUEUE, backfill, tell_time

import penstock
from penstock.testing import Broker

pytestmark = pytest.mark.slow


@pytest.fixture
def daily(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Broker, penstock.Client]]:
    """Yield a broker with the schedule "s", whose clock stands at the first due time."""
    monkeypatch.setattr(scheduled, "failing", set())
    with Broker() as broker:
        client = broker.connect()
        client.create_queue(QUEUE)
        info = client.schedules.add("s", tell_time, {}, cron="@daily")
        broker.advance_to(datetime.fromtimestamp(info.next_ms / 1000, UTC))
        yield broker, client


def list_runs(client: penstock.Client) -> list[tuple[int, str]]:
    return [(int(run.job.partition("/")[2]), run.status) for run in client.schedules.get("s").runs]


def test_a_run_counts_by_its_latest_retry(daily) -> None:
    broker, client = daily
    assert client.schedules.list()[0].last_status == "queued"
    scheduled.failing.add(broker.now.isoformat())
    broker.run_tasks(QUEUE, [tell_time])
    retry = client.job(f"{QUEUE}/0").retry()
    broker.run_tasks(QUEUE, [tell_time])
    (run,) = client.schedules.get("s").runs
    assert (run.due_ms, run.job, run.status) == (1000 * broker.now.timestamp(), retry.id, "dead")
    assert "no data for" in run.reason
    assert client.schedules.list()[0].last_status == "dead"

    scheduled.failing.clear()
    retry.retry()
    broker.run_tasks(QUEUE, [tell_time])
    assert list_runs(client) == [(2, "done")]
    assert client.schedules.list()[0].last_status == "done"


def test_a_backfill_takes_the_place_of_a_dead_run(daily) -> None:
    broker, client = daily
    scheduled.failing.add(broker.now.isoformat())
    broker.run_tasks(QUEUE, [tell_time])
    scheduled.failing.clear()
    client.schedules.add("s", tell_time, {"version": 2}, cron="@daily", replace=True)
    assert list_runs(client) == [(0, "dead")]

    since = (broker.now - timedelta(days=1)).isoformat()
    broker.advance("1h")
    backfill(broker.endpoints, since)
    broker.run_tasks(QUEUE, [tell_time])
    assert list_runs(client) == [(2, "done"), (1, "done")]
    assert client.schedules.list()[0].last_status == "done"


def test_ten_runs_outlive_their_results_and_a_restart(daily) -> None:
    broker, client = daily
    client.configure(QUEUE, result_ttl="1h")
    for _ in range(12):
        broker.run_tasks(QUEUE, [tell_time])
        broker.advance("1d")
    broker.restart()
    assert client.job(f"{QUEUE}/3").status() == "expired"
    assert list_runs(client) == [(12, "queued"), *((offset, "done") for offset in range(11, 2, -1))]


def test_a_new_queue_with_the_same_name_does_not_answer_for_old_runs(daily) -> None:
    _, client = daily
    client.delete(QUEUE)
    client.create_queue(QUEUE)
    client.submit(tell_time, {})
    info = client.schedules.get("s")
    assert (info.runs, info.last_status) == ((), None)
