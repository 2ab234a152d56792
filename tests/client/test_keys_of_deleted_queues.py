"""An idempotency key outlives its queue, so a repeated request must not be dropped silently."""

import pytest

from penstock.testing import Broker


def send(client):
    client.producer("mail").send(b"welcome", once="key").wait()


def send_all(client):
    client.producer("mail").send_all([b"welcome"], once="key")


def submit(client):
    client.submit("mail", {"to": 1}, once="key")


def transact(client):
    with client.transaction(once="key") as transaction:
        transaction.send("mail", b"welcome")


@pytest.mark.parametrize("fill", [send, send_all, submit, transact])
def test_a_key_of_a_deleted_queue_gets_one_warning(fill, caplog):
    with Broker() as broker, broker.connect() as client:
        client.create_queue("mail")
        fill(client)
        broker.advance(1)
        fill(client)
        assert (client.describe("mail").ready, caplog.messages) == (1, [])
        client.delete("mail")
        client.create_queue("mail")
        fill(client)
        assert client.describe("mail").ready == 0
        assert ["use another key" in message for message in caplog.messages] == [True]
