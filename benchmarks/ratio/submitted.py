"""Measures tiny executor calls, short commands, and tiny jobs of a task without `name=`, from submission to result.

The jobs have an integer or a dataclass as their argument.
This is a separate script, because `penstock bench` lacks these cases.
"""

import json
import sys
import tempfile
from functools import partial
from pathlib import Path
from time import monotonic

from penstock import Executor, connect
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

MODULE = """
import dataclasses

import penstock

def add(n):
    return n + 1

@penstock.task(queue="tiny")
def job(n: int) -> int:
    return n + 1

@dataclasses.dataclass
class Order:
    number: int
    customer: str
    prices: list[float]

@penstock.task(queue="tiny")
def take(order: Order) -> int:
    return order.number + 1
"""


def pickled_add(n: int) -> int:
    return n + 1


def run(case: str, endpoint: str, count: int) -> float:
    """Run the case and return the number of jobs per second."""
    import tiny

    make = partial(Executor, pickled=case == "pickled_calls")
    with (
        connect(endpoint) as client,
        Executor.local(max_workers=2) if case == "local_calls" else make(client) as executor,
    ):
        for size in (500, count):  # The first round is a warm-up, which starts the worker processes.
            began_s = monotonic()
            if case == "task_jobs":
                results = tiny.job.submit_many(client, [{"n": n} for n in range(size)]).results()
            elif case == "dataclass_jobs":
                orders = [{"order": tiny.Order(n, "Ada", [2.5, 4.0])} for n in range(size)]
                results = tiny.take.submit_many(client, orders).results()
            elif case == "commands":
                jobs = client.submit_commands([["echo", str(n + 1)] for n in range(size)])
                results = [int(each["stdout"]) for each in jobs.results()]
            else:
                function = pickled_add if case == "pickled_calls" else tiny.add
                results = [future.result() for future in [executor.submit(function, n) for n in range(size)]]
            assert results == [*range(1, size + 1)]
        return count / (monotonic() - began_s)


with tempfile.TemporaryDirectory() as directory, PrivateDaemon() as daemon:
    Path(directory, "tiny.py").write_text(MODULE)
    sys.path.append(directory)
    path = {"PYTHONPATH": directory}
    config = PoolConfig(
        daemon.endpoint,
        (),
        "tiny",
        allow=("*",),
        allow_commands=sys.argv[1] == "commands",
        mpi=False,
        state_dir=Path(directory),
        env=path,
    )
    pool = spawn_pool(config, log=Path(directory, "log"))
    try:
        pool.wait_ready()
        json.dump({"rate": run(sys.argv[1], daemon.endpoint, int(sys.argv[2]))}, sys.stdout)
    finally:
        pool.stop()
