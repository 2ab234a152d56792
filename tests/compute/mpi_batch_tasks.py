"""MPI batch tasks. The arguments of a job say how it misbehaves."""

import ctypes
import os
import time
from pathlib import Path
from typing import Any

import penstock
from penstock import task
from penstock.compute.rank import mpi_batch

mpi_batch.GATHER_BYTES_MAX = 1 << 20  # so that a few megabytes already need several rounds


def run(comm: Any, job: dict[str, Any], current: penstock.CurrentJob) -> Any:
    if "mark" in job:
        Path(f"{job['mark']}-{os.getpid()}").touch()
    while "gate" in job and not Path(job["gate"]).exists():
        time.sleep(0.005)
    match job.get("how"):
        case "raise":
            raise ValueError(f"poison {job['n']}")
        case "crash":
            ctypes.string_at(0)
        case "hang":
            time.sleep(600)
        case "return":
            return ValueError(f"poison {job['n']}")
        case "unsendable":
            return object()
        case "interrupt" if not Path(job["once"]).exists():
            Path(job["once"]).touch()
            raise penstock.Interrupted
        case "log":
            current.log(f"line of {job['n']}")
            current.progress(1.0, f"done with {job['n']}")
    data = bytes([job["n"] % 256]) * job.get("size", 0)
    return {"n": job["n"], "offset": current.offset, "rank": comm.rank, "pid": os.getpid(), "data": data}


def share(comm: Any, jobs: list[dict[str, Any]]) -> list[Any]:
    return [run(comm, job, current) for job, current in zip(jobs, penstock.current_jobs(), strict=True)]


alone = task(queue="work", name="alone", batch=True, ranks="all")(share)
pairs = task(queue="work", name="pairs", batch=True, ranks=2)(share)


@task(queue="work", name="together", batch=True, ranks="all")
def together(comm: Any, jobs: list[dict[str, Any]]) -> list[Any]:
    """Ends with a collective call, in which the other ranks wait for a rank that has raised."""
    results = share(comm, jobs)
    sizes = comm.allgather(len(jobs))
    return [result | {"shares": sizes} if isinstance(result, dict) else result for result in results]


@task(queue="work", name="not_empty", batch=True, ranks="all")
def not_empty(comm: Any, jobs: list[dict[str, Any]]) -> list[int]:
    return [max(job["n"] for job in jobs)] * len(jobs)


def announce(comm: Any, n: int, fail: bool) -> int:
    """Return the `n` of rank 0 as rank 1 has received it. With `fail`, rank 1 leaves the message unreceived."""
    if fail and comm.rank == 1:
        raise ValueError("before the broadcast")
    heard = comm.bcast(n)
    return int(heard if fail else comm.bcast(heard, root=1))


@task(queue="work", name="announce_job", ranks="all")
def announce_job(comm: Any, n: int, fail: bool) -> int:
    return announce(comm, n, fail)


@task(queue="work", name="announce_batch", batch=True, ranks="all")
def announce_batch(comm: Any, jobs: list[dict[str, Any]]) -> list[int]:
    (job,) = comm.bcast(jobs)
    return [announce(comm, **job)] * len(jobs)


@task(queue="work", name="plain")
def plain(n: int) -> int:
    return n


@task(queue="work", name="returns_early", batch=True, ranks="all")
def returns_early(comm: Any, jobs: list[dict[str, Any]]) -> list[int]:
    """A common mistake. Each job should get the `n` of the first one."""
    if not jobs:
        return []
    n, how = jobs[0]["n"], jobs[0]["how"]
    if how == "send":
        heard = comm.recv(source=0) if comm.rank else comm.send(n, 1) or n
    else:
        heard = comm.bcast(n) if how == "bcast" else comm.allreduce(n, min)
    return [heard] * len(jobs)
