"""The `penstock bench` benchmarks that test scale: many queues, groups, waiting consumers and job types."""

import struct
from collections.abc import Callable, Sequence
from statistics import median
from threading import Event
from time import clock_gettime, monotonic
from typing import Any, Final

from ...client import Client, connect
from ...client.connection.connection import Connection
from ...client.session.request import Request
from ...protocol import wire
from ...protocol.headers import TASK
from ..common.exit_codes import Refused
from ..local.private_daemon import PrivateDaemon
from . import clients as work
from .cases import TIMEOUT_S, Row, Setting, rss_anon_bytes
from .clients import Measurement
from .processes import Ready, run_processes

QUEUES: Final = 10_000
# The numbers of idle queues with which the `restarts` benchmark restarts the broker.
IDLE_QUEUES: Final = (10_000, 60_000)
REQUESTED_AT_ONCE: Final = 1_000
GROUPS: Final = 1_000
KINDS: Final = 60  # The number of distinct tasks in the `demand` benchmark.
KINDS_BATCH: Final = 10_000  # The number of jobs that the `demand` benchmark publishes in each request.
KINDS_BATCHES: Final = 100
DEMAND_QUERIES: Final = 20  # How many times the `demand` benchmark repeats its query.
# The number of "parked" pulls: requests that wait at the broker until a message arrives.
PARKED: Final = 1_000
SESSIONS: Final = 20
SEND_RATE: Final = 100  # The send rate of the benchmark with many waiting consumers, in messages per second.
RUNS: Final = 3  # Each result is the median of this many runs.
MESSAGES: Final = 200_000  # The number of messages in a run that measures a rate.
LATENCY_RUN_S: Final = 2.0  # The duration of a run that measures a latency, in seconds.
WAIT_MS: Final = 600_000
TIMESTAMP: Final = struct.Struct("<d")
COLUMNS: Final = dict.fromkeys(
    ("queues", "groups"),
    ("made", "create_rate", "rss_growth_mb", "lone_rate", "ratio", "lone_p50_ms", "lone_p99_ms"),
) | {
    "restarts": ("made", "restart_s", "few_made", "few_restart_s", "rss_anon_mb"),
    "overview": ("made", "list_cpu_ms", "first_cpu_ms", "one_cpu_ms", "all_cpu_ms"),
    "demand": ("made", "first_cpu_ms", "cpu_ms"),
}


def measure_queues(setting: Setting) -> Row:
    """Compare publishing to one of 10,000 queues with publishing to the only queue of another broker."""
    name = setting.create_queue("queues")
    client = setting.client

    def create_queue(number: int) -> None:
        client.create_queue(f"{setting.prefix}.q{number}")

    return _compare_with_lone(
        setting, "queues", name, lambda lone_client: lone_client.create_queue(name), QUEUES, create_queue
    )


def measure_groups(setting: Setting) -> Row:
    """Compare publishing to a topic with 1,000 groups with publishing to another broker's topic without groups."""
    name = f"{setting.prefix}.groups"
    client = setting.client
    client.create_topic(name)

    def create_group(number: int) -> None:
        client.create_group(name, f"g{number}", "latest")

    return _compare_with_lone(
        setting, "groups", name, lambda lone_client: lone_client.create_topic(name), GROUPS, create_group
    )


def measure_parked(setting: Setting) -> Row:
    """Measure the time from publish to delivery while 1,000 pulls from 20 sessions are waiting.

    Raise Refused unless every message was published and acked.
    """
    queue = setting.create_queue("parked")
    messages = max(1, round((setting.seconds or 10.0) * SEND_RATE))
    _, received = run_processes(
        [
            (work.send_paced, (setting.endpoints, queue, setting.size, messages, 1 / SEND_RATE)),
            (wait_parked, (setting.endpoints, queue, PARKED, SESSIONS, messages)),
        ],
        TIMEOUT_S,
    )

    info = setting.client.describe(queue)
    if (info.next, info.done) != (messages, messages):
        raise Refused(f"{queue}: only {info.done} of {messages} messages are done")
    setting.client.delete(queue)
    rate = received.count / (received.last_s - received.first_s)
    return setting.make_row("parked", PARKED, [received], rate, 1)


def measure_restarts(setting: Setting) -> Row:
    """Measure the broker's restart time with few and with many idle queues, as the median of RUNS restarts."""
    restart_times_s: list[float] = []
    with PrivateDaemon(f"[limits]\nqueues = {IDLE_QUEUES[-1]}\n") as daemon:
        created_count = 0
        for count in IDLE_QUEUES:
            _create_queues(daemon.endpoint, range(created_count, count))
            created_count = count
            restart_times_s.append(median(_time_restart(daemon) for _ in range(RUNS)))
        rss_bytes = rss_anon_bytes(daemon.pid)

    few, many = IDLE_QUEUES
    return {
        "case": "restarts", "nodes": 1, "durability": setting.durability, "made": many,
        "restart_s": round(restart_times_s[1], 2), "few_made": few, "few_restart_s": round(restart_times_s[0], 2),
        "rss_anon_mb": round(rss_bytes / 1e6, 1),
    }  # fmt: skip


