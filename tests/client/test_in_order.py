"""Calls that send many messages or jobs: a refusal leaves no gap, and a repetition adds what is missing."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.protocol import values

COUNT = 12_000


@pytest.fixture
def small(client: penstock.Client, queue: str) -> str:
    """A queue with room for 7,003 messages: no whole number of batches."""
    client.configure(queue, max_messages=7003)
    return queue


def stored(client: penstock.Client, queue: str) -> list[bytes]:
    with client.consumer(queue) as consumer:
        count = client.describe(queue).next
        found: list[bytes] = []
        while len(found) < count:
            found += [message.body for message in consumer.receive_many(count, timeout=20)]
    return found


def numbers(count: int = COUNT) -> Iterator[bytes]:
    return (b"%d" % number for number in range(count))


@pytest.mark.slow
def test_all_messages_before_a_refusal_are_stored_and_none_after_it(client: penstock.Client, small: str) -> None:
    with client.producer(small) as producer, pytest.raises(penstock.QueueFull) as refusal:
        producer.send_all(numbers())
    assert (refusal.value.stored, refusal.value.stored_ids) == (7003, f"{small}/0-7002")
    assert stored(client, small) == [*numbers(7003)]


@pytest.mark.slow
def test_a_repeated_call_adds_what_is_missing(client: penstock.Client, small: str) -> None:
    with client.producer(small) as producer:
        with pytest.raises(penstock.QueueFull):
            producer.send_all(numbers(), key="k", once=small)
        client.configure(small, max_messages=None)
        for before in (7003, COUNT):
            sent = producer.send_all(numbers(), key="k", once=small)
            assert (sent, sent.repeated) == ((COUNT, COUNT - 1), before)
        with pytest.raises(penstock.InvalidArgument, match="are not those that were sent with the id"):
            producer.send_all([b"other"], once=small)
    assert stored(client, small) == [*numbers()]


def test_no_messages_are_sent_at_once(client: penstock.Client, queue: str) -> None:
    with client.producer(queue) as producer:
        assert producer.send_all([]) == (0, None)
        with pytest.raises(penstock.InvalidArgument, match="not a list"):
            producer.send_all(b"one")  # type: ignore[arg-type]
        with pytest.raises(penstock.InvalidArgument, match="id is given for several messages"):
            producer.send_all([b"one"], id="a")


def test_an_event_loop_sends_them_too(daemon: PrivateDaemon, small: str) -> None:
    async def send() -> Any:
        async with await penstock.connect_async(daemon.endpoint) as other, other.producer(small) as producer:
            return await producer.send_all(numbers(10), once=small)

    assert asyncio.run(send()) == (10, 9)


@pytest.mark.slow
def test_jobs_that_do_not_fit_leave_no_gap(client: penstock.Client, small: str) -> None:
    with pytest.raises(penstock.QueueFull) as refusal:
        client.submit_many(small, range(COUNT))
    assert refusal.value.stored_ids == f"{small}/0-4999"  # batches are taken as a whole
    assert f"5000 of {COUNT} jobs were submitted: {small}/0-4999" in refusal.value.hint
    assert [values.unpack(body) for body in stored(client, small)] == [*range(5000)]


def test_jobs_with_parents_leave_no_gap_either(client: penstock.Client, queue: str, small: str) -> None:
    client.configure(small, max_messages=5)
    client.create_queue(f"{queue}-parents")
    parents = client.submit_many(f"{queue}-parents", range(7))
    with pytest.raises(penstock.QueueFull) as refusal:
        client.submit_many(small, range(7), afters=parents)
    assert refusal.value.stored_ids == f"{small}/0-4"


@pytest.mark.slow
def test_submitting_again_adds_the_jobs_that_are_missing(client: penstock.Client, small: str) -> None:
    delays = [0.001 * number for number in range(COUNT)]
    with pytest.raises(penstock.QueueFull) as refusal:
        client.submit_many(small, range(COUNT), once=small, delays=delays)
    assert refusal.value.stored == 7003
    client.configure(small, max_messages=None)
    for _ in range(2):
        jobs = client.submit_many(small, range(COUNT), once=small, delays=delays, gather=(small, {}))
        assert (jobs.id, jobs.gather.id) == (f"{small}/0-{COUNT - 1}", f"{small}/{COUNT}")  # type: ignore[union-attr]
    with pytest.raises(penstock.InvalidArgument, match="once and ids are both given"):
        client.submit_many(small, [1, 2], once=small, ids=["a", "b"])
