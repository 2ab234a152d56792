"""Goal: a client uses a broker behind ssh as any other one, also after a connection broke. Method: a stand-in for `ssh`
that runs the command on this machine; test_ssh_logins.py has the real one."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from kit.command_line import run_command
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.connection import ssh_link
from penstock.client.connection.credentials import query_mechanism
from penstock.client.connection.ssh_command import build_ssh_command, explain_failure
from penstock.client.connection.ssh_link import SshLogins
from penstock.common.errors import InvalidArgument, NotFound, PenstockError, Unauthenticated
from penstock.common.text.ssh_addresses import read_ssh

pytestmark = pytest.mark.slow


# It greets, as login shells do, and refuses if there is a file `refuses`. The command outlives a broken connection.
SSH = """#!/bin/sh
[ "$1" != -G ] || exit 0
echo $$ >> "$HOME/started"
for word; do last=$word; done
[ ! -e "$HOME/is_slow" ] || sleep 2
[ ! -e "$HOME/refuses" ] || { cat "$HOME/refuses" >&2; exit 255; }
cd
echo "Welcome to the login node."
mkfifo in.$$ out.$$
sh -c "$last" < in.$$ > out.$$ & far=$!
exec 3<&0
cat <&3 > in.$$ &
exec 3<&-
cat out.$$ & echo $! >> carriers
exec >&-
wait $far
"""
DENIED = "ana@login: Permission denied (publickey,password)."


class Home:
    """The home directory on the other machine."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    @property
    def started(self) -> list[int]:
        """The process ids of all ssh."""
        file = self.folder / "started"
        return [int(line) for line in file.read_text().split()] if file.exists() else []

    def break_connection(self) -> None:
        """The latest one."""
        os.kill(int((self.folder / "carriers").read_text().split()[-1]), signal.SIGKILL)
        os.kill(self.started[-1], signal.SIGKILL)

    def alive(self) -> list[int]:
        return [pid for pid in self.started if Path(f"/proc/{pid}").exists()]


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "ssh").write_text(SSH)
    (programs / "ssh").chmod(0o755)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SHELL", "/bin/sh")
    monkeypatch.setenv("PATH", f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}")
    return Home(tmp_path)


