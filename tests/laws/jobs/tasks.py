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

from .plan import BEAT_S, KINDS, LATER_S, Plan

PLAN = Plan(**json.loads(Path("plan.json").read_text()))
LOG = os.open("calls.jsonl", os.O_WRONLY | os.O_APPEND)
HANG_S = 300
call_numbers = count()
device = WeakSet()
is_broken = False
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


class BrokenProcess(Exception):
    """An earlier call has made this process unusable."""


def check_process():
    if is_broken:
        raise BrokenProcess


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


def hangs(jobs):
    return PLAN.trouble == "hang" and any(job in PLAN.bad for job in jobs)


def cost_of(jobs):
    return sum(0.06 if job % 7 == 0 else 0.004 for job in jobs) if PLAN.cost == "uneven" else 0.06


def work_of(jobs):
    return PLAN.time_limit if hangs(jobs) else cost_of(jobs)


def waits_of(jobs):
    """Yield the sleeps that stand for the work of a call."""
    yield cost_of(jobs)
    while PLAN.straggler in jobs and not os.path.exists("release"):
        yield BEAT_S


def mark_seen(jobs):
    """Remember the jobs for all processes, and return whether any of them was new."""
    new = [path for job in jobs if not (path := Path(f"seen{job}")).exists()]
    for path in new:
        path.touch()
    return bool(new)


def results_of(jobs):
    """Return the results of a call, or cause the plan's trouble."""
    global is_broken
    bad, is_large = [job for job in jobs if job in PLAN.bad], len(jobs) > PLAN.size_max
    match PLAN.trouble:
        case "raise" if bad:
            raise ValueError("a bad job")
        case "break" if bad:
            is_broken = True
            raise ValueError("a bad job has broken the process")
        case "crash" if bad:
            os._exit(3)
        case "passing" if mark_seen(bad):
            raise ValueError("a passing error")
        case "later" if mark_seen(bad):
            raise penstock.RetryLater(LATER_S)
        case "return_error":
            return [ValueError(job) if job in bad else 2 * job for job in jobs]
        case "fail_list" if bad:
            return [ValueError("a bad job is in the list")] * len(jobs)
        case "size_list" if is_large:
            return [ValueError("too many jobs")] * len(jobs)
        case "size_raise" if is_large:
            raise ValueError("too many jobs")
        case "size_page":
            return [2 * job for job in jobs[: PLAN.size_max]]
        case "memory":
            run_model(jobs)
    return [2 * job for job in jobs]


def run_jobs(jobs, shared):
    with logged(jobs, shared, work_of(jobs)) as (call, results):
        check_process()
        for seconds in waits_of(jobs):
            time.sleep(seconds)
        if hangs(jobs):
            start_child(call)
            time.sleep(HANG_S)
        results += results_of(jobs)
    return results


async def run_async(n):
    with logged([n], [n], work_of([n])) as (call, results):
        check_process()
        for seconds in waits_of([n]):
            await asyncio.sleep(seconds)
        if hangs([n]):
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
OPTIONS = {"max_failures": PLAN.max_failures, "time_limit": PLAN.time_limit, **KINDS[PLAN.kind]}
work = penstock.task(queue="work", name="work", **OPTIONS)(FUNCTIONS[PLAN.kind])
if PLAN.sharing == "queue":
    other = penstock.task(queue="other", name="other")(run_other)
