"""A pool outlives its queues, and never confuses the jobs of two queues with the same name."""

import pytest
from kit.waiting import wait_until

from penstock import NotFound, task
from penstock.client.connection import operations
from penstock.compute.pool.queue_source import QueueSource
from penstock.compute.pool.queue_watch import QueueWatch
from penstock.compute.pool.task_queues import prepare_queues
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.compute.tasks.saved_values import JobOrigin, SavedValues
from penstock.protocol.values import pack
from penstock.testing import Broker


@task(queue="recreated", priority=7)
def urgent():
    return 1


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker):
    return broker.connect()


@pytest.fixture
def source(client):
    watch = prepare_queues(client, {"recreated": {"urgent": urgent}, "mail": {}})
    source = QueueSource(client, {"recreated": None, "mail": None}, "30s", watch=watch)
    yield source
    source.close()


def take(source):
    return wait_until(lambda: source.take(1, 0.01), "a job")[0]


def recreate(client):
    client.delete("recreated")
    client.create_queue("recreated")


def has_options(client):
    return client.submit("recreated", {}, task="urgent").describe().priority == 7


@pytest.mark.parametrize("successor", [None, "create_topic", "create_table"])
def test_the_other_queues_are_served(client, source, successor):
    client.delete("recreated")
    if successor:
        getattr(client, successor)("recreated")
    client.submit("mail", {})
    assert take(source).id == "mail/0"


def test_a_busy_pool_cancels_the_old_jobs_and_declares_its_options_again(client, source):
    source.on_cancelled(lambda: None)
    client.submit("recreated", {})
    old = take(source)
    recreate(client)
    assert wait_until(source.take_cancelled, "the cancellation") == [old]
    wait_until(lambda: has_options(client), "the options")
    source.complete([old], [pack("old")])
    source.take_confirmed(5.0)
    assert client.job(old.id).status() == "queued"


def test_a_queue_that_was_replaced_without_an_event_gets_the_options(broker, client, source):
    broker.advance("1s")
    recreate(client)
    source.on_cancelled(lambda: None)
    source.take(1, 0.01)
    wait_until(lambda: has_options(client), "the options")


def test_late_events_do_not_cancel_a_job_of_the_new_queue(client, source):
    with client.watch(["job.cancelled", "queue.deleted"]) as events:
        client.submit("recreated", {}).cancel()
        recreate(client)
        client.submit("recreated", {})
        new = take(source)
        for _ in range(2):
            source._queue_watch._handle(next(iter(events)), source._open_consumer)
    assert not new.cancelled


def test_a_queue_that_cannot_be_prepared_waits_with_one_warning(client, caplog):
    client.create_queue("new")
    watch = QueueWatch({"new": None}, lambda info: operations.command("tasks_declare", queue=info.name))
    client._run(watch.check(["new", "new"]))
    assert ([*watch.missing], caplog.text.count("cannot be served")) == (["new"], 1)


def test_a_running_job_does_not_go_on_to_read_the_steps_of_a_new_job(broker, client, source):
    client.submit("recreated", {})
    saved = SavedValues(origin := JobOrigin(tuple(broker.endpoints)), JobMetadata("recreated", 0, attempt=2))
    assert saved.find("first") is None
    recreate(client)
    client.submit("recreated", {})
    with pytest.raises(NotFound, match="deleted and created again"):
        saved.find("second")
    origin.close()
