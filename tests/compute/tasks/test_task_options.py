"""What a task declares holds for all its jobs; `RetryLater`; jobs that meet another version of their task."""

import pickle

import pytest

import penstock
from penstock import task
from penstock.testing import Ran


@task(queue="reports", max_failures=8, retry_delay="10m", priority=5)
def digest(days: int = 1):
    raise ConnectionError("the mail server is down")


@task(queue="reports", name="quick", max_failures=2)
def quick():
    raise KeyError


def attempts_and_minutes(broker, job):
    began = broker.now
    broker.run_tasks("reports", [digest, quick], until_empty=True)
    return job.describe().attempt, round((broker.now - began).total_seconds() / 60)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("of_queue", "of_job", "expected"),
    [
        ({}, {}, (8, 70)),
        ({}, {"task": "digest"}, (8, 70)),
        ({}, {"task": "quick"}, (2, 0)),
        ({"max_failures": 2}, {}, (8, 70)),  # the other task has created the queue
        ({"max_failures": 3}, {}, (3, 20)),
        ({"retry_delay": "1m"}, {}, (8, 7)),
        ({"retry_delay": "1m"}, {"retry_delay": 0, "max_failures": 5}, (5, 0)),
    ],
)
def test_a_job_gets_the_options_of_its_task_where_it_and_its_queue_say_nothing(
    broker, client, of_queue, of_job, expected
):
    assert attempts_and_minutes(broker, client.submit("reports", {}, create=of_queue, **of_job)) == expected


def test_declared_options_survive_a_restart_and_hold_for_schedules_priorities_and_lost_leases(broker, client):
    client.create_queue("reports")
    broker.run_tasks("reports", [digest, quick])
    client.snapshot_node()
    broker.crash_primary()
    client.schedules.add("nightly", "reports", {}, cron="0 2 * * *")
    jobs = [client.schedules.run("nightly"), client.submit("reports", {}, priority=0), quick.submit(client)]
    assert [job.describe().priority for job in jobs] == [5, 0, 0]
    client.lease_messages("reports", lease="1s")
    broker.advance("2s")
    assert jobs[0].describe().due_ms - 1000 * broker.now.timestamp() == pytest.approx(599_000, abs=1000)


@pytest.mark.slow
def test_a_task_does_not_get_the_limit_of_another_task_or_of_its_earlier_version(broker, client):
    def fail():
        raise KeyError

    def attempts(job, *tasks):
        broker.run_tasks(job.queue, tasks, until_empty=True)
        return job.describe().attempt

    strict, plain = task(queue="mixed", name="strict", max_failures=1)(fail), task(queue="mixed", name="plain")(fail)
    assert attempts(strict.submit(client), strict) == 1
    assert attempts(plain.submit(client), strict, plain) == 5
    first = task(queue="deployed", max_failures=1)(fail)
    assert (attempts(first.submit(client), first), client.describe("deployed").max_failures) == (1, 1)
    second = task(queue="deployed", max_failures=9)(fail)
    assert [attempts(client.submit("deployed", {}), second) for _ in range(2)] == [9, 9]


def test_a_schedule_takes_a_task(broker, client):
    with pytest.raises(penstock.InvalidArgument, match="days is 'x'"):
        client.schedules.add("nightly", digest, {"days": "x"}, every="1d")
    assert client.schedules.add("nightly", digest, every="1000d", max_failures=2).queue == "reports"
    job = client.schedules.run("nightly")
    client.schedules.remove("nightly")
    assert (job.describe().task, attempts_and_minutes(broker, job)) == ("digest", (2, 10))


def test_a_task_gives_its_rate_to_a_new_queue_and_warns_once_of_another(client, caplog):
    @task(queue="letters", rate="30/m")
    def send(): ...

    send.submit(client)
    client.create_queue("letters", rate="1/2s", exist_ok=True)
    assert (client.describe("letters").rate, caplog.messages) == ((30, 60_000), [])
    client.create_queue("letters", rate="5/s", retry_delay="1m", exist_ok=True)
    assert "with rate=30/m, retry_delay=0s, and not with rate=5/s, retry_delay=1m" in caplog.text
    caplog.clear()
    faster = task(queue="letters", name="faster", rate="9/s")(lambda: None)
    faster.submit(client), faster.submit(client)
    assert ["not with rate=9/s" in message for message in caplog.messages] == [True]
    with pytest.raises(penstock.InvalidArgument, match="has rate='fast'"):
        task(queue="letters", rate="fast")(print)


@task(queue="sync", max_failures=1)
def fetch(times: int):
    if penstock.current_job().attempt <= times:
        raise penstock.RetryLater("30s")
    return "fetched"


@pytest.mark.slow
def test_retry_later_is_no_failure_and_ends_with_the_ttl_or_the_limit(broker, client, monkeypatch, caplog):
    monkeypatch.setattr("penstock.compute.dispatch.putting_back.PUT_BACK_MAX", 9)
    job, short = fetch.submit(client, 7), fetch.options(ttl="1m").submit(client, 7)
    endless = fetch.submit(client, 99)
    assert (broker.run_tasks("sync", fetch), job.status()) == (Ran(interrupted=3), "delayed")
    broker.run_tasks("sync", fetch, until_empty=True)
    assert (job.result(), job.describe().failures, short.status(), caplog.records) == ("fetched", 0, "expired", [])
    with pytest.raises(penstock.JobFailed, match="put back 9 times"):
        endless.result()
    assert str(pickle.loads(pickle.dumps(penstock.RetryLater(90)))) == "the task wants to run again in 1m30s"


@pytest.mark.long
@pytest.mark.slow
def test_a_job_for_a_newer_task_waits_ten_minutes_for_its_pool(broker, client):
    new = task(queue="mail", name="welcome", max_failures=1)(lambda user, language="en": language)
    old = task(queue="mail", name="welcome", max_failures=1)(lambda user: "old")
    job = new.submit(client, 7, language="de")
    mistyped = client.submit("mail", {"user": 7, "language": "de"}, task="welcome")
    broker.advance("1h")  # the grace starts when a pool first refuses the job
    assert broker.run_tasks("mail", old) == Ran(interrupted=1, failed=1)
    assert "has another version of welcome" in job.describe().lines[0]
    broker.advance("1s")
    broker.run_tasks("mail", new)
    assert (job.result(), mistyped.status()) == ("de", "dead")
    began, job = broker.now, new.submit(client, 7, language="de")
    broker.run_tasks("mail", old, until_empty=True)
    assert 600 <= (broker.now - began).total_seconds() <= 630
    with pytest.raises(penstock.JobFailed, match=r"no argument 'language'.*within 10m"):
        job.result()
