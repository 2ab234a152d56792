"""The `tables` benchmark of `penstock bench`: the cost of a million rows, and how long clients wait while rows change.

The broker writes changed rows at each checkpoint, and all clients wait for the checkpoint. Randomly chosen rows are
each on a different page, so a checkpoint takes about as long as a bare LMDB commit of the same number of rows. The
benchmark alternates between the broker and such a commit, because disk speed varies from second to second.
"""

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from time import monotonic
from typing import Any, Final

import lmdb

from ...broker.node.checkpoint_policy import ROWS_MAX
from ...client import connect
from ...client.connection.connection import Connection
from ...client.session.request import Request
from ...protocol import values, wire
from ..common.exit_codes import Refused
from ..local.private_daemon import PrivateDaemon
from .cases import TIMEOUT_S, Row, Setting, rss_anon_bytes
from .clients import IDLE_TIMEOUT_S, Measurement, send_each
from .processes import Ready, run_processes

ROWS: Final = 1_000_000
LOADED_AT_ONCE: Final = 1_000  # The number of rows per transaction while loading the table.
WRITTEN_AT_ONCE: Final = 100  # The number of transactions in flight at once.
# The number of table rows that one checkpoint of the broker writes. Each row counts twice against ROWS_MAX.
CHECKPOINT_ROWS: Final = ROWS_MAX // 2
# How many times the benchmark alternates between writing through the broker and writing directly to LMDB.
ROUNDS: Final = 5
COMMITS: Final = 8  # The number of direct LMDB commits, without a broker, in each round of the benchmark.
MAP_BYTES: Final = 4 << 30
TABLE: Final = "bench"
COLUMNS: Final = {
    "tables": (
        "rows", "load_rate", "rss_growth_mb", "restart_s", "empty_restart_s", "wait_max_ms", "commit_max_ms",
        "wait_over_commit",
    )
}  # fmt: skip


def measure_tables(setting: Setting) -> Row:
    """Load a table, restart the broker, and write random rows while another client publishes."""
    rows = setting.messages or ROWS
    seconds = setting.seconds or 10.0
    waits_s: list[float] = []
    commits_s: list[float] = []
    write_runs: list[Measurement] = []

    with PrivateDaemon() as daemon:
        empty_restart_s = _time_restart(daemon)
        with connect(daemon.endpoint) as client:
            client.create_queue(TABLE + ".queue")

        # Load the table, and measure what it adds to the broker's memory and restart time.
        before_bytes = rss_anon_bytes(daemon.pid)
        (loaded,) = run_processes([(load, (daemon.endpoint, rows, setting.size))], TIMEOUT_S)
        growth_bytes = rss_anon_bytes(daemon.pid) - before_bytes
        restart_s = _time_restart(daemon)

        # In each round, record how long a publisher waits while rows change, and then time some bare LMDB commits.
        endpoints = [daemon.endpoint]
        round_s = seconds / ROUNDS
        with _open_bare_lmdb(daemon.folder, rows, setting.size) as commit:
            for number in range(ROUNDS):
                writer = (write_at_random, (daemon.endpoint, rows, setting.size, round_s, number))
                sender = (send_each, (endpoints, TABLE + ".queue", setting.size, round_s))
                write_run, sent = run_processes([writer, sender], TIMEOUT_S)
                write_runs.append(write_run)
                waits_s += sent.latencies_s
                commits_s += [commit() for _ in range(COMMITS)]

    rate = sum(run.count for run in write_runs) / sum(run.last_s - run.first_s for run in write_runs)
    wait_ms = max(waits_s) * 1000
    commit_ms = max(commits_s) * 1000
    return {
        "case": "tables", "nodes": 1, "size": setting.size, "rate": round(rate), "durability": setting.durability,
        "rows": rows, "load_rate": round(loaded.count / (loaded.last_s - loaded.first_s)),
        "rss_growth_mb": round(growth_bytes / 1e6, 1), "restart_s": round(restart_s, 2),
        "empty_restart_s": round(empty_restart_s, 2), "wait_max_ms": round(wait_ms, 1),
        "commit_max_ms": round(commit_ms, 1), "wait_over_commit": round(wait_ms / commit_ms, 2),
    }  # fmt: skip


def _time_restart(daemon: PrivateDaemon) -> float:
    daemon.stop()
    started_s = monotonic()
    daemon.start()
    return monotonic() - started_s


def _format_key(number: int) -> str:
    return f"{number:010}"


@contextmanager
def _connect(endpoint: str) -> Iterator[Connection]:
    connection = Connection([endpoint], {"version": wire.VERSION, "client": "bench"}, round(IDLE_TIMEOUT_S * 1000))
    try:
        yield connection
    finally:
        connection.close()


def _make_put_request(keys: list[int], value: bytes) -> Request:
    # Each entry is [table, key, expected version, TTL, lease].
    puts: list[list[Any]] = [[TABLE, _format_key(number), None, None, None] for number in keys]
    return Request("transact", {"put": puts}, wire.pack_payload([values.pack(value)] * len(keys)))


def load(ready: Ready, endpoint: str, rows: int, size: int) -> Measurement:
    """Create the table, write `rows` rows in key order, and return the timing. Raise Refused if rows are missing."""
    value = os.urandom(size)
    with _connect(endpoint) as connection:
        connection.do_all([Request("create", {"name": TABLE, "kind": "table"})])
        ready()
        first_s = monotonic()
        for first in range(0, rows, LOADED_AT_ONCE):
            connection.do_all([_make_put_request([*range(first, min(rows, first + LOADED_AT_ONCE))], value)])
        last_s = monotonic()

        describe_request = Request("describe", {"name": TABLE})
        connection.do_all([describe_request])
        if describe_request.body["rows"] != rows:
            raise Refused(f"the table has {describe_request.body['rows']} of {rows} rows")
    return Measurement(rows, first_s, last_s)


def write_at_random(ready: Ready, endpoint: str, rows: int, size: int, seconds: float, seed: int) -> Measurement:
    """Write random rows for `seconds`, one row per transaction."""
    value = os.urandom(size)
    rng = Random(seed)
    count = 0
    with _connect(endpoint) as connection:
        ready()
        first_s = last_s = monotonic()
        while last_s < first_s + seconds:
            connection.do_all([_make_put_request([rng.randrange(rows)], value) for _ in range(WRITTEN_AT_ONCE)])
            count += WRITTEN_AT_ONCE
            last_s = monotonic()
    return Measurement(count, first_s, last_s)


@contextmanager
def _open_bare_lmdb(directory: Path, rows: int, size: int) -> Iterator[Callable[[], float]]:
    """Fill a bare LMDB file with `rows` rows. Yield a function that times a commit of CHECKPOINT_ROWS random rows."""
    rng = Random(1)
    value = os.urandom(size)
    with (
        tempfile.TemporaryDirectory(dir=directory) as temporary,
        lmdb.open(temporary, map_size=MAP_BYTES, sync=True, metasync=True) as env,
    ):
        with env.begin(write=True) as transaction:
            for number in range(rows):
                transaction.put(_format_key(number).encode(), value, append=True)

        def commit() -> float:
            start_s = monotonic()
            with env.begin(write=True) as transaction:
                for number in sorted(rng.randrange(rows) for _ in range(CHECKPOINT_ROWS)):
                    transaction.put(_format_key(number).encode(), value)
            return monotonic() - start_s

        yield commit


TABLE_CASES: Final[dict[str, Callable[[Setting], Row]]] = {"tables": measure_tables}
