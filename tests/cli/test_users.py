"""Several people use one broker, each from a machine of his own: here, with a home directory of his own."""

import asyncio
import json
import os
import pty
import re
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.common.options import DEFAULT_ENDPOINT, Options
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK, spawn, stop
from penstock.client.connection.operations import ask, report_pool
from penstock.client.connection.socket import NodeSocket
from penstock.client.login.keys import get_known_address, resolve
from penstock.client.types.info import PoolInfo
from penstock.common.sockets.curve import new_keys, raw
from penstock.protocol.users.addresses import Address, Token

from .conftest import Shell

pytestmark = pytest.mark.slow  # quick tests cover its modules, too

USERS = "[security]\nauth = true\n"
PASSWORD = "four random words"
USAGE, NOT_FOUND, DENIED, REFUSED = 2, 3, 4, 7


@dataclass(frozen=True)
class Person(Shell):
    """Runs `penstock` on a machine of this person."""

    home: Path

    def __call__(self, *words: str, stdin: str | bytes = b"", **variables: str) -> subprocess.CompletedProcess[str]:
        return super().__call__(*words, stdin=stdin, **self.variables, **variables)

    @property
    def variables(self) -> dict[str, str]:
        return {"HOME": str(self.home), "XDG_CONFIG_HOME": "", "PENSTOCK_ENDPOINT": ""}


@pytest.fixture(scope="module")
def daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon(USERS + '[notify.me]\ncommand = ["true"]\n') as daemon:
        yield daemon


@pytest.fixture(scope="module")
def address(daemon: PrivateDaemon) -> str:
    return Shell("").ok("address", "--data", str(daemon.data)).strip()


@pytest.fixture(scope="module")
def admin(daemon: PrivateDaemon, address: str, tmp_path_factory: pytest.TempPathFactory) -> Person:
    person = Person("", tmp_path_factory.mktemp("admin"))
    first = (daemon.data / "admin.login").read_text()
    person.ok("login", address, "--user", "admin", "--password-stdin", stdin=first)
    return person


@pytest.fixture(scope="module")
def client(admin: Person) -> Iterator[penstock.Client]:
    """Has a token of the admin."""
    with penstock.connect(token=admin.ok("token", "add", "python")) as client:
        yield client


@pytest.fixture
def ana(admin: Person, address: str, tmp_path: Path) -> Iterator[Person]:
    """She may push and pull everywhere."""
    admin.ok("user", "add", "ana", "--role", "manager", "--password-stdin", stdin=PASSWORD)
    person = Person("", tmp_path)
    person.ok("login", address, "--user", "ana", "--password-stdin", stdin=PASSWORD)
    yield person
    admin.ok("user", "delete", "ana", "--yes")


@pytest.mark.long
def test_health_needs_a_login_only_to_tell_whether_the_node_is_ready(
    daemon: PrivateDaemon, admin: Person, tmp_path: Path
) -> None:
    stranger = Person("", tmp_path)
    assert stranger.ok("health", "--endpoint", daemon.endpoint) == "ok\n"
    refused = stranger("health", "--ready", "--endpoint", daemon.endpoint)
    assert (refused.returncode, "takes encrypted connections only" in refused.stdout) == (1, True)
    assert admin.ok("health", "--ready", "--timeout", "30s") == "ok\n"


