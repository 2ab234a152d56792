"""A task for each option. Every attempt appends what it observes to the file that its argument `tag` names."""

import asyncio
import json
import threading
import time
from decimal import Decimal
from functools import partial, wraps

import penstock
from penstock.client.session.request import Request
from penstock.compute.tasks.current_job import running_call

NOISE = 0
task = partial(penstock.task, queue="lab")


def record(tag, value=None):
    with open(tag, "a") as file:
        file.write(json.dumps(value) + "\n")


def observe(tag):
    def ask():
        return (yield Request("job_info", {"queue": job.queue, "offset": job.offset})).body

    job, client = penstock.current_job(), running_call().origin.client
    info = client._run(ask())
    rate = client.describe(job.queue).rate
    record(tag, {**info["properties"], **job.needs.named(), "queue": job.queue, "name": info["task"], "rate": rate})


@task(
    name="renamed", priority=7, retry_delay="3s", retry_backoff="exponential", retry_delay_max="9s", retry_jitter=40,
    cores=1, gpus=1, memory=4096,
)  # fmt: skip
def declared(tag):
    observe(tag)


@penstock.task(queue="limited", rate="1000/s")
def limited(tag):
    observe(tag)


@task(time_limit="1s", max_failures=1)
def stuck(tag):
    time.sleep(30)
    record(tag)


@task(max_failures=3)
def failing(tag):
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


def spy(function):
    return wraps(function)(lambda *args, **kwargs: record(function(*args, **kwargs), [len(args), len(kwargs)]))


@task(positional=True)
@spy
def wrapped(tag):
    return tag
