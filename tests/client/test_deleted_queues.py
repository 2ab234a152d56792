"""A handle of a deleted queue never reaches the jobs of a new queue with the same name."""

import asyncio

import pytest

import penstock
from penstock.testing import Broker

pytestmark = pytest.mark.slow

RECREATED = "the (queue|topic) work was deleted and created again"


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker):
    client = broker.connect()
    client.create_queue("work")
    client.create_queue("next")
    return client


def settle(client, count=1, how="complete", queue="work"):
    with client.consumer(queue, prefetch=0) as consumer:
        for _ in range(count):
            message = consumer.receive(60)
            getattr(message, how)(f"result of {message.arguments}").wait()


def recreate(client):
    """Replace the queue with one in which job 0 is done, job 1 is dead, and job 2 is queued."""
    client.delete("work")
    client.create_queue("work")
    jobs = client.submit_many("work", ["new"] * 3)
    settle(client)
    settle(client, how="reject")
    return jobs


def of_schedule(client):
    client.schedules.add("daily", "work", "old", every="1d")
    return client.schedules.run("daily")


def after_a_first_request(client):
    job = client.job(client.submit("work", "old").id)
    job.status()
    return job


def dead(client):
    job = client.submit("work", "old")
    settle(client, how="reject")
    return job


HANDLES = {
    "submit": lambda client: client.submit("work", "old"),
    "once": lambda client: client.submit("work", "old", once="key"),
    "replace": lambda client: client.submit("work", "old", id="a", if_exists="replace"),
    "existing": lambda client: [client.submit("work", "old", id="a", if_exists="return") for _ in range(2)][1],
    "array": lambda client: client.submit_many("work", ["old"] * 3)[2],
    "search": lambda client: client.submit("work", "old") and client.jobs("work")[0],
    "retry": lambda client: client.job(dead(client).id).retry(),
    "retry_dead": lambda client: dead(client) and client.retry_dead("work")[0],
    "schedule": of_schedule,
    "typed id": after_a_first_request,
}


@pytest.mark.parametrize("origin", HANDLES)
def test_rule_40_no_method_of_a_job_reaches_the_new_queue(client, origin):
    job = HANDLES[origin](client)
    new = recreate(client)
    for method in ("status", "wait", "result", "cancel", "forget", "retry", "saved", "describe", "explain"):
        with pytest.raises(penstock.NotFound, match=RECREATED):
            getattr(job, method)()
    with pytest.raises(penstock.NotFound, match=RECREATED):
        job.status(consistency="local")
    assert new.statuses() == {"done": 1, "dead": 1, "queued": 1}
    assert client.job("work/0").result() == "result of new"


def test_no_method_of_an_array_reaches_the_new_queue_after_a_restart(broker, client):
    jobs = client.submit_many("work", ["old"] * 3)
    new = recreate(client)
    broker.crash()
    broker.restart()
    for method in ("statuses", "wait", "results", "iter_outcomes", "cancel", "forget", "retry", "latest"):
        with pytest.raises(penstock.NotFound, match=RECREATED):
            list(getattr(jobs, method)())
    with pytest.raises(penstock.NotFound, match=RECREATED):
        list(client.as_completed([new[0], jobs[0]]))
    assert new.statuses() == {"done": 1, "dead": 1, "queued": 1}


def test_asynchronous_handles_do_not_reach_the_new_queue(broker, client):
    async def play():
        async with penstock.connect_async(broker.endpoints) as own:
            jobs = await own.submit_many("work", ["old"])
            await asyncio.to_thread(recreate, client)
            for method in (jobs.results, jobs[0].result):
                with pytest.raises(penstock.NotFound, match=RECREATED):
                    await method()

    asyncio.run(play())


def test_results_that_were_read_ahead_do_not_reach_an_old_handle(client, monkeypatch):
    monkeypatch.setattr("penstock.client.jobs.read_ahead.PROMPT_S", 60)
    monkeypatch.setattr("penstock.client.jobs.read_ahead.FRESH_S", 60)
    old = client.submit_many("work", ["old"] * 6)
    client.delete("work")
    new = client.submit_many("work", ["new"] * 6, create=True)
    settle(client, 6)
    assert [job.result() for job in new[:4]] == ["result of new"] * 4
    with pytest.raises(penstock.NotFound, match=RECREATED):
        old[4].result()


def test_an_old_handle_is_refused_as_a_parent(client):
    old = client.submit("work", "old")
    new = recreate(client)

    def in_transaction():
        with client.transaction() as transaction:
            transaction.send("next", {"data": old})

    for submit in (
        lambda: client.submit("next", {}, after=old),
        lambda: client.submit("next", {}, after=[new, old]),
        lambda: client.submit("next", {"data": old}),
        lambda: client.submit("next", [new[0], old]),
        lambda: client.submit_many("next", [1], afters=[old]),
        lambda: client.call("next", {"data": old}),
        lambda: client.producer("next").send(b"", after=old).wait(),
        in_transaction,
    ):
        with pytest.raises(penstock.NotFound, match=RECREATED):
            submit()
    assert client.submit("next", {}, after=old.id).id == "next/0"


def test_a_repeated_request_is_refused_only_if_its_own_queue_was_deleted(client):
    job = client.submit("work", "old", once="one")
    client.submit_many("next", [1, 2], after=job, on_failure="release", once="children")
    recreate(client)
    with pytest.raises(penstock.InvalidArgument, match="before work was deleted"):
        client.submit("work", "old", once="one")
    assert client.describe("work").next == 3

    children = client.submit_many("next", [1, 2], after=job, on_failure="release", once="children")
    assert (children.id, children.statuses()) == ("next/0-1", {"queued": 2})


def test_a_pipeline_neither_shows_nor_retries_the_dead_job_of_a_new_queue(client):
    last = client.submit("next", {"data": client.submit_many("work", ["old"] * 2)[1]})
    settle(client, 2, "reject")
    recreate(client)
    with pytest.raises(penstock.JobCancelled) as caught:
        last.result()
    assert "new" not in f"{caught.value} {caught.value.__cause__}"
    with pytest.raises(penstock.NotFound, match=RECREATED):
        last.retry()
    assert client.describe("work").next == 3


def test_a_replay_does_not_continue_in_a_new_topic(client):
    def fill(count):
        client.delete("work")
        client.create_topic("work")
        client.producer("work").send_many([b"news"] * count).wait()

    fill(1)
    replay = client.replay("work", wait="1m")
    next(replay)
    fill(5)
    with pytest.raises(penstock.NotFound, match=RECREATED):
        next(replay)


def test_an_executor_fails_its_old_futures_and_goes_on_in_the_new_queue(client):
    with penstock.Executor(client, queue="work") as executor:
        first, old, new = executor.submit(abs, 1), executor.submit(abs, 2), []

        def while_no_request_waits(_):
            client.delete("work")
            client.create_queue("work")
            new.extend(executor.submit(abs, number) for number in (30, 40))
            assert new[1].job_id == old.job_id
            old.cancel()
            settle(client, 2)

        first.add_done_callback(while_no_request_waits)
        assert old.job_id == "work/1"
        settle(client)
        with pytest.raises(penstock.NotFound, match=RECREATED):
            old.result(60)
        assert "40" in new[1].result(60)
