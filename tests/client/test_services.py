"""The loop that receives, sends and acknowledges, and the programs around it."""

import asyncio
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import islice

import pytest
from kit.waiting import wait_until

import penstock
from penstock import QueueFull
from penstock.client import process_client
from penstock.client.connection import base_connection
from penstock.client.messages import backlog, held_acks, lane

pytestmark = pytest.mark.slow


@pytest.fixture
def prepare(client, queue):
    def prepare(count, **limits):
        client.producer(queue).send_all(b"%d" % n for n in range(count))
        client.create_queue(f"{queue}-out", **limits)
        return f"{queue}-out"

    return prepare


@pytest.fixture
def service(daemon):
    with suppress(QueueFull, penstock.TooLarge, penstock.NotFound), penstock.connect(daemon.endpoint) as client:
        yield client


@contextmanager
def serving(consumer, handle, limit=1):
    def serve():
        while messages := consumer.receive_many(limit):
            handle(*messages)

    with ThreadPoolExecutor(1) as thread:
        future = thread.submit(serve)
        try:
            yield
        finally:
            consumer.stop()
        future.result()


def drain(client, queue, count):
    with client.consumer(queue) as consumer:
        messages = (consumer.receive(timeout=60) for _ in range(count))
        return [int(message.body) for message in messages if message.ack()]


def counts(client, queue):
    info = client.describe(queue)
    return info.done, info.dead


def commit(client, message):
    with client.transaction() as transaction:
        transaction.ack(message)


WAYS = {
    "ack": lambda client, message: message.ack(),
    "complete": lambda client, message: message.complete(1),
    "outputs": lambda client, message: message.complete(1, outputs={"aside": [b"x"]}),
    "transaction": commit,
}


@pytest.mark.long_except("ack")
@pytest.mark.parametrize("way", WAYS)
def test_a_full_queue_slows_the_service_and_loses_nothing(client, service, queue, prepare, caplog, way):
    out = prepare(100, max_messages=10)
    client.create_queue("aside", exist_ok=True)
    producer = service.producer(out)
    with serving(service.consumer(queue), lambda it: (producer.send(it.body), WAYS[way](service, it))):
        wait_until(lambda: "the acks after them wait" in caplog.text, "the warning")
        assert counts(client, queue)[0] <= client.describe(out).ready == 10
        assert drain(client, out, 100) == [*range(100)]
        wait_until(lambda: counts(client, queue) == (100, 0), "the acks")
    service.close()


def in_a_loop(endpoint, queue, out):
    with penstock.connect(endpoint) as client:
        for message in islice(client.consumer(queue), 60):
            client.producer(out).send(message.body)
            message.ack()


def in_worker_threads(endpoint, queue, out):
    with penstock.connect(endpoint) as client, client.producer(out) as producer, ThreadPoolExecutor(4) as threads:
        [*threads.map(lambda it: (producer.send(it.body), it.ack()), islice(client.consumer(queue), 60))]


def in_child_tasks(endpoint, queue, out):
    async def serve():
        async with penstock.connect_async(endpoint) as it, it.consumer(queue) as consumer, it.producer(out) as producer:
            for _ in range(60):
                message = await consumer.receive()
                await asyncio.gather(producer.send(message.body))
                await message.ack()

    asyncio.run(serve())


def dying_of_flush(endpoint, queue, out):
    with penstock.connect(endpoint) as client, client.consumer(queue) as consumer, client.producer(out) as producer:
        for message in islice(consumer, 60):
            producer.send(message.body)
            message.ack()
        producer.flush()


@pytest.mark.parametrize("program", [in_a_loop, in_worker_threads, in_child_tasks, dying_of_flush])
def test_closing_returns_the_inputs_of_refused_messages(client, daemon, queue, prepare, program):
    out = prepare(60, max_messages=10)
    with pytest.raises(QueueFull):
        program(daemon.endpoint, queue, out)
    left = client.peek(queue, 100)
    assert {int(it.body) for it in (*left, *client.peek(out, 100))} == {*range(60)}
    assert not any(it.failures for it in left)


