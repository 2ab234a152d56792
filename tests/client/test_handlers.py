"""`Consumer.run`, JSON messages, and calls that must not look like a success."""

import asyncio
import inspect
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.messages import handlers

pytestmark = pytest.mark.slow


def fill(client, queue, count):
    with client.producer(queue) as producer:
        for number in range(count):
            producer.send_json({"id": number})


def run_in_a_thread(endpoint, queue, handler):
    with penstock.connect(endpoint) as client, client.consumer(queue) as consumer:
        consumer.run(lambda message: handler(consumer, message))


def run_in_a_loop(endpoint, queue, handler):
    async def serve():
        async with penstock.connect_async(endpoint) as client, client.consumer(queue) as consumer:
            await consumer.run(lambda message: handler(consumer, message))

    asyncio.run(serve())


@pytest.mark.parametrize("run", [run_in_a_thread, run_in_a_loop])
def test_a_return_acks_and_an_exception_nacks(client, daemon, queue, caplog, run):
    client.configure(queue, max_failures=1)
    fill(client, queue, 4)

    def handle(consumer, message):
        number = message.json()["id"]
        if number == 3:
            consumer.stop()
        return message.reject(KeyError("unknown")) if number == 2 else 1 / number

    run(daemon.endpoint, queue, handle)
    assert sorted(it.json()["id"] for it in client.peek(f"{queue}.dead")) == [0, 2]
    assert client.describe(queue).done == 2
    assert f"message {queue}/0" in caplog.text
    assert "ZeroDivisionError" in caplog.text


def test_only_different_failures_in_a_row_pause_the_loop(client, queue):
    fill(client, queue, 9)
    with client.consumer(queue) as consumer:
        messages, pauses = [consumer.receive(60) for _ in range(9)], []
        handling = handlers.Handling(consumer, print, is_async=False)
        for message in (messages[0], *messages[:8], messages[0]):
            assert handling.on_error(message, ConnectionError())
            pauses.append(handling.pause_s)
        handling.on_return(messages[8], None)
    assert [*pauses, handling.pause_s] == [0, 0, 0.25, 0.5, 1, 2, 3, 3, 3, 0.75, 0]


@pytest.mark.parametrize("run", [run_in_a_thread, run_in_a_loop])
@pytest.mark.parametrize("error", [penstock.RetryLater("1h"), ExceptionGroup("tasks", [penstock.RetryLater("1h")])])
def test_retry_later_puts_off_only_its_message(client, daemon, queue, run, error):
    fill(client, queue, 4)
    seen = []

    def handle(consumer, message):
        seen.append(message.json()["id"])
        if len(seen) == 4:
            consumer.stop()
        if seen[-1] == 0:
            raise error

    run(daemon.endpoint, queue, handle)
    info = client.describe(queue)
    assert (seen, info.delayed, info.done) == ([0, 1, 2, 3], 1, 3)


def test_the_loop_pauses_if_several_messages_in_a_row_are_put_off(client, queue):
    fill(client, queue, 6)
    with client.consumer(queue) as consumer:
        handling, pauses = handlers.Handling(consumer, print, is_async=False), []
        for number in range(6):
            if number == 4:
                handling.on_return(consumer.receive(60), None)
            else:
                assert handling.on_error(consumer.receive(60), penstock.RetryLater("1h"))
            pauses.append(handling.pause_s)
    assert pauses == [0, 0.25, 0.5, 1, 0, 0]


def test_the_plain_fold_and_transact_refuse_a_coroutine(client, queue):
    async def count(transaction, message=None):
        transaction.add("totals", "visits", 1)

    client.create_topic(topic := f"{queue}-visits")
    fill(client, topic, 3)
    with pytest.raises(penstock.InvalidArgument, match="connect_async"):
        client.fold(topic, "counter", lambda *args: count(*args), wait=60)
    assert [it.failures for it in client.consumer(topic, group="counter").receive_many(3, 60)] == [0] * 3
    with pytest.raises(penstock.InvalidArgument, match="connect_async"):
        client.transact(count, once=topic)
    assert client.answered(topic) is None


def test_a_call_follows_the_batches_before_it(client, queue):
    with client.consumer(queue, prefetch=0), client.producer(queue) as producer:
        for _ in range(3):
            producer.send_many([b"row"])
        with pytest.raises(penstock.Timeout):
            client.call(queue, "end", timeout=1, keep=True)
    assert [it.body == b"row" for it in client.peek(queue)] == [True, True, True, False]


def test_an_asyncio_program_that_never_waits_keeps_its_connection_going(client, daemon, queue):
    async def work():
        async with penstock.connect_async(daemon.endpoint) as own, own.producer(queue) as producer:
            for _ in range(999):  # A full batch would leave anyway.
                await producer.send(b"reading")
                if client.describe(queue).ready >= 5:
                    break
                time.sleep(0.01)  # This is the program's work.
            assert client.describe(queue).ready >= 5
        fill(client, queue, 995)
        done = 0
        async with penstock.connect_async(daemon.endpoint) as own, own.consumer(queue, prefetch=1000) as consumer:
            await (await consumer.receive(60)).ack()
            while done < 5 and consumer._prefetcher.buffered:
                await (await consumer.receive()).ack()
                done = client.describe(queue).done
                time.sleep(0.01)
            assert done >= 5

    asyncio.run(work())


