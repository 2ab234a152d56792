"""Plain functions as jobs: which ones a pool runs, and for whom."""

import asyncio
import functools
import importlib
import operator
from pathlib import Path

import allowed_module
import pytest

from penstock import InvalidArgument, JobFailed, connect
from penstock.client.code.function_jobs import function_job
from penstock.compute.calls.functions import AllowedModules
from penstock.compute.loading.task_module import default_task, tasks_by_queue
from penstock.compute.pool.config import PoolConfig, plan_of
from penstock.compute.tasks.task import Task
from penstock.protocol.headers import FUNCTION, PICKLED
from penstock.testing import Broker
from penstock.testing.fixtures import broker as broker

LIMIT_S = 60


def found(name: str, *allow: str) -> object:
    return AllowedModules(allow or ("allowed_module",)).find(name)


@pytest.mark.parametrize("name", ["swap", "Model.grow", "Model.shrink", "Model", "square"])
def test_functions_of_an_allowed_module_are_found_by_the_name_that_clients_send(name: str) -> None:
    function = functools.reduce(getattr, name.split("."), allowed_module)
    assert function_job(function, (1,), {"y": 2}, False) == (
        FUNCTION,
        {"function": f"allowed_module:{name}", "args": [1], "kwargs": {"y": 2}, "final": True},
    )
    assert found(f"allowed_module:{name}") == function


@pytest.mark.parametrize(
    ("module", "name"), [("io", "open"), ("operator", "add"), ("os", "getpid"), ("bisect", "insort")]
)
def test_a_standard_module_covers_its_functions_that_python_defines_elsewhere(module, name):
    function = getattr(importlib.import_module(module), name)
    _, arguments = function_job(function, (), {}, False)
    assert found(arguments["function"], module) is found(f"{module}:{name}", module) is function


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("statistics", "statistics:sqrt"),
        ("statistics", "math:sqrt"),
        ("random", "posix:urandom"),
        ("io", "_io:_IOBase"),
    ],
)
def test_a_standard_module_does_not_cover_what_it_merely_uses(module, name):
    with pytest.raises(InvalidArgument, match="allow"):
        found(name, module)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "os:system",
        "subprocess:run",
        "builtins:eval",
        "allowed_module:os.system",
        "allowed_module:system",
        "allowed_module:alias",
        "allowed_module:shell",
        "allowed_module:folder",
        "allowed_module:subprocess.run",
        "allowed_module:Shell",
        "allowed_module:Shell.communicate",
        "allowed_module:Model.__subclasses__",
        "allowed_module:Model.__class__",
        "allowed_module:Model.rate",
        "allowed_module:swap.__globals__",
        "allowed_module:swap.__call__",
        "allowed_module:__builtins__",
        "allowed_module:__loader__.get_data",
        "allowed_module:task",
        "allowed_module:nothing",
        "allowed_module:",
        "allowed_module",
        "allowed_module.__main__:main",
        "allowed_module2:swap",
        ":swap",
        "",
    ],
)
def test_nothing_else_can_be_reached_through_an_allowed_module(name: str) -> None:
    with pytest.raises(InvalidArgument):
        found(name)


def test_an_allowed_package_includes_the_modules_below_it() -> None:
    assert found("os.path:join", "os", "posixpath") is not None
    assert found("json.decoder:JSONDecoder", "json") is not None
    with pytest.raises(InvalidArgument, match="--allow"):
        found("json:dumps", "json.decoder")


def test_a_pool_runs_functions_of_allowed_modules(broker: Broker) -> None:
    with connect(broker.endpoints) as client:
        client.create_queue("functions")
        task, call = function_job(allowed_module.swap, ((1, "a"),), {"times": 3}, False)
        good = client.submit("functions", call, task=task)
        bad = client.submit("functions", {"function": "os:system", "args": ["true"]}, task=task)
        wrong = client.submit("functions", {"function": "allowed_module:os.system", "args": ["true"]}, task=task)
        broker.run_tasks("functions", allow=["allowed_module"])
        assert good.result(LIMIT_S) == ("a", 1)
        with pytest.raises(JobFailed, match="runs no functions of the module 'os'"):
            bad.result(LIMIT_S)
        with pytest.raises(JobFailed, match="not defined in a module that this pool allows"):
            wrong.result(LIMIT_S)


def test_a_pool_that_allows_nothing_says_how_to_allow_it(broker: Broker) -> None:
    with connect(broker.endpoints) as client:
        client.create_queue("square")
        call = client.submit("square", {"function": "allowed_module:swap", "args": [[1, 2]]}, task=FUNCTION)
        pickled = client.submit("square", {"call": b""}, task=PICKLED)
        broker.run_tasks("square", allowed_module.square)
        with pytest.raises(JobFailed, match="--allow MODULE"):
            call.result(LIMIT_S)
        with pytest.raises(JobFailed, match=r"--allow '\*'"):
            pickled.result(LIMIT_S)


def test_functions_without_a_name_need_a_pickle_on_both_sides(broker: Broker) -> None:
    offset = 5

    def add(x: int) -> int:
        return x + offset

    for function in (add, lambda x: x, operator.itemgetter(1), [].append):
        with pytest.raises(InvalidArgument, match="pickled=True"):
            function_job(function, (1,), {}, False)
    task, call = function_job(add, (1,), {}, True)
    with connect(broker.endpoints) as client:
        client.create_queue("functions")
        refused = client.submit("functions", call, task=task)
        broker.run_tasks("functions", allow=["allowed_module"])
        with pytest.raises(JobFailed, match=r"--allow '\*'"):
            refused.result(LIMIT_S)
        job = client.submit("functions", call, task=task)
        broker.run_tasks("functions", allow=["*"])
        assert job.result(LIMIT_S) == 6


@pytest.mark.parametrize("error", [ValueError("no"), SystemExit(2), KeyboardInterrupt(), asyncio.CancelledError()])
def test_a_function_that_fails_runs_once_whatever_it_raises(broker: Broker, error: BaseException) -> None:
    def fail() -> None:
        raise error

    task, call = function_job(fail, (), {}, pickled=True)
    with connect(broker.endpoints) as client:
        client.create_queue("functions")
        job = client.submit("functions", call, task=task)
        assert broker.run_tasks("functions", allow=["*"]).failed == 1
        with pytest.raises(JobFailed, match=type(error).__name__):
            job.result(LIMIT_S)


def test_jobs_that_name_no_task_do_not_notice_that_a_pool_also_runs_functions() -> None:
    tasks = tasks_by_queue("allowed_module", allow=["json"])
    assert tasks.keys() == {"square", "functions"}
    assert default_task(tasks["square"]) == "square"
    assert default_task({"one": Task(print, name="one"), **tasks["functions"]}) == "one"
    assert default_task(tasks["functions"]) is None


def test_a_module_that_does_not_exist_cannot_be_allowed(tmp_path: Path) -> None:
    for name in ("no_such_module", "no_such.module", ""):
        with pytest.raises(InvalidArgument, match="cannot be found"):
            plan_of(PoolConfig("ipc:///nobody", "functions", "", allow=(name,)))
