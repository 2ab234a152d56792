"""Measure how long the broker's own work delays a message, and what an idle broker costs (`make bench-stalls`).

A message has to wait until the current turn (one iteration of the broker's event loop) is over. This benchmark
therefore measures the CPU time of each turn of a real broker, while clients send and consume one message at a time.
Time spent waiting for the disk is not included.
"""

import multiprocessing
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click
import psutil

import penstock
from penstock.broker import config_file
from penstock.broker.config import Config
from penstock.broker.daemon import loop
from penstock.broker.node.retention import SCAN_MS

BODY = bytes(100)
QUEUE, TABLE = "work", "rows"
SETTLE_S = 2  # Seconds to wait for the background work that the broker does after a workload.
IDLE_CLIENTS = 200
IDLE_S = 10

_context = multiprocessing.get_context("fork")


def _serve(folder: Path, asked: Connection) -> None:
    """Run a broker that times its turns. On each request on `asked`, it sends the times since the last request."""
    turns: list[tuple[float, bool]] = []  # Each turn's milliseconds, and whether it wrote a checkpoint.
    between_turns, ended_s, covered = loop.Daemon._between_turns, 0.0, 0

    def measured(daemon: loop.Daemon, now_ms: int) -> None:
        nonlocal ended_s, covered
        between_turns(daemon, now_ms)
        turns.append(((time.thread_time() - ended_s) * 1000, covered != daemon.node.checkpoint_policy.covered))
        covered = daemon.node.checkpoint_policy.covered
        if asked.poll():
            asked.recv()
            asked.send(turns)
            turns.clear()
        ended_s = time.thread_time()

    loop.Daemon._between_turns = measured  # type: ignore[assignment]
    loop.serve(config_file.override(Config(), str(folder / "data"), (f"ipc://{folder}/socket",)))


@contextmanager
def _daemon() -> Iterator[tuple[str, Connection, psutil.Process]]:
    with TemporaryDirectory(prefix="penstock-stalls-") as folder:
        here, there = _context.Pipe()
        process = _context.Process(target=_serve, args=(Path(folder), there))
        process.start()
        try:
            yield f"ipc://{folder}/socket", here, psutil.Process(process.pid)
        finally:
            process.terminate()
            process.join()


def _send(client: penstock.Client, count: int) -> None:
    with client.producer(QUEUE) as producer:
        for _ in range(count):
            producer.send(BODY).wait()


def _consume(client: penstock.Client, count: int) -> None:
    with client.consumer(QUEUE, prefetch=0) as consumer:
        for _ in range(count):
            for message in consumer.receive_many(1):
                message.ack().wait()


def _submit(client: penstock.Client, count: int) -> None:
    for number in range(count):
        client.submit(QUEUE, number, id=f"job-{number}")


def _complete(client: penstock.Client, count: int) -> None:
    with client.consumer(QUEUE, prefetch=0) as consumer:
        for _ in range(count):
            for message in consumer.receive_many(1):
                message.complete(BODY).wait()


def _forget(client: penstock.Client, count: int) -> None:
    client.configure(QUEUE, result_ttl="1s")
    time.sleep(SCAN_MS / 1000 + SETTLE_S)


def _purge(client: penstock.Client, count: int) -> None:
    _send(client, count // 4)
    client.purge(QUEUE)
    time.sleep(SETTLE_S)


def _rows(client: penstock.Client, count: int, ttl: str | None) -> None:
    client.create_table(TABLE, exist_ok=True)
    for first in range(0, count, 20):
        with client.transaction() as transaction:
            for number in range(first, first + 20):
                transaction.put(TABLE, str(number), BODY, ttl=ttl)


def _expire(client: penstock.Client, count: int) -> None:
    _rows(client, count, "2s")
    time.sleep(3 + SETTLE_S)


def _delete(client: penstock.Client, count: int) -> None:
    _rows(client, count, None)
    client.delete(TABLE)
    time.sleep(SETTLE_S)


LOADS: dict[str, Callable[[penstock.Client, int], None]] = {
    "send": _send, "consume and ack": _consume, "submit jobs with ids": _submit, "complete them": _complete,
    "their results expire": _forget, "a queue is purged": _purge, "rows expire": _expire, "a table is deleted": _delete,
}  # fmt: skip


def _turns(asked: Connection) -> list[tuple[float, bool]]:
    asked.send(None)
    turns: list[tuple[float, bool]] = asked.recv()
    return turns


def _wakes(daemon: psutil.Process) -> int:
    return sum(psutil.Process(thread.id).num_ctx_switches().voluntary for thread in daemon.threads())


def _idle(endpoint: str, daemon: psutil.Process, clients: int) -> str:
    with ExitStack() as stack:
        for _ in range(clients):
            stack.enter_context(penstock.connect(endpoint))
        time.sleep(1)
        wakes, used_s = _wakes(daemon), sum(daemon.cpu_times()[:2])
        time.sleep(IDLE_S)
        wakes, used_s = _wakes(daemon) - wakes, sum(daemon.cpu_times()[:2]) - used_s
    return f"| {clients} | {wakes / IDLE_S:.1f} | {100 * used_s / IDLE_S:.1f} % |"


@click.command(help=__doc__)
@click.option("--count", default=5_000, show_default=True, help="Messages of each load.")
@click.option("--idle/--no-idle", default=True, show_default=True, help="Also measure a broker that has nothing to do.")
def main(count: int, idle: bool) -> None:
    with _daemon() as (endpoint, asked, daemon):
        click.echo("| load | median turn | checkpoints | their median | the longest turn |\n|---|--:|--:|--:|--:|")
        with penstock.connect(endpoint) as client:
            client.create_queue(QUEUE)
            _turns(asked)
            for name, load in LOADS.items():
                load(client, count)
                turns = _turns(asked)
                all_ms, saving_ms = [ms for ms, _ in turns], [ms for ms, has_saved in turns if has_saved]
                click.echo(
                    f"| {name} | {median(all_ms):.2f} ms | {len(saving_ms)} | {median(saving_ms or [0]):.1f} ms "
                    f"| {max(all_ms):.1f} ms |"
                )
        if idle:
            click.echo("\n| idle clients | wake-ups a second, of all threads | of a core |\n|--:|--:|--:|")
            for clients in (0, 1, IDLE_CLIENTS):
                click.echo(_idle(endpoint, daemon, clients))


if __name__ == "__main__":
    main()
