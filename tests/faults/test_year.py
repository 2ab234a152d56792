"""What a group meets in a year, on machines of its own: its programs and pools work through all of it."""

import contextlib
import json
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_for_log, wait_until
from upgrade.old_release import LAST, OldRelease, unpack_release

from faults.disk import fill_at_once, small_disk
from faults.machines import OWN_LINES, Machine
from faults.namespaces import Hosts
from penstock.protocol.version import PROTOCOL

pytestmark = pytest.mark.slow

DISK_BYTES = 128 << 20
POOL = "penstock pool start --allow-commands --no-mpi --ranks 1"
LATER = 1_000_000  # the first number of the second publisher
PUBLISHER = """
import itertools, sys, time, penstock
with penstock.connect() as client, client.producer("diary") as producer:
    for number in itertools.count(int(sys.argv[1])):
        while True:
            try:
                producer.send(b"%d" % number).wait()
                break
            except penstock.StorageFull:
                time.sleep(0.05)
        print("published", number, flush=True)
        time.sleep(0.02)
"""
READER = """
import penstock
with penstock.connect() as client:
    print(*{int(message.body) for message in client.replay("diary")})
"""


class Company:
    """Three nodes of the last release, and a client on another machine, where everything else runs. `at`: on which
    machine each node is."""

    def __init__(self, hosts: Hosts, stack: contextlib.ExitStack, old: OldRelease) -> None:
        self._hosts, self._stack = hosts, stack
        self.client = Machine(hosts, 7)
        self.at = {node: Machine(hosts, node) for node in (1, 2, 3)}
        self._names = {f"n{node}": machine for node, machine in self.at.items()}
        self._write_hosts()
        self._daemons: dict[int, contextlib.ExitStack] = {}
        earlier = shlex.join(old.program)
        self.client.ok(f"{earlier} init cluster --nodes n1,n2,n3")
        logs = {}
        for node in self.at:
            self._copy_folder(node)
            logs[node] = self._serve(node, earlier)
        (founder,) = wait_until(
            lambda: [self.at[node] for node, log in logs.items() if "the first user is admin" in log.read_text()],
            "the first user",
        )
        wait_until((founder.data / "address").exists, "the address of the cluster")
        self.log_in("admin", (founder.data / "admin.login").read_text(), founder)

    def log_in(self, user: str, password: str, asked: Machine) -> None:
        """At the client, with the address that a node tells."""
        self.client.ok(f"penstock login {asked.ok('penstock address')} --user {user} --password-stdin", password)

    def _write_hosts(self) -> None:
        """As on Debian: each machine knows itself by a loopback address."""
        lines = {name: f"{machine.address} {name}\n" for name, machine in self._names.items()}
        for name, machine in {**self._names, "client": self.client}.items():
            others = "".join(line for other, line in lines.items() if other != name)
            self._hosts.write_hosts(machine.number, OWN_LINES["debian"].format(name=name) + others)

    def _copy_folder(self, node: int) -> None:
        shutil.copytree(self.client.home / "cluster" / f"node-{node}", self.at[node].home, dirs_exist_ok=True)

    def _serve(self, node: int, program: str = "penstock") -> Path:
        self._daemons[node] = self._stack.enter_context(contextlib.ExitStack())
        return self._daemons[node].enter_context(self.at[node].running(f"{program} serve"))

    def run(self, line: str) -> Path:
        """Start a program on the machine of the client. Returns its output."""
        return self._stack.enter_context(self.client.running(line))

    def upgrade(self, node: int) -> None:
        """As docs/operating/upgrade.md says."""
        self.lead_away(node)
        self._daemons[node].close()
        wait_for_log(self._serve(node), "started node=")
        wait_until(lambda: self.member(node)["connected"] and self.member(node)["lag"] == 0, "the node is back")

    def lead_away(self, node: int) -> None:
        """Another node is the primary afterwards."""
        if self.status()["primary"] == node:
            self.client.ok(f"penstock cluster transfer {min(self.at.keys() - {node})}")

    def lose(self, node: int) -> None:
        """Unplug its machine."""
        self._hosts.plug(self.at[node].number, "down")

    def add(self, node: int, name: str, machine: Machine) -> None:
        """A new node, on a machine that has this name from now on."""
        self.at[node], self._names[name] = machine, machine
        self._write_hosts()
        init = f"penstock --json init cluster/node-{node} --join cluster/node-1/daemon.toml --host {name}"
        add = json.loads(self.client.ok(init))["add"]
        self._copy_folder(node)
        self._serve(node)
        self.client.ok(add)
        wait_until(lambda: self.status()["spare"] == 1, "the new node has a vote")

    def remove(self, node: int) -> None:
        self.client.ok(f"penstock cluster remove {node} --yes")
        del self.at[node]

    def status(self) -> dict[str, Any]:
        """`spare`: how many nodes may still be lost."""
        found: dict[str, Any] = json.loads(self.client.ok("penstock --json cluster status"))
        return found

    def member(self, node: int) -> dict[str, Any]:
        return next(member for member in self.status()["members"] if member["node"] == node)

    def work(self) -> None:
        """In the pool."""
        self.client.ok(f"penstock job wait {self.client.ok('penstock job run -- echo done')}")


