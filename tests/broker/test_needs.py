"""Jobs that say what they need, pulls with room for some of them, and the demand of a queue."""

from typing import Any

import pytest
from kit.world import Client, World

from penstock.protocol import wire

MINUTE_MS = 60_000
BIG = {"penstock-task": "sim", "penstock-needs": [4, 8, 0, 0]}
SMALL = {"penstock-task": "sim", "penstock-needs": [0, 1, 0, 0]}
LONG = {"penstock-task": "sim", "penstock-time-limit-ms": 90 * MINUTE_MS}
PLAIN = {"penstock-task": "post"}


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    return ana


def put(client: Client, *headers: dict[str, Any] | None, **properties: object) -> None:
    payload = wire.pack_payload([b"x"] * len(headers), [*headers])
    assert client.do("append", payload, queue="jobs", count=len(headers), **properties).status == "ok"


def room(cores: int | None = None, time_ms: int | None = None, ranks: int | None = None) -> list[int | None]:
    return [ranks, cores, None, None, time_ms]


def demand(client: Client) -> list[tuple[Any, ...]]:
    """(task, cores, time limit in minutes, ready, leased) of each kind."""
    return [
        (it["task"], it["cores"], it["time_ms"] // MINUTE_MS, it["ready"], it["leased"])
        for it in client.do("demand", queues=["jobs"]).ok["kinds"]
    ]


# -- pulls -------------------------------------------------------------------------------------------------------------


def test_a_pull_gets_only_jobs_for_which_it_has_room(ana: Client) -> None:
    put(ana, BIG, SMALL, LONG, PLAIN, None)
    assert ana.pull("jobs", 100, room=room(cores=4, time_ms=80 * MINUTE_MS)).offsets == [1, 3, 4]
    assert ana.pull("jobs", 100, room=room(cores=8, ranks=3), tasks=["sim"]).offsets == [2]
    assert ana.pull("jobs", 100, tasks=["post"]).offsets == []
    assert ana.pull("jobs", 100, tasks=["sim"]).offsets == [0], "who names no room gets all jobs of the task"


def test_needs_survive_a_restart_a_failure_and_dead_letters(world: World, ana: Client) -> None:
    put(ana, BIG, SMALL)
    lease = ana.pull("jobs", 2).ok["lease"]
    ana.do("nack", lease=lease, ranges=[[0, 1]])
    ana.do("reject", lease=lease, ranges=[[1, 1]])
    for clean in (True, False):
        world.restart(clean)
        ana = Client(world, "ana")
        assert ana.pull("jobs", room=room(cores=4)).ok["lease"] is None
        assert ana.pull("jobs.dead", room=room(cores=0)).ok["lease"] is None
    ana.do("job_retry", queue="jobs", offset=1)
    assert ana.pull("jobs", room=room(cores=4)).offsets == [2]
    found = ana.do("job_info", queue="jobs", offset=0).ok
    assert (found["task"], found["needs"]) == ("sim", (4, 8, 0, 0))
    assert [job["offset"] for job in ana.do("jobs", queue="jobs", task="sim").ok["jobs"]] == [0, 1, 2]


def test_pulls_that_wait_get_the_jobs_that_fit(world: World, ana: Client) -> None:
    bob = Client(world, "bob")
    ana.ask("pull", queue="jobs", messages=1, room=room(cores=4), wait_ms=MINUTE_MS)
    bob.ask("pull", queue="jobs", messages=1, room=room(cores=8), wait_ms=MINUTE_MS)
    producer = Client(world, "producer")
    put(producer, BIG)
    assert ([reply.offsets for reply in ana.heard()], [reply.offsets for reply in bob.heard()]) == ([], [[0]])
    put(producer, SMALL)
    assert [reply.offsets for reply in ana.heard()] == [[1]]


def test_wrong_needs_and_rooms_are_refused(ana: Client) -> None:
    payload = wire.pack_payload([b"x"], [{"penstock-needs": [1, 2]}])
    refused = ana.do("append", payload, queue="jobs", count=1)
    assert (refused.status, refused.body["hint"]) == ("InvalidArgument", "give [ranks, cores, gpus, memory bytes]")
    refused = ana.do("pull", queue="jobs", messages=1, room=[1])
    assert (refused.status, refused.body["hint"]) == (
        "InvalidArgument", "give [ranks, cores, gpus, memory bytes, time ms]",
    )  # fmt: skip


# -- job explain -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("header", "rooms", "why"),
    [
        (BIG, [room(cores=2), room(cores=4)],
         "it needs 8 cores for each rank, and the consumers of jobs have at most 4 cores"),
        (BIG, [room(cores=2, ranks=1)],
         "it needs 4 ranks, and the consumers of jobs have at most 1 rank; "
         "it needs 8 cores for each rank, and the consumers of jobs have at most 2 cores"),
        (BIG, [room(cores=8, ranks=1), room(cores=2, ranks=4)],
         "it needs 4 ranks and 8 cores for each rank, and no consumer of jobs has all of that"),
        (LONG, [room(time_ms=59 * MINUTE_MS)],
         "it needs 1.5 h (its time limit), and the consumers of jobs have at most 55 min"),
    ],
)  # fmt: skip
def test_explain_says_what_a_job_needs_that_no_consumer_has(
    world: World, ana: Client, header: dict[str, Any], rooms: list[Any], why: str
) -> None:
    for number, each in enumerate(rooms):
        pool = Client(world, f"pool {number}")
        pool.ask("pull", queue="jobs", messages=1, tasks=["sim"], room=each, wait_ms=MINUTE_MS)
    put(ana, header, PLAIN)
    explained = [ana.do("job_explain", queue="jobs", offset=offset).ok["reasons"] for offset in (0, 1)]
    assert [[reason["code"] for reason in reasons] for reasons in explained] == [["no_room"], ["no_taker"]]
    assert explained[0][0]["text"] == why


