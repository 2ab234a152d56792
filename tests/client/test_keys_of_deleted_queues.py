"""An idempotency key outlives its queue, so a repeated request must not be dropped silently."""

import pytest

import penstock
from penstock.testing import Broker


def send(client, queue="mail"):
    client.producer(queue).send(b"welcome", once="key").wait()


def send_all(client, queue="mail"):
    client.producer(queue).send_all([b"welcome"], once="key")


def submit(client, queue="mail"):
    client.submit(queue, {"to": 1}, once="key")


def submit_many(client, queue="mail"):
    client.submit_many(queue, [{"to": 1}, {"to": 2}], once="key")


def transact(client):
    with client.transaction(once="key") as transaction:
        transaction.send("mail", b"welcome")


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker):
    with broker.connect() as client:
        client.create_queue("mail")
        yield client


def fill_and_replace_queue(broker, client, fill):
    fill(client)
    count = client.describe("mail").ready
    broker.advance(1)
    fill(client)
    assert client.describe("mail").ready == count
    client.delete("mail")
    client.create_queue("mail")


@pytest.mark.parametrize("fill", [send, send_all, submit, submit_many])
def test_a_key_of_a_deleted_or_another_queue_is_refused(broker, client, fill, caplog):
    fill_and_replace_queue(broker, client, fill)
    with pytest.raises(penstock.InvalidArgument, match="before mail was deleted"):
        fill(client)
    client.create_queue("other")
    with pytest.raises(penstock.InvalidArgument):
        fill(client, "other")
    assert (client.describe("mail").ready, client.describe("other").ready, caplog.messages) == (0, 0, [])


def test_a_transaction_is_skipped_with_one_warning_because_its_other_changes_stand(broker, client, caplog):
    fill_and_replace_queue(broker, client, transact)
    transact(client)
    assert client.describe("mail").ready == 0
    assert ["use another key" in message for message in caplog.messages] == [True]


def test_a_key_never_returns_the_job_of_another_task(client):
    first = client.submit("mail", {"to": 1}, task="welcome", once="key")
    assert client.submit("mail", {"to": 2}, task="welcome", once="key").id == first.id
    with pytest.raises(penstock.InvalidArgument, match="whose task is welcome and not invoice"):
        client.submit("mail", {"to": 1}, task="invoice", once="key")
