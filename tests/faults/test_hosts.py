"""The tour of docs/operating/security.md, and the set-up of a cluster, on machines with networks of their own."""

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from kit.examples import blocks, commands, transcript
from kit.reader import missing_line
from kit.waiting import wait_until

from faults.machines import OWN_LINES, Machine
from faults.namespaces import Hosts

pytestmark = pytest.mark.slow

SECURITY, REPLICATION = "operating/security.md", "operating/replication.md"
CONFIGURED = "operating/configured-nodes.md"
PASSWORD = "four random words"


@pytest.fixture
def hosts(short: Path) -> Iterator[Hosts]:
    with Hosts(short) as hosts:
        yield hosts


def follow(machine, page, command, more=""):
    """Type a command of a page, compare its output with the page, and return that output."""
    consoles = [block for block in blocks(page) if block.language == "console" and block.is_run]
    outputs = [shown for block in consoles for _, shown in transcript(block)]
    printed = machine.on_terminal(command + more)
    assert missing_line(outputs[commands(page).index(command)], printed) is None, printed
    return printed


def test_the_tour_of_the_docs_works_on_three_machines(hosts: Hosts) -> None:
    up, first_login, add_ana, login_ana, submit, add_token, login_pool, start_pool = commands(SECURITY)[:8]
    one, two, three = (Machine(hosts, number) for number in (1, 2, 3))
    with contextlib.ExitStack() as stack:
        with one.running(up) as log:
            wait_until(lambda: "Ctrl-C stops both" in log.read_text(), "the pool of the first machine")
            follow(one, SECURITY, first_login)
            follow(one, SECURITY, add_ana, f" --password-stdin <<< '{PASSWORD}'")
            two.ok(f"{login_ana.replace('penstock1:...', one.ok('penstock address'))} --password-stdin", PASSWORD)
            assert len(two.ok(submit).split(",")) == 3
            three.ok(login_pool, one.ok(add_token))
            log = stack.enter_context(three.running(start_pool))
            wait_until(lambda: "ranks are ready" in log.read_text(), "the pool of the third machine")
        stack.enter_context(one.running(f"penstock serve --listen tcp://{one.address}:7470"))
        assert len(two.ok(f"{submit} --timeout 60s").split(",")) == 3, "now only the third machine runs jobs"


@pytest.mark.long
@pytest.mark.parametrize(
    ("system", "version"),
    [pytest.param(system, 4, marks=pytest.mark.long) for system in ("debian", "fedora")] + [("debian", 6)],
)
def test_a_cluster_by_host_names_works_as_the_docs_say(hosts: Hosts, system: str, version: int) -> None:
    init, join, remove = commands(CONFIGURED)
    transfer, status = commands(REPLICATION)
    names = init.rpartition(" --nodes ")[2]
    machines = {name: Machine(hosts, number) for number, name in enumerate(names.split(","), 1)}
    if version == 6:  # the names have no other addresses
        for machine in machines.values():
            machine.address = f"fd77::{machine.number}"
            machine.ok(f"ip address add {machine.address}/64 dev e0 nodad")
    for name, machine in machines.items():
        others = "".join(f"{it.address} {other}\n" for other, it in machines.items() if other != name)
        others += f"{machines['n2'].address} n4\n"  # the new node shares a machine with the one that it replaces
        hosts.write_hosts(machine.number, OWN_LINES[system].format(name=name, address=machine.address) + others)
    first, second, last = machines.values()
    follow(first, CONFIGURED, init)
    with contextlib.ExitStack() as stack:
        logs = []
        for machine in machines.values():
            shutil.copytree(first.home / "cluster" / f"node-{machine.number}", machine.home, dirs_exist_ok=True)
            logs.append(stack.enter_context(machine.running("penstock serve")))
        (founder,) = wait_until(
            lambda: [it for it in machines.values() if (it.data / "admin.login").exists()], "the first user"
        )
        wait_until((last.data / "address").exists, "the address of the cluster")
        login = f"penstock login {last.ok('penstock address')} --user admin --password-stdin"
        last.ok(login, (founder.data / "admin.login").read_text())
        last.ok("penstock queue create work")

        def connected() -> list[bool]:
            return [member["connected"] for member in json.loads(last.ok("penstock --json cluster status"))["members"]]

        wait_until(lambda: connected() == [True] * 3, "all nodes are connected")
        assert all("listens on tcp://0.0.0.0:" in log.read_text() for log in logs)

        shutil.copytree(first.home / "cluster", last.home / "cluster")

        def is_replica():
            last.run("penstock cluster transfer 2")
            return "1\treplica" in last.ok(status)

        # Any node may have won the election, but the page hands over to node 1.
        wait_until(is_replica, "node 1 is a replica")
        follow(last, REPLICATION, transfer)
        follow(last, REPLICATION, status)
        (add,) = re.findall(r"^add +(.*)", follow(last, CONFIGURED, join), re.MULTILINE)
        shutil.copytree(last.home / "node-4", second.home / "node-4")
        stack.enter_context(second.running("-C node-4 penstock serve"))
        last.ok(add)
        wait_until(lambda: "4\treplica" in last.ok(status), "the vote of the new node")
        follow(last, CONFIGURED, remove)
        assert json.loads(last.ok(f"{status} --json"))["spare"] == 1
