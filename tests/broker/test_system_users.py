"""A broker without users serves only its owner, root, and the system users that its configuration lists."""

import os
import socket
import subprocess
import sys
import tempfile
import textwrap
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psutil
import pytest
import zmq
from kit.project import ROOT
from kit.second_user import AS_USER, OTHER_USER, USER, list_sockets, needs_second_user, try_sockets
from kit.waiting import LIMIT_S, wait_for_log, wait_until

import penstock
from penstock.broker.config import Limits
from penstock.broker.daemon.client_socket import ClientSocket
from penstock.broker.daemon.strangers import Strangers
from penstock.broker.node.turn_context import Counters
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK, stop
from penstock.common.sockets.kernel_socket import KernelSocket
from penstock.common.system import system
from penstock.protocol import wire

pytestmark = pytest.mark.slow

KEPT_OUT = {"PermissionDenied", "closed file", "disconnected", "needs a key", "HTTP/1.1 401"}
ANY_PORT = "tcp://127.0.0.1:*"
TASKS = "import penstock\n@penstock.task\ndef double(x): return 2 * x\n"
STUDY = """
    import math, sys, penstock
    with penstock.Executor.{} as executor:
        print("ready for", executor.submit(math.sqrt, 4).result(100), flush=True)
        sys.stdin.read()
"""
TEST_BROKER = """
    import sys, penstock.testing
    with penstock.testing.Broker(nodes=3):
        print("ready for tests", flush=True)
        sys.stdin.read()
"""


@pytest.fixture
def open_directory():
    """A directory that everybody may enter, unlike `tmp_path`. New files are open to everybody too."""
    umask = os.umask(0)
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o777)
        yield Path(directory)
    os.umask(umask)


@contextmanager
def running(directory, command, ready="ready for", **variables):
    log = directory / "log"
    environment = {**os.environ, "TMPDIR": str(directory), "PENSTOCK_STATE_DIR": str(directory / "state"), **variables}
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, cwd=directory, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=output
        )
    try:
        wait_for_log(log, ready)
        yield [process.pid]
    finally:
        # The private broker of an executor outlives its script for a moment, and still writes into the directory.
        descendants = psutil.Process(process.pid).children(recursive=True)
        process.stdin.close()
        stop(process)
        wait_until(lambda: all(map(has_exited, descendants)), "the exit of all child processes")


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def run_script(directory, text, **variables):
    (directory / "script.py").write_text(textwrap.dedent(text))
    return running(directory, [sys.executable, "script.py"], **variables)


def serve(directory):
    listen = [ANY_PORT, "tcp://127.0.0.2:*", f"ipc://{directory}/socket"]
    return running(directory, [*PENSTOCK, "serve", *(f"--listen={endpoint}" for endpoint in listen)], " started ")


def up(directory, *options):
    (directory / "chores.py").write_text(TASKS)
    command = [*PENSTOCK, "up", "--tasks=chores", "--allow-commands", "--ranks=1", "--no-mpi", f"--listen={ANY_PORT}"]
    return running(directory, [*command, *options], "http://")


def up_with_users(directory):
    (directory / "daemon.toml").write_text("[security]\nauth = true\n")
    return up(directory)


@contextmanager
def cluster(directory, curve=True):
    with PrivateCluster(folder=directory, curve=curve) as nodes:
        yield [node.pid for node in nodes.nodes.values()]


def cluster_without_keys(directory):
    return cluster(directory, curve=False)


def local_executor(directory):
    return run_script(directory, STUDY.format('local("study", max_workers=1)'))


def cluster_executor(directory):
    (directory / "bin").mkdir()
    for name in ("qsub", "qselect", "qstat", "qdel"):
        line = f'exec "{sys.executable}" "{ROOT}/tests/alloc/pbs.py" "{directory}" {name} "$@"'
        (directory / "bin" / name).write_text(f"#!/bin/sh\n{line}\n")
        (directory / "bin" / name).chmod(0o700)
    script = STUDY.format('cluster("study", cpus=1, manager="pbs", address="127.0.0.1")')
    return run_script(directory, script, PATH=f"{directory}/bin:{os.environ['PATH']}")


def broker_of_a_test(directory):
    return run_script(directory, TEST_BROKER)


def look(directory):
    with local_executor(directory):
        pass
    return running(directory, [*PENSTOCK, "look", "study", "web", "--listen=127.0.0.1:0"], "http://")


@pytest.mark.long_except("local_executor")
@needs_second_user
@pytest.mark.parametrize(
    "start", [serve, up, up_with_users, cluster, cluster_without_keys, local_executor, cluster_executor, look,
              broker_of_a_test]
)  # fmt: skip
def test_a_second_user_gets_nothing_from_any_socket(start, open_directory):
    with start(open_directory) as pids:
        endpoints = list_sockets(*pids)
        seen = try_sockets(USER, endpoints)
        # The control: the same attempts succeed for the owner. A pool's socket for its ranks is no ZeroMQ socket.
        seen_by_owner = try_sockets(0, [endpoint for endpoint in endpoints if seen[endpoint] != "disconnected"])

    assert endpoints
    assert {*seen.values()} <= KEPT_OUT, seen
    assert ("ok" in seen_by_owner.values()) == (start is not up_with_users), seen_by_owner


