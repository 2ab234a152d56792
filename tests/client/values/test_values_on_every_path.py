"""Random values of all supported types keep their value and type on every path, as in the direct call.

To add a path, add a row to PATHS. Its function takes a `Trip` and a value, and returns the result that it has read.
"""

import asyncio
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path
from random import Random

import pytest
from kit.value_samples import LEAVES, Box, described, random_type
from kit.waiting import wait_until

import penstock
from penstock.client.values.plain_values import can_travel, to_plain
from penstock.compute.tasks.task import Task
from penstock.protocol.values import pack, pack_plain, unpack

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("VALUE_SEEDS", 12))


def samples():
    """Yield each type by itself, and then nested types, as (annotation, value, whether the task is typed)."""
    found = [(leaf, values[-1]) for leaf, values in LEAVES.items()]
    found.append((Box[set[date]], Box({date(2026, 1, 31)})))
    for seed in range(SEEDS):
        annotation, make = random_type(Random(seed), 1 + seed % 3)
        found.append((annotation, make()))
    for number, (annotation, value) in enumerate(found):
        # An untyped task gets the plain value of a StrEnum or IntEnum, unless something else has to be converted.
        needs_typed = can_travel(value) and ("Color" in repr(value) or "Level" in repr(value))
        yield annotation, value, needs_typed or number % 2 == 1


def echo(annotation, typed, received):
    def run(value):
        received.append(value)
        return value

    run.__annotations__ = {"value": annotation, "return": annotation}
    return Task(run, queue="paths", name="echo", max_failures=1, typed=typed)


class Trip:
    """A task that returns its argument, and a broker of `penstock.testing` that runs it."""

    def __init__(self, broker, client, annotation, typed):
        self.broker, self.client, self.received = broker, client, []
        self.task = echo(annotation, typed, self.received)

    def run(self, handle=None):
        self.broker.run_tasks("paths", self.task)
        return handle

    def array(self, value):
        return self.run(self.task.submit_many(self.client, [{"value": value}]))

    def inside(self, read, attempts=1, **options):
        """Call `read` with the current job in each attempt of another job, and return what it has returned last."""
        found = []

        def reader():
            found.append(read(penstock.current_job()))
            if len(found) < attempts:
                raise OSError("the next attempt reads the value again")

        task = Task(reader, queue="readers")
        job = task.options(**options).submit(self.client)
        self.broker.run_tasks("readers", task)
        job.result(0)
        assert [described(each) for each in found] == [described(found[0])] * attempts
        return found[-1]

    def gathered(self, parent, typed=True):
        return self.inside(lambda job: job.parent_results(typed=typed)[0], after=parent)


def through_executor(trip, value):
    with penstock.Executor(trip.client) as executor:
        future = executor.submit(trip.task, value)
        assert future.job_id
        return trip.run(future).result(20)


def through_schedule(trip, value):
    trip.client.schedules.add("daily", trip.task, {"value": value}, every="1d", replace=True)
    return trip.gathered(trip.run(trip.client.schedules.run("daily")))


def through_async_client(trip, value):
    async def main():
        async with await penstock.connect_async(trip.broker.endpoints) as client:
            return await trip.run(await trip.task.submit(client, value)).result(20)

    return asyncio.run(main())


def through_state(trip, value):
    def read(job):
        if job.attempt == 1:
            job.save(trip.task(value))
        return job.saved

    return trip.inside(read, attempts=2)


def through_call(trip, value):
    trip.client.create_queue("paths", exist_ok=True)
    with ThreadPoolExecutor(1) as threads:
        future = threads.submit(trip.client.call, trip.task, {"value": value}, timeout=60)
        wait_until(lambda: trip.run(future).done(), "the call to return")
    return future.result()


def through_transaction(trip, value):
    with trip.client.transaction() as transaction:
        transaction.send(trip.task, {"value": value})
    return trip.gathered(trip.run(transaction.sent[0]))


PATHS = {
    "client.call": through_call,
    "transaction": through_transaction,
    "submit": lambda trip, value: trip.run(trip.task.submit(trip.client, value)).result(0),
    "client.submit": lambda trip, value: trip.run(trip.client.submit(trip.task, {"value": value})).result(0),
    "submit_many": lambda trip, value: trip.array(value).results(0)[0],
    "enqueue": lambda trip, value: trip.run(trip.task.enqueue(value)).result(0),
    "parent_results": lambda trip, value: trip.gathered(trip.array(value)),
    "step": lambda trip, value: trip.inside(lambda job: job.step("step", lambda: trip.task(value)), attempts=2),
    "state": through_state,
    "executor": through_executor,
    "schedule": through_schedule,
    "AsyncClient": through_async_client,
}


@pytest.mark.long
@pytest.mark.parametrize("path", PATHS)
def test_arguments_and_results_are_those_of_the_direct_call(broker, client, path):
    for annotation, value, typed in samples():
        trip = Trip(broker, client, annotation, typed)
        result = PATHS[path](trip, value)
        assert [*map(described, [*trip.received, result])] == [described(trip.task(value))] * 2, (annotation, typed)


@pytest.mark.long
def test_parents_and_tables_have_decimals_and_enums_inside_plain_values(broker, client, caplog):
    for annotation, value, typed in samples():
        trip = Trip(broker, client, list[annotation], typed)  # pandas leaves the items of a list alone.
        jobs = trip.array([value])
        # Dataclasses and models are dictionaries, and everything else keeps its class.
        expected = described(unpack(pack(to_plain(trip.received[0], keeps_classes=True))))
        assert described(trip.gathered(jobs, typed=False)) == expected, annotation
        frame = (jobs if typed else client.job_array(jobs.id)).to_pandas()
        assert described(frame["result"][0]) == expected, annotation
        if "Change" not in str(annotation):  # Arguments omit the defaults of models.
            is_plain = can_travel(value, pack_plain)  # Other arguments are stored in the form that the pool rebuilds.
            assert described(frame["value"][0]) == described([value], is_whole=is_plain), annotation
    assert not caplog.messages


@pytest.mark.long
def test_a_local_executor_returns_what_the_direct_call_returns():
    with penstock.Executor.local(max_workers=1) as executor:
        for annotation, value, typed in samples():
            assert described(executor.submit(echo(annotation, typed, []), value).result(60)) == described(value)


OUTBOX = """
import django, penstock
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from penstock.testing import Broker
from client.values.test_values_on_every_path import Trip, described, samples

settings.configure(
    INSTALLED_APPS=["penstock.adapters.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "penstock.adapters.django.backend.Backend"}},
)
django.setup()
call_command("migrate", verbosity=0)
from django.tasks import task

@task
def double(x):
    return 2 * x

with Broker() as broker:
    penstock.set_default_client(client := broker.connect())
    for annotation, value, typed in samples():
        trip = Trip(broker, client, annotation, typed)
        with transaction.atomic():
            job = trip.task.enqueue(value)
        result = trip.run(job).result(20)
        assert [*map(described, [*trip.received, result])] == [described(value)] * 2, (annotation, typed)
    job = client.submit(double, {"x": 4})
    broker.run_tasks(job.queue, double.get_backend().pool_task(double, None))
    assert job.result(20) == double.call(4)
"""


@pytest.mark.long
def test_the_outbox_keeps_values_and_the_client_takes_a_task_of_django():
    subprocess.run([sys.executable, "-c", OUTBOX], cwd=Path(__file__).parents[2], check=True, timeout=120)
