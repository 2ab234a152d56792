"""The tasks that the MPI benchmarks run, including a bare MPI loop that serves as their baseline."""

from time import monotonic, sleep, thread_time
from typing import Any

from ...compute.tasks.task import task
from . import job_tasks
from .job_tasks import QUEUE, batch

__all__ = ["batch", "loop", "mpi_batch", "mpi_work", "plain_sleep", "total"]

plain_sleep = job_tasks.sleep


def work(seconds: float, is_busy: bool = False) -> None:
    """Sleep for `seconds`, or with `is_busy`, burn that much CPU time."""
    if not is_busy:
        sleep(seconds)
        return
    until_s = thread_time() + seconds
    while thread_time() < until_s:
        pass


@task(queue=QUEUE, name="loop", ranks="all")
def loop(comm: Any, jobs: int, seconds: float, is_busy: bool = False) -> float:
    """Run this rank's share of the jobs in a loop, and return the seconds that all ranks took."""
    comm.Barrier()
    started_s = monotonic()
    for _ in range(comm.rank, jobs, comm.size):
        work(seconds, is_busy)
    comm.Barrier()
    return monotonic() - started_s


@task(queue=QUEUE, name="mpi_batch", batch=True, ranks="all")
def mpi_batch(comm: Any, jobs: list[dict[str, Any]]) -> list[int]:
    return [job["n"] + 1 for job in jobs]


@task(queue=QUEUE, name="mpi_work", batch=True, ranks="all")
def mpi_work(comm: Any, jobs: list[dict[str, Any]]) -> list[None]:
    for job in jobs:
        work(**job)
    return [None] * len(jobs)


@task(queue=QUEUE, name="total", ranks=2)
def total(comm: Any, n: int) -> int:
    from mpi4py import MPI

    return int(MPI.COMM_WORLD.allreduce(n))
