"""The six measurements. Each client runs in its own process, and connects before the timing starts."""

import multiprocessing
import os
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import cycle, islice
from statistics import median
from typing import Any

from .broker import Broker

BODY_BYTES = 100
RECEIVE_MAX = 1000
SENDERS = 16
PACE_S = 0.01  # Seconds between messages when measuring the delivery latency.
PROCESS_S = 300.0
STAMP = struct.Struct("<d")

_context = multiprocessing.get_context("fork")


@dataclass(frozen=True)
class Figures:
    """The results of one round: rates in messages per second, and median and worst latencies in milliseconds."""

    produce: float
    consume: float
    both: float
    one_sender_ms: float
    many_senders: float
    delivery_ms: float
    one_sender_worst_ms: float
    delivery_worst_ms: float

    def speeds(self) -> tuple[float, ...]:
        """Return the results in the order of the table's columns, with latencies inverted so that higher is better."""
        return self.produce, self.consume, self.both, 1 / self.one_sender_ms, self.many_senders, 1 / self.delivery_ms


def measure(broker: Broker, seconds: float) -> Figures:
    """Run one round on a running broker whose queue is empty. `seconds` is how long each client publishes."""
    ((count, produce),) = _together([lambda ready: _produce(broker, seconds, ready)])
    (consume,) = _together([lambda ready: _consume(broker, count, ready)])
    flowing = max(1, count // 2)
    _, both = _together([lambda ready: _feed(broker, flowing, ready), lambda ready: _consume(broker, flowing, ready)])
    # Drain the queue after each measurement, so that the next measurement starts with an empty queue.
    (latencies_s,) = _together([lambda ready: _send(broker, seconds, ready)])
    _together([lambda ready: _consume(broker, len(latencies_s), ready)])
    sent = len(time_senders(broker, SENDERS, seconds))
    _together([lambda ready: _consume(broker, sent, ready)])
    paced = round(seconds / PACE_S)
    delays_s, _ = _together(
        [lambda ready: _time_deliveries(broker, paced, ready), lambda ready: _send_stamps(broker, paced, ready)]
    )
    return Figures(
        produce=produce,
        consume=consume,
        both=both,
        one_sender_ms=median(latencies_s) * 1000,
        many_senders=sent / seconds,
        delivery_ms=median(delays_s) * 1000,
        one_sender_worst_ms=max(latencies_s) * 1000,
        delivery_worst_ms=max(delays_s) * 1000,
    )


def time_senders(broker: Broker, count: int, seconds: float) -> list[float]:
    """Let `count` clients send one message at a time, and return the latencies of all messages in seconds."""
    of_each_client = _together([lambda ready: _send(broker, seconds, ready)] * count)
    return [latency_s for latencies_s in of_each_client for latency_s in latencies_s]


def _together(workers: Sequence[Callable[[Callable[[], Any]], Any]]) -> list[Any]:
    """Run each worker in its own process, and return their results.

    Each worker calls `ready` once it is connected. The call blocks until all workers are ready.
    """
    barrier = _context.Barrier(len(workers))
    started = []
    for worker in workers:
        reader, writer = _context.Pipe(duplex=False)
        process = _context.Process(target=_report, args=(worker, barrier.wait, writer), daemon=True)
        process.start()
        writer.close()  # Close the parent's copy, so that the reader gets EOF if the process dies.
        started.append((process, reader))
    results = []
    for process, reader in started:
        if not reader.poll(PROCESS_S):
            raise TimeoutError(f"a client has not finished within {PROCESS_S:g} s")
        results.append(reader.recv())
        process.join()
    return results


def _report(worker: Callable[[Callable[[], Any]], Any], ready: Callable[[], Any], writer: Any) -> None:
    writer.send(worker(ready))


def _produce(broker: Broker, seconds: float, ready: Callable[[], Any]) -> tuple[int, float]:
    """Publish for `seconds`, and return the number of confirmed messages and the rate per second."""
    client, some = broker.connect(), [os.urandom(BODY_BYTES) for _ in range(100)]
    ready()
    begin_s = time.monotonic()
    count = 0

    def bodies() -> Iterator[bytes]:
        nonlocal count
        # Read the clock only once per 100 messages, because some brokers take just 1 microsecond per message.
        while time.monotonic() < begin_s + seconds:
            yield from some
            count += len(some)

    client.send_all(bodies())
    return count, count / (time.monotonic() - begin_s)


def _feed(broker: Broker, count: int, ready: Callable[[], Any]) -> None:
    """Publish `count` messages as fast as possible."""
    client, some = broker.connect(), [os.urandom(BODY_BYTES) for _ in range(100)]
    ready()
    client.send_all(islice(cycle(some), count))


def _consume(broker: Broker, count: int, ready: Callable[[], Any]) -> float:
    """Receive and acknowledge `count` messages, and return the rate per second."""
    client = broker.connect()
    ready()
    begin_s = time.monotonic()
    left = count
    while left:
        left -= len(client.receive(min(left, RECEIVE_MAX)))
        client.ack()
    client.close()
    return count / (time.monotonic() - begin_s)


def _send(broker: Broker, seconds: float, ready: Callable[[], Any]) -> list[float]:
    """Send one message at a time, and return the latency of each in seconds."""
    client, body = broker.connect(), os.urandom(BODY_BYTES)
    ready()
    latencies_s = []
    begin_s = time.monotonic()
    end_s = begin_s + seconds
    while begin_s < end_s:
        client.send(body)
        now_s = time.monotonic()
        latencies_s.append(now_s - begin_s)
        begin_s = now_s
    return latencies_s


def _send_stamps(broker: Broker, count: int, ready: Callable[[], Any]) -> None:
    client, padding = broker.connect(), os.urandom(BODY_BYTES - STAMP.size)
    ready()
    due_s = time.monotonic() + 10 * PACE_S
    for _ in range(count):
        time.sleep(max(0.0, due_s - time.monotonic()))
        client.send(STAMP.pack(time.monotonic()) + padding)
        due_s += PACE_S


def _time_deliveries(broker: Broker, count: int, ready: Callable[[], Any]) -> list[float]:
    """Return the seconds that each message took from its sender to this consumer.

    The timestamps are comparable because all processes on a machine share the monotonic clock.
    """
    client = broker.connect()
    ready()
    delays_s = []
    for _ in range(count):
        (body,) = client.receive(1)
        delays_s.append(time.monotonic() - STAMP.unpack_from(body)[0])
        client.ack()
    return delays_s
