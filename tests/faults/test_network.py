"""Messages of every size, MPI batches and joins on links of limited speed. `make drill-network` prints the figures."""

import contextlib
import shlex
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.waiting import wait_until
from upgrade.old_release import LAST, unpack_release

from faults.links import Links
from faults.machines import Machine

pytestmark = pytest.mark.slow

MIB = 1 << 20
NODES, CLIENT, POOL = (1, 2, 3), 4, 5
TRAFFIC_MAX, TRAFFIC_SLACK = 1.2, MIB  # The slack covers heartbeats, logins and status requests.
LIMIT_S = 150
ROW_BYTES = 8_000
PROGRAM = """
import os, random, sys, time
import penstock
from penstock import task
from penstock.common.system import system

system.HAS_TCP_COUNTERS &= "BLIND" not in os.environ

@task(queue="rows", batch=True, ranks="all")
def total(comm, jobs):
    with open(f"runs-{comm.rank}", "a") as file:
        file.writelines(f"{job['row'][0]:.0f}\\n" for job in jobs)
    return [float(job["row"].sum()) for job in jobs]

def send(client, queue, *sizes):
    client.create_queue(queue, exist_ok=True)
    with client.producer(queue) as producer:
        for size in map(int, sizes):
            producer.send(random.Random(size).randbytes(size))

def receive(client, queue, *sizes):
    with client.consumer(queue) as consumer:
        for size in map(int, sizes):
            message = consumer.receive()
            assert (message.attempt, message.body == random.Random(size).randbytes(size)) == (1, True)
            message.ack()

def poll(client, queue):
    with client.consumer(queue, prefetch=0) as consumer:
        while not (message := consumer.receive(timeout=0)):
            time.sleep(5)
        message.ack()

def compute(client, count):
    import numpy
    rows = [numpy.arange(at, at + 1000.0) for at in range(int(count))]
    assert total.submit_many(client, [{"row": row} for row in rows]).results() == [row.sum() for row in rows]

def checkpoint(client):
    client.snapshot_node()

def settle(client, voters):
    last = max(member.match or 0 for member in client.cluster().members)
    while sum(it.voter and (it.match or 0) >= last for it in client.cluster().members) < int(voters):
        time.sleep(0.2)
    print(client.cluster().term)

if __name__ == "__main__":
    with penstock.connect(retry_for=os.environ.get("RETRY_FOR", "25s")) as client:
        globals()[sys.argv[1]](client, *sys.argv[2:])
"""


