"""Services that take requests from queues, on a broker in the process of the test."""

from collections.abc import Iterator
from threading import Thread

import pytest

import penstock
from penstock.testing import Broker

from .requests import Refused, Request, answering, ask, serve


def spend(request: Request, cents: int) -> int:
    """Each attempt writes, but only a request that ends well changes something."""
    request.t.add("money", "left", -cents, low=-100)
    if cents == 13:
        raise ZeroDivisionError("the superstitious service")
    if cents < 0:
        raise Refused("nobody spends less than nothing")
    return request.message.attempt


def fetch(request: Request) -> bytes | None:
    letter = request.receive("letters")
    if letter is None:
        return None
    request.t.ack(letter)
    if request.message.attempt == 1:
        request.t.expect("money", "nowhere")  # a Conflict
    return letter.body


@pytest.fixture
def client() -> Iterator[penstock.Client]:
    with Broker() as broker, broker.connect() as client:
        client.create_table("money")
        client.create_queue("letters")
        client.create_queue("requests")
        Thread(target=run, args=(broker.connect(),), daemon=True).start()
        yield client


def run(client: penstock.Client) -> None:
    with pytest.raises(penstock.PenstockError):  # the broker ends
        serve(client, {"requests": answering(spend, fetch)})


@pytest.mark.slow
def test_a_request_is_carried_out_with_its_answer_or_changes_nothing(client: penstock.Client) -> None:
    assert ask(client, "requests", "spend", cents=30) == 1
    for wrong, why in (({"cents": -5}, "less than nothing"), ({"cents": "x"}, "cents"), ({}, "cents")):
        with pytest.raises(Refused, match=why):
            ask(client, "requests", "spend", **wrong)
    with pytest.raises(Refused, match="no request 'steal', but spend, fetch"):
        ask(client, "requests", "steal")
    with pytest.raises(penstock.JobFailed, match="superstitious"):
        ask(client, "requests", "spend", cents=13)
    assert client.table("money").get("left").value == -30


def test_a_message_that_was_taken_in_vain_is_there_at_the_next_attempt(client: penstock.Client) -> None:
    with client.producer("letters") as letters:
        letters.send(b"hello").wait()
    assert ask(client, "requests", "fetch") == b"hello"
    assert ask(client, "requests", "fetch") is None