@pytest.fixture
def company(short: Path, tmp_path: Path) -> Iterator[Company]:
    old = unpack_release(tmp_path, LAST)
    with Hosts(short) as hosts, contextlib.ExitStack() as stack:
        yield Company(hosts, stack, old)
        for log in sorted(short.glob("*/*.log")):
            print(f"-- {log}\n{log.read_text(errors='replace')[-2000:]}")  # noqa: T201 (pytest shows it after a failure)


def published(log: Path) -> list[int]:
    return [int(number) for number in re.findall(r"^published (\d+)$", log.read_text(), re.MULTILINE)]


def goes_on(log: Path) -> None:
    count = len(published(log))
    wait_until(lambda: len(published(log)) > count, "more messages")


@pytest.mark.long
def test_a_group_works_through_a_year(company: Company, short: Path) -> None:
    client = company.client
    client.ok("penstock topic create diary && penstock queue create commands && penstock queue create reports")
    client.ok("penstock schedule add nightly --queue reports --cron @daily")
    diary = client.ok("penstock token add diary --scope push:diary")
    pool = client.ok("penstock token add pool --scope pull:*")
    (client.home / "publisher.py").write_text(PUBLISHER)
    (client.home / "reader.py").write_text(READER)
    log = company.run(f"PENSTOCK_TOKEN={diary} python publisher.py 0")
    company.run(f"PENSTOCK_TOKEN={pool} {POOL}")
    company.work()

    for node in company.at:
        company.upgrade(node)
        goes_on(log)
    wait_until(lambda: company.status()["protocol"] == PROTOCOL, "all nodes speak the new protocol")

    company.lose(2)
    wait_until(lambda: company.status()["spare"] == 0, "the loss is noticed")
    company.remove(2)
    company.add(4, "n2", Machine(company._hosts, 4))  # under the same name
    goes_on(log)

    company.add(5, "n5", Machine(company._hosts, 5))  # under another one; the old node still works
    company.remove(1)
    new = Machine(company._hosts, 6)
    with small_disk(new.data, DISK_BYTES):
        company.add(6, "n6", new)
        company.remove(3)  # now all machines are others than at first
        goes_on(log)
        company.work()
        company.lead_away(6)
        fill_at_once(new.data / "another-file")
        wait_until(lambda: company.member(6)["room_bytes"] == 0, "the disk is full")
        assert company.status()["spare"] == 1, "it is there all the same"
        (new.data / "another-file").unlink()
        goes_on(log)
        company.work()

        # The administrator leaves. Maria takes over, and has forgotten her password by then.
        client.ok("penstock user add maria --role admin --password-stdin", "a first password")
        client.ok("penstock user add services --role manager --no-password")
        company.at[4].ok("penstock user password maria --config daemon.toml --password-stdin", "a second password")
        company.log_in("maria", "a second password", company.at[5])
        handed = json.loads(client.run("penstock --json user delete admin --hand-over-to services").stdout)["tokens"]
        later = company.run(f"PENSTOCK_TOKEN={handed['diary']} python publisher.py {LATER}")
        company.run(f"PENSTOCK_TOKEN={handed['pool']} {POOL} --name later")
        goes_on(log)  # the old tokens work until she confirms
        client.ok("penstock user delete admin --yes")
        wait_for_log(log, "Unauthenticated")
        goes_on(later)
        company.work()
        (nightly,) = map(json.loads, client.ok("penstock --json schedule list").splitlines())
        assert (nightly["user"], nightly["paused"]) == ("services", False)

        client.ok("penstock token delete diary --of services")  # it has leaked
        wait_for_log(later, "Unauthenticated")
        confirmed = {*published(log), *published(later)}
        assert confirmed <= {*map(int, client.ok("python reader.py").split())}, "nothing confirmed is lost"
        company._stack.close()  # before the disk goes
