"""Results and statuses of many jobs: each log entry is read once, and nobody looks at each job."""

from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.queues import outcomes
from penstock.broker.requests.payload_reader import PayloadReader
from penstock.protocol import wire
from penstock.protocol.job_status import status_in

BATCH = 7  # jobs whose results are in one log entry


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    return ana


def submit(ana: Client, count: int) -> int:
    """Submit and lease so many jobs; the lease."""
    ana.append("jobs", *[b"x"] * count)
    lease: int = ana.pull("jobs", count).ok["lease"]
    return lease


def complete(ana: Client, lease: int, offsets: Sequence[int]) -> None:
    results = wire.pack_payload([b"%d" % offset for offset in offsets])
    assert ana.do("complete", results, lease=lease, ranges=[[offset, 1] for offset in offsets]).ok == {}


def read_all(ana: Client, jobs: Sequence[Sequence[int]], **args: Any) -> Iterator[tuple[int, bytes]]:
    """The offset and the body of each outcome."""
    after = -1
    next_after = 0
    while next_after > after:
        after = next_after
        reply = ana.do("outcomes", queue="jobs", after=after, jobs=jobs, **args)
        offsets = [at for first, count, *_ in reply.ok["outcomes"] for at in range(first, first + count)]
        yield from zip(offsets, reply.bodies, strict=True)
        next_after = reply.ok["next"]


@pytest.mark.parametrize("mixed", ["in order", "backwards", "in turns", "by chance"])
def test_each_entry_is_read_once_for_all_results_that_are_wanted(
    world: World, ana: Client, monkeypatch: pytest.MonkeyPatch, mixed: str
) -> None:
    lease = submit(ana, 10 * BATCH)
    offsets = list(range(10 * BATCH))
    match mixed:
        case "backwards":
            offsets.reverse()
        case "in turns":
            offsets.sort(key=lambda offset: offset % 10)
        case "by chance":
            Random(7).shuffle(offsets)
    for at in range(0, len(offsets), BATCH):
        world.advance(10)
        complete(ana, lease, offsets[at : at + BATCH])
    reads: Counter[int] = Counter()
    read = PayloadReader.__call__
    monkeypatch.setattr(PayloadReader, "__call__", lambda self, index: reads.update([index]) or read(self, index))
    wanted = [[5, 20], [40, 1], [20, 9]]
    found = list(read_all(ana, wanted, limit=11))
    assert sorted(found) == [(offset, b"%d" % offset) for offset in [*range(5, 29), 40]]
    assert set(reads.values()) == {1}


@pytest.mark.slow
def test_the_results_of_the_last_jobs_are_found_without_a_look_at_all_others(world: World, ana: Client) -> None:
    looked = []
    for number in range(200):
        world.advance(10)
        complete(ana, submit(ana, 1), [number])
    state = world.node.context.state
    for first in (0, 198):
        before = state.work
        reply = ana.do("outcomes", queue="jobs", after=0, jobs=[[first, 200 - first]], bodies=False)
        assert sum(count for _, count, *_ in reply.ok["outcomes"]) == 200 - first
        assert reply.payload is None
        looked.append(state.work - before)
    assert looked[1] < looked[0] / 10


def test_restored_jobs_are_found_although_they_ended_in_another_order(world: World, ana: Client) -> None:
    """Each of these rows is a step of its own, and the first job was the last to end."""
    for first in range(4):
        row = [first, 1, "", None, None, "done", "", 1, 0, 1000, 1000, 900_000 - 1000 * first, "", -1, 1]
        ana.do("restore", wire.pack_payload([b"%d" % first]), queue="jobs", first=first, end=first + 1, ended=[row])
    complete(ana, submit(ana, 1), [4])
    for first in range(5):
        found = list(read_all(ana, [[first, 5 - first]]))
        assert found == [(offset, b"%d" % offset) for offset in range(first, 5)]


def test_ranges_say_what_the_statuses_of_all_jobs_say(
    world: World, ana: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outcomes, "BLOCK", 8)
    monkeypatch.setattr("penstock.broker.requests.job_reads.BLOCK", 8)
    lease = submit(ana, 60)
    complete(ana, lease, [*range(20), *range(30, 40)])
    ana.do("ack", lease=lease, ranges=[[20, 3], [41, 1]])
    ana.do("reject", lease=lease, ranges=[[23, 2], [45, 1]])
    ana.do("job_forget", queue="jobs", offset=3, count=9)
    ana.do("job_cancel", queue="jobs", offset=50, count=2)
    ana.append("jobs", b"x", b"x")
    ana.do("append", wire.pack_payload([b"x"]), queue="jobs", count=1, delay_ms=1_000)
    statuses = ana.do("job_status", queue="jobs", offsets=[*range(66)]).ok["jobs"]
    for first, count in ((0, 66), (5, 17), (24, 1), (62, 3), (64, 10**9)):
        answer = ana.do("job_ranges", queue="jobs", offset=first, count=count).ok
        assert answer["next"] == first + count
        said = [status for _, some, status, _ in answer["ranges"] for _ in range(min(some, 66))]
        assert said[: 66 - first] == [status_in(job) for job in statuses[first : first + count]]
        assert len(answer["ranges"]) < 20
    kept = {tuple(row[:2]): row[3] for row in ana.do("job_ranges", queue="jobs", offset=0, count=30).ok["ranges"]}
    assert kept == {(0, 3): True, (3, 9): False, (12, 8): True, (20, 3): False, (23, 2): True, (25, 5): False}


@pytest.mark.long
@pytest.mark.slow
def test_the_statuses_of_many_jobs_cost_little(world: World, ana: Client) -> None:
    complete(ana, submit(ana, 9_000), [*range(0, 9_000, 2)])
    state = world.node.context.state
    before = state.work
    assert len(ana.do("job_ranges", queue="jobs", offset=0, count=9_000).ok["ranges"]) == 5_000
    assert state.work - before < 9_000 + 5_000  # the leases, which each request about jobs looks at, and the ranges


@pytest.mark.slow
def test_a_small_array_costs_the_same_however_many_jobs_have_ended_after_it(world: World, ana: Client) -> None:
    lease, work = submit(ana, 200), []
    complete(ana, lease, range(BATCH))
    for later in (range(BATCH, 10), range(10, 200)):
        for offset in later:
            complete(ana, lease, [offset])
        assert len(ana.do("outcomes", queue="jobs", after=0, jobs=[[0, BATCH]]).bodies) == BATCH
        work.append(world.node.context.state.work)
    assert work[1] <= work[0]
