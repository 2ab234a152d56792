"""Real pools and exports keep a job away from the results of a queue that has replaced that of its parents."""

import pytest
from kit.desk import Desk, restartable_daemon
from kit.waiting import LIMIT_S, wait_until

import penstock
from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow

TASKS = """
import os, time, penstock

@penstock.task(queue=QUEUE, max_failures=1)
def report(data=None, gate="."):
    for _ in range(6000):
        if not os.path.exists(gate):
            time.sleep(0.01)
    try:
        return [data, *penstock.current_job().parent_results()]
    except penstock.NotFound as error:
        return error.message
"""


def load(client, queue, result, **options):
    job = client.submit(queue, {}, create=True, **options)
    with client.consumer(queue, prefetch=0) as consumer:
        consumer.receive(LIMIT_S).complete(result).wait()
    return job


def test_a_running_or_waiting_child_cannot_read_a_deleted_parent(desk):
    client, source = desk.client, f"{desk.queue}-load"
    desk.write("stages.py", TASKS)
    desk.pool("--tasks=stages", "--no-mpi")
    old = load(client, source, "old")
    running = client.submit(desk.queue, {"gate": "open"}, after=old)
    wait_until(lambda: running.status() == "running", "the job has not started")
    client.pause(desk.queue)
    waiting = client.submit(desk.queue, {}, after=old)
    client.delete(source)
    new = load(client, source, "new")
    desk.write("open", "")
    client.resume(desk.queue)
    assert running.result(LIMIT_S) == waiting.result(LIMIT_S) == f"the queue {source} was deleted and created again"
    assert client.submit(desk.queue, {"data": new}).result(LIMIT_S) == ["new", "new"]


@pytest.mark.long
def test_an_import_keeps_handles_parents_and_held_results(tmp_path):
    with restartable_daemon() as daemon:
        desk = Desk(tmp_path, daemon)
        try:
            client, source = desk.client, "zone"  # The children are imported before this queue.
            old = load(client, source, "old", once="first")
            orphan = client.submit(desk.queue, {}, after=old, create=True)
            client.delete(source)
            new = load(client, source, "new")
            child = client.submit(desk.queue, {"data": new})
            new.forget()
            desk.write("all.jsonl", desk.penstock("export", "--data", str(daemon.data)).stdout)
            daemon.stop()
            daemon.data.rename(tmp_path / "earlier")
            daemon.start()
            desk.run("sh", "-c", '"$@" import <all.jsonl', "sh", *PENSTOCK)
            assert new.status() == "done"
            with pytest.raises(penstock.InvalidArgument, match="before zone was deleted"):
                client.submit(source, {}, once="first")
            desk.write("stages.py", TASKS)
            desk.pool("--tasks=stages", "--no-mpi")
            assert child.result(LIMIT_S) == ["new", "new"]
            assert orphan.result(LIMIT_S) == "the queue zone was deleted and created again"
            assert new.status() == "expired"
        finally:
            desk.close()
