"""A pool serves several modules and whole packages, and follows them through a reload."""

import importlib
import subprocess
import sys

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.processes import PENSTOCK
from penstock.compute.loading.task_module import default_task, load_handlers, load_tasks, skipped, tasks_by_queue
from penstock.compute.loading.task_packages import may_define_tasks
from penstock.compute.tasks.known import remembering_tasks

BROKEN = "\nimport missing_library"


def source(name, queue="'q'", result="__name__"):
    return f"import penstock\n@penstock.task(queue={queue}, max_failures=1)\ndef {name}(): return {result}\n"


@pytest.fixture
def package(tmp_path, monkeypatch):
    def write(files):
        for name, text in files.items():
            path = tmp_path / "bazaar" / f"{name}.py"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        monkeypatch.syspath_prepend(tmp_path)

    with remembering_tasks():
        yield write
    skipped.clear()
    for name in [name for name in sys.modules if name.startswith("bazaar")]:
        del sys.modules[name]


@pytest.mark.parametrize("init", [{}, {"__init__": ""}, {"__init__": "from .mail import send"}])
def test_a_package_has_the_tasks_of_its_modules_and_runs_no_script_or_test(package, init):
    package(init | {"mail": source("send"), "deep/images": source("shrink"), "script": BROKEN})
    package(dict.fromkeys(["__main__", "conftest", "test_mail", "tests/helper"], source("other") + BROKEN))
    tasks = load_tasks("bazaar")
    assert tasks.keys() == {"send", "shrink"}
    assert not skipped
    assert tasks == load_tasks("bazaar.mail,bazaar.deep.images") == load_tasks("bazaar,bazaar.mail")


@pytest.mark.parametrize("end", [BROKEN, "raise SystemExit", "def ("])
def test_a_broken_submodule_is_named(package, end):
    package({"mail": source("send"), "images": source("shrink") + end})
    with pytest.raises(penstock.InvalidArgument, match=r"'bazaar\.images' cannot be imported"):
        load_tasks("bazaar")


def test_a_package_with_tasks_of_its_own_works_whatever_its_submodules_contain(package):
    package({"__init__": source("send"), "old": source("send"), "gpu": source("fit") + BROKEN, "new": source("new")})
    package({"mpi": "import penstock\n@penstock.task(ranks=2)\ndef solve(comm): pass"})
    tasks = load_tasks("bazaar")
    assert {name: task() for name, task in tasks.items()} == {"send": "bazaar", "new": "bazaar.new"}
    assert default_task(tasks) == "send"
    assert skipped.keys() == {"bazaar.old", "bazaar.gpu", "bazaar.mpi"}
    assert "solve" in load_tasks("bazaar,bazaar.mpi")


@pytest.mark.parametrize("modules", ["bazaar", "bazaar.a,bazaar.b,bazaar.c"])
def test_two_tasks_of_one_name_are_refused_if_the_pool_serves_both(package, modules):
    package({"a": source("delete"), "b": source("delete", "'other'"), "c": source("delete")})
    for queues in ((), ["q"]):
        with pytest.raises(penstock.InvalidArgument, match=r"two tasks called 'delete', in bazaar\.a and in bazaar\."):
            tasks_by_queue(modules, queues)
    assert tasks_by_queue(modules, ["other"])["other"]["delete"]() == "bazaar.b"


@pytest.mark.long
@pytest.mark.slow
def test_commands_take_several_modules_and_a_later_file_does_not_reach_the_workers(desk):
    desk.write("mail.py", source("send", "QUEUE"))
    desk.write("shop/images.py", source("shrink", "QUEUE"))
    both = ("--tasks=mail", "--tasks=shop")
    desk.pool(*both, "--jobs-per-process=1")
    assert "mail" in desk.penstock("job", "submit", desk.queue, "{}", "--task=send", "--wait", *both).stdout
    for words in (both, ()):
        done = desk.penstock("job", "debug", f"{desk.queue}/0", *words)
        assert "mail" in done.stdout
        assert "differs" not in done.stderr
    desk.write("shop/later.py", source("later") + BROKEN)
    desk.write("shop/images.py", BROKEN)
    assert [desk.client.submit(desk.queue, {}, task="shrink").result(60) for _ in range(2)] == ["shop.images"] * 2


@pytest.mark.long
@pytest.mark.slow
def test_up_reloads_with_the_queues_that_edits_add_and_remove(desk):
    desk.write("shop/__init__.py", source("first", "'first'"))
    del desk.environment["PENSTOCK_ENDPOINT"], desk.environment["PENSTOCK_STATE_DIR"]
    log = desk.directory / "up.log"
    words = ["up", "--data=data", "--listen=tcp://127.0.0.1:*", "--tasks=shop", "--reload", "--ranks=1", "--no-web"]
    with log.open("wb") as file:
        desk.pools.append(subprocess.Popen([*PENSTOCK, *words], cwd=desk.directory, env=desk.environment, stderr=file))
    wait_for_log(log, "Ctrl-C stops both")
    desk.write("shop/deep/new.py", source("second", "'second'") + BROKEN)
    assert "missing_library" in wait_for_log(log, "the old code goes on running")
    with penstock.connect((desk.directory / "data/endpoint").read_text().split()[0]) as client:
        for file, queue, module in (("deep/new", "second", "shop.deep.new"), ("__init__", "third", "shop")):
            desk.write("draft", source(queue, repr(queue))).replace(desk.directory / f"shop/{file}.py")
            wait_until(lambda queue=queue: any(queue in pool.queues for pool in client.pools()), "the new queue")
            assert client.submit(queue, {}).result(60) == module
    assert log.read_text().count("the code has changed") == 2


