"""What ends a block of calls early, and what ends its whole job."""

import pytest

from penstock.compute.calls.blocks import run_block
from penstock.compute.calls.results import Encoder
from penstock.compute.tasks.current_job import Running, current_job
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.compute.tasks.retry_later import RetryLater
from penstock.compute.tasks.saved_values import JobOrigin
from penstock.protocol.headers import TASK


def act(steps):
    saved = current_job()._saved
    if "save" in steps:
        saved.is_used = True
    if "retry" in steps:
        raise RetryLater(1)
    if "fail" in steps:
        raise ValueError
    return saved.call


def run(*calls):
    origin = JobOrigin(())
    origin.pack_error = lambda error, job, task: type(error).__name__.encode()
    with Running(origin, [JobMetadata("q", 0, 1, {TASK: "block"})]):
        values, _, errors = run_block([(steps,) for steps in calls], act, None, Encoder())
    return values, errors


def test_a_block_goes_on_after_a_failed_call():
    assert run("", "fail", "") == ([0, None, 2], {1: b"ValueError"})


def test_a_block_ends_after_a_call_that_has_saved_and_before_one_that_must_run_again():
    assert run("", "save", "") == ([0, 1], {})
    assert run("", "retry", "") == ([0], {})


@pytest.mark.parametrize("calls", [["retry"], ["", "save retry"]])
def test_the_whole_job_runs_again_for_its_first_call_or_a_call_that_has_saved(calls):
    with pytest.raises(RetryLater):
        run(*calls)
