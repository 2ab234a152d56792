"""The tasks of a module: which modules are refused, and which task a job gets."""

import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.loading.task_module import default_task, load_tasks, tasks_by_queue
from penstock.compute.tasks.task import Task


@pytest.fixture
def module() -> Any:
    """module(name=value, ...): the name of a new module that holds these."""
    made: list[str] = []

    def make(**members: Any) -> str:
        name = f"penstock_test_tasks_{id(members)}"
        created = ModuleType(name)
        vars(created).update(members)
        sys.modules[name] = created
        made.append(name)
        return name

    yield make
    for name in made:
        del sys.modules[name]


def test_a_module_without_tasks_is_refused(module: Callable[..., str]) -> None:
    with pytest.raises(InvalidArgument, match="has no tasks"):
        load_tasks(module(x=1))


def test_a_module_that_cannot_be_imported_is_refused_with_the_cause() -> None:
    with pytest.raises(InvalidArgument, match="No module named 'penstock_nowhere'"):
        load_tasks("penstock_nowhere")


def test_two_tasks_of_one_queue_need_no_names_but_then_neither_is_the_default(module: Callable[..., str]) -> None:
    def one() -> None: ...
    def two() -> None: ...

    tasks = load_tasks(module(one=Task(one, queue="q"), two=Task(two, queue="q")))
    assert (set(tasks), default_task(tasks)) == ({"one", "two"}, None)


def test_two_tasks_of_one_queue_pass_if_one_has_a_name(module: Callable[..., str]) -> None:
    def one() -> None: ...
    def two() -> None: ...

    name = module(
        one=Task(one, queue="q"), two=Task(two, queue="q", name="second"), also=Task(one, queue="other", name="x")
    )
    assert set(load_tasks(name)) == {"one", "second", "x"}
    assert {queue: set(tasks) for queue, tasks in tasks_by_queue(name).items()} == {
        "q": {"one", "second"},
        "other": {"x"},
    }
    assert tasks_by_queue(name, ["other"]).keys() == {"other"}


def test_two_tasks_of_one_name_are_refused(module: Callable[..., str]) -> None:
    def one() -> None: ...

    with pytest.raises(InvalidArgument, match="two tasks called 'one'"):
        load_tasks(module(a=Task(one, queue="q"), b=Task(one, queue="p")))


def test_a_queue_without_task_is_refused_and_the_others_are_named(module: Callable[..., str]) -> None:
    with pytest.raises(InvalidArgument, match=r"no task for queue 'x'.*'forecast'"):
        tasks_by_queue(module(forecast=Task(print, queue="forecast")), ["x"])


def test_an_import_that_fails_says_where(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "needs_a_card.py").write_text("import os\nraise RuntimeError('no card')\n")
    monkeypatch.syspath_prepend(str(tmp_path))
    with pytest.raises(InvalidArgument, match=r"RuntimeError: no card \(.*needs_a_card.py, line 2\)"):
        load_tasks("needs_a_card")
    with pytest.raises(InvalidArgument, match="No module named 'nowhere_to_be_seen'") as refusal:
        load_tasks("nowhere_to_be_seen")
    assert "line" not in refusal.value.message
    with pytest.raises(InvalidArgument, match="give the name of the module: needs_a_card"):
        load_tasks("needs_a_card.py")


@pytest.mark.parametrize(
    ("path", "name"), [("./study.py", "study"), ("nights/study.py", "nights.study"), ("/home/ana/study.py", "study")]
)
def test_a_path_is_answered_with_the_name_of_its_module(path: str, name: str) -> None:
    with pytest.raises(InvalidArgument) as refusal:
        load_tasks(path)
    assert refusal.value.hint == f"give the name of the module: {name}"


def test_jobs_without_a_task_name_go_to_the_nameless_task() -> None:
    named, nameless = Task(print, queue="q", name="a"), Task(len, queue="q")
    assert default_task({"a": named, "len": nameless}) == "len"
    assert default_task({"a": named}) == "a"
    assert default_task({"a": named, "b": named}) is None
