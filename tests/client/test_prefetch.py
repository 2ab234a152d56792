"""How a consumer asks for messages, against a broker that says what a test tells it to say."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.messages import prefetch
from penstock.protocol import wire
from penstock.testing import Broker

LIMIT_S = 20.0
NOTHING = {"lease": None, "ends_ms": 0, "ranges": []}
ONE = {"lease": 7, "ends_ms": 2**40, "ranges": [[0, 1, 1, 0, 0]]}


def after(empty: int) -> Any:
    """A broker that has nothing for so many pulls, then one message."""
    pulls = [0]

    def handle(request: wire.Request) -> Any:
        if request.op != "pull":
            return "ok", {}, None
        pulls[0] += 1
        return ("ok", NOTHING, None) if pulls[0] <= empty else ("ok", ONE, wire.pack_payload([b"body"]))

    return handle


@pytest.mark.slow
def test_without_prefetch_a_receive_pulls_again_until_a_message_comes(fake: Any) -> None:
    fake.handle = after(2)
    with penstock.connect(fake.endpoint) as client, client.consumer("work", prefetch=0) as consumer:
        message = consumer.receive(timeout=LIMIT_S)
        assert message is not None
        assert message.body == b"body"
    waits = [request.args["wait_ms"] for request in fake.heard if request.op == "pull"]
    assert len(waits) == 3
    assert waits == sorted(waits, reverse=True)  # never longer than what is left of the time


@pytest.mark.slow
def test_without_prefetch_and_timeout_a_receive_pulls_for_ever(fake: Any) -> None:
    fake.handle = after(1)
    with penstock.connect(fake.endpoint) as client, client.consumer("work", prefetch=0) as consumer:
        assert consumer.receive() is not None


def test_a_short_wait_that_came_to_nothing_does_not_spoil_the_next_one(fake: Any) -> None:
    fake.handle = after(1)
    with penstock.connect(fake.endpoint) as client, client.consumer("work", prefetch=0) as consumer:
        assert consumer.receive(timeout=0) is None  # its pull is on its way, and will bring nothing
        assert consumer.receive(timeout=LIMIT_S) is not None


def test_a_wait_that_is_over_here_is_ended_at_the_daemon_too(fake: Any) -> None:
    """Its clock may be behind, and what it did not hear of is sent again when it is back."""
    fake.handle = lambda request: None if request.op == "pull" else ("ok", {}, None)
    fake.ended_wait = ("ok", NOTHING, None)
    with penstock.connect(fake.endpoint) as client, client.consumer("work", prefetch=0) as consumer:
        assert consumer.receive(timeout=0.05) is None
        asked, ended = [request for request in fake.heard if request.op in ("pull", "end_wait")]
        assert asked.args["wait_ms"] > 0
        assert (ended.op, ended.args) == ("end_wait", {"sequence": asked.sequence})


def test_what_comes_as_the_wait_is_ended_is_received(fake: Any) -> None:
    fake.handle = lambda request: None if request.op == "pull" else ("ok", {}, None)
    fake.ended_wait = ("ok", ONE, wire.pack_payload([b"body"]))
    with penstock.connect(fake.endpoint) as client, client.consumer("work", prefetch=0) as consumer:
        assert consumer.receive(timeout=0.05) is not None


@pytest.mark.slow
def test_a_message_that_comes_after_the_receive_ended_is_given_back(fake: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prefetch, "LAST_REPLY_TIMEOUT_S", 0.0)
    late = threading.Event()

    def handle(request: wire.Request) -> Any:
        if request.op != "pull":
            return "ok", {}, None
        if request.args["wait_ms"]:
            return None
        late.wait(LIMIT_S)
        return "ok", ONE, wire.pack_payload([b"body"])

    fake.handle = handle
    with penstock.connect(fake.endpoint) as client, client.consumer("work", prefetch=0) as consumer:
        assert consumer.receive(timeout=0.05) is None
        late.set()
        deadline_s = time.monotonic() + LIMIT_S
        while not any(request.op == "release" for request in fake.heard):
            assert time.monotonic() < deadline_s
            time.sleep(0.005)
        assert consumer._prefetcher.buffered == 0


def test_a_message_published_after_a_wait_is_not_leased(timed: penstock.Client) -> None:
    """The clock of this broker stands still: it would wait forever."""
    with timed.consumer("q", prefetch=0) as consumer, timed.producer("q") as producer:
        assert consumer.receive(timeout=0.01) is None
        producer.send(b"for others").wait(LIMIT_S)
        assert (timed.describe("q").ready, timed.describe("q").leased) == (1, 0)


def test_a_pull_that_has_its_answer_when_the_consumer_closes_leases_nothing_more(broker: Broker) -> None:
    with penstock.connect(broker.endpoints) as client:
        client.create_queue("q")
        client.producer("q").send(b"body").wait(LIMIT_S)
        consumer = client.consumer("q", renew=False, prefetch=1000)
        assert consumer.receive(timeout=LIMIT_S) is not None
        wait_until(lambda: client.status()["parked"], "the next pull to wait")
        with client._connection.lock:  # the client reads no answer
            broker.advance("1m")  # the lease ends; the next pull gets the message, and its lease ends, too
            consumer.retire()
        info = client.describe("q")
        assert (info.ready, info.leased) == (1, 0)


def test_without_prefetch_no_time_is_enough_for_what_is_there(client: penstock.Client, queue: str) -> None:
    with client.consumer(queue, prefetch=0) as consumer, client.producer(queue) as producer:
        producer.send(b"there").wait(LIMIT_S)
        assert consumer.receive(timeout=0) is not None
        assert consumer.receive(timeout=0) is None


@pytest.mark.slow
def test_a_lease_may_be_lost_after_the_consumer_has_closed(fake: Any) -> None:
    """The answer to a renewal comes after `close` has given the prefetched messages back."""
    late, deliveries = threading.Event(), [0]

    def handle(request: wire.Request) -> Any:
        if request.op == "pull":
            deliveries[0] += 1
            if deliveries[0] > 1:
                return "ok", NOTHING, None
            two = {"lease": 7, "ends_ms": 2**40, "ranges": [[0, 2, 1, 0, 0]]}
            return "ok", two, wire.pack_payload([b"first", b"second"])
        if request.op == "extend":
            late.wait(LIMIT_S)
            return "ok", {"lost": [7]}, None
        return "ok", {}, None

    fake.handle = handle
    with penstock.connect(fake.endpoint) as client:
        consumer = client.consumer("work", prefetch=2, lease="300ms")
        assert consumer.receive(timeout=LIMIT_S) is not None
        wait_until(lambda: client._connection.session.outstanding, "the renewal to be sent")
        wait_until(lambda: any(request.op == "extend" for request in fake.heard), "the renewal to arrive")
        consumer.retire()
        late.set()
        wait_until(lambda: consumer.lost == 1, "the client to hear that the lease has ended")
        client.status()  # the client works


def share(queue: str, clients: list[penstock.Client], work: Callable[[int], None]) -> list[list[int]]:
    """Consumers with default settings do the jobs of a queue. Returns which ones each has done."""
    done: list[list[int]] = [[] for _ in clients]
    count = clients[0].describe(queue).ready
    consumers = [client.consumer(queue) for client in clients]

    def consume(consumer: penstock.Consumer, mine: list[int]) -> None:
        with consumer:
            while (message := consumer.receive(timeout=LIMIT_S)) is not None:
                work(message.arguments)
                mine.append(message.arguments)
                message.ack()
                if sum(map(len, done)) == count:  # until then, an idle one may get what another gives back
                    for each in consumers:
                        each.stop()

    with ThreadPoolExecutor(len(clients)) as threads:
        list(threads.map(consume, consumers, done))
    return done


@pytest.mark.slow
def test_consumers_share_a_few_jobs_that_nobody_has_begun(timed: penstock.Client, broker: Broker) -> None:
    """None has a second one while another has nothing to do: each waits until all have one."""
    timed.submit_many("q", [0, 1, 2])
    together = threading.Barrier(3)
    done = share("q", [broker.connect() for _ in range(3)], lambda _: together.wait(LIMIT_S) and None)
    assert sorted(map(len, done)) == [1, 1, 1]


@pytest.mark.slow
def test_jobs_behind_a_long_one_are_given_back(timed: penstock.Client, broker: Broker) -> None:
    """The first ones are so short that the consumer leases many ahead."""
    timed.submit_many("q", range(60))
    others = threading.Event()

    def work(number: int) -> None:
        if number == 40:
            assert others.wait(LIMIT_S), "the job after the long one was never begun"
        elif number == 59:
            others.set()

    done = share("q", [broker.connect() for _ in range(2)], work)
    assert sorted(done[0] + done[1]) == list(range(60))


@pytest.mark.slow
def test_a_consumer_asks_for_more_only_after_the_answer(timed: penstock.Client) -> None:
    """If the answers to two pulls were lost, the first one could bring later messages than the second has leased."""
    with timed.consumer("q") as consumer:
        prefetcher, most_open = consumer._prefetcher, []
        pull = prefetcher._pull

        def counted(credit: int, wait_ms: int) -> None:
            pull(credit, wait_ms)
            most_open.append(len(prefetcher._pulls))

        prefetcher._pull = counted
        with ThreadPoolExecutor(3) as threads:
            assert list(threads.map(consumer.receive, [0.1] * 3)) == [None] * 3
    assert set(most_open) == {1}


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [0, 2 * prefetch.PAUSE_MS / 1000])
def test_what_is_there_is_received_without_waiting(timed: penstock.Client, timeout: float) -> None:
    """Also by a program that looks only now and then: no message is on its way to it meanwhile."""
    with timed.consumer("q") as consumer, timed.producer("q") as producer:
        assert consumer.receive(timeout=timeout) is None
        producer.send(b"for anybody").wait(LIMIT_S)
        assert (timed.describe("q").ready, timed.describe("q").leased) == (1, 0)
        assert consumer.receive(timeout=0) is not None