@pytest.mark.long
def test_a_job_of_one_person_runs_in_the_pool_of_another(
    admin: Person, ana: Person, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tour of docs/operating/security.md."""
    admin.ok("queue", "create", "forecast")
    pool = Person("", tmp_path / "pool")
    token = admin.ok("token", "add", "pool", "--scope", "pull:forecast", "--ttl", "90d")
    pool.ok("login", "-", stdin=token)
    for name, value in pool.variables.items():
        monkeypatch.setenv(name, value)
    with (tmp_path / "log").open("wb") as log:
        process = spawn(["pool", "start", "--tasks", "penstock.compute.forecast", "--no-mpi", "--ranks", "1"], log)
    try:
        result = ana.json("job", "submit", "forecast", '{"assets": [0, 1]}', "--wait")
        assert len(result[0]["result"]) == 2
        wait_until(lambda: "\tadmin\n" in ana.ok("pool", "list"), "the pool in the list, with its user")
        assert pool("push", "forecast", "a body").returncode == DENIED
        admin.ok("token", "delete", "pool")
        wait_until(lambda: process.poll() is not None, "the end of the pool")
        assert "refused the token of context admin" in (tmp_path / "log").read_text()
    finally:
        stop(process)


@pytest.mark.long
def test_a_list_of_all_jobs_has_those_that_one_may_see(admin: Person, ana: Person) -> None:
    for queue in ("shared", "secret", "counted"):
        admin.ok("queue", "create", queue)
        admin.ok("job", "submit", queue, "{}")
    admin.ok("role", "set", "guest", "pull:shared", "see:counted")
    admin.ok("user", "roles", "ana", "guest")
    assert [row["id"] for row in ana.json("job", "list")] == ["shared/0"]
    assert {"shared/0", "secret/0", "counted/0"} <= {row["id"] for row in admin.json("job", "list")}


@pytest.mark.long
def test_an_admin_sees_who_is_connected_and_cuts_a_client_off(admin: Person, ana: Person) -> None:
    with penstock.connect(token=ana.ok("token", "add", "script"), name="script.py") as client:
        (row,) = [row for row in admin.json("client", "list") if row["name"] == "script.py"]
        assert (row["user"], row["kind"], row["token"]) == ("ana", "token", "script")
        assert ana("client", "list").returncode == ana("client", "kick", str(row["id"])).returncode == DENIED
        assert admin.json("client", "kick", str(row["id"])) == [{"kicked": row["id"]}]
        assert client.whoami().user == "ana"  # it has connected again
        assert row["id"] not in {row["id"] for row in admin.json("client", "list")}


@pytest.mark.long
def test_everybody_may_do_what_the_roles_allow(admin: Person, ana: Person) -> None:
    assert admin.json("whoami")[0]["grants"] == ["admin"]
    denied = ana("queue", "create", "lab.a")
    assert (denied.returncode, denied.stderr.splitlines()[0]) == (DENIED, "error: ana may not create lab.a")
    admin.ok("role", "set", "lab", "manage:lab.*")
    assert admin.json("user", "roles", "ana", "manager", "lab")[0]["roles"] == ["manager", "lab"]
    ana.ok("queue", "create", "lab.a")
    assert admin.json("user", "show", "ana")[0]["grants"] == ["push:*", "pull:*", "manage:lab.*"]
    assert {role["name"]: role["grants"] for role in admin.json("role", "list")}["lab"] == ["manage:lab.*"]
    assert admin.json("role", "delete", "lab", "--yes") == [{"removed": "lab", "users": ["ana"]}]
    assert ana("queue", "delete", "lab.a", "--yes").returncode == DENIED


@pytest.mark.long
def test_a_name_that_a_user_may_not_see_is_not_proposed(admin: Person, tmp_path: Path) -> None:
    admin.ok("queue", "create", "lob.prices")
    guest = Person("", tmp_path)
    guest.ok("login", "-", stdin=admin.ok("token", "add", "guest", "--scope", "push:lab.*"))
    assert "did you mean 'lob.prices'?" in admin("job", "submit", "lab.prices", "1").stderr
    assert "there is no queue 'lab.prices'\n" in guest("job", "submit", "lab.prices", "1").stderr


@pytest.mark.long
def test_an_admin_logs_a_user_out_who_may_log_in_again(admin: Person, ana: Person) -> None:
    assert admin.json("user", "logout", "ana") == [{"logged_out": "ana"}]
    assert "log in again: penstock login" in ana("whoami").stderr
    ana.ok("login", "--password-stdin", stdin=PASSWORD)


@pytest.mark.long
def test_a_disabled_user_is_out_at_once(admin: Person, ana: Person) -> None:
    admin.ok("user", "disable", "ana")
    assert ana("whoami").returncode == DENIED
    assert {user["name"]: user["disabled"] for user in admin.json("user", "list")} == {"admin": False, "ana": True}
    admin.ok("user", "enable", "ana")
    assert ana.json("whoami")[0]["user"] == "ana"


@pytest.mark.long
def test_a_new_password_ends_all_logins(ana: Person) -> None:
    ana.ok("token", "add", "ci")
    changed = ana("user", "password", "--password-stdin", "--json", stdin=f"{PASSWORD}\nfour other words\n")
    assert '"tokens": ["ci"]' in changed.stdout
    assert "remain valid" in changed.stderr
    assert "log in again: penstock login" in ana("whoami").stderr
    assert ana("login", "--password-stdin", stdin=PASSWORD).returncode == DENIED
    assert ana.json("login", "--password-stdin", stdin="four other words")[0]["context"] == "ana"
    assert [token["name"] for token in ana.json("token", "list")] == ["ci"]
    ana.ok("user", "password", "ana", "--password-stdin", stdin=f"four other words\n{PASSWORD}\n")
    ana.ok("login", "--password-stdin", stdin=PASSWORD)


@pytest.mark.long
def test_the_owner_of_a_node_gets_back_in_without_a_password(daemon: PrivateDaemon, admin: Person) -> None:
    config = daemon.folder / "daemon.toml"
    words = ("user", "password", "admin", "--config", str(config), "--data", str(daemon.data), "--password-stdin")
    Shell("").ok(*words, stdin="the lost one is gone")
    assert admin("whoami").returncode == DENIED
    admin.ok("login", "--password-stdin", stdin="the lost one is gone")


@pytest.mark.long
def test_a_token_that_was_made_beside_a_node_has_the_address_for_others() -> None:
    with PrivateDaemon(f'[node]\nadvertise = "tcp://broker.test:7470"\n{USERS}') as daemon:
        node = ("--config", str(daemon.folder / "daemon.toml"), "--data", str(daemon.data))
        token = Token.parse(Shell("").ok("token", "add", "pool", "--of", "admin", *node))
    assert [*token.address.nodes] == ["tcp://broker.test:7470"]


@pytest.mark.long
def test_a_program_with_a_token_makes_short_ones_for_its_jobs(ana: Person, tmp_path: Path) -> None:
    scheduler = Person("", tmp_path / "scheduler")
    scheduler.ok(
        "login", "-", stdin=ana.ok("token", "add", "ci", "--scope", "push:*", "--scope", "issue", "--ttl", "1d")
    )
    with penstock.connect(token=scheduler.ok("token", "add", "job", "--ttl", "1h", "--scope", "push:a")) as job:
        assert job.whoami().scope == ("push:a",)
        with pytest.raises(penstock.PermissionDenied, match="no right to other keys"):
            job.users.add_token("more")
    refused = scheduler("token", "add", "wide", "--scope", "pull:a")
    assert (refused.returncode, refused.stderr.splitlines()[0]) == (DENIED, "error: this token may not hand on pull:a")
    assert {token["name"]: token["issuer"] for token in ana.json("token", "list")} == {"ci": None, "job": "ci"}
    ana.ok("token", "delete", "ci")
    assert ana.json("token", "list") == []


@pytest.mark.long
def test_without_passwords_people_work_with_tokens(tmp_path: Path) -> None:
    with PrivateDaemon(USERS) as daemon:
        node = ("--config", str(daemon.folder / "daemon.toml"), "--data", str(daemon.data))
        address, first = Shell("").ok("address", *node).strip(), (daemon.data / "admin.login").read_text()
        admin, ana = Person("", tmp_path / "admin"), Person("", tmp_path / "ana")
        admin.ok("login", address, "--user", "admin", "--password-stdin", stdin=first)
        assert "no admin has a token" in admin("user", "passwords", "off", "--yes").stderr
        admin.ok("login", "-", stdin=admin.ok("token", "add", "daily"))
        assert admin.json("user", "passwords", "off", "--yes") == [{"passwords": "off"}]
        wait_until(lambda: not (daemon.data / "admin.login").exists(), "the end of the file with the first password")
        for password in (first, "a wrong password"):
            refused = admin("login", address, "--user", "admin", "--password-stdin", stdin=password)
            assert refused.returncode == DENIED
            assert "if passwords are switched off, or you have none, ask an admin for a token" in refused.stderr
        (added,) = admin.json("user", "add", "ana", "--role", "manager")
        ana.ok("login", "-", stdin=added["token"])
        ana.ok("login", "-", "--context", "laptop", stdin=ana.ok("token", "add", "laptop"))
        assert [token["name"] for token in ana.json("token", "list")] == ["first", "laptop"]
        refused = admin("user", "password", "ana", "--password-stdin", stdin=PASSWORD)
        assert "penstock token add NAME --of ana" in refused.stderr
        assert "no admin has a token left that lasts for a week" in admin("token", "delete", "daily").stderr
        admin.ok("login", "-", stdin=Shell("").ok("token", "add", "rescue", "--of", "admin", *node))
        Shell("").ok("token", "add", "leaked", "--of", "admin", *node)
        assert Shell("").json("token", "delete", "leaked", "--of", "admin", *node) == [{"revoked": "leaked"}]
        assert admin.json("user", "passwords", "on") == [{"passwords": "on"}]
        admin.ok("user", "password", "ana", "--password-stdin", stdin=PASSWORD)
        ana.ok("login", address, "--user", "ana", "--password-stdin", stdin=PASSWORD)


@pytest.mark.long
def test_a_password_file_may_have_spaces_at_the_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "password"
    file.write_bytes(b"  four random words \r\n")
    monkeypatch.setenv("PENSTOCK_ADMIN_PASSWORD_FILE", str(file))
    with PrivateDaemon(USERS) as daemon:
        address = Shell("").ok("address", "--data", str(daemon.data)).strip()
        Person("", tmp_path).ok("login", address, "--user", "admin", "--password-stdin", stdin=file.read_bytes())


@pytest.mark.long
def test_who_has_logged_out_has_no_key_any_more(ana: Person) -> None:
    file = ana.home / ".config" / "penstock" / "contexts.toml"
    before = file.read_text()
    assert ana.json("logout") == [{"logged_out": "ana"}]
    assert ana.json("context", "list") == []
    file.write_text(before)
    assert "refused the key of context ana" in ana("whoami").stderr


@pytest.mark.long
def test_one_of_several_logins_is_used(
    admin: Person, ana: Person, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = admin.ok("token", "add", "second", "--of", "ana", "--scope", "pull:*")
    ana.ok("login", "-", "--context", "reader", stdin=token)
    assert [(row["context"], row["kind"], row["current"]) for row in ana.json("context", "list")] == [
        ("ana", "login", False),
        ("reader", "token", True),
    ]
    assert ana.json("whoami")[0]["scope"] == ["pull:*"]
    ana.ok("context", "use", "ana")
    assert ana.json("whoami")[0]["scope"] is None
    assert ana.ok("address").strip() == address
    ana.ok("context", "delete", "ana")
    assert ana.json("--user", "ana", "whoami")[0]["kind"] == "token"
    monkeypatch.setenv("XDG_CONFIG_HOME", str(ana.home / ".config"))
    hint = "choose reader with `penstock context use NAME`"
    with pytest.raises(penstock.Closed, match=hint), Options().explain_connect_errors([DEFAULT_ENDPOINT]):
        raise penstock.Timeout("nobody is there")


@pytest.mark.long
def test_logins_and_tokens_follow_their_cluster_to_new_nodes(
    ana: Person, address: str, daemon: PrivateDaemon, tmp_path: Path
) -> None:
    """At another address, with the keys that the logins know; or at one that was published, whatever its keys are."""
    file = ana.home / ".config" / "penstock" / "contexts.toml"
    known = Address.parse(address)
    (key,) = known.nodes.values()
    with socket.create_server(("127.0.0.1", 0)) as closed:
        gone = f"tcp://127.0.0.1:{closed.getsockname()[1]}"

    def left_behind(key: str) -> None:
        """The login knows a node that is gone, by this key."""
        text = file.read_text()
        (token,) = re.findall('token = "(.*)"', text)
        old = Token.parse(token)._replace(address=known._replace(nodes={gone: key}))
        file.write_text(text.replace(token, str(old)))

    left_behind(key)
    assert "If the cluster has moved" in ana("--timeout", "300ms", "whoami").stderr
    assert ana.json("whoami", "--endpoint", daemon.endpoint)[0]["user"] == "ana"
    assert ana.json("whoami")[0]["user"] == "ana", "the login has learned it"
    left_behind(new_keys().public)
    assert ana("whoami", "--endpoint", daemon.endpoint).returncode == DENIED, "nobody has told who that is"
    assert ana.json("login", address)[0]["nodes"] == [*known.nodes]
    assert ana.json("whoami")[0]["user"] == "ana"
    (tmp_path / "address").write_text(address)
    ana.ok("login", f"file://{tmp_path}/address")
    left_behind(new_keys().public)
    assert ana.json("whoami")[0]["user"] == "ana"
    assert ana.json("context", "list")[0]["nodes"] == [*known.nodes]
    stranger = Person("", tmp_path / "stranger")
    assert "add --user NAME" in stranger("login", address).stderr
    assert "has no address" in stranger("login", f"file://{file}", "--user", "ana").stderr
    assert "cannot read the address" in stranger("whoami", "--endpoint", "file:///no/such/file").stderr


@pytest.mark.long
def test_a_token_is_pasted_at_a_terminal_which_does_not_show_it(admin: Person, tmp_path: Path) -> None:
    token, person = admin.ok("token", "add", "pasted"), Person("", tmp_path)
    terminal, stdin = pty.openpty()
    question, words = b"Address or token: ", [*PENSTOCK, "login", "-"]
    with subprocess.Popen(
        words, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=os.environ | person.variables,
        start_new_session=True,
    ) as login:  # fmt: skip
        assert login.stderr is not None
        assert login.stderr.read(len(question)) == question
        os.write(terminal, token.encode())
        assert login.wait(60) == 0
    os.close(stdin)
    with pytest.raises(OSError, match="Input/output error"):
        os.read(terminal, 1)
    os.close(terminal)
    assert person.json("whoami")[0]["kind"] == "token"


@pytest.mark.long_except("2-this is no address-login tcp://127.0.0.1:7470 --user ana")
@pytest.mark.parametrize(
    ("code", "wanted", "line"),
    [
        (USAGE, "this is no address", "login tcp://127.0.0.1:7470 --user ana"),
        (USAGE, "its checksum is wrong", "login penstock1:k9kg --user ana"),
        (USAGE, "its checksum is wrong", "login pstk1_k9kg"),
        (
            USAGE,
            "Password of ana is missing\nhint: run this at a terminal, or add --password",
            "login ADDRESS --user ana",
        ),
        (USAGE, "stdin has no line for: Password of ana", "login ADDRESS --user ana --password-stdin"),
        (USAGE, "the address is missing", "login --user bob"),
        (USAGE, "stdin is empty", "login -"),
        (DENIED, "bob has not logged in", "--user bob whoami"),
        (NOT_FOUND, "there is no context 'lab'", "logout lab"),
        (NOT_FOUND, "there is no context 'lab'", "context use lab"),
        (NOT_FOUND, "there is no context 'lab'", "context delete lab"),
        (NOT_FOUND, f"there is no directory {Path.cwd()}/no/such/folder", "address --data no/such/folder"),
        (REFUSED, "user admin exists", "user add admin --password-stdin < four random words"),
        (USAGE, "the password has 5 characters", "user add bob --password-stdin < short"),
        (NOT_FOUND, "there is no role 'boss'", "user add bob --role boss --password-stdin < four random words"),
        (NOT_FOUND, "there is no user 'bob'", "user show bob"),
        (NOT_FOUND, "there is no user 'bob'", "user disable bob"),
        (NOT_FOUND, "there is no user 'bob'", "user logout bob"),
        (USAGE, "add --yes", "user passwords off"),
        (USAGE, "role lab cannot have the right issue", "role set lab issue"),
        (NOT_FOUND, "there is no user 'bob'", "user enable bob"),
        (NOT_FOUND, "there is no user 'bob'", "user delete bob --yes"),
        (NOT_FOUND, "there is no user 'bob'", "user roles bob other"),
        (NOT_FOUND, "there is no user 'bob'", "user password bob --password-stdin < four random words"),
        (NOT_FOUND, f"there is no directory {Path.cwd()}/no/such/folder", "user password admin --data no/such/folder"),
        (NOT_FOUND, "has no users", "user password admin --data ."),
        (USAGE, "Missing argument 'ROLES", "user roles admin"),
        (USAGE, "admin is the last admin", "user roles admin other"),
        (USAGE, "admin is the last admin", "user disable admin"),
        (USAGE, "admin is the last admin", "user delete admin --yes"),
        (USAGE, "add --yes", "user delete admin"),
        (USAGE, "'look:a' has no right", "role set lab look:a"),
        (USAGE, "does not say for which queues", "role set lab push"),
        (USAGE, "role manager is built in", "role set manager push:a"),
        (USAGE, "role manager is built in", "role delete manager --yes"),
        (NOT_FOUND, "there is no role 'lab'", "role delete lab --yes"),
        (USAGE, "'look:a' has no right", "token add t --scope look:a"),
        (USAGE, "is not a duration", "token add t --ttl soon"),
        (NOT_FOUND, "there is no user 'bob'", "token add t --of bob"),
        (USAGE, "--of is missing", "token add t --data ."),
        (NOT_FOUND, "there is no user 'bob'", "token list bob"),
        (NOT_FOUND, "penstock token list shows the names", "token delete t"),
        (USAGE, "--of is missing", "token delete t --data ."),
    ],
)
def test_a_mistake_is_named_and_changes_nothing(
    admin: Person, client: penstock.Client, address: str, code: int, wanted: str, line: str
) -> None:
    def state() -> Any:
        users = client.users
        return users.list(), users.roles(), users.tokens(), (admin.home / ".config/penstock/contexts.toml").read_text()

    before = state()
    words, _, stdin = line.replace("ADDRESS", address).partition(" < ")
    done = admin(*words.split(), stdin=stdin)
    assert (done.returncode, done.stdout) == (code, ""), done.stderr
    assert wanted in done.stderr
    assert state() == before


@pytest.mark.long
def test_another_user_takes_over_what_ends_with_one_who_leaves(client: penstock.Client, admin: Person) -> None:
    """Pools and CI get new tokens before the old ones end."""
    users = client.users
    client.create_queue("reports")
    users.add("olaf", roles=["manager"])
    users.add("services", roles=["other"])
    key, address = new_keys(), get_known_address(client._connection)
    client._connection.call("key_add", {"public": raw(key.public), "kind": "login", "user": "olaf"})
    with (
        penstock.connect(token=users.add_token("ci", ["push:reports"], user="olaf"), name="ci") as ci,
        penstock.connect(token=str(Token(address, key.secret))) as pool,
    ):
        ci.schedules.add("nightly", "reports", cron="@daily")
        about = PoolInfo("n1", 7, "work", "ready", ("reports",), 2, 1, 3, 0, 0, "tasks", 0)
        pool._run(report_pool(about))
        hand_over = ("user", "delete", "olaf", "--hand-over-to", "services")
        refused = admin(*hand_over)
        assert (refused.returncode, "push:reports, pull:reports" in refused.stderr) == (USAGE, True)
        assert [info.user for info in client.schedules.list() if info.name == "nightly"] == ["olaf"]
        users.set_roles("services", ["manager"])
        handed = admin(*hand_over, "--json")
        made = json.loads(handed.stdout)["tokens"]
        assert made.keys() == {"ci", "pool-n1"}
        for line in ("the token ci for push:reports", "the pool work on n1, which works on reports and has 3 jobs"):
            assert line in handed.stderr
        assert "olaf is still there" in handed.stderr
        assert ci.whoami().user == pool.whoami().user == "olaf"
        assert admin.json("user", "delete", "olaf", "--yes") == [
            {"removed": "olaf", "tokens": ["ci"], "clients": ["ci", pool._connection.name], "pools": ["work"]}
        ]
        with pytest.raises(penstock.PenstockError):
            ci.whoami()
    with penstock.connect(token=made["ci"]) as ci, penstock.connect(token=made["pool-n1"]) as pool:
        assert (ci.whoami().user, ci.whoami().scope) == ("services", ("push:reports",))
        assert pool.whoami().scope == ("pull:reports",)
    info = client.schedules.get("nightly")
    assert (info.user, info.paused) == ("services", False)


@pytest.mark.long
def test_a_schedule_that_stops_with_a_right_is_reported_at_once(client: penstock.Client, admin: Person) -> None:
    client.create_queue("chores")
    client.users.add("nora", roles=["manager"])
    with penstock.connect(token=client.users.add_token("all", user="nora")) as nora:
        nora.schedules.add("sweep", "chores", every="1h")
    assert (
        "have stopped, because their owners have lost the right to push: sweep"
        in admin("user", "roles", "nora", "other").stderr
    )
    assert "Schedule sweep" in admin("health", "--all").stdout
    assert "sweep" not in admin("user", "roles", "nora", "manager").stderr
    assert client.users.remove("nora") == ("sweep",)
    assert admin.json("schedule", "give", "sweep", "admin")[0]["paused"] is False
    client.delete("chores")


@pytest.mark.long
def test_the_python_client_manages_users_too(client: penstock.Client, address: str) -> None:
    assert client.whoami().kind == "token"
    assert client.users.add("bob", PASSWORD, ["other"]) == client.users.get("bob")
    with penstock.connect(address, "bob", PASSWORD) as bob:
        assert bob.whoami().roles == ("other",)
    (password,) = client._connection.call("keys", {"user": "bob"}).body["items"]
    assert password["kind"] == "password", "the login ends with the client that made it"
    penstock.connect(address, "bob", PASSWORD).logout()
    client.users.remove("bob")
    with pytest.raises(penstock.InvalidArgument, match="has not logged in"):
        client.logout()


@pytest.mark.long
def test_a_slow_client_gets_the_reply_to_the_request_that_revokes_its_key(client, address, monkeypatch):
    send, closed = NodeSocket.send, []

    def send_and_stall(socket, frames):
        send(socket, frames)
        if b"key_" in b"".join(frames):
            closed.append(bool(socket._monitor.poll(30_000)))

    client.users.add("slow", PASSWORD, ["other"])
    token = client.users.add_token("own", user="slow")
    with penstock.connect(address, "slow", PASSWORD) as person, penstock.connect(token=token) as program:
        with monkeypatch.context() as patch:
            patch.setattr(NodeSocket, "send", send_and_stall)
            person.logout()
            assert program.users.revoke_token("own")
            assert penstock.change_password(address, "slow", PASSWORD, PASSWORD * 2) == ()
        assert closed == [True] * 3, "the broker closed each connection before the client read the reply"
    penstock.connect(address, "slow", PASSWORD * 2).close()
    client.users.remove("slow")


def test_an_event_loop_goes_on_while_a_password_becomes_a_key(admin: Person) -> None:
    token = admin.ok("token", "add", "loop").strip()

    async def add() -> int:
        turns = 0
        async with penstock.connect_async(token=token) as client:
            adding = asyncio.create_task(client.users.add("eve", PASSWORD))
            while not adding.done():
                await asyncio.sleep(0.001)
                turns += 1
            assert (await adding).name == "eve"
            await client.users.remove("eve")
        return turns

    assert asyncio.run(add()) > 10


@pytest.mark.long
def test_who_may_only_push_waits_for_his_jobs_and_reads_them_in_all_ways(
    client: penstock.Client, admin: Person, tmp_path: Path
) -> None:
    client.create_queue("own")
    token, ci = client.users.add_token("own", ["push:own"]), Person("", tmp_path)
    with penstock.connect(token=token) as pusher, client.consumer("own", prefetch=0) as consumer:
        ids = pusher.submit_many("own", range(3)).id
        with pytest.raises(penstock.Timeout):
            pusher.job_array(ids).wait(0)
        for _ in range(3):
            consumer.receive(30).complete("fine").wait()
        assert pusher.job_array(ids).wait(30) == {"done": 3}
        assert pusher.job_array(ids).results(30) == ["fine"] * 3
        assert [job.result() for job in pusher.as_completed([pusher.job("own/1")], 30)] == ["fine"]
    for words in (("wait", "own/0"), ("wait", ids), ("result", ids), ("result", ids, "--csv", "-"), ("show", "own/0")):
        done = ci("job", *words, PENSTOCK_TOKEN=token)
        assert done.returncode == 0, (words, done.stderr)
    assert "no record matches" in admin("audit", "list", "--key", "onw").stderr


def test_the_data_of_a_node_are_found_beside_its_configuration(daemon: PrivateDaemon, tmp_path: Path) -> None:
    (tmp_path / "of-this-node").symlink_to(daemon.data)
    (tmp_path / "daemon.toml").write_text('[node]\ndata = "./of-this-node"\n')
    assert Shell("").ok("address", "--config", str(tmp_path / "daemon.toml")).startswith("penstock1:")


def pusher(client: penstock.Client, name: str, queue: str) -> penstock.Client:
    client.create_queue(queue, exist_ok=True)
    client.users.set_role(queue, [f"push:{queue}"])
    client.users.add(name, roles=[queue])
    return penstock.connect(token=client.users.add_token("t", user=name))


def test_deleting_a_user_names_their_unfinished_jobs_and_watches(admin: Person, client: penstock.Client) -> None:
    with pusher(client, "jo", "left") as jo, pusher(client, "joe", "left") as joe:
        for each in (jo, jo, joe, jo):
            each.submit("left", {})
        jo.job("left/0").cancel()
        jo._run(ask("job_notify", queue="left", jobs=[(0, 2)], to="me"))
    assert "unfinished jobs: left/1,3" in admin("user", "delete", "jo").stderr
    (told,) = admin.json("user", "delete", "jo", "--yes")
    assert (told["unfinished_jobs"], told["watches"]) == (["left/1,3"], ["left/0-1 (to me)"])


@penstock.task(queue="stepped")
def stepped() -> Any:
    job = penstock.current_job()
    return job.step("charge", lambda: "again"), job.parent_results()


def test_a_user_who_may_only_push_debugs_their_own_job(client: penstock.Client) -> None:
    with pusher(client, "dora", "stepped") as dora, client.consumer("stepped", prefetch=0) as consumer:
        parent = dora.submit("stepped", {})
        job = dora.submit("stepped", {}, task="stepped", after=[parent])
        consumer.receive(60).complete(1).wait()
        consumer.receive(60).reject("no").wait()
        assert [*job.run_here(current=True)] == ["again", [1]]


@pytest.mark.parametrize("others", [0, 2])
def test_a_token_works_beside_a_node_that_it_does_not_know(
    client: penstock.Client, others: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = Token.parse(client.users.add_token(f"before {others}"))
    (known,) = token.address.nodes
    nodes = {**token.address.nodes, **{f"ipc://{tmp_path}/{n}": new_keys().public for n in range(others)}}
    text = str(token._replace(address=token.address._replace(nodes=nodes)))
    monkeypatch.setenv("PENSTOCK_ENDPOINT", f"ipc://{tmp_path}/new,{known}")
    assert resolve(None, None, None, text, 0)[0] == [known]
    with penstock.connect(token=text) as connected:
        assert connected.whoami().user == "admin"


@pytest.mark.long
def test_a_second_user_can_log_in_beside_a_valid_login(admin: Person, ana: Person, address: str) -> None:
    admin.ok("user", "add", "ben", "--password-stdin", stdin=PASSWORD)
    (row,) = ana.json("login", address, "--user", "ben", "--password-stdin", stdin=PASSWORD)
    admin.ok("user", "delete", "ben", "--yes")
    assert (row["user"], row["current"]) == ("ben", True)