@pytest.fixture
def address(home: Home, daemon: PrivateDaemon, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Of the broker that commands on the other machine use."""
    monkeypatch.setenv("PENSTOCK_ENDPOINT", daemon.endpoint)
    yield "ssh://ana@login.test"
    wait_until(lambda: not home.alive(), "the end of all ssh")


def test_a_lost_connection_comes_back_and_nothing_is_done_twice(address: str, home: Home, queue: str) -> None:
    with penstock.connect(address) as client, client.producer(queue) as producer:
        for first in (0, 30, 60):
            for number in range(first, first + 30):
                producer.send(b"%d" % number)
            if first < 60:
                home.break_connection()
            producer.flush()
        with client.consumer(queue) as consumer:
            messages = consumer.receive_many(100)
            assert [int(each.body) for each in messages] == [*range(90)]
            for each in messages:
                each.ack()
    assert len(home.started) == 3


@pytest.mark.long
def test_who_comes_back_late_still_has_what_it_has_leased(address: str, home: Home, queue: str) -> None:
    """By default, the broker waits for 1.5 s after a connection has ended."""
    with penstock.connect(address) as client, client.consumer(queue) as consumer:
        client.producer(queue).send(b"x").wait()
        message = consumer.receive(20)
        assert message is not None
        (home.folder / "is_slow").touch()
        home.break_connection()
        message.ack().wait()
        assert client.describe(queue).done == 1


@pytest.mark.long
def test_the_client_says_no_farewell_on_a_broken_connection(address, home, queue, monkeypatch):
    """Only the direction from the broker breaks, and the sender wakes after the session has dropped the link."""
    send, write, written = ssh_link.SshLink._send, ssh_link.write_all, []
    monkeypatch.setattr(ssh_link, "write_all", lambda fd, data: (written.append(data), write(fd, data)))

    def send_late(link, local, near):
        def receive(size):
            if not (data := local.recv(size)):
                link._stop_event.wait(20)
            return data

        send(link, SimpleNamespace(recv=receive), near)

    monkeypatch.setattr(ssh_link.SshLink, "_send", send_late)
    with penstock.connect(address) as client, client.consumer(queue) as consumer:
        client.producer(queue).send(b"x").wait()
        message = consumer.receive(20)
        (home.folder / "is_slow").touch()
        home.break_connection()
        assert client.describe(queue).done == 0
        assert ssh_link.FAREWELL not in written
        message.ack().wait()
        assert client.describe(queue).done == 1
    wait_until(lambda: ssh_link.FAREWELL in written, "the farewell of the closed client")


@pytest.mark.long
def test_an_event_loop_and_a_plain_socket_get_there_as_well(address: str, queue: str) -> None:
    import asyncio

    async def names() -> list[str]:
        async with penstock.connect_async([address]) as client:
            return [each.name for each in await client.list_queues()]

    assert queue in asyncio.run(names())
    assert query_mechanism(address) == "NULL"


@pytest.mark.long
def test_who_logs_in_through_ssh_needs_no_other_address(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(home.folder / "config"))
    address = "ssh://ana@login.test/~/waves"
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        (home.folder / "waves").mkdir()
        (home.folder / "waves" / "penstock-data").symlink_to(daemon.data)
        with pytest.raises(Unauthenticated, match="takes encrypted connections only"):
            penstock.connect(address)
        words = ["login", address, "--user", "admin", "--password-stdin"]
        done = run_command(words, (daemon.data / "admin.login").read_bytes(), os.environ, 60)
        assert done.returncode == 0, done.stderr
        with penstock.connect(address) as client:
            assert client.whoami().user == "admin"


def test_a_refused_login_is_an_error_at_once(address: str, home: Home) -> None:
    (home.folder / "refuses").write_text(f"{DENIED}\n")
    with pytest.raises(Unauthenticated, match=r"log in to login\.test: ana@login: Permission denied") as caught:
        penstock.connect(address)
    assert "ssh -l ana login.test" in caught.value.hint
    assert len(home.started) == 1, "a login node shuts out who comes too often"


def test_without_a_daemon_the_error_names_the_machine(
    address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PENSTOCK_ENDPOINT", f"ipc://{tmp_path}/nobody")
    with pytest.raises(penstock.Timeout) as caught:
        penstock.connect(address, retry_for="2s")
    assert f"no broker answers at ipc://{tmp_path}/nobody of {socket.gethostname()}" in caught.value.hint


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_forked_child_does_not_keep_the_connection_open(address: str, home: Home) -> None:
    client = penstock.connect(address)
    reader, writer = os.pipe()
    if not (child := os.fork()):
        os.close(writer)
        os.read(reader, 1)  # until the end of the test
        os._exit(0)
    try:
        client.close()
        wait_until(lambda: not home.alive(), "the end of the ssh")
    finally:
        os.close(writer)
        os.waitpid(child, 0)


def test_others_on_this_machine_cannot_use_the_way(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssh_link, "UNUSED_S", 1.0)
    link = SshLogins().link_to(address)
    wait_until(lambda: link.is_done, "the login")
    host, _, port = link.proxy.rpartition(":")
    with socket.create_connection((host, int(port)), 5) as stranger, pytest.raises(ConnectionError):
        ssh_link.request_socks_host("x" * 33, stranger)
    link.end()


# -- what happens on the other machine ---------------------------------------------------------------------------------


def far(home: Home, address: str, program: str = "penstock") -> subprocess.CompletedProcess[str]:
    """What the shell of the other machine makes of the command. The program there prints where and how it starts."""
    (home.folder / "my waves").mkdir()
    for place in (home.folder / "bin" / program, home.folder / "my waves" / ".venv" / "bin" / "penstock"):
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text('#!/bin/sh\necho "$0|$PWD|$PENSTOCK_CONTEXT|$*"\n')
        place.chmod(0o755)
    path = f"{home.folder / 'bin'}:/usr/bin:/bin"
    words = ["sh", "-c", build_ssh_command(read_ssh(address), may_ask=True, settings={})[-1]]
    return subprocess.run(
        words,
        cwd=home.folder,
        env={"HOME": str(home.folder), "PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.quick
def test_the_address_chooses_program_folder_and_login(home: Home) -> None:
    here = home.folder
    assert far(home, "ssh://login").stdout == f"\n{here}/bin/penstock|{here}||relay\n"
    shutil.rmtree(here / "my waves")
    assert far(home, "ssh://login/~/my%20waves").stdout == f"\n.venv/bin/penstock|{here}/my waves||relay .\n"
    shutil.rmtree(here / "my waves")
    for place in (f"{here}/bin", "~/bin"):
        found = far(home, f"ssh://login?penstock={place}/other&context=lab", "other").stdout
        assert found == f"\n{here}/bin/other|{here}|lab|relay\n"
        shutil.rmtree(here / "my waves")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("address", "code", "said", "error"),
    [
        ("ssh://login/x", 72, "sh: cd: can't cd to /x", NotFound("login has no directory /x")),
        ("ssh://login", 69, "", NotFound("login has no program penstock")),
        ("ssh://login", 127, "python: no libpython", NotFound("penstock cannot start on login: python: no libpython")),
        ("ssh://login", 255, "config: terminating, 1 bad configuration options", InvalidArgument("ssh cannot read")),
        ("ssh://login", 2, "error: No such command 'relay'.", InvalidArgument("Penstock on login is too old")),
        ("ssh://login", 255, "Host key verification failed.", Unauthenticated("ssh cannot log in to login")),
        ("ssh://login", 3, "error: no broker runs\nhint: start it", InvalidArgument("login: no broker runs")),
        ("ssh://login", 5, "error: no broker answers\nhint: start it", None),
        ("ssh://login", 255, "ssh: connect to host login port 22: Connection refused", None),
        (
            "ssh://lgoin",
            255,
            "ssh: Could not resolve hostname lgoin: Name or service not known",
            NotFound("ssh: Could not resolve hostname lgoin"),
        ),
    ],
)
def test_only_what_waiting_does_not_mend_is_an_error(
    address: str, code: int, said: str, error: PenstockError | None
) -> None:
    why, found = explain_failure(read_ssh(address), code, said)
    assert why
    assert type(found) is type(error)
    assert found is None or error is None or found.message.startswith(error.message)


@pytest.mark.quick
def test_a_name_that_was_there_before_may_come_back() -> None:
    logins, missing = SshLogins(), NotFound("ssh: Could not resolve hostname login")
    logins.record_login("ssh://login", "", None)
    logins.record_login("ssh://login", missing.message, missing)
    assert logins.first_outcomes == {"ssh://login": None}
    logins.record_login("ssh://lgoin", missing.message, missing)
    assert logins.first_outcomes["ssh://lgoin"] is missing


def test_a_missing_folder_and_a_missing_program_have_exit_codes_of_their_own(home: Home) -> None:
    assert far(home, "ssh://login/~/nothing").returncode == 72
    shutil.rmtree(home.folder / "my waves")
    assert far(home, "ssh://login?penstock=nothing").returncode == 69