def measure_overview(setting: Setting) -> Row:
    """Measure the broker's CPU time for `client.overview()` with 10,000 queues.

    The benchmark measures the first overview, a refresh after one queue has changed, a refresh after all have changed,
    and `list_queues` for comparison.
    """
    row: Row = {"case": "overview", "nodes": 1, "durability": setting.durability, "made": QUEUES}
    with PrivateDaemon() as daemon, connect(daemon.endpoint) as client:
        _create_queues(daemon.endpoint, range(QUEUES))

        # Run `action`, store the broker's CPU time for it in `row[column]`, and return its result.
        def measure(column: str, action: Callable[[], Any]) -> Any:
            client.snapshot_node()  # Write a checkpoint now, so that none happens during the measurement.
            before_s = read_cpu_s(daemon.pid)
            result = action()
            row[column] = round((read_cpu_s(daemon.pid) - before_s) * 1000, 2)
            return result

        measure("list_cpu_ms", client.list_queues)
        client_overview = measure("first_cpu_ms", client.overview)

        # Change one queue and then all queues, by publishing one message to each, and time the refresh.
        for column, changed_count in (("one_cpu_ms", 1), ("all_cpu_ms", QUEUES)):
            body = wire.pack_payload([bytes(setting.size)])
            _request_all(
                daemon.endpoint,
                [Request("append", {"queue": f"idle{number}", "count": 1}, body) for number in range(changed_count)],
            )
            measure(column, client_overview.refresh)
    return row


def measure_demand(setting: Setting) -> Row:
    """Measure the broker's CPU time for `demand` on a million jobs of 60 tasks, for the first and later calls."""
    headers: wire.Headers = [{TASK: f"task{number % KINDS}"} for number in range(KINDS_BATCH)]
    batch = wire.pack_payload([bytes(setting.size)] * KINDS_BATCH, headers)
    append_args = {"queue": "kinds", "count": KINDS_BATCH}
    with PrivateDaemon() as daemon, connect(daemon.endpoint) as client:
        client.create_queue("kinds")
        for _ in range(KINDS_BATCHES):
            _request_all(daemon.endpoint, [Request("append", append_args, batch)])
        client.snapshot_node()  # Write a checkpoint now, so that none happens during the measurement.

        took_ms: list[float] = []
        with client.consumer("kinds", tasks=["task1"], prefetch=0) as consumer:
            for _ in range(1 + DEMAND_QUERIES):
                before_s = read_cpu_s(daemon.pid)
                client.demand("kinds")
                took_ms.append((read_cpu_s(daemon.pid) - before_s) * 1000)
                # Finish a few jobs, so that the demand changes between the queries.
                consumer.ack_many(consumer.receive_many(10)).wait()
    return {
        "case": "demand", "nodes": 1, "durability": setting.durability, "made": KINDS_BATCHES * KINDS_BATCH,
        "first_cpu_ms": round(took_ms[0], 2), "cpu_ms": round(median(took_ms[1:]), 2),
    }  # fmt: skip


def read_cpu_s(pid: int) -> float:
    """Return the CPU time of a process in seconds. Linux derives the id of a process's CPU clock from its pid."""
    return clock_gettime(~pid << 3 | 2)


def _create_queues(endpoint: str, numbers: range) -> None:
    _request_all(endpoint, [Request("create", {"name": f"idle{number}", "kind": "queue"}) for number in numbers])


def _request_all(endpoint: str, requests: Sequence[Request]) -> None:
    connection = Connection([endpoint], {"version": wire.VERSION, "client": "bench"}, round(work.IDLE_TIMEOUT_S * 1000))
    try:
        for first in range(0, len(requests), REQUESTED_AT_ONCE):
            connection.do_all(requests[first : first + REQUESTED_AT_ONCE])
    finally:
        connection.close()


def _time_restart(daemon: PrivateDaemon) -> float:
    daemon.stop()
    started_s = monotonic()
    daemon.start()
    return monotonic() - started_s


SCALE_CASES: Final[dict[str, Callable[[Setting], Row]]] = {
    "queues": measure_queues,
    "groups": measure_groups,
    "parked": measure_parked,
    "restarts": measure_restarts,
    "overview": measure_overview,
    "demand": measure_demand,
}


