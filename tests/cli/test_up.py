"""`penstock up` where MPI is not installed."""

import dataclasses
import importlib.util
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from penstock.broker.config import Pool
from penstock.cli.commands import daemon
from penstock.cli.commands.pools import start
from penstock.cli.local.supervisor import _build_start_arguments, _PoolProcess
from penstock.cli.main import cli
from penstock.common.errors import NotFound
from penstock.compute.pool.config import PoolPlan

ALONE = "@task(queue='study', name='alone')\ndef alone() -> int:\n    return 1\n\n"
TOGETHER = "@task(queue='study', name='together', ranks='all')\ndef together(comm: object) -> int:\n    return 2\n"


@pytest.fixture(params=["mpi4py", "mpiexec"])
def missing(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    if request.param == "mpi4py":
        monkeypatch.setitem(sys.modules, "mpi4py", None)
    else:
        monkeypatch.setattr(importlib.util, "find_spec", lambda name: ModuleSpec(name, None))
        monkeypatch.setattr(shutil, "which", lambda name, path=None: None)
    return str(request.param)


@pytest.fixture
def up(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[..., tuple[Result, list[Pool]]]:
    """up(code): runs the command with these tasks, but no process. The pool is ready for the jobs of `study`. Returns
    also the pools that it would start."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "tasks_without_mpi", raising=False)
    started: list[Pool] = []

    def run(_source: Any, _settings: Any, pools: tuple[Pool, ...], ready: Callable[..., None], *_more: Any) -> None:
        started.extend(pools)
        ready("tcp://127.0.0.1:7470", ["study"])

    def begin(code: str) -> tuple[Result, list[Pool]]:
        (tmp_path / "tasks_without_mpi.py").write_text(f"from penstock import task\n\n{code}")
        words = ["up", "--no-web", "--data", str(tmp_path / "data"), "--tasks", "tasks_without_mpi"]
        return CliRunner().invoke(cli, words), started

    monkeypatch.setattr(daemon, "_supervise_with_pools", run)
    return begin


def test_up_runs_the_tasks_that_need_no_mpi_and_says_what_is_missing(up: Any, missing: str) -> None:
    done, (pool,) = up(ALONE + TOGETHER)
    assert done.exception is None
    assert (pool.mpi, pool.queue) == ("none", ())  # The pool finds its queues again at each start.
    (line,) = [line for line in done.stderr.splitlines() if "no pool runs the task together" in line]
    assert missing in line
    assert "install" in line


def test_up_says_nothing_of_mpi_if_no_task_needs_it(up: Any, missing: str) -> None:
    done, (pool,) = up(ALONE)
    assert (done.exception, pool.mpi) == (None, "auto")
    assert missing not in done.stderr


def test_up_is_refused_if_all_tasks_need_mpi(up: Any, missing: str) -> None:
    done, started = up(TOGETHER)
    assert isinstance(done.exception, NotFound)
    assert missing in str(done.exception)
    assert not started


def test_up_names_only_queues_whose_jobs_the_pool_runs(up: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """MPI is installed, and only the pool finds that it does not work."""
    monkeypatch.setattr(PoolPlan, "check_mpi", lambda plan: None)
    done, (pool,) = up(TOGETHER.replace("together", "most").replace("study", "wide") + TOGETHER + ALONE)
    assert (done.exception, pool.queue) == (None, ())
    assert "a pool runs the jobs of study. Try" in done.stderr
    assert "penstock job submit study '{}' --task alone --wait" in done.stderr
    assert "wide" not in done.stderr


def test_up_for_commands_says_nothing_of_the_demo(
    missing: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    names = []

    def run(
        _source: Any, _settings: Any, pools: tuple[Pool, ...], ready: Callable[..., None], name: str, *_: Any
    ) -> None:
        names.append(name)
        ready("tcp://127.0.0.1:7471", pools[0].queue)

    monkeypatch.setattr(daemon, "_supervise_with_pools", run)
    done = CliRunner().invoke(cli, ["up", "--no-web", "--data", str(tmp_path / "data"), "--allow-commands"])
    assert (done.exception, names) == (None, ["commands"])
    assert "    penstock job run --wait --endpoint tcp://127.0.0.1:7471 -- hostname\n" in done.stderr
    assert not re.search("forecast|backtest|mpi", done.stderr, re.IGNORECASE)


def test_each_key_of_a_pool_in_the_configuration_reaches_its_command() -> None:
    values: dict[str, Any] = {
        "queue": ("a=3",), "tasks": ("m",), "allow": ("m",), "allow_commands": True, "ranks": 3, "memory_bytes": 2**30,
        "gpus": 1, "jobs_per_process": 7, "launcher": "mpiexec", "hosts": "n1", "mpi": "none",
    }  # fmt: skip
    assert values.keys() == {field.name for field in dataclasses.fields(Pool)}
    plain = _build_start_arguments(Pool(), "", [])
    for name, value in values.items():
        words = _build_start_arguments(Pool(**{name: value}), "m" if name == "tasks" else "", [])
        assert words != plain, name
        start.make_context("start", words[2:])  # it knows all of them


def test_a_pool_that_was_stopped_starts_again_without_a_longer_pause(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "penstock")
    pool = _PoolProcess("study", [])
    pauses = []
    for command, lived_s in (("false", 1), ("false", 1), ("true", 9), ("true", 9), ("true", 1), ("true", 1)):
        pool.process = subprocess.Popen([command])
        pool.process.wait()
        pool.restart_if_ended(now_s=lived_s)
        assert pool.process is None
        pauses.append(pool.restart_at_s - lived_s)
    assert pauses == [0.5, 1.0, 0.5, 0.5, 1.0, 2.0], "one that ends by itself at once would do so again"
    assert caplog.text.count("was stopped") == 4
    assert caplog.text.count("2 times in a row") == 1
