"""Tasks that the tests of the pool run."""

from __future__ import annotations  # noqa: TID251  # Users' modules may have annotations that are strings.

import asyncio
import ctypes
import locale
import multiprocessing
import os
import random
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy

from penstock import InvalidArgument, connect
from penstock.compute.tasks.current_job import current_job, current_jobs
from penstock.compute.tasks.task import task

QUEUE = "work"


@task(queue=QUEUE, name="square")
def square(n: int) -> int:
    return n * n


@task(queue=QUEUE, name="later", time_limit=1)
async def later(seconds: float) -> str:
    await asyncio.sleep(seconds)
    return current_job().id


@task(queue=QUEUE, name="where")
def where(seconds: float = 0.0) -> dict[str, int]:
    time.sleep(seconds)
    return {"pid": os.getpid()}


@task(queue=QUEUE, name="who")
def who() -> dict[str, Any]:
    job = current_job()
    return {"id": job.id, "attempt": job.attempt, "key": job.key, "headers": job.headers, "parents": list(job.parents)}


@task(queue=QUEUE, name="who_together", batch=True)
def who_together(jobs: list[dict[str, Any]]) -> list[Any]:
    return [job.id for job in current_jobs()]


@task(queue=QUEUE, name="who_everywhere", ranks="all")
def who_everywhere(comm: Any) -> list[str]:
    return list(comm.allgather(current_job().id))


@task(queue=QUEUE, name="total")
def total() -> int:
    return sum(current_job().parent_results())


@task(queue=QUEUE, name="resumes", max_failures=2)
def resumes() -> int:
    """Exit after running a step. Return how many attempts ago the step ran, if its result was saved."""
    job = current_job()
    first = job.step("first", int, job.attempt)
    if first == job.attempt:
        os._exit(3)
    return int(job.attempt - first)


@task(queue=QUEUE, name="resumes_together", ranks="all", max_failures=2)
def resumes_together(comm: Any) -> list[Any]:
    """Each rank offers a different value for a step, and the value of the first rank is saved."""
    job = current_job()
    first, rank = job.step("first", list, (job.attempt, comm.rank))
    try:
        job.step("first", list)
    except InvalidArgument:
        comm.Barrier()  # all ranks have to come here
    else:
        raise AssertionError("the step was done twice")
    if first == job.attempt:
        job.save(comm.rank)
        raise OSError("the next attempt goes on here")
    return list(comm.allgather([first < job.attempt, rank, job.saved]))


@task(queue=QUEUE, name="fail")
def fail(message: str) -> None:
    raise ValueError(message)


@task(queue=QUEUE, name="leave")
def leave(status: int) -> None:
    sys.exit(status)


@task(queue=QUEUE, name="die")
def die(how: str) -> None:
    if how == "exit":
        os._exit(3)
    if how == "segfault":
        ctypes.string_at(0)
    os.kill(os.getpid(), signal.SIGKILL)


GENERATOR, TWISTER = numpy.random.default_rng(), random.Random()


@task(queue=QUEUE, name="draw")
def draw(crash: bool) -> list[float]:
    """A number of each generator that a module of tasks may have."""
    if crash:
        os._exit(1)
    return [float(GENERATOR.random()), float(numpy.random.random()), random.random(), TWISTER.random()]


@task(queue=QUEUE, name="sleep", time_limit=0.3)
def sleep(seconds: float) -> float:
    time.sleep(seconds)
    return seconds


@task(queue=QUEUE, name="nap")
def nap(seconds: float) -> float:
    time.sleep(seconds)
    return seconds


def wait_for(file: str) -> None:
    while not os.path.exists(file):
        time.sleep(0.01)


@task(queue=QUEUE, name="held")
def held(release: str, began: str = "", fails: bool = False) -> str:
    """Makes the file `began`, and runs until the file `release` exists."""
    if began:
        Path(began).touch()
    wait_for(release)
    if fails:
        raise ValueError("it was to fail")
    return "released"


@task(queue=QUEUE, name="ends_its_child")
def ends_its_child() -> int | None:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[600])
    child.start()
    child.terminate()
    child.join()
    return child.exitcode


