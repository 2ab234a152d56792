"""The verbs about clusters as typed, against three brokers; and the drill that kills their primary."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.broker.config_file import load
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_cluster import PrivateCluster, configuration
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.protocol.version import VERSION

from .conftest import Shell

pytestmark = pytest.mark.slow

# An election may take longer than commands wait by default.
PATIENT, PULL = ("--timeout", "30s"), ("--ack", "--wait", "30s", "--timeout", "30s")


@pytest.fixture(scope="module")
def cluster() -> Iterator[PrivateCluster]:
    """One whose nodes all stay."""
    with PrivateCluster(3) as cluster:
        yield cluster


@pytest.fixture
def own_cluster() -> Iterator[PrivateCluster]:
    """One that a test may harm."""
    with PrivateCluster(3) as cluster:
        yield cluster


def shell_of(cluster: PrivateCluster) -> Shell:
    return Shell(" ".join(cluster.endpoints))


@pytest.fixture
def shell(cluster: PrivateCluster) -> Shell:
    return shell_of(cluster)


def status(shell: Shell) -> dict[str, Any]:
    """Once the node that answers knows a primary."""
    done = once_past(shell, ("knows no primary",), "cluster", "status", "--json")
    return json.loads(done.stdout)  # type: ignore[no-any-return]


def once_past(shell: Shell, refusals: tuple[str, ...], *words: str) -> subprocess.CompletedProcess[str]:
    """A command that succeeds, as soon as the cluster has none of these reasons to refuse it."""

    def attempt() -> subprocess.CompletedProcess[str] | None:
        done = shell(*words, *PATIENT)
        return None if done.returncode and any(text in done.stderr for text in refusals) else done

    done: subprocess.CompletedProcess[str] = wait_until(attempt, f"{shlex.join(words)} is accepted")
    assert done.returncode == 0, done.stderr
    return done


def change_members(shell: Shell, *words: str) -> subprocess.CompletedProcess[str]:
    """A primary refuses that until the change before is committed, and until it has heard from the others."""
    return once_past(shell, ("try again in a moment", "did not answer lately"), *words)


def make_primary(shell: Shell, node: int) -> None:
    """A node has only an election time-out to take over, and on a busy machine it may be elected unasked."""

    def has_taken_over() -> bool:
        return status(shell)["primary"] == node or shell("cluster", "transfer", str(node), *PATIENT).returncode == 0

    wait_until(has_taken_over, f"node {node} is the primary")


def node_list(shell: Shell, running: int) -> list[Any]:
    """Once so many nodes have answered in one term, with a primary. Each has only a second for that."""

    def complete() -> list[Any]:
        rows = shell.json("node", "list")
        up = [row for row in rows if row["role"] != "down"]
        is_calm = len({row["term"] for row in up}) == 1 and all(row["lag"] is not None for row in up)
        return rows if len(up) == running and is_calm else []

    return wait_until(complete, f"{running} nodes answer")  # type: ignore[no-any-return]


def role_of(record: dict[str, Any], node: int) -> str | None:
    return next((member["role"] for member in record["members"] if member["node"] == node), None)


@pytest.mark.long
def test_status_is_that_of_the_primary_whichever_node_is_asked(cluster: PrivateCluster) -> None:
    wait_until(  # there may be an election between two of the answers
        lambda: {status(Shell(endpoint))["node"] for endpoint in cluster.endpoints} == {cluster.primary()},
        "all answers are those of the primary",
    )


@pytest.mark.long
def test_status_shows_every_member_with_its_role(shell: Shell) -> None:
    record = status(shell)
    assert sorted(member["node"] for member in record["members"]) == [1, 2, 3]
    assert sorted(member["role"] for member in record["members"]) == ["primary", "replica", "replica"]


def test_status_in_a_pipe_is_one_line_for_each_node(shell: Shell) -> None:
    lines = [line.split("\t") for line in shell.ok("cluster", "status").splitlines()]
    assert [line[0] for line in lines] == ["1", "2", "3"]
    assert {len(line) for line in lines} == {9}


def test_a_daemon_alone_is_a_cluster_of_one(daemon: Any) -> None:
    record = status(Shell(daemon.endpoint))
    assert [(member["node"], member["role"]) for member in record["members"]] == [(1, "primary")]


@pytest.mark.long
def test_status_is_that_of_the_daemon_that_is_asked(cluster: PrivateCluster) -> None:
    primary = cluster.nodes[cluster.settle()].listen
    for node, daemon in cluster.nodes.items():
        (record,) = Shell(daemon.listen).json("status")
        assert (record["node"], record["pid"], record["primary"]) == (node, daemon.pid, primary)
        assert (record["role"] == "primary") == (daemon.listen == primary)


@pytest.mark.long
def test_a_node_does_not_start_without_the_others_in_its_configuration(own_cluster: PrivateCluster) -> None:
    folder = own_cluster.nodes[2].data
    own_cluster.nodes[2].stop()
    alone = shell_of(own_cluster)("serve", "--data", str(folder), "--listen", "tcp://127.0.0.1:*")
    assert alone.returncode == 1
    assert "belongs to a cluster of the nodes 1, 2, 3" in alone.stderr
    assert "[[cluster.peer]]" in alone.stderr


@pytest.mark.long
def test_a_backup_is_refused_by_the_cluster_and_good_for_going_on_alone(
    own_cluster: PrivateCluster, tmp_path: Path
) -> None:
    shell, node = shell_of(own_cluster), own_cluster.nodes[2]
    shell.ok("queue", "create", "work")
    shell.ok("push", "work", "kept")
    own_cluster.settle(lag_max=0)
    (made,) = shell.json("backup", str(tmp_path / "copy"), "--data", str(node.data))
    assert (made["folder"], made["damaged"]) == (str(tmp_path / "copy"), 0)
    assert shell("backup", str(tmp_path / "copy"), "--data", str(node.data)).returncode == 1, "it is there already"
    node.stop()
    shutil.rmtree(node.data)
    shutil.copytree(tmp_path / "copy", node.data)
    process = node.launch()
    assert process.wait(60) == 1
    assert "knows node 2 on another disk" in node.log.read_text(encoding="utf-8")
    for other in (1, 3):
        own_cluster.nodes[other].kill()
    shell.ok("cluster", "force-new", "--yes", "--config", str(node.folder / "daemon.toml"), "--data", str(node.data))
    node.start()
    assert [it["body"] for it in Shell(node.listen).json("pull", "work", *PULL)] == ["kept"]


@pytest.mark.long
def test_node_list_asks_every_node_itself(cluster: PrivateCluster, shell: Shell) -> None:
    rows = node_list(shell, 3)
    assert [(row["node"], row["pid"]) for row in rows] == [(node, it.pid) for node, it in sorted(cluster.nodes.items())]
    assert sorted(row["role"] for row in rows) == ["primary", "replica", "replica"]
    assert {row["term"] for row in rows} == {status(shell)["term"]}
    assert {row["version"] for row in rows} == {VERSION}
    for row in rows:
        assert all(type(row[column]) is int for column in ("applied", "lag", "lag_bytes", "heard_ms")), row


@pytest.mark.long
def test_a_snapshot_is_made_on_every_node_or_on_one(cluster: PrivateCluster, shell: Shell) -> None:
    shell.ok("queue", "create", "snapshots")
    rows = shell.json("cluster", "snapshot")
    assert [row["node"] for row in rows] == sorted(cluster.nodes)
    for row in rows:
        assert row["applied"] > row["floor"] >= 0
        assert row["entries"] >= 0
        assert row["freed_bytes"] >= 0
    lines = shell.ok("cluster", "snapshot", "--node", "2").splitlines()
    assert [line.split("\t")[0] for line in lines] == ["2"]


@pytest.mark.long
def test_a_snapshot_reports_a_node_that_is_down_and_is_made_on_the_others(
    own_cluster: PrivateCluster,
) -> None:
    own_cluster.nodes[3].kill()
    done = shell_of(own_cluster)("cluster", "snapshot", "--json")
    assert done.returncode == 5
    assert [json.loads(line)["node"] for line in done.stdout.splitlines()] == [1, 2]
    assert "node 3 wrote no checkpoint" in done.stderr


@pytest.mark.long
def test_transfer_makes_another_node_the_primary(cluster: PrivateCluster, shell: Shell) -> None:
    primary = cluster.settle(lag_max=0)
    other = next(node for node in cluster.nodes if node != primary)
    (moved,) = shell.json("cluster", "transfer", str(other), *PATIENT)
    assert moved == {"node": other, "asked_to_stand": True, "primary": other}
    assert cluster.primary() == other


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL], ids=["frozen", "dead"])
def test_a_transfer_to_a_node_that_does_not_answer_says_who_is_the_primary(
    own_cluster: PrivateCluster, number: signal.Signals
) -> None:
    primary = own_cluster.settle()
    other = next(node for node in own_cluster.nodes if node != primary)
    pid = own_cluster.nodes[other].pid
    os.kill(pid, number)
    try:
        refused = shell_of(own_cluster)("cluster", "transfer", str(other))
    finally:
        if number == signal.SIGSTOP:
            os.kill(pid, signal.SIGCONT)
    assert refused.returncode == 1
    assert f"node {other} has not taken over: node {primary} is the primary" in refused.stderr


@pytest.mark.long_except("words0")
@pytest.mark.parametrize("words", [("transfer", "9"), ("remove", "9", "--yes")])
def test_a_node_that_is_no_member_is_not_found(shell: Shell, words: tuple[str, ...]) -> None:
    done = shell("cluster", *words)
    assert done.returncode == 3
    assert "node 9" in done.stderr


@pytest.mark.long
def test_removing_a_node_asks_first(shell: Shell) -> None:
    assert shell("cluster", "remove", "1").returncode == 2
    assert len(status(shell)["members"]) == 3


def test_crashing_a_node_asks_first(cluster: PrivateCluster, shell: Shell) -> None:
    assert shell("node", "crash").returncode == 2
    assert all(daemon.running for daemon in cluster.nodes.values())


@pytest.mark.long
def test_after_a_crash_of_the_primary_everything_goes_on(own_cluster: PrivateCluster) -> None:
    shell = shell_of(own_cluster)
    shell.ok("queue", "create", "work")
    shell.ok("push", "work", "before")
    pids = {row["node"]: row["pid"] for row in node_list(shell, 3)}
    (crashed,) = shell.json("node", "crash", "--yes")
    assert crashed["role"] == "primary"
    assert crashed["pid"] == pids[crashed["node"]]
    assert own_cluster.nodes[crashed["node"]].wait() == -9
    shell.ok("push", "work", "after", *PATIENT)
    assert [it["body"] for it in shell.json("pull", "work", "-n", "2", *PULL)] == ["before", "after"]
    assert [row["node"] for row in node_list(shell, 2) if row["role"] == "down"] == [crashed["node"]]


@pytest.mark.long
def test_a_replica_that_is_named_is_crashed(own_cluster: PrivateCluster) -> None:
    replica = next(node for node in own_cluster.nodes if node != own_cluster.settle())
    pid = own_cluster.nodes[replica].pid
    assert f"pid\t{pid}\n" in shell_of(own_cluster).ok("node", "crash", "--node", str(replica), "--yes")
    assert own_cluster.nodes[replica].wait() == -9


@pytest.mark.long
def test_below_a_quorum_nothing_is_acknowledged_and_local_reads_are_answered(own_cluster: PrivateCluster) -> None:
    shell = shell_of(own_cluster)
    shell.ok("queue", "create", "work")
    shell.ok("push", "work", "one")
    left = next(node for node in own_cluster.nodes if node != own_cluster.settle(lag_max=0))
    endpoint = own_cluster.nodes[left].listen
    with penstock.connect(endpoint, read_only=True) as client:
        wait_until(lambda: [it.next for it in client.list_queues()] == [1], "the replica has applied it")
        for node in own_cluster.nodes:
            if node != left:
                own_cluster.nodes[node].kill()
        wait_until(lambda: client.cluster().primary is None, "the node that is left knows no primary")
        assert client.describe("work").ready == 1
        assert client.staleness is not None
    assert shell("cluster", "status").returncode == 5
    refused = shell("push", "work", "two", "--timeout", "1s")
    assert refused.returncode == 5
    assert "penstock node list" in refused.stderr
    (record,) = shell.json("status")
    assert (record["node"], record["primary"]) == (left, None)
    assert record["role"] != "primary"
    assert shell("queue", "list", "--timeout", "1s").returncode == 5
    read = shell("queue", "list", "--local")
    assert read.stdout.startswith("work\t1\t")
    assert re.match(r"read from one node at log entry \d+, \d+ ms after its last contact", read.stderr)


@pytest.mark.long
def test_a_new_node_learns_first_and_then_votes(own_cluster: PrivateCluster) -> None:
    shell = shell_of(own_cluster)
    client, listen, publish = own_cluster.add(4)
    key = own_cluster.keys[4]
    words = ("--client", client, "--listen", listen, "--publish", publish, f"--public-key={key}")
    assert "not connected" not in shell("cluster", "add", "4", *words).stderr
    wait_until(lambda: role_of(status(shell), 4) == "replica", "the new node votes")
    change_members(shell, "cluster", "remove", "4", "--yes")
    wait_until(lambda: role_of(status(shell), 4) is None, "the node has left")


@pytest.fixture
def ports() -> Iterator[ReservedPorts]:
    held = ReservedPorts()
    yield held
    held.close()


@pytest.mark.long
def test_a_daemon_that_was_alone_becomes_a_cluster_with_all_it_has(tmp_path: Path, ports: ReservedPorts) -> None:
    first, second = ((ports.endpoint(), ports.endpoint(), ports.endpoint()) for _ in range(2))
    with PrivateDaemon(folder=tmp_path / "one", listen=first[0]) as daemon:
        alone = Shell(daemon.endpoint)
        alone.ok("queue", "create", "work")
        alone.ok("push", "work", "kept")
        words = ("cluster", "add", "2", "--client", second[0], "--listen", second[1], "--publish", second[2])
        refused = alone(*words)
        assert refused.returncode == 2
        assert "[[cluster.peer]]" in refused.stderr
    settings = configuration(2, {1: first, 2: second}, join=True)
    with (
        PrivateDaemon(configuration(1, {1: first}), tmp_path / "one", first[0]) as daemon,
        PrivateDaemon(settings, tmp_path / "two", second[0]) as other,
    ):
        shell = Shell(daemon.endpoint)
        change_members(shell, *words)
        wait_until(lambda: role_of(status(shell), 2) == "replica", "the new node votes")
        make_primary(shell, 2)
        assert [it["body"] for it in Shell(other.endpoint).json("pull", "work", *PULL)] == ["kept"]


@pytest.mark.long
def test_a_node_keeps_its_address_with_its_id_and_moves_only_alone(
    own_cluster: PrivateCluster, ports: ReservedPorts, tmp_path: Path
) -> None:
    shell, node = shell_of(own_cluster), own_cluster.nodes[2]
    shell.ok("queue", "create", "work")
    own_cluster.settle(lag_max=0)
    shell.ok("cluster", "snapshot")
    node.stop()
    moved, elsewhere = tmp_path / "moved.toml", ports.endpoint()
    moved.write_text((node.folder / "daemon.toml").read_text().replace(node.listen, elsewhere))
    words = ("--config", str(moved), "--data", str(node.data))
    refused = shell("serve", *words)
    assert refused.returncode == 1
    assert f"the cluster knows node 2 at {node.listen}" in refused.stderr
    assert elsewhere in refused.stderr
    shell.ok("cluster", "force-new", "--yes", *words)
    with PrivateDaemon(moved.read_text(), node.folder, elsewhere) as alone:
        (record,) = Shell(alone.endpoint).json("cluster", "status")
        assert [(it["node"], it["endpoint"]) for it in record["members"]] == [(2, elsewhere)]
        Shell(alone.endpoint).ok("push", "work", "one")


@pytest.mark.long
def test_a_live_node_is_not_removed_while_another_one_is_dead(own_cluster: PrivateCluster) -> None:
    shell = shell_of(own_cluster)
    primary = own_cluster.settle(lag_max=0)
    dead, alive = (node for node in own_cluster.nodes if node != primary)
    own_cluster.nodes[dead].kill()
    wait_until(
        lambda: not any(it["connected"] for it in status(shell)["members"] if it["node"] == dead), "it is missed"
    )
    for node in (alive, primary):
        refused = shell("cluster", "remove", str(node), "--yes")
        assert refused.returncode == 2
        assert f"node {dead} did not answer lately" in refused.stderr
        assert f"bring node {dead} back, or remove the dead first" in refused.stderr
    change_members(shell, "cluster", "remove", str(dead), "--yes")
    wait_until(lambda: role_of(status(shell), dead) is None, "the dead one has left")
    shell.ok("queue", "create", "work")


@pytest.mark.long
def test_a_drill_loses_nothing_and_repeats_nothing(shell: Shell) -> None:
    (record,) = shell.json("demo", "failover", "--kills", "2")
    assert (len(record["gaps_s"]), record["lost"], record["duplicates"]) == (2, 0, 0)
    assert record["acknowledged"] == record["completed"] > 0


@pytest.mark.long
def test_a_cluster_is_measured_as_one(cluster: PrivateCluster) -> None:
    done = Shell("")("bench", "--nodes", "3", "--cases", "latency", "--seconds", "0.2", "--json")
    assert done.returncode == 0, done.stderr
    row = json.loads(done.stdout)
    assert (row["case"], row["nodes"]) == ("latency", 3)
    assert row["rate"] > 0


def test_either_a_cluster_of_its_own_or_one_that_is_named_is_measured(shell: Shell) -> None:
    assert shell("bench", "--nodes", "3", "--cases", "latency").returncode == 2


def force_new(cluster: PrivateCluster, node: int, *words: str) -> tuple[str, ...]:
    folder = cluster.nodes[node].folder
    config, data = str(folder / "daemon.toml"), str(cluster.nodes[node].data)
    return ("cluster", "force-new", "--config", config, "--data", data, *words)


@pytest.mark.long
def test_force_new_continues_with_one_node_after_the_majority_is_lost(own_cluster: PrivateCluster) -> None:
    shell = shell_of(own_cluster)
    shell.ok("queue", "create", "work")
    shell.ok("push", "work", "one")
    left = own_cluster.settle(lag_max=0)
    for daemon in own_cluster.nodes.values():
        daemon.kill()
    (done,) = shell.json(*force_new(own_cluster, left, "--yes"))
    assert (done["node"], done["voters_before"]) == (left, [1, 2, 3])
    own_cluster.nodes[left].start()
    alone = Shell(own_cluster.nodes[left].listen)
    alone.ok("push", "work", "two", *PATIENT)
    assert [it["body"] for it in alone.json("pull", "work", "-n", "2", *PULL)] == ["one", "two"]
    assert [member["node"] for member in status(alone)["members"]] == [left]


@pytest.mark.long
def test_force_new_says_that_revoked_keys_may_be_valid_again() -> None:
    with closing(PrivateCluster(1, "auth = true\n")) as cluster:
        cluster.nodes[1].start()
        cluster.nodes[1].stop()
        done = Shell("")(*force_new(cluster, 1, "--yes"))
    assert done.returncode == 0
    assert "keys that were revoked later are valid again" in done.stderr


def test_a_node_that_runs_is_not_made_to_go_on_alone(cluster: PrivateCluster, shell: Shell) -> None:
    done = shell(*force_new(cluster, 1, "--yes"))
    assert done.returncode == 1
    assert "is in use by another broker" in done.stderr


def test_going_on_alone_asks_first(cluster: PrivateCluster, shell: Shell) -> None:
    assert shell(*force_new(cluster, 1)).returncode == 2


def assert_refused(endpoint: str, node: int) -> None:
    """All others have told this node that it was removed."""
    told = f"the cluster has removed the node with the key of node {node}"
    with penstock.connect(endpoint, read_only=True) as client:
        wait_until(
            lambda: {member.refusal for member in client.cluster().members if member.node != node} == {told},
            "all others refuse the removed node",
        )


NETWORK = f"127.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"  # no other test listens there


def daemon_in(folder: Path, clients: dict[str, str]) -> PrivateDaemon:
    """That of a directory which `init` has written. `clients`: free endpoints in place of those that it has chosen."""
    file = folder / "daemon.toml"
    text = file.read_text()
    for fixed, free in clients.items():
        text = text.replace(f'client = "{fixed}"', f'client = "{free}"')
    file.write_text(text)
    config = load(file)
    return PrivateDaemon(text, folder, next(it.client for it in config.cluster.peers if it.id == config.node.id))


@contextmanager
def founded(folder: Path, ports: ReservedPorts) -> Iterator[dict[int, PrivateDaemon]]:
    """Three running nodes, by id, as `init` writes them. Ends these and those that are added."""
    hosts = ",".join(f"{NETWORK}.{host}" for host in (1, 2, 3))
    rows = Shell("").json("init", str(folder), "--nodes", hosts)
    clients = {row["client"]: ports.endpoint() for row in rows}
    nodes = {row["node"]: daemon_in(Path(row["folder"]), clients) for row in rows}
    try:
        for node, process in [(node, node.launch()) for node in nodes.values()]:
            node.await_start(process)
        yield nodes
    finally:
        for node in nodes.values():
            node.close()


@pytest.mark.long
def test_all_nodes_are_replaced_with_the_help_of_the_first_daemon_toml(tmp_path: Path, ports: ReservedPorts) -> None:
    with founded(tmp_path, ports) as nodes:
        Shell(nodes[1].listen).ok("queue", "create", "work", *PATIENT)
        Shell(nodes[1].listen).ok("push", "work", "kept")
        for old, new in ((2, 4), (3, 5), (1, 6)):
            words = ("--join", str(tmp_path / "node-1" / "daemon.toml"), "--host", f"{NETWORK}.{new}")
            (made,) = Shell("").json("init", str(tmp_path / f"node-{new}"), *words)
            assert made["node"] == new
            chosen, free = f"tcp://127.0.0.1:{7460 + 10 * new}", ports.endpoint()
            nodes[new] = daemon_in(Path(made["folder"]), {chosen: free})
            nodes[new].start()
            shell = Shell(" ".join(node.listen for node in nodes.values()))
            change_members(shell, *shlex.split(made["add"].replace(chosen, free))[1:])
            wait_until(lambda shell=shell, new=new: role_of(status(shell), new) == "replica", "the new node votes")
            make_primary(shell, new)
            change_members(shell, "cluster", "remove", str(old), "--yes")
            nodes.pop(old).close()
        assert [it["body"] for it in Shell(nodes[4].listen).json("pull", "work", *PULL)] == ["kept"]
        late = Shell(nodes[4].listen)("init", str(tmp_path / "late"), *words)
        assert "it has the nodes 4, 5, 6, and none of them is listed" in late.stderr


@pytest.mark.long
def test_a_new_node_learns_from_any_member_who_the_others_are(own_cluster: PrivateCluster) -> None:
    """Its configuration was made before the primary had joined."""
    shell, primary = shell_of(own_cluster), own_cluster.settle()
    client, listen, publish = own_cluster.add(4)
    node = own_cluster.nodes[4]
    node.stop()
    first, *peers = (node.folder / "daemon.toml").read_text().split("[[cluster.peer]]\n")
    partial = [peer for peer in peers if not peer.startswith(f"id = {primary}\n")]
    assert len(partial) == len(peers) - 1
    words = ("--client", client, "--listen", listen, "--publish", publish, f"--public-key={own_cluster.keys[4]}")
    absent = shell("cluster", "add", "4", *words)
    assert f"node 4 is not connected to the primary, node {primary}, yet" in absent.stderr
    removed = next(it for it in own_cluster.nodes if it not in (4, primary))
    risky = change_members(shell, "cluster", "remove", str(removed), "--yes")
    own_cluster.nodes[removed].stop()
    assert "spare\t0" in risky.stdout
    assert "one more loss stops it: only nodes" in risky.stderr
    assert "node 4 (127.0.0.1) would get one, but the primary does not reach it" in risky.stderr
    with PrivateDaemon("[[cluster.peer]]\n".join([first, *partial]), node.folder, node.listen):
        wait_until(lambda: role_of(status(shell), 4) == "replica", "the new node votes")
        assert status(shell)["spare"] == 1


@pytest.mark.long
def test_what_init_writes_for_three_hosts_is_a_cluster_and_a_removed_node_is_cut_off(
    tmp_path: Path, ports: ReservedPorts
) -> None:
    with founded(tmp_path, ports) as nodes:
        shell = Shell(" ".join(node.listen for node in nodes.values()))
        shell.ok("queue", "create", "work", *PATIENT)  # waits until there is a primary
        primary = status(shell)["primary"]
        removed = next(node for node in nodes if node != primary)
        change_members(shell, "cluster", "remove", str(removed), "--yes")
        assert_refused(nodes[removed].listen, removed)
        nodes[removed].kill()
        nodes[removed].start()  # its configuration, and that of the others, still lists it
        assert_refused(nodes[removed].listen, removed)
        shell.ok("push", "work", "one")
        logs = [node.log for number, node in nodes.items() if number != removed]
        line = f"refused node {removed} at 127.0.0.1"
        wait_until(lambda: any(line in log.read_text() for log in logs), "the refusal is in a log")