def test_a_program_that_keeps_its_receipts_is_not_held_up(client, service, queue, prepare, monkeypatch):
    monkeypatch.setattr(held_acks, "HELD_MAX", 20)
    monkeypatch.setattr(backlog, "BYTES_MAX", 3_000)
    out, stored = prepare(200, max_messages=10), {}
    with service.consumer(queue) as consumer, service.producer(out, batch_max=7) as producer:
        sent = [(producer.send(it.body), it.body, it.ack()) for it in islice(consumer, 200)]
        for receipt, body, _ in sent:
            with suppress(QueueFull):
                stored[receipt.wait()] = body
    assert stored == {it.offset: it.body for it in client.peek(out, 100)}
    assert counts(client, queue) == (200, 0), "the program has seen each refusal"


@pytest.mark.parametrize("limit", [(held_acks, "HELD_MAX", 20), (backlog, "BYTES_MAX", 5_000)], ids=["acks", "bytes"])
def test_a_service_waits_at_its_limits_and_can_still_be_stopped(service, queue, prepare, monkeypatch, caplog, limit):
    monkeypatch.setattr(*limit)
    producer, seen = service.producer(prepare(500, max_messages=1), batch_max=2), []
    with serving(service.consumer(queue), lambda it: (producer.send(it.body), seen.append(it.ack()))):
        wait_until(lambda: "the acks after them wait" in caplog.text, "the warning")
        assert len(seen) < 60


def test_a_limit_on_leases_that_stalls_such_a_program_is_explained(client, service, queue, prepare, caplog):
    producer, receipts = service.producer(prepare(20, max_messages=1)), []
    client.configure(queue, max_leased=5)
    with serving(service.consumer(queue, lease=3), lambda it: (receipts.append(producer.send(it.body)), it.ack())):
        wait_until(lambda: "max_leased" in caplog.text, "the warning")


def test_a_send_after_the_ack_is_dropped_and_logged(client, service, queue, prepare, caplog):
    producer = service.producer(out := prepare(30, max_messages=5))
    with serving(service.consumer(queue), lambda it: (it.ack(), producer.send(it.body))):
        wait_until(lambda: counts(client, queue) == (30, 0) and f"{out!r} were refused: " in caplog.text, "the log")


@pytest.mark.parametrize("send", [lambda it: it.send_many([b"4"]), lambda it: it.send(b"4")], ids=["batch", "single"])
@pytest.mark.parametrize(("way", "stored"), [("release", [0, 1, 5]), ("nack", [0, 1, 4, 5]), ("ack", [0, 1, 4, 5])])
def test_a_refusal_drops_the_later_outputs_only_of_a_released_input(client, service, queue, prepare, way, stored, send):
    producer = service.producer(out := prepare(1, max_messages=4))
    message = service.consumer(queue).receive()
    with service._connection.lock:  # No reply is read until everything has been sent.
        if way == "ack":
            message.ack()
        producer.send_many([b"0", b"1"])
        producer.send_many([b"2", b"3", b"3"])
        send(producer)
        if way != "ack":
            getattr(message, way)(delay="1h")
        last = producer.send(b"5")
    last.wait()
    assert drain(client, out, client.describe(out).ready) == stored


def test_only_a_refusal_that_nobody_looks_at_is_logged(service, caplog):
    with pytest.raises(penstock.NotFound):
        service.producer("looked-at").send(b"x").wait()
    service.producer("ignored").send(b"x")
    wait_until(lambda: "'ignored' were refused" in caplog.text, "the warning")
    assert "looked-at" not in caplog.text


@pytest.mark.parametrize("limit", [1, 10])
@pytest.mark.parametrize("trouble", ["max_message", "max_bytes", "missing"])
def test_a_hopeless_output_fails_only_its_input(client, service, queue, prepare, monkeypatch, trouble, limit):
    monkeypatch.setattr(lane, "MISSING_MS", 100)
    producer = service.producer(prepare(30, **({} if trouble == "missing" else {trouble: 5_000})))
    other = service.producer("missing") if trouble == "missing" else producer
    client.configure(queue, max_failures=2)

    def handle(*messages):
        for message in messages:
            other.send(bytes(9_000)) if message.body == b"13" else producer.send(message.body)
        consumer.ack_many(messages)

    with serving(consumer := service.consumer(queue), handle, limit):
        wait_until(lambda: sum(counts(client, queue)) == 30, "all messages")
    assert [it.body for it in client.peek(f"{queue}.dead")] == [b"13"]