@task(queue=QUEUE, name="forks")
def forks(how: str) -> int:
    """How a child ends that leaves the function."""
    child = os.fork()
    if not child:
        if how == "exit":
            sys.exit(3)
        if how == "raise":
            raise ValueError(how)
        return -1
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


@task(queue=QUEUE, name="surroundings")
def surroundings() -> list[Any]:
    """What a job finds in its process."""
    os.umask(umask := os.umask(0))
    handlers = [str(signal.getsignal(number)) for number in (signal.SIGTERM, signal.SIGALRM)]
    variables = {name: os.environ.get(name) for name in ("PENSTOCK_ADDED", "HOME", "PATH", "PENSTOCK_OF_MODULE")}
    return [os.getcwd(), umask, handlers, variables, locale.setlocale(locale.LC_ALL), signal.getitimer(0)[0] > 0]


@task(queue=QUEUE, name="disturbs")
def disturbs() -> None:
    import module_with_variable  # noqa: F401  it sets PENSTOCK_OF_MODULE

    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
    os.umask(0o077)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    signal.alarm(1)
    os.environ.update(PENSTOCK_ADDED="1", HOME="/elsewhere")
    del os.environ["PATH"]
    locale.setlocale(locale.LC_ALL, "C")


@task(queue=QUEUE, name="halve", batch=True)
def halve(jobs: list[dict[str, Any]]) -> list[Any]:
    for job in jobs:
        if job.get("die"):
            os._exit(4)
    return [ValueError(f"{job['n']} is odd") if job["n"] % 2 else job["n"] // 2 for job in jobs]


@task(queue=QUEUE, name="raises", batch=True)
def raises(jobs: list[dict[str, Any]]) -> list[Any]:
    if any(job["n"] < 0 for job in jobs):
        raise ValueError("a negative number")
    return [job["n"] for job in jobs]


@task(queue=QUEUE, name="together", ranks="all")
def together(comm: Any, n: int) -> list[int]:
    return list(comm.allgather(comm.Get_rank() * n))


@task(queue=QUEUE, name="one_raises", ranks="all")
def one_raises(comm: Any, rank: int, stuck: bool) -> int:
    if comm.Get_rank() == rank:
        raise ValueError(f"rank {rank} does not like this")
    if stuck:
        comm.barrier()
    return 1


@task(queue=QUEUE, name="one_dies", ranks="all")
def one_dies(comm: Any, rank: int, how: str = "kill") -> None:
    if comm.Get_rank() == rank:
        die.function(how)
    comm.barrier()


@task(queue=QUEUE, name="hang", ranks="all", time_limit=0.5)
def hang(comm: Any) -> None:
    if comm.Get_rank() == 0:
        time.sleep(60)


@task(queue=QUEUE, name="pair", ranks=2)
def pair(comm: Any, seconds: float = 0.0, die: bool = False, release: str = "") -> int:
    time.sleep(seconds)
    if release:
        wait_for(release)
    if die:
        os._exit(4)
    return int(comm.allreduce(1))


@task(queue=QUEUE, name="long")
def long(size: int) -> bytes:
    return bytes(size)


@task(queue=QUEUE, name="long_ones", batch=True)
def long_ones(jobs: list[dict[str, Any]]) -> list[bytes]:
    return [bytes(job["size"]) for job in jobs]


@task(queue=QUEUE, name="long_together", ranks="all")
def long_together(comm: Any, size: int) -> bytes:
    return bytes(size)


@task(queue=QUEUE, name="shout")
def shout(size: int) -> None:
    raise ValueError("a" * size + "end")


class Mute(Exception):
    def __str__(self) -> str:
        raise RuntimeError("lost for words")


@task(queue=QUEUE, name="mute")
def mute() -> None:
    raise Mute


@task(queue=QUEUE, name="lost_file")
def lost_file() -> None:
    raise FileNotFoundError("no file '/no/such/\udcff'")


@task(queue=QUEUE, name="submits")
def submits(n: int) -> str:
    with connect() as client:
        return square.submit(client, n=n).id


@task(queue=QUEUE, name="prints")
def prints(count: int, rest: str = "") -> None:
    for number in range(count):
        print(f"{os.getpid()} prints line {number}", end=".\n")  # noqa: T201
        print(f"{os.getpid()} complains of line {number}", file=sys.stderr, end=".\n")  # noqa: T201
    sys.stdout.write(rest)
