"""A filter by task finds the jobs that name no task, and never the jobs of another task."""

from typing import Any

import pytest
from kit.world import Client, World

from penstock.protocol import wire
from penstock.protocol.headers import COMMAND, TASK
from penstock.protocol.version import VERSION

from .test_restore import move


@pytest.fixture
def ana() -> Client:
    client = Client(World(), "ana")
    assert client.do("create", name="q", kind="queue").ok
    return client


def pool(world: World, *tasks: str, **more: Any) -> Client:
    world.advance(10)
    client, runs = Client(world, f"pool of {tasks}"), [["q", task] for task in tasks]
    about = dict.fromkeys(("pid", "ranks", "busy", "in_hand", "done", "failed", "started_ms"), 1)
    texts = dict.fromkeys(("host", "name", "phase", "tasks"), "x")
    assert client.do("pool_report", queues=["q"], runs=runs, release=VERSION, **about, **texts, **more).status == "ok"
    return client


def finish(worker: Client, verb: str = "complete") -> None:
    pulled, payload = worker.pull("q"), wire.pack_payload([b"1"]) if verb == "complete" else None
    assert worker.do(verb, payload, lease=pulled.ok["lease"], ranges=[[pulled.offsets[0], 1]]).status == "ok"


def found(client: Client, task: str) -> list[int]:
    offsets = [job["offset"] for job in client.do("jobs", queue="q", task=task).ok["jobs"]]
    assert client.do("job_matches", queue="q", task=task).ok["count"] == len(offsets)
    return offsets


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("header", [None, {TASK: "a"}])
def test_jobs_of_every_status_are_found_like_named_jobs(ana: Client, header: Any, clean: bool) -> None:
    ana.append("q", *[b"x"] * 6, headers=[*[header] * 5, {TASK: "b"}])
    worker = pool(ana.world, "a", COMMAND)
    finish(worker)
    finish(worker, "reject")
    assert worker.pull("q").offsets == [2]
    assert ana.do("job_cancel", queue="q", offset=3).ok
    assert (found(ana, "a"), found(ana, "b"), found(ana, COMMAND)) == ([0, 1, 2, 3, 4], [5], [])
    worker.do("bye")
    ana.world.restart(clean)
    assert found(Client(ana.world, "later"), "a") == [0, 1, 2, 3, 4]
    imported = move(ana.world, World())
    assert {0, 1, 3} <= {*found(imported, "a")}
    pool(imported.world, "a")
    assert found(imported, "a") == [0, 1, 2, 3, 4]


def test_a_job_belongs_to_the_task_that_ran_it(ana: Client) -> None:
    ana.append("q", *[b"x"] * 6)
    first = pool(ana.world, "a")
    finish(first, "reject")
    assert ana.do("job_cancel", queue="q", offset=1).ok
    second = pool(ana.world, "b")
    finish(second, "reject")
    finish(ana)
    assert second.pull("q").offsets == [4]
    assert (found(ana, "a"), found(ana, "b")) == ([0, 1], [2, 4]), "either pool may take the waiting job"
    first.do("bye")
    assert (found(ana, "a"), found(ana, "b")) == ([0, 1], [2, 4, 5])


@pytest.mark.parametrize("defaults", [[], [["q", "b"]]])
def test_a_pool_with_several_tasks_names_its_default(ana: Client, defaults: list[Any]) -> None:
    ana.append("q", b"x")
    pool(ana.world, "a").do("bye")
    pool(ana.world, "a", "b", defaults=defaults)
    assert (found(ana, "a"), found(ana, "b")) == ([], [0] if defaults else [])
    assert not any("defaults" in item for op in ("pools", "pool_history") for item in ana.do(op).ok["items"])


def test_a_new_queue_does_not_inherit_the_task_of_a_deleted_queue(ana: Client) -> None:
    pool(ana.world, "a").do("bye")
    assert ana.do("delete", name="q").status == "ok"
    assert ana.do("create", name="q", kind="queue").ok
    ana.append("q", b"x")
    assert found(ana, "a") == []
