"""What a developer does on a Mac, in the simulation of `macos/sitecustomize.py`."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import psutil
import pytest
from kit.waiting import wait_for_log, wait_until

import penstock

pytestmark = pytest.mark.slow

TASKS = """
import os, time
from penstock import task

@task(queue="squares")
def square(x: float) -> float:
    return x * x

@task(queue="crashes", max_failures=1)
def crash() -> None:
    os._exit(3)

@task(queue="sleeps", max_failures=1, time_limit="1s")
def sleep() -> None:
    time.sleep(60)
"""
COLLECTIVE = """
from penstock import task

@task(queue="sums", ranks=2)
def total(comm) -> int:
    return comm.allreduce(comm.Get_rank() + 1)
"""
PROGRAM = """
import math, os, sys
import penstock, penstock.testing
from squares import square

with penstock.testing.Broker() as broker:
    job = square.submit(broker.connect(), x=5)
    broker.run_tasks("squares", square)
    print(job.result())
with penstock.Executor.local() as executor:
    print(list(executor.map(math.sqrt, [1, 4, 9])), flush=True)
    if sys.argv[1:]:
        os.kill(os.getpid(), 9)
"""


class Mac:
    def __init__(self, home, sockets):
        self.home = home
        (home / "processes").symlink_to("/proc")
        (home / "squares.py").write_text(TASKS)
        (home / "sums.py").write_text(COLLECTIVE)
        (home / "program.py").write_text(PROGRAM)
        self.endpoint = f"ipc://{sockets}/socket"
        self.environment = os.environ | {
            "MACOS_HOME": str(home), "PYTHONPATH": str(Path(__file__).with_name("macos")), "XDG_RUNTIME_DIR": str(home),
            "PENSTOCK_ENDPOINT": self.endpoint,
        }  # fmt: skip

    def python(self, words, code=0):
        ended = subprocess.run(
            [sys.executable, *shlex.split(words)],
            cwd=self.home, env=self.environment, capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended.stderr + ended.stdout if code else ended.stdout

    def run(self, words, code=0):
        return self.python(f"-m penstock {words}", code)

    @contextmanager
    def started(self, words):
        log = self.home / f"{words.split()[0]}.log"
        command = [sys.executable, "-m", "penstock", *shlex.split(words)]
        with log.open("w") as file:
            process = subprocess.Popen(command, cwd=self.home, env=self.environment, stdout=file, stderr=file)
        try:
            yield process
        finally:
            process.kill()
            process.wait()
            sys.stdout.write(log.read_text())

    def processes(self):
        found = []
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if process.environ().get("MACOS_HOME") == str(self.home):
                    found.append(process)
        return found

    def wait_until_empty(self):
        wait_until(lambda: not self.processes(), "the end of all processes")


@pytest.fixture
def mac(tmp_path, tmp_path_factory):
    mac = Mac(tmp_path, tmp_path_factory.mktemp("s"))
    yield mac
    for process in mac.processes():
        with suppress(psutil.Error):
            process.kill()


def test_the_tour_a_crash_a_time_limit_commands_and_a_killed_pool(mac):
    up = f"up --tasks squares --ranks 2 --allow-commands --data data --listen {mac.endpoint}"
    with mac.started(up) as supervisor:
        assert mac.run("""--timeout 25s job submit squares '{"x": 3}' --wait""") == "9\n"
        mac.run("""job submit squares '{"x": "{index}"}' --array 1-1000""")
        assert sum(map(float, mac.run("job drain squares").split()[-1000:])) == 333_833_500
        assert "data.journal" in (mac.home / "flushes").read_text()
        assert "exited with status 3" in mac.run("job submit crashes {} --wait", 1)
        late = mac.run("job submit sleeps {} --wait", 1)
        assert "time limit" in late
        with penstock.connect(mac.endpoint) as client, pytest.raises(penstock.JobFailed) as caught:
            client.job("sleeps/0").result()
        assert "squares.py" in caught.value.traceback  # It has the stack at the time limit.
        assert "already" in mac.run(up, 1)

        # The first child stays in the command's process group, and the second leaves it with the pipes open.
        script = "sleep 600 & setsid sh -c 'touch left; exec sleep 601' & until [ -e left ]; do :; done; printf done"
        assert mac.run(f"job run --wait -- sh -c {shlex.quote(script)}").strip() == "done"
        wait_until(lambda: [each.cmdline() for each in sleepers(mac)] == [["sleep", "601"]], "the end of the group")
        sleepers(mac)[0].kill()

        mac.run("job run -- sleep 602")
        wait_until(lambda: [each for each in sleepers(mac) if "602" in each.cmdline()], "the command")
        (state,) = map(json.loads, mac.run("--json pool status").splitlines())
        family = psutil.Process(state["pid"]).children(recursive=True)
        os.kill(state["pid"], signal.SIGKILL)
        wait_until(lambda: not set(family) & set(mac.processes()), "the end of the pool's processes")
        assert mac.run("""job submit squares '{"x": 4}' --wait""") == "16\n"

        wait_for_log(mac.home / "up.log", "?key=")
        address = re.findall(r"http://127\S+", (mac.home / "up.log").read_text())[0]
        with build_opener(HTTPCookieProcessor(), ProxyHandler({})).open(address, timeout=30) as page:
            assert b"squares" in page.read()
        supervisor.kill()
        mac.wait_until_empty()


def sleepers(mac):
    return [each for each in mac.processes() if each.name() == "sleep"]


@pytest.mark.long
def test_an_mpi_pool_ends_with_up(mac):
    with mac.started(f"up --tasks sums --ranks 2 --data data --listen {mac.endpoint}"):
        assert mac.run("--timeout 25s job submit sums {} --wait") == "3\n"
    mac.wait_until_empty()


@pytest.mark.long
@pytest.mark.parametrize("code", [0, -signal.SIGKILL])
def test_the_test_broker_and_a_local_executor(mac, code):
    assert mac.python("program.py" + " kill" * bool(code), code).endswith("25\n[1.0, 2.0, 3.0]\n")
    mac.wait_until_empty()


@pytest.mark.long
def test_what_is_unsafe_is_refused_in_one_sentence(mac):
    mac.run("init cluster --nodes 127.0.0.1,127.0.0.2,127.0.0.3")
    refusals = {
        "serve --config cluster/node-1/daemon.toml": "a replicated broker",
        "serve --data data --listen tcp://0.0.0.0:7470": "listening beyond loopback",
        "pool start --tasks sums --ranks 2 --hosts 127.0.0.2,127.0.0.3": "a pool on several hosts",
        "init unit --systemd": "--systemd",
        "bench": "`penstock bench`",
        "demo failover": "`penstock demo failover`",
    }
    for words, what in refusals.items():
        assert mac.run(words, 2).startswith(f"error: {what} needs Linux\nhint: on macOS")
    assert not (mac.home / "data").exists()
