"""Three hosts form a cluster with one command each, in network namespaces."""

import contextlib
import json
import os
import re
import signal
import subprocess
import textwrap
from pathlib import Path

import pytest
from kit.waiting import wait_until

from faults.machines import OWN_LINES, Machine
from faults.namespaces import Hosts
from penstock.cli.local.processes import stop
from penstock.compute.process.process_table import find_family

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[2] / "docs/operating/replication.md"
MODEL = """
from penstock import task

@task(queue="model", batch=True, ranks="all")
def model(comm, jobs):
    return [[job["x"] ** 2, comm.size] for job in jobs]
"""
# Runs the command line, but exits like a killed process when a function of the join has returned.
DYING = """
import os, sys
from penstock.cli import main
from penstock.cli.local import joining

step = getattr(joining, name := sys.argv.pop(1))
setattr(joining, name, lambda *args, **more: (step(*args, **more), os._exit(9)))
main.main()
"""
JOIN = "penstock serve --join -"


class Host(Machine):
    def __init__(self, hosts, number, stack):
        super().__init__(hosts, number)
        self.stack, self.log = stack, self.home / "log"
        self._program[:0] = ["unshare", "--uts", "sh", "-c", f'hostname n{number} && exec "$@"', "sh"]
        others = "".join(f"{hosts.host(other)} n{other}\n" for other in range(1, 6) if other != number)
        hosts.write_hosts(number, OWN_LINES["debian"].format(name=f"n{number}") + others)
        (self.home / "model.py").write_text(MODEL)
        (self.home / "dying.py").write_text(DYING)
        stack.callback(lambda: self.log.exists() and print(f"-- n{number}\n{self.log.read_text()}"))  # noqa: T201

    def start(self, line, typed=""):
        self.line, words = line, [*self._program, "bash", "-c", f"exec {line}"]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True)
        self.stack.callback(stop, self.process)
        with self.process.stdin as stdin:
            stdin.write(typed)

    def wait_for(self, text):
        wait_until(lambda: text in self.log.read_text() or self.process.poll() is not None, text, 90)
        assert text in self.log.read_text()

    def kill(self):
        for pid in [self.process.pid, *find_family(self.process.pid)]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.process.wait()

    def refused(self, line, typed=""):
        done = self.run(line, typed)
        assert done.returncode != 0
        assert "Traceback" not in done.stderr, done.stderr
        return done.stderr

    def votes(self):
        return [it["voter"] for it in json.loads(self.ok("penstock --json cluster status"))["members"]]

    def invitation(self):
        self.wait_for("keep it secret")
        return (self.data / "invitation").read_text()


@pytest.fixture
def site(short):
    with Hosts(short) as hosts, contextlib.ExitStack() as stack:
        yield hosts, *(Host(hosts, number, stack) for number in range(1, 5))


def test_the_commands_of_the_manual_form_a_cluster_that_survives_the_loss_of_each_host(site):
    network, *hosts, _ = site
    (one, two, three), lines = hosts, re.findall(r"^n\d\$ (.*)", PAGE.read_text(), re.MULTILINE)[:4]
    assert re.findall(r"^n\d\$ (.*)", (PAGE.parents[2] / "README.md").read_text(), re.MULTILINE) == lines
    one.start(lines[0])
    two.start(lines[1], invitation := one.invitation())
    two.wait_for("Ctrl-C stops both")
    assert two.votes() == [True, False]
    three.start(lines[2], invitation)
    for host in hosts:
        host.wait_for("three voting nodes")
        assert "pstk1_" not in host.log.read_text()
    assert json.loads(three.ok(lines[3])) == [9, 2]
    assert "invitation" not in two.ok("penstock token list")
    python = "import penstock; c = penstock.connect(); "
    submit = f"""python -c '{python}c.submit_many("model", [dict(x=x) for x in range(50)])'"""
    for host, other in zip(hosts, (two, three, one), strict=True):
        host.run(f"penstock cluster transfer {host.number}")  # This fails if the host is the primary already.
        host.ok(submit)
        network.plug(host.number, "down")
        other.ok(submit)
        host.kill()
        network.plug(host.number, "up")
        host.ok(submit)  # The login of this host knows the other nodes.
        host.start(host.line)
        host.wait_for("Ctrl-C stops both")
    results = one.ok(f"""python -c '{python}print([*c.job_array("model/1-450").results(timeout=55)])'""")
    assert json.loads(results) == [[x**2, 2] for x in range(50)] * 9


