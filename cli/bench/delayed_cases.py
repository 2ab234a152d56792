"""The `penstock bench` benchmarks for delayed messages: a million messages, each with its own due time."""

import os
import struct
import time
from random import Random
from time import monotonic
from typing import Final

from ...client import connect
from ..common.exit_codes import Refused
from . import clients as work
from .cases import TIMEOUT_S, Row, Setting, rss_anon_bytes
from .clients import Measurement
from .processes import Ready, run_processes

MESSAGES: Final = 1_000_000
DUE_PER_SECOND: Final = 10_000  # The number of messages that become due each second.
# A conservative publish rate, used to ensure that all messages are published before the first is due.
PUBLISHED_PER_SECOND: Final = 20_000
BATCH: Final = 1_000
LATE_MS: Final = 100.0  # A message that arrives more than this many milliseconds after its due time counts as `late`.
DUE_TIME: Final = struct.Struct("<d")


def measure_delayed(setting: Setting) -> Row:
    """Measure how late delayed messages arrive, and how much memory the broker needs for them."""
    return _measure("delayed", setting, scattered=False)


def measure_scattered(setting: Setting) -> Row:
    """Run the `delayed` benchmark with the due times shuffled across all published batches."""
    return _measure("scattered", setting, scattered=True)


def _measure(case: str, setting: Setting, scattered: bool) -> Row:
    """Publish and receive delayed messages, and return a row with their lateness and the broker's memory growth.

    With `scattered`, the due times are shuffled over all batches. Raises Refused unless the benchmark has its own
    broker.
    """
    daemon = setting.daemon
    if daemon is None:
        raise Refused(f"the case {case} measures the memory of a broker", "leave out --endpoint: it starts its own")

    queue = setting.create_queue(case)
    # Round down to whole batches, but send at least one.
    messages = max(BATCH, (setting.messages or MESSAGES) // BATCH * BATCH)
    rss_before = rss_anon_bytes(daemon.pid)
    lead_s = 4.0 + messages / PUBLISHED_PER_SECOND  # The time until the first message is due.
    publisher = (publish_due, (setting.endpoints, queue, setting.size, messages, lead_s, scattered))
    consumer = (receive_due, (setting.endpoints, queue, messages, lead_s, daemon.pid))
    sent, received = run_processes([publisher, consumer], TIMEOUT_S + messages / DUE_PER_SECOND)

    info = setting.client.describe(queue)
    if info.done != messages:
        raise Refused(f"{queue}: only {info.done} of {messages} messages are done")

    lateness_s = received.latencies_s
    # The broker's slowest disk commit is reported too, because it can explain a very late message.
    commit_max_ms = setting.client.status()["counters"]["commit_max_ms"]
    # The 2 is the number of clients: the publisher and the consumer.
    row = setting.make_row(case, 2, [received], received.count / (received.last_s - received.first_s), BATCH)
    return row | {
        "messages": messages,
        "rss_growth_mb": round((received.extra["rss"] - rss_before) / 1e6, 1),
        "publish_rate": round(sent.count / (sent.last_s - sent.first_s)),
        "late": sum(1 for delay_s in lateness_s if delay_s * 1000 > LATE_MS),
        "max_ms": round(max(lateness_s) * 1000, 1),
        "commit_max_ms": commit_max_ms,
    }


def publish_due(
    ready: Ready, endpoints: list[str], queue: str, size: int, messages: int, lead_s: float, scattered: bool
) -> Measurement:
    """Publish delayed messages, of which 10,000 become due each second.

    The first is due `lead_s` after all processes are ready. The due times are shuffled within each batch, or over all
    batches if `scattered` is true.
    """
    rng = Random(1)
    shuffle_size = messages if scattered else BATCH
    # `order` has each message's place in the sequence of due times.
    order = [
        number
        for start in range(0, messages, shuffle_size)
        for number in rng.sample(range(start, start + shuffle_size), shuffle_size)
    ]
    padding = os.urandom(max(0, size - DUE_TIME.size))

    with connect(endpoints) as client, client.producer(queue) as producer:
        ready()
        first_s = monotonic()
        start_s = time.time() + lead_s
        for start in range(0, messages, BATCH):
            dues = [start_s + number / DUE_PER_SECOND for number in order[start : start + BATCH]]
            producer.send_many([DUE_TIME.pack(due_s) + padding for due_s in dues], dues=dues)
        producer.flush(timeout=work.IDLE_TIMEOUT_S)
        last_s = monotonic()

    if time.time() > start_s:
        raise Refused(
            f"publishing ended {time.time() - start_s:.1f} s after the first message was due", "use fewer --messages"
        )
    return Measurement(messages, first_s, last_s)


def receive_due(ready: Ready, endpoints: list[str], queue: str, messages: int, lead_s: float, pid: int) -> Measurement:
    """Receive the messages and measure how late each arrives. Raise Refused if a message arrives early.

    The first message is due after `lead_s`. One second before that, this function measures the memory of the broker,
    whose process id is `pid`.
    """
    lateness_s: list[float] = []
    with connect(endpoints) as client:
        ready()
        time.sleep(lead_s - 1.0)
        rss = rss_anon_bytes(pid)
        with client.consumer(queue, prefetch=work.PREFETCH) as consumer:
            first_s = monotonic()
            while len(lateness_s) < messages:
                batch = consumer.receive_many(work.RECEIVE_BATCH, timeout=work.IDLE_TIMEOUT_S)
                if not batch:
                    break
                now_s = time.time()
                lateness_s += [now_s - DUE_TIME.unpack_from(message.body)[0] for message in batch]
                consumer.ack_many(batch)
            last_s = monotonic()

    if lateness_s and min(lateness_s) < -0.002:  # Allow for due times being rounded to milliseconds.
        raise Refused(f"a message came {-min(lateness_s):.3f} s before it was due")
    return Measurement(len(lateness_s), first_s, last_s, lateness_s, {"rss": rss})


DELAYED_CASES: Final = {"delayed": measure_delayed, "scattered": measure_scattered}
COLUMNS: Final = dict.fromkeys(
    DELAYED_CASES, ("messages", "rss_growth_mb", "publish_rate", "late", "max_ms", "commit_max_ms")
)
