"""Goal: if `ssh login` works for the user, so does ssh://login. Method: the real `ssh` and `sshd` on loopback, with the
configurations that users have."""

import getpass
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.connection import ssh_link
from penstock.client.connection.ssh_command import build_ssh_command
from penstock.client.connection.ssh_link import SshLink, SshLogins
from penstock.common.errors import NotFound, Unauthenticated
from penstock.common.text.ssh_addresses import read_ssh

pytestmark = pytest.mark.slow

ADDRESS = "ssh://login"
SHARING = "Host login\nControlMaster auto\nControlPath {home}/shared\n"
JUMP = "Host login\nProxyJump gate\nHost gate\nIdentityFile {home}/locked\n"
SSH = """
Host login
IdentityFile {home}/key
Host *
HostName 127.0.0.1
Port {port}
IdentityAgent none
UserKnownHostsFile {home}/known_hosts
StrictHostKeyChecking accept-new
"""
SSHD = """
HostKey {home}/key
AuthorizedKeysFile {home}/authorized
KexAlgorithms curve25519-sha256
StrictModes no
UsePAM no
ForceCommand . {home}/environment; cd; exec "$SHELL" -c "$SSH_ORIGINAL_COMMAND"
"""


class Site:
    """An sshd that is started for each connection to a loopback port, and the user's ssh configuration for it."""

    def __init__(self, home: Path, endpoint: str) -> None:
        self.home = home
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.servers: list[subprocess.Popen[bytes]] = []
        for key, secret in (("key", ""), ("locked", "secret")):
            subprocess.run(["ssh-keygen", "-qt", "ed25519", "-a", "1", "-N", secret, "-f", home / key], check=True)
        self.write("authorized", (home / "key.pub").read_text() + (home / "locked.pub").read_text())
        self.write("bin/ssh", f'#!/bin/sh\nexec {shutil.which("ssh")} -F {home}/ssh_config "$@"\n')
        self.write("person", f"#!/bin/sh\necho >> {home}/asked\necho secret\n")
        self.write("environment", f"export HOME={home} SHELL=/bin/sh PATH=/usr/bin:/bin PENSTOCK_ENDPOINT={endpoint}\n")
        (home / ".venv").symlink_to(sys.prefix)
        self.configure()
        self.thread = threading.Thread(target=self._serve)
        self.thread.start()

    def write(self, name: str, text: str) -> None:
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_text(text)
        (self.home / name).chmod(0o700)

    def export(self, variable: str) -> None:
        self.write("environment", f"{(self.home / 'environment').read_text()}export {variable}\n")

    def configure(self, ssh: str = "", sshd: str = "") -> None:
        self.write("ssh_config", (ssh + SSH).format(home=self.home, port=self.listener.getsockname()[1]))
        self.write("sshd_config", (sshd + SSHD).format(home=self.home))

    def phone(self, wait: str, ssh: str = "") -> None:
        """Make the server silent during each login, as it is while it waits for a second factor."""
        self.write("phone", f"[ -e $0.$PPID ] || {{ touch $0.$PPID; {wait}; }}\ncat {self.home}/authorized\n")
        ask = f"AuthorizedKeysCommand /bin/sh {self.home}/phone\nAuthorizedKeysCommandUser {getpass.getuser()}\n"
        self.configure(ssh, f"AuthorizedKeysFile none\n{ask}")

    @property
    def prompts(self) -> int:
        return len((self.home / "asked").read_text())

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                with self.listener.accept()[0] as peer:
                    words = ["/usr/sbin/sshd", "-i", "-E", f"{self.home}/log", "-f", f"{self.home}/sshd_config"]
                    self.servers.append(subprocess.Popen(words, stdin=peer, stdout=peer, start_new_session=True))

    def close(self) -> None:
        subprocess.run(["ssh", "-O", "exit", "login"], capture_output=True, check=False)
        self.listener.shutdown(socket.SHUT_RDWR)
        self.thread.join()
        self.listener.close()
        for server in self.servers:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()


@pytest.fixture
def short() -> Iterator[Path]:
    """Yield a directory whose path is short enough for the socket of a shared connection."""
    with TemporaryDirectory(prefix="ssh-") as directory:
        yield Path(directory)


