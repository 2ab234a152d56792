"""Acks wait for the sends of other threads, tasks and clients. Used ids and keys drop nothing unnoticed."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.messages import lane, loose_sends

pytestmark = pytest.mark.slow


@pytest.fixture
def service(daemon):
    with suppress(penstock.PenstockError), penstock.connect(daemon.endpoint) as client:
        yield client


@pytest.fixture
def second(daemon):
    with suppress(penstock.PenstockError), penstock.connect(daemon.endpoint) as client:
        yield client


@pytest.fixture
def thread():
    with ThreadPoolExecutor(1) as pool:
        yield lambda function, *args, **options: pool.submit(function, *args, **options).result(60)


@pytest.fixture
def full(client, queue):
    """Give `queue` one input, and return the name of a full queue."""
    client.producer(queue).send(b"input").wait()
    client.create_queue(name := f"{queue}-out", max_messages=1, max_message=100)
    client.producer(name).send(b"old", id="old").wait()
    return name


def read(client, queue):
    return [message.body for message in client.peek(queue, 100)]


def call(function, *args):
    return function(*args)


@pytest.mark.parametrize("way", ["thread", "client", "thread and client"])
def test_an_ack_waits_for_a_send_of_another_thread_or_client(client, service, second, thread, queue, full, way):
    producer = (second if "client" in way else service).producer(full, linger="1h")
    message = service.consumer(queue).receive(60)
    (thread if "thread" in way else call)(producer.send, b"new")
    receipt = message.ack()
    with pytest.raises(penstock.Timeout):
        receipt.wait(0.2)

    client.configure(full, max_messages=None)
    receipt.wait(60)
    assert (client.describe(queue).done, read(client, full)) == (1, [b"old", b"new"])


def test_an_ack_waits_for_a_task_that_was_started_before_the_receive(client, daemon, queue, full):
    async def write(producer, bodies):
        await producer.send(await bodies.get())

    async def serve():
        async with penstock.connect_async(daemon.endpoint) as own, own.consumer(queue) as consumer:
            bodies = asyncio.Queue()
            writer = asyncio.create_task(write(await own.producer(full), bodies))
            message = await consumer.receive(60)
            bodies.put_nowait(b"new")
            await writer
            receipt = await message.ack()
            with pytest.raises(penstock.Timeout):
                await receipt.wait(0.2)
            client.configure(full, max_messages=None)
            await receipt.wait(60)

    asyncio.run(serve())
    assert (client.describe(queue).done, read(client, full)) == (1, [b"old", b"new"])


@pytest.mark.parametrize(("body", "error"), [(b"new", penstock.QueueFull), (b"x" * 200, penstock.TooLarge)])
def test_a_final_refusal_releases_the_input_and_later_sends_raise(
    service, thread, queue, full, monkeypatch, body, error
):
    monkeypatch.setattr(lane, "MISSING_MS", 50)
    monkeypatch.setattr(loose_sends, "REFUSAL_GRACE_MS", 10)
    consumer = service.consumer(queue)
    message = consumer.receive(60)
    thread(service.producer(full).send, body)
    with pytest.raises(error):
        message.ack().wait(60)

    again = consumer.receive(60)
    assert (again.body, again.failures) == (b"input", 0)
    with pytest.raises(error):
        thread(service.producer(full).send, body)
    again.ack().wait(60)


def test_a_transaction_raises_the_refusal_of_another_thread(client, service, thread, queue, full, monkeypatch):
    monkeypatch.setattr(loose_sends, "REFUSAL_GRACE_MS", 10)
    message = service.consumer(queue).receive(60)
    thread(service.producer(full).send, b"x" * 200)
    with pytest.raises(penstock.TooLarge), service.transaction() as transaction:
        transaction.ack(message)
    assert client.describe(queue).done == 0


@pytest.mark.parametrize("way", ["receipt", "flush"])
def test_an_ack_goes_ahead_once_the_sender_knows_of_the_refusal(client, service, thread, queue, full, monkeypatch, way):
    monkeypatch.setattr(loose_sends, "REFUSAL_GRACE_MS", 600_000)
    message = service.consumer(queue).receive(60)
    producer = service.producer(full)
    sent = thread(producer.send, b"new")
    receipt = message.ack()
    with pytest.raises(penstock.QueueFull):
        thread(sent.wait if way == "receipt" else producer.flush)
    receipt.wait(10)
    assert client.describe(queue).done == 1


def test_a_thread_that_settles_a_message_claims_its_sends(client, service, thread, queue, full):
    client.producer(queue).send(b"other").wait()
    consumer = service.consumer(queue)
    first, other = consumer.receive(60), consumer.receive(60)
    thread(service.producer(full).send, b"new")
    receipt = first.ack()
    held = thread(other.ack)
    receipt.wait(10)
    assert (client.describe(queue).done, held.done()) == (1, False)


def test_an_ack_does_not_wait_forever_for_a_blocked_event_loop(client, daemon, service, queue, full, monkeypatch):
    monkeypatch.setattr(loose_sends, "MISSING_MS", 50)
    monkeypatch.setattr(loose_sends, "REFUSAL_GRACE_MS", 10)
    message = service.consumer(queue).receive(60)

    async def send_and_block():
        async with penstock.connect_async(daemon.endpoint) as own, own.producer(queue, linger="1h") as producer:
            await producer.send(b"new")
            with pytest.raises(penstock.Timeout, match="event loop"):
                message.ack().wait(60)

    asyncio.run(send_and_block())
    assert client.describe(queue).done == 0


@pytest.mark.parametrize("way", ["own", "thread", "client"])
@pytest.mark.parametrize("is_refused_first", [False, True])
def test_an_unread_receipt_does_not_cost_the_other_outputs(
    client, service, second, thread, queue, full, monkeypatch, way, is_refused_first
):
    monkeypatch.setattr(loose_sends, "REFUSAL_GRACE_MS", 10)
    client.configure(full, max_messages=None)
    message = service.consumer(queue).receive(60)
    producer = (second if way == "client" else service).producer(full)
    receipt = (thread if way == "thread" else call)(lambda: producer.send_many([b"old", b"new"], ids=["old", "new"]))
    if is_refused_first:
        wait_until(lambda: producer.is_answered, "the refusal")
    message.ack().wait(60)
    assert (client.describe(queue).done, read(client, full)) == (1, [b"old", b"new"])
    with pytest.raises(penstock.AlreadyExists):
        receipt.wait()


def test_a_taken_id_names_the_other_messages_without_a_consumer(client, full):
    client.configure(full, max_messages=None)
    producer = client.producer(full)
    producer.send(b"old", id="old")
    producer.send_many([b"old", b"new"], ids=["old", "new"])
    with pytest.raises(penstock.AlreadyExists, match="other messages are not stored"):
        producer.close()


def test_other_content_under_a_used_key_is_refused(client, queue):
    producer = client.producer(queue)
    assert [producer.send(b"first", once=queue).wait() for _ in range(2)] == [0, 0]
    with pytest.raises(penstock.InvalidArgument, match="other content"):
        producer.send(b"second", once=queue).wait()
    producer.send(b"third", once=queue)
    with pytest.raises(penstock.InvalidArgument, match="other content"):
        producer.close()
    assert read(client, queue) == [b"first"]


@pytest.mark.parametrize("is_in_thread", [False, True])
@pytest.mark.parametrize("max_failures", [1, 2])
def test_a_job_that_runs_again_may_repeat_a_key_with_other_content(broker, thread, max_failures, is_in_thread):
    client = broker.connect()
    client.create_queue("mail")
    client.create_queue("q", max_failures=max_failures, retry_delay=0)
    runs = []

    @penstock.task(queue="q")
    def ship():
        runs.append(b"%d" % len(runs))
        send = client.producer("mail").send
        receipt = thread(send, runs[-1], once="shipped") if is_in_thread else send(runs[-1], once="shipped")
        receipt.wait()
        if len(runs) == 1:
            raise ConnectionError

    job = ship.submit(client)
    broker.run_tasks("q", ship)
    if max_failures == 1:
        job = job.retry()
    broker.run_tasks("q", ship)
    assert job.result(0) is None
    assert (runs, read(client, "mail")) == ([b"0", b"1"], [b"0"])

    refused = ship.submit(client)  # A job that has never run must not lose its message.
    broker.run_tasks("q", ship)
    assert "other content" in refused.describe().reason


@pytest.mark.parametrize(
    ("id", "attempt", "is_refused"), [("q/0", "1", True), ("q/0", "2", False), ("q/1", "1", False)]
)
def test_a_command_that_runs_again_may_repeat_a_key(client, queue, monkeypatch, id, attempt, is_refused):
    for name, value in {"ID": id, "KEY": "q/0@abc", "ATTEMPT": attempt}.items():
        monkeypatch.setenv(f"PENSTOCK_JOB_{name}", value)
    producer = client.producer(queue)
    producer.send(b"first", once=queue).wait()
    with pytest.raises(penstock.InvalidArgument) if is_refused else nullcontext():
        producer.send(b"second", once=queue).wait()
    assert read(client, queue) == [b"first"]


@pytest.mark.parametrize(("waits", "runs"), [(False, 1), (True, 2)])
def test_an_input_does_not_fail_for_other_content_under_a_used_key(client, service, queue, full, waits, runs):
    client.configure(full, max_messages=None)
    client.producer(full).send(b"first", once=queue).wait()
    producer = service.producer(full)
    failures = []

    def handle(message):
        failures.append(message.failures)
        assert len(failures) <= runs
        receipt = producer.send(b"second", once=queue)
        if waits:
            receipt.wait()
        consumer.stop()

    with service.consumer(queue) as consumer:
        consumer.run(handle)
    assert (failures, client.describe(queue).done, read(client, full)) == ([0] * runs, 1, [b"old", b"first"])
