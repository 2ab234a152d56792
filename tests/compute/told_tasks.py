"""Tasks that note in a directory when they have started and when they have cleaned up."""

import asyncio
import inspect
import os
import signal
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import penstock
from penstock.common.system import system
from penstock.compute.tasks.ending import CLEANUP_S

task = penstock.task


@contextmanager
def noting(at, name=0):
    try:
        Path(at, f"began{name}").touch()
        yield
    except Exception:
        Path(at, "swallowed").touch()
    finally:
        time.sleep(0.1)  # A second exception or an early kill would end the clean-up here.
        Path(at, f"cleaned{name}").touch()


def hang(at, name=0):
    with noting(at, name):
        os.read(os.pipe()[0], 1)


@task(queue="work")
def plain(at):
    hang(at)


@task(queue="work")
def swallows(at):
    with suppress(BaseException):
        hang(at)
    return "half a result"


@task(queue="work")
def stubborn(at):
    with suppress(BaseException):
        hang(at)
    time.sleep(60)


@task(queue="work")
def prints(at):
    with noting(at):
        for _ in range(10**8):
            penstock.current_job().log("x" * 1000)


@task(queue="work", batch=True)
def batch(jobs):
    hang(jobs[0]["at"])


async def wait(at, name=0):
    with noting(at, name):
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(0.01)


@task(queue="work")
async def coroutine(at):
    await wait(at)


@task(queue="work")
async def blocking(at):
    hang(at)


@task(queue="work", concurrency=4)
async def concurrent(at, name=0):
    if not Path(at, f"cleaned{name}").exists():
        await wait(at, name)


@task(queue="work", concurrency=4)
def thread(at):
    with noting(at):
        for _ in range(6000):
            time.sleep(0.01)


@task(queue="work", ranks=2)
def collective(comm, at):
    hang(at, comm.rank)


@task(queue="work", ranks=2, batch=True)
def shares(comm, jobs):
    hang(comm.allreduce(jobs)[0]["at"], comm.rank)


@task(queue="work", ranks=2)
def one_raises(comm, at):
    if comm.rank:
        raise KeyError("the first error")
    hang(at)


def outlast_the_limit(job):
    yield
    if job.task == "just_in_time":
        notice = inspect.getclosurevars(signal.getsignal(system.STACK_SIGNAL)).nonlocals["on_notice"]
        wait_for(lambda: notice.has_arrived)


# A hook applies to all tasks of its process. In pytest's process, it would slow down `run_tasks` in all other tests.
if "pytest" not in sys.modules:
    penstock.around_job(outlast_the_limit)


@task(queue="work")
def just_in_time():
    return os.getpid()


@task(queue="work")
def gets_a_late_signal():
    signal.raise_signal(system.STACK_SIGNAL)
    time.sleep(CLEANUP_S + 0.2)  # The kill that was planned for the previous job is due in this time.
    return os.getpid()


def until_ending(at):
    job = penstock.current_job()
    assert not job.ending
    Path(at, f"began{os.getpid()}").touch()
    wait_for(lambda: job.ending)
    return job.time_left()


def wait_for(condition):
    deadline_s = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.005)


@task(queue="work", ranks=2)
def ends_together(comm, at):
    return comm.gather(until_ending(at))


@task(queue="work", ranks=2)
def unsendable_at_the_end(comm, at):
    until_ending(at)
    return object()


@task(queue="work", ranks=2, batch=True)
def too_long(comm, jobs):
    return [0] * (len(jobs) + comm.rank)


@task(queue="told")
def saves(at):
    penstock.current_job().save(until_ending(at))
    raise penstock.Interrupted


@task(queue="work", concurrency=4)
async def cleans_slowly(at):
    if Path(at, "began1").exists():
        return "ran again"
    Path(at, "began1").touch()
    try:
        await asyncio.sleep(60)
    finally:
        await asyncio.sleep(1.2)
        Path(at, "cleaned1").touch()


@task(queue="threads", concurrency=4, time_limit=2, max_failures=1)
def thread_saves(only_connects=False):
    job = penstock.current_job()
    if only_connects:
        job.save("connected")
        return
    try:
        wait_for(lambda: False)
    finally:
        time.sleep(0.3)  # By now, a failure that was reported at the limit would have ended the lease.
        job.save("at the limit")
        job.log("has saved")
