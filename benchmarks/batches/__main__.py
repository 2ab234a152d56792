"""Prints the table of MPI batches. Each trial has new processes, so that no pool knows the best size in advance."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

import click
from cells import format_cell

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

from .tasks import WORK_VARIABLE, with_ranks, without_ranks
from .works import WORKS, Work

WAIT_S = 300


def measure_penstock(task: Any, name: str) -> float:
    """Return the rate of a pool that serves only the queue of `task`, so that it has no idle processes."""
    os.environ[WORK_VARIABLE] = name
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
        config = PoolConfig(
            daemon.endpoint, (task.queue,), f"{__package__}.tasks", WORKS[name].ranks, state_dir=daemon.folder
        )
        pool = spawn_pool(config, log=Path(daemon.folder, "pool.log"))
        try:
            pool.wait_ready()
            return WORKS[name].measure(lambda jobs: task.submit_many(client, jobs).results(timeout=WAIT_S))
        finally:
            pool.stop()


def measure_control(system: str, name: str) -> list[float]:
    mpiexec = shutil.which("mpiexec", path=Path(sys.executable).parent) or "mpiexec"
    ranks = WORKS[name].ranks + (system == "futures")  # One more rank submits the jobs.
    command = [mpiexec, "-n", str(ranks), sys.executable, "-P", "-m", "mpi4py", "-m", f"{__package__}.controls"]
    printed = subprocess.check_output([*command, system, name], stdin=subprocess.DEVNULL, timeout=WAIT_S)
    return [*map(float, printed.split())]


def format_rate(work: Work, rates: Sequence[float]) -> str:
    busy = f", {median(rates) * work.sleep_s / work.ranks:.0%} busy" if work.sleep_s else ""
    return format_cell(rates, "/s") + busy


@click.command(help=__doc__)
@click.option("--rounds", type=click.IntRange(1), default=3)
@click.argument("names", nargs=-1, type=click.Choice([*WORKS]))
def main(rounds: int, names: tuple[str, ...]) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    click.echo("| | Penstock | Penstock without `ranks` | `mpi4py.futures` | a bare MPI loop |\n|---|--:|--:|--:|--:|")
    for name in names or WORKS:
        trials = [
            [
                measure_penstock(with_ranks, name),
                measure_penstock(without_ranks, name),
                *measure_control("futures", name),
                *measure_control("bare", name),
            ]
            for _ in range(rounds)
        ]
        mpi, plain, *by_chunk, bare = zip(*trials, strict=True)
        futures = max(by_chunk, key=median)
        rates = " | ".join(format_rate(WORKS[name], rate) for rate in (mpi, plain, futures, bare))
        click.echo(f"| {WORKS[name].title} | {rates} |")


if __name__ == "__main__":
    main()
