"""A task for each option. Every attempt appends what it observes to the file that its argument `tag` names."""

import asyncio
import json
import os
import threading
import time
from decimal import Decimal
from functools import partial, wraps

import penstock
from penstock.compute.tasks.current_job import running_call

NOISE = 0
task = partial(penstock.task, queue="lab")


def record(tag, value=None):
    with open(tag, "a") as file:
        file.write(json.dumps(value) + "\n")


def own_client():
    return running_call().origin.client


def observe(tag):
    job, client = penstock.current_job(), own_client()
    info = client.job(job.id).describe()
    record(tag, {**job.needs.named(), "queue": job.queue, "name": info.task, "priority": info.priority})


def flaky(tag, x):
    """Fail `x` times."""
    record(tag, time.monotonic())
    if penstock.current_job().attempt <= x:
        raise OSError("as planned")


delayed = task(name="delayed", retry_delay="200ms")(flaky)
doubled = task(name="doubled", retry_delay="100ms", retry_backoff="exponential")(flaky)
capped = task(name="capped", max_failures=None, retry_delay="1ms", retry_backoff="exponential", retry_delay_max="1ms")(
    flaky
)


@task(retry_delay="1000d", retry_jitter=50)
def jittered(tag):
    """Fail, and let a thread record the days until the retry and cancel the job."""
    job = own_client().job(penstock.current_job().id)

    def watch():
        for _ in range(6_000):
            if (info := job.describe()).due_ms:
                record(tag, (info.due_ms - info.submitted_ms) / 86_400_000)
                job.cancel()
                return
            time.sleep(0.01)

    threading.Thread(target=watch, daemon=True).start()
    raise OSError("as planned")


@task(name="renamed", priority=7, cores=1, gpus=1, memory=4096)
def declared(tag):
    observe(tag)


@penstock.task(queue="limited", rate="2/s")
def limited(tag):
    record(tag, time.monotonic())


@task(time_limit="300ms", max_failures=1)
def stuck(tag):
    time.sleep(30)
    record(tag)


@task(max_failures=3)
def failing(tag):
    record(tag)
    raise penstock.PenstockError("as planned")


@task(max_failures=3, retry_on=ConnectionError)
def choosy(tag):
    record(tag)
    raise penstock.PenstockError("as planned")


def positive(tag, x):
    if x <= 0:
        raise ValueError("x must be positive")


@task(validate=positive)
def validated(tag, x):
    record(tag, x)


@task(typed=True)
def converted(tag, x: Decimal):
    record(tag, repr(x))


@task(batch=True, validate=positive)
def batched(jobs):
    return [record(job["tag"], job["x"]) for job in jobs]


@task()
async def awaited(tag):
    record(tag, await asyncio.sleep(0, "awaited"))


@task(ranks=1)
def collective(comm, tag):
    record(tag, comm.Get_size())


@task(concurrency=2)
def threaded(tag):
    record(tag, threading.current_thread() is not threading.main_thread())


@task(reuse=True)
def reused(tag):
    record(tag)


@task(reuse=True, version="1")
def versioned(tag):
    record(tag, NOISE)


@task(reuse=True, files=[])
def with_subprocess(tag):
    record(tag, os.system("true"))


def spy(function):
    return wraps(function)(lambda *args, **kwargs: record(function(*args, **kwargs), [len(args), len(kwargs)]))


@task(positional=True)
@spy
def wrapped(tag):
    return tag
