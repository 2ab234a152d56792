"""The hook `on_enqueue` gives jobs a tenant and headers at every entry point."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from unittest import mock

import pytest

import penstock
from penstock.cli.main import run as command
from penstock.client.jobs import context

pytestmark = pytest.mark.slow

request = ContextVar("request", default=("acme", 1))
customer = ContextVar("customer", default=None)
TASKS = sys.modules[__name__]


@penstock.task(queue="work")
def whose(padding: str = ""):
    return penstock.current_job().tenant, penstock.current_job().headers


@penstock.task(queue="work", batch=True)
def batched(jobs):
    return [[job.tenant for job in penstock.current_jobs()]] * len(jobs)


@penstock.task(queue="work", reuse="1d", version="1")
def reused():
    return penstock.current_job().tenant


@penstock.task(queue="work")
def spawn():
    token = customer.set(penstock.current_job().tenant)
    with ThreadPoolExecutor() as pool:
        pool.submit(copy_context().run, whose.enqueue).result()
        customer.reset(token)
        return str(pool.submit(whose.enqueue).exception())


@pytest.fixture(autouse=True)
def hook(client):
    @penstock.on_enqueue
    def add_context(job):
        job.tenant, job.headers["request"] = request.get()

    client.create_queue("work")
    token = request.set(request.get())
    yield
    request.reset(token)
    context.hooks.remove(add_context)


def in_transaction(client):
    with client.transaction() as transaction:
        transaction.send(whose, {})


ENTRIES = {
    "enqueue": lambda client: whose.enqueue(),
    "aenqueue": lambda client: asyncio.run(whose.aenqueue()),
    "submit": whose.submit,
    "by name": lambda client: client.submit("work", {}, task="whose"),
    "array": lambda client: whose.submit_many(client, [{}]),
    "array by name": lambda client: client.submit_many("work", [{}], task="whose"),
    "transaction": in_transaction,
    "schedule": lambda client: (client.schedules.add("s", whose, {}, every="1d"), client.schedules.run("s")),
}


@pytest.mark.parametrize("entry", ENTRIES)
def test_the_context_reaches_the_job(broker, client, entry):
    ENTRIES[entry](client)
    broker.run_tasks("work", TASKS)
    assert client.jobs("work", tenant="acme").results(0) == [("acme", {"request": 1})]


def test_the_options_of_the_caller_win(broker):
    job = whose.options(tenant=7, headers={"request": 2}).enqueue()
    broker.run_tasks("work", TASKS)
    assert job.result(0) == ("7", {"request": 2})


def test_tenants_share_neither_results_nor_batches(broker):
    calls, batches = [], []
    for task, jobs in (reused, calls), (batched, batches):
        for each in ("acme", 1), ("acme", 2), ("bolt", 3):
            request.set(each)
            jobs.append(task.enqueue())
    broker.run_tasks("work", TASKS)
    assert [(job.offset, job.result(0)) for job in calls] == [(0, "acme"), (0, "acme"), (1, "bolt")]
    assert [job.result(0) for job in batches] == [["acme", "acme"], ["acme", "acme"], ["bolt"]]


@pytest.mark.parametrize("size", [0, 5_000, 2_000_000])
def test_jobs_are_listed_and_cancelled_by_tenant(broker, client, size):
    for tenant in "acme", "bolt", "acme", "bolt":
        whose.options(tenant=tenant).enqueue("x" * size)
    assert command(["job", "cancel", "work", "--tenant=acme", f"--endpoint={broker.endpoints[0]}"]) == 0
    broker.run_tasks("work", TASKS)
    assert client.jobs("work", "cancelled").id == "work/0,2"
    assert client.jobs("work", tenant="bolt").wait(0) == {"done": 2}


def test_a_thread_of_a_tenants_job_needs_the_context_of_that_job(broker, client):
    request.set(("bolt", 1))
    job = spawn.enqueue()
    context.hooks.append(forget := lambda job: setattr(job, "tenant", customer.get()))
    try:
        broker.run_tasks("work", TASKS)
    finally:
        context.hooks.remove(forget)
    assert "copy_context().run" in job.result(0)
    assert [info.describe().tenant for info in client.jobs("work")] == ["bolt", "bolt"]


def test_a_job_that_is_debugged_has_its_tenant_without_a_hook_too(broker):
    with mock.patch("penstock.client.jobs.spec.hooks", []):
        job = whose.options(tenant="bolt").enqueue()
    broker.run_tasks("work", TASKS)
    assert job.run_here(tasks=__name__) == job.result(0) == ("bolt", {})


def test_a_wrong_hook_or_tenant_submits_nothing(client):
    with pytest.raises(penstock.InvalidArgument, match="not a plain function"):
        penstock.on_enqueue(asyncio.sleep)
    request.set((object(), 1))
    with pytest.raises(penstock.InvalidArgument, match="tenant"):
        whose.enqueue()
    assert len(client.jobs("work")) == 0


@pytest.mark.long
def test_the_calls_of_executors_get_the_context_of_their_submission(desk):
    desk.pool("--allow=*")
    desk.python("""
        import penstock

        def whose(_):
            return penstock.current_job().tenant

        penstock.on_enqueue(lambda job: setattr(job, "tenant", tenant))
        for executor in penstock.Executor.local("study", max_workers=1), penstock.Executor(queue=QUEUE, pickled=True):
            with executor:
                found = []
                for tenant in "acme", "bolt":
                    found += [executor.submit(whose, 0), executor.map(whose, [1, 2, 3], buffersize=1)]
                    found += [executor.map(whose, [4, 5], chunksize=2)]
                seen = [[it.result()] if hasattr(it, "result") else [*it] for it in found]
                assert sum(seen, []) == ["acme"] * 6 + ["bolt"] * 6, seen
    """)
