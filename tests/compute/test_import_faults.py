"""What a user is told whose module of tasks cannot be used."""

import logging
import sys
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.calls.functions import AllowedModules
from penstock.compute.loading import import_watch
from penstock.compute.loading.task_module import load_tasks
from penstock.compute.protocol.job_errors import pack_exception
from penstock.protocol.values import unpack

TASK = "from penstock import task\n\n@task(queue={queue!r})\ndef square(n: int) -> int:\n    return n * n\n"


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    return tmp_path


@pytest.mark.slow
@pytest.mark.parametrize("name", ["queue", "code", "test", "time"])  # the last one has no file
def test_a_file_with_the_name_of_a_module_of_python_is_to_be_renamed(here: Path, name: str) -> None:
    (here / f"{name}.py").write_text(TASK.format(queue="squares"))
    with pytest.raises(InvalidArgument, match=rf"`{name}` is Python's own module .*, not your ./{name}.py.*rename"):
        load_tasks(name)


def test_so_is_a_package_and_a_module_with_plain_functions(here: Path) -> None:
    (here / "test").mkdir()
    (here / "test" / "__init__.py").touch()
    (here / "test" / "jobs.py").write_text(TASK.format(queue="squares"))
    with pytest.raises(InvalidArgument, match=r"`test` is Python's own module .*, not your ./test/jobs.py"):
        load_tasks("test.jobs")
    (here / "queue.py").write_text("def square(n):\n    return n * n\n")
    with pytest.raises(InvalidArgument, match=r"`queue` is Python's own module"):
        AllowedModules(["queue"]).find("queue:square")


def test_a_file_that_python_has_loaded_is_not_to_be_renamed(here: Path) -> None:
    (here / "no_tasks_in_here.py").touch()
    (here / "no_tasks_in_folder").mkdir()
    (here / "no_tasks_in_folder" / "below.py").touch()
    for name in ("no_tasks_in_here", "no_tasks_in_folder.below"):
        with pytest.raises(InvalidArgument, match=f"{name} has no tasks"):
            load_tasks(name)


def test_a_mistake_in_the_decorator_is_named_with_its_line(here: Path) -> None:
    (here / "spaced_queue.py").write_text(TASK.format(queue="my squares"))
    with pytest.raises(InvalidArgument) as refusal:
        load_tasks("spaced_queue")
    assert refusal.value.message == f"task 'square' has queue='my squares' ({here}/spaced_queue.py, line 3)"
    assert refusal.value.hint.endswith('such as queue="my_squares"')


def test_who_lacks_a_library_learns_which_python_the_pool_has(here: Path) -> None:
    (here / "lacks_a_library.py").write_text("import nowhere_to_be_seen\n")
    with pytest.raises(InvalidArgument, match="No module named 'nowhere_to_be_seen'") as refusal:
        load_tasks("lacks_a_library")
    assert sys.executable in refusal.value.hint
    with pytest.raises(InvalidArgument, match="No module named 'nowhere_to_be_seen'") as refusal:
        AllowedModules(["lacks_a_library"]).find("lacks_a_library:f")
    assert sys.executable in refusal.value.hint
    packed = unpack(pack_exception(ModuleNotFoundError("No module named 'pandas'"), 0))
    assert packed["message"].startswith("No module named 'pandas'; ")
    assert sys.executable in packed["message"]


@pytest.fixture
def module_that_waits(here: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], Any]], str]:
    """module_that_waits(wait): the name of a module that calls this function in its line 8."""

    def make(wait: Callable[[], Any]) -> str:
        helper = ModuleType("what_the_module_waits_for")
        vars(helper)["wait"] = wait
        monkeypatch.setitem(sys.modules, helper.__name__, helper)
        monkeypatch.delitem(sys.modules, "module_that_waits", raising=False)
        code = TASK.format(queue="squares") + "\nfrom what_the_module_waits_for import wait\nwait()\n"
        (here / "module_that_waits.py").write_text(code)
        return "module_that_waits"

    return make


def test_an_import_that_waits_for_a_job_says_where(
    module_that_waits: Callable[[Callable[[], Any]], str], monkeypatch: pytest.MonkeyPatch, here: Path
) -> None:
    """It hangs until it has said so."""
    job: Future[int] = Future()
    said: list[str] = []

    class EndOfTheJob(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            said.append(record.getMessage())
            job.set_result(9)

    monkeypatch.setattr(import_watch, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr("penstock.client.connection.base_connection.has_connections", lambda: True)
    handler = EndOfTheJob()
    import_watch.log.addHandler(handler)
    try:
        assert [*load_tasks(module_that_waits(job.result))] == ["square"]
    finally:
        import_watch.log.removeHandler(handler)
    (line,) = said
    assert line.startswith(f"{here}/module_that_waits.py, line 8 waits for Penstock")
    assert 'put this line under `if __name__ == "__main__":`' in line


def test_an_import_that_takes_long_for_another_reason_is_left_alone(
    module_that_waits: Callable[[Callable[[], Any]], str],
) -> None:
    places: list[Any] = []

    def load_data() -> None:
        places.append(import_watch._find_waiting_line(sys._getframe(), load_tasks.__code__))

    load_tasks(module_that_waits(load_data))
    assert places == [None]