def wait_parked(
    ready: Ready, endpoints: list[str], queue: str, parked: int, sessions: int, messages: int
) -> Measurement:
    """Keep `parked` pull requests waiting at the broker, and measure each message's time from publish to arrival."""
    latencies_s: list[float] = []
    all_arrived = Event()
    connections = [
        Connection(endpoints, {"version": wire.VERSION, "client": "bench"}, round(work.IDLE_TIMEOUT_S * 1000))
        for _ in range(sessions)
    ]

    # Send one pull request, which waits ("parks") at the broker until there is a message.
    def park(connection: Connection) -> None:
        args = {"queue": queue, "messages": 1, "wait_ms": WAIT_MS}
        connection.ask(Request("pull", args, wait_ms=WAIT_MS, then=lambda request: on_delivery(connection, request)))

    def on_delivery(connection: Connection, request: Request) -> None:
        """Record the latency of the delivered message, ack the message, and send a new pull request."""
        now_s = monotonic()
        if request.error is not None or request.body["lease"] is None:
            return  # The connection is closing.
        (body,), _ = wire.unpack_payload(request.data or b"")
        # The sender puts the time of sending at the start of the body.
        latencies_s.append(now_s - TIMESTAMP.unpack_from(body)[0])

        ranges = [[first, count] for first, count, *_ in request.body["ranges"]]
        # The ack of the last message ends the measurement.
        on_acked = all_arrived.set if len(latencies_s) == messages else lambda: None
        args = {"lease": request.body["lease"], "ranges": ranges}
        connection.ask(Request("ack", args, then=lambda request: on_acked()))
        park(connection)

    try:
        # Spread the waiting pull requests over the connections, so that successive messages go to different
        # connections.
        for number in range(parked):
            connection = connections[number % sessions]
            with connection.lock:
                park(connection)

        _await_parked(endpoints, parked)
        ready()
        first_s = monotonic()
        all_arrived.wait(messages / SEND_RATE + work.IDLE_TIMEOUT_S)
        return Measurement(len(latencies_s), first_s, monotonic(), latencies_s)
    finally:
        for connection in connections:
            connection.close()


def _await_parked(endpoints: list[str], parked: int) -> None:
    deadline_s = monotonic() + work.IDLE_TIMEOUT_S
    with connect(endpoints) as client:
        while client.status()["parked"] < parked:
            if monotonic() > deadline_s:
                raise ValueError(f"only {client.status()['parked']} of {parked} pulls are waiting")


def _compare_with_lone(
    setting: Setting,
    case: str,
    name: str,
    create_lone: Callable[[Client], Any],
    count: int,
    create_extra: Callable[[int], Any],
) -> Row:
    """Compare publishing on a broker that has `count` extra queues or groups with publishing on a broker without them.

    `create_extra(number)` creates one extra on the broker of `setting`. `create_lone(client)` creates the queue or
    topic `name` on a second broker, where it is the only ("lone") one. The measurements alternate, so that other load
    on the machine affects both brokers.
    """
    if setting.daemon is None:
        raise Refused(f"the case {case} measures the memory of a broker", "leave out --endpoint: it starts its own")

    # Create the extras, and measure the time and memory that they cost.
    rss_bytes = rss_anon_bytes(setting.daemon.pid)
    started_s = monotonic()
    for number in range(count):
        create_extra(number)
    create_rate = count / (monotonic() - started_s)
    rss_growth_bytes = rss_anon_bytes(setting.daemon.pid) - rss_bytes

    # Measure the publishing rate and the latency on both brokers.
    rates: dict[str, list[float]] = {"lone": [], "one of many": []}
    latency_runs: dict[str, list[Measurement]] = {"lone": [], "one of many": []}
    with PrivateDaemon() as daemon, connect(daemon.endpoint) as client:
        create_lone(client)
        for _ in range(RUNS):
            for broker, endpoints in (("lone", [daemon.endpoint]), ("one of many", setting.endpoints)):
                publisher = (work.publish, (endpoints, name, setting.size, setting.messages or MESSAGES))
                rates[broker] += [
                    measurement.count / (measurement.last_s - measurement.first_s)
                    for measurement in run_processes([publisher], TIMEOUT_S)
                ]
                sender = (work.send_each, (endpoints, name, setting.size, setting.seconds or LATENCY_RUN_S))
                latency_runs[broker] += run_processes([sender], TIMEOUT_S)

    lone_rate = median(rates["lone"])
    rate = median(rates["one of many"])
    # The 1 is the number of clients.
    lone_row = setting.make_row(case, 1, latency_runs["lone"], lone_rate)
    return setting.make_row(case, 1, latency_runs["one of many"], rate) | {
        "made": count,
        "create_rate": round(create_rate),
        "rss_growth_mb": round(rss_growth_bytes / 1e6, 1),
        "lone_rate": round(lone_rate),
        "ratio": round(rate / lone_rate, 3),
        "lone_p50_ms": lone_row["p50_ms"],
        "lone_p99_ms": lone_row["p99_ms"],
    }
