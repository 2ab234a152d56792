"""A task may pass the NumPy scalars, paths and times that it has received on to Penstock's own options."""

import enum
import time
from datetime import datetime
from pathlib import Path

import numpy
import pandas
import pytest

import penstock
from penstock.client.jobs.commands import command_job
from penstock.common.units import duration_ms, moment_ms, size_bytes
from penstock.compute.tasks.task import Task

pytestmark = pytest.mark.slow

ONE, TEN, HALF, YES, NO = numpy.int64(1), numpy.uint8(10), numpy.float32(0.5), numpy.True_, numpy.False_
QUEUE, TABLE, TOPIC = map(numpy.str_, ("q", "t", "topic"))
Region = enum.StrEnum("Region", "EU")

CALLS = [
    lambda client: client.submit(QUEUE, {}, task=QUEUE, delay=HALF, ttl=TEN, time_limit=TEN, priority=ONE, create=YES),
    lambda client: client.submit("q", {}, key=Path("a"), id=Path("b"), tenant=ONE, cores=ONE, memory=TEN),
    lambda client: client.submit("q", {}, key=Region.EU, max_failures=ONE, retry_delay=TEN, retry_jitter=TEN),
    lambda client: client.submit("q", {}, once=Path("a"), create=NO, delay=pandas.Timedelta("1s")),
    lambda client: client.submit("q", {}, due=pandas.Timestamp("2040-01-01")),
    lambda client: client.submit_many("q", [{}], delays=numpy.ones(1, int), ids=numpy.array(["a"])),
    lambda client: client.submit_many("q", [{}], dues=[numpy.int64(2 * 10**9)], needs=[{"cores": ONE}]),
    lambda client: client.create_queue(numpy.str_("new"), exist_ok=YES, max_failures=ONE, result_ttl=TEN),
    lambda client: client.create_group(TOPIC, QUEUE, exist_ok=YES, start=numpy.int64(0)),
    lambda client: client.producer(QUEUE, batch_max=TEN, batch_bytes=numpy.int64(9999)).send(b"", key=QUEUE).wait(TEN),
    lambda client: client.consumer(QUEUE, prefetch=ONE, lease=TEN, renew=YES).receive_many(ONE, timeout=TEN),
    lambda client: client.consumer("q").receive(TEN).progress(HALF, Path("a")).wait(),
    lambda client: client.consumer("q").receive(TEN).nack(delay=HALF).wait(),
    lambda client: client.peek(QUEUE, limit=TEN, max_bytes=numpy.int64(9999)),
    lambda client: [*client.jobs(QUEUE, limit=ONE, after=ONE)],
    lambda client: client.search_jobs(QUEUE, newest=YES, limit=ONE, arguments=YES),
    lambda client: client.lease_messages(QUEUE, limit=ONE),
    lambda client: client.move(QUEUE, "other", limit=ONE),
    lambda client: client.retry_dead(QUEUE, limit=ONE, fresh=YES),
    lambda client: client.trim(TOPIC, before=numpy.int64(0)),
    lambda client: client.job(numpy.str_("q/0")).describe(),
    lambda client: client.table(TABLE).put(Path("k"), 1, ttl=TEN, version=numpy.int64(0)),
    lambda client: client.table(TABLE).add(QUEUE, ONE, low=ONE, high=TEN),
    lambda client: [*client.table(TABLE).scan(Path("k"), limit=ONE, reverse=YES)],
    lambda client: client.table(TABLE).lock(Path("k"), permits=TEN),
    lambda client: Task(len, queue=QUEUE, name=QUEUE, concurrency=TEN, typed=NO, time_limit=TEN, priority=ONE),
    lambda client: penstock.Executor(client, queue=QUEUE, reuse=NO, state=NO, bundle=NO, create=YES).shutdown(NO),
    lambda client: penstock.RetryLater(HALF),
]


@pytest.fixture
def client(broker):
    return broker.connect()


@pytest.mark.parametrize("call", CALLS)
def test_an_option_takes_what_stands_for_a_built_in_value(client, call):
    client.create_queue("q")
    client.create_queue("other")
    client.create_table("t")
    client.create_topic("topic")
    client.submit("q", {})
    call(client)


def test_a_task_can_use_its_arguments_in_its_job(broker, client):
    @penstock.task(queue="q", max_failures=1)
    def work(fraction, path):
        job = penstock.current_job()
        job.progress(fraction)
        return job.step(path, lambda: job.headers)

    job = work.options(headers={"a": ONE, "b": [HALF, YES], "c": Path("x")}).submit(client, HALF, Path("x"))
    broker.run_tasks("q", work)
    assert repr(job.result(10)) == repr({"a": 1, "b": [0.5, True], "c": "x"})


def test_scalars_keep_their_meaning():
    assert (duration_ms(TEN), duration_ms(HALF), size_bytes(TEN)) == (10_000, 500, 10)
    assert duration_ms(numpy.timedelta64(2 * 10**9, "ns")) == duration_ms(numpy.timedelta64(2, "s")) == 2000
    assert command_job(["ls"], None, {"A": Path("x")}, False)["env"] == {"A": "x"}


@pytest.mark.parametrize("value", [YES, numpy.timedelta64(1, "M"), numpy.timedelta64("NaT", "s"), numpy.ones(2)])
def test_other_values_of_numpy_are_not_durations(value):
    with pytest.raises(penstock.InvalidArgument, match="not a duration"):
        duration_ms(value)


def test_a_timestamp_without_a_zone_is_in_local_time_like_a_datetime(monkeypatch):
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "Asia/Tokyo")
            time.tzset()
            assert moment_ms(pandas.Timestamp("2030-01-01"), "due") == moment_ms(datetime(2030, 1, 1), "due")
    finally:
        time.tzset()