@pytest.mark.long
def test_a_join_that_goes_wrong_harms_nobody(site):
    _, one, two, three, four = site
    one.start("penstock serve")
    one.ok("penstock queue create kept")
    stop(one.process)
    assert "does not lead to this host" in one.refused("penstock serve --host n2")
    assert "has the data of another broker" in one.refused(JOIN)
    one.start("penstock serve --host n1")
    invitation = one.invitation()
    assert invitation.strip() not in two.refused(f"penstock serve --join {invitation}")
    assert "give each one a local --data" in two.refused(f"{JOIN} --data {one.data}", invitation)
    expiring = one.ok("penstock token add brief --ttl 2s")
    assert "cannot reach port 7471 of n4" in two.refused(f"{JOIN} --host n4", invitation)  # This takes 8 seconds.
    assert "the invitation has expired" in two.refused(JOIN, expiring)
    assert one.votes() == [True]
    for step in ("read_keys", "_add_learner", "save_login", "write_durably", "_reason_to_wait"):
        assert two.run(f"python dying.py {step} serve --join -", invitation).returncode == 9
    three.start(JOIN, invitation)
    three.wait_for("cannot reach port 7470 of n2")
    assert one.votes() == [True, False, False]
    assert "has not finished joining" in four.refused(JOIN, invitation)
    two.start("penstock serve")
    two.wait_for("three voting nodes")
    assert "kept" in three.ok("penstock queue list")

    stop(three.process)
    three.ok("rm -r penstock-data")
    invitation = one.ok("penstock token add again --ttl 1h")
    one.ok(re.search(r"`(penstock cluster remove.*?)`", three.refused(JOIN, invitation))[1])
    three.refused("penstock queue list --timeout 2s")
    three.start(JOIN, invitation)
    three.wait_for("three voting nodes")
    assert three.votes() == [True] * 3

    for host in (one, two, three):
        stop(host.process)  # This writes a checkpoint, which has the node's old public key.
    two.ok("penstock backup saved")  # This backup has no secret key.
    two.ok("rm -r penstock-data && mv saved penstock-data")
    two.ok("penstock cluster force-new --yes --config penstock-data/cluster.toml")
    two.start(JOIN)
    two.wait_for("If you need another invitation")
    assert "No invitation is read" in two.log.read_text()
    assert "kept" in two.ok("penstock queue list")


@pytest.mark.long
def test_hosts_join_at_once_and_confined_pools_keep_their_own_queues(site):
    _, one, *others = site
    one.start("penstock serve --host n1")
    invitation = one.invitation()
    for host in others:
        (host.home / "own.py").write_text(f"import penstock\n@penstock.task(queue='q{host.number}')\ndef f(): return 7")
        host.start("penstock up --tasks own --allow math --ranks 1 --no-mpi --no-web --join -", invitation)
    one.wait_for("three voting nodes")
    fourth = re.compile("already has three nodes|when three nodes vote|runs only a pool")
    (late,) = wait_until(lambda: [it for it in others if fourth.search(it.log.read_text())], "a fourth host")
    others.remove(late)
    for host in others:
        host.wait_for("Ctrl-C stops both")
    assert [one.ok(f"penstock job submit q{it.number} '{{}}' --wait") for it in others] == ["7", "7"]


@pytest.mark.long
def test_a_founder_changes_its_name_while_it_is_alone_and_never_starts_a_second_cluster(site):
    _, one, two, three, _ = site
    elsewhere = "env PENSTOCK_ENDPOINT=tcp://127.0.0.1:9"
    one.start(f"{elsewhere} penstock serve --host {one.address}")
    first = one.invitation()
    assert "unset PENSTOCK_ENDPOINT" in one.log.read_text()
    one.ok("penstock queue create kept")
    stop(one.process)
    one.start("penstock serve --host n1")
    invitation = one.invitation()
    assert invitation != first
    assert "kept" in one.ok("penstock queue list")
    mail = "Hello,\n" + "".join(f"> {line}\r\n" for line in textwrap.wrap(f'"{invitation}"', 70)) + "> Regards\n"
    two.start(f"{elsewhere} {JOIN}", mail)
    two.wait_for("waits for a third host")
    assert "2\twaiting" in one.ok("penstock node list")
    assert "down" not in one.run("penstock health --all").stdout
    three.start(JOIN, invitation)
    one.wait_for("three voting nodes")
    stop(one.process)
    assert "penstock cluster remove n1 --yes" in one.refused(f"penstock serve --host {one.address}")
    assert "does not start a second cluster" in one.refused("penstock serve --host n1 --data empty")
    for host in two, three:
        stop(host.process)
    one.start("penstock serve --host n1 --data empty")
    one.wait_for("keep it secret")
    assert "whose login admin-on-n1 is kept" in one.log.read_text()
    stop(one.process)
    for host in two, three:
        host.start("penstock serve")
    assert "kept" in one.ok("penstock queue list --timeout 50s")


@pytest.mark.long
def test_hosts_that_join_at_the_same_time_are_not_advised_to_run_cluster_add(site):
    _, one, two, three, _ = site
    one.start("penstock serve --host n1")
    for host in two, three:
        host.start(JOIN, one.invitation())
    for host in one, two, three:
        host.wait_for("three voting nodes")
        assert "cluster add" not in host.log.read_text()
