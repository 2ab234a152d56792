"""A message that a loop skips is delivered again, and a message that the program keeps stays leased."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.messages.unsettled import SKIPPED

pytestmark = pytest.mark.slow

LEASE = "600ms"


def skip_in_for(consumer, client):
    for message in consumer:
        if message.attempt > 1:
            message.ack()


def skip_in_while(consumer, client):
    while message := consumer.receive():
        if message.attempt > 1:
            message.ack()


def skip_in_script(consumer, client):
    exec("for message in consumer:\n    if message.attempt > 1: message.ack()", {"consumer": consumer})


def skip_after_conflict(consumer, client):
    table = f"{consumer.queue}-rows"
    client.create_table(table)
    for message in consumer:
        with suppress(penstock.Conflict), client.transaction() as transaction:
            transaction.ack(message)
            if message.attempt == 1:
                transaction.expect(table, "missing")


def keep_in_list(consumer, client):
    messages = []
    for message in consumer:
        messages.append(message)
        del message  # The list now has the only reference.
    consumer.ack_many(messages).wait()


def keep_in_variable(consumer, client):
    first = consumer.receive()
    second = consumer.receive()
    assert second is None
    first.ack().wait()


def keep_in_transaction(consumer, client):
    with client.transaction() as transaction:
        while message := consumer.receive():
            transaction.ack(message)


@contextmanager
def running(loop, client, queue):
    with client.consumer(queue, lease=LEASE) as consumer, ThreadPoolExecutor(1) as thread:
        future = thread.submit(loop, consumer, client)
        try:
            yield
        finally:
            consumer.stop()
        future.result()


@pytest.mark.parametrize("loop", [skip_in_for, skip_in_while, skip_in_script, skip_after_conflict])
def test_a_skipped_message_is_delivered_again_even_if_it_is_the_last(client, queue, caplog, loop):
    client.producer(queue).send_all([b"first", b"last"])
    with running(loop, client, queue):
        wait_until(lambda: client.describe(queue).done == 2, "both messages have come back")
    assert f"the program has dropped message {queue}/0" in caplog.text


def test_a_message_that_an_asyncio_loop_skips_counts_as_failed(daemon, client):
    client.create_queue("skipped", max_failures=1)
    client.producer("skipped").send(b"only").wait()

    async def skip(consumer):
        async for _ in consumer:
            pass

    async def serve():
        async with (
            penstock.connect_async(daemon.endpoint) as service,
            service.consumer("skipped", lease=LEASE) as consumer,
        ):
            loop = asyncio.create_task(skip(consumer))
            await asyncio.to_thread(wait_until, lambda: client.describe("skipped").dead, "the message is dead")
            consumer.stop()
            await loop

    asyncio.run(serve())
    assert SKIPPED in str(client.peek("skipped.dead")[0].all_headers)


@pytest.mark.parametrize("loop", [keep_in_list, keep_in_variable, keep_in_transaction])
def test_a_message_that_the_program_keeps_can_be_acked_later(client, queue, caplog, loop):
    client.producer(queue).send(b"only").wait()
    with running(loop, client, queue):
        wait_until(lambda: "which stays leased" in caplog.text, "the message has been passed over for a whole lease")
    assert client.describe(queue).done == 1
    assert "has dropped" not in caplog.text
