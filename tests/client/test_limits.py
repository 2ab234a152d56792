"""Bounds in bytes, time and number, and how pauses are spread: through the client, against a real broker."""

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

LIMIT_S = 20.0


def test_a_queue_that_is_full_of_bytes_refuses_until_some_are_done(client: penstock.Client, queue: str) -> None:
    client.configure(queue, max_bytes=1500)
    with client.producer(queue) as producer, client.consumer(queue, prefetch=0) as consumer:
        producer.send(bytes(1000)).wait(LIMIT_S)
        with pytest.raises(penstock.QueueFull, match="max_bytes"):
            producer.send(bytes(1000)).wait(LIMIT_S)
        message = consumer.receive(LIMIT_S)
        assert message is not None
        message.ack().wait(LIMIT_S)
        assert producer.can_send()
        assert producer.send(bytes(1000)).wait(LIMIT_S) == 1


@pytest.mark.slow
def test_a_result_is_forgotten_after_its_time(client: penstock.Client, queue: str) -> None:
    client.configure(queue, result_ttl="50ms")
    job = client.submit(queue, 1)
    with client.consumer(queue) as consumer:
        message = consumer.receive(LIMIT_S)
        assert message is not None
        message.complete(2).wait(LIMIT_S)
    wait_until(lambda: client.job(job.id).status() == "expired", "its result is forgotten")
    with pytest.raises(penstock.NotFound, match="no longer kept"):
        client.job(job.id).result(0)


def test_a_consumer_leases_no_more_than_its_prefetch(client: penstock.Client, queue: str) -> None:
    with client.producer(queue) as producer:
        producer.send_many([b"%d" % number for number in range(50)]).wait(LIMIT_S)
    with client.consumer(queue, prefetch=4) as consumer:
        for taken in range(1, 20):
            assert consumer.receive(LIMIT_S) is not None
            assert taken <= client.describe(queue).leased <= taken + 4


def test_what_failed_together_does_not_come_back_together(client: penstock.Client, queue: str) -> None:
    client.configure(queue, retry_delay="1h", retry_jitter=50)
    jobs = client.submit_many(queue, range(20))
    with client.consumer(queue) as consumer:
        messages: list[penstock.Message] = []
        while len(messages) < 20:
            messages += consumer.receive_many(20, LIMIT_S)
        consumer.nack_many(messages).wait(LIMIT_S)
    pauses_ms = []
    for job in jobs:
        seen = job.describe()
        assert seen.due_ms is not None
        pauses_ms.append(seen.due_ms - seen.history[-1].at_ms)
    assert len(set(pauses_ms)) > 10
    assert 1_800_000 <= min(pauses_ms) <= max(pauses_ms) <= 3_600_000


def refusal(daemon: PrivateDaemon) -> penstock.LimitReached | None:
    """What a new client is told. None: the broker has not answered in its short time."""
    with pytest.raises((penstock.LimitReached, penstock.Timeout)) as caught:
        penstock.connect(daemon.endpoint, retry_for=0.3)
    return caught.value if isinstance(caught.value, penstock.LimitReached) else None


@pytest.mark.slow
def test_the_limits_of_a_daemon_are_named_and_a_new_client_waits_for_a_free_session() -> None:
    with PrivateDaemon("[limits]\nqueues = 1\nsessions = 1\n") as daemon:
        with penstock.connect(daemon.endpoint) as client:
            client.create_queue("one")
            with pytest.raises(penstock.LimitReached, match=r"the limit is 1 .*\[limits\] queues") as caught:
                client.create_queue("two")
            assert not caught.value.retryable
            assert "[limits] sessions" in str(wait_until(lambda: refusal(daemon), "the broker answers a new client"))
        with penstock.connect(daemon.endpoint, retry_for=LIMIT_S) as next_one:
            assert next_one.describe("one").ready == 0