@pytest.mark.slow
def test_a_filter_finds_the_unnamed_jobs_of_the_default_among_several_tasks(desk):
    desk.write("two.py", source("usual", "QUEUE") + source("special", "QUEUE, name='special'"))
    desk.pool("--tasks=two", "--no-mpi")
    job = desk.client.submit(desk.queue, {})
    assert job.result(60) == "two"
    wait_until(lambda: desk.client.jobs(desk.queue, task="usual").id == job.id, "the pool to report its default task")
    assert not desk.client.jobs(desk.queue, task="special")


@pytest.mark.parametrize(
    "wrapper", ["cache(hidden)", "cache(cache(hidden))", "(lambda inner: lambda: inner())(hidden)"]
)
def test_a_task_under_another_decorator_is_refused(package, wrapper):
    package({"__init__": source("shown") + source("hidden") + f"from functools import cache\nhidden = {wrapper}\n"})
    with pytest.raises(penstock.InvalidArgument, match="skip the decorator above the task hidden in bazaar"):
        load_tasks("bazaar")


def test_a_wrapper_beside_its_task_is_accepted(package):
    package({"__init__": source("shown") + "import functools\ncached = functools.cache(shown)\n"})
    assert [*load_tasks("bazaar")] == ["shown"]


OTHER_SERVICE = """
import penstock
class Order: ...
def subscribe(source, function): penstock.handler(source)(function)
@penstock.handler("foreign")
def bill(order): ...
"""
SERVICE = """
import penstock
from .other import Order, bill as _bill, subscribe
reused = penstock.handler("reused")(_bill)
del _bill

@penstock.handler(["first", "second"])
@penstock.handler("third", group="audit")
def record(event): ...

for name in "created", "updated":
    subscribe(name, lambda event: None)
"""


def test_a_module_has_the_handlers_that_it_makes_and_not_those_of_its_imports(package):
    package({"__init__": "", "other": OTHER_SERVICE, "service": SERVICE})
    for _ in range(2):
        sources = [handler.source for handler in load_handlers("bazaar.service")]
        assert sources == ["reused", "first", "second", "third", "created", "updated"]
        importlib.reload(sys.modules["bazaar.service"])


def test_only_decorators_that_lead_to_a_task_cause_an_import(package):
    tools = "from penstock import task as t\nalias = t(queue='q')\ndef job(f): return alias(f)\ndef timed(f): return f"
    package({"__init__": "from .tools import *", "tools": tools})
    served = {
        "own": "from .tools import job\n@job",
        "aliased": "import bazaar.tools\n@bazaar.tools.alias",
        "exported": "from . import job as j\n@j",
    }
    scripts = {
        "standard": "import functools\n@functools.cache",
        "installed": "from celery import shared_task as task\n@task()",
        "unrelated": "from . import timed\n@timed",
        "submits": "from .made import made\njob = made.enqueue()",
    }
    package(
        {name: f"{text}\ndef {name}(): pass" + BROKEN * (name in scripts) for name, text in (served | scripts).items()}
    )
    package({"made": "from . import tools\ndef made(): pass\nmade = tools.job(made)"})
    assert load_tasks("bazaar").keys() == {*served, "made"}


@pytest.mark.long
@pytest.mark.slow
def test_a_schedule_for_a_queue_with_several_tasks_asks_for_one(desk):
    desk.write("two.py", source("one", "QUEUE") + source("other", "QUEUE"))
    desk.pool("--tasks=two", "--no-mpi")
    add = ("schedule", "add", desk.queue, "--queue", desk.queue, "--every=1d", "--replace")
    assert "several tasks (one, other)" in desk.penstock(*add).stderr
    assert "several tasks" not in desk.penstock(*add, "--task=one").stderr


def test_a_submodule_that_has_only_hooks_is_imported(package, monkeypatch):
    monkeypatch.setattr("penstock.compute.tasks.hooks.registered", hooks := [])
    package(
        {"__init__": "", "mail": source("send"), "hooks": "import penstock\n@penstock.around_job\ndef f(job): yield"}
    )
    assert [*load_tasks("bazaar")] == ["send"]
    assert [hook.function.__module__ for hook in hooks] == ["bazaar.hooks"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("if __name__ == '__main__':\n    penstock.task(print)", False),
        ("if __name__ == '__main__':\n    pass\nelse:\n    penstock.task(print)", True),
        ("job = penstock.task(print)", True),
        ("alias: object = penstock.task\n@alias\ndef job(): pass", True),
    ],
)
def test_only_what_an_import_runs_can_define_a_task(package, tmp_path, text, expected):
    package({"jobs": f"import penstock\n{text}\n"})
    assert may_define_tasks("bazaar.jobs", str(tmp_path / "bazaar/jobs.py"), "bazaar") == expected
