"""The standard benchmarks ("cases") of `penstock bench`: throughput, latency and a large backlog.

Each benchmark starts client processes, checks with the broker that no message is missing, and returns one row of
output. `CASES` lists them.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain
from statistics import median
from time import monotonic
from typing import Any, Final

from ...client import Client, connect
from ..common.exit_codes import Refused
from ..local.private_daemon import PrivateDaemon
from . import clients as work
from .clients import Measurement
from .floor import measure_bare_commits, send_and_compare
from .processes import run_processes

BATCH: Final = 1000
SENDERS: Final = 16
DELIVERY_RATE: Final = 100  # The send rate of the `delivery` benchmark, in messages per second.
TIMEOUT_S: Final = 300.0
SMALL_BACKLOG: Final = 100_000
# How often the consume rate with a small backlog is measured. Each run is short and noisy, so the median is used.
SMALL_RUNS: Final = 3

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Setting:
    """The broker that a benchmark measures, and the amount of work.

    If `messages` or `seconds` is None, the benchmark uses its own default.
    """

    client: Client
    endpoints: list[str]
    nodes: int
    size: int
    durability: str
    prefix: str  # The prefix for the names of the queues that the benchmark creates.
    messages: int | None = None
    seconds: float | None = None
    # The single-node broker that the benchmark started. None for a replicated broker or a broker at --endpoint.
    daemon: PrivateDaemon | None = None

    def create_queue(self, case: str) -> str:
        name = f"{self.prefix}.{case}"
        self.client.create_queue(name)
        return name

    @property
    def commits(self) -> int:
        """The number of disk commits that the broker has made. Each includes an fsync, depending on `durability`."""
        return int(self.client.status()["counters"]["commits"])

    def per_commit(self, queue: str, commits_before: int) -> float:
        """Return the average number of messages in `queue` per disk commit.

        `commits_before` is the value of `commits` before publishing.
        """
        return round(self.client.describe(queue).next / max(1, self.commits - commits_before), 1)

    def make_row(
        self,
        case: str,
        clients: int,
        measurements: list[Measurement],
        rate: float,
        batch: int | None = None,
        per_commit: float | None = None,
    ) -> Row:
        """Return the output row of a benchmark, with the latency percentiles of all these measurements.

        `rate` is in messages per second, and `per_commit` is the number of messages per disk commit.
        """
        latencies_s = sorted(chain.from_iterable(measurement.latencies_s for measurement in measurements))
        return {
            "case": case,
            "nodes": self.nodes,
            "size": self.size,
            "batch": batch,
            "clients": clients,
            "rate": round(rate),
            "p50_ms": _percentile_ms(latencies_s, 0.50),
            "p99_ms": _percentile_ms(latencies_s, 0.99),
            "worst_ms": _percentile_ms(latencies_s, 1.0),
            "per_commit": per_commit,
            "durability": self.durability,
        }


def measure_disk(setting: Setting) -> Row:
    """Measure how many messages per second this disk can commit one at a time, without a broker."""
    if setting.daemon is None:
        raise Refused("the case disk measures the disk of a broker of its own", "leave out --endpoint and --nodes")
    measurements = [measure_bare_commits(setting.size, setting.seconds or 3.0, setting.daemon.folder)]
    return setting.make_row("disk", 0, measurements, _compute_rate(measurements), 1) | {"durability": "fsync"}


def measure_publish(setting: Setting) -> Row:
    queue = setting.create_queue("publish")
    messages = setting.messages or 1_000_000
    commits_before = setting.commits
    measurements = run_processes([(work.publish, (setting.endpoints, queue, setting.size, messages))], TIMEOUT_S)
    per_commit = setting.per_commit(queue, commits_before)
    _check_and_delete(setting, queue, next=messages, ready=messages)
    return setting.make_row("publish", 1, measurements, _compute_rate(measurements), per_commit=per_commit)


def measure_publish_batches(setting: Setting) -> Row:
    queue = setting.create_queue("publish_batches")
    messages = _round_to_batches(setting.messages or 2_000_000)
    commits_before = setting.commits
    measurements = run_processes([_make_publisher(setting, queue, messages)], TIMEOUT_S)
    per_commit = setting.per_commit(queue, commits_before)
    _check_and_delete(setting, queue, next=messages, ready=messages)
    return setting.make_row("publish_batches", 1, measurements, _compute_rate(measurements), BATCH, per_commit)


def measure_consume(setting: Setting) -> Row:
    queue = setting.create_queue("consume")
    messages = _round_to_batches(setting.messages or 1_000_000)
    run_processes([_make_publisher(setting, queue, messages)], TIMEOUT_S)
    measurements = run_processes([(work.consume, (setting.endpoints, queue, messages))], TIMEOUT_S)
    _check_and_delete(setting, queue, next=messages, done=messages, ready=0, leased=0)
    return setting.make_row("consume", 1, measurements, _compute_rate(measurements))


def measure_pipeline(setting: Setting) -> Row:
    queue = setting.create_queue("pipeline")
    messages = _round_to_batches(setting.messages or 1_000_000)
    sent, received = run_processes(
        [_make_publisher(setting, queue, messages), (work.consume, (setting.endpoints, queue, messages))], TIMEOUT_S
    )
    _check_and_delete(setting, queue, next=messages, done=messages, ready=0, leased=0)
    return setting.make_row("pipeline", 2, [], received.count / (received.last_s - sent.first_s), BATCH)


def measure_senders(setting: Setting) -> Row:
    """Measure SENDERS clients at once, each of which sends one message at a time and waits for its receipt."""
    queue = setting.create_queue("senders")
    sender = (work.send_each, (setting.endpoints, queue, setting.size, setting.seconds or 3.0))
    commits_before = setting.commits
    measurements = run_processes([sender] * SENDERS, TIMEOUT_S)
    per_commit = setting.per_commit(queue, commits_before)
    # The queue also has the warm-up messages, which the measurements do not count.
    _check_and_delete(
        setting, queue, next=sum(measurement.count for measurement in measurements) + SENDERS * work.WARM_UP
    )
    return setting.make_row("senders", SENDERS, measurements, _compute_rate(measurements), 1, per_commit)


def measure_latency(setting: Setting) -> Row:
    """Measure one client that sends a message and waits for its receipt, and compare it with the machine's minimum.

    The comparison needs a private single-node broker. With replication a message also waits for replicas, and a broker
    at --endpoint may use another machine's disk.
    """
    queue = setting.create_queue("latency")
    seconds = setting.seconds or 3.0
    if setting.daemon is None:
        measurements = run_processes([(work.send_each, (setting.endpoints, queue, setting.size, seconds))], TIMEOUT_S)
    else:
        directory = setting.daemon.folder
        measurements = [send_and_compare(setting.endpoints[0], queue, setting.size, seconds, directory, TIMEOUT_S)]
    _check_and_delete(setting, queue, next=measurements[0].count + work.WARM_UP)

    row = setting.make_row("latency", 1, measurements, _compute_rate(measurements), 1)
    if not measurements[0].extra:
        return row

    # The floor is the machine's minimum: one bare ZeroMQ round trip plus one bare LMDB commit.
    round_trip_ms = measurements[0].extra["round_trip_s"] * 1000
    commit_ms = measurements[0].extra["commit_s"] * 1000
    floor_ms = round_trip_ms + commit_ms
    return row | {
        "zmq_round_trip_ms": round(round_trip_ms, 3),
        "lmdb_commit_ms": round(commit_ms, 3),
        "floor_ms": round(floor_ms, 3),
        "p50_over_floor": round(row["p50_ms"] / floor_ms, 2),
    }


def measure_delivery(setting: Setting) -> Row:
    """Measure the time from sending a message to receiving it, at DELIVERY_RATE messages per second."""
    queue = setting.create_queue("delivery")
    messages = max(1, round((setting.seconds or 5.0) * DELIVERY_RATE))
    sent, received = run_processes(
        [
            (work.send_paced, (setting.endpoints, queue, setting.size, messages, 1 / DELIVERY_RATE)),
            (work.receive_stamped, (setting.endpoints, queue, messages)),
        ],
        TIMEOUT_S,
    )
    _check_and_delete(setting, queue, next=messages, done=messages)
    return setting.make_row("delivery", 2, [received], _compute_rate([sent]), 1)


def measure_backlog(setting: Setting) -> Row:
    """Measure a broker that has a large backlog of messages.

    The results are its memory use, the time from a restart to the first delivery, and the consume rate compared with a
    small backlog.
    """
    daemon = setting.daemon
    if daemon is None:
        raise Refused("the case backlog restarts the broker", "leave out --endpoint: it starts a broker of its own")

    # Measure the consume rate with a small backlog, and then publish the large backlog.
    small_rate = median(_measure_small_rate(setting, number) for number in range(SMALL_RUNS))
    queue = setting.create_queue("backlog")
    messages = _round_to_batches(setting.messages or 5_000_000)
    run_processes([_make_publisher(setting, queue, messages)], TIMEOUT_S)
    _check_counts(setting.client, queue, next=messages, ready=messages)
    rss_full = rss_anon_bytes(daemon.pid)

    # Restart the broker, and time the first delivery.
    setting.client.close()
    daemon.stop()
    started_s = monotonic()
    daemon.start()
    restart_s = work.receive_first([daemon.endpoint], queue) - started_s

    # Consume the whole backlog.
    measurements = run_processes([(work.consume, ([daemon.endpoint], queue, messages))], TIMEOUT_S)
    rss_drained = rss_anon_bytes(daemon.pid)
    with connect(daemon.endpoint) as client:
        _check_counts(client, queue, next=messages, done=messages, ready=0, leased=0)

    row = setting.make_row("backlog", 1, measurements, _compute_rate(measurements))
    return row | {
        "backlog": messages,
        "rss_anon_mb": round(max(rss_full, rss_drained) / 1e6, 1),
        "restart_s": round(restart_s, 3),
        "small_rate": round(small_rate),
        "consume_ratio": round(_compute_rate(measurements) / small_rate, 3),
    }


Case = Callable[[Setting], Row]
CASES: Final[dict[str, Case]] = {
    "disk": measure_disk,
    "publish": measure_publish,
    "publish_batches": measure_publish_batches,
    "consume": measure_consume,
    "pipeline": measure_pipeline,
    "senders": measure_senders,
    "latency": measure_latency,
    "delivery": measure_delivery,
    "backlog": measure_backlog,
}
CLUSTER_CASES: Final = ("publish", "publish_batches", "consume", "pipeline", "latency")
DEFAULT_CASES: Final = tuple(name for name in CASES if name not in ("disk", "backlog"))  # `backlog` takes minutes.
COLUMNS: Final[dict[str, tuple[str, ...]]] = {  # The extra output columns of each benchmark.
    "latency": ("floor_ms", "p50_over_floor"),
    "backlog": ("backlog", "rss_anon_mb", "restart_s", "small_rate", "consume_ratio"),
}


def rss_anon_bytes(pid: int) -> int:
    """Return the anonymous memory of a process in bytes, which excludes the memory-mapped data file."""
    with open(f"/proc/{pid}/status", encoding="ascii") as lines:
        for line in lines:
            if line.startswith("RssAnon:"):
                return int(line.split()[1]) * 1024
    raise Refused(f"/proc/{pid}/status has no line RssAnon")


def _measure_small_rate(setting: Setting, number: int) -> float:
    queue = setting.create_queue(f"small-{number}")
    run_processes([_make_publisher(setting, queue, SMALL_BACKLOG)], TIMEOUT_S)
    return _compute_rate(run_processes([(work.consume, (setting.endpoints, queue, SMALL_BACKLOG))], TIMEOUT_S))


def _make_publisher(setting: Setting, queue: str, messages: int) -> tuple[Callable[..., Measurement], tuple[Any, ...]]:
    return work.publish_batches, (setting.endpoints, queue, setting.size, messages, BATCH)


def _round_to_batches(messages: int) -> int:
    return max(1, messages // BATCH) * BATCH


def _compute_rate(measurements: list[Measurement]) -> float:
    """Return the messages per second between the earliest start and the latest finish."""
    span_s = max(measurement.last_s for measurement in measurements) - min(
        measurement.first_s for measurement in measurements
    )
    return sum(measurement.count for measurement in measurements) / span_s


def _percentile_ms(latencies_s: list[float], fraction: float) -> float | None:
    return (
        round(latencies_s[min(len(latencies_s) - 1, int(fraction * len(latencies_s)))] * 1000, 3)
        if latencies_s
        else None
    )


def _check_and_delete(setting: Setting, queue: str, **counts: int) -> None:
    """Check that the queue has the expected message counts, then delete it so that it does not stay on the broker."""
    _check_counts(setting.client, queue, **counts)
    setting.client.delete(queue)


def _check_counts(client: Client, queue: str, **counts: int) -> None:
    """Raise Refused if the broker's counts differ from the confirmations that the clients received."""
    info = client.describe(queue)
    for name, expected in counts.items():
        if getattr(info, name) != expected:
            raise Refused(f"{queue}: {name} is {getattr(info, name)}, but {expected} messages were confirmed")
