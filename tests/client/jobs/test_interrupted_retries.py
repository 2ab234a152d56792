"""A retry that has succeeded returns its jobs, and a retry whose queue is deleted midway raises."""

import pytest

import penstock
from penstock.client.connection.connection import Connection
from penstock.client.connection.steps import AllOf
from penstock.client.session.request import Request
from penstock.testing import Broker

pytestmark = pytest.mark.slow

RETRIES = ("job_retry", "job_retry_dead", "job_rerun")
WAYS = {
    "queue": lambda client: client.retry_dead("second"),
    "array": lambda client: client.job_array("second/0-3").retry(),
    "job": lambda client: [client.job("second/1").retry()],
    "limit": lambda client: client.job_array("second/0-3").retry(time_limit="1h"),
}


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


def end_jobs(client, queue, is_good):
    with client.consumer(queue, prefetch=0) as consumer:
        for message in consumer.receive_many(1000, timeout=0):
            message.complete(1) if is_good else message.reject()


@pytest.fixture
def client(broker):
    """Return a client with four dead jobs. The second and the last have a parent that has run again."""
    client = broker.connect()
    client.create_queue("first")
    client.create_queue("second")
    parent = client.submit("first", 0)
    end_jobs(client, "first", is_good=True)
    for number in range(4):
        client.submit("second", number, after=parent if number % 2 else None)
    end_jobs(client, "second", is_good=False)
    client.job_array(parent.id).retry(status="done")
    end_jobs(client, "first", is_good=True)
    return client


def intercept(monkeypatch, client, before_request):
    """Call `before_request` with each request that the client's methods are about to send."""
    run = Connection.run

    def watch(steps):
        try:
            step = next(steps)
            while True:
                try:
                    for request in step.requests if isinstance(step, AllOf) else [step]:
                        if isinstance(request, Request):
                            before_request(request)
                    reply = yield step
                except penstock.PenstockError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(reply)
        except StopIteration as end:
            return end.value

    connection = client._connection
    monkeypatch.setattr(connection, "run", lambda steps, *more: run(connection, watch(steps), *more))


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("error", [penstock.Timeout, penstock.PermissionDenied])
def test_a_retry_returns_its_jobs_although_the_broker_then_answers_no_read(client, monkeypatch, caplog, way, error):
    sent = []
    failed = []

    def fail_later_reads(request):
        if request.op in RETRIES:
            sent.append(request)
        elif sent:
            failed.append(request)
            raise error("no reply")

    intercept(monkeypatch, client, fail_later_reads)
    assert len(WAYS[way](client)) == (1 if way == "job" else 4)
    assert ("could not be checked" in caplog.text) == (bool(failed) and error is penstock.Timeout)


@pytest.mark.parametrize("way", ["queue", "array", "limit"])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_retry_raises_if_its_queue_is_deleted_midway(broker, client, monkeypatch, way, is_replaced):
    other = broker.connect()
    sent = []

    def delete_before_second_step(request):
        sent.extend([request] if request.op in RETRIES else [])
        if request.op in RETRIES and len(sent) == (1 if way == "limit" else 2):
            other.delete("second")
            if is_replaced:
                other.create_queue("second")

    intercept(monkeypatch, client, delete_before_second_step)
    with pytest.raises(penstock.NotFound, match="second was deleted"):
        WAYS[way](client)


def test_the_retry_of_a_single_dead_letter_raises_if_its_queue_is_deleted(broker, client, monkeypatch):
    other = broker.connect()
    intercept(monkeypatch, client, lambda request: request.op == "job_retry" and other.delete("second"))
    with pytest.raises(penstock.NotFound, match="second was deleted"):
        client.job_array("second/0").retry()


def test_a_job_that_another_client_retries_midway_is_skipped(broker, client, monkeypatch):
    other = broker.connect()

    def retry_first(request):
        if request.op == "job_rerun" and request.args["offset"] == 1:
            other.job("second/1").retry()

    intercept(monkeypatch, client, retry_first)
    assert len(client.job_array("second/0-3").retry()) == 3