async def send_directly(producer, body):
    await producer.send(body)


async def send_in_a_task(producer, body):
    await asyncio.gather(producer.send(body))


@pytest.mark.long_except("send_directly")
@pytest.mark.parametrize("send", [send_directly, send_in_a_task])
def test_a_hopeless_output_of_one_task_fails_no_neighbour(client, daemon, queue, prepare, caplog, send):
    out = prepare(2, max_message=5_000)
    client.configure(queue, max_failures=1)

    async def handle(message, producer, is_sent):
        if message.offset:
            await send(producer, bytes(9_000))
            is_sent.set()
            await asyncio.to_thread(wait_until, lambda: sum(counts(client, queue)), "the end of the neighbour")
        else:
            await is_sent.wait()
            await send(producer, message.body)
        await message.ack()

    async def serve():
        async with penstock.connect_async(daemon.endpoint) as it, it.consumer(queue) as consumer:
            producer, is_sent = await it.producer(out), asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                for _ in range(2):
                    tasks.create_task(handle(await consumer.receive(), producer, is_sent))

    with pytest.raises(penstock.TooLarge):
        asyncio.run(serve())
    assert [it.body for it in client.peek(f"{queue}.dead")] == [b"1"]
    assert counts(client, queue) == (1, 1)
    assert f"message {queue}/1 has failed" in caplog.text


def test_an_ack_stands_if_it_follows_the_error_of_closing_a_producer(client, service, queue, prepare):
    out = prepare(1, max_message=1)
    message = service.consumer(queue).receive(timeout=60)
    with pytest.raises(penstock.TooLarge), service.producer(out) as producer:
        producer.send(b"too large")
    message.ack().wait()
    assert counts(client, queue) == (1, 0)


@pytest.mark.parametrize(
    ("first_count", "acked", "warning"), [(2, 1, "raise the queue's limit"), (20, 0, "the acks after them wait")]
)
def test_sends_into_the_own_full_queue_wait_at_the_limit(
    client, service, queue, prepare, monkeypatch, caplog, first_count, acked, warning
):
    # Two sends stay below the limit. Twenty cannot all be in flight, so they reach it however late the refusal comes.
    monkeypatch.setattr(backlog, "BYTES_MAX", 3_000)
    prepare(10)
    client.configure(queue, max_messages=10)
    producer = service.producer(queue, batch_max=1)

    def handle(message):
        if message.offset < 10:
            for _ in range(20 if message.offset else first_count):
                producer.send(b"output")
        message.ack()

    with serving(service.consumer(queue), handle):
        wait_until(lambda: warning in caplog.text, "the warning")
        wait_until(lambda: counts(client, queue) == (acked, 0), "the acks before the limit")
        client.configure(queue, max_messages=1_000)
        wait_until(lambda: counts(client, queue) == (10 + first_count + 9 * 20, 0), "both generations")
    service.close()


@pytest.mark.parametrize("is_ack_late", [False, True])
def test_the_loss_of_sends_into_the_own_full_queue_is_announced_and_counted(
    client, service, queue, prepare, monkeypatch, caplog, is_ack_late
):
    monkeypatch.setattr(lane, "WARN_INTERVAL_MS", 3_600_000)
    prepare(2)
    client.configure(queue, max_messages=2)
    producer, message = service.producer(queue), service.consumer(queue).receive(timeout=60)
    producer.send_many([b"a", b"b"])
    if is_ack_late:
        wait_until(lambda: "the acks after them wait" in caplog.text, "the first warning")
    message.ack().wait()
    wait_until(lambda: "are lost if the program ends" in caplog.text, "the warning")
    with pytest.raises(QueueFull):
        service.close()
    assert f"2 messages for {queue!r} are lost" in caplog.text
    assert caplog.text.count("are lost if the program ends") == 1