class Lab:
    """Three hosts for nodes, one for a client and one for a pool. The first node is running."""

    def __init__(self, links, stack, command="penstock"):
        self.links = links
        self.hosts = {number: Machine(links, number) for number in links.nodes}
        self.running = {node: stack.enter_context(contextlib.ExitStack()) for node in NODES}
        for host in self.hosts.values():
            (host.home / "program.py").write_text(PROGRAM)
        stack.callback(self.print_warnings)
        first = self.hosts[1]
        log = self.start(1, f"{command} serve --no-pools --host {first.address}")
        wait_until(lambda: " started " in log.read_text() and (first.data / "invitation").exists(), "the first node")
        self.invitation = links.folder / "invitation"
        self.invitation.write_text((first.data / "invitation").read_text())
        login = f"penstock login {first.ok('penstock address')} --user admin --password-stdin"
        self.login = login, (first.data / "admin.login").read_text()

    def print_warnings(self):
        for log in sorted(self.links.folder.glob("*/*.log")):
            for line in log.read_text().splitlines():
                if " INFO " not in line or " primary" in line:
                    print(f"host {log.parent.name}: {line}")  # noqa: T201

    def start(self, node, line):
        return self.running[node].enter_context(self.hosts[node].running(line))

    def join(self, command="penstock"):
        for node in NODES[1:]:
            self.start(node, f"{command} serve --no-pools --host {self.hosts[node].address} --join {self.invitation}")
        self.term = self.run(1, "settle", 3)
        self.hosts[CLIENT].ok(*self.login)

    def run(self, host, *words, variables=()):
        command = [*self.hosts[host]._program, *variables, "python", "program.py", *map(str, words)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
        assert (done.returncode, done.stderr) == (0, ""), done.stderr
        return done.stdout

    @contextlib.contextmanager
    def carrying(self, what, size, *receivers):
        """Check that these hosts get `size` bytes once, and that no election takes place."""
        before, began_s = {host: self.links.count_received(host) for host in receivers}, time.monotonic()
        yield
        assert self.run(1, "settle", 3) == self.term, "there was an election"
        received = {host: self.links.count_received(host) - before[host] for host in receivers}
        shares = ", ".join(f"host {host} got {count / size:.2f} times that" for host, count in received.items())
        print(f"\n{what}: {size / MIB:.0f} MiB in {time.monotonic() - began_s:.0f} s; {shares}")  # noqa: T201
        assert max(received.values()) <= TRAFFIC_MAX * size + TRAFFIC_SLACK

    def join_after(self, sizes):
        """Let two nodes copy a snapshot and a log, each with messages of these sizes."""
        self.run(1, "send", "kept", *sizes)
        self.run(1, "checkpoint")
        self.run(1, "send", "kept", *sizes)
        term = self.run(1, "settle", 1)
        with self.carrying("joining", 2 * sum(sizes), 2, 3):
            self.join()
        assert self.term == term

    def send_and_receive(self, sizes, variables=()):
        with self.carrying("sending", sum(sizes), *NODES):
            self.run(CLIENT, "send", "scans", *sizes, variables=variables)
        with self.carrying("receiving", sum(sizes), CLIENT):
            self.run(CLIENT, "receive", "scans", *sizes, variables=variables)

    def compute(self, count):
        pool = self.hosts[POOL]
        pool.ok(*self.login)
        with pool.running("penstock pool start --tasks program --ranks 2") as log:
            wait_until(lambda: "ready for" in log.read_text(), "the pool")
            with self.carrying("computing", count * ROW_BYTES, *NODES, POOL):
                self.run(CLIENT, "compute", count)
        runs = [int(line) for file in pool.home.glob("runs-*") for line in file.read_text().split()]
        assert sorted(runs) == [*range(count)], "each job runs once"


@pytest.fixture
def links(short):
    with Links(short) as links:
        yield links


@pytest.fixture
def stack(links):
    with contextlib.ExitStack() as stack:
        yield stack


def up_to(mib):
    return [size for size in (10, 5_000, 300_000, MIB, 4 * MIB, 12 * MIB, 30 * MIB, 60 * MIB) if size <= mib * MIB]


@pytest.mark.long
def test_rule_41_a_large_message_on_slow_links_causes_no_election_and_crosses_them_once(links, stack):
    lab = Lab(links, stack)
    lab.join()
    links.limit("50mbit", *NODES)
    lab.send_and_receive([8 * MIB])


@pytest.mark.long
@pytest.mark.alone  # On a busy machine, the largest messages hold up the primary until the others elect a new one.
@pytest.mark.parametrize(("rate", "delay_ms"), [("1gbit", 0), ("100mbit", 0), ("100mbit", 20)])
def test_a_cluster_carries_everything_once(links, stack, rate, delay_ms):
    if delay_ms:  # All large messages pass the primary.
        stack.enter_context(links.delaying(1, delay_ms))
    links.limit(rate, *links.nodes)
    lab = Lab(links, stack)
    lab.join_after(up_to(30))
    lab.send_and_receive(up_to(60))
    lab.compute(5_000)


@pytest.mark.long
def test_one_slow_replica_joins_and_follows(links, stack):
    links.limit("10mbit", 3)
    lab = Lab(links, stack)
    lab.join_after(up_to(4))
    lab.send_and_receive(up_to(30))


@pytest.mark.long
@pytest.mark.parametrize("variables", [(), ("BLIND=1",)], ids=["with counters", "without counters"])
def test_a_slow_client_sends_and_receives(links, stack, variables):
    lab = Lab(links, stack)
    lab.join()
    links.limit("10mbit", CLIENT, POOL)
    lab.send_and_receive([*up_to(1), 30 * MIB], variables)
    if not variables:
        lab.compute(1_500)
        lab.run(1, "send", "scans", 4 * MIB)
        with lab.carrying("polling", 4 * MIB, CLIENT):
            lab.run(CLIENT, "poll", "scans")
        lab.run(1, "send", "scans", 4 * MIB)
        lab.hosts[CLIENT].ok("penstock pull scans --ack >pulled")


@pytest.mark.long
@pytest.mark.alone  # It sends the largest messages too, and also expects no election.
def test_a_message_that_cannot_cross_fails_clearly_and_harms_nobody(links, stack):
    lab = Lab(links, stack)
    lab.join()
    links.limit("10mbit", CLIENT)
    with ThreadPoolExecutor(1) as thread:
        sending = thread.submit(lab.run, CLIENT, "send", "scans", 60 * MIB)
        lab.run(1, "send", "other", 60 * MIB)
        with pytest.raises(AssertionError, match=r"TooLarge: the request 'append' has 60.0 MiB.* smaller messages"):
            sending.result()
    with lab.carrying("receiving for longer than a lease", 60 * MIB, CLIENT):
        lab.run(CLIENT, "receive", "other", 60 * MIB)


@pytest.mark.long
def test_a_cluster_is_upgraded_under_that_load(links, stack, tmp_path):
    old = shlex.join(unpack_release(tmp_path, LAST).program)
    lab, sizes = Lab(links, stack, old), up_to(12)
    lab.join(old)
    links.limit("100mbit", *links.nodes)
    with ThreadPoolExecutor(1) as thread:
        for node in reversed(NODES):
            before = links.count_received(node)
            sending = thread.submit(lab.run, CLIENT, "send", "scans", *sizes, variables=["RETRY_FOR=200s"])
            wait_until(lambda node=node, before=before: links.count_received(node) > before + MIB, "the load")
            lab.running[node].close()
            lab.start(node, "penstock serve --no-pools")
            sending.result()
    lab.term = lab.run(1, "settle", 3)
    lab.run(CLIENT, "receive", "scans", *sizes * len(NODES))
    lab.send_and_receive([30 * MIB])
