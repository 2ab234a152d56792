"""Five hosts live through a year under steady load, with the commands of the page on replication."""

import contextlib
import json
import re
import shlex

import pytest
from kit.services import read_command, write_stand_ins
from kit.waiting import wait_until

from faults.namespaces import Hosts
from faults.test_joining import PAGE, Host
from penstock.cli.local.processes import stop
from penstock.protocol.users.addresses import Token

pytestmark = [pytest.mark.slow, pytest.mark.long]

MODEL = """
import os, socket, time
from penstock import task

@task(queue="model")
def model(x, gate=""):
    factor = int(open("factor.txt").read())
    time.sleep(0.3)
    while gate and not os.path.exists(gate):
        time.sleep(0.1)
    return [factor * x, socket.gethostname()]
"""
LOAD = """
import os, time, penstock

with penstock.connect(retry_for=None) as client:
    jobs = []
    while not os.path.exists("enough") and len(jobs) < 10_000:
        jobs += [client.submit("model", {"x": len(jobs) + at}) for at in range(12)]
        jobs[-12].wait()
        time.sleep(0.5)
    results = [job.result(100) for job in jobs]
assert [value for value, _ in results] == [2 * x for x in range(len(jobs))]
print("all right on", *sorted({host for _, host in results}))
"""
UP = "penstock up --tasks model --join -"


def of_manual(line):
    """Return a command after checking that the page has it, if only for another host."""
    page = re.sub(r"n\d", "N", PAGE.read_text())
    command = re.sub(r"n\d", "N", line)
    assert f"N$ {command}\n" in page or f"`{command}`" in page
    return line


class Lab:
    def __init__(self, network, stack):
        self.hosts = [Host(network, number, stack) for number in range(1, 6)]
        self.desk = self.hosts[1]  # The admin works on this host, which never fails.
        for host in self.hosts:
            (host.home / "model.py").write_text(MODEL)
            (host.home / "factor.txt").write_text("2")
            write_stand_ins(host.home / "bin")

    def do(self, line):
        return self.desk.ok(of_manual(line))

    def phases(self):
        return {row[0]: row[3] for row in map(str.split, self.do("penstock pool list").splitlines())}

    def wait_for_pool(self, host, phase="ready"):
        wait_until(lambda: self.phases().get(f"n{host.number}") == phase, f"the pool on n{host.number} is {phase}", 90)

    def wait_for_voters(self):
        wait_until(lambda: self.desk.votes() == [True] * 3, "three nodes vote", 90)

    def install(self, host, invitation):
        """Join as a service, and run the command of its unit."""
        host.ok(f"PATH=$HOME/bin:$PATH {of_manual(UP + ' --systemd')}", invitation)
        (unit,) = host.home.glob(".config/systemd/user/*.service")
        host.start(shlex.join(read_command(unit)))


def join(lab):
    one, two, three, four, five = lab.hosts
    one.start(of_manual("penstock up --tasks model --host n1"))
    for host in two, three:
        host.start(of_manual(UP), one.invitation())
    for host in one, two, three:
        host.wait_for("three voting nodes")
    lab.install(four, invitation := lab.do("penstock token add more-hosts --ttl 1h"))
    five.start(UP, lab.do("penstock token add only-n5 --scope pull:model"))
    for host in lab.hosts:
        lab.wait_for_pool(host)
    assert lab.desk.votes() == [True] * 3
    assert four.run(f"grep -rF {invitation[-60:]} .").returncode == 1
    assert not (four.home / ".config/penstock/contexts.toml").exists()


def check_rights(lab):
    lab.desk.ok("penstock queue create secret && penstock user add ana --role manager --no-password")
    (lab.hosts[3].home / "ana").write_text(lab.desk.ok("penstock token add laptop --of ana"))
    for token in "penstock-data/host.token", "ana":
        for command in "pool drain n3", "cluster remove n3 --yes", "cluster remove n5 --yes", "token add x --of admin":
            assert re.search(
                "may not|no right", lab.hosts[3].refused(f"PENSTOCK_TOKEN_FILE={token} penstock {command}")
            )
    assert "may not" in lab.hosts[3].refused("PENSTOCK_TOKEN_FILE=penstock-data/host.token penstock push secret x")
    assert {*lab.phases().values()} == {"ready"}


def repair_bad_host(lab):
    three = lab.hosts[2]
    (three.home / "factor.txt").unlink()
    report = wait_until(
        lambda: re.findall(r"Host (\w+)", lab.desk.run("penstock health --all").stdout), "an alert", 120
    )
    assert report == ["n3"]
    (three.home / "factor.txt").write_text("2")


def drain_and_reboot(lab):
    gate = lab.desk.home / "gate"
    job = lab.desk.ok(f"penstock job submit model {shlex.quote(json.dumps({'x': 1, 'gate': str(gate)}))}")

    def find_holder():
        pools = map(json.loads, lab.desk.ok("penstock --json pool list").splitlines())
        return [it["host"] for it in pools if job.partition("/")[2] in (str(rank["offset"]) for rank in it["workers"])]

    (name,) = wait_until(find_holder, "the long job runs")
    host = lab.hosts[int(name[1]) - 1]
    lab.do(f"penstock pool drain {name}")
    assert lab.phases()[name] == "draining"
    gate.touch()
    lab.wait_for_pool(host, "drained")
    assert json.loads(lab.desk.ok(f"penstock job result {job}")) == [2, name]
    lab.do(f"penstock pool resume {name}")
    for host in lab.hosts[2:]:
        lab.do(f"penstock pool drain n{host.number}")
        lab.wait_for_pool(host, "drained")
        host.kill()
        wait_until(lambda host=host: f"n{host.number}" not in lab.phases(), "the pool is gone")
        host.start(host.line)
        lab.wait_for_pool(host, "drained")
        lab.do(f"penstock pool resume n{host.number}")


def replace_disk(lab):
    three = lab.hosts[2]
    three.kill()
    three.ok("rm -r penstock-data .config")
    lab.do("penstock cluster remove n3 --yes")
    three.start(UP, lab.do("penstock token add new-disk --ttl 1h"))
    lab.wait_for_voters()
    lab.wait_for_pool(three)


def retire_founder(lab):
    one, _, _, four, five = lab.hosts
    lab.do("penstock pool drain n1")
    lab.wait_for_pool(one, "drained")
    lab.do("penstock cluster remove n1 --yes")
    assert lab.desk.run("penstock cluster status").returncode == 0
    stop(one.process)
    stop(four.process)
    lab.install(four, lab.desk.ok("penstock token add successor --ttl 1h"))
    lab.wait_for_voters()
    lab.wait_for_pool(four)
    assert "host n4" not in lab.desk.ok("penstock token list")
    token = five.data / "host.token"
    wait_until(lambda: "tcp://n4:7470" in Token.parse(token.read_text()).address.nodes, "n5 knows the new node")
    lab.do("penstock cluster remove n5 --yes")
    five.wait_for("this host was removed")


def test_a_lab_lives_through_its_first_year(short):
    with Hosts(short) as network, contextlib.ExitStack() as stack:
        join(lab := Lab(network, stack))
        (lab.desk.home / "load.py").write_text(LOAD)
        with lab.desk.running("python load.py") as log:
            for step in check_rights, repair_bad_host, drain_and_reboot, replace_disk, retire_founder:
                step(lab)
            (lab.desk.home / "enough").touch()
            wait_until(lambda: re.search("all right|Traceback", log.read_text()), "the end of the load", 150)
            assert "all right on n1 n2 n3 n4 n5" in log.read_text()
        assert lab.desk.ok("penstock job list model --status dead") == ""
