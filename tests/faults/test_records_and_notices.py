"""Run records and notices on three real nodes, while nodes and the sender of notices are killed."""

import json
import os
import signal
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.processes import PENSTOCK, spawn, stop
from penstock.client.connection.operations import ask
from penstock.client.stats.reading import read_periods
from penstock.compute.process.process_table import find_family

pytestmark = pytest.mark.slow

TASKS = """
import time
from penstock import task

@task(queue="mpi", ranks=2)
def together(comm):
    data = b"x" * 200_000_000 * comm.rank
    time.sleep(0.2)
    comm.barrier()

@task(queue="mpi", ranks=2, batch=True)
def shares(comm, jobs):
    time.sleep(0.05)
    return [None] * len(jobs)
"""


class Hook(BaseHTTPRequestHandler):
    """Takes the next of the server's `steps` for each notice, and accepts the notice if there is none."""

    def do_POST(self) -> None:
        server: Any = self.server
        notice = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        step = server.steps.pop(0) if server.steps else None
        server.got.append((notice["id"], step is None))
        if step is not None:
            step()
            return
        self.send_response(200)
        self.end_headers()

    def log_message(self, *args: Any) -> None:
        pass


@pytest.fixture(scope="module")
def hook() -> Iterator[Any]:
    server: Any = HTTPServer(("127.0.0.1", 0), Hook)
    server.got, server.steps = [], []
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    with server:
        yield server
        server.shutdown()


@pytest.fixture
def cluster(hook: Any) -> Iterator[PrivateCluster]:
    with PrivateCluster(settings=f'[notify.me]\nwebhook = "http://127.0.0.1:{hook.server_port}/"\n') as started:
        yield started


def sender_of(cluster: PrivateCluster, node: int) -> int:
    def children() -> list[int]:
        return [pid for pid in find_family(cluster.nodes[node].pid) if pid != cluster.nodes[node].pid]

    wait_until(children, "the sender", 120)
    return children()[0]


@pytest.mark.long
def test_records_of_mpi_jobs_and_of_their_pool_survive_a_fail_over_and_a_restart(
    cluster: PrivateCluster, tmp_path: Path
) -> None:
    (tmp_path / "wide.py").write_text(TASKS)
    with penstock.connect(cluster.endpoints, retry_for=120) as client:
        client.create_queue("mpi")
        jobs = [client.submit("mpi", {}, task="together"), *client.submit_many("mpi", [{}] * 4, task="shares")]
        words = ["pool", "start", "--tasks", "wide", "--name", "lab", "--endpoint", ",".join(cluster.endpoints)]
        pool = spawn(words, variables={"PYTHONPATH": str(tmp_path)})
        try:
            assert [job.result(120) for job in jobs] == [None] * 5
        finally:
            stop(pool)
        wait_until(lambda: client._run(read_periods(0))[-1].how == "stopped", "the end of the pool", 120)

        def records() -> tuple[list[Any], list[Any]]:
            return [run for job in jobs for run in job.describe().runs], client._run(read_periods(0))

        (collective, *batch), periods = before = records()
        assert (collective.pool, collective.ranks, collective.shared) == ("lab", (0, 1), False)
        assert collective.seconds >= 0.2
        assert collective.memory_bytes > 200e6, "the larger of the two processes counts"
        assert [(run.status, run.seconds >= 0.05) for run in batch] == [("done", True)] * 4
        assert len(periods) == 1

        primary = cluster.settle()
        cluster.nodes[primary].kill()
        assert records() == before
        for number, node in cluster.nodes.items():
            if number != primary:
                node.kill()
        for node in cluster.nodes.values():
            node.start()
        assert records() == before


@pytest.mark.long
def test_a_notice_outlives_killed_senders_and_a_killed_primary(cluster: PrivateCluster, hook: Any) -> None:
    primary = cluster.settle()

    def kill_sender() -> None:
        os.kill(sender_of(cluster, primary), signal.SIGKILL)

    hook.steps += [kill_sender, cluster.nodes[primary].kill]
    with penstock.connect(cluster.endpoints, retry_for=120) as client:
        client.create_queue("study")
        job = client.submit("study", {})
        client._run(ask("job_notify", queue="study", jobs=[(0, 1)], to="me"))
        kill_sender()
        job.cancel()
        wait_until(lambda: len(hook.got) >= 3, "the third attempt", 120)
        wait_until(lambda: not [*client.table("penstock.notices").scan()], "the end of the notice", 120)
    assert [is_accepted for _, is_accepted in hook.got[:3]] == [False, False, True]
    assert len({id for id, _ in hook.got}) == 1


@pytest.mark.long
def test_health_at_a_replica_says_that_the_primary_lacks_a_destination(cluster: PrivateCluster) -> None:
    replica = cluster.settle()
    bare = cluster.nodes[number := replica % 3 + 1]
    with penstock.connect(cluster.endpoints, retry_for=120) as client:
        client.submit("study", {}, create=True)
        client._run(ask("job_notify", queue="study", jobs=[(0, 1)], to="me"))
    bare.stop()
    bare._settings = bare._settings.replace("[notify.me]", "[notify.other]")
    bare.start()

    def warnings() -> str:
        at_replica = [*PENSTOCK, "--endpoint", cluster.nodes[replica].endpoint]
        if cluster.settle() != number:
            subprocess.run([*at_replica, "cluster", "transfer", str(number)], check=False)
        return subprocess.run([*at_replica, "health"], capture_output=True, text=True, check=True).stderr

    wait_until(lambda: "has no [notify.me]" in warnings(), "the warning", 120)
