"""The `penstock bench` command, which measures throughput and latency.

A case is a function that returns one row of the output. Each case gets a new broker, so that it is not slowed by what
an earlier case left behind. The clients run in separate processes.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from statistics import median_low
from typing import TYPE_CHECKING, Final

import click

from ...common.errors import InvalidArgument
from ...common.system import system
from ..common import options as kinds
from ..common import output
from ..common.options import Command, Options
from ..local.node_folder import KEY_FILE, node_token
from ..local.private_cluster import PrivateCluster
from ..local.private_daemon import PrivateDaemon

if TYPE_CHECKING:
    from ...client import Client
    from .cases import Case, Row, Setting

# The workload of a benchmark: message size in bytes, number of messages, and duration in seconds.
Amounts = tuple[int, int | None, float | None]

WITH_USERS: Final = "[security]\nauth = true\n"  # With this configuration, all client connections are encrypted.
LOGIN_TIMEOUT_S: Final = 10.0  # Seconds to wait for a new broker to create its first user.
COLUMNS: Final = (
    "case",
    "nodes",
    "size",
    "batch",
    "clients",
    "rate",
    "p50_ms",
    "p99_ms",
    "worst_ms",
    "per_commit",
    "durability",
)
CASES_HELP: Final = """
\b
Cases:
  disk             bare LMDB commits of one message each, with fsync: no broker
  publish          send() in a loop; the client makes the batches
  publish_batches  send_many() with batches of 1,000
  consume          receive_many() and ack_many()
  pipeline         publish_batches and consume at the same time
  senders          16 clients; each sends a message and waits for its receipt
  latency          like senders, with one client. floor_ms is the minimum
                   on this machine: a bare ZeroMQ round trip plus a
                   bare LMDB commit with fsync
  delivery         time from send() to receive(), at 100 messages a second
  backlog          5 million waiting messages: memory, restart, consume rate
  queues           10,000 queues: memory, and the rate of one of them
  groups           1,000 groups of a topic: memory, and the publish rate
  parked           delivery time with 1,000 waiting consumers
  restarts         time to restart with 10,000 and with 60,000 idle queues
  overview         CPU time to refresh the statistics of 10,000 queues
  demand           CPU time of `queue demand` for a million jobs of 60 tasks
  delayed          a million delayed messages: memory, and delivery lateness
  scattered        like delayed, with due times in random order
  tables           a table with a million rows: memory, restart, and the
                   longest wait of a publish while random rows change,
                   compared with a bare LMDB commit of as many rows
  study            300,000 jobs with large results: CPU time and memory
  reuse            100,000 calls whose results a local study has stored.
                   over_reading is their time relative to reading the
                   results by id, and over_joblib is their rate relative to
                   joblib.Memory

\b
Cases with pools of two ranks each. `jobs` runs all of them:
  plain_jobs       100,000 tiny jobs
  batch_jobs       the same with a batch task
  fair_jobs        tiny jobs of 100 tenants in a fair queue. over_plain is
                   their rate relative to a plain queue
  millisecond_jobs jobs of 1 ms. over_loop is their rate relative to a loop
                   in two MPI processes
  mpi_batches      tiny jobs of an MPI batch task, beside a plain batch task
                   (batch_rate, over_batch) and mpi4py.futures with its best
                   chunk size. Then jobs of 1 ms (ms_rate), beside a bare MPI
                   loop that sleeps (over_loop) or computes (over_busy_loop)
  collective_jobs  short jobs on two of three MPI ranks. over_mpiexec is their
                   rate relative to one mpiexec for each job
  calls            call() through an idle pool, and through a plain consumer
  long_jobs        16 jobs of 3 s on two pools. over_ideal is their time
                   relative to ranks that are never idle
  wide_jobs        12 jobs of 3 s that need two or four ranks, among 48 of
                   1 s that need one, on two pools of four ranks
  mixed_jobs       40 jobs of 2 s after 3,000 quick ones, on two pools
  late_pool        12 jobs of 2 s; the second pool starts after the first has
                   leased some of them
  crashes          1,000 random samples; 2 % of the jobs kill their process

\b
Examples:
  penstock bench --cases publish,latency
  penstock bench --cases publish_batches,latency --secure
