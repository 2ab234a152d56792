"""A job's last attempt does not depend on other jobs, and an idle pool does not leave jobs silently."""

import pytest

import penstock
from penstock.protocol.refusal_texts import SHARED_CALL
from penstock.testing import Broker

from .test_batches import write_task

pytestmark = pytest.mark.slow

STORE = "return [ValueError('bad row')] * len(jobs) if {'n': 5} in jobs else [job['n'] for job in jobs]"
ROWS = [{"n": n} for n in range(40)]


@pytest.mark.parametrize("limit_of", ["job", "queue"])
def test_the_test_broker_runs_last_attempts_alone_after_a_whole_list_has_failed(limit_of):
    sizes = []

    @penstock.task(queue="rows", batch=True)
    def store(jobs):
        sizes.append(len(jobs))
        return [ValueError("bad row") if {"n": 5} in jobs else job["n"] for job in jobs]

    with Broker() as broker, broker.connect() as client:
        client.create_queue("rows", max_failures=3 if limit_of == "queue" else 9)
        jobs = client.submit_many("rows", ROWS[:8], **({"max_failures": 3} if limit_of == "job" else {}))
        broker.run_tasks("rows", store)
        assert jobs.statuses() == {"done": 7, "dead": 1}
    assert sizes == [8, 8, *[1] * 8]


@pytest.mark.long
@pytest.mark.mpi
@pytest.mark.parametrize("kind", ["plain", "mpi"])
def test_another_pool_knows_that_a_job_has_failed_with_its_whole_list(desk, kind):
    write_task(desk, kind, "batch=True", STORE)
    desk.client.create_queue(desk.queue)
    jobs = desk.client.submit_many(desk.queue, ROWS, max_failures=2)
    with desk.client.consumer(desk.queue, prefetch=0) as earlier_pool:
        error = {"message": f"bad row{SHARED_CALL}"}
        earlier_pool.fail_many(earlier_pool.receive_many(40, 30), error).wait()
    desk.pool("--ranks=2", "--tasks=model")
    jobs.wait(60)
    assert [job.offset for job in jobs if job.status() == "dead"] == [5]


@pytest.mark.long
def test_jobs_with_one_attempt_run_once_and_say_that_they_shared_a_call(desk):
    write_task(desk, "plain", "batch=4", "open('runs', 'a').write('.' * len(jobs))", STORE.replace("5", "0"))
    desk.client.create_queue(desk.queue)
    desk.pool("--tasks=model")
    jobs = desk.client.submit_many(desk.queue, [*ROWS[1:] * 5, *ROWS], max_failures=1)
    dead = [outcome for outcome in jobs.outcomes() if outcome.status == "dead"]
    assert [(b"shared a call" in outcome.data) for outcome in dead] == [len(dead) > 1] * len(dead) != []
    assert (desk.directory / "runs").stat().st_size == len(jobs)


@pytest.mark.long_except("free")
@pytest.mark.parametrize(("options", "done"), [({}, 3), ({"rate": "1/h"}, 1)], ids=["free", "limited"])
def test_an_idle_pool_asks_for_jobs_and_warns_if_it_leaves_some(desk, options, done):
    write_task(desk, "plain", "batch=True", STORE)
    desk.client.create_queue(desk.queue, **options)
    jobs = desk.client.submit_many(desk.queue, ROWS[:3])
    log = desk.penstock("pool", "start", "--tasks=model", "--ranks=1", "--idle=0").stderr
    assert jobs.statuses()["done"] == done
    assert ("the idle pool leaves 2 jobs" in log) == ("WARNING" in log) == (done < 3)
