"""The waiting jobs of 0.5.0, whose modules have other paths, still run. Calls pass to and from the last release."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from kit.waiting import wait_until

from .old_release import FIFTH, LAST, TENTH, unpack_release

pytestmark = pytest.mark.slow

MODEL = """
from functools import singledispatch
from penstock.peers import errors

RATES = {"base": 1}
TOOLS = [errors, errors.shown]

@singledispatch
def describe(value):
    return TOOLS[1](value)
"""
# It has no dataclass, because the digests of those differ between 0.5.0 and all later releases on Python 3.15.
SCRIPT = """
import os
from typing import NamedTuple, NewType

import model
import penstock
from model import RATES
from penstock import NotFound
from penstock.peers import errors

Metres = NewType("Metres", int)
RATES["base"] = 3
model.describe.register(float, lambda value: "a float")

class Trial(NamedTuple):
    protocol: str
    distance: Metres

def run(trial):
    assert penstock.current_job().attempt == 1
    text = trial.protocol + model.describe(1.5) + errors.shown(2)
    return Trial(text, Metres(trial.distance * RATES["base"])), NotFound("kept"), penstock.Room(ranks=2)

def first(results):
    return results[0]

def fail():
    raise NotFound("raised")

with penstock.Executor(queue=QUEUE, pickled_results=True, state=True, reuse="1h") as executor:
    parent = executor.submit(run, Trial("is ", 2))
    child, failed = executor.submit(first, parent), executor.submit(fail)
    if "ONLY_SUBMIT" in os.environ:
        assert failed.job_id
        print(parent.job_id, child.job_id, flush=True)
        os._exit(0)
    trial, error, room = parent.result(60)
    assert trial == child.result(60) == Trial("is a float2", 6), trial
    assert (type(error), type(failed.exception(60)), room) == (NotFound, NotFound, penstock.Room(ranks=2))
    print(parent.job_id, child.job_id)
"""


@pytest.mark.long
def test_waiting_calls_from_before_the_move_of_modules_run_and_are_reused(desk):  # noqa: F811
    release = unpack_release(desk.directory / "release", FIFTH)
    desk.write("project/model.py", MODEL)
    desk.client.create_queue(desk.queue)
    job_ids = desk.python(SCRIPT, "project/study.py", PYTHONPATH=str(release.path), ONLY_SUBMIT="1").stdout
    desk.pool("--allow=*")
    wait_until(lambda: desk.client.describe(desk.queue).done == 2, "the results of the waiting calls")
    assert desk.python(SCRIPT, "project/study.py").stdout == job_ids


@pytest.mark.long
@pytest.mark.parametrize("old", ["program", "pool"])
def test_waiting_calls_run_and_are_reused_together_with_the_last_release(desk, old):  # noqa: F811
    release = unpack_release(desk.directory / "release", LAST)
    versions = [{"PYTHONPATH": str(release.path)}, {}]
    submitter, reuser = versions if old == "program" else reversed(versions)
    desk.write("project/model.py", MODEL)
    desk.client.create_queue(desk.queue)
    with ThreadPoolExecutor(1) as thread:
        script = thread.submit(desk.python, SCRIPT, "project/study.py", **submitter)
        wait_until(lambda: script.done() or desk.client.describe(desk.queue).next == 3, "three waiting calls")
        desk.pool("--allow=*", **({"program": tuple(release.program)} if old == "pool" else {}))
    assert desk.python(SCRIPT, "project/study.py", **reuser).stdout == script.result().stdout


def test_a_waiting_call_of_0_10_0_with_both_forms_in_its_pickle_runs(desk):  # noqa: F811
    desk.write("settings.py", "RATES = {'base': 3}")
    script = """
        import os, penstock, settings
        from settings import RATES

        executor = penstock.Executor(queue=QUEUE, pickled=True)
        print(executor.submit(lambda: RATES is settings.RATES).job_id, flush=True)
        os._exit(0)
    """
    release = unpack_release(desk.directory / "release", TENTH)
    desk.client.create_queue(desk.queue)
    job = desk.client.job(desk.python(script, PYTHONPATH=str(release.path)).stdout.strip())
    assert job.describe().task == "penstock.pickled"
    desk.pool("--allow=*")
    assert job.result(60) is True, "only the appended form keeps the identity of an imported object"


@pytest.mark.long
def test_the_ids_of_bound_arguments_and_of_our_classes_are_those_of_0_10_0(desk):  # noqa: F811
    desk.write("model.py", "from penstock import JobFuture, NotFound\ndef name(): return JobFuture.__name__, NotFound")
    script = """
        import functools, model, penstock
        from penstock import Executor, Room
        from penstock.protocol.job_status import JobStatus

        def count(*args, **kwargs):
            return len(args) + len(kwargs) + len(model.name()) + len(Executor.__name__)

        def start(options):
            pass

        bound = [((), {}), ((1,), {"b": 1, "a": 2}), ((), {"a": [1], "b": 2}), (({"b": 1, "a": 2},), {})]
        options = {"initializer": start, "initargs": ({"y": 1, "x": 2},), "reuse": "1d"}
        with Executor.local("study", max_workers=1, **options) as executor:
            for args, kwargs in bound:
                function = functools.partial(count, *args, **kwargs)
                executor.submit(function, Room(ranks=2), JobStatus.DONE, penstock.Timeout("late")).result()
    """
    release = unpack_release(desk.directory / "release", TENTH)
    assert "0 reused, 4 run" in desk.python(script, PYTHONPATH=str(release.path)).stderr
    assert "4 reused, 0 run" in desk.python(script).stderr
