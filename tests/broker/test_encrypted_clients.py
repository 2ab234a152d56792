"""Brokers with users: who gets in, over which connections, and how long."""

import asyncio
import json
import os
import stat
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import zmq
from kit.command_line import run_command
from kit.raw_client import RawClient
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.broker.config import Limits
from penstock.broker.daemon import flow_control
from penstock.broker.daemon.backlog import Arrival
from penstock.broker.daemon.client_socket import ClientSocket
from penstock.broker.daemon.connection_gate import ConnectionGate
from penstock.broker.daemon.flow_control import Connection, FlowControl
from penstock.broker.daemon.system import OWN_FILES
from penstock.broker.daemon.user_load import AVERAGED_S, EventRateLimiter, UserLoad
from penstock.broker.node.limit_checks import RESERVED
from penstock.broker.node.turn_context import Counters
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client import audit
from penstock.client.login import contexts
from penstock.client.login.keys import log_in
from penstock.common.errors import InvalidArgument, LimitReached, Unauthenticated
from penstock.common.sockets.curve import new_keys, raw, read_keys
from penstock.protocol.users.addresses import Address, Token
from penstock.protocol.users.passwords import password_keys

pytestmark = pytest.mark.slow


USERS = "[security]\nauth = true\n"


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """No test sees the logins of whoever runs it."""
    for name in [name for name in os.environ if name.startswith("PENSTOCK_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    return tmp_path


@pytest.fixture(scope="module", params=["tcp", "ipc"])
def daemon(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PrivateDaemon]:
    listen = "tcp://127.0.0.1:*" if request.param == "tcp" else f"ipc://{tmp_path_factory.mktemp('ipc')}/socket"
    with PrivateDaemon(USERS, listen=listen) as daemon:
        yield daemon


@pytest.fixture(scope="module")
def login(daemon: PrivateDaemon) -> Token:
    return log_in(address_of(daemon), "admin", password_of(daemon))


def address_of(daemon: PrivateDaemon) -> Address:
    return Address.parse((daemon.data / "address").read_text())


def password_of(daemon: PrivateDaemon) -> str:
    return (daemon.data / "admin.login").read_text().strip()


def first_password(cluster: PrivateCluster) -> str:
    """After an election a second node may have such a file, until it learns who has added the users."""

    def read() -> str:
        with suppress(FileNotFoundError):
            found = [file.read_text().strip() for file in cluster.folder.glob("*/data/admin.login")]
            return found[0] if len(found) == 1 else ""
        return ""

    return str(wait_until(read, "exactly one node has the first password"))


def add_key(client: penstock.Client, kind: str = "token", **args: Any) -> str:
    """Add a key of the user. Returns its secret part."""
    keys = new_keys()
    client._connection.call("key_add", {"public": raw(keys.public), "kind": kind, **args})
    return keys.secret


@pytest.mark.long
def test_a_user_connects_with_a_password_and_from_then_on_with_a_key(daemon: PrivateDaemon) -> None:
    with penstock.connect(str(address_of(daemon)), "admin", password_of(daemon)) as client:
        client.create_queue("a")
        assert client.list_queues()[0].name == "a"
        client.delete("a")


@pytest.mark.long
def test_an_event_loop_connects_as_well(daemon: PrivateDaemon, login: Token) -> None:
    async def names() -> list[str]:
        async with penstock.connect_async(str(address_of(daemon)), "admin", password_of(daemon)) as client:
            await client.create_queue("b")
        async with penstock.connect_async(token=str(login)) as client:
            await client.delete("b")
            return [queue.name for queue in await client.list_queues()]

    assert "b" not in asyncio.run(names())


@pytest.mark.long_except("tcp")
def test_the_first_password_is_for_the_owner_of_the_data_folder_alone(daemon: PrivateDaemon) -> None:
    file = daemon.data / "admin.login"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert len(password_of(daemon)) == 20
    assert password_of(daemon) not in daemon.log.read_text()


@pytest.mark.long_except("tcp")
def test_no_secret_is_in_the_log_the_events_the_status_or_the_list_of_processes(
    daemon: PrivateDaemon, login: Token
) -> None:
    with penstock.connect(token=str(login)) as client:
        token = Token.parse(client.users.add_token("shown"))
        ops = ("status", "users", "roles", "keys", "clients", "whoami")
        told = [client._connection.call(op, {}).body for op in ops]
        told.append(client._connection.call("watch", {"patterns": ["*"], "limit": 1_000}).body)
        client.users.revoke_token("shown")
    password = password_of(daemon)
    keys = password_keys(login.address.realm, "admin", password)
    command_line = Path(f"/proc/{daemon.pid}/cmdline").read_text()
    shown = f"{told} {command_line} {daemon.log.read_text()}"
    assert "shown" in shown, "the name of the token"
    for secret in (password, keys.secret, keys.public, repr(raw(keys.public)), login.secret, token.secret):
        assert secret not in shown  # who has the public key of a password can test guesses


@pytest.mark.long
def test_a_wrong_password_is_refused_and_an_unknown_user_too(daemon: PrivateDaemon) -> None:
    for user, password in (("admin", "not the password"), ("nobody", password_of(daemon))):
        with pytest.raises(Unauthenticated, match="refused this user and password"):
            log_in(address_of(daemon), user, password)


def test_a_client_without_a_key_hears_that_it_needs_one(daemon: PrivateDaemon) -> None:
    with pytest.raises(Unauthenticated, match="takes encrypted connections only") as caught:
        penstock.connect(daemon.endpoint)
    assert "penstock login ADDRESS" in caught.value.hint


@pytest.mark.long
def test_a_client_with_a_key_hears_that_a_daemon_has_no_users(login: Token) -> None:
    with PrivateDaemon() as plain:
        with pytest.raises(Unauthenticated, match="has no users"):
            penstock.connect(plain.endpoint, token=str(login))
        with pytest.raises(Unauthenticated, match="has no users"):
            penstock.connect(plain.endpoint, "ana", "a password")


@pytest.mark.long_except("tcp")
def test_a_client_tells_nothing_to_a_daemon_with_another_key(login: Token) -> None:
    """Somebody listens where the broker was, and waits for what clients say."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    with context.socket(zmq.ROUTER) as other:
        other.setsockopt(zmq.CURVE_SERVER, 1)
        other.setsockopt(zmq.CURVE_SECRETKEY, new_keys().secret.encode())
        endpoint = f"tcp://127.0.0.1:{other.bind_to_random_port('tcp://127.0.0.1')}"
        with pytest.raises(Unauthenticated, match="does not have the key that this token expects"):
            penstock.connect(endpoint, token=str(login))
        assert not other.poll(100)
    context.term()


def test_a_revoked_key_ends_its_standing_connection_and_no_other(daemon: PrivateDaemon, login: Token) -> None:
    with penstock.connect(token=str(login)) as admin:
        admin.create_queue("revoked", exist_ok=True)
        lost = login._replace(secret=add_key(admin, name="lost"), is_login=False)
        with penstock.connect(token=str(lost)) as thief:
            thief.list_queues()
            thief.submit("revoked", 1)
            admin._connection.call("key_remove", {"name": "lost"})
            with pytest.raises(Unauthenticated):
                thief.list_queues()
            wait_until(lambda: not thief._connection.stands, "the connection to end")
        with pytest.raises(Unauthenticated, match="refused this token"):
            penstock.connect(token=str(lost))
        assert admin.list_queues()


def test_a_session_belongs_to_its_user(login: Token) -> None:
    """Also for somebody who knows its secret."""
    with penstock.connect(token=str(login)) as admin:
        admin._connection.call("user_set", {"name": "ana", "create": True, "roles": ["manager"]})
        ana = login._replace(secret=add_key(admin, user="ana", name="a"), user="ana", is_login=False)
        with penstock.connect(token=str(ana)) as other:
            session = other._connection.session
            session.id = admin._connection.session.id
            session.disconnected(other._connection.now_ms(), "a test")
            other.list_queues()
            assert session.id != admin._connection.session.id
        admin._connection.call("user_remove", {"name": "ana"})


@pytest.mark.long
def test_clients_come_back_after_a_restart_as_if_nothing_was(home: Path) -> None:
    with PrivateDaemon("", home / "node") as daemon:
        with penstock.connect(daemon.endpoint) as plain:
            plain.create_queue("kept")
            plain.submit("kept", 1)
        daemon.stop()

        # From now on it has users, and the admin has what was there.
        daemon._settings = USERS
        daemon.start()
        token = log_in(address_of(daemon), "admin", password_of(daemon))
        daemon.listen = daemon.endpoint
        with penstock.connect(token=str(token)) as client:
            with client.consumer("kept") as consumer:
                job = consumer.receive(timeout=20)
                assert job is not None
                job.complete("done").wait()
            daemon.kill()
            daemon.start()
            assert client.list_queues()[0].name == "kept"
            assert address_of(daemon) == token.address

            # The file with the first password is deleted when that is no longer right, and not with other passwords.
            client.users.add("ana", "four random words")
            client.users.remove("ana")
            client.users.set_role("later", [])  # the broker has dealt with the removal before
            assert password_of(daemon)
            keys = password_keys(token.address.realm, "admin", "another long password")
            client._connection.call("key_add", {"public": raw(keys.public), "kind": "password"})
            wait_until(lambda: not (daemon.data / "admin.login").exists(), "the end of the file")
        daemon.stop()

        # The users are in its data, and not in its configuration.
        daemon._settings = "[security]\nauth = false\n"
        daemon.start()
        with pytest.raises(Unauthenticated, match="takes encrypted connections only"):
            penstock.connect(daemon.endpoint)
        with penstock.connect(token=str(log_in(token.address, "admin", "another long password"))) as client:
            assert client.list_queues()[0].name == "kept"


@pytest.mark.long_except("tcp-PENSTOCK_TOKEN_FILE")
@pytest.mark.parametrize("source", ["PENSTOCK_TOKEN", "PENSTOCK_TOKEN_FILE", "PENSTOCK_CONTEXT", "current"])
def test_the_command_line_finds_its_key(source: str, login: Token, home: Path) -> None:
    environment = {**os.environ}
    if source == "PENSTOCK_TOKEN":
        environment[source] = str(login)
    elif source == "PENSTOCK_TOKEN_FILE":
        (home / "token").write_text(f"{login}\n")
        environment[source] = str(home / "token")
    else:
        contexts.save("lab", login, use=source == "current")
        environment |= {} if source == "current" else {source: "lab"}
    done = run_command(["--json", "status"], b"", environment, timeout_s=60)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["role"] == "primary"


@pytest.mark.long
def test_a_pool_and_its_tasks_use_the_token_without_showing_it(login: Token, home: Path) -> None:
    environment = {**os.environ, "PENSTOCK_TOKEN": str(login)}
    command = [sys.executable, "-m", "penstock.cli", "pool", "start", "--allow-commands", "--no-mpi", "--ranks", "1"]
    with (home / "log").open("wb") as log:
        pool = subprocess.Popen([*command, "--state-dir", str(home)], env=environment, stdout=log, stderr=log)
    try:
        with penstock.connect(token=str(login)) as client:
            script = "import os, penstock; penstock.connect().close(); print(os.environ.get('PENSTOCK_TOKEN'))"
            wait_until(lambda: "commands" in [queue.name for queue in client.list_queues()], "the pool")
            job = client.submit_command([sys.executable, "-c", script])
            assert job.result(60)["stdout"] == "None\n"
    finally:
        pool.terminate()
        pool.wait()
    assert not [*home.glob("*.token")]


@pytest.mark.long
def test_the_pools_of_a_daemon_use_the_key_of_its_node(home: Path) -> None:
    compute = '[compute]\nallow_commands = true\nranks = 1\nmpi = "none"\n'
    for settings in (USERS + compute, compute):  # the second time, only the data says that there are users
        with PrivateDaemon(settings, home) as daemon:
            token = log_in(address_of(daemon), "admin", password_of(daemon))
            with penstock.connect(token=str(token)) as client:
                client.create_queue("commands", exist_ok=True)
                assert client.submit_command(["true"]).result(60)["exit_code"] == 0


def test_a_login_that_others_can_read_is_not_used(login: Token) -> None:
    contexts.save("lab", login)
    contexts.path().chmod(0o644)
    with pytest.raises(InvalidArgument, match=r"can be read by others \(mode 0644\)"):
        penstock.connect()


def test_a_client_renews_its_login_before_that_ends(login: Token) -> None:
    soon_ms = round(time.time() * 1000) + 3_600_000
    contexts.save("lab", login._replace(expires_ms=soon_ms))
    with penstock.connect():
        wait_until(lambda: (contexts.load().tokens["lab"].expires_ms or 0) > soon_ms, "a new date in the file")
    assert contexts.load().tokens["lab"].secret == login.secret


def test_what_encryption_adds_is_no_backlog() -> None:
    """Otherwise the gate would close the connection of a client after many small requests."""
    own, client_keys = new_keys(), new_keys()
    server = ClientSocket(["tcp://127.0.0.1:*"], 1 << 20, Limits(), Counters(), own)
    server.gate.keys = {raw(client_keys.public): None}
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    with context.socket(zmq.DEALER) as client:
        for option, key in (
            (zmq.CURVE_PUBLICKEY, client_keys.public), (zmq.CURVE_SECRETKEY, client_keys.secret),
            (zmq.CURVE_SERVERKEY, own.public),
        ):  # fmt: skip
            client.setsockopt(option, key.encode())
        client.connect(server.endpoints[0])
        for size in (1, 200, 240, 255, 300):
            for _ in range(30):
                client.send_multipart([b"a" * size, b""])
        received: list[Any] = []
        while len(received) < 150:
            received += server.receive(lambda: 100, 1000, 1 << 20)
        (connection,) = server._names.values()
        assert server.keys == {connection.name: raw(client_keys.public)}
        assert (
            0 <= connection.arrival.socket.count_received_bytes() - connection.arrival.read_bytes < 1000
        )  # the handshake
    server.close()
    context.term()


@pytest.mark.parametrize("scheme", ["tcp", "ipc"])
def test_a_socket_that_was_open_to_everybody_accepts_only_keys_at_the_same_endpoint(scheme: str, home: Path) -> None:
    own, client_keys = new_keys(), new_keys()
    endpoint = "tcp://127.0.0.1:*" if scheme == "tcp" else f"ipc://{home}/socket"
    server = ClientSocket([endpoint], 1 << 20, Limits(), Counters())
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    with context.socket(zmq.DEALER) as plain, context.socket(zmq.DEALER) as client:
        plain.connect(server.endpoints[0])
        plain.send_multipart([b"a", b""])
        assert [frames for _, frames in server.receive(lambda: 60_000, 10, 1 << 20)] == [[b"a", b""]]
        before = server.endpoints
        server.encrypt(own)
        assert server.endpoints == before
        server.gate.keys = {raw(client_keys.public): None}
        client.curve_publickey, client.curve_secretkey = client_keys.public.encode(), client_keys.secret.encode()
        client.curve_serverkey = own.public.encode()
        client.connect(server.endpoints[0])
        with suppress(zmq.Again):  # if its new handshake has failed already, it would wait forever
            plain.send_multipart([b"b", b""], zmq.NOBLOCK)
        client.send_multipart([b"c", b""])
        received: list[Any] = []
        wait_until(lambda: received.extend(server.receive(lambda: 100, 10, 1 << 20)) or received, "a request")
        received += server.receive(lambda: 100, 10, 1 << 20)
        assert [frames for _, frames in received] == [[b"c", b""]]
        plain.close(0)
    server.close()
    context.term()


@pytest.mark.long
def test_a_node_whose_configuration_has_no_users_serves_nobody_without_a_key_either(home: Path) -> None:
    cluster = PrivateCluster(3, "auth = true\n", home / "cluster")
    third = cluster.nodes[3]
    third._settings = third._settings.replace("auth = true\n", "")

    def has_users() -> bool:
        if cluster.primary() == 3:  # it adds no users, and those who are to add them are not primary
            # The transfer ends with a question to the new primary, which wants a key.
            with suppress(Unauthenticated), penstock.connect(third.listen) as plain:
                plain.cluster_transfer(1)
        return (third.data / "address").exists()

    with cluster:
        wait_until(has_users, "the users")
        wait_for_log(third.log, "the configuration of this node has none")
        with penstock.connect(token=str(log_in(address_of(third), "admin", first_password(cluster)))) as admin:
            with pytest.raises(Unauthenticated, match="takes encrypted connections only"):
                penstock.connect(third.listen, read_only=True)
            admin.cluster_transfer(3)
            assert admin.whoami().user == "admin"
            with pytest.raises(Unauthenticated, match="takes encrypted connections only"):
                penstock.connect(third.listen)


@pytest.mark.long
def test_clients_follow_the_primary_and_learn_which_nodes_there_are(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = PrivateCluster(3, "auth = true\n", home / "cluster")
    nodes = {daemon.listen: cluster.keys[node] for node, daemon in cluster.nodes.items()}
    secret = read_keys(home / "cluster" / "node-1" / "curve.key_secret").secret
    monkeypatch.setenv("PENSTOCK_TOKEN", str(Token(Address("", nodes), secret)))
    with cluster:
        primary = cluster.settle()
        wait_until((cluster.nodes[primary].data / "address").exists, "the users")
        address = address_of(cluster.nodes[primary])
        assert address.nodes == nodes
        one = next(endpoint for endpoint in nodes if endpoint != cluster.nodes[primary].listen)
        password = first_password(cluster)
        token = log_in(address._replace(nodes={one: nodes[one]}), "admin", password)
        assert token.address.nodes == nodes
        with penstock.connect(token=str(token)) as client:
            client.create_queue("kept")
            client.users.add_token("daily")
            client.users.allow_passwords(False)
            cluster.nodes[primary].kill()
            client.submit("kept", 1)
            assert client.list_queues()[0].ready == 1
            for endpoint in nodes.keys() - {cluster.nodes[primary].listen}:
                with pytest.raises(Unauthenticated, match="refused this user and password"):
                    log_in(address._replace(nodes={endpoint: nodes[endpoint]}), "admin", password)

            # The key of a removed node is good for nothing any more.
            client.cluster_remove(primary)
            removed = read_keys(home / "cluster" / f"node-{primary}" / "curve.key_secret").secret
            others = {endpoint: key for endpoint, key in nodes.items() if endpoint != cluster.nodes[primary].listen}
            with pytest.raises(Unauthenticated, match="refused this token"):
                penstock.connect(token=str(Token(Address("", others), removed)))


def test_an_admin_reads_and_checks_the_audit_log(
    daemon: PrivateDaemon, login: Token, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "ITEMS_MAX", 2)  # several requests
    with penstock.connect(token=str(login)) as client:
        for number in range(5):
            client.create_queue(f"audit{number}")
            client.delete(f"audit{number}")
        records = list(client.audit())
        assert [record.number for record in records] == [*range(1, len(records) + 1)]
        deleted = [record for record in records if record.op == "delete"]
        assert (deleted[-1].user, deleted[-1].args) == ("admin", {"name": "audit4"})
        created = [record for record in records if record.op == "create"]
        assert list(client.audit(ops=["create"], user="admin", limit=4)) == created[-4:]
        assert list(client.audit(since=time.time() + 3600)) == []
        assert client.verify_audit([records[-1].previous]).faults == []
        (fault,) = client.verify_audit(["0" * 64]).faults
        assert fault.number is None

    async def newest() -> tuple[list[int], int]:
        async with penstock.connect_async(token=str(login)) as client:
            found = [record.number async for record in client.audit(limit=3)]
            return found, (await client.verify_audit()).records

    assert asyncio.run(newest()) == ([record.number for record in records[-3:]], len(records))


# -- limits of users ---------------------------------------------------------------------------------------------------

LIMITED = """
[limits]
user_connections = 4
user_request_rate = 200
user_queues = 1
"""


@pytest.fixture(scope="module")
def limited(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[PrivateDaemon, Token]]:
    """A broker with low limits, and the login of its admin."""
    with PrivateDaemon(USERS + LIMITED, tmp_path_factory.mktemp("limited")) as daemon:
        yield daemon, log_in(address_of(daemon), "admin", password_of(daemon))


def new_user(admin: Token, name: str) -> Token:
    """A login of a new user, who may push and pull everywhere, and create queues NAME.*."""
    with penstock.connect(token=str(admin)) as client:
        client._connection.call("role_set", {"name": f"for-{name}", "grants": [f"manage:{name}.*"]})
        client._connection.call("user_set", {"name": name, "create": True, "roles": ["manager", f"for-{name}"]})
        return admin._replace(secret=add_key(client, user=name, name="a"), user=name, is_login=False)


@pytest.mark.long
def test_a_user_has_a_limited_number_of_connections_and_hears_of_it(limited: tuple[PrivateDaemon, Token]) -> None:
    daemon, admin = limited
    ana = new_user(admin, "ana")

    # Both try until their time is over, so it is short. On a busy machine it can end before the broker's first answer.
    def connect() -> bool:
        with suppress(penstock.Timeout):
            penstock.connect(token=str(ana), retry_for=0.3).close()
            return True
        return False

    def status() -> Any:
        environment = {**os.environ, "PENSTOCK_TOKEN": str(ana)}
        done = run_command(["status", "--timeout", "300ms"], b"", environment, timeout_s=60)
        return done.returncode not in (5, 6) and done  # no primary, time-out

    with ExitStack() as stack:
        clients = [stack.enter_context(penstock.connect(token=str(ana))) for _ in range(4)]
        with pytest.raises(LimitReached, match=r"no further connection of this user.*\[limits\] user_connections"):
            wait_until(connect, "an answer")
        done = wait_until(status, "an answer")
        assert (done.returncode, b"no further connection of this user" in done.stderr) == (7, True)
        wait_for_log(daemon.log, "refused a connection of ana")
        with penstock.connect(token=str(admin)) as other:
            assert other.status()
        clients[0].close()
        with penstock.connect(token=str(ana)) as next_one:
            assert next_one.list_queues() == []


def test_a_user_who_takes_all_he_can_keeps_nobody_from_work(limited: tuple[PrivateDaemon, Token]) -> None:
    _, admin = limited
    bob = new_user(admin, "bob")
    with ExitStack() as stack:
        other = stack.enter_context(penstock.connect(token=str(admin)))
        other.create_queue("work", max_leased=2)
        (endpoint,) = bob.address.nodes
        for _ in range(3):
            greedy = stack.enter_context(RawClient(endpoint, token=bob))
            greedy.hello()
            for sequence in range(-20, -10):
                greedy.say_later("pull", sequence, {"queue": "work", "messages": 1, "wait_ms": 60_000})
        wait_until(lambda: other.status()["parked"] == 30, "the pulls to wait")
        assert greedy.do("create", name="bob.1", kind="queue").status == "ok"
        command = [*PENSTOCK, "queue", "create", "bob.2"]
        refused = subprocess.run(
            command, env={**os.environ, "PENSTOCK_TOKEN": str(bob)}, capture_output=True, text=True
        )
        assert "bob has 1 queues, and the limit is 1 for each user" in refused.stderr
        assert refused.returncode
        other.create_queue("more")
        patient = stack.enter_context(RawClient(endpoint, token=admin))
        patient.hello()
        patient.say_later("pull", -20, {"queue": "work", "messages": 1, "wait_ms": 60_000})
        wait_until(lambda: other.status()["parked"] == 31, "one more")
        other.submit_many("work", range(10))
        assert patient.receive().body["lease"], "two jobs may be leased, and the second one is for another user"


@pytest.mark.long
def test_the_requests_of_a_fast_user_come_later_and_those_of_others_at_once(
    limited: tuple[PrivateDaemon, Token],
) -> None:
    daemon, admin = limited
    eve = new_user(admin, "eve")
    (endpoint,) = eve.address.nodes
    count = round(200 * AVERAGED_S) + 400
    with RawClient(endpoint, token=eve) as flood, penstock.connect(token=str(admin)) as other:
        flood.hello()
        for sequence in range(-count, 0):
            flood.say_later("ping", sequence, {})
        wait_until(lambda: "its user sends more than 200 requests in a second" in daemon.log.read_text(), "the limit")
        assert [flood.receive().sequence for _ in range(count)] == [*range(-count, 0)], "in order, and none is refused"
        backlog, answered = 200 * 100, 0  # The broker takes 100 seconds for these requests.
        for sequence in range(-count - backlog, -count):
            flood.say_later("ping", sequence, {})
        for _ in range(20):
            other.list_queues()
        while flood.socket.poll(0):
            answered += flood.receive().status == "ok"
        assert answered < backlog


@pytest.mark.long
def test_admins_get_in_when_users_have_taken_all_connections_of_the_process(home: Path) -> None:
    daemon = PrivateDaemon(USERS, home / "node")
    daemon.program = ("sh", "-c", f'ulimit -n {OWN_FILES + RESERVED + 8}; exec "$@"', "sh", *PENSTOCK)
    with daemon:
        admin = log_in(address_of(daemon), "admin", password_of(daemon))
        ana = new_user(admin, "ana")
        with ExitStack() as stack:
            for _ in range(8 + RESERVED):
                with suppress(penstock.Timeout, LimitReached):
                    stack.enter_context(penstock.connect(token=str(ana), retry_for=0.1))
            wait_for_log(daemon.log, "the process may not open more files")
            for _ in range(4):
                assert stack.enter_context(penstock.connect(token=str(admin))).list_queues() == []


def test_a_user_may_be_faster_for_a_while() -> None:
    pace, now_s = EventRateLimiter(), 1_000.0
    assert pace.allowance(50, now_s) == 500
    pace.count(50, now_s, 499)
    assert pace.allowance(50, now_s) == 1
    pace.count(50, now_s, 1_000)
    assert [pace.allowance(50, now_s + after_s) for after_s in (0, 1, 10, 100)] == [0, 50, 500, 500]


def test_the_requests_of_a_user_go_on_at_his_rate_over_all_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 1_000.0
    monkeypatch.setattr(flow_control, "time", SimpleNamespace(monotonic=lambda: now_s))
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    gate = ConnectionGate(context, Counters())
    flow = FlowControl(gate, Counters())
    flow.request_rate = 100
    fast, calm = UserLoad(), UserLoad()
    one, two, other = (
        Connection(name, name, Arrival(), load) for name, load in ((b"1", fast), (b"2", fast), (b"3", calm))
    )
    one.arrival.read_count = other.arrival.read_count = 900
    flow.slow_down([one, two, other])
    assert not flow.held_connections, "they are fast, but not for 10 s"
    one.arrival.read_count += 2_000
    flow.slow_down([one, two, other])
    assert [*flow.held_connections] == [b"1", b"2"]
    for number in range(100):
        flow.hold(one, [b"%d" % number])
        flow.hold(two, [b"%d" % number])

    def released() -> list[tuple[bytes, list[bytes]]]:
        flow.release()
        return flow.take(1_000, 1_000_000)

    heard: list[tuple[bytes, list[bytes]]] = []
    for _ in range(10):
        now_s += 0.1
        heard += released()
    assert len(heard) == 100
    for name in (b"1", b"2"):
        of_one = [int(frames[0]) for connection, frames in heard if connection == name]
        assert of_one == [*range(len(of_one))]
        assert len(of_one) == 50
    now_s += 1
    while released():
        now_s += 0.1
    assert one.arrival.held_bytes == two.arrival.held_bytes == 0
    now_s += AVERAGED_S
    assert released() == []
    assert not flow.held_connections
    gate.close()
    context.term()


def test_connections_count_from_the_handshake_on_and_not_twice() -> None:
    load = UserLoad()
    for now_s in (1.0, 2.0, 3.0):
        load.admit(now_s)
    assert load.count_connections(0.0) == 3
    load.identified += 2
    assert load.count_connections(0.0) == 3
    load.closed += 1
    assert load.count_connections(0.0) == 2
    assert load.count_connections(3.5) == 1, "the gate has closed the one that never said hello"
