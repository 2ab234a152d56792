"""A real Windows Python, under Wine, as the client of a broker and a pool on Linux. `make test-windows` runs this file.

It needs the programs `wine` and `micromamba`, and keeps about 1.5 GB in the virtual environment for the next run.
"""

import csv
import fcntl
import json
import os
import shlex
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from kit.project import ROOT, SHIPPED
from kit.waiting import wait_until

import penstock
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not (shutil.which("wine") and shutil.which("micromamba")), reason="needs wine and micromamba"),
]

KEPT = Path(sys.prefix, "windows")
VERSION = "{}.{}".format(*sys.version_info)  # A pool runs pickled functions only with the same version.
TASKS = """
from penstock import task

@task(queue="squares")
def square(x: float) -> float:
    return x * x
"""
CLIENT = """
import asyncio, socket, sys
import penstock
from squares import square

assert sys.platform == "win32"
with penstock.connect() as client:
    print(square.submit(client, x=3).result())
    client.create_queue("events")
    with client.producer("events") as producer:
        for number in range(10_000):
            producer.send(b"%d" % number)
    total = 0
    with client.consumer("events") as consumer:
        for _ in range(10_000):
            message = consumer.receive(20)
            total += int(message.body)
            message.ack()
    print(total)

async def main():
    async with penstock.connect_async() as client:
        print(await (await client.submit("squares", {"x": 5})).result())

with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
    runner.run(main())

port = int(sys.argv[1].rpartition(":")[2])
socket.getaddrinfo = lambda *_, **__: [(socket.AF_INET, 1, 6, "", (host, port)) for host in ("127.0.0.9", "127.0.0.1")]
with penstock.connect(f"tcp://two-addresses:{port}") as client:
    print(client.describe("events").unfinished)
"""
EXECUTOR = """
import penstock
from model.rates import grow

def twice(x):
    return 2 * grow(x)

if __name__ == "__main__":
    with penstock.Executor(files=["inputs/*.txt"]) as executor:
        print(list(executor.map(twice, [1, 2])))
        print(executor.submit(lambda: open("inputs/a.txt").read().split()).result())
        try:
            executor.submit(grow, None).result()
        except TypeError as error:
            print("factor * x" in error.__cause__.traceback, "rates.py" in error.__cause__.traceback)
"""
TESTING = """
import penstock, penstock.testing
from squares import square

with penstock.testing.Broker(3) as broker:
    job = square.submit(broker.connect(), x=4)
    broker.crash_primary()
    print(broker.run_tasks("squares", square).done, job.result())
try:
    penstock.Executor.local()
except penstock.InvalidArgument as error:
    print(error.message)
"""


def quietly(*words, **options):
    subprocess.run(words, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, timeout=600, **options)


