"""`health --all` warns about slow disks and about pools that cannot start, and still succeeds."""

import json
import os
import socket

import pytest
from faults.cluster import NODES
from faults.conftest import a_folder
from faults.slow import SlowCluster
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.connection.operations import ask

from .conftest import Shell

pytestmark = pytest.mark.slow


def warnings_of(run):
    done = run("health", "--all", "--json")
    assert (done.returncode, json.loads(done.stdout)) == (0, {"ok": True, "problems": []})
    return done.stderr


@pytest.mark.long
def test_health_names_a_replica_with_a_slow_disk():
    with a_folder() as folder, SlowCluster(folder) as cluster:
        cluster.whole()
        primary = cluster.primary()
        replica = next(node for node in NODES if node != primary)
        shell = Shell(cluster.client(primary))
        cluster.slow(replica, 400)
        wait_until(lambda: "is slow" in shell("health", "--all").stderr, "the warning")
        cluster.slow(replica, 0)
        (line,) = warnings_of(shell).splitlines()
        assert f"the disk of node {replica} " in line
        assert "a disk that the jobs do not use" in line


@pytest.mark.long
def test_health_shows_the_error_of_a_supervised_pool_until_it_starts(desk):
    options = "--tasks=deployed", "--no-mpi", f"--parent-pid={os.getpid()}"
    desk.write("deployed.py", "import missing_library, penstock\n@penstock.task(queue=QUEUE)\ndef fit(): pass")
    for _ in range(3):
        desk.penstock("pool", "start", "--ranks=1", *options, code=2)
    said = warnings_of(desk.penstock)
    assert f"the pool of deployed on {socket.gethostname()} keeps failing to start" in said
    assert "missing_library" in said
    desk.write("missing_library.py", "")
    desk.pool(*options)
    wait_until(lambda: "keeps failing" not in warnings_of(desk.penstock), "the end of the warning")


@pytest.mark.long
def test_only_pools_report_failures_and_only_users_who_see_all_pools_read_them():
    def fail(client):
        client._run(ask("pool_failure", host="n1", tasks="model", started_ms=1, why="private\x1b"))

    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        address = Shell("").ok("address", "--data", str(daemon.data)).strip()
        password = (daemon.data / "admin.login").read_text().strip()
        with penstock.connect(address, user="admin", password=password) as admin:
            scopes = "pull:lab.*", "see:other", "see:*"
            pool, other, overseer = (admin.users.add_token(f"t{n}", scope=[it]) for n, it in enumerate(scopes))
        with penstock.connect(token=overseer) as client, pytest.raises(penstock.PermissionDenied):
            fail(client)
        with penstock.connect(token=pool) as client:
            for _ in range(3):
                fail(client)
        assert "private  (see" in Shell("")("health", "--all", PENSTOCK_TOKEN=overseer).stderr
        with penstock.connect(token=other) as client, pytest.raises(penstock.PermissionDenied):
            client.status()
