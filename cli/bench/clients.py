"""The functions that the client processes of `penstock bench` run.

Each calls `ready()` once it is connected, works, and returns `Measurement`. Times are time.monotonic(), which all
processes of a machine share.
"""

import os
import struct
import time
from dataclasses import dataclass, field
from time import monotonic
from typing import Final

from ...client import connect
from .processes import Ready

TIMESTAMP: Final = struct.Struct("<d")
PREFETCH: Final = 20_000  # The number of messages that a consumer prefetches.
RECEIVE_BATCH: Final = 5_000  # The number of messages per `receive_many` call.
WARM_UP: Final = 20  # The number of messages that a sender sends before the measurement starts.
IDLE_TIMEOUT_S: Final = 20.0  # If nothing arrives for this many seconds, messages are considered lost.


@dataclass(slots=True)
class Measurement:
    """What one process measured: how many messages, from when to when, and how long each took."""

    count: int = 0
    first_s: float = 0.0
    last_s: float = 0.0
    latencies_s: list[float] = field(default_factory=list)
    extra: dict[str, float] = field(default_factory=dict)


def publish(ready: Ready, endpoints: list[str], queue: str, size: int, messages: int) -> Measurement:
    """Call send() in a loop, until all messages are confirmed. The client makes the batches."""
    body = os.urandom(size)
    with connect(endpoints) as client, client.producer(queue) as producer:
        ready()
        first_s = monotonic()
        for _ in range(messages):
            producer.send(body)
        producer.flush(timeout=IDLE_TIMEOUT_S)
        return Measurement(messages, first_s, monotonic())


def publish_batches(
    ready: Ready, endpoints: list[str], queue: str, size: int, messages: int, batch: int
) -> Measurement:
    """Call send_many() with `batch` messages in a loop, until all are confirmed."""
    bodies = [os.urandom(size) for _ in range(batch)]
    with connect(endpoints) as client, client.producer(queue) as producer:
        ready()
        first_s = monotonic()
        for _ in range(messages // batch):
            producer.send_many(bodies)
        producer.flush(timeout=IDLE_TIMEOUT_S)
        return Measurement(messages // batch * batch, first_s, monotonic())


def consume(ready: Ready, endpoints: list[str], queue: str, messages: int) -> Measurement:
    """Receive and ack `messages` messages, until the last ack is confirmed."""
    spans: list[tuple[int, int, int]] = []  # The first offset, the last offset and the length of each batch.
    count = 0
    with connect(endpoints) as client:
        ready()
        first_s = monotonic()
        with client.consumer(queue, prefetch=PREFETCH) as consumer:
            while count < messages:
                batch = consumer.receive_many(RECEIVE_BATCH, timeout=IDLE_TIMEOUT_S)
                if not batch:
                    break
                consumer.ack_many(batch)
                count += len(batch)
                spans.append((batch[0].offset, batch[-1].offset, len(batch)))
        last_s = monotonic()

    # Check that the messages came in order and without gaps.
    next_offset = 0
    for first, last, length in spans:
        if first != next_offset or last - first + 1 != length:
            raise ValueError(f"after message {next_offset - 1}, {length} messages from {first} to {last} came")
        next_offset = last + 1
    return Measurement(count, first_s, last_s)


def send_each(ready: Ready, endpoints: list[str], queue: str, size: int, seconds: float) -> Measurement:
    """Send one message at a time, and wait for its receipt."""
    body = os.urandom(size)
    latencies_s: list[float] = []
    with connect(endpoints) as client, client.producer(queue) as producer:
        for _ in range(WARM_UP):
            producer.send(body).wait(timeout=IDLE_TIMEOUT_S)

        ready()
        first_s = previous_s = monotonic()
        while previous_s < first_s + seconds:
            producer.send(body).wait(timeout=IDLE_TIMEOUT_S)
            now_s = monotonic()
            latencies_s.append(now_s - previous_s)
            previous_s = now_s
    return Measurement(len(latencies_s), first_s, previous_s, latencies_s)


def send_paced(ready: Ready, endpoints: list[str], queue: str, size: int, messages: int, pause_s: float) -> Measurement:
    """Send a message every `pause_s`. Each contains the time at which it was sent."""
    padding = bytes(max(0, size - TIMESTAMP.size))
    with connect(endpoints) as client, client.producer(queue) as producer:
        ready()
        first_s = monotonic()
        for number in range(messages):
            time.sleep(max(0.0, first_s + number * pause_s - monotonic()))
            producer.send(TIMESTAMP.pack(monotonic()) + padding)
        producer.flush(timeout=IDLE_TIMEOUT_S)
        return Measurement(messages, first_s, monotonic())


def receive_stamped(ready: Ready, endpoints: list[str], queue: str, messages: int) -> Measurement:
    """Receive the messages of `send_paced`, and measure how long each took."""
    latencies_s: list[float] = []
    with connect(endpoints) as client, client.consumer(queue, prefetch=100) as consumer:
        ready()
        first_s = monotonic()
        while len(latencies_s) < messages:
            message = consumer.receive(timeout=IDLE_TIMEOUT_S)
            if message is None:
                break
            latencies_s.append(monotonic() - TIMESTAMP.unpack_from(message.body)[0])
            message.ack()
    return Measurement(len(latencies_s), first_s, monotonic(), latencies_s)


def receive_first(endpoints: list[str], queue: str) -> float:
    """Return the time at which the first message arrived. The message is returned to the queue."""
    with connect(endpoints) as client, client.consumer(queue, prefetch=1) as consumer:
        if consumer.receive(timeout=IDLE_TIMEOUT_S) is None:
            raise ValueError("no message came")
        return monotonic()
