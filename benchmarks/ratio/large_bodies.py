"""Measures the megabytes per second that large bodies reach through one interface, from the first send to the end.

The arguments are the interface, the size of a body in kB, and the broker: "single", "encrypted" or "three".
"""

import asyncio
import json
import os
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from time import monotonic
from typing import Any

import numpy as np

import penstock
from penstock.cli.bench.bench import WITH_USERS, _log_in
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

TOTAL_KB = 100_000
WARM_UP_COUNT = 8
MODULE = """
import penstock

def add_up(x):
    return float(x.sum())

@penstock.task(queue="large")
def plain(x):
    return add_up(x)

@penstock.task(queue="large", batch=True)
def batch(jobs):
    return [add_up(job["x"]) for job in jobs]
"""
MPI_TASK = """
@penstock.task(queue="large", batch=True, ranks="all")
def mpi(comm, jobs):
    return [add_up(job["x"]) for job in jobs]
"""

type Run = Callable[[Sequence[Any]], list[float]]  # It takes arrays, and returns the sum of each.


def start_broker(stack: ExitStack, kind: str) -> str:
    """Start a broker, and return its endpoints."""
    if kind == "three":
        return ",".join(stack.enter_context(PrivateCluster()).endpoints)
    daemon = stack.enter_context(PrivateDaemon(WITH_USERS if kind == "encrypted" else ""))
    if kind == "encrypted":
        _log_in(daemon)
    return daemon.endpoint


def start_pool(stack: ExitStack, endpoint: str, has_mpi: bool) -> None:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    (directory / "large.py").write_text(MODULE + MPI_TASK if has_mpi else MODULE)
    sys.path.append(str(directory))
    paths = [str(directory), *filter(None, [os.environ.get("PYTHONPATH")])]
    os.environ["PYTHONPATH"] = os.pathsep.join(paths)
    config = PoolConfig(endpoint, (), "large", ranks=2, allow=("*",), mpi=has_mpi, state_dir=directory)
    pool = spawn_pool(config, log=directory / "log")
    stack.callback(pool.stop)
    pool.wait_ready()


def prepare_messages(client: penstock.Client) -> Run:
    client.create_queue("large")

    def run(arrays: Sequence[Any]) -> list[float]:
        with client.producer("large") as producer:
            for array in arrays:
                producer.send(array.tobytes())
        sums: list[float] = []
        with client.consumer("large") as consumer:
            for _ in arrays:
                message = consumer.receive(timeout=60)
                sums.append(float(np.frombuffer(message.body).sum()))
                message.ack()
        return sums

    return run


def prepare_jobs(stack: ExitStack, client: penstock.Client, endpoint: str, interface: str) -> Run:
    start_pool(stack, endpoint, interface == "mpi")
    import large

    async def submit_async(arrays: Sequence[Any]) -> list[float]:
        async with penstock.connect_async(endpoint) as async_client:
            return await (await large.batch.submit_many(async_client, [{"x": x} for x in arrays])).results()

    if interface == "asyncio":
        return lambda arrays: asyncio.run(submit_async(arrays))
    if interface in ("executor", "pickled"):
        executor = stack.enter_context(penstock.Executor(client, pickled=interface == "pickled"))
        return lambda arrays: [*executor.map(large.add_up, arrays)]
    return lambda arrays: getattr(large, interface).submit_many(client, [{"x": x} for x in arrays]).results()


def measure(interface: str, size_kb: int, broker: str) -> float:
    arrays = [*np.random.default_rng(0).random((TOTAL_KB // size_kb, size_kb * 125))]
    with ExitStack() as stack:
        endpoint = start_broker(stack, broker)
        client = stack.enter_context(penstock.connect(endpoint))
        run = prepare_messages(client) if interface == "messages" else prepare_jobs(stack, client, endpoint, interface)
        run([-array for array in arrays[:WARM_UP_COUNT]])  # The broker must not know the measured values already.

        started_s = monotonic()
        sums = run(arrays)
        seconds = monotonic() - started_s
    if not np.allclose(sums, [array.sum() for array in arrays], rtol=1e-12):
        raise RuntimeError("a result is wrong")
    return len(arrays) * size_kb / 1000 / seconds


json.dump({"rate": measure(sys.argv[1], int(sys.argv[2]), sys.argv[3])}, sys.stdout)
