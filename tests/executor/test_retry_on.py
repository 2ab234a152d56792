"""A task with `retry_on` retries only the exceptions that it names."""

import pytest

import penstock

APP = """
import asyncio, os, time, penstock

def fail(name):
    with open(name, "a") as file:
        file.write("x")
    if name.endswith("crash"):
        os._exit(1)
    if name.endswith("later") and os.path.getsize(name) < 3:
        raise penstock.RetryLater(0)
    raise (BrokenPipeError if name.endswith("network") else KeyError)(name)

options = {"queue": QUEUE, "retry_on": (ConnectionError,), "max_failures": 2}

@penstock.task(**options)
def plain(name):
    fail(name)

@penstock.task(**options, concurrency=2, time_limit="1s")
async def awaited(name):
    await asyncio.sleep(60 * name.endswith("slow"))
    fail(name)

@penstock.task(**options, batch=True)
def batch(jobs):
    fail(jobs[0]["name"])

@penstock.task(**options, ranks=1)
def wide(comm, name):
    fail(name)
"""


@pytest.mark.long
@pytest.mark.slow
def test_only_the_named_exceptions_are_retried(desk):
    desk.write("app.py", APP)
    desk.pool("--tasks=app", queue=False)
    desk.python("""
        import os, app, penstock

        runs = {"network": 2, "bug": 1, "later": 3}
        for task in app.plain, app.awaited, app.batch, app.wide:
            for kind, count in runs.items():
                (job := task.enqueue(name=task.name + kind)).wait(60)
                assert os.path.getsize(task.name + kind) == count, (task, kind)
            assert job.describe().error["type"] == "KeyError" and "in fail" in job.describe().error["traceback"]
        for job in app.plain.enqueue("crash"), app.awaited.enqueue("slow"):
            assert job.wait(60) and job.describe().failures == 2
        with penstock.Executor.local(max_workers=1) as executor:
            for kind, count in runs.items():
                assert executor.submit(app.plain, kind).exception() and os.path.getsize(kind) == count, kind
    """)


@pytest.mark.parametrize("value", ["ConnectionError", ConnectionError(), (ConnectionError, int)])
def test_anything_but_exception_classes_is_refused(value):
    with pytest.raises(penstock.InvalidArgument, match=r"retry_on=\(ConnectionError"):
        penstock.task(name="refused", retry_on=value)(lambda: None)
