"""How it went with many jobs: what the answers say is true of each single job, and costs little."""

from collections import Counter
from random import Random
from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.outcomes import BLOCK
from penstock.broker.requests import job_search
from penstock.client.connection.steps import Steps
from penstock.client.jobs import summaries
from penstock.client.session.request import Request
from penstock.protocol import values, wire

MANY = 2 * BLOCK + 100


@pytest.fixture(params=[8192, 1], ids=["in memory", "on disk"])
def world(request: pytest.FixtureRequest) -> World:
    return World(limits=Limits(checkpoint_entries=request.param))


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    return ana


def submit(client: Client, count: int, **properties: Any) -> None:
    payload = wire.pack_payload([values.pack(None)] * count)
    assert client.do("append", payload, queue="jobs", count=count, **properties).ok["count"] == count


def single(client: Client, first: int, end: int) -> list[str]:
    """The status of each of these jobs, asked for one by one."""
    found = []
    for job in client.do("job_status", queue="jobs", offsets=[*range(first, end)]).ok["jobs"]:
        status = "done" if job.get("acked") else "retried" if "retried_as" in job else job["status"]
        found.append(status)
    return found


def answered(client: Client, steps: Steps[Any]) -> Any:
    """What a client gets by these steps."""
    try:
        request = next(steps)
        while True:
            assert isinstance(request, Request)
            request.body = client.do(request.op, **request.args).ok
            request = steps.send(request)
    except StopIteration as end:
        return end.value


def status_runs(client: Client, first: int, end: int, times: bool = False) -> Any:
    return answered(client, summaries.job_status_runs("jobs", (first, end - first), times))


def parts(client: Client, first: int, end: int, blocks: int) -> Any:
    return answered(client, summaries.job_parts("jobs", (first, end - first), blocks * BLOCK))


def settle_some(client: Client, random: Random) -> None:
    """Jobs of every status, mixed."""
    for count in (1, 2, 5, 900, 3, 1, 60, 1):
        delivery = client.pull("jobs", count).ok
        lease, (first, size, *_) = delivery["lease"], delivery["ranges"][0]
        match random.choice(("ack", "complete", "reject", "job_progress", "pull")):
            case "complete":
                payload = wire.pack_payload([values.pack(1)] * size)
                client.do("complete", payload, lease=lease, ranges=[[first, size]])
            case "job_progress":
                client.do("job_progress", lease=lease, offset=first, progress=0.5)
            case "pull":
                pass
            case op:
                client.do(op, lease=lease, ranges=[[first, size]])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_statuses_and_counts_are_those_of_the_single_jobs(
    world: World, ana: Client, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(seed)
    submit(ana, MANY)
    submit(ana, 10, delay_ms=1_000_000)
    settle_some(ana, random)
    settle_some(ana, random)
    ana.do("job_cancel", queue="jobs", offset=BLOCK - 30, count=BLOCK + 60)
    ana.do("job_retry", queue="jobs", offset=random.randrange(40), count=700)
    ana.do("job_forget", queue="jobs", offset=random.randrange(900), count=9)
    world.advance(1_000)
    end = ana.do("describe", name="jobs").ok["next"]
    expected = single(ana, 0, end)
    monkeypatch.setattr(job_search, "SEARCH_WORK", random.choice((1, 8_000)))  # of a request for parts
    for first in (0, random.randrange(end), BLOCK):
        found = status_runs(ana, first, end)
        assert [each.status for each in found for _ in range(each.count)] == expected[first:]
        assert [each.status for each in status_runs(ana, first, end, True) for _ in range(each.count)] == expected[
            first:
        ]
        assert len(found) < 60
        for blocks in (1, 2):
            for each in parts(ana, first, end, blocks):
                assert each.counts == Counter(expected[each.first : each.first + each.count])
                assert each.first == first or each.first % (blocks * BLOCK) == 0
        assert sum(each.count for each in parts(ana, first, end, 2)) == end - first


@pytest.mark.slow
def test_the_parts_of_a_large_study_cost_next_to_nothing(world: World, ana: Client) -> None:
    assert summaries.BLOCK == BLOCK
    submit(ana, 9 * BLOCK)
    for first in range(0, 9 * BLOCK, 100):
        ana.do("job_cancel", queue="jobs", offset=first, count=50)
    state = world.node.context.state
    before = state.work
    assert len(parts(ana, 0, 9 * BLOCK, 1)) == 9
    assert state.work - before < 1_000, "that is 2 ms"


def test_durations_are_rounded_and_count_from_when_the_work_began(world: World, ana: Client) -> None:
    submit(ana, 4)
    delivery = ana.pull("jobs", 3, lease_ms=100_000).ok
    world.advance(5_824)
    ana.do("ack", lease=delivery["lease"], ranges=[[0, 1]])  # leaves no outcome, and so no time
    ana.do("complete", wire.pack_payload([b"\xc0"]), lease=delivery["lease"], ranges=[[1, 1]])
    ana.do("job_progress", lease=delivery["lease"], offset=2)  # it has waited in the buffer of the consumer
    world.advance(1_230)
    assert status_runs(ana, 0, 4, times=True) == [
        (0, 1, "done", None), (1, 1, "done", 5_800), (2, 1, "running", 1_200), (3, 1, "queued", None),
    ]  # fmt: skip
