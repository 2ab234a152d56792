"""What a group meets in a year, on machines of its own: its programs and pools work through all of it."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

from faults.disk import fill_at_once, small_disk
from faults.machines import OWN_LINES, Machine
from faults.namespaces import Hosts

pytestmark = pytest.mark.slow

DISK_BYTES = 128 << 20
PUBLISHER = """
import itertools, time, penstock
with penstock.connect() as client, client.producer("diary") as producer:
    for number in itertools.count():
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
    """Three nodes, and a client on another machine, where everything else runs. `at`: on which machine each node is."""

    def __init__(self, hosts: Hosts, stack: contextlib.ExitStack) -> None:
        self._hosts, self._stack = hosts, stack
        self.client = Machine(hosts, 7)
        self.at = {node: Machine(hosts, node) for node in (1, 2, 3)}
        self._names = {f"n{node}": machine for node, machine in self.at.items()}
        self._write_hosts()
        self.client.ok("penstock init cluster --nodes n1,n2,n3")
        logs = {node: self._serve(node) for node in self.at}
        (founder,) = wait_until(
            lambda: [self.at[node] for node, log in logs.items() if "the first user is admin" in log.read_text()],
            "the first user",
        )
        wait_until((founder.data / "address").exists, "the address of the cluster")
        login = f"penstock login {founder.ok('penstock address')} --user admin --password-stdin"
        self.client.ok(login, (founder.data / "admin.login").read_text())

    def _write_hosts(self) -> None:
        """As on Debian: each machine knows itself by a loopback address."""
        lines = {name: f"{machine.address} {name}\n" for name, machine in self._names.items()}
        for name, machine in {**self._names, "client": self.client}.items():
            others = "".join(line for other, line in lines.items() if other != name)
            self._hosts.write_hosts(machine.number, OWN_LINES["debian"].format(name=name) + others)

    def _serve(self, node: int) -> Path:
        machine = self.at[node]
        shutil.copytree(self.client.home / "cluster" / f"node-{node}", machine.home, dirs_exist_ok=True)
        return self._stack.enter_context(machine.running("penstock serve"))

    def run(self, line: str) -> Path:
        """Start a program on the machine of the client. Returns its output."""
        return self._stack.enter_context(self.client.running(line))

    def lose(self, node: int) -> None:
        """Unplug its machine."""
        self._hosts.plug(self.at[node].number, "down")

    def add(self, node: int, name: str, machine: Machine) -> None:
        """A new node, on a machine that has this name from now on."""
        self.at[node], self._names[name] = machine, machine
        self._write_hosts()
        init = f"penstock --json init cluster/node-{node} --join cluster/node-1/daemon.toml --host {name}"
        add = json.loads(self.client.ok(init))["add"]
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

    def room(self, node: int) -> int | None:
        """How much may still be published there."""
        rooms: dict[int, int | None] = {member["node"]: member["room_bytes"] for member in self.status()["members"]}
        return rooms[node]

    def work(self) -> None:
        """In the pool."""
        self.client.ok(f"penstock job wait {self.client.ok('penstock job run -- echo done')}")


@pytest.fixture
def company(short: Path) -> Iterator[Company]:
    with Hosts(short) as hosts, contextlib.ExitStack() as stack:
        yield Company(hosts, stack)


def published(log: Path) -> list[int]:
    return [int(number) for number in re.findall(r"^published (\d+)$", log.read_text(), re.MULTILINE)]


def goes_on(log: Path) -> None:
    count = len(published(log))
    wait_until(lambda: len(published(log)) > count, "more messages")


def test_a_group_works_through_a_year(company: Company, short: Path) -> None:
    client = company.client
    client.ok("penstock topic create diary")
    client.ok("penstock queue create commands")
    diary = client.ok("penstock token add diary --scope push:diary")
    pool = client.ok("penstock token add pool --scope pull:*")
    (client.home / "publisher.py").write_text(PUBLISHER)
    (client.home / "reader.py").write_text(READER)
    log = company.run(f"PENSTOCK_TOKEN={diary} python publisher.py")
    company.run(f"PENSTOCK_TOKEN={pool} penstock pool start --allow-commands --no-mpi --ranks 1")
    company.work()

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
        if company.status()["primary"] == 6:
            client.ok("penstock cluster transfer 4")
        fill_at_once(new.data / "another-file")
        wait_until(lambda: company.room(6) == 0, "the disk is full")
        assert company.status()["spare"] == 1, "it is there all the same"
        (new.data / "another-file").unlink()
        goes_on(log)
        company.work()

        client.ok("penstock token delete diary")  # it has leaked
        wait_until(lambda: "Unauthenticated" in log.read_text(), "the end of the publisher without a valid key")
        assert {*published(log)} <= {*map(int, client.ok("python reader.py").split())}, "nothing confirmed is lost"
        company._stack.close()  # before the disk goes
