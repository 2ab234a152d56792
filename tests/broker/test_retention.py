"""What is kept of a job after its end, and for how long."""

import pytest
from kit.world import Client, World

from penstock.broker.node.retention import REVIEW_MS
from penstock.broker.node.turn_context import Limits
from penstock.protocol import wire

TTL_MS = 10_000


@pytest.fixture
def world() -> World:
    return World(limits=Limits(session_timeout_ms=10**9))


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1, "result_ttl_ms": TTL_MS})
    return ana


def statuses(ana: Client, count: int) -> list[str]:
    return [job["status"] for job in ana.do("job_status", queue="jobs", offsets=[*range(count)]).ok["jobs"]]


def complete(ana: Client, lease: int, *offsets: int) -> None:
    results = wire.pack_payload([b"%d" % offset for offset in offsets])
    assert ana.do("complete", results, lease=lease, ranges=[[offset, 1] for offset in offsets]).ok == {}


@pytest.mark.slow
def test_a_dead_job_is_found_and_retried_as_long_as_its_letter_is_there(world: World, ana: Client) -> None:
    ana.append("jobs", *[b"%d" % number for number in range(6)])
    lease = ana.pull("jobs", 6).ok["lease"]
    complete(ana, lease, 0, 3)
    ana.do("reject", lease=lease, ranges=[[1, 2]], reason="no disk", error=b"\x01")
    complete(ana, lease, 4, 5)
    world.advance(10 * TTL_MS)
    assert statuses(ana, 6) == ["expired", "dead", "dead", "expired", "expired", "expired"]
    assert [job["offset"] for job in ana.do("jobs", queue="jobs", status="dead").ok["jobs"]] == [1, 2]
    details = ana.do("job_info", queue="jobs", offset=2).ok
    assert (details["reason"], details["error"], details["body"]) == ("no disk", b"\x01", b"2")
    assert ana.do("job_retry", queue="jobs", offset=1).ok["offset"] == 6
    world.advance(REVIEW_MS + TTL_MS)
    assert statuses(ana, 3) == ["expired", "expired", "dead"], "nobody can retry the first one again"
    ana.do("purge", name="jobs.dead")
    world.advance(REVIEW_MS + TTL_MS)
    assert statuses(ana, 3) == ["expired"] * 3
    assert not list(world.node.context.state.queues["jobs"].outcomes.after(0))


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [False, True])
def test_results_are_kept_until_the_job_that_reads_them_has_ended(world: World, ana: Client, restarted: bool) -> None:
    """The study takes longer than results are kept, and so does the job that sums it up."""
    ana.do("create", name="sums", kind="queue")
    ana.append("jobs", *[b"x"] * 5)
    ana.do("append", wire.pack_payload([b"sum"]), queue="sums", count=1, after=[["jobs", 1, 3]])
    lease = ana.pull("jobs", 5, lease_ms=3_600_000).ok["lease"]
    complete(ana, lease, 0, 1, 2)
    world.advance(3 * TTL_MS)
    assert statuses(ana, 4) == ["expired", "done", "done", "leased"]
    complete(ana, lease, 3, 4)
    if restarted:
        world.restart(clean=True)
        ana = Client(world, "ana", ana.session)
    sums = ana.pull("sums", lease_ms=3_600_000).ok["lease"]
    world.advance(3 * TTL_MS)
    assert statuses(ana, 5) == ["expired", "done", "done", "done", "expired"]
    assert ana.do("job_result", queue="jobs", offset=1).bodies == [b"1"]
    ana.do("ack", lease=sums, ranges=[[0, 1]])
    world.advance(REVIEW_MS + TTL_MS)
    assert statuses(ana, 5) == ["expired"] * 5


def test_a_job_that_is_done_keeps_its_short_arguments(ana: Client) -> None:
    ana.append("jobs", b"one", b"x" * 2_000)
    lease = ana.pull("jobs", 2).ok["lease"]
    complete(ana, lease, 1, 0)
    rows = ana.do("jobs", queue="jobs", bodies=True).ok["jobs"]
    assert [row.get("body") for row in rows] == [b"one", None]
    assert ana.do("job_info", queue="jobs", offset=0).ok["body"] == b"one"
    reply = ana.do("outcomes", queue="jobs", after=0)
    assert (sorted(reply.bodies), reply.headers) == ([b"0", b"1"], None)


def test_results_go_to_a_result_queue_without_arguments(ana: Client) -> None:
    ana.do("configure", name="jobs", options={"result_queue": "results"})
    ana.append("jobs", b"one")
    complete(ana, ana.pull("jobs").ok["lease"], 0)
    assert ana.pull("results").headers == [{"penstock-job": "jobs/0", "penstock-status": "done"}]
