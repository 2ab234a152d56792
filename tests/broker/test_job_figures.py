"""How long jobs waited and ran, and how they ended, as each node counts it while it applies the log."""

from itertools import pairwise
from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.state import job_figures
from penstock.broker.state.job_figures import BOUNDS_S, MAIN_BOUNDS_S
from penstock.client.types.histogram import Histogram


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 2})
    return ana


def counted(client: Client, name: str, queue: str = "jobs") -> dict[float, int]:
    """By the highest number of seconds: how many took that long, as an alert on `le` sees it. Of the queue, and the
    same of all queues."""
    body, total = client.do("describe", name=queue).ok, client.do("status").ok
    assert body[name] == total[name], "there is only one queue"
    up_to = dict(Histogram.from_body(body[name]).cumulative())
    counts = [up_to[f"{float(bound)}"] for bound in MAIN_BOUNDS_S]
    return {bound: new - old for bound, old, new in zip(MAIN_BOUNDS_S, [0, *counts], counts, strict=False) if new > old}


def settle(client: Client, op: str, delivery: dict[str, Any], **args: Any) -> None:
    ranges = [[first, count] for first, count, *_ in delivery["ranges"]]
    assert client.do(op, lease=delivery["lease"], ranges=ranges, **args).ok is not None


def test_jobs_that_are_leased_and_end_together_are_counted_together(world: World, ana: Client) -> None:
    ana.append("jobs", *[b"x"] * 10)
    world.advance(3_000)
    delivery = ana.pull("jobs", 8, lease_ms=60_000).ok
    world.advance(50_000)
    settle(ana, "ack", delivery)
    assert (counted(ana, "wait_seconds"), counted(ana, "run_seconds")) == ({4: 8}, {60: 8})
    assert ana.do("describe", name="jobs").ok["outcomes"] == ana.do("status").ok["outcomes"] == {"done": 8}
    assert ana.do("describe", name="jobs").ok["run_seconds"]["sum"] == 8 * 50


@pytest.mark.parametrize("seconds", [0.012, 0.5, 1.001, 5.8, 95, 4_000, 50_000, 600_000])
def test_durations_are_right_within_a_tenth(seconds: float) -> None:
    counting = job_figures.Histogram()
    for _ in range(100):
        counting.add(1000 * seconds)
    known = Histogram.from_body(counting.info())
    assert [known.quantile(share) for share in (0.01, 0.5, 0.95, 0.99)] == pytest.approx([seconds] * 4, rel=0.1)
    assert len(known.bounds) <= len(MAIN_BOUNDS_S) + 2
    assert {*MAIN_BOUNDS_S} <= {*known.bounds}


def test_the_bounds_ascend_by_less_than_a_tenth() -> None:
    assert all(1 < high / low < 1.1 for low, high in pairwise(BOUNDS_S))


def test_a_job_waits_from_when_it_was_ready(world: World, ana: Client) -> None:
    ana.do("append", b"\x92\x91\xc4\x01x\xc0", queue="jobs", count=1, delay_ms=30_000)
    world.advance(30_200)
    delivery = ana.pull("jobs").ok
    assert counted(ana, "wait_seconds") == {0.25: 1}
    settle(ana, "nack", delivery, delay_ms=20_000)
    world.advance(20_010)
    settle(ana, "nack", ana.pull("jobs").ok)
    assert counted(ana, "wait_seconds") == {0.25: 1, 0.016: 1}
    assert counted(ana, "run_seconds") == {0.001: 2}, "attempts that failed count, too"
    assert ana.do("describe", name="jobs").ok["outcomes"] == {"dead": 1}


def test_what_comes_back_unprocessed_or_waited_for_parents_is_not_counted(world: World, ana: Client) -> None:
    ana.append("jobs", b"parent")
    ana.do("append", b"\x92\x91\xc4\x01x\xc0", queue="jobs", count=1, after=[["jobs", 0, 1]])
    ana.do("release", lease=ana.pull("jobs").ok["lease"])
    assert (counted(ana, "wait_seconds"), counted(ana, "run_seconds")) == ({0.001: 1}, {})
    settle(ana, "ack", ana.pull("jobs").ok)
    assert ana.pull("jobs").ok["ranges"][0][:2] == (1, 1)
    assert counted(ana, "wait_seconds") == {0.001: 1}


@pytest.mark.parametrize("clean", [True, False])
def test_a_restarted_node_counts_from_zero_and_nothing_twice(world: World, ana: Client, clean: bool) -> None:
    ana.append("jobs", b"one", b"two")
    settle(ana, "ack", ana.pull("jobs").ok)
    world.restart(clean)
    ana = Client(world, "ana", ana.session)
    assert (counted(ana, "wait_seconds"), ana.do("status").ok["outcomes"]) == ({}, {})
    settle(ana, "ack", ana.pull("jobs").ok)
    assert (counted(ana, "wait_seconds"), ana.do("status").ok["outcomes"]) == ({0.001: 1}, {"done": 1})


def test_a_state_that_is_made_anew_keeps_what_was_counted(world: World, ana: Client) -> None:
    ana.append("jobs", b"one")
    settle(ana, "ack", ana.pull("jobs").ok)
    applier = world.node.context.applier
    applier.rebuild(world.node.context.state.applied, world.node.raft.log.commit)
    assert counted(ana, "run_seconds") == {0.001: 1}


def test_dead_letters_and_topics_are_no_jobs_and_a_deleted_queue_leaves_no_figures(world: World, ana: Client) -> None:
    ana.append("jobs", b"one")
    settle(ana, "reject", ana.pull("jobs").ok)
    settle(ana, "ack", ana.pull("jobs.dead").ok)
    ana.do("create", name="log", kind="topic")
    ana.do("group_create", topic="log", group="desk")
    ana.append("log", b"one")
    settle(ana, "ack", ana.pull("log", group="desk").ok)
    assert "wait_seconds" not in ana.do("describe", name="log").ok
    status = ana.do("status").ok
    assert (sum(status["wait_seconds"]["counts"]), status["outcomes"]) == (1, {"dead": 1})
    ana.do("delete", name="jobs")
    world.advance(1_000)
    assert not world.node.job_figures._by_queue
