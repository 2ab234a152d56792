"""The arguments and results of calls and jobs arrive as themselves, also if they are not pickled."""

from collections import Counter, defaultdict, namedtuple
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import numpy
import pytest

import penstock

pytestmark = pytest.mark.slow

Point = namedtuple("Point", "x y")
VALUES = [
    Point(1, 2), Counter("aab"), defaultdict(list), Decimal("2.50"), numpy.float32(0.5), bytearray(b"a"),
    datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Berlin")),
]  # fmt: skip


def echo(value):
    return repr(value), value


@pytest.mark.parametrize("chunksize", [1, 4])
@pytest.mark.parametrize("pickled", [False, True])
def test_a_shared_executor_keeps_the_classes(broker, pickled, chunksize):
    client = broker.connect()
    client.create_queue("q")
    with penstock.Executor(client, queue="q", pickled=pickled) as executor:
        results = executor.map(echo, VALUES, chunksize=chunksize, timeout=60)
        broker.run_tasks("q", allow=["*"])
        assert repr([*results]) == repr([*map(echo, VALUES)])


def test_a_reader_that_does_not_know_the_task_gets_the_standard_classes(broker):
    records = numpy.rec.array([(1, 2.5)], [("x", "i4"), ("y", "f8")])
    task = penstock.task(queue="q")(echo)
    client = broker.connect()
    job = task.submit(client, [*VALUES, records])
    broker.run_tasks("q", task)
    assert repr(client.job(job.id).result(30)) == repr(echo([*VALUES, records]))


def test_the_arguments_of_a_job_may_be_any_dictionary_with_any_strings_as_names(broker):
    task = penstock.task(queue="q")(echo)
    client = broker.connect()
    client.create_queue("q")
    jobs = client.submit_many("q", [defaultdict(int, value=1), {numpy.str_("value"): 2}])
    broker.run_tasks("q", task)
    assert jobs.results(30) == [("1", 1), ("2", 2)]


SHIPPING = """
import enum

class Speed(enum.StrEnum):
    EXPRESS = "express"

def charge(speed):
    return 9 if speed is Speed.EXPRESS else 3
"""
BUYER = """
import penstock, shipping
with penstock.connect() as client, penstock.Executor(client, queue=QUEUE, bundle=False) as executor:
    print(executor.submit(shipping.charge, shipping.Speed.EXPRESS).result(60))
"""


def test_the_first_call_of_a_worker_gets_the_classes_of_its_functions_module(desk):
    desk.write("shipping.py", SHIPPING)
    desk.pool("--allow=shipping")
    assert desk.python(BUYER).stdout == "9\n"
