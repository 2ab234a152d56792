"""The honest client beside the hostile ones: it publishes and consumes, and nobody may change what it has."""

import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection
from typing import Any

import penstock
from penstock.client.client import Client

QUEUE, KEPT, TOPIC, SCHEDULE = "honest.work", "honest.kept", "honest.news", "honest.daily"
KEPT_MESSAGES = 100
PAUSE_S = 0.01


@dataclass(frozen=True)
class Verdict:
    """What the honest client found. `worst_s`: the longest that a publish and its delivery took together; `connect_s`:
    the longest that it took to connect."""

    rounds: int
    worst_s: float
    connect_s: float
    wrong: str  # what was not as it should be; empty: all was


def live(endpoint: str, end: Connection, token: str | None = None) -> None:
    """Work until the other end of the pipe sends something, then send the verdict. For a process of its own."""
    with penstock.connect(endpoint, name="honest", token=token) as client:
        client.create_queue(QUEUE)
        client.create_queue(KEPT)
        client.create_topic(TOPIC)
        client.schedules.add(SCHEDULE, KEPT, cron="0 0 1 1 *", body=b"new year")
        with client.producer(KEPT) as producer, client.consumer(KEPT, prefetch=0, lease="1h") as consumer:
            producer.send_many([b"%d" % number for number in range(KEPT_MESSAGES)]).wait()
            held = consumer.receive_many(10, timeout=10)
            before = _owned(client)
            end.send("ready")
            verdict = _work(client, end, lambda: penstock.connect(endpoint, name="honest", token=token).close())
            if not verdict.wrong and _owned(client) != before:
                verdict = replace(verdict, wrong=f"{_owned(client)} was {before}")
            consumer.ack_many(held).wait()  # nobody else has ended the lease
            end.send(verdict)


def _work(client: Client, end: Connection, connect: Callable[[], None]) -> Verdict:
    rounds, worst_s, connect_s = 0, 0.0, 0.0
    with client.producer(QUEUE, linger=0) as producer, client.consumer(QUEUE, prefetch=0) as consumer:
        while not end.poll(PAUSE_S):
            started_s = time.monotonic()
            connect()
            connected_s = time.monotonic()
            producer.send(b"%d" % rounds).wait()
            message = consumer.receive(timeout=60)
            connect_s = max(connect_s, connected_s - started_s)
            worst_s = max(worst_s, time.monotonic() - connected_s)
            if message is None or message.body != b"%d" % rounds:
                return Verdict(rounds, worst_s, connect_s, f"round {rounds} received {message}")
            message.ack()
            rounds += 1
    return Verdict(rounds, worst_s, connect_s, "")


def _owned(client: Client) -> dict[str, Any]:
    """Everything of the honest client that others must not change."""
    info = client.describe(KEPT)
    return {
        "ready": info.ready, "leased": info.leased, "next": info.next, "paused": info.paused,
        "bodies": [message.body for message in client.peek(KEPT, 1000)],
        "topic": client.describe(TOPIC).next,
        "schedule": client.schedules.get(SCHEDULE).cron,
    }  # fmt: skip
