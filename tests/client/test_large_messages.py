"""A message above a queue's `max_message` is refused alone, and its neighbours keep their order."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import penstock
from penstock import TooLarge

pytestmark = pytest.mark.slow

LIMIT = 200
LARGE = {3, 50, 51, 99}
SMALL = [number for number in range(100) if number not in LARGE]


def make_body(number, large=LARGE):
    return b"%-*d" % (LIMIT + 1 + number if number in large else LIMIT, number)


def read_numbers(client, name):
    return [int(entry.body) for entry in client.peek(name, 1000)]


@pytest.fixture(params=["alone", "with_a_consumer"])
def notes(request, client, queue):
    """A queue with a limit. The batches of a client that has a consumer leave through a lane."""
    client.create_queue(f"{queue}-notes", max_message=LIMIT)
    if request.param == "alone":
        yield f"{queue}-notes"
    else:
        with client.consumer(queue):
            yield f"{queue}-notes"


def test_only_the_large_messages_are_refused(client, notes):
    producer = client.producer(notes, linger="1h")
    receipts = [producer.send(make_body(number), {"number": number}) for number in range(100)]
    with pytest.raises(TooLarge, match="4 messages were refused"):
        producer.flush()

    assert read_numbers(client, notes) == SMALL
    assert [entry.headers["number"] for entry in client.peek(notes, 100)] == SMALL
    assert [receipts[number].wait() for number in SMALL] == [*range(96)]
    for number in LARGE:
        with pytest.raises(TooLarge, match=f"a body has {LIMIT + 1 + number} bytes"):
            receipts[number].wait()


def test_a_large_message_costs_at_most_two_requests(client, notes, monkeypatch):
    counts = []
    append = penstock.client.messages.producer._append

    def count_append(connection, queue, batch, first, count, then):
        counts.append(count)
        append(connection, queue, batch, first, count, then)

    monkeypatch.setattr("penstock.client.messages.producer._append", count_append)
    large = range(5, 900, 100)
    producer = client.producer(notes, linger="1h")
    for number in range(900):
        producer.send(make_body(number, large))
    with pytest.raises(TooLarge):
        producer.flush()

    assert read_numbers(client, notes) == [number for number in range(900) if number not in large]
    assert 2 <= len(counts) <= 2 * len(large) + 2


def test_each_neighbour_keeps_its_delay(client, notes):
    producer = client.producer(notes, linger="1h")
    for number, delay in ((3, "1h"), (4, "1ms"), (5, "1h")):
        producer.send(make_body(number), delay=delay)
    with pytest.raises(TooLarge):
        producer.close()

    assert int(client.consumer(notes).receive(timeout=60).body) == 4
    assert client.describe(notes).delayed == 1


def test_an_async_producer_of_a_topic_refuses_only_the_large_events(client, daemon, queue):
    client.create_topic(topic := f"{queue}-topic", max_message=LIMIT)
    client.create_group(topic, "reader")

    async def publish():
        async with penstock.connect_async(daemon.endpoint) as sender, sender.producer(topic) as producer:
            for number in range(100):
                await producer.send_json("x" * LIMIT if number in LARGE else number)

    with pytest.raises(TooLarge):
        asyncio.run(publish())
    assert [int(entry.body) for entry in client.peek(topic, 100, group="reader")] == SMALL


def test_a_producer_that_knows_the_limit_lets_nothing_overtake(client, notes):
    producer = client.producer(notes, linger="1h", batch_max=7)
    with pytest.raises(TooLarge):
        producer.send(make_body(3)).wait()

    for number in range(100):
        options = {5: {"id": str(number)}, 9: {"once": f"{notes}-{number}"}}.get(number % 10, {})
        producer.send(make_body(number), **options)
    with pytest.raises(TooLarge, match="4 messages were refused"):
        producer.flush()
    assert read_numbers(client, notes) == SMALL

    client.configure(notes, max_message=None)
    producer.send(make_body(99), once=f"{notes}-99")
    producer.send(make_body(9), once=f"{notes}-9")
    producer.send(make_body(3))
    producer.send(make_body(4))
    producer.close()
    assert read_numbers(client, notes) == [*SMALL, 99, 3, 4]


def send_in_one_turn(daemon, name, send, prepare=None):
    """Return the outcomes of the receipts of `send`, all of whose batches leave before the first reply is read."""

    async def play():
        async with penstock.connect_async(daemon.endpoint) as client:
            producer = await client.producer(name, linger="1h", batch_max=3)
            if prepare is not None:
                await prepare(client, producer)
            receipts = await asyncio.gather(*send(producer))
            return await asyncio.gather(*(receipt.wait() for receipt in receipts), return_exceptions=True)

    return asyncio.run(play())


@pytest.mark.parametrize("has_consumer", [False, True])
def test_neighbours_are_refused_with_the_reason_if_a_later_message_is_stored(client, daemon, queue, has_consumer):
    async def add_limit(sender, producer):
        if has_consumer:  # A lane has several requests in flight only once it has found its queue unlimited.
            consumers.append(await sender.consumer(f"{queue}-other"))
            for _ in range(2):
                await asyncio.gather(*(producer.send_many([b"0"]) for _ in range(8)))
                await producer.flush()
        await sender.configure(queue, max_message=LIMIT)

    consumers = []
    client.create_queue(f"{queue}-other")
    outcomes = send_in_one_turn(daemon, queue, lambda it: [it.send(make_body(n)) for n in range(2, 8)], add_limit)

    assert [number for number in read_numbers(client, queue) if number] == [5, 6, 7]
    assert [type(outcome) for outcome in outcomes] == [TooLarge] * 3 + [int] * 3
    assert ["a later message" in str(error) for error in outcomes[:3]] == [True, False, True]


def test_several_refused_batches_in_flight_keep_their_order(client, daemon, queue):
    client.configure(queue, max_message=LIMIT)
    send_in_one_turn(daemon, queue, lambda it: [it.send(make_body(n, {1, 3, 4, 5, 8})) for n in range(9)])
    assert read_numbers(client, queue) == [0, 2, 6, 7]


def test_neighbours_get_their_own_refusal(client, notes):
    client.configure(notes, max_messages=1)
    client.producer(notes).send(b"0").wait()
    producer = client.producer(notes, linger="1h")
    large, small = [producer.send(make_body(number)) for number in (3, 4)]
    with pytest.raises(penstock.QueueFull):
        small.wait()
    with pytest.raises(TooLarge):
        large.wait()


def test_a_bulk_send_is_still_refused_as_a_whole(client, notes):
    with pytest.raises(TooLarge):
        client.producer(notes).send_many([make_body(number) for number in range(5)]).wait()
    assert read_numbers(client, notes) == []


def test_a_thread_whose_message_is_stored_is_not_told_of_a_refusal_that_its_sender_knows(client, notes):
    producer = client.producer(notes, linger="1h")
    producer.send(make_body(2))
    with ThreadPoolExecutor(1) as thread, pytest.raises(TooLarge):
        thread.submit(lambda: producer.send(make_body(3)).wait()).result()
    producer.flush()
    assert read_numbers(client, notes) == [2]


def test_neighbours_are_stored_once_after_an_outage(own_daemon):
    with penstock.connect(own_daemon.endpoint, retry_for=60) as client:
        client.create_queue("notes", max_message=LIMIT)
        producer = client.producer("notes", linger="1h")
        own_daemon.kill()
        for number in range(100):
            producer.send(make_body(number))
        producer.send_open()
        own_daemon.start()
        with pytest.raises(TooLarge, match="4 messages were refused"):
            producer.flush()
        assert read_numbers(client, "notes") == SMALL