@pytest.fixture
def site(short: Path, daemon: PrivateDaemon, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    if not Path("/usr/sbin/sshd").exists():
        pytest.skip("the server of OpenSSH is missing")
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    site = Site(short, daemon.endpoint)
    monkeypatch.setenv("PATH", f"{short}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("SSH_ASKPASS", f"{short}/person")
    monkeypatch.setenv("SSH_ASKPASS_REQUIRE", "force")
    yield site
    site.close()


def attempt(logins: SshLogins) -> SshLink:
    """Log in once, and end the connection."""
    link = SshLink(ADDRESS, logins)
    try:
        wait_until(lambda: link.is_done, "the end of the login")
    finally:
        link.end()
    return link


def test_a_configuration_for_a_mac_and_for_interactive_logins_works(site: Site) -> None:
    site.configure("IgnoreUnknown UseKeychain\nUseKeychain yes\nRemoteCommand tmux\nRequestTTY force\n")
    penstock.connect(ADDRESS).close()


@pytest.mark.parametrize(
    ("configured", "passed"),
    [
        ("", {"ConnectTimeout=10", "ServerAliveInterval=15", "ServerAliveCountMax=10"}),
        ("ConnectTimeout 60\nServerAliveInterval 60\n" + SHARING + "ControlPersist 8h\n", set()),
        ("ServerAliveInterval 60\n" + JUMP, set()),
    ],
)
def test_timeouts_leave_time_for_a_person_and_respect_the_configuration(
    site: Site, configured: str, passed: set[str]
) -> None:
    site.configure(configured)
    words = build_ssh_command(read_ssh(ADDRESS), may_ask=True)
    assert {word for word in words if word.startswith(("Con", "ServerAlive"))} == passed


@pytest.mark.long
def test_a_second_factor_may_take_its_time(site: Site) -> None:
    site.phone("sleep 20")
    penstock.connect(ADDRESS).close()
    assert len([*site.home.glob("phone.*")]) == 1


def test_an_unconfirmed_login_is_not_repeated(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssh_link, "INTERACTIVE_LOGIN_S", 0.5)
    site.phone("sleep 5", "ServerAliveInterval 1\nServerAliveCountMax 1\n")
    with pytest.raises(Unauthenticated, match="the login to login was not completed"):
        penstock.connect(ADDRESS)
    assert len(site.servers) == 1


@pytest.mark.long
def test_a_missing_broker_does_not_cause_a_second_prompt(site: Site) -> None:
    site.configure(JUMP)
    site.export(f"PENSTOCK_ENDPOINT=ipc://{site.home}/nobody")
    logins = SshLogins()
    attempt(logins)
    attempt(logins)
    assert site.prompts == 1
    error = logins.add_failure_hint(penstock.Timeout("no answer"))
    assert error is not None
    assert "no broker answers" in error.hint


def test_a_login_that_reached_no_server_may_still_prompt(site: Site) -> None:
    logins = SshLogins()
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        site.configure(f"Port {closed.getsockname()[1]}\n{JUMP}")
        assert attempt(logins).resolved_endpoint is None
    site.configure(JUMP)
    assert attempt(logins).resolved_endpoint is not None


@pytest.mark.long
def test_a_jump_host_neither_prompts_again_nor_gets_an_empty_password(site: Site) -> None:
    site.configure(JUMP)
    logins = SshLogins()
    assert attempt(logins).resolved_endpoint is not None
    assert "a jump host asks for input" in attempt(logins).failure_reason
    assert site.prompts == 1
    assert "Failed" not in (site.home / "log").read_text()


@pytest.mark.long
def test_closing_a_client_leaves_other_sessions_alone(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssh_link, "END_S", 0.1)
    site.configure(SHARING)
    with ExitStack() as stack:
        with penstock.connect(ADDRESS):
            links = [link for link in ssh_link._links if link._thread.is_alive()]
            words = ["ssh", "login", "echo in; cat"]
            shell = stack.enter_context(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            assert shell.stdout is not None
            assert shell.stdout.readline() == b"in\n"
        wait_until(lambda: not any(link._thread.is_alive() for link in links), "the end of the client's ssh")
        assert shell.communicate(b"still here", 20)[0] == b"still here"
    assert len(site.servers) == 1


@pytest.mark.long
def test_a_silent_shared_connection_is_bypassed_and_kept(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssh_link, "SHARED_S", 0.3)
    site.configure(SHARING + "ControlPersist 60\n")
    subprocess.run(["ssh", "login", "true"], stdin=subprocess.DEVNULL, check=True)
    os.killpg(site.servers[0].pid, signal.SIGSTOP)
    logins = SshLogins()
    logins.may_ask = False
    assert attempt(logins).resolved_endpoint is not None
    assert len(site.servers) == 2
    site.write("authorized", "")
    assert "run `ssh -O exit login`" in attempt(logins).failure_reason
    os.killpg(site.servers[0].pid, signal.SIGCONT)
    subprocess.run(["ssh", "login", "true"], stdin=subprocess.DEVNULL, check=True)


def test_the_path_of_a_tcsh_login_is_searched(site: Site) -> None:
    if not (tcsh := shutil.which("tcsh")):
        pytest.skip("tcsh is missing")
    site.export(f"SHELL={tcsh}")
    (site.home / ".venv").unlink()
    site.write(".login", f"echo Welcome\nsetenv PATH {sys.prefix}/bin:$PATH\n")
    penstock.connect(ADDRESS).close()


@pytest.mark.long
def test_a_python_from_a_module_is_explained_and_works_with_the_login_profile(site: Site) -> None:
    # The message and the exit code are those of glibc's dynamic loader.
    said = "python: error while loading shared libraries: libpython3.12.so"
    check = f'[ "$LD_LIBRARY_PATH" = /module ] || {{ echo "{said}" >&2; exit 127; }}'
    (site.home / ".venv").unlink()
    site.write(".venv/bin/penstock", f'#!/bin/sh\n{check}\nexec {sys.prefix}/bin/penstock "$@"\n')
    with pytest.raises(NotFound, match=f"penstock cannot start on login: .*{said}") as caught:
        penstock.connect(ADDRESS)
    assert "module load" in caught.value.hint
    site.write(".profile", "export LD_LIBRARY_PATH=/module\n")
    penstock.connect(ADDRESS).close()


def test_the_pause_between_logins_stays_at_its_maximum_during_a_long_outage() -> None:
    logins = SshLogins()
    logins.first_outcomes["ssh://far"] = None
    logins._failures["ssh://far"] = 5_000
    assert logins._pause_s("ssh://far") == ssh_link.PAUSE_MAX_S
