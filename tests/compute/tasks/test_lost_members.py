"""A function never gets the plain value of an enum's member in place of the member, unless the two are equal."""

import enum

import msgpack
import pytest

import penstock
from penstock.compute.tasks.task import Task
from penstock.protocol import values

pytestmark = pytest.mark.slow

REMEDY = "import Speed at the top of the tasks' module"
received = []


class Speed(enum.Enum):
    EXPRESS = 2


class Box(enum.Enum):
    EXPRESS = 2


def make_foreign(equals_plain=False):
    """Return a packed member of an enum that this process has not loaded."""
    return msgpack.ExtType(88, values.pack(["enum", ["shop", "Speed"], "EXPRESS", equals_plain, 2]))


def take(speed, box=None):
    received.append(speed)


def give():
    return [make_foreign()]


@pytest.fixture(autouse=True)
def queue(client):
    received.clear()
    client.create_queue("q")


def assert_refused(job):
    with pytest.raises(penstock.JobFailed, match=REMEDY):
        job.result(10)
    assert job.describe().failures <= 1


@pytest.mark.parametrize("batch", [False, 8])
def test_a_member_of_an_unknown_enum_fails_only_its_job_and_at_once(broker, client, batch):
    def take_all(jobs):
        return [take(**job) for job in jobs]

    task = Task(take_all if batch else take, queue="q", name="take", batch=batch)
    refused = client.submit("q", {"speed": {"a": [make_foreign()]}, "box": Box.EXPRESS})
    client.submit("q", {"speed": make_foreign(equals_plain=True)})
    broker.run_tasks("q", task)
    assert_refused(refused)
    assert received == [2]


def test_an_annotation_may_rebuild_the_member_of_another_module(broker, client):
    def take_both(speed: Speed, other=None):
        received.append(speed)

    client.submit("q", {"speed": make_foreign()})
    refused = client.submit("q", {"speed": make_foreign(), "other": make_foreign()})
    broker.run_tasks("q", Task(take_both, queue="q", typed=True))
    assert_refused(refused)
    assert received == [Speed.EXPRESS]


def test_the_result_of_a_parent_is_refused_as_an_argument_but_can_be_read(broker, client):
    tasks = [Task(function, queue="q") for function in (give, take)]
    parent = tasks[0].submit(client)
    child = tasks[1].submit(client, parent)
    broker.run_tasks("q", tasks)
    assert_refused(child)
    assert (parent.result(10), received) == ([2], [])


@pytest.mark.parametrize("chunksize", [1, 4])
def test_the_calls_of_an_executor_are_refused(broker, client, chunksize):
    with penstock.Executor(client, queue="q", pickled=False) as executor:
        results = executor.map(take, [Speed.EXPRESS, make_foreign()], chunksize=chunksize, timeout=20)
        child = executor.submit(take, executor.submit(give))
        broker.run_tasks("q", allow=["*"])
        with pytest.raises(penstock.PenstockError, match=REMEDY):
            list(results)
        assert REMEDY in str(child.exception(10))
    assert received == [Speed.EXPRESS]
