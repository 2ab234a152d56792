"""How a pool converts and checks the arguments of a job."""

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.calls import parent_values
from penstock.compute.calls.task_loader import load_arguments
from penstock.compute.tasks.retry_later import OtherVersion
from penstock.compute.tasks.task import Task
from penstock.protocol.headers import CHECKED, FROM_PARENTS, HTTP_CALL, OLD_CHECKED, TYPED
from penstock.protocol.values import pack


def test_a_refusal_means_another_version_only_if_the_submitter_could_check_all_arguments(monkeypatch):
    monkeypatch.setattr(parent_values, "fill_task_arguments", lambda *_: {"x": 1})
    task = Task(lambda x: x, queue="q", name="one")
    body = pack({"x": 0, "unknown": 0})
    with pytest.raises(OtherVersion):
        load_arguments(task, body, {CHECKED: True})
    with pytest.raises(OtherVersion):
        load_arguments(task, body, {OLD_CHECKED: True})
    with pytest.raises(InvalidArgument):
        load_arguments(task, body, {CHECKED: True, FROM_PARENTS: True})


def test_the_pool_validates_only_the_http_calls_of_a_batch_task():
    def refuse(x):
        raise InvalidArgument("refused")

    task = Task(lambda jobs: jobs, queue="q", name="batch", batch=True, validate=refuse)
    for _ in range(2):
        assert load_arguments(task, pack({"x": 1}), None) == {"x": 1}
        with pytest.raises(InvalidArgument, match="refused"):
            load_arguments(task, pack({"x": 1}), {HTTP_CALL: True})
        task._signature = None


def test_only_a_job_without_the_typed_header_is_read_as_json():
    def count(counts: dict[int, tuple[int, ...]]): ...

    task = Task(count, queue="q", name="count", typed=True)
    body = pack({"counts": {"1": [2]}})
    assert load_arguments(task, body, None) == {"counts": {1: (2,)}}
    with pytest.raises(InvalidArgument):
        load_arguments(task, body, {TYPED: True})
