"""Hooks and context variables, in `penstock.testing`. Each test imports a module of its own."""

import importlib
import sys
import textwrap

import pytest

import penstock
from penstock.compute.tasks import hooks
from penstock.testing import Ran

START = """
import asyncio, contextlib, contextvars, threading, penstock
seen = []
user = contextvars.ContextVar("user", default="nobody")
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    before, names = [*hooks.registered], []

    def load(text, name="hooked"):
        (tmp_path / f"{name}.py").write_text(START + textwrap.dedent(text))
        importlib.invalidate_caches()
        names.append(name)
        return importlib.import_module(name)

    yield load
    hooks.registered[:] = before
    for name in names:
        sys.modules.pop(name, None)


KINDS = {
    "plain": "@penstock.task(queue='q', max_failures=1)\ndef work(n): return run(n)",
    "async": "@penstock.task(queue='q', max_failures=1)\nasync def work(n): return run(n)",
    "batch": "@penstock.task(queue='q', max_failures=1, batch=True)\ndef work(jobs): return [run(jobs[0]['n'])]",
    "async batch": "@penstock.task(queue='q', max_failures=1, batch=True)\nasync def work(j): return [run(j[0]['n'])]",
    "collective": "@penstock.task(queue='q', max_failures=1, ranks=1)\ndef work(comm, n): return run(n)",
}
NESTED = """
@penstock.around_worker
async def resources():
    user.set("worker")
    async with asyncio.TaskGroup():
        seen.append("open")
        yield
    seen.append("close")

@penstock.around_job
def outer(job):
    seen.append(f"outer {job.id} {job.task} {user.get()}")
    try:
        yield
    except KeyError as error:
        seen.append(f"outer saw {error!r}")
        raise

@penstock.around_job
async def inner(job):
    token = user.set("hook")
    try:
        yield
    except KeyError:
        seen.append("inner suppressed")
    finally:
        user.reset(token)

def run(n):
    seen.append(f"run {user.get()}")
    user.set("job")
    return {1: "one"}[n]

"""


@pytest.mark.parametrize("kind", KINDS)
def test_hooks_nest_see_the_exception_and_cannot_hide_it(load, broker, client, kind):
    module = load(NESTED + KINDS[kind])
    good, bad = module.work.submit(client, n=1), module.work.options(delay=1).submit(client, n=2)
    assert broker.run_tasks("q", module, until_empty=True) == Ran(done=1, failed=1)
    assert module.seen == [
        "open",
        *("outer q/0 work worker", "run hook"),
        *("outer q/1 work worker", "run hook", "inner suppressed", "outer saw KeyError(2)"),
        "close",
    ]
    assert (good.result(), module.user.get()) == ("one", "nobody")
    with pytest.raises(penstock.JobFailed, match="KeyError") as failed:
        bad.result()
    assert "in run" in failed.value.traceback


def test_no_variable_reaches_the_next_job_without_hooks_either(load, broker, client):
    module = load("""
        @penstock.task(queue="q")
        def work(name):
            before = user.get()
            user.set(name)
            return before
    """)
    jobs = module.work.submit_many(client, [{"name": "ana"}, {"name": "bob"}])
    broker.run_tasks("q", module)
    assert jobs.results() == ["nobody", "nobody"]


def test_a_hook_may_put_its_job_back_and_has_to_yield(load, broker, client):
    module = load("""
        @penstock.around_job
        @contextlib.contextmanager
        def patient(job):
            if job.attempt == 2:
                return
            try:
                yield
            except ConnectionError:
                raise penstock.RetryLater("1m")

        @penstock.task(queue="q", max_failures=1)
        def work(): raise ConnectionError
    """)
    job = module.work.submit(client)
    assert broker.run_tasks("q", module, until_empty=True) == Ran(interrupted=1, failed=1)
    assert job.describe().error["message"] == "the hook patient must yield exactly once"


def test_only_the_hooks_that_a_pool_would_import_apply(load, broker, client):
    hook = "@penstock.around_job\ndef note(job):\n    seen.append(job.id)\n    yield\n"
    other, used = load(hook, "other_hooks"), load(hook, "used_hooks")
    module = load("import used_hooks\n@penstock.task(queue='q')\ndef work(): pass")
    module.work.submit(client)
    broker.run_tasks("q", module.work)
    assert (other.seen, used.seen) == ([], ["q/0"])


def test_a_wrong_hook_is_refused_with_an_example():
    def without_job():
        yield

    with pytest.raises(penstock.InvalidArgument, match=r"not a generator function.*one `yield`"):
        penstock.around_worker(lambda: None)
    with pytest.raises(penstock.InvalidArgument, match=r"def without_job\(job\):"):
        penstock.around_job(without_job)


def test_a_failure_is_logged_with_its_traceback_and_a_flood_is_counted(broker, client, caplog, monkeypatch):
    monkeypatch.setattr("penstock.compute.tasks.failure_log.FLOOD_MAX", 3)

    @penstock.task(queue="q", max_failures=1)
    def divide(n):
        return {}[n] if n else 1 / 0

    divide.submit_many(client, [{"n": n} for n in (1, 2, 3, 4, 5, 0)])
    broker.run_tasks("q", divide)
    *records, last = caplog.records
    assert [(it.job_id, it.task, it.attempt) for it in records] == [(f"q/{n}", "divide", 1) for n in (0, 1, 2, 5)]
    assert "return {}[n] if n else 1 / 0" in caplog.text
    assert last.getMessage().startswith("2 more failed attempts were left out")
