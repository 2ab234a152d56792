"""Executors and `map`: the semantics of `concurrent.futures`, with a pool in a thread of the test."""

import asyncio
import operator
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent import futures
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock import Executor, InvalidArgument, JobFailed, NotFound
from penstock.client.jobs.functions import FUNCTIONS_QUEUE
from penstock.client.messages.receipt import Receipt
from penstock.protocol.headers import FUNCTION
from penstock.testing import Broker
from penstock.testing.fixtures import broker as broker

from ..client.programs.patience import allow_late_answers, set_retry_for

LIMIT_S = 20
ALLOWED = ["builtins", "time", "operator", "io"]


class Custom(Exception):
    """An exception that is not one of Python itself."""


def raise_custom(words: str) -> None:
    raise Custom(words)


@penstock.task(queue="squares")
def square(x: float) -> float:
    return x * x


class Pool:
    """Runs functions and the task `square` in a thread until the end of the test."""

    def __init__(self, broker: Broker, allow: list[str]) -> None:
        self._broker, self._allow = broker, allow
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(0.005):
            self._broker.run_tasks(FUNCTIONS_QUEUE, allow=self._allow)
            self._broker.run_tasks("squares", square)


@pytest.fixture(autouse=True)
def late_answers():
    with pytest.MonkeyPatch.context() as patches:
        allow_late_answers(patches)
        yield


