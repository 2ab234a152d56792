"""Compare Penstock and Redis as brokers for Celery, and print the median results.

One process sends tasks, and a Celery worker with two processes runs them. Run the benchmark with:

    PYTHONPATH=benchmarks python -P -m celery_brokers

Redis is included if `redis-server` and its Python client are installed.
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import click
from celery import Celery, chord, group

from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_daemon import PrivateDaemon

TASKS = 200
CALLS = 30
URL = "CELERY_BROKERS_URL"

app = Celery("celery_brokers", broker=os.environ.get(URL), backend=os.environ.get(URL))
app.conf.update(task_acks_late=True, broker_connection_retry_on_startup=True)


@app.task(name="add")
def add(x: int, y: int) -> int:
    return x + y


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@contextmanager
def penstock() -> Iterator[str]:
    with PrivateDaemon() as daemon:
        yield daemon.endpoint.replace("tcp", "penstock")


@contextmanager
def redis(fsync: str) -> Iterator[str]:
    ports = ReservedPorts()
    port = ports.endpoint().rpartition(":")[2]
    ports.close()
    with tempfile.TemporaryDirectory() as folder:
        options = ["--port", port, "--dir", folder, "--save", "", "--appendonly", "yes", "--appendfsync", fsync]
        server = subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL)
        try:
            yield f"redis://127.0.0.1:{port}/0"
        finally:
            server.terminate()
            server.wait()


def seconds(action: Callable[[], Any]) -> float:
    start = time.perf_counter()
    action()
    return time.perf_counter() - start


def measure(url: str, header: int) -> list[float]:
    """Measure one broker and return five numbers.

    The first three are tasks per second: sent one at a time, sent as a group, and executed. The fourth is the latency
    of a call in milliseconds. The fifth is the duration in seconds of a chord with `header` tasks in its header.
    """
    client = Celery(broker=url, backend=url)
    task = client.signature("add", (1, 1))
    command = [sys.executable, "-P", "-m", "celery", "-A", "celery_brokers", "worker", "-c", "2", "-l", "error"]
    task.delay()  # The first call opens the connection, so it is not timed.
    sent_s = seconds(lambda: [task.delay() for _ in range(TASKS)])
    start = time.perf_counter()
    results = group([task] * TASKS)()
    group_s = time.perf_counter() - start
    with tempfile.TemporaryFile() as log:
        worker = subprocess.Popen(command, env={**os.environ, URL: url}, stdout=log, stderr=log)
    try:
        results[0].get()
        run_s = seconds(results.get)
        calls = [seconds(lambda: task.delay().get()) for _ in range(CALLS)]
        chord_s = seconds(lambda: chord([task] * header, client.signature("total")).delay().get())
    finally:
        worker.terminate()
        worker.wait()
    return [TASKS / sent_s, TASKS / group_s, (TASKS - 1) / run_s, statistics.median(calls) * 1000, chord_s]


@click.command()
@click.option("--rounds", default=3, help="How often each broker is measured.")
@click.option("--header", default=1_000, help="Tasks in the header of the chord.")
def main(rounds: int, header: int) -> None:
    """Measure each broker in turn, and print a row of medians for each."""
    brokers = {"Penstock": penstock}
    if shutil.which("redis-server"):
        brokers["Redis, `appendfsync always`"] = lambda: redis("always")
        brokers["Redis, `appendfsync everysec`"] = lambda: redis("everysec")
    found: dict[str, list[list[float]]] = {name: [] for name in brokers}
    for _ in range(rounds):  # Alternate between the brokers, so that background load affects them equally.
        for name, broker in brokers.items():
            with broker() as url:
                found[name].append(measure(url, header))
    for name, some in found.items():
        sent, grouped, ran, call_ms, chord_s = map(statistics.median, zip(*some, strict=True))
        click.echo(f"| {name} | {sent:,.0f}/s | {grouped:,.0f}/s | {ran:,.0f}/s | {call_ms:.1f} ms | {chord_s:.1f} s |")


if __name__ == "__main__":
    main()