# -- demand ------------------------------------------------------------------------------------------------------------


def test_demand_counts_the_jobs_of_each_kind(world: World, ana: Client) -> None:
    put(ana, PLAIN, PLAIN)
    assert demand(ana) == [("post", 0, 0, 2, 0)]
    put(ana, BIG, LONG, LONG, BIG, BIG)
    assert demand(ana) == [("post", 0, 0, 2, 0), ("sim", 8, 0, 3, 0), ("sim", 0, 90, 2, 0)]
    lease = ana.pull("jobs", 3).ok["lease"]
    assert demand(ana) == [("post", 0, 0, 0, 2), ("sim", 8, 0, 2, 1), ("sim", 0, 90, 2, 0)]
    ana.do("ack", lease=lease, ranges=[[0, 1], [2, 1]])
    ana.do("release", lease=lease)
    assert demand(ana) == [("post", 0, 0, 1, 0), ("sim", 8, 0, 2, 0), ("sim", 0, 90, 2, 0)]
    ana.do("job_cancel", queue="jobs", offset=3)
    ana.do("pause", name="jobs")
    ana.pull("jobs")
    assert demand(ana) == []
    ana.do("resume", name="jobs")
    assert demand(ana) == [("post", 0, 0, 1, 0), ("sim", 8, 0, 2, 0), ("sim", 0, 90, 1, 0)]
    world.restart(clean=True)
    ana = Client(world, "ana")
    assert demand(ana) == [("post", 0, 0, 1, 0), ("sim", 8, 0, 2, 0), ("sim", 0, 90, 1, 0)]
    ana.do("purge", name="jobs")
    assert demand(ana) == []


def test_jobs_that_wait_for_their_time_or_their_parents_are_no_demand_yet(world: World, ana: Client) -> None:
    put(ana, PLAIN, BIG)
    put(ana, PLAIN, BIG, BIG, delay_ms=10_000)
    put(ana, BIG, after=[["jobs", 0, 1]])
    for _ in range(2):
        assert demand(ana) == [("post", 0, 0, 1, 0), ("sim", 8, 0, 1, 0)]
    world.advance(12_000)
    for _ in range(2):
        assert demand(ana) == [("post", 0, 0, 2, 0), ("sim", 8, 0, 3, 0)]
    lease = ana.pull("jobs", 100).ok["lease"]
    assert demand(ana) == [("post", 0, 0, 0, 2), ("sim", 8, 0, 0, 3)]
    ana.do("ack", lease=lease, ranges=[[0, 1], [2, 1], [4, 1]])
    ana.do("nack", lease=lease, ranges=[[1, 1], [3, 1]], delay_ms=10_000)
    assert demand(ana) == [("sim", 8, 0, 1, 0)], "the child is ready, and the others wait for their retry"
    world.advance(12_000)
    assert demand(ana) == [("sim", 8, 0, 3, 0)]


def test_demand_knows_how_long_jobs_of_a_kind_took_lately(world: World, ana: Client) -> None:
    put(ana, PLAIN, *[BIG] * 3)
    for offset, ms in enumerate((1_000, 5_000, 7_000)):
        lease = ana.pull("jobs", 1, lease_ms=MINUTE_MS).ok["lease"]
        world.advance(ms)
        ana.do("ack", lease=lease, ranges=[[offset, 1]])
    put(ana, PLAIN, LONG)
    kinds = ana.do("demand", queues=["jobs"]).ok["kinds"]
    found = {(it["task"], it["time_ms"]): (it["mean_ms"], it["settled"]) for it in kinds}
    assert found == {("post", 0): (1_000, 1), ("sim", 0): (6_000, 2), ("sim", 90 * MINUTE_MS): (None, 0)}
