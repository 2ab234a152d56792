"""Who learns of a refusal, what is repeated, and which message is blamed."""

import asyncio
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.messages import lane, unsettled
from penstock.client.messages.blame import may_be_fault_of_message

pytestmark = pytest.mark.slow


@pytest.fixture
def service(daemon):
    with suppress(penstock.AlreadyExists, penstock.NotFound), penstock.connect(daemon.endpoint) as client:
        yield client


@pytest.fixture
def out(client, queue):
    client.producer(queue).send(b"input").wait()
    client.create_queue(name := f"{queue}-out")
    client.producer(name).send(b"b", id="b").wait()
    return name


def read(client, queue):
    return b"".join(each.body for each in client.peek(queue, 1000))


def test_each_thread_that_flushes_learns_of_its_own_refusal_once(service):
    producer = service.producer("nowhere")
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second, ThreadPoolExecutor(1) as idle:
        for thread in first, second:
            thread.submit(producer.send, b"x").result()
        errors = [thread.submit(producer.flush).exception() for thread in (first, idle, second, first, second)]
    assert [isinstance(each, penstock.NotFound) for each in errors] == [True, False, True, False, False]


@pytest.mark.parametrize("has_consumer", [False, True])
def test_each_task_that_flushes_learns_of_its_own_refusal(client, daemon, queue, out, has_consumer):
    client.configure(out, max_messages=3)

    async def forward(producer, body):
        await producer.send(body)
        await asyncio.wait_for(producer.flush(), 60)
        return body

    async def serve():
        async with penstock.connect_async(daemon.endpoint) as own, own.producer(out) as producer:
            if has_consumer:
                await (await own.consumer(queue)).receive()
            return await asyncio.gather(*(forward(producer, b"%d" % n) for n in range(8)), return_exceptions=True)

    assert all(isinstance(each, penstock.QueueFull) or each in read(client, out) for each in asyncio.run(serve()))


@pytest.mark.parametrize(
    ("program", "stored"), [("acks", b"bacd"), ("acks late", b"bdac"), ("flushes", b"bd"), ("releases", b"bd")]
)
def test_a_taken_id_splits_only_a_batch_that_would_be_lost(client, service, queue, out, monkeypatch, program, stored):
    monkeypatch.setattr(lane, "REFUSAL_GRACE_MS", 10 if program == "acks late" else 600_000)
    message, producer = service.consumer(queue).receive(60), service.producer(out)
    with service._connection.lock:
        producer.send_many([b"a", b"b", b"c"], ids=[*"abc"])
    producer.send(b"d")
    if program == "acks late":
        wait_until(lambda: b"d" in read(client, out), "the later message")
    elif program == "flushes":
        with pytest.raises(penstock.AlreadyExists):
            producer.flush()
    (message.release() if program == "releases" else message.ack()).wait()
    with suppress(penstock.AlreadyExists):
        producer.close()
    assert read(client, out) == stored


@pytest.mark.parametrize("limit", [None, 1000])
def test_waiting_batches_keep_their_contents_and_offsets(client, service, queue, out, monkeypatch, limit):
    client.configure(out, max_messages=limit)
    service.consumer(queue).receive(60)
    producer, bodies, receipts = service.producer(out), [], []
    for number in range(100):
        bodies[:] = [b"%d" % number] * 2
        receipts.append(producer.send_many(bodies, key=str(number) if number % 2 else None))
    assert [each.wait() for each in receipts] == [*range(1, 201, 2)]
    found = [(int(each.body), each.key) for each in client.peek(out, 1000)[1::2]]
    assert found == [(number, str(number) if number % 2 else None) for number in range(100)]


@pytest.mark.parametrize(("limit", "in_flight"), [(None, 8), (1000, 1)])
def test_only_a_queue_without_limits_gets_several_requests_at_once(client, daemon, queue, out, limit, in_flight):
    client.configure(out, max_messages=limit)

    async def count_in_flight():
        async with penstock.connect_async(daemon.endpoint) as own, own.consumer(queue), own.producer(out) as producer:
            for _ in range(2):
                await producer.flush()
                for _ in range(8):
                    penstock.Producer.send_many(producer, [b"x"])  # The event loop reads no reply in between.
            return producer._lane._in_flight

    assert asyncio.run(count_in_flight()) == in_flight


