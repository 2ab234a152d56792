"""penstock serve and up: start, stop, locks, reload; and that nothing outlives its parent."""

import json
import os
import re
import signal
import socket
import statistics
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner
from kit.waiting import wait_until

import penstock
from penstock.broker.config import Config
from penstock.broker.daemon import loop
from penstock.broker.storage.store import Store
from penstock.cli.commands import daemon as daemon_commands
from penstock.cli.common.exit_codes import Refused
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_daemon import PrivateDaemon, wait_endpoint
from penstock.cli.main import cli
from penstock.compute.loading.task_module import tasks_by_queue
from penstock.compute.pool.registry import PoolState, pool_status
from penstock.peers.raft.log import SafetyViolation

pytestmark = pytest.mark.slow


LIMIT_S = 60.0


def gone(pid: int) -> bool:
    try:
        return bool(psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True


def pools_at(endpoint: str) -> list[PoolState]:
    return [state for state in pool_status() if state.endpoint == endpoint]


class Running:
    """A `penstock` verb in the background, with its output in a file."""

    def __init__(self, folder: Path, *words: str) -> None:
        self.log = folder / "log"
        self._file = self.log.open("wb")
        environment = {key: value for key, value in os.environ.items() if not key.startswith("PENSTOCK_")}
        self.process = subprocess.Popen(
            [sys.executable, "-m", "penstock.cli", *words],
            stdout=self._file,
            stderr=self._file,
            stdin=subprocess.DEVNULL,
            cwd=folder,
            env=environment,
        )

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def descendants(self) -> list[int]:
        return [child.pid for child in psutil.Process(self.process.pid).children(recursive=True)]

    def end(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait(LIMIT_S)
        self._file.close()


Start = Callable[..., Running]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    runs: list[Running] = []

    def begin(*words: str) -> Running:
        folder = tmp_path / f"run{len(runs)}"
        folder.mkdir()
        runs.append(Running(folder, *words))
        return runs[-1]

    yield begin
    for run in runs:
        run.end()


def serve(start: Start, data: Path, *words: str) -> tuple[Running, str]:
    run = start("serve", "--data", str(data), "--listen", "tcp://127.0.0.1:*", *words)
    return run, wait_endpoint(data / "endpoint", run.process, run.log)


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_the_daemon_cleanly(start: Start, tmp_path: Path, number: int) -> None:
    run, endpoint = serve(start, tmp_path / "data")
    assert endpoint in run.output()
    run.process.send_signal(number)
    assert run.process.wait(LIMIT_S) == 0
    assert "Traceback" not in run.output()


def test_the_daemon_notifies_systemd_when_it_is_ready_and_when_it_stops(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(LIMIT_S)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        run, _ = serve(start, tmp_path / "data")
        assert systemd.recv(100) == b"READY=1"
        run.process.terminate()
        assert systemd.recv(100) == b"STOPPING=1"


@pytest.mark.long
def test_the_agent_of_allocators_may_start_before_its_daemon(start: Start, tmp_path: Path) -> None:
    ports = ReservedPorts()
    endpoint = ports.endpoint()
    agent = start("alloc", "agent", "--endpoint", endpoint)
    wait_until(lambda: "waiting: no broker answers" in agent.output(), "the agent to say that it waits")
    start("serve", "--data", str(tmp_path / "data"), "--listen", endpoint)
    wait_until(lambda: "serving the allocators" in agent.output(), "the agent to begin")
    agent.process.terminate()
    assert agent.process.wait(LIMIT_S) == 128 + signal.SIGTERM
    ports.close()


@pytest.mark.long
def test_a_data_folder_that_cannot_be_written_to_is_named(start: Start, tmp_path: Path) -> None:
    data = tmp_path / "data"
    Store(data, 1 << 24).close()
    (data / "endpoint.new").mkdir()
    run = start("serve", "--data", str(data), "--listen", "tcp://127.0.0.1:*")
    assert run.process.wait(LIMIT_S) == 1
    assert f"{data}/endpoint.new: Is a directory" in run.output()
    assert "Traceback" not in run.output()


@pytest.mark.long
def test_a_second_daemon_on_the_same_data_is_refused(start: Start, tmp_path: Path) -> None:
    serve(start, tmp_path / "data")
    second = start("serve", "--data", str(tmp_path / "data"), "--listen", "tcp://127.0.0.1:*")
    assert second.process.wait(LIMIT_S) == 1
    assert "error: " in second.output()
    assert str(tmp_path / "data") in second.output()
    assert "Traceback" not in second.output()


def test_a_port_in_use_is_reported(start: Start, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        endpoint = f"tcp://127.0.0.1:{taken.getsockname()[1]}"
        run = start("serve", "--data", str(tmp_path / "data"), "--listen", endpoint)
        assert run.process.wait(LIMIT_S) == 1
    assert endpoint in run.output()
    assert "Traceback" not in run.output()


def test_an_ipc_endpoint_in_a_missing_folder_is_reported(start: Start, tmp_path: Path) -> None:
    run = start("serve", "--data", str(tmp_path / "data"), "--listen", f"ipc://{tmp_path}/none/socket")
    assert run.process.wait(LIMIT_S) == 1
    assert "make the directory" in run.output()
    assert "another broker" not in run.output()


@pytest.mark.long
@pytest.mark.parametrize(
    ("harm", "said"),
    [
        (lambda file: file.unlink(), "is missing, although a broker has used this directory before"),
        (lambda file: file.write_bytes(b""), "is damaged: it has only 0 bytes"),
        (
            lambda file: os.truncate(file, file.stat().st_size // 8192 * 4096),
            r"is damaged: it has only \d+ of \d+ bytes",
        ),
    ],
    ids=["gone", "empty", "half"],
)
def test_a_data_folder_that_lost_its_data_is_refused(
    start: Start, tmp_path: Path, harm: Callable[[Path], object], said: str
) -> None:
    run, _ = serve(start, tmp_path / "data")
    run.process.terminate()
    assert run.process.wait(LIMIT_S) == 0
    harm(tmp_path / "data" / "data.mdb")
    again = start("serve", "--data", str(tmp_path / "data"), "--listen", "tcp://127.0.0.1:*")
    assert again.process.wait(LIMIT_S) == 1
    assert re.search(f"error: {tmp_path}/data/data.mdb {said}\n", again.output())
    assert "restore a backup" in again.output()
    assert "penstock cluster add" in again.output() or "join again" in again.output()


@pytest.mark.long
def test_a_daemon_whose_folder_is_moved_away_stops_and_another_one_may_use_its_place(
    start: Start, tmp_path: Path
) -> None:
    first, _ = serve(start, tmp_path / "data")
    (tmp_path / "data").rename(tmp_path / "moved")
    assert first.process.wait(LIMIT_S) == 1
    assert "was removed or replaced, or its directory was moved, while a broker used it" in first.output()
    serve(start, tmp_path / "data")
    Store(tmp_path / "moved", 1 << 24).close()


@pytest.mark.long
def test_what_is_acknowledged_is_there_after_kill_and_restart(tmp_path: Path) -> None:
    with PrivateDaemon(folder=tmp_path) as daemon:
        with penstock.connect(daemon.endpoint) as client, client.producer(client.create_queue("q").name) as producer:
            producer.send(b"kept").wait()
        daemon.kill()
        daemon.start()
        with penstock.connect(daemon.endpoint) as client:
            assert [message.body for message in client.peek("q")] == [b"kept"]


def test_a_configuration_is_read_again_at_sighup(start: Start, tmp_path: Path) -> None:
    config = tmp_path / "daemon.toml"
    config.write_text('[node]\nlog_level = "info"\n')
    run, endpoint = serve(start, tmp_path / "data", "--config", str(config))
    config.write_text('[node]\nlog_level = "debug"\n[storage]\ninterval = "9ms"\n')
    run.process.send_signal(signal.SIGHUP)
    wait_until(lambda: "node.log_level" in run.output() and "storage.interval" in run.output(), "both keys are told")
    config.write_text("[nodes]\n")
    run.process.send_signal(signal.SIGHUP)
    wait_until(lambda: "[nodes]" in run.output(), "the refusal is told")
    with penstock.connect(endpoint) as client:
        assert client.status()["role"] == "primary"


@pytest.mark.long
def test_a_private_daemon_does_not_outlive_its_parent(start: Start, tmp_path: Path) -> None:
    script = (
        "import time\nfrom pathlib import Path\nfrom penstock.cli.local.private_daemon import PrivateDaemon\n"
        f"with PrivateDaemon(folder=Path({str(tmp_path)!r})) as broker:\n"
        f"    Path({str(tmp_path / 'pid')!r}).write_text(str(broker.pid))\n    time.sleep(600)\n"
    )
    parent = subprocess.Popen([sys.executable, "-c", script])
    try:
        wait_until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text(), "the broker runs")
        pid = int((tmp_path / "pid").read_text())
        assert not gone(pid)
    finally:
        parent.kill()
        parent.wait()
    wait_until(lambda: gone(pid), "the broker ends")


def test_a_private_daemon_that_cannot_start_raises_the_reason() -> None:
    with pytest.raises(penstock.PenstockError, match=r"storage\.map_size"), PrivateDaemon("[storage]\nmap_size = 1\n"):
        pass


@pytest.fixture
def hangup() -> Iterator[None]:
    """Programs end when their terminal is closed. `nohup` would have them ignore that, and they inherit it."""
    former = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, former)


@pytest.mark.long
@pytest.mark.usefixtures("hangup")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
def test_up_runs_jobs_and_leaves_no_process_however_it_ends(start: Start, tmp_path: Path, number: int) -> None:
    data = tmp_path / "data"
    run = start("up", "--data", str(data), "--listen", "tcp://127.0.0.1:*")
    wait_until(lambda: "Ctrl-C stops both" in run.output() or run.process.poll() is not None, "up is ready")
    assert run.process.poll() is None, run.output()
    with penstock.connect((data / "endpoint").read_text().split()[0]) as client:
        assert len(client.submit("forecast", {"assets": [0, 1]}).result(timeout=LIMIT_S)) == 2
    (link,) = wait_until(lambda: re.findall(r"in the browser: (\S+)/\?key=", run.output()), "the console has a link")
    with urllib.request.urlopen(f"{link}/readyz") as answer:
        assert json.load(answer) == {"ok": True, "problems": []}
    family = run.descendants()
    assert len(family) >= 5  # the broker, the pool, its launcher, its ranks, the console
    run.process.send_signal(number)
    assert run.process.wait(LIMIT_S) == (-number if number == signal.SIGKILL else 0)
    wait_until(lambda: all(gone(pid) for pid in family), "nothing is left")
    assert "Traceback" not in run.output()


def test_up_works_on_the_queue_of_its_tasks(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "tasks_for_up.py").write_text(
        "from penstock import task\n\n@task(queue='study')\ndef simulate(n: int) -> int:\n    return n\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    started = []
    monkeypatch.setattr(
        daemon_commands, "_supervise_with_pools", lambda source, settings, pools, *_: started.extend(pools)
    )
    done = CliRunner().invoke(cli, ["up", "--data", str(tmp_path / "data"), "--tasks", "tasks_for_up"])
    assert (done.exception, [[*tasks_by_queue(*p.tasks, p.queue)] for p in started]) == (None, [["study"]])


@pytest.mark.long
def test_serve_restarts_a_pool_that_dies_and_ends_with_its_daemon(start: Start, tmp_path: Path) -> None:
    config = tmp_path / "daemon.toml"
    config.write_text('[compute]\nranks = 1\nmemory = "1GiB"\ngpus = 0\ntasks = ["penstock.compute.forecast"]\n')
    run, endpoint = serve(start, tmp_path / "data", "--config", str(config))
    with penstock.connect(endpoint) as client:
        wait_until(lambda: any(info.name == "forecast" for info in client.list_queues()), "the pool has made its queue")
        client.submit("forecast", {"assets": [0]}).result(timeout=LIMIT_S)
        pools = [pid for pid in run.descendants() if "pool" in psutil.Process(pid).cmdline()[:6]]
        assert len(pools) == 1
        assert {"--memory=1073741824", "--gpus=0"} <= {*psutil.Process(pools[0]).cmdline()}
        psutil.Process(pools[0]).kill()
        wait_until(
            lambda: any(state.phase == "ready" for state in pools_at(endpoint) if state.pid != pools[0]), "a new pool"
        )
    assert "WARNING the pool of penstock.compute.forecast was ended by SIGKILL" in run.output()
    family = run.descendants()
    (daemon,) = [pid for pid in family if "serve" in psutil.Process(pid).cmdline()]
    psutil.Process(daemon).kill()
    assert run.process.wait(LIMIT_S) == 128 + signal.SIGKILL
    assert f"ERROR the broker (process {daemon}) was ended by SIGKILL: somebody killed it" in run.output()
    wait_until(lambda: all(gone(pid) for pid in family), "nothing is left")


@pytest.mark.long
def test_serve_starts_a_pool_for_the_functions_that_its_configuration_allows(start: Start, tmp_path: Path) -> None:
    config = tmp_path / "daemon.toml"
    config.write_text('[compute]\nranks = 1\nallow = ["statistics"]\n')
    _, endpoint = serve(start, tmp_path / "data", "--config", str(config))
    wait_until(lambda: any(state.phase == "ready" for state in pools_at(endpoint)), "the pool to be ready")
    assert [state.tasks for state in pools_at(endpoint)] == ["statistics"]
    with penstock.Executor(endpoint) as executor:
        assert executor.submit(statistics.fmean, [1, 2]).result(LIMIT_S) == 1.5


def test_a_violated_rule_of_raft_stops_the_daemon_with_a_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    def serve(*args: object) -> None:
        raise SafetyViolation("nodes 1 and 2 are both primary of term 7")

    monkeypatch.setattr(loop, "serve", serve)
    monkeypatch.setattr(daemon_commands, "log_to_stderr", lambda level: None)
    with pytest.raises(Refused, match=r"both primary of term 7.*same node.id"):
        daemon_commands._run_broker(None, Config())


def test_a_daemon_listens_on_ipv6() -> None:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError as fault:
        pytest.skip(f"no IPv6: {fault}")
    with PrivateDaemon(listen="tcp://[::1]:*") as daemon, penstock.connect(daemon.endpoint) as client:
        assert client.status()["primary"].startswith("tcp://[::1]:")
