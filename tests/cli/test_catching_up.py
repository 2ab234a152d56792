"""Commands that wait for a cluster: until it has formed, and until its replicas have caught up."""

import os
import shlex
import signal
import subprocess
from contextlib import closing
from dataclasses import replace

import pytest
from kit.examples import commands
from kit.waiting import wait_for_log

import penstock
from penstock.cli.commands import cluster as cluster_commands
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.processes import PENSTOCK
from penstock.cli.main import run
from penstock.client.types.cluster_info import ClusterInfo, MemberInfo
from penstock.common.errors import Closed

(WAIT,) = [shlex.split(line)[1:] for line in commands("operating/deploying.md") if "cluster status" in line]


def create_view(last_entry, **replica):
    """Return what the primary reports. `replica` says how node 3 differs from a node that has caught up."""
    members = [MemberInfo(node, True, None, last_entry, 0, 0, 10, True) for node in (1, 2, 3)]
    members[2] = replace(members[2], **replica)
    return ClusterInfo(1, "primary", 1, 1, last_entry, last_entry, 0, tuple(members))


@pytest.fixture
def views(monkeypatch):
    """The list of what the command will see or fail with, one item for each look."""
    views = []

    def look(options):
        if isinstance(view := views.pop(0), Exception):
            raise view
        return view

    monkeypatch.setattr(cluster_commands, "fetch_cluster_info", look)
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    return views


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (create_view(900, match=5), "node 3 is behind"),
        (create_view(900, match=899), "node 3 is behind"),
        (create_view(900, connected=False), "node 3 is not connected"),
        (create_view(900, match=None), "node 3 does not answer"),
        (create_view(900, heard_ms=None), "node 3 does not answer"),
        (create_view(900, heard_ms=4000), "node 3 does not answer"),
        (replace(create_view(900), role="replica"), "no primary answers"),
        (replace(create_view(900), term=2), "the primary is new"),
        (Closed("no broker answers"), "no broker answers"),
    ],
)
def test_the_command_of_the_manual_waits_and_says_why(views, capsys, view, reason):
    views += [create_view(900), view, create_view(900), create_view(900)]
    assert run(WAIT) == 0
    assert not views
    assert capsys.readouterr().err == f"Waiting, because {reason}.\n"


def test_a_replica_that_keeps_up_with_a_steady_load_has_caught_up(views):
    views += [create_view(900, match=880), create_view(2000, match=1980)]
    assert run(WAIT) == 0


def test_the_wait_fails_after_the_timeout(views, capsys):
    views += [create_view(900, match=5)] * 2
    assert run([*WAIT[:-1], "0s"]) == 6
    assert "node 3 is behind" in capsys.readouterr().err


@pytest.mark.slow
def test_the_command_of_the_manual_waits_for_a_replica_that_lags(tmp_path):
    with PrivateCluster(3, curve=False) as cluster:
        primary = cluster.settle()
        replica = cluster.nodes[primary % 3 + 1]
        endpoint = cluster.nodes[primary].listen
        os.kill(replica.pid, signal.SIGSTOP)
        try:
            with penstock.connect(endpoint) as client:
                client.create_queue("orders")
                last_entry = client.cluster().commit
            with (log := tmp_path / "log").open("w") as stream:
                waiter = subprocess.Popen([*PENSTOCK, *WAIT, "--endpoint", endpoint], stdout=stream, stderr=stream)
            try:
                wait_for_log(log, f"Waiting, because node {primary % 3 + 1} is ")
                assert waiter.poll() is None
                os.kill(replica.pid, signal.SIGCONT)
                assert waiter.wait(60) == 0
            finally:
                waiter.kill()
                waiter.wait()
        finally:
            os.kill(replica.pid, signal.SIGCONT)
        assert cluster.info(primary % 3 + 1).applied >= last_entry


@pytest.mark.long
@pytest.mark.slow
def test_token_add_says_that_the_cluster_has_not_formed_and_can_wait_for_it(capsys):
    with closing(PrivateCluster(3, "auth = true\n")) as cluster:
        first = cluster.nodes[1]
        first.start()
        add = ["token", "add", "me", "--of", "admin", "--data", str(first.data)]
        config = ["--config", str(first.folder / "daemon.toml")]
        for words in (add, [*add, *config]):
            assert run([*words, "--timeout", "100ms"]) == 3
            assert "the cluster has not formed yet" in capsys.readouterr().err

        with subprocess.Popen([*PENSTOCK, *add, *config, "--timeout", "60s"], stdout=subprocess.PIPE) as waiter:
            cluster.start()
            token = waiter.stdout.read().decode().strip()
        with penstock.connect(token=token) as client:
            assert client.whoami().user == "admin"


def test_token_add_still_advises_to_turn_users_on_for_a_node_without_them(tmp_path, capsys):
    assert run(["token", "add", "me", "--of", "admin", "--data", str(tmp_path), "--timeout", "10m"]) == 3
    assert "auth = true" in capsys.readouterr().err