@pytest.mark.parametrize("run", [run_in_a_thread, run_in_a_loop])
def test_stop_interrupts_a_pause(client, daemon, queue, monkeypatch, caplog, run):
    monkeypatch.setattr(handlers, "PAUSES_S", (3600,))
    fill(client, queue, 5)
    calls = []
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run, daemon.endpoint, queue, lambda consumer, _: calls.append(consumer) / 0)
        wait_until(lambda: "the handler has failed" in caplog.text, "the failure")
        calls[0].stop()
        running.result(60)
    assert len(calls) == 1


async def coroutine_function(message):
    pass


def generator_function(message):
    yield message


def interrupt(message):
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    "handler",
    [
        coroutine_function,
        lambda it: coroutine_function(message=it),
        generator_function,
        lambda _: Future(),
        None,
        lambda: 1,
        interrupt,
    ],
)
def test_a_handler_that_cannot_run_costs_no_message(client, queue, handler):
    fill(client, queue, 1)
    with client.consumer(queue) as consumer:
        with pytest.raises(KeyboardInterrupt if handler is interrupt else penstock.InvalidArgument):
            consumer.run(handler)
        assert consumer.receive(60).failures == 0


def complete_with_outputs(client, message, out):
    receipt = message.complete(outputs={out: [b"too large"]})
    wait_until(receipt.done, "the refusal")


def ack_before_flush(client, message, out):
    producer = client.producer(out, linger=60)
    producer.send(b"too large")
    message.ack()
    producer.flush()


def ack_before_close(client, message, out):
    with client.producer("nowhere") as producer:
        producer.send(b"x")
        message.ack()


@pytest.mark.parametrize("handle", [complete_with_outputs, ack_before_flush, ack_before_close])
def test_run_does_not_ack_a_message_whose_output_was_refused(client, queue, handle):
    client.configure(queue, max_failures=1)
    client.create_queue(out := f"{queue}-out", max_message=1)
    fill(client, queue, 1)
    consumer = client.consumer(queue)
    thread = threading.Thread(target=consumer.run, args=[lambda it: handle(client, it, out)], daemon=True)
    thread.start()
    wait_until(lambda: (info := client.describe(queue)).dead + info.done, "the outcome")
    consumer.stop()
    thread.join()
    assert client.describe(queue).dead == 1
    with pytest.raises(penstock.PenstockError):
        consumer.flush()


@pytest.mark.parametrize("value", [7, None, "Zoë \ud800\n", {"lines": [1.5, True, 2**80]}], ids=type)
def test_json_arrives_as_it_was_sent(client, queue, value):
    assert client.producer(queue).send_json(value, {"to": "x"}, key="k").result() == 0
    (message,) = client.peek(queue)
    assert (message.json(), message.key) == (value, "k")
    assert message.headers == {"content-type": "application/json", "to": "x"}


@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda producer, _: producer.send({"id": 1}), "send_json"),
        (lambda producer, _: producer.send_json(float("nan")), "finite numbers"),
        (lambda producer, _: producer.send_json(1j), "complex"),
        (lambda producer, _: producer.publish(b""), "producer.send"),
        (lambda _, message: message.nak(), "message.nack"),
        (lambda _, message: message.nack(ValueError()), "error=error"),
        (lambda _, message: message.nack(delay=1e11), "delay"),
        (lambda _, message: message.reject(404), "give a string"),
        (lambda _, message: message.release(interrupted=True), "give a string"),
        (lambda _, message: message.log({}), "give a string"),
    ],
)
def test_a_wrong_call_raises_at_once_and_leaves_the_message(client, queue, call, words):
    fill(client, queue, 1)
    message = client.consumer(queue).receive(60)
    with pytest.raises((penstock.InvalidArgument, AttributeError), match=words):
        call(client.producer(queue), message)
    message.reject("a long reason " * 5_000).settled()
    assert client.describe(queue).dead == 1


def test_no_public_method_returns_internal_steps():
    classes = [it for name in penstock.__all__ if inspect.isclass(it := getattr(penstock, name))]
    assert penstock.Receipt in classes
    assert not [
        f"{each.__name__}.{name}"
        for each in classes
        for name, method in inspect.getmembers(each, inspect.isfunction)
        if not name.startswith("_") and "Steps[" in str(method.__annotations__.get("return"))
    ]


def test_a_producer_whose_event_loop_has_ended_raises(daemon, queue):
    async def open_producer():
        return await (await penstock.connect_async(daemon.endpoint)).producer(queue)

    producer = asyncio.run(open_producer())
    with pytest.raises(penstock.InvalidArgument, match="event loop"):
        asyncio.run(producer.send(b"x"))
    producer.connection.end()
