"""Calls, waiting jobs and stored results pass between this version and 0.5.0, whose modules have other paths."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from kit.waiting import wait_until

from .old_release import FIFTH, unpack_release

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

with penstock.Executor(queue=QUEUE, pickled_results=True, state=True, reuse=True) as executor:
    parent = executor.submit(run, Trial("is ", 2))
    child, failed = executor.submit(first, parent), executor.submit(fail)
    trial, error, room = parent.result(60)
    assert trial == child.result(60) == Trial("is a float2", 6), trial
    assert (type(error), type(failed.exception(60)), room) == (NotFound, NotFound, penstock.Room(ranks=2))
    print(parent.job_id, child.job_id)
"""


@pytest.mark.long_except("program")
@pytest.mark.parametrize("old", ["program", "pool"])
def test_waiting_calls_run_and_are_reused_across_the_move_of_modules(desk, old):  # noqa: F811
    release = unpack_release(desk.directory / "release", FIFTH)
    versions = [{"PYTHONPATH": str(release.path)}, {}]
    submitter, reuser = versions if old == "program" else reversed(versions)
    desk.write("project/model.py", MODEL)
    desk.client.create_queue(desk.queue)
    with ThreadPoolExecutor(1) as thread:
        script = thread.submit(desk.python, SCRIPT, "project/study.py", **submitter)
        wait_until(lambda: script.done() or desk.client.describe(desk.queue).next == 3, "three waiting calls")
        desk.pool("--allow=*", **({"program": tuple(release.program)} if old == "pool" else {}))
    assert desk.python(SCRIPT, "project/study.py", **reuser).stdout == script.result().stdout