def test_the_loss_of_sends_is_announced_if_a_transaction_has_acked_their_input(client, service, queue, prepare, caplog):
    prepare(2)
    client.configure(queue, max_messages=2)
    producer, message = service.producer(queue), service.consumer(queue).receive(timeout=60)
    producer.send_many([b"a", b"b"])
    commit(service, message)
    wait_until(lambda: "are lost if the program ends" in caplog.text, "the warning")
    with pytest.raises(QueueFull):
        service.close()
    assert f"2 messages for {queue!r} are lost" in caplog.text


def test_sends_at_risk_are_announced_behind_the_sends_for_a_message_in_hand(client, service, queue, prepare, caplog):
    prepare(2)
    client.configure(queue, max_messages=2)
    producer, consumer = service.producer(queue), service.consumer(queue)
    for _ in range(2):
        message = consumer.receive(timeout=60)
        producer.send_many([b"a", b"b"])
    message.ack().wait()
    wait_until(lambda: "are lost if the program ends" in caplog.text, "the warning")


@pytest.mark.parametrize("gets_room", [False, True])
def test_no_loss_is_announced_while_another_full_queue_holds_the_ack(
    client, service, queue, prepare, caplog, gets_room
):
    out = prepare(2, max_messages=1)
    client.configure(queue, max_messages=2)
    client.producer(out).send(b"0").wait()
    message = service.consumer(queue).receive(timeout=60)
    service.producer(out).send(b"1")
    service.producer(queue).send_many([b"a", b"b"])
    message.ack()
    wait_until(lambda: f"messages for {queue!r}" in caplog.text, "a warning")
    assert "are lost" not in caplog.text
    if gets_room:
        assert drain(client, out, 2) == [0, 1]
        wait_until(lambda: "are lost if the program ends" in caplog.text, "the warning after the ack")
    else:
        with pytest.raises(QueueFull):
            service.close()
        assert counts(client, queue) == (0, 0)
        assert "are lost" not in caplog.text


def test_a_service_can_send_into_its_own_full_queue(client, service, queue, prepare):
    prepare(10)
    client.configure(queue, max_messages=10)
    producer = service.producer(queue)

    def handle(message):
        for _ in range(2 * (len(message.body) < 3)):
            producer.send(message.body + b"+")
        message.ack()

    with serving(service.consumer(queue), handle):
        wait_until(lambda: counts(client, queue) == (70, 0), "three generations")


@pytest.mark.parametrize("limit", [1, 10])
def test_an_exception_makes_only_the_culprit_a_dead_letter(client, daemon, queue, prepare, limit):
    prepare(30)
    for _ in range(12):
        with suppress(ZeroDivisionError), penstock.connect(daemon.endpoint) as own, own.consumer(queue) as consumer:
            while sum(counts(client, queue)) < 30:
                messages = consumer.receive_many(limit, timeout=0.1)
                consumer.ack_many([it for it in messages if 1 / (int(it.body) - 13)])
    assert counts(client, queue) == (29, 1)


@pytest.mark.parametrize(
    ("error", "failures"),
    [
        (ValueError(), 1), (ExceptionGroup("", [KeyError()]), 1), (KeyboardInterrupt(), 0), (SystemExit(), 0),
        (asyncio.CancelledError(), 0), (penstock.Timeout("away"), 0), (BrokenPipeError(), 1),
    ],
)  # fmt: skip
def test_only_some_exceptions_blame_the_message(client, daemon, queue, prepare, error, failures):
    async def serve():
        with suppress(type(error)):
            async with penstock.connect_async(daemon.endpoint) as own, own.consumer(queue) as consumer:
                async for _ in consumer:
                    raise error

    prepare(1)
    asyncio.run(serve())
    assert client.consumer(queue).receive(timeout=60).failures == failures


def test_a_message_that_was_passed_over_but_kept_stays_leased_and_is_named(client, service, queue, prepare, caplog):
    prepare(3)
    consumer = service.consumer(queue, lease=3)
    in_work = consumer.receive(timeout=60)
    kept = []
    with serving(consumer, lambda it: kept.append(it) if it.offset == 1 else it.ack()):
        wait_until(lambda: f"message {queue}/1, which stays leased" in caplog.text, "the warning")
        assert client.describe(queue).leased == 2
    assert in_work.id not in caplog.text


