"""Tasks that fail while another of their steps hangs."""

import asyncio
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import penstock
from penstock import current_job, task

ERRORS = {
    "excluded": lambda: ValueError("card declined"),
    "retried": lambda: ConnectionError("bank is down"),
    "later": lambda: penstock.RetryLater(3600),
    "translated": lambda: LookupError("no such card"),
}


@penstock.around_job
def translate(job):
    try:
        yield
    except LookupError as error:
        raise PermissionError("card unknown") from error


async def reserve(hang, has_failed):
    await has_failed.wait()
    await asyncio.sleep(0.05)
    if hang == "thread":
        await asyncio.to_thread(time.sleep, 60)
    if hang == "deaf":  # Like a call of C code, this cannot be interrupted.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    if hang in ("blocking", "deaf"):
        time.sleep(60)
    await asyncio.sleep(60)


async def charge(error, has_failed, ledger):
    with Path(ledger).open("a") as file:
        file.write("x")
    has_failed.set()
    if error in ERRORS:
        raise ERRORS[error]()
    await asyncio.sleep(60)


async def order(hang, error, ledger):
    job = current_job()
    has_failed = asyncio.Event()
    steps = job.step("reserve", reserve, hang, has_failed), job.step("charge", charge, error, has_failed, ledger)
    if error != "in clean-up":
        await asyncio.gather(*steps)
    try:
        await asyncio.shield(asyncio.gather(*steps))
    finally:
        raise ValueError("the clean-up has failed")


OPTIONS = {"queue": "work", "retry_on": ConnectionError}


@task(**OPTIONS)
async def alone(hang, error, ledger):
    await order(hang, error, ledger)


@task(concurrency=4, **OPTIONS)
async def concurrent(hang, error, ledger):
    await order(hang, error, ledger)


@task(**OPTIONS)
def plain(hang, error, ledger):
    return order(hang, error, ledger)


@task(concurrency=4, **OPTIONS)
def threaded(hang, error, ledger):
    return order(hang, error, ledger)


@task(**OPTIONS)
def with_threads(hang, error, ledger):
    def decline():
        raise ERRORS[error]()

    threads = ThreadPoolExecutor(2)
    threads.submit(current_job().step, "reserve", time.sleep, 3)
    threads.submit(current_job().step, "charge", decline).result()


@task(concurrency=4, **OPTIONS)
async def neighbour():
    await asyncio.sleep(1)


@task(batch=True, **OPTIONS)
async def batch(jobs):
    return [await order(**job) for job in jobs]


def wait_in_clean_up():
    with ThreadPoolExecutor(1) as threads:
        threads.submit(time.sleep, 60)
        raise ERRORS["excluded"]()


@task(**OPTIONS)
def with_pool(hang, error, ledger):
    wait_in_clean_up()


@task(concurrency=4, **OPTIONS)
def with_pool_in_thread(hang, error, ledger):
    wait_in_clean_up()


@task(**OPTIONS)
def with_own_loop(hang, error, ledger):
    async def main():
        asyncio.get_running_loop().run_in_executor(None, time.sleep, 60)
        raise ERRORS["excluded"]()

    asyncio.run(main())