@pytest.fixture(scope="module")
def wine_lock():
    """Let parallel test processes take turns, because they share one installation and one Wine server."""
    with KEPT.with_suffix(".lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


@pytest.fixture(scope="module")
def wine(wine_lock):
    """Install Python and Penstock for Windows, and yield the environment variables for Wine."""
    environment = os.environ | {
        "WINEPREFIX": str(KEPT / "wine"), "WINEDEBUG": "-all", "WINEDLLOVERRIDES": "mscoree,mshtml=",
    }  # fmt: skip
    packages = KEPT / "python" / "Lib" / "site-packages"
    if not (KEPT / "ready").exists():
        shutil.rmtree(KEPT, ignore_errors=True)
        places = "--root-prefix", KEPT / "root", "--prefix", KEPT / "python"
        channel = "--override-channels", "--channel", "conda-forge"
        quietly("micromamba", "create", "--yes", *places, *channel, "--platform", "win-64", f"python={VERSION}")
        quietly("wine", "winecfg", "-v", "win10", env=environment, stderr=subprocess.DEVNULL)
        quietly("wineserver", "--wait", env=environment)
        (KEPT / "ready").touch()
    target = "--python-platform", "x86_64-pc-windows-msvc", "--python-version", VERSION, "--target", packages
    quietly(sys.executable, "-m", "uv", "pip", "install", "--quiet", *target, "-r", ROOT / "pyproject.toml")
    shutil.rmtree(packages / "penstock", ignore_errors=True)
    (packages / "penstock").mkdir()
    for name in SHIPPED:
        (packages / "penstock" / name).symlink_to(ROOT / name)
    # Wine's services start first, because they would otherwise inherit a test's pipe and keep it open.
    quietly("wineserver", "--persistent", env=environment, stderr=subprocess.DEVNULL)
    try:
        quietly("wineboot", env=environment, stderr=subprocess.DEVNULL)
        # Wine 8 lacks a function of the C library that NumPy calls, so use the library that comes with Python.
        yield environment | {
            "WINEDLLOVERRIDES": "mscoree,mshtml=;ucrtbase=n,b",
            "PYTHONPYCACHEPREFIX": f"Z:{KEPT}/compiled",
        }
    finally:
        quietly("wineserver", "--kill", env=environment)


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    directory = tmp_path_factory.mktemp("linux")
    (directory / "squares.py").write_text(TASKS)
    with PrivateDaemon() as daemon:
        words = ["--endpoint", daemon.endpoint, "pool", "start", "--tasks", "squares", "--ranks", "2", "--allow", "*"]
        with subprocess.Popen([sys.executable, "-m", "penstock", *words, "--allow-commands"], cwd=directory) as pool:
            try:
                with penstock.connect(daemon.endpoint) as client:
                    wait_until(lambda: any(each.name == "squares" for each in client.list_queues()), "the pool")
                yield daemon.endpoint
            finally:
                pool.terminate()


class Windows:
    def __init__(self, environment, directory):
        self.directory = directory
        self.environment = environment | {"XDG_CONFIG_HOME": f"Z:{directory}/config"}
        self.save("squares.py", TASKS)

    def save(self, name, text):
        (self.directory / name).parent.mkdir(exist_ok=True)
        (self.directory / name).write_text(text, newline="\r\n")

    def python(self, words, code=0, stdin=""):
        ended = subprocess.run(
            ["wine", KEPT / "python" / "python.exe", *shlex.split(words)],
            cwd=self.directory, env=self.environment, input=stdin, capture_output=True, text=True, timeout=200,
            check=False,
        )  # fmt: skip
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended.stderr if code else ended.stdout

    def run(self, words, code=0, stdin=""):
        return self.python(f"-m penstock {words}", code, stdin)


@pytest.fixture
def windows(wine, endpoint, tmp_path):
    return Windows(wine | {"PENSTOCK_ENDPOINT": endpoint}, tmp_path)


def test_jobs_messages_asyncio_and_a_name_with_two_addresses(windows, endpoint):
    windows.save("program.py", CLIENT)
    assert windows.python(f"program.py {endpoint}").split() == ["9", "49995000", "25", "0"]


def test_an_executor_sends_its_modules_and_files_to_a_linux_pool(windows):
    windows.save("program.py", EXECUTOR)
    windows.save("model/__init__.py", "")
    windows.save("model/constants.py", "factor = 10\n")
    windows.save("model/rates.py", "from .constants import factor\n\ndef grow(x):\n    return factor * x\n")
    windows.save("inputs/a.txt", "one\ntwo\n")
    assert windows.python("program.py").splitlines() == ["[20, 40]", "['one', 'two']", "True True"]


def test_the_test_broker_runs_tasks(windows):
    windows.save("program.py", TESTING)
    assert windows.python("program.py").splitlines() == ["1 16", "Executor.local() needs Linux or macOS"]


def test_the_main_commands(windows):
    assert windows.run("""job submit squares '{"x": 3}' --wait""") == "9\n"
    windows.save("table.csv", "x\n2\n3\n")
    jobs = windows.run("job submit squares --from table.csv").split()[0]
    windows.run(f"job wait {jobs}")
    windows.run(f"job result {jobs} --csv out.csv")
    with (windows.directory / "out.csv").open(encoding="utf-8-sig", newline="") as file:
        assert [(row["x"], row["result"]) for row in csv.DictReader(file)] == [("2", "4"), ("3", "9")]
    assert "squares" in windows.run("job list squares --status done")
    assert "ranks" in windows.run(f"job stats {jobs}")
    assert "squares" in windows.run("top --once")
    assert "squares.py" in windows.run("job run --wait -- ls")  # It runs in the pool's directory.
    assert windows.run("job run --wait --cwd /usr/bin -- pwd").strip() == "/usr/bin"
    assert "on the pool's host" in windows.run("job run --cwd C:/study -- pwd", 2)
    for words in ("up", "serve", "pool start --tasks squares"):
        assert "WSL 2" in windows.run(words, 1)
    assert "cannot even try to connect" in windows.run("--timeout 1s --endpoint ipc:///socket status", 5)


def test_a_login_is_stored_and_used(wine, tmp_path):
    windows = Windows(wine, tmp_path)
    with closing(ReservedPorts()) as ports, PrivateDaemon("[security]\nauth = true", listen=ports.endpoint()) as daemon:
        address, password = ((daemon.data / name).read_text().strip() for name in ("address", "admin.login"))
        windows.run(f"login {address} --user admin --password-stdin", stdin=f"{password}\r\n")
        assert json.loads(windows.run("--json whoami"))["user"] == "admin"
        assert windows.python("-c 'import penstock; print(penstock.connect().list_queues())'") == "[]\n"
