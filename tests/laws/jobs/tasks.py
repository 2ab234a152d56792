"""The tasks module of the pools. It follows plan.json in the working directory, and logs each call to calls.jsonl.

Pools of earlier releases import it too, so it uses only public names of Penstock.
"""

import gc
import json
import os
import time
from contextlib import contextmanager
from functools import cache
from itertools import count
from pathlib import Path
from weakref import WeakSet

import penstock

from .plan import BEAT_S, OUTAGE_S, Plan
from .program import Program

PLAN = Plan(**json.loads(Path("plan.json").read_text()))
LOG = os.open("calls.jsonl", os.O_WRONLY | os.O_APPEND)
HANG_S = 300
call_numbers = count()
device = WeakSet()
Path(f"pool-{penstock.__version__}").touch()  # This shows which release the workers have imported.

# Processes are often replaced, so they import only what their plan needs.
if PLAN.kind == "async":
    import asyncio
if PLAN.returns == "array":
    import numpy
if PLAN.hang_in in ("child", "executor"):
    from concurrent.futures import ProcessPoolExecutor
    from multiprocessing import get_context
if PLAN.trouble == "memory":
    gc.disable()  # Beside the many objects of a deep learning library, Python hardly ever collects old garbage.


class Tensor:
    """An input that takes room on the device for as long as anything refers to it."""

    def __init__(self):
        if len(device) >= PLAN.size_max:
            raise RuntimeError("the device is out of memory")
        device.add(self)


def run_model(jobs):
    tensors = []
    for _ in jobs:
        tensors.append(Tensor())


def write(call, **fields):
    os.write(LOG, json.dumps({"call": call, **fields}).encode() + b"\n")


@contextmanager
def logged(jobs, shared, work_s):
    """Log the start and the end of a call. Yield its id, and a list to which the call adds its results."""
    call, results = f"{os.getpid()}-{next(call_numbers)}", []
    attempts = [job.attempt for job in penstock.current_jobs()] if jobs else []
    where = {"pool": os.environ["LAWS_POOL"], "pid": os.getpid()}
    write(call, start=time.monotonic(), jobs=jobs, shared=shared, attempts=attempts, work_s=work_s, **where)
    try:
        yield call, results
    except BaseException as error:
        write(call, end=time.monotonic(), raised=type(error).__name__)
        raise
    done = [job for job, result in zip(jobs, results, strict=False) if result == 2 * job]
    write(call, end=time.monotonic(), done=done)


def beat(call):
    for _ in range(int(HANG_S / BEAT_S)):
        write(call, beat=time.monotonic())
        time.sleep(BEAT_S)


def start_child(call):
    if PLAN.hang_in == "child":
        get_context("fork").Process(target=beat, args=(call,)).start()


@cache
def shared_executor():
    return ProcessPoolExecutor(2, get_context("fork"))


def waits_of(jobs):
    """Yield the sleeps that stand for the work of a call."""
    yield PROGRAM.cost_of(jobs)
    while PLAN.straggler in jobs and not os.path.exists("release"):
        yield BEAT_S


def mark_seen(jobs):
    """Remember the jobs for all processes, and return whether any of them was new."""
    new = [path for job in jobs if not (path := Path(f"seen{job}")).exists()]
    for path in new:
        path.touch()
    return bool(new)


def is_away(begins):
    """Return whether the outage is going on. The time of a file says when it began."""
    path = Path("outage")
    if begins and not path.exists():
        path.touch()
    return path.exists() and time.time() < path.stat().st_mtime + OUTAGE_S


PROGRAM = Program(PLAN, mark_seen, is_away)


def results_of(jobs):
    if PROGRAM.meets("crash", jobs):
        os._exit(3)
    if PLAN.trouble == "memory":
        run_model(jobs)
    return PROGRAM.results_of(jobs)


def run_jobs(jobs, shared):
    with logged(jobs, shared, PROGRAM.work_of(jobs)) as (call, results):
        PROGRAM.check_process()
        for seconds in waits_of(jobs):
            time.sleep(seconds)
        if PROGRAM.meets("hang", jobs):
            start_child(call)
            time.sleep(HANG_S)
        results += results_of(jobs)
    return results


async def run_async(n):
    with logged([n], [n], PROGRAM.work_of([n])) as (call, results):
        PROGRAM.check_process()
        for seconds in waits_of([n]):
            await asyncio.sleep(seconds)
        if PROGRAM.meets("hang", [n]):
            await hang_async(call)
        results += results_of([n])
    return results[0]


async def hang_async(call):
    if PLAN.hang_in == "thread":
        await asyncio.to_thread(time.sleep, HANG_S)
    elif PLAN.hang_in == "executor":
        await asyncio.get_running_loop().run_in_executor(shared_executor(), beat, call)
    else:
        start_child(call)
        await asyncio.sleep(HANG_S)


def run_plain(n):
    return run_jobs([n], [n])[0]


def run_collective(comm, n):
    return sum(run_jobs([n] if comm.rank == 0 else [], [n]))


def as_returned(results):
    return numpy.array(results) if PLAN.returns == "array" else results


def run_batch(jobs):
    own = [job["n"] for job in jobs]
    return as_returned(run_jobs(own, own))


def run_mpi_batch(comm, jobs):
    own = [job["n"] for job in jobs]
    return as_returned(run_jobs(own, [job for part in comm.allgather(own) for job in part]))


def run_other(n, seconds=0):
    with logged([n], [n], seconds) as (_, results):
        time.sleep(seconds)
        results.append(2 * n)
    return results[0]


FUNCTIONS = {
    "plain": run_plain,
    "async": run_async,
    "threads": run_plain,
    "collective": run_collective,
    "batch": run_batch,
    "mpi_batch": run_mpi_batch,
}
work = penstock.task(queue="work", name="work", **PLAN.options)(FUNCTIONS[PLAN.kind])
if PLAN.sharing == "queue":
    other = penstock.task(queue="other", name="other")(run_other)
if PLAN.slow:
    slow = penstock.task(queue="slow", name="slow")(run_other)