def test_a_batch_that_is_awaited_before_the_ack_is_stored_whole_or_not_at_all(timed):
    timed.producer("q").send(b"input").wait()
    timed.create_queue("out", max_messages=3)
    timed.producer("out").send(b"a").wait()
    with timed.consumer("q") as consumer, timed.producer("out", linger="1h") as producer:
        consumer.receive(60)
        for body in b"b", b"c", b"d":
            producer.send(body)
        with pytest.raises(penstock.QueueFull):
            producer.flush()
    assert read(timed, "out") == b"a"


def test_a_waiting_ack_ends_linger(client, service, queue, out):
    message = service.consumer(queue).receive(60)
    service.producer(out, linger="1h").send(b"x")
    message.ack()
    wait_until(lambda: client.describe(queue).done, "the ack")


@pytest.mark.parametrize(("trouble", "failures"), [("full", 0), ("late", 0), ("missing", 1)])
def test_a_refused_completion_gives_its_input_back(client, service, queue, out, monkeypatch, trouble, failures):
    monkeypatch.setattr(unsettled, "REFUSAL_GRACE_MS", 10)
    monkeypatch.setattr(unsettled, "MISSING_MS", 0 if trouble == "missing" else 600_000)
    client.configure(out, max_messages=1)
    consumer = service.consumer(queue, lease=3)
    consumer.receive(60).complete(outputs={out if trouble == "full" else "nowhere": [b"x"]})
    assert consumer.receive(60).failures == failures


def test_a_program_that_keeps_the_receipt_can_settle_again(client, service, queue, out, monkeypatch):
    monkeypatch.setattr(unsettled, "REFUSAL_GRACE_MS", 10)
    consumer = service.consumer(queue, lease=600)
    message = consumer.receive(60)
    receipt = message.complete(outputs={"nowhere": [b"x"]})
    wait_until(receipt.done, "the refusal")
    assert consumer.receive(0.2) is None
    message.complete(outputs={out: [b"x"]}).wait()
    assert read(client, out) == b"bx"


def close_a_producer(client, out):
    with client.producer("nowhere") as producer:
        producer.send(b"x")


@pytest.mark.parametrize(
    ("work", "failures"),
    [
        (close_a_producer, 1),
        (lambda client, out: client.job(f"{out}/77").result(), 1),
        (lambda client, out: client.job(f"{out}/0").result(timeout=0.01), 1),
        (lambda client, out: client.producer(out).send_many([b"never", b"fits"]).wait(), 1),
        (lambda client, out: client.producer(out).send(b"fits later").wait(), 0),
    ],
)
def test_an_error_of_penstock_can_be_the_fault_of_the_message(client, daemon, queue, out, work, failures):
    client.configure(out, max_messages=1)
    with pytest.raises(penstock.PenstockError), penstock.connect(daemon.endpoint) as own, own.consumer(queue) as it:
        it.receive(60), work(own, out)
    assert client.consumer(queue).receive(60).failures == failures


def test_the_refusal_of_an_earlier_send_is_not_the_fault_of_the_message(client, daemon, queue, out):
    with (
        pytest.raises(penstock.NotFound),
        penstock.connect(daemon.endpoint) as own,
        own.consumer(queue) as consumer,
        own.producer("nowhere") as producer,
    ):
        producer.send(b"started"), consumer.receive(60)
    assert client.consumer(queue).receive(60).failures == 0


@pytest.mark.parametrize("is_group", [False, True])
def test_only_the_own_queue_or_group_is_excused(client, queue, is_group):
    name = f"{queue}-topic"
    if is_group:
        client.create_topic(name)
    with pytest.raises(penstock.NotFound) as caught:
        client.describe_group(name, "gone")
    assert [may_be_fault_of_message(caught.value, [each]) for each in (name, queue)] == [False, True]


def test_a_broken_pipe_is_excused_only_if_it_is_the_output(monkeypatch):
    reader, writer = os.pipe()
    with open(writer, "w") as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        assert may_be_fault_of_message(BrokenPipeError(), ())
        os.close(reader)
        wait_until(lambda: not may_be_fault_of_message(BrokenPipeError(), ()), "the end of the pipe")
