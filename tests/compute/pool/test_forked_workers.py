"""A forked worker behaves like a new interpreter, which is the control here."""

import json
import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from kit.desk import desk, shared_daemon  # noqa: F401

import penstock
from penstock.cli.local.node_folder import has_daemon

pytestmark = pytest.mark.slow
# ruff: noqa: F811

SCRIPT = str(Path(sys.executable).with_name("penstock"))
FORKED = ["penstock", "worker"]
TASKS = """
    import ctypes, gc, os, random, resource, signal, sys, tempfile, time, traceback
    import click, penstock, psutil

    DRAWN = random.random()

    @penstock.task(queue=QUEUE, name="look")
    def look():
        own, libc = psutil.Process(), ctypes.CDLL(None)
        libc.printf(b"from C ")
        return {
            "command": own.cmdline()[:2], "drawn": DRAWN, "hash": hash("text"), "debug": __debug__,
            "same": {
                "name": own.name(), "argv": sys.argv, "path": sys.path, "main": sys.modules["__main__"].__spec__.name,
                "environment": {**os.environ}, "directories": [os.getcwd(), tempfile.gettempdir()],
                "gc": [gc.isenabled(), gc.get_threshold(), len(gc.callbacks)], "depth": sys.getrecursionlimit(),
                "streams": [[repr(it), it.errors, it.seekable()] for it in (sys.stdin, sys.__stdout__, sys.__stderr__)],
                "unwritten": getattr(libc, "__fpending")(ctypes.c_void_p.in_dll(libc, "stdout")),
                "files": [own.num_fds(), resource.getrlimit(resource.RLIMIT_NOFILE)], "stdin": sys.stdin.read(),
                "signals": [type(signal.getsignal(it)).__name__ for it in signal.Signals],
                "is_leader": os.getsid(0) == own.pid, "click": repr(click.get_current_context(silent=True)),
            },
        }

    @penstock.task(queue=QUEUE, name="meet", time_limit=60)
    def meet():
        os.makedirs(f"met/{os.getpid()}")
        while len(os.listdir("met")) < 2:
            time.sleep(0.01)
        return look()
"""


def look(client, desk):
    return client.submit(desk.queue, {}, task="look").result(60)


def compare_with_replacement(client, desk):
    first, second = look(client, desk), look(client, desk)
    assert (first["command"], second["command"]) == (FORKED, [sys.executable, "-m"])
    assert first["same"] == second["same"]


@pytest.mark.long
def test_the_first_worker_of_a_pool_equals_its_replacement(desk):
    desk.write("probe.py", TASKS)
    desk.pool("--tasks=probe", "--jobs-per-process=1", program=(sys.executable, SCRIPT))
    compare_with_replacement(desk.client, desk)


@pytest.mark.long
def test_up_forks_processes_that_can_be_told_apart(desk):
    desk.write("probe.py", TASKS)
    words = ["--json", "up", "--no-web", "--ranks=1", "--jobs-per-process=1", "--tasks=probe"]
    command = [sys.executable, SCRIPT, *words, "--listen=tcp://127.0.0.1:*"]
    with subprocess.Popen(command, cwd=desk.directory, env=desk.environment, stdout=subprocess.PIPE) as up:
        try:
            with penstock.connect(json.loads(up.stdout.readline())["endpoint"]) as client:
                family = psutil.Process(up.pid).children(recursive=True)
                assert sorted(each.cmdline()[1] for each in family) == ["pool", "serve", "worker"]
                assert has_daemon(desk.directory / "penstock-data")
                compare_with_replacement(client, desk)
        finally:
            up.terminate()
    assert up.returncode == 0
    assert not any(each.is_running() for each in family)


@pytest.mark.long
def test_forked_workers_draw_different_random_numbers(desk):
    desk.write("probe.py", TASKS)
    desk.pool("--tasks=probe", "--ranks=2")
    first, second = desk.client.submit_many(desk.queue, [{}, {}], task="meet").results(timeout=90)
    assert first["command"] == second["command"] == FORKED
    assert first["drawn"] != second["drawn"]


def test_a_variable_that_the_tasks_module_sets_applies_from_the_start_of_a_worker(desk):
    desk.write("probe.py", TASKS + "\n    os.environ['PYTHONHASHSEED'] = '7'")
    desk.pool("--tasks=probe")
    control = desk.run(sys.executable, "-c", "print(hash('text'))", PYTHONHASHSEED="7")
    assert look(desk.client, desk)["hash"] == int(control.stdout)
    assert len(psutil.Process(desk.pools[0].pid).children()) == 1


@pytest.mark.long
@pytest.mark.parametrize("words", [("-O", "-m", "penstock"), ("-c", "from penstock.cli.main import main; main()")])
def test_a_pool_with_options_of_python_or_inside_a_program_does_not_fork(desk, words):
    desk.write("probe.py", TASKS)
    desk.pool("--tasks=probe", program=(sys.executable, *words))
    found = look(desk.client, desk)
    assert (found["command"], found["debug"]) == ([sys.executable, "-m"], True)


@pytest.mark.long
def test_a_module_of_the_project_is_not_hidden_by_one_that_only_the_pool_has_imported(desk):
    desk.write("gettext.py", "KEY = 5")
    desk.write("probe.py", "import gettext, penstock\n@penstock.task(queue=QUEUE)\ndef look(): return gettext.KEY")
    desk.pool("--tasks=probe", f"--parent-pid={os.getpid()}")  # As under `up`, the directory is searched first.
    assert look(desk.client, desk) == 5


@pytest.mark.long
@pytest.mark.parametrize("descriptor", [1, 2])
def test_a_local_executor_works_in_a_program_with_a_closed_stream(desk, descriptor):
    script = desk.write(
        "closed.py", "import penstock\nassert penstock.Executor.local().submit(abs, -7).result(60) == 7"
    )
    desk.run("sh", "-c", f'"$@" {descriptor}>&-', "sh", sys.executable, script)
