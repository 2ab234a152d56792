"""`Job.run_here` and `penstock job debug`."""

import asyncio
import subprocess

import pytest

import penstock
from penstock import current_job, task
from penstock.cli.local.processes import PENSTOCK

ran = []


@task(queue="debugged", max_failures=1)
def fragile(divisor, padding=""):
    job = current_job()
    charged = job.step("charge", lambda: ran.append("charge") or 5)
    ran.append(job.seed)
    if "fixed" in ran:
        return job.step("mail", lambda: charged + len(padding))
    return charged / divisor


def test_a_job_runs_here_with_its_seed_and_steps_and_changes_nothing(broker, client, caplog):
    ran.clear()
    job = fragile.submit(client, 0, "x" * 100_000)
    broker.run_tasks("debugged", [fragile])
    before = job.describe()
    with pytest.raises(ZeroDivisionError):
        job.run_here()
    assert ran == ["charge", ran[1], ran[1]]
    assert "it is unknown which version of the code ran debugged/0" in caplog.text
    ran.append("fixed")
    assert (job.run_here(current=True), job.describe()) == (100_005, before)

    async def from_a_loop():
        async with penstock.connect_async(broker.endpoints) as awaited:
            return await awaited.job(job.id).run_here()

    assert asyncio.run(from_a_loop()) == 100_005
    with pytest.raises(penstock.NotFound, match="does not exist"):
        client.job("debugged/7").run_here()


def debug(desk, *words, typed="p x\nq\n"):
    command = [*PENSTOCK, "job", "debug", *words]
    done = subprocess.run(
        command, input=typed, cwd=desk.directory, env=desk.environment, capture_output=True, text=True
    )
    return done.returncode, done.stdout + done.stderr


STUDY = """
import penstock, helper
OFFSET = {offset}
class Point:
    def value(self): return {value}
def simulate(point): return helper.invert(point.value() + OFFSET)
with penstock.Executor{executor} as executor:
    assert executor.submit(simulate, Point()).exception()
"""
HERE = """
import os, sys, penstock
helper = sys.modules["helper"] = object()
before = os.getcwd(), [*sys.path], sys.modules["__main__"]
with penstock.connect() as client:
    try:
        client.job(QUEUE + "/0").run_here()
    except ZeroDivisionError:
        print("raised")
assert (os.getcwd(), sys.path, sys.modules["__main__"]) == before and sys.modules["helper"] is helper
"""


@pytest.mark.long
@pytest.mark.slow
def test_a_call_in_a_study_runs_its_old_code_or_the_current_code(desk):
    desk.write("helper.py", "def invert(x):\n    return 1 / x  # the old line")
    desk.python(STUDY.format(offset=0, value=0, executor='.local("study", max_workers=1)'))
    assert "job debug functions/0 --data study" in desk.penstock("study", "show", "study").stderr
    desk.write("helper.py", "def invert(x):\n    return 10 / x")
    desk.write("study.py", STUDY.format(offset=1, value=3, executor=".never_run()"))
    code, output = debug(desk, "functions/0", "--data=study", "--current")
    assert (code, "2.5" in output.split()) == (0, True), output
    (desk.directory / "helper.py").unlink(), (desk.directory / "study.py").unlink()
    code, output = debug(desk, "functions/0", "--data=study")
    assert (code, "-> return 1 / x  # the old line\n(Pdb) 0\n" in output) == (1, True), output


@pytest.mark.long
@pytest.mark.slow
def test_a_task_runs_the_local_code_and_a_bundle_leaves_no_trace(desk):
    desk.write("helper.py", "def invert(x):\n    return 1 / x")
    model = "import penstock\n@penstock.task(queue=QUEUE, max_failures=1)\ndef model(x):\n    return 1 / {}"
    desk.write("models.py", model.format("x"))
    desk.pool("--tasks=models", "--allow=*")
    desk.python(STUDY.format(offset=0, value=0, executor="(queue=QUEUE, bundle=True)"))
    assert desk.python(HERE, "other/here.py").stdout == "raised\n"
    job = desk.client.submit(desk.queue, {"x": 0}, task="model")
    assert job.wait(60) == "dead"
    desk.pools[0].terminate(), desk.pools[0].wait()
    code, output = debug(desk, job.id)
    assert (code, "(Pdb) 0\n" in output, "differs" in output) == (1, True, False), output
    desk.write("models.py", model.format("(x + 4)"))
    code, output = debug(desk, job.id)
    assert (code, "0.25" in output, f"differs from the code that ran {job.id}" in output) == (0, True, True), output
    assert job.status() == "dead"
