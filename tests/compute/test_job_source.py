"""How a pool reports the end of jobs to the broker."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from dispatcher_stage import Stage
from kit.waiting import wait_until

from penstock.common.errors import TooLarge
from penstock.compute.dispatch.job_dispatcher import GATHER_S
from penstock.compute.pool.queue_source import QueueSource
from penstock.protocol.values import pack
from penstock.testing import Broker


def test_a_result_above_a_lowered_limit_fails_its_job_and_no_other() -> None:
    with Broker() as broker:
        client = broker.connect()
        client.create_queue("work", max_failures=1)
        jobs = client.submit_many("work", [{}] * 3)
        source = QueueSource(client, {"work": None}, "30s")
        messages = source.take(3, 5.0)
        client._connection.session.max_message = 100  # it was started again with another limit
        source.complete(messages, [pack(1), pack("x" * 200), pack(3)])
        assert source.take_confirmed(5.0) + source.take_confirmed(5.0) == 2
        jobs.wait(timeout=60)
        assert [outcome.status for outcome in jobs.outcomes()] == ["done", "dead", "done"]
        error = jobs[1].describe().error
        assert error is not None
        assert error["type"] == "TooLarge"
        source.close()


def test_only_confirmed_results_count_also_if_a_rejected_job_was_cancelled_at_the_same_moment() -> None:
    with Broker() as broker:
        client = broker.connect()
        client.create_queue("work")
        jobs = client.submit_many("work", [{}] * 3)
        source = QueueSource(client, {"work": None}, "30s")
        messages = source.take(3, 5.0)
        assert [job.cancel() for job in jobs[:2]] == ["cancelled"] * 2
        source.reject(messages[0], "wrong", pack({"type": "ValueError", "message": "wrong"}))
        wait_until(lambda: source._consumer.lost == 1, "the broker to refuse it")
        assert source.take_confirmed() == 0
        source.complete(messages[1:], [pack(1), pack(2)])
        assert source.take_confirmed(5.0) == 1
        source.close()


@pytest.mark.slow
def test_an_error_of_any_length_settles_a_message() -> None:
    with Broker() as broker:
        client = broker.connect()
        client.create_queue("work", max_failures=1)
        job = client.submit("work", {})
        with client.consumer("work") as consumer:
            message = consumer.receive(timeout=60)
            assert message is not None
            message.nack(error=TooLarge("x" * 2**26)).wait()
        error = job.describe().error
        assert error is not None
        assert "bytes left out" in error["message"]
        assert "bytes left out" in error["traceback"]


def test_a_pool_can_stop_taking_jobs_of_some_tasks() -> None:
    with Broker() as broker:
        client = broker.connect()
        for queue in ("one", "two"):
            client.create_queue(queue)
            client.submit_many(queue, [{}] * 2, task="long")
            client.submit(queue, {}, task="short")
        source = QueueSource(client, {"one": ["long", "short"], "two": ["long", None]}, "30s")
        source.leave("one", {"long"})
        source.leave("two", {"long", None})
        assert [message.id for message in source.take(10, 1.0)] == ["one/2"]
        assert source.take(10, 0.01) == []
        (reason, *_) = client.job("one/0").explain()
        assert (reason.code, "take only 'short'" in reason.text) == ("no_taker", True)
        source.close()


def test_an_interruption_ends_one_long_wait_and_loses_no_job():
    with Broker() as broker, ThreadPoolExecutor(1) as threads:
        client = broker.connect()
        client.create_queue("work")
        source = QueueSource(client, {"work": None}, "30s")
        waiting = threads.submit(source.take, 1, 120)
        wait_until(lambda: source._open_consumer and source._open_consumer._prefetcher.pulling, "the pull is sent")
        source.interrupt()
        assert waiting.result(60) == []
        client.submit("work", {})
        source.interrupt()
        assert [message.attempt for message in source.take(1, 60)] == [1]
        source.close()


def test_gathered_results_reach_the_broker_when_the_gathering_ends():
    with Broker() as broker:
        client = broker.connect()
        client.create_queue("work")
        jobs = client.submit_many("work", [{}] * 3)
        source = QueueSource(client, {"work": None}, "30s")
        messages = source.take(3, 60)
        source.gather(True)
        for message in messages:
            source.complete([message], [pack(message.offset)])
        assert (jobs[0].status(), source.has_undelivered) == ("leased", True)
        source.gather(False)
        assert jobs.results(timeout=60) == [0, 1, 2]
        wait_until(lambda: not source.has_undelivered, "the results are confirmed")
        source.close()


@pytest.mark.parametrize("end", [Stage.finish, lambda stage: stage.dispatcher.drain()], ids=["finished", "stopped"])
def test_results_are_gathered_only_while_more_short_jobs_follow(tmp_path, end):
    stage = Stage(tmp_path)
    assert not stage.source.gathers  # The run time of the jobs is still unknown.
    stage.dispatcher._jobs.ahead.record_run(0.001)
    stage.turn()
    assert stage.source.gathers
    assert stage.dispatcher.wait_s() <= GATHER_S
    end(stage)
    assert not stage.source.gathers


@pytest.mark.parametrize("limit_of", ["job", "queue"])
def test_a_pool_learns_which_jobs_have_a_single_attempt(limit_of):
    with Broker() as broker:
        client = broker.connect()
        client.create_queue("work", max_failures=1 if limit_of == "queue" else 5)
        client.submit_many("work", [{}] * 2, max_failures=3)
        client.submit_many("work", [{}] * 2, **({"max_failures": 1} if limit_of == "job" else {}))
        source = QueueSource(client, {"work": [None]}, "30s")
        messages = source.take(4, 60)
        assert source.find_only_attempts(messages) == {2, 3}
        source.close()
