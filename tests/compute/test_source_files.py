"""A pool says that it runs old code: it imports the tasks once."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from penstock.compute.loading.pool_code import PoolCode
from penstock.compute.pool.source_files import SourceFiles

TASKS = """
import {model}
from penstock import task

@task(queue="work")
def run() -> int:
    return {model}.VERSION
"""


def change(path: Path, text: str) -> None:
    """Write the file, and give it another time also where two writes are in the same tick of the clock."""
    path.write_text(text)
    written_ns = path.stat().st_mtime_ns
    os.utime(path, ns=(written_ns, written_ns + 1_000_000_000))


def test_a_changed_module_is_named_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("watched_module", "beside_it"):
        (tmp_path / f"{name}.py").write_text("import re\nVERSION = 1\n")
    (tmp_path / "imported").mkdir()
    code = PoolCode.read("watched_module", ())
    assert ([*code.modules], [*code.beside]) == (["watched_module"], ["beside_it"])
    files = SourceFiles(code, tmp_path / "imported")
    change(tmp_path / "watched_module.py", "import re\nVERSION = 1\n")
    change(tmp_path / "beside_it.py", "VERSION = 2\n")
    assert files.take_changed() == []
    (tmp_path / "watched_module.py").unlink()  # as some editors do before they write
    assert files.take_changed() == []
    change(tmp_path / "watched_module.py", "VERSION = 2\n")
    assert files.take_changed() == ["watched_module.py"]
    (tmp_path / "imported" / "beside_it").touch()
    assert files.take_changed() == ["beside_it.py"]
    assert files.take_changed() == []


@pytest.mark.mpi
@pytest.mark.slow
def test_a_pool_warns_that_jobs_go_on_with_the_old_code(
    start: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "model_of_pool.py").write_text("VERSION = 1\n")
    (tmp_path / "tasks_of_pool.py").write_text(TASKS.format(model="model_of_pool"))
    run = start([("run", {})], tasks="tasks_of_pool", ranks=1)
    run.until(lambda: run.outcomes, "the job to end")
    change(tmp_path / "model_of_pool.py", "VERSION = 2\n")
    run.until(lambda: "jobs still run the old code: run `penstock pool restart`" in caplog.text, "the warning")
    run.stop()
    assert "model_of_pool.py changed" in caplog.text
    assert run.outcomes == {0: ("done", 1)}
