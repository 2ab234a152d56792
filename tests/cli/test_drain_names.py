"""`pool drain` and `pool resume` accept each name under which Penstock shows a host."""

import os
import socket

import pytest
from kit.command_line import run_command
from kit.waiting import wait_until

import penstock
from penstock.cli.local.pool_host import HOST_TOKEN_PREFIX
from penstock.cli.local.pool_token import NAME
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.client.connection import operations
from penstock.protocol.version import VERSION

pytestmark = pytest.mark.slow


def report_pool(client, host, **fields):
    """Make a client count as a pool on this host."""
    fields |= dict.fromkeys(("done", "failed", "started_ms", "pid", "busy", "in_hand", "ranks"), 1)
    fields |= {"phase": "ready", "tasks": "", "queues": ["work"], "name": "p", "release": VERSION}
    client._run(operations.ask("pool_report", host=host, **fields))


@pytest.mark.long
def test_a_host_is_drained_by_its_address_and_by_the_name_with_which_it_has_joined():
    with PrivateCluster(1, "auth = true") as cluster:
        (login,) = wait_until(lambda: [*cluster.folder.glob("node-*/data/admin.login")], "there is a password")
        wait_until(login.with_name("address").exists, "there is a user")
        address = login.with_name("address").read_text().strip()
        with penstock.connect(address, user="admin", password=login.read_text().strip()) as admin:
            admin.create_queue("work")
            admin.users.add(NAME)
            admin.users.add_token(f"{HOST_TOKEN_PREFIX}gpu.lab.example n4", user=NAME)
            token = admin.users.add_token("test")

        def run_pool_command(*words):
            return run_command(["pool", *words], b"", os.environ | {"PENSTOCK_TOKEN": token}, 60)

        with penstock.connect(token=token) as first, penstock.connect(token=token) as second:

            def list_drained():
                report_pool(first, socket.gethostname())
                report_pool(second, "n4", hosts=["n4", "n5"])
                return [pool.host for pool in first.pools() if pool.drain]

            assert list_drained() == []
            for name, machine in ("127.0.0.1", socket.gethostname()), ("gpu", "n4"):
                assert run_pool_command("drain", name).returncode == 0
                assert list_drained() == [machine]
                assert run_pool_command("resume", name).returncode == 0
                assert list_drained() == []

            assert b"n5 only has MPI ranks of the pool p on n4" in run_pool_command("drain", "n5").stderr
            assert b"pools are running on" in run_pool_command("drain", "n6").stderr
