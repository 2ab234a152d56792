"""`enqueue` and the default client."""

import asyncio
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.desk import restartable_daemon

import penstock
from penstock.testing import Broker

pytestmark = pytest.mark.slow


@penstock.task(queue="mail")
def confirm(order: int) -> int:
    return order


def test_threads_share_one_client_and_each_loop_has_its_own(broker):
    async def enqueue_and_wait():
        jobs = await asyncio.gather(confirm.aenqueue(1), confirm.options(priority=2).aenqueue(order=2))
        await asyncio.to_thread(broker.run_tasks, "mail", confirm)
        return [await job.result() for job in jobs], jobs[0]._connection

    with ThreadPoolExecutor(8) as threads:
        assert len({job._connection for job in threads.map(confirm.enqueue, range(16))}) == 1
    for _ in range(2):
        results, connection = asyncio.run(enqueue_and_wait())
        assert (results, isinstance(connection.dead, penstock.Closed)) == ([1, 2], True)
    penstock.default_client().close()
    assert confirm.enqueue(3).id == "mail/20"


def test_the_default_client_follows_the_environment_and_can_be_replaced(monkeypatch):
    with Broker() as one, Broker() as two:
        monkeypatch.setenv("PENSTOCK_ENDPOINT", one.endpoints[0])
        with penstock.set_default_client():
            confirm.enqueue(1)
            with penstock.set_default_client(two.connect()):
                confirm.enqueue(2), asyncio.run(confirm.aenqueue(3))
            confirm.enqueue(4)
            monkeypatch.setenv("PENSTOCK_ENDPOINT", two.endpoints[0])
            confirm.enqueue(5)
        found = [[each.arguments["order"] for each in it.connect().peek("mail")] for it in (one, two)]
    assert found == [[1, 4], [2, 3, 5]]
    with pytest.raises(penstock.InvalidArgument, match="no option 'timeout'"):
        penstock.set_default_client(timeout=3)


def test_the_habits_of_other_libraries_are_told_what_to_write():
    for call in (lambda: confirm.submit(7), lambda: confirm.submit(order=7), lambda: confirm.options().submit(7)):
        with pytest.raises(penstock.InvalidArgument, match=r"write confirm.enqueue\(...\)"):
            call()
    with pytest.raises(AttributeError, match=r"write confirm.enqueue\(...\)"):
        confirm.delay(7)


@pytest.mark.long
def test_a_forked_process_connects_again(desk):
    done = desk.python("""
        import os, penstock, warnings
        warnings.filterwarnings("ignore", "This process .* is multi-threaded")  # Python sees the threads of ZeroMQ.
        work = penstock.task(queue=QUEUE, name="work")(lambda: None)
        work.enqueue()
        if not os.fork():
            raise SystemExit(work.enqueue().offset)
        print(os.waitstatus_to_exitcode(os.wait()[1]), work.enqueue().offset)
    """)
    assert (done.stdout, done.stderr) == ("1 2\n", "")


@pytest.mark.long
@pytest.mark.parametrize("how", ["never started", "killed", "frozen"])
def test_while_the_broker_is_down_all_threads_fail_soon_and_later_work_again(how):
    def waited_s(order):
        began_s = time.monotonic()
        with pytest.raises(penstock.Timeout):
            confirm.enqueue(order) if order % 2 else asyncio.run(confirm.aenqueue(order))
        return time.monotonic() - began_s

    with restartable_daemon() as daemon, penstock.set_default_client(daemon.endpoint), ThreadPoolExecutor(6) as threads:
        if how != "never started":
            confirm.enqueue(0)
        os.kill(daemon.pid, signal.SIGSTOP) if how == "frozen" else daemon.kill()
        try:
            assert max(threads.map(waited_s, range(6))) < 8  # a second attempt would take longer
        finally:
            os.kill(daemon.pid, signal.SIGCONT) if how == "frozen" else daemon.start()
        last = confirm.enqueue(9)
        assert how == "frozen" or last.offset == (how == "killed"), "a job that was refused must not appear later"