"""


@click.command(cls=Command, epilog=CASES_HELP)
@click.option(
    "--cases",
    metavar="CASE,...",
    help="Cases to run.  "
    "[default: the first eight below; with --nodes: publish, publish_batches, consume, pipeline and latency]",
)
@click.option("--size", default="100", show_default=True, type=kinds.size, help="Size of a message in bytes.")
@click.option("--messages", type=click.IntRange(min=1), help="Number of messages, for cases that measure a rate.")
@click.option(
    "--seconds", type=kinds.duration, help="Duration of a latency case, or of each job in the long-job cases."
)
@click.option(
    "--rounds",
    default=1,
    type=click.IntRange(1),
    help="Run each case this many times, and show the medians and the worst round.",
)
@click.option("--nodes", default=1, show_default=True, type=click.IntRange(1, 5), help="Number of nodes to start.")
@click.option("--secure", is_flag=True, help="Run each case again with users and encrypted connections, and compare.")
@click.pass_obj
def bench(
    options: Options,
    cases: str | None,
    size: int,
    messages: int | None,
    seconds: float | None,
    rounds: int,
    nodes: int,
    secure: bool,
) -> None:
    """Measure throughput and latency.

    Starts a temporary broker for each case, which is replicated if you pass --nodes. With --endpoint, measures a
    running broker instead.

    `rate` is messages per second, from the first send to the last confirmation. p50_ms, p99_ms and worst_ms are
    latencies, and per_commit is the number of messages that share one fsync. A case fails if any message is missing.
    """
    system.require_linux("`penstock bench`")
    _check_options(options, nodes, secure, rounds)
    selected_cases, columns = _select_cases(cases, nodes, secure, has_private_broker=not options.endpoint)
    if rounds > 1:
        columns.insert(columns.index("rate") + 1, "worst_rate")
    amounts = size, messages, seconds
    rows = _compare(selected_cases, amounts) if secure else _measure(selected_cases, options, nodes, amounts, rounds)
    output.print_rows(rows, columns, options.json)


def _check_options(options: Options, nodes: int, secure: bool, rounds: int) -> None:
    if nodes > 1 and options.endpoint:
        raise InvalidArgument("--nodes starts a new cluster, --endpoint measures a running one", "give one of them")
    if secure and (nodes > 1 or options.endpoint):
        raise InvalidArgument("--secure starts two brokers for each case", "leave out --nodes and --endpoint")
    if secure and rounds > 1:
        raise InvalidArgument("--secure compares single rounds", "leave out --rounds")


def _select_cases(
    cases: str | None, nodes: int, secure: bool, has_private_broker: bool
) -> tuple[dict[str, Case], list[str]]:
    """Return the benchmarks that `--cases` selects, by name, and their output columns.

    `has_private_broker` is true if the command starts its own brokers, so that it can also measure their disk.
    Raise InvalidArgument for an unknown name.
    """
    from . import cases as usual
    from . import delayed_cases as delayed
    from . import job_cases as jobs
    from . import reuse_case
    from . import scale_cases as scale
    from . import study_case as studies
    from . import table_cases as tables

    all_cases = usual.CASES | scale.SCALE_CASES | delayed.DELAYED_CASES | tables.TABLE_CASES | jobs.JOB_CASES
    all_cases |= {"study": studies.measure_study, "reuse": reuse_case.measure_reuse}
    extra_columns = usual.COLUMNS | scale.COLUMNS | delayed.COLUMNS | tables.COLUMNS | jobs.COLUMNS | studies.COLUMNS
    extra_columns |= reuse_case.COLUMNS

    default_names = usual.DEFAULT_CASES if nodes == 1 else usual.CLUSTER_CASES
    if has_private_broker and nodes == 1 and not secure:
        default_names = ("disk", *default_names)
    names = list(default_names) if cases is None else [name.strip() for name in cases.split(",")]
    # The name "jobs" stands for all cases with pools.
    names = [case_name for name in names for case_name in (jobs.JOB_CASES if name == "jobs" else [name])]

    _check_names(names, [*all_cases, "jobs"], "there is no case {!r}")
    if secure:
        _check_names(names, usual.DEFAULT_CASES, "the case {!r} does not support --secure")

    # Each case may add columns. `dict.fromkeys` drops the repeated ones, and keeps the order.
    columns = [*COLUMNS, *["encrypted"] * secure, *(column for name in names for column in extra_columns.get(name, ()))]
    return {name: all_cases[name] for name in names}, list(dict.fromkeys(columns))


def _check_names(names: Sequence[str], choices: Sequence[str], error_template: str) -> None:
    for name in names:
        if name not in choices:
            raise InvalidArgument(error_template.format(name), "choose from " + ", ".join(choices))


def _compare(cases: Mapping[str, Case], amounts: Amounts) -> Iterator[Row]:
    """Run each benchmark twice, first without users and then with users and encryption, and yield both rows."""
    for name, case in cases.items():
        output.print_note(f"{name} ...")
        with PrivateDaemon() as daemon, _connect_setting(daemon, amounts) as setting:
            unencrypted = case(setting) | {"encrypted": False}
        yield unencrypted

        with PrivateDaemon(WITH_USERS) as daemon:
            _log_in(daemon)
            with _connect_setting(daemon, amounts) as setting:
                encrypted = case(setting) | {"encrypted": True}
        # Remove the token, because the next broker has no users and may get the same port.
        del os.environ["PENSTOCK_TOKEN"]
        yield encrypted

        metric = "rate" if unencrypted["p50_ms"] is None else "p50_ms"
        ratio = encrypted[metric] / unencrypted[metric]
        output.print_note(f"{name}: with encrypted connections, {metric} is {ratio:.2f} times that without")


def _log_in(daemon: PrivateDaemon) -> None:
    """Set PENSTOCK_TOKEN, so that this process and its client processes can connect to a new broker with users."""
    from ...compute.pool.registry import wait_until

    def try_set_token() -> bool:
        token = node_token(daemon.data, daemon.data / KEY_FILE)
        os.environ["PENSTOCK_TOKEN"] = str(token or "")
        return token is not None

    wait_until(try_set_token, LOGIN_TIMEOUT_S, "the broker to make its first user")


def _summarize_rounds(rows: Sequence[Row]) -> Row:
    """Combine repeated runs of a benchmark into one row with the medians, the worst rate and the worst latency."""
    row = {
        name: median_low(row[name] for row in rows) if _is_number(first) else first for name, first in rows[0].items()
    }
    worst_ms = max(row["worst_ms"] for row in rows) if _is_number(row.get("worst_ms")) else None
    return row | {"worst_rate": min(row["rate"] for row in rows), "worst_ms": worst_ms}


def _is_number(value: object) -> bool:
    return isinstance(value, int | float)


def _measure(cases: Mapping[str, Case], options: Options, nodes: int, amounts: Amounts, rounds: int) -> Iterator[Row]:
    """Run each benchmark `rounds` times, and yield one row for it. Print a note if the row has a latency floor."""
    for name, case in cases.items():
        output.print_note(f"{name} ...")
        round_rows = []
        for _ in range(rounds):
            with _open_setting(options, nodes, amounts) as setting:
                round_rows.append(case(setting))

        row = round_rows[0] if rounds == 1 else _summarize_rounds(round_rows)
        yield row
        if "floor_ms" in row:
            output.print_note(
                f"latency: the median message took {row['p50_ms']} ms, {row['p50_over_floor']} times the floor of "
                f"{row['floor_ms']} ms. The floor is what this machine needs without Penstock: one bare ZeroMQ "
                f"round trip ({row['zmq_round_trip_ms']} ms) plus one bare LMDB commit with fsync "
                f"({row['lmdb_commit_ms']} ms), measured in turns with the messages."
            )


@contextmanager
def _open_setting(options: Options, nodes: int, amounts: Amounts) -> Iterator[Setting]:
    """Yield the `Setting` for one benchmark, using a new broker or the broker at --endpoint."""
    from ...client import connect

    if options.endpoint:
        with options.connect() as client:
            yield _make_setting(client, list(options.endpoint), amounts)
    elif nodes > 1:
        # Disable encryption between the nodes, so that the results can be compared with other brokers.
        with PrivateCluster(nodes, curve=False) as cluster, connect(cluster.endpoints) as client:
            yield _make_setting(client, cluster.endpoints, amounts)
    else:
        with PrivateDaemon() as daemon, _connect_setting(daemon, amounts) as setting:
            yield setting


@contextmanager
def _connect_setting(daemon: PrivateDaemon, amounts: Amounts) -> Iterator[Setting]:
    from ...client import connect

    with connect(daemon.endpoint) as client:
        yield _make_setting(client, [daemon.endpoint], amounts, daemon)


def _make_setting(
    client: Client, endpoints: list[str], amounts: Amounts, daemon: PrivateDaemon | None = None
) -> Setting:
    from .cases import Setting

    size, messages, seconds = amounts
    durability = client.status()["durability"]
    nodes = len(client.cluster().members)
    return Setting(client, endpoints, nodes, size, durability, f"bench-{os.getpid()}", messages, seconds, daemon)