@pytest.fixture(autouse=True)
def small_program(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this file the whole program. Otherwise each executor would read and send all files of the tests."""
    monkeypatch.setattr("penstock.client.code.program.find_user_modules", lambda: {__name__: sys.modules[__name__]})
    monkeypatch.setattr("penstock.client.code.program.collect_reachable", lambda sources, *_: sources)


@pytest.fixture
def client(broker: Broker) -> Iterator[penstock.Client]:
    with penstock.connect(broker.endpoints) as connected:
        connected.create_queue(FUNCTIONS_QUEUE)
        connected.create_queue("squares")
        yield connected


@pytest.fixture
def executor(broker: Broker, client: penstock.Client) -> Iterator[Executor]:
    """An executor with a pool."""
    with Pool(broker, ALLOWED), Executor(broker.endpoints) as made:
        yield made


@pytest.mark.long
@pytest.mark.slow
def test_calls_return_what_the_function_returns(executor: Executor) -> None:
    assert executor.submit(pow, 2, 8).result(LIMIT_S) == 256
    assert executor.submit(int, "ff", base=16).result(LIMIT_S) == 255
    assert executor.submit(divmod, 7, 2).result(LIMIT_S) == (3, 1)
    assert list(executor.map(pow, range(10), range(10))) == list(map(pow, range(10), range(10), strict=False))
    assert list(executor.map(pow, range(40), range(40), chunksize=6)) == list(
        map(pow, range(40), range(40), strict=False)
    )
    assert list(executor.starmap(pow, zip(range(9), range(9), strict=True))) == list(
        map(pow, range(9), range(9), strict=False)
    )
    assert set(executor.map(abs, range(-9, 9), unordered=True)) == set(range(10))


@pytest.mark.long
@pytest.mark.slow
def test_map_with_a_buffer_submits_only_so_many_calls_ahead(broker: Broker, client: penstock.Client) -> None:
    asked = iter(range(100))
    with Executor(client) as executor:
        results = executor.map(abs, asked, buffersize=3)
        assert next(asked) == 3
        with Pool(broker, ALLOWED):
            assert [*results] == [0, 1, 2, *range(4, 100)]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"chunksize": -1}, ValueError),
        ({"buffersize": 0}, ValueError),
        ({"buffersize": "1"}, TypeError),
        ({"buffersize": 1, "unordered": True}, ValueError),
    ],
)
def test_wrong_options_of_map_are_refused(
    client: penstock.Client, options: dict[str, Any], error: type[Exception]
) -> None:
    with Executor(client) as executor, pytest.raises(error):
        executor.map(abs, range(3), **options)
    assert client.describe(FUNCTIONS_QUEUE).ready == 0


def test_a_task_runs_in_the_pool_of_its_queue(executor: Executor, client: penstock.Client) -> None:
    assert executor.submit(square, 3.0).result(LIMIT_S) == 9.0
    assert executor.submit(square, x=4.0).result(LIMIT_S) == 16.0
    with pytest.raises(InvalidArgument, match="give float"):
        executor.submit(square, "3")
    assert list(client.map(square, [1.0, 2.0])) == [1.0, 4.0]


@pytest.mark.slow
def test_exceptions_of_python_are_raised_again_with_the_traceback(executor: Executor) -> None:
    results = executor.map(divmod, [1, 1, 1, 1], [2, 3, 0, 5])
    assert [next(results), next(results)] == [(0, 1), (0, 1)]
    with pytest.raises(ZeroDivisionError) as caught:
        next(results)
    assert isinstance(caught.value.__cause__, JobFailed)
    assert "ZeroDivisionError" in caught.value.__cause__.traceback
    missing = executor.submit(open, "/no/such/file").exception(LIMIT_S)
    assert isinstance(missing, FileNotFoundError)
    assert (missing.errno, missing.filename) == (2, "/no/such/file")
    key = executor.submit(operator.getitem, {}, ("a", 1)).exception(LIMIT_S)
    assert isinstance(key, KeyError)
    assert key.args == (("a", 1),)


@pytest.mark.slow
def test_other_exceptions_are_raised_as_job_failed(broker: Broker, client: penstock.Client) -> None:
    with Pool(broker, [__name__]), Executor(client) as executor:
        error = executor.submit(raise_custom, "no luck").exception(LIMIT_S)
    assert type(error) is JobFailed
    assert "Custom: no luck" in str(error)
    (job,) = client.jobs(FUNCTIONS_QUEUE, status="dead")
    details = job.describe()
    assert (details.failures, details.reason) == (1, "Custom: no luck")
    assert (details.error or {}).keys() == {"type", "message", "traceback", "rank"}


@pytest.mark.slow
def test_a_call_is_tried_again_if_its_pool_was_lost_and_after_exceptions_only_on_demand(
    broker: Broker, client: penstock.Client
) -> None:
    with Executor(client) as executor:
        lost = executor.submit(pow, 2, 3)
        with client.consumer(FUNCTIONS_QUEUE, renew=False) as consumer:
            assert consumer.receive(timeout=LIMIT_S) is not None
            broker.advance("1m")
        with Pool(broker, ALLOWED):
            assert lost.result(LIMIT_S) == 8
    with Executor(client, max_failures=2) as stubborn:
        failing = stubborn.submit(divmod, 1, 0)
        assert failing.job_id  # it is durable: the pool finds it at once
        assert broker.run_tasks(FUNCTIONS_QUEUE, allow=ALLOWED, until_empty=True).failed == 2
        assert isinstance(failing.exception(LIMIT_S), ZeroDivisionError)


@pytest.mark.long
@pytest.mark.slow
def test_wait_and_as_completed_know_these_futures(executor: Executor, client: penstock.Client) -> None:
    some = [executor.submit(pow, 2, number) for number in range(100)]
    assert sorted(each.result() for each in futures.as_completed(some, LIMIT_S)) == [2**number for number in range(100)]
    bad = executor.submit(divmod, 1, 0)
    done = futures.wait([bad], LIMIT_S, futures.FIRST_EXCEPTION).done
    assert done == {bad}
    assert client.job(some[0].job_id).result() == 1
    threads = [each.name for each in threading.enumerate() if each.name.startswith("futures of")]
    assert len(threads) <= 1  # for any number of futures


def test_a_queued_call_can_be_cancelled_and_a_leased_one_cannot(broker: Broker, client: penstock.Client) -> None:
    with Executor(client) as executor:
        first, second = executor.submit(pow, 2, 3), executor.submit(pow, 2, 4)
        with client.consumer(FUNCTIONS_QUEUE, prefetch=0) as consumer:
            message = consumer.receive(timeout=LIMIT_S)
            assert message is not None
            assert (first.running(), second.running()) == (True, False)
            assert (first.cancel(), first.cancelled()) == (False, False)
            assert (second.cancel(), second.cancelled(), second.cancel()) == (True, True, True)
            assert futures.wait([first, second], 0).done == {second}
            message.complete("the end").wait()
            assert first.result(LIMIT_S) == "the end"
    with pytest.raises(futures.CancelledError):
        second.result()
    assert client.job(second.job_id).status() == "cancelled"


@pytest.mark.long
@pytest.mark.slow
def test_a_job_that_somebody_else_cancels_or_acks_ends_its_future(broker: Broker, client: penstock.Client) -> None:
    with Executor(client) as executor:
        cancelled, acked = executor.submit(pow, 2, 3), executor.submit(pow, 2, 4)
        client.job(cancelled.job_id).cancel()
        wait_until(cancelled.cancelled, "the future to be cancelled")
        with client.consumer(FUNCTIONS_QUEUE) as consumer:
            message = consumer.receive(timeout=LIMIT_S)
            assert message is not None
            message.ack().wait()
        assert isinstance(acked.exception(LIMIT_S), NotFound)


def test_a_result_that_cannot_be_read_fails_its_future_only(broker: Broker, client: penstock.Client) -> None:
    with Executor(client) as executor, client.consumer(FUNCTIONS_QUEUE) as consumer:
        bad, good = executor.submit(pow, 2, 3), executor.submit(pow, 2, 4)
        assert bad.job_id < good.job_id  # both are durable: the consumer finds them at once
        consumer.complete_packed_many(consumer.receive_many(2, timeout=LIMIT_S), [b"\xc1", b"\x10"]).wait()
        assert isinstance(bad.exception(LIMIT_S), penstock.ProtocolError)
        assert good.result(LIMIT_S) == 16


@pytest.mark.long
@pytest.mark.slow
def test_a_program_is_told_why_no_pool_takes_its_calls(
    broker: Broker, client: penstock.Client, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        Executor(client, pickled=True) as executor,
        client.consumer(FUNCTIONS_QUEUE, tasks=[FUNCTION], prefetch=1) as consumer,
    ):
        assert consumer.receive(timeout=0) is None
        call = executor.submit(pow, 2, 3)
        wait_until(lambda: "1 call waits" in caplog.text, "the warning")
        assert "start a pool with `penstock pool start --allow '*'`" in caplog.text
        call.cancel()


@pytest.mark.long
@pytest.mark.slow
def test_on_a_new_broker_calls_wait_for_the_first_pool(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    with Executor(broker.endpoints) as executor:
        call = executor.submit(pow, 2, 3)
        wait_until(lambda: "1 call waits" in caplog.text, "the warning")
        assert "no pool runs jobs of functions: start one with `penstock pool start --allow MODULE`" in caplog.text
        task_call = executor.submit(square, 3.0)
        with (
            Executor(broker.endpoints, queue="functoins") as mistyped,
            pytest.raises(NotFound, match="start its pool, which creates it: penstock pool start --allow MODULE"),
        ):
            mistyped.submit(pow, 2, 3)
        task_call.cancel()
        broker.run_tasks(FUNCTIONS_QUEUE, allow=ALLOWED)
        assert call.result(LIMIT_S) == 8


@pytest.mark.slow
def test_futures_outlive_an_outage_that_is_longer_than_the_client_tries(
    broker: Broker, client: penstock.Client, caplog: pytest.LogCaptureFixture
) -> None:
    with broker.connect() as impatient, Executor(impatient) as executor:
        future = executor.submit(pow, 2, 3)
        assert future.job_id == f"{FUNCTIONS_QUEUE}/0"
        set_retry_for(impatient, 0.2)
        broker.crash()
        wait_until(lambda: "trying again" in caplog.text, "the client to give up once")
        broker.restart()
        with Pool(broker, ALLOWED):
            assert future.result(LIMIT_S) == 8


@pytest.mark.long
@pytest.mark.slow
def test_a_program_ends_although_its_daemon_is_gone(broker: Broker, client: penstock.Client) -> None:
    code = (
        f"import penstock; client = penstock.connect({broker.endpoints!r});"
        "client._connection.session._retry_for_ms = 200;"  # only now: it may take longer to connect
        "print(penstock.Executor(client).submit(pow, 2, 3).job_id, flush=True)"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == b"functions/0\n"
        broker.crash()
        assert program.wait(LIMIT_S) == 0


@pytest.mark.long
@pytest.mark.slow
def test_a_program_that_ctrl_c_has_ended_does_not_wait_for_its_calls(broker: Broker, client: penstock.Client) -> None:
    code = (  # a shell has its programs in the background ignore SIGINT, and these tests may run there
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler);"
        f"import penstock; call = penstock.Executor({broker.endpoints!r}).submit(pow, 2, 3);"
        "print(call.job_id, flush=True); call.result()"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as program:
        assert program.stdout is not None
        job = client.job(program.stdout.readline().decode().strip())
        program.send_signal(signal.SIGINT)
        assert program.wait(LIMIT_S) == -signal.SIGINT
        assert job.status() == "cancelled"


def test_the_futures_of_a_deleted_queue_and_of_a_closed_client_fail(broker: Broker, client: penstock.Client) -> None:
    with penstock.connect(broker.endpoints) as other:
        executor = Executor(other)
        lost = executor.submit(pow, 2, 3)
        assert lost.job_id
        client.delete(FUNCTIONS_QUEUE)
        assert isinstance(lost.exception(LIMIT_S), NotFound)
        client.create_queue(FUNCTIONS_QUEUE)
        cut = executor.submit(pow, 2, 3)
        assert cut.job_id
    assert isinstance(cut.exception(LIMIT_S), penstock.Closed)
    executor.shutdown()


@pytest.mark.slow
def test_shutdown_cancels_what_has_not_begun_and_waits_for_the_rest(broker: Broker, client: penstock.Client) -> None:
    executor = Executor(broker.endpoints)
    calls = [executor.submit(pow, 2, number) for number in range(20)]
    assert all(each.job_id for each in calls)  # all are durable: the consumer finds them at once
    with client.consumer(FUNCTIONS_QUEUE, prefetch=0) as consumer:
        messages = consumer.receive_many(5, timeout=LIMIT_S)
        executor.shutdown(wait=False, cancel_futures=True)
        wait_until(lambda: sum(each.cancelled() for each in calls) == 15, "the others to be cancelled")
        assert not any(each.done() for each in calls[:5])
        for message in messages:
            message.complete("late")
        assert [each.result(LIMIT_S) for each in calls[:5]] == ["late"] * 5
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(pow, 2, 3)
    executor.shutdown()


@pytest.mark.parametrize("in_map", [True, False])
def test_ctrl_c_ends_the_calls_that_run_as_well(client: penstock.Client, in_map: bool) -> None:
    jobs = client.job_array(f"{FUNCTIONS_QUEUE}/0-2")

    def program() -> None:
        with client.consumer(FUNCTIONS_QUEUE, prefetch=0) as consumer, Executor(client) as executor:
            results = executor.map(abs, range(3))
            first = consumer.receive(LIMIT_S)
            assert first is not None
            first.complete(0)
            assert next(results) == 0
            assert consumer.receive(LIMIT_S) is not None
            if in_map:
                with pytest.raises(KeyboardInterrupt):
                    results.throw(KeyboardInterrupt)  # type: ignore[attr-defined]  # it is a generator
                assert jobs.statuses() == {"done": 1, "cancelled": 2}
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        program()
    assert jobs.statuses() == {"done": 1, "cancelled": 2}


def test_shutdown_cancels_calls_whose_place_in_the_queue_is_just_being_read(
    client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads, goes_on, wait = threading.Event(), threading.Event(), Receipt.wait

    def slow(receipt: Receipt, *args: Any) -> int:
        if threading.current_thread().name.startswith("futures of"):
            reads.set()
            assert goes_on.wait(LIMIT_S)
        return wait(receipt, *args)

    monkeypatch.setattr(Receipt, "wait", slow)
    with Executor(client) as executor:
        calls = [executor.submit(pow, 2, number) for number in range(3)]
        assert reads.wait(LIMIT_S)
        executor.shutdown(wait=False, cancel_futures=True)
        goes_on.set()
        wait_until(lambda: all(each.cancelled() for each in calls), "all to be cancelled")


@pytest.mark.long
@pytest.mark.slow
def test_results_can_be_read_after_the_end_of_the_with(broker: Broker, client: penstock.Client) -> None:
    with Pool(broker, ALLOWED), Executor(broker.endpoints) as executor:
        results = executor.map(str, [2] * 50)
    assert list(results) == ["2"] * 50


@pytest.mark.slow
def test_a_timeout_of_map_counts_from_the_call(broker: Broker, client: penstock.Client) -> None:
    with Executor(client) as executor:
        began = time.monotonic()
        with pytest.raises(futures.TimeoutError):
            list(executor.map(str, range(3), timeout=0.1))
        assert time.monotonic() - began < LIMIT_S
        assert client.describe(FUNCTIONS_QUEUE).ready == 0  # nobody waits for them any more


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_after_a_fork_the_child_needs_an_executor_of_its_own(broker: Broker, client: penstock.Client) -> None:
    executor = Executor(broker.endpoints)
    waiting = executor.submit(time.sleep, 0)  # no pool runs it before the fork
    reader, writer = os.pipe()
    with executor._submitter._lock, waiting._call.reader._changed:  # as if other threads used them at this moment
        child = os.fork()
    if child == 0:
        try:
            executor.shutdown()
            for use in (lambda: executor.submit(abs, -1), lambda: waiting.result(LIMIT_S)):
                try:
                    use()
                except penstock.Closed as closed:
                    os.write(writer, f"{closed}\n".encode())
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as pipe:
        assert ["after the fork" in line for line in pipe] == [True, True]
    os.waitpid(child, 0)
    with Pool(broker, ALLOWED), executor:
        assert waiting.result(LIMIT_S) is None, "that of the parent goes on"


def test_what_cannot_run_is_refused_at_once(client: penstock.Client) -> None:
    with Executor(client) as executor:
        with pytest.raises(InvalidArgument, match="pickled=True"):
            executor.submit(lambda: 1)
        with pytest.raises(InvalidArgument, match="cannot be packed"):
            executor.submit(print, object())
        with pytest.raises(InvalidArgument, match="is no function"):
            executor.submit(3)  # type: ignore[arg-type]
    with Executor(client, queue="nowhere") as lost, pytest.raises(NotFound, match="--allow MODULE --queue nowhere"):
        lost.submit(pow, 1, 2)
    with pytest.raises(InvalidArgument, match="--max-leased"):
        Executor(client, max_workers=4)  # type: ignore[call-arg]
    with pytest.raises(InvalidArgument, match="leave out bundle=False"):
        Executor(client, initializer=print, bundle=False)
    with pytest.raises(InvalidArgument, match="which this program does not have"):
        Executor(client, env=["NO_SUCH_VARIABLE"])
    with pytest.raises(InvalidArgument, match="not a list"):
        Executor(client, env="HOME")
    with pytest.raises(InvalidArgument, match="matches no file"):
        Executor(client, files=["no/such/*.csv"])


@pytest.mark.slow
def test_closures_run_if_both_sides_allow_pickles(broker: Broker, client: penstock.Client) -> None:
    offset = 3
    with Pool(broker, ["*"]), Executor(client, pickled=True) as executor:
        assert list(executor.map(lambda x: x + offset, range(3))) == [3, 4, 5]
        assert list(client.map(lambda x: x - offset, range(3), pickled=True)) == [-3, -2, -1]


@pytest.mark.long
@pytest.mark.slow
def test_any_objects_come_back_only_if_the_program_accepts_pickles(broker: Broker, client: penstock.Client) -> None:
    class Point:
        x = 3

    class Lost(Exception):
        pass

    class Diverged(Exception):
        def __init__(self, step: int, norm: float) -> None:
            super().__init__(f"step {step}: norm {norm}")
            self.step = step

    def lose(where: str) -> None:
        raise Lost(where)

    def diverge() -> None:
        raise Diverged(7, 1e30)

    with (
        Pool(broker, ["*"]),
        Executor(client, pickled_results=True) as trusting,
        Executor(client, pickled=True) as safe,
    ):
        assert trusting.submit(Point).result(LIMIT_S).x == 3
        error = trusting.submit(lose, "in the woods").exception(LIMIT_S)
        assert (type(error).__name__, error and error.args) == ("Lost", ("in the woods",))
        assert isinstance(error and error.__cause__, JobFailed)
        error = trusting.submit(diverge).exception(LIMIT_S)
        assert (type(error).__name__, str(error), vars(error)["step"]) == ("Diverged", "step 7: norm 1e+30", 7)
        assert isinstance(safe.submit(Point).exception(LIMIT_S), JobFailed)
        assert type(safe.submit(lose, "").exception(LIMIT_S)) is JobFailed


@pytest.mark.long
@pytest.mark.slow
def test_map_of_a_client_yields_in_order_and_cancels_the_rest_after_a_failure(
    broker: Broker, client: penstock.Client
) -> None:
    with Pool(broker, ALLOWED):
        assert list(client.map(divmod, range(200), [7] * 200, timeout=LIMIT_S)) == [divmod(n, 7) for n in range(200)]
    results = client.map(divmod, [1, 1, 1], [1, 0, 1])
    broker.run_tasks(FUNCTIONS_QUEUE, allow=ALLOWED, limit=2)
    assert next(results) == (1, 0)
    with pytest.raises(JobFailed, match="ZeroDivisionError"):
        next(results)
    assert client.describe(FUNCTIONS_QUEUE).unfinished == 0
    assert list(client.map(pow, [], [])) == []


@pytest.mark.slow
def test_map_of_an_asynchronous_client(broker: Broker, client: penstock.Client) -> None:
    async def run() -> list[int]:
        async with penstock.connect_async(broker.endpoints) as there:
            return [each async for each in there.map(abs, range(-3, 3), timeout=LIMIT_S)]

    with Pool(broker, ALLOWED):
        assert asyncio.run(run()) == [3, 2, 1, 0, 1, 2]


def test_terminate_workers_cancels_only_the_calls_of_its_executor(client: penstock.Client) -> None:
    with Executor(client) as executor, Executor(client) as other:
        calls = [executor.submit(pow, 2, 3), executor.submit(pow, 2, 4)]
        kept = other.submit(pow, 2, 5)
        with client.consumer(FUNCTIONS_QUEUE, prefetch=0) as consumer:
            assert all(each.job_id for each in (*calls, kept))
            assert consumer.receive(timeout=LIMIT_S) is not None
            executor.terminate_workers()
            wait_until(lambda: all(each.cancelled() for each in calls), "the calls to be cancelled")
            assert not kept.done()
            other.kill_workers()
        with pytest.raises(RuntimeError, match="after shutdown"):
            executor.submit(pow, 2, 6)


def test_a_call_whose_pool_is_lost_raises_a_broken_process_pool(broker: Broker, client: penstock.Client) -> None:
    with Executor(client, max_failures=1) as executor:
        future = executor.submit(pow, 2, 3)
        with client.consumer(FUNCTIONS_QUEUE, prefetch=0, lease="30s", renew=False) as consumer:
            assert consumer.receive(timeout=LIMIT_S) is not None
            broker.advance(31)
            error = future.exception(LIMIT_S)
    assert isinstance(error, penstock.JobFailed)
    assert isinstance(error, futures.BrokenExecutor)
