"""A backfill repeats a finished time only with `--repeat`, even when the time's result is gone."""

import json
from datetime import UTC, datetime

import pytest
from kit.scheduled import QUEUE, backfill, failing, tell_time

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.protocol import finished_times
from penstock.testing import Broker

from .conftest import Shell

pytestmark = pytest.mark.slow

WAIT_S = 30
DAYS = [f"2020-10-0{day}T00:00:00+00:00" for day in (1, 2, 3, 4)]
RANGE = ("2020-10-01", "2020-10-05")


@pytest.fixture
def broker():
    with Broker(start=datetime(2020, 11, 1, 12, tzinfo=UTC)) as broker:
        yield broker
    failing.clear()


@pytest.fixture
def client(broker):
    return add_schedule(broker.connect())


def add_schedule(client):
    client.create_queue(QUEUE, result_ttl="1h")
    client.schedules.add("s", tell_time, {}, cron="@daily")
    return client


def fill(endpoints, since=RANGE[0], until=RANGE[1], **options):
    """Backfill, and return the due times that have got a job."""
    due_times_ms = backfill(endpoints, since, until, **options).due_times_ms
    return [datetime.fromtimestamp(due_ms / 1000, UTC).isoformat() for due_ms in due_times_ms]


def test_the_command_names_the_option_that_repeats_finished_times(broker, client):
    shell = Shell(" ".join(broker.endpoints))
    words = ("schedule", "run", "s", "--since", RANGE[0], "--until", RANGE[1])
    shell.ok(*words)
    broker.run_tasks(QUEUE, tell_time)
    assert shell.ok(*words, "--repeat") == "", "the results are still there"
    broker.advance("2h")

    done = shell(*words)
    assert (done.returncode, done.stdout) == (0, "")
    assert "whose results are gone: 4. To run them again, add --repeat" in done.stderr
    assert shell.ok(*words, "--repeat") == f"{QUEUE}/4-7\n"
    assert (
        "without --since" in json.loads(shell("schedule", "run", "s", "--repeat", "--json").stderr)["error"]["message"]
    )


@pytest.mark.parametrize("timing", [{"cron": "@daily"}, {"every": "1d"}])
def test_the_times_that_the_broker_has_fired_are_remembered(broker, client, timing):
    client.schedules.add("s", tell_time, {}, replace=True, **timing)
    broker.advance("3d")
    assert broker.run_tasks(QUEUE, tell_time).done == 3
    broker.advance("2h")
    filled = backfill(broker.endpoints, "2020-11-01T13:00")
    assert (filled.id, filled.finished_count) == (None, 3)


def test_dead_cancelled_and_purged_times_are_filled_after_their_jobs_are_gone(broker, client):
    fill(broker.endpoints)
    client.job(f"{QUEUE}/2").cancel()
    with client.consumer(QUEUE, prefetch=0) as consumer:
        consumer.receive(timeout=WAIT_S).ack().wait()
        consumer.receive(timeout=WAIT_S).reject("no data").wait()
    client.purge(QUEUE)
    with client.consumer(f"{QUEUE}.dead", prefetch=0) as consumer:
        consumer.receive(timeout=WAIT_S).ack().wait()
    broker.advance("2h")
    assert fill(broker.endpoints) == DAYS[1:]


@pytest.mark.parametrize("options", [{}, {"time_limit": "1h"}, {"fresh": True}])
def test_a_time_is_finished_by_the_retry_of_its_job(broker, client, options):
    jobs = client.job_array(backfill(broker.endpoints, *RANGE).id)
    client.job(f"{QUEUE}/3").cancel()
    failing.update(DAYS[:2])
    broker.run_tasks(QUEUE, tell_time)
    failing.clear()
    jobs.retry(status="dead,cancelled", **options)
    assert broker.run_tasks(QUEUE, tell_time).done == 3
    broker.advance("2h")
    assert fill(broker.endpoints) == []


def test_the_record_survives_a_replacement_and_another_queue(broker, client):
    fill(broker.endpoints, until="2020-10-03")
    broker.run_tasks(QUEUE, tell_time)
    client.delete(QUEUE)
    client.create_queue("other")
    client.schedules.add("s", "other", {"version": 2}, cron="@daily", replace=True)
    assert fill(broker.endpoints) == DAYS[2:]


def test_a_queue_with_a_limit_takes_all_jobs_of_a_batch_or_none(broker, client):
    client.configure(QUEUE, max_messages=3)
    with penstock.connect(broker.endpoints, name="schedule s") as owner:
        headers = {"penstock.scheduled": "s 1000 UTC"}
        steps = owner._get_submitter(QUEUE)._send_packed([b"\x80"] * 4, [headers] * 4, {"jobs": True})
        with pytest.raises(penstock.QueueFull):
            owner._run(owner._run(steps)._wait())
    assert client.describe(QUEUE).next == 0


def test_times_that_a_full_record_has_dropped_are_refused(broker, client, monkeypatch):
    monkeypatch.setattr(finished_times, "TIME_RUNS_MAX", 1)
    fill(broker.endpoints, until="2020-10-03")
    fill(broker.endpoints, since="2020-10-04")
    broker.run_tasks(QUEUE, tell_time)
    broker.advance("2h")
    with pytest.raises(penstock.InvalidArgument, match=r"2 of the due times .* no longer reaches") as refusal:
        fill(broker.endpoints)
    assert refusal.value.hint.endswith("--since 2020-10-02T00:00:01+00:00")
    assert client.describe(QUEUE).next == 3
    assert fill(broker.endpoints, since="2020-10-02T00:00:01+00:00") == [DAYS[2]]


@pytest.mark.parametrize("way", ["export", *(pytest.param(way, marks=pytest.mark.long) for way in ("stop", "kill"))])
def test_the_record_survives_a_restart_and_an_import(way):
    def ack_next_job(client):
        with client.consumer(QUEUE, prefetch=0) as consumer:
            consumer.receive(timeout=WAIT_S).ack().wait()

    with PrivateDaemon() as source, PrivateDaemon() as target:
        with add_schedule(penstock.connect(source.endpoint)) as client:
            fill(source.endpoint, until="2020-10-03")
            ack_next_job(client)
        if way == "export":
            Shell(target.endpoint).ok("import", stdin=Shell("").ok("export", str(source.data)))
        else:
            getattr(source, way)()
            source.start()

        endpoint = (target if way == "export" else source).endpoint
        with penstock.connect(endpoint) as client:
            ack_next_job(client)
        assert fill(endpoint) == DAYS[2:]
