"""Goal: work for a broker that only ssh reaches is done once, whatever becomes of the connections. Method: the real
`sshd` and `ssh`, on two machines with networks of their own; docs/operating/ssh.md has the commands."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from kit.examples import commands
from kit.waiting import wait_until

import penstock
from faults.namespaces import Hosts
from faults.test_hosts import Machine

pytestmark = pytest.mark.slow

SSHD = """
ListenAddress {address}
HostKey {home}/host_key
AuthorizedKeysFile {home}/key.pub
StrictModes no
UsePAM no
PidFile none
"""
SSH = """
IdentityFile {home}/key
UserKnownHostsFile {home}/known_hosts
"""
JOBS = 60
WAVE = 20  # the connection breaks once in each; the next one begins only when there is a new connection
SUBMIT = f"""
import penstock
with penstock.connect() as client:
    total = 0
    for first in range(0, {JOBS}, {WAVE}):
        jobs = [client.submit("waves", {{"x": x}}) for x in range(first, first + {WAVE})]
        total += sum(job.result(timeout=60) for job in jobs)
    print(total)
"""


class LoginNode:
    """The first machine has a broker at a private socket, and lets in whoever has the key of the second one."""

    def __init__(self, hosts: Hosts) -> None:
        self.machine, self.home = (Machine(hosts, number) for number in (1, 2))
        folder = self.machine.home
        for key in ("host_key", "key"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(folder / key)], check=True)
        (folder / "sshd_config").write_text(SSHD.format(address=self.machine.address, home=folder))
        (self.home.home / "ssh_config").write_text(SSH.format(home=self.home.home))
        host_key = (folder / "host_key.pub").read_text()
        (self.home.home / "known_hosts").write_text(f"{self.machine.address} {host_key}")
        (folder / "key").rename(self.home.home / "key")
        program = self.home.home / "bin" / "ssh"  # the configuration of a user is in the home directory of the system
        program.parent.mkdir()
        program.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {self.home.home}/ssh_config "$@"\n')
        program.chmod(0o755)
        self.waves = folder / "waves"
        self.waves.mkdir()
        (self.waves / ".venv").symlink_to(sys.prefix)
        self.address = f"ssh://root@{self.machine.address}{self.waves}"
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
        self.sshd = subprocess.Popen(
            [*hosts.inside(1), "/usr/sbin/sshd", "-D", "-e", "-f", str(folder / "sshd_config")],
            stderr=subprocess.DEVNULL,
        )

    def at_home(self, line: str) -> str:
        return self.home.ok(f"export PATH=~/bin:$PATH PENSTOCK_ENDPOINT={self.address}; {line}")

    def logins(self) -> list[int]:
        """The processes of sshd that serve one connection each."""
        return [*map(int, Path(f"/proc/{self.sshd.pid}/task/{self.sshd.pid}/children").read_text().split())]


@pytest.fixture
def login_node(short: Path) -> Iterator[LoginNode]:
    if not Path("/usr/sbin/sshd").exists():
        pytest.skip("the server of OpenSSH is missing")
    with Hosts(short) as hosts:
        node = LoginNode(hosts)
        try:
            yield node
        finally:
            node.sshd.terminate()
            node.sshd.wait()


def test_jobs_from_home_run_once_though_the_connection_breaks(login_node: LoginNode) -> None:
    ran: Counter[int] = Counter()
    broken: list[int] = []
    serve, export, *at_home = commands("operating/ssh.md")
    with contextlib.ExitStack() as stack:
        stack.enter_context(login_node.machine.running(f"-C {login_node.waves} {serve}"))
        socket = login_node.waves / "penstock-data" / "socket"
        wait_until(socket.exists, "the broker")
        client = stack.enter_context(penstock.connect(f"ipc://{socket}"))
        client.create_queue("waves")
        assert len(login_node.machine.ok("ss -Hltn").splitlines()) == 1, "only the port of ssh is open"

        def work() -> None:
            with client.consumer("waves", prefetch=1) as consumer:
                while sum(ran.values()) < JOBS and (message := consumer.receive(30)) is not None:
                    ran[message.arguments["x"]] += 1
                    if len(ran) % WAVE == 5:
                        broken.append(len(login_node.logins()))
                        for pid in login_node.logins():
                            os.kill(pid, signal.SIGKILL)
                    message.complete(1)

        worker = threading.Thread(target=work)
        worker.start()
        (login_node.home.home / "submit.py").write_text(SUBMIT)
        assert login_node.at_home("python submit.py") == str(JOBS)
        worker.join()
        assert broken == [1, 1, 1]
        assert ran == dict.fromkeys(range(JOBS), 1)
        assert client.describe("waves").done == JOBS

        assert export.startswith("export PENSTOCK_ENDPOINT=ssh://")
        assert [login_node.at_home(each) != "" for each in at_home] == [True] * 3
    wait_until(lambda: not login_node.logins(), "the end of all connections")