@pytest.mark.long
def test_the_loop_outlasts_an_outage_only_without_a_limit(own_daemon, caplog):
    with (
        penstock.connect(own_daemon.endpoint, retry_for=None) as patient,
        penstock.connect(own_daemon.endpoint) as hasty,
    ):
        patient.create_queue("q")
        hasty._connection.retry_for(500)
        with serving(patient.consumer("q"), lambda it: it.complete("back")):
            own_daemon.kill()
            with pytest.raises(penstock.Timeout):
                next(iter(hasty.consumer("q")))
            wait_until(lambda: "the client keeps waiting" in caplog.text, "the warning")
            own_daemon.start()
            assert patient.call("q", {}, timeout=60) == "back"


@pytest.mark.long
def test_the_default_client_waits_longer_for_a_result_than_for_a_submission(own_daemon):
    client = penstock.connect(own_daemon.endpoint)
    process_client._make_impatient(client, {})
    with client, ThreadPoolExecutor() as threads:
        client.create_queue("q")
        job = client.submit("q", {})
        client._connection.retry_for(200)
        own_daemon.kill()
        waiting = threads.submit(job.result)
        for _ in range(3):
            with pytest.raises(penstock.Timeout):
                client.submit("q", {})
        own_daemon.start()
        with penstock.connect(own_daemon.endpoint) as other, serving(other.consumer("q"), lambda it: it.complete(1)):
            assert waiting.result(60) == 1


def press_ctrl_c(consumer):
    raise KeyboardInterrupt


@pytest.mark.long
@pytest.mark.parametrize(
    ("end", "error"), [(penstock.Consumer.stop, penstock.Timeout), (press_ctrl_c, KeyboardInterrupt)]
)
def test_a_service_without_a_limit_can_be_ended_during_an_outage(own_daemon, monkeypatch, end, error):
    monkeypatch.setattr(base_connection, "LONG_OUTAGE_MS", 200)

    def serve():
        with penstock.connect(own_daemon.endpoint, retry_for=None) as client:
            client.create_queue("q")
            client.producer("q").send(b"input").wait()
            with client.consumer("q") as consumer, client.producer("q", batch_max=1) as producer:
                for message in consumer:
                    own_daemon.kill()
                    producer.send(b"output")
                    message.ack()
                    end(consumer)
                    producer.send_many([bytes(17 << 20)])  # This call waits for room.

    with pytest.raises(error):
        serve()
    own_daemon.start()
    with penstock.connect(own_daemon.endpoint) as client:
        assert client.describe("q").done == 0


def test_a_timeout_does_not_end_an_async_iteration(client, daemon, queue):
    async def serve():
        async with penstock.connect_async(daemon.endpoint) as own, own.consumer(queue) as consumer:
            messages = aiter(consumer)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(messages), 0.01)
            client.producer(queue).send(b"row").wait()
            assert (await anext(messages)).body == b"row"
            await messages.aclose()
            assert await anext(messages, None) is None

    asyncio.run(serve())


@pytest.mark.parametrize("linger", [0, 0.01])
def test_dropped_producers_send_their_messages_and_are_freed(client, service, queue, linger):
    producers = weakref.WeakSet()
    for _ in range(20):
        producers.add(producer := service.producer(queue, linger=linger))
        producer.send(b"x")
    wait_until(lambda: client.describe(queue).ready == 20, "the messages")
    wait_until(lambda: (gc.collect(), len(producers))[1] <= 2, "the replies, which free the producers")


def test_dropped_clients_get_a_warning(daemon, caplog):
    connections = [penstock.connect(daemon.endpoint)._connection for _ in range(20)]
    for connection in connections:
        connection.close()
    assert "clients were dropped unclosed" in caplog.text


def test_the_dead_job_of_a_failed_call_is_listed(client, service, queue):
    with serving(service.consumer(queue), lambda it: it.reject("bad")), pytest.raises(penstock.JobFailed):
        client.call(queue, {})
    assert client.job(f"{queue}/0").status() == "dead"
