"""The modules for Linux and macOS behave alike, and no other module makes the calls that differ."""

import errno
import fcntl
import inspect
import os
import re
import signal
import socket
import subprocess
import uuid
from unittest.mock import Mock

import pytest
import zmq
from kit.project import DIRECTORIES, ROOT
from kit.waiting import wait_until

import penstock
from penstock.cli.common.options import Options
from penstock.common.errors import Closed
from penstock.common.sockets import host_search
from penstock.common.sockets.shared_context import _Shared
from penstock.common.system import darwin, linux, windows

both = pytest.mark.parametrize("system", [linux, darwin], ids=["linux", "darwin"])
DIFFERENT = re.compile(r"[\"']/proc\b|\bos\.(fsync|fdatasync|killpg|sched_getaffinity|eventfd|waitid)\(|select\.epoll")
ALLOWED = {
    "compute/process/program_runner.py",  # It imports nothing of Penstock, and has its own branches.
    "compute/process/read_files.py",  # It only ignores the files in /proc.
    "compute/rank/hook_inputs.py",  # It does so too.
    "compute/process/unflushed.py",  # It only ignores one file in /proc.
    "cli/local/hiding.py",  # These two are refused on other systems.
    "cli/bench/cases.py",
}


def interface(module):
    def shape(value):
        if inspect.isclass(value):
            return {name for name in vars(value) if not name.startswith("_")} - {"fileno", "close"}
        return str(inspect.signature(value)) if callable(value) else "constant"

    return {
        name: shape(value)
        for name, value in vars(module).items()
        if not name.startswith("_") and name != "TYPE_CHECKING"
        if name.isupper() or getattr(value, "__module__", "") == module.__name__
    }


def test_the_modules_have_the_same_names_and_signatures():
    assert interface(darwin) == interface(linux)
    assert interface(windows).items() <= interface(linux).items()


@pytest.mark.slow
def test_no_other_module_makes_the_calls_that_differ():
    files = [path for name in DIRECTORIES for path in (ROOT / name).rglob("*.py") if path.parent.name != "system"]
    assert {str(path.relative_to(ROOT)) for path in files if DIFFERENT.search(path.read_text())} == ALLOWED


@both
def test_the_life_of_a_child(system, tmp_path):
    (tmp_path / "file").touch()
    with (tmp_path / "file").open("w") as file, subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file) as child:
        wait_until(lambda: system.command_line(child.pid) == ["cat"], "its start")
        assert system.parent_of(child.pid) == os.getpid()
        assert child.pid in {*system.pids()} & {*system.with_descendants([os.getpid()])}
        assert system.has_children()
        assert system.read_start_ticks(child.pid) >= system.read_start_ticks(os.getpid())
        assert system.has_open(child.pid, os.fstat(file.fileno()))
        assert not system.has_open(child.pid, tmp_path.stat())
        wait_until(lambda: system.cpu_and_memory(child.pid)[1] > 0 < system.resident_bytes(child.pid), "its memory")
        child.terminate()
        system.wait_for_exit(child.pid)
        assert system.read_start_ticks(child.pid) is None
        assert child.wait() == -signal.SIGTERM  # It was still there to be reaped.
    system.wait_for_exit(child.pid)
    assert (system.cpu_and_memory(child.pid), system.command_line(child.pid)) == ((0, 0), [])


@both
def test_a_name_has_one_holder(system):
    name = uuid.uuid4().hex
    with system.holding_name(name) as first:
        with system.holding_name(name) as second:
            assert (first, second) == (True, False)
        assert system.is_name_held(name)
    assert not system.is_name_held(name)


@both
def test_connections_differ_and_a_full_one_has_queued_bytes(system):
    with socket.create_server(("127.0.0.1", 0)) as server:
        one, other = (socket.create_connection(server.getsockname()) for _ in range(2))
        with one, other, one.dup() as same:
            assert system.socket_identity(one) == system.socket_identity(same) != system.socket_identity(other)
    one, other = socket.socketpair()
    with one, other:
        assert system.count_queued_bytes(one) == 0
        one.setblocking(False)
        one.send(bytes(10 << 20))
        assert system.count_queued_bytes(one) > 0


@both
def test_a_hangup_is_told_from_data(system):
    hangups, pairs = system.Hangups(), [socket.socketpair() for _ in range(2)]
    for ours, _ in pairs:
        hangups.watch(ours.fileno())
    pairs[0][1].send(b"data")
    assert hangups.first() is None
    pairs[1][1].close()
    assert hangups.first() == pairs[1][0].fileno()
    hangups.close()
    for each in (*pairs[0], *pairs[1]):
        each.close()


def test_macos_falls_back_to_fsync_only_if_the_full_flush_is_unsupported(monkeypatch, caplog):
    monkeypatch.setattr(os, "fsync", fsync := Mock())
    monkeypatch.setattr(fcntl, "fcntl", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
    with pytest.raises(OSError, match="Input/output"):
        darwin.sync(7)
    fsync.assert_not_called()
    monkeypatch.setattr(fcntl, "fcntl", Mock(side_effect=OSError(errno.ENOTSUP, "Not supported")))
    darwin._warn_of_weak_sync.cache_clear()
    darwin.sync(7)
    fsync.assert_called_once_with(7)
    assert "a power cut can lose confirmed data" in caplog.text


def test_a_context_asks_for_no_more_sockets_than_libzmq_allows(monkeypatch):
    get = zmq.Context.get
    monkeypatch.setattr(zmq.Context, "get", lambda it, name: 16_383 if name == zmq.SOCKET_LIMIT else get(it, name))
    with _Shared().context as context:
        assert context.get(zmq.MAX_SOCKETS) == 16_383


def test_a_connection_has_begun_if_it_would_block(monkeypatch):
    monkeypatch.setattr(socket.socket, "connect_ex", lambda *_: errno.EWOULDBLOCK)
    with host_search._start_connect((socket.AF_INET, "127.0.0.1", 1)) as attempt:
        assert attempt.fileno() >= 0


@pytest.mark.slow
def test_the_reason_is_kept_if_a_connection_cannot_be_attempted(monkeypatch):
    monkeypatch.setattr(zmq.Socket, "connect", Mock(side_effect=zmq.ZMQError(errno.EPROTONOSUPPORT)))
    endpoint = "ipc:///nowhere"
    with pytest.raises(Closed) as caught, Options().explain_connect_errors([endpoint]):
        penstock.connect(endpoint, retry_for="100ms")
    assert caught.value.hint == f"cannot even try to connect to {endpoint}: Protocol not supported"
