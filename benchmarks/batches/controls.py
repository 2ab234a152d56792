"""The controls, which run under mpiexec. The first rank prints a rate for each setting that it has tried."""

import sys
import time
from functools import partial
from itertools import chain
from typing import Any

from mpi4py import MPI
from mpi4py.futures import MPICommExecutor

from penstock.compute.process.startup import keep_freed_memory

from .works import WORKS, Job, Work


def cut(jobs: list[Job], size: int) -> list[list[Job]]:
    return [jobs[at : at + size] for at in range(0, len(jobs), size)]


def run_futures(executor: Any, work: Work, chunk: int, jobs: list[Job]) -> list[Any]:
    return [*chain.from_iterable(executor.map(work.call, cut(jobs, chunk)))]


def run_bare(work: Work, jobs: list[Job] | None) -> list[Any]:
    """Scatter the first rank's jobs once, and gather the results."""
    comm = MPI.COMM_WORLD
    wait_for_all(work)
    results = work.call(comm.scatter(cut(jobs, len(jobs) // comm.size) if jobs else None))
    wait_for_all(work)
    return [*chain.from_iterable(comm.gather(results) or ())]


def wait_for_all(work: Work) -> None:
    """Let sleeping ranks meet without spinning, because there may be more of them than cores."""
    if work.sleep_s:
        barrier = MPI.COMM_WORLD.Ibarrier()
        while not barrier.Test():
            time.sleep(0.001)


def main(system: str, name: str) -> None:
    keep_freed_memory()  # Penstock's ranks have this setting, which speeds up NumPy's temporary arrays.
    work, rates = WORKS[name], []
    if system == "futures":
        backoff_s = 0.0001 if len(work.chunks) > 1 else 0.001  # Frequent polls would slow down jobs that take time.
        with MPICommExecutor(use_pkl5=True, backoff=backoff_s) as executor:
            if executor is not None:
                rates = [work.measure(partial(run_futures, executor, work, chunk)) for chunk in work.chunks]
    elif MPI.COMM_WORLD.rank == 0:
        rates = [work.measure(partial(run_bare, work))]
    else:
        for _ in ("warm-up", "measurement"):
            run_bare(work, None)
    sys.stdout.write(" ".join(map(str, rates)))


if __name__ == "__main__":
    main(*sys.argv[1:])
