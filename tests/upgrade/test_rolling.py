"""A cluster of the last release is upgraded node by node, and loses nothing; nor does the way back."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from faults.cluster import NODES, STEP, Cluster
from faults.conftest import a_folder
from faults.workers import Workers, end, make_queues, progress
from kit.waiting import wait_until
from packaging.version import Version

import penstock
from penstock.broker.node import checkpoint
from penstock.broker.queues.ranges import RangeSet
from penstock.broker.storage.recovery import recover
from penstock.broker.storage.store import Store
from penstock.cli.local.processes import PENSTOCK
from penstock.peers.commands import KINDS
from penstock.peers.raft.messages import Members
from penstock.protocol import values
from penstock.protocol.version import PROTOCOL, PROTOCOLS

from .old_release import (
    EIGHTH,
    FIFTH,
    FIRST,
    FOURTH,
    LAST,
    NINTH,
    PREVIEW,
    SECOND,
    SEVENTH,
    SIXTH,
    TENTH,
    THIRD,
    OldRelease,
    unpack_release,
)

pytestmark = pytest.mark.slow

OLD_CLIENTS = (("produce", "p1"), ("complete", "w1"))
NEW_CLIENTS = (("submit", "s2"), ("consume", "c2"), ("complete", "w2"))
# Commands of the log that a release does not know. A new one, or a new field, needs a new protocol, and must not be
# written before the cluster speaks that: see docs/internals/decisions/0039-upgrades.md.
NEW_COMMANDS: dict[str, set[str]] = {
    TENTH: {"DropResults", "RestoreFinishedTimes"},
}
NEW_COMMANDS[SEVENTH] = NEW_COMMANDS[EIGHTH] = NEW_COMMANDS[NINTH] = NEW_COMMANDS[TENTH]
NEW_COMMANDS[SIXTH] = NEW_COMMANDS[SEVENTH] | {"StartJobs", "DrainPools"}
NEW_COMMANDS[FIFTH] = NEW_COMMANDS[SIXTH] | {"Measure", "EndOrphans"}
NEW_COMMANDS[FOURTH] = NEW_COMMANDS[FIFTH] | {
    "Reclaim", "KeepArray", "ForgetArrays", "PutValue", "ReleaseValues", "FreeValue", "RestorePool"
}  # fmt: skip
NEW_COMMANDS[THIRD] = NEW_COMMANDS[FOURTH] | {"Replace", "DeclareTasks", "Rerun", "NotePool", "LosePool", "SetWatch"}
NEW_COMMANDS[SECOND] = NEW_COMMANDS[THIRD] | {"GiveSchedule"}
NEW_COMMANDS[FIRST] = NEW_COMMANDS[SECOND] | {"SetProtocol", "CreateBound", "Restore", "RestoreAnswers"}
# The commands that have gained a field since a release, once for each field.
NEW_FIELDS: dict[str, list[str]] = {TENTH: ["OpenSession", "AddSchedule", "RetryGroup"]}
NEW_FIELDS[SIXTH] = NEW_FIELDS[SEVENTH] = NEW_FIELDS[EIGHTH] = NEW_FIELDS[NINTH] = NEW_FIELDS[TENTH]
NEW_FIELDS[FIFTH] = [*NEW_FIELDS[SIXTH], "Create", "CreateBound", "Configure", "ForgetJobs"]
NEW_FIELDS[FOURTH] = [*NEW_FIELDS[FIFTH], "NotePool", "Restore"]
NEW_FIELDS[THIRD] = [*NEW_FIELDS[FOURTH], "Complete", "Nack", "Reject", "Release", "Progress", "Pull"]
NEW_FIELDS[FIRST] = NEW_FIELDS[SECOND] = NEW_FIELDS[THIRD]


class MixedCluster(Cluster):
    """All nodes begin with the old release."""

    def __init__(self, folder: Path, old: OldRelease) -> None:
        self.old = old
        super().__init__(folder)

    def program(self, node: int) -> Sequence[str]:
        return self.old.program

    def replace(self, node: int, program: Sequence[str]) -> None:
        """Stop this node, and start it with another version."""
        self.stop(node)
        self.nodes[node].program = program
        self.start(node)
        self.whole()

    def protocols(self) -> set[int]:
        return {info.protocol for node in NODES if (info := self.info(node)) is not None}


@pytest.fixture(params=[TENTH, NINTH, EIGHTH, SEVENTH, SIXTH, FIFTH, FOURTH, THIRD, SECOND, FIRST])
def old(request: pytest.FixtureRequest, tmp_path: Path) -> OldRelease:
    return unpack_release(tmp_path, request.param)


@pytest.fixture
def cluster(old: OldRelease) -> Iterator[MixedCluster]:
    with a_folder() as folder, MixedCluster(folder, old) as cluster:
        yield cluster


@pytest.mark.long
@pytest.mark.parametrize("old", [LAST], indirect=True)
def test_a_cluster_of_two_releases_survives_the_death_of_each_primary(cluster: MixedCluster) -> None:
    with Workers(cluster) as workers:
        make_queues(cluster.endpoint)
        for role, name in (*OLD_CLIENTS, *NEW_CLIENTS):
            workers.start(role, name)
        for upgraded in NODES[:2]:
            cluster.replace(upgraded, PENSTOCK)
            for node in (upgraded, NODES[-1]):
                cluster.lead(node)
                progress(workers, STEP)
                cluster.kill(node)
                cluster.primary(other_than=node)
                progress(workers, STEP)
                cluster.start(node)
                cluster.whole()
        end(workers, "failovers between releases")
    cluster.alike()


@pytest.mark.parametrize("old", [LAST], indirect=True)
def test_a_cluster_is_upgraded_node_by_node_under_load(
    cluster: MixedCluster, old: OldRelease, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Workers(cluster) as workers:
        make_queues(cluster.endpoint)
        for role, name in NEW_CLIENTS:
            workers.start(role, name)
        with monkeypatch.context() as patch:
            patch.setenv("PYTHONPATH", str(old.path))
            for role, name in OLD_CLIENTS:
                workers.start(role, name)
        progress(workers, STEP)
        first, second = cluster.replicas()
        cluster.replace(first, PENSTOCK)
        progress(workers, STEP)
        cluster.replace(first, old.program)  # the way back, as long as there are old nodes
        cluster.replace(first, PENSTOCK)
        cluster.replace(second, PENSTOCK)
        last = next(node for node in NODES if node not in (first, second))
        use_new_features(cluster, first, last)
        assert wait_until(cluster.protocols, "a node answers") == {protocol_of(old)}
        cluster.replace(last, PENSTOCK)
        wait_until(lambda: cluster.protocols() == {PROTOCOL}, "all nodes speak the new protocol")
        end(workers, "upgrade")
    cluster.alike()
    cluster.kill(*NODES)
    stores = [Store(cluster.nodes[node].data, 1 << 30) for node in NODES]
    common = min(last_entry(store) for store in stores)  # one may have been written while they were killed
    assert len({digest(store, common) for store in stores}) == 1


@pytest.mark.long
def test_a_cluster_of_the_preview_is_upgraded_while_it_is_stopped(tmp_path: Path) -> None:
    old = unpack_release(tmp_path, PREVIEW)
    with a_folder() as folder, MixedCluster(folder, old) as cluster:
        script = "import sys, penstock\nwith penstock.connect(sys.argv[1:]) as client:\n"
        script += "    client.create_queue('kept')\n    client.submit_many('kept', range(50))"
        command = [sys.executable, "-P", "-c", script, *cluster.endpoint]
        subprocess.run(command, env={"PYTHONPATH": str(old.path)}, check=True, timeout=60)
        cluster.stop(*NODES)
        for node in NODES:
            cluster.nodes[node].program = PENSTOCK
        cluster.start(*NODES)
        wait_until(lambda: cluster.protocols() == {PROTOCOL}, "all nodes speak the new protocol")
        with penstock.connect(cluster.endpoint) as client:
            assert client.job_array("kept/0-49").statuses() == {"queued": 50}
        cluster.alike()


def test_new_commands_and_fields_are_known_to_need_a_new_protocol(old: OldRelease) -> None:
    code = (
        "from penstock.peers.commands import KINDS\nimport json\n"
        "print(json.dumps({n: [kind.__name__, len(kind._fields)] for n, kind in KINDS.items()}))"
    )
    env = {"PYTHONPATH": str(old.path)}
    before = json.loads(subprocess.run([sys.executable, "-c", code], env=env, capture_output=True, check=True).stdout)
    late = NEW_FIELDS[old.version]
    now = {
        str(number): [kind.__name__, len(kind._fields) - late.count(kind.__name__)] for number, kind in KINDS.items()
    }
    assert {**now, **before} == now, "what is in a log keeps its code and its fields"
    assert {now[number][0] for number in now.keys() - before.keys()} == NEW_COMMANDS[old.version]


def protocol_of(old: OldRelease) -> int:
    """Return the newest protocol of a release. Not every release has added one."""
    release = Version(old.version)
    return max(number for number, protocol in PROTOCOLS.items() if Version(protocol.release) <= release)


def use_new_features(cluster: MixedCluster, new: int, old: int) -> None:
    """What a new primary takes, an old one can deliver."""
    with penstock.connect(cluster.endpoint) as client:
        client.create_queue("sized")
        cluster.lead(new)
        jobs = [client.submit("sized", {"n": n}, task="grow", cores=n, time_limit="1h") for n in range(70)]
        cluster.lead(old)
        with client.consumer("sized", tasks=["grow"], room=penstock.Room(cores=70)) as consumer:
            done = 0
            while done < len(jobs):
                messages = consumer.receive_many(100, timeout=30)
                consumer.complete_many(messages, [values.unpack(message.body) for message in messages]).wait()
                done += len(messages)
        assert [job.result(timeout=60) for job in jobs] == [{"n": n} for n in range(70)]


def last_entry(store: Store) -> int:
    return max((entry.index for entry in store.replay()), default=0)


def digest(store: Store, last: int) -> str:
    """Of the state of a killed node as of log entry `last`."""
    state_machine = recover(store, Members(NODES), 1 << 20, store.directory).state_machine
    assert state_machine.state.applied <= last
    for entry in store.replay(state_machine.state.applied):
        if entry.index <= last:
            state_machine.apply(entry)
    state_machine.state.addresses = {}  # a checkpoint has those of the configuration, too
    for queue in state_machine.state.queues.load_all().values():
        queue.outcomes.acked = RangeSet()  # earlier releases forget it, so each node knows it since its own upgrade
    found = checkpoint.digest(state_machine)
    store.close()
    return found