@pytest.mark.long
@needs_second_user
def test_a_listed_user_is_served_and_others_are_told_the_remedies(open_directory):
    settings = f'[security]\nsystem_users = [{OTHER_USER}, "nobody", "who-has-left"]\n'
    os.umask(0o077)  # This is the mask of the systemd unit.
    with ExitStack() as stack:
        port = stack.enter_context(PrivateDaemon(settings))
        file = stack.enter_context(PrivateDaemon(settings, listen=f"ipc://{open_directory}/socket"))
        for user, status in (OTHER_USER, "ok"), (65534, "ok"), (USER, "PermissionDenied"):
            assert [*try_sockets(user, [port.endpoint, file.endpoint]).values()] == [status, status]

        for words in ["queue", "create", "mine"], ["pool", "start", "--allow-commands", "--ranks=1", "--no-mpi"]:
            done = subprocess.run(
                [*AS_USER, *PENSTOCK, "--endpoint", port.endpoint, *words], cwd="/", capture_output=True, text=True,
                env={**os.environ, "PENSTOCK_STATE_DIR": f"{open_directory}/state"}, timeout=LIMIT_S,
            )  # fmt: skip
            assert done.returncode == 4, done.stderr
            assert "auth = true" in done.stderr
            assert f'system_users = ["{USER}"]' in done.stderr
        probe = [*AS_USER, *PENSTOCK, "--endpoint", port.endpoint, "health"]
        assert subprocess.run(probe, cwd="/", timeout=LIMIT_S).returncode == 0, "a broker that refuses is alive"
        with penstock.connect(port.endpoint) as owner:
            assert owner.list_queues() == []
        assert "'who-has-left', but this machine has no such account" in wait_for_log(port.log, f"but not {USER}")


@pytest.mark.long
@needs_second_user
def test_a_closed_socket_file_is_named_as_the_cause(open_directory):
    os.umask(0o022)
    with PrivateDaemon(listen=f"ipc://{open_directory}/socket") as daemon:
        command = [*AS_USER, *PENSTOCK, "--endpoint", daemon.endpoint, "--timeout=1s", "queue", "list"]
        done = subprocess.run(command, cwd="/", capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode != 0
    assert "may not open that socket file" in done.stderr
    assert "system_users" in done.stderr


@needs_second_user
@pytest.mark.long
def test_nodes_without_keys_admit_only_listed_users():
    with PrivateCluster(settings=f"[security]\nsystem_users = [{OTHER_USER}]\n", curve=False) as nodes:
        endpoints = list_sockets(nodes.nodes[1].pid)
        assert sorted(try_sockets(OTHER_USER, endpoints).values()) == ["handshake", "handshake", "ok"]
        for _ in range(20):  # A lost race would let a handshake through.
            assert sorted(try_sockets(USER, endpoints).values()) == ["PermissionDenied", *["disconnected"] * 2]
        wait_for_log(nodes.nodes[1].log, f"refused a connection of the system user {USER}")


@needs_second_user
@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2", "::1", "::ffff:127.0.0.1"])
def test_the_kernel_names_the_user_of_an_open_connection_only(host):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    if family == socket.AF_INET6 and not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    with (
        closing(system.PeerUsers()) as peer_users,
        socket.create_server((host, 0), family=family, dualstack_ipv6=host.startswith("::f")) as listener,
    ):
        code = f"import socket, sys; held = socket.create_connection({listener.getsockname()[:2]}); sys.stdin.read()"
        listener.settimeout(LIMIT_S)
        with subprocess.Popen([*AS_USER, sys.executable, "-c", code], stdin=subprocess.PIPE) as client:
            connection, _ = listener.accept()
            user = peer_users.find(connection)
        with connection:
            assert (user, client.returncode) == (USER, 0)
            assert peer_users.find(connection) is None, "the kernel reports a closed socket as root's"


@pytest.mark.quick
def test_a_verdict_outlives_its_connection_and_does_not_pass_to_the_next_one():
    owner, _other_end = socket.socketpair()
    with closing(Strangers(())) as strangers, owner, _other_end:
        connection = KernelSocket.of(owner.fileno())
        strangers.examine(7, 10, connection)
        assert strangers.find_refusal(7, 11) is None

        strangers.examine(7, 20, None)
        assert "socket file" in strangers.find_refusal(7, 21).hint

        for number in 30, 40:
            strangers.examine(7, number, connection)
            assert [strangers.find_refusal(7, at) is None for at in (21, 31, number + 1)] == [False, True, True]


@pytest.mark.quick
def test_the_owner_may_close_its_connection_before_the_broker_has_read_the_request():
    request = wire.request("hello", 0, {"version": 1})
    with closing(ClientSocket([ANY_PORT], 1 << 20, Limits(), Counters())) as server:
        with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
            dealer.connect(server.endpoints[0])
            dealer.send_multipart(request)
        assert [frames for _, frames in server.receive(lambda: LIMIT_S * 1000, 10, 1 << 20)] == [request]
