"""Large workloads that a broker must be able to handle. Each workload checks that all of its data has arrived."""

import asyncio
import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Final, NamedTuple

import penstock
from penstock.cli.bench import job_tasks, table_cases
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

NAME: Final = table_cases.TABLE  # The name of the queue, topic or table.
PATIENCE_S: Final = 600.0
COMPLETED: Final = 100  # The number of jobs that are completed in one request.
LEASED: Final = 10_000
CLIENTS_PER_POOL: Final = 10
JOBS_PER_CLIENT: Final = 20
UNDER_WAY: Final = 16  # The maximum number of unconfirmed batches, each of which is one megabyte.

Figures = dict[str, float]


class Load(NamedTuple):
    """A large workload.

    `put` is a context manager that loads `count` items into a broker and yields its own metrics. `pages` lists the
    console pages that show the items, where `{last}` stands for the highest offset.
    """

    count: int
    unit: str
    put: Callable[[PrivateDaemon, int], AbstractContextManager[Figures]]
    pages: tuple[str, ...]


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise ValueError(f"{what}: {found}, instead of {wanted}")


def end_jobs(client: penstock.Client, queue: str, jobs: int, failed_each: int) -> None:
    """Submit `jobs` jobs and finish them. One in every `failed_each` jobs fails, each with a different error."""
    client.create_queue(queue, max_failures=1)
    client.submit_many(queue, ({"n": number} for number in range(jobs)))
    with client.consumer(queue, prefetch=0) as consumer:
        while jobs:
            messages = consumer.receive_many(min(jobs, LEASED), timeout=PATIENCE_S)
            expect("jobs came", bool(messages), True)
            jobs -= len(messages)
            done = [each for each in messages if each.offset % failed_each]
            for each in messages:
                if not each.offset % failed_each:
                    each.reject(error=f"no disk for {each.offset}")
            for first in range(0, len(done), COMPLETED):
                some = done[first : first + COMPLETED]
                consumer.complete_many(some, [each.offset for each in some])


@contextmanager
def finished(daemon: PrivateDaemon, jobs: int) -> Iterator[Figures]:
    with penstock.connect(daemon.endpoint) as client:
        end_jobs(client, NAME, jobs, failed_each=1_000)
        expect("jobs that have ended", sum(client.job_array(f"{NAME}/0-{jobs - 1}").wait(PATIENCE_S).values()), jobs)
    yield {}


@contextmanager
def dead(daemon: PrivateDaemon, jobs: int) -> Iterator[Figures]:
    with penstock.connect(daemon.endpoint) as client:
        end_jobs(client, NAME, jobs, failed_each=1)
        expect("dead letters", client.describe(f"{NAME}.dead").ready, jobs)
    yield {}


@contextmanager
def topic(daemon: PrivateDaemon, megabytes: int) -> Iterator[Figures]:
    batch = [os.urandom(10_000) for _ in range(100)]
    with penstock.connect(daemon.endpoint, retry_for=PATIENCE_S) as client:
        client.create_topic(NAME)
        with client.producer(NAME) as producer:
            receipts: deque[penstock.Receipt] = deque()
            for _ in range(megabytes):
                receipts.append(producer.send_many(batch))
                if len(receipts) == UNDER_WAY:
                    receipts.popleft().wait()
        expect("messages", client.describe(NAME).next, megabytes * len(batch))
    yield {}


@contextmanager
def table(daemon: PrivateDaemon, rows: int) -> Iterator[Figures]:
    table_cases.load(lambda: None, daemon.endpoint, rows, 100)
    yield {}


@contextmanager
def pools(daemon: PrivateDaemon, count: int) -> Iterator[Figures]:
    """Start `count` single-rank pools and ten times as many clients, which all submit jobs and wait for them."""
    config = PoolConfig(daemon.endpoint, job_tasks.QUEUE, job_tasks.__name__, 1, state_dir=daemon.folder, mpi=False)
    with ExitStack() as stack:
        stack.enter_context(penstock.connect(daemon.endpoint)).create_queue(job_tasks.QUEUE)
        for _ in range(count):
            pool = spawn_pool(config, log=daemon.folder / "pools.log")
            stack.callback(pool.stop)
            pool.wait_ready()
        clients = [stack.enter_context(penstock.connect(daemon.endpoint)) for _ in range(CLIENTS_PER_POOL * count)]
        began_s = time.monotonic()
        arrays = [job_tasks.plain.submit_many(each, [{"n": n} for n in range(JOBS_PER_CLIENT)]) for each in clients]
        for array in arrays:
            expect("results", array.results(PATIENCE_S), [*range(1, JOBS_PER_CLIENT + 1)])
        yield {"jobs_s": time.monotonic() - began_s}


@contextmanager
def consumers(daemon: PrivateDaemon, count: int) -> Iterator[Figures]:
    """Connect `count` idle consumers with a client each, restart the broker, and then send `count` messages."""
    yield asyncio.run(_come_back(daemon, count))


async def _come_back(daemon: PrivateDaemon, count: int) -> Figures:
    received = [0] * count

    async def consume(number: int) -> None:
        async with penstock.connect_async(daemon.endpoint) as own, own.consumer(NAME) as consumer:
            async for message in consumer:
                received[number] += 1
                await message.ack()

    async with penstock.connect_async(daemon.endpoint) as client, asyncio.TaskGroup() as group:

        async def all_wait() -> None:
            while (await client.status())["parked"] < count:
                await asyncio.sleep(0.1)

        await client.create_queue(NAME)
        # If one consumer fails, the task group cancels all the others.
        tasks = [group.create_task(consume(number)) for number in range(count)]
        async with asyncio.timeout(PATIENCE_S):
            await all_wait()
            daemon.kill()
            daemon.start()
            began_s = time.monotonic()
            await all_wait()
            back_s = time.monotonic() - began_s
            async with client.producer(NAME) as producer:
                await producer.send_many([b"x"] * count)
            while sum(received) < count:
                await asyncio.sleep(0.1)
        for task in tasks:
            task.cancel()
    return {"back_s": back_s, "got_one": sum(map(bool, received)), "got_most": max(received)}


OF_JOBS: Final = (
    f"/queues/{NAME}",
    f"/jobs?queue={NAME}",
    f"/jobs?queue={NAME}&status=dead",
    f"/jobs/{NAME}/0-{{last}}",
)
LOADS: Final = {
    "consumers": Load(1_000, "consumers", consumers, (f"/queues/{NAME}",)),
    "pools": Load(50, "pools", pools, ("/pools", f"/queues/{job_tasks.QUEUE}")),
    "finished": Load(1_000_000, "jobs", finished, OF_JOBS),
    "dead": Load(20_000, "dead letters", dead, (*OF_JOBS, f"/queues/{NAME}.dead")),
    "table": Load(5_000_000, "rows", table, ("/tables", f"/tables/{NAME}")),
    "topic": Load(20_000, "MB", topic, ("/topics", f"/topics/{NAME}")),
}
