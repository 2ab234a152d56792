"""Job search on a node: order, filters, counts, and what one request may cost."""

from typing import Any

import msgpack
import pytest
from kit.world import Client, World

from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.outcomes import BLOCK
from penstock.broker.requests import job_search
from penstock.protocol import values, wire

pytestmark = pytest.mark.slow

PAUSE_MS = 1_000


@pytest.fixture(params=[8192, 1], ids=["in memory", "on disk"])
def world(request: pytest.FixtureRequest) -> World:
    return World(limits=Limits(checkpoint_entries=request.param))


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    return ana


def submit(client: Client, *arguments: Any, task: str | None = None, **properties: Any) -> int:
    """The offset of the first one."""
    headers = None if task is None else [{"penstock-task": task}] * len(arguments)
    payload = wire.pack_payload([values.pack(each) for each in arguments], headers)
    offset: int = client.do("append", payload, queue="jobs", count=len(arguments), **properties).ok["offset"]
    return offset


def search(client: Client, **wanted: Any) -> list[int]:
    """The offsets of all jobs that are found, in pages of two; each page goes on where the one before has ended."""
    found: list[int] = []
    page: dict[str, Any] = {"more": True, "next": -1}
    while page["more"]:
        page = client.do("jobs", queue="jobs", limit=2, after=page["next"], **wanted).ok
        found += [job["offset"] for job in page["jobs"]]
    return found


def both_ways(client: Client, **wanted: Any) -> list[int]:
    found = search(client, **wanted)
    assert search(client, order="newest", **wanted) == found[::-1]
    assert count(client, **wanted) == len(found)
    return found


def count(client: Client, **wanted: Any) -> int:
    """How many there are, as one learns without seeing them."""
    found, page = 0, {"more": True, "next": -1}
    while page["more"]:
        page = client.do("job_matches", queue="jobs", after=page["next"], **wanted).ok
        found += page["count"]
    return found


def row(client: Client, offset: int) -> dict[str, Any]:
    (found,) = client.do("jobs", queue="jobs", after=offset - 1, limit=1).ok["jobs"]
    return dict(found)


def test_short_arguments_are_listed_as_long_as_they_are_kept(world: World, ana: Client) -> None:
    submit(ana, {"n": 1}, {"n": 2}, {"n": 3}, {"n": "x" * 2000})
    ana.do("reject", lease=ana.pull("jobs").ok["lease"], ranges=[[0, 1]])
    world.advance(PAUSE_MS)
    found = ana.do("jobs", queue="jobs", bodies=True).ok["jobs"]
    assert [job.get("body") and values.unpack(job["body"]) for job in found] == [{"n": 1}, {"n": 2}, {"n": 3}, None]
    assert "body" not in row(ana, 1)


def test_numbers_are_listed_also_if_they_are_0(ana: Client) -> None:
    submit(ana, 1, 2)
    lease = ana.pull("jobs", 2).ok["lease"]
    ana.do("reject", lease=lease, ranges=[[0, 1]])
    ana.do("job_progress", lease=lease, offset=1, progress=0.0, text="it begins")
    assert row(ana, 0)["dead_offset"] == 0
    assert row(ana, 1)["progress"] == 0.0


def counts(client: Client) -> dict[str, int]:
    """Those that are not 0. Each of them is the number of jobs that a search finds."""
    found = client.do("job_counts", queue="jobs").ok["counts"]
    assert {status: len(both_ways(client, status=status)) for status in found} == found
    return {status: count for status, count in found.items() if count}


@pytest.fixture
def mixed(world: World, ana: Client) -> Client:
    """Jobs of ana (0 to 5) and bob (6 to 8), for two tasks; 0 is done, 1 dead, 2 runs, 3 is leased."""
    bob = Client(world, "bob")
    submit(ana, {"place": "Harbour"}, {"place": "harbour"}, {"place": "sea"}, task="draw")
    world.advance(PAUSE_MS)
    submit(ana, {"place": "harbour"}, task="print")
    submit(ana, 4, task="print", delay_ms=60_000)
    submit(ana, 5, task="draw")
    world.advance(PAUSE_MS)
    submit(bob, "the harbour", "the sea", "the harbour")
    delivery = bob.pull("jobs", 4, lease_ms=600_000).ok
    bob.do("complete", wire.pack_payload([values.pack("done")]), lease=delivery["lease"], ranges=[[0, 1]])
    bob.do("reject", lease=delivery["lease"], ranges=[[1, 1]], reason="OSError: no sea")
    bob.do("job_progress", lease=delivery["lease"], offset=2, progress=0.5, text="half of it")
    return ana


def test_filters_find_the_same_jobs_in_both_directions(world: World, mixed: Client) -> None:
    assert both_ways(mixed) == [*range(9)]
    assert both_ways(mixed, task="draw") == [0, 1, 2, 5]
    assert both_ways(mixed, task="draw", status="queued") == [5]
    assert both_ways(mixed, submitter="BOB") == [6, 7, 8]
    assert both_ways(mixed, submitter="nobody") == []
    assert both_ways(mixed, status="unfinished") == [*range(2, 9)]
    assert both_ways(mixed, status="ended") == [0, 1]
    start_ms = world.now_ms - 2 * PAUSE_MS
    assert both_ways(mixed, since_ms=start_ms + 1) == [3, 4, 5, 6, 7, 8]
    assert both_ways(mixed, until_ms=start_ms + PAUSE_MS) == [0, 1, 2]
    assert both_ways(mixed, since_ms=start_ms + PAUSE_MS, until_ms=start_ms + 2 * PAUSE_MS) == [3, 4, 5]
    assert both_ways(mixed, since_ms=world.now_ms + 1) == []


def test_a_text_is_found_in_arguments_and_errors(mixed: Client) -> None:
    assert both_ways(mixed, text="HARBOUR") == [0, 1, 3, 6, 8]
    assert both_ways(mixed, text="sea") == [1, 2, 7], "1 died of it"
    assert both_ways(mixed, text="sea", status="dead") == [1]
    assert both_ways(mixed, text="harbour", task="print") == [3]
    assert both_ways(mixed, text="print") == [], "it is no argument"


def test_a_row_has_what_a_list_shows(world: World, mixed: Client) -> None:
    now_ms = world.now_ms
    assert row(mixed, 2) == {
        "offset": 2, "status": "running", "attempt": 1, "failures": 0, "submitter": "ana", "task": "draw",
        "submitted_ms": now_ms - 2 * PAUSE_MS, "leased_ms": now_ms, "started_ms": now_ms, "owner": "bob",
        "progress": 0.5, "text": "half of it",
    }  # fmt: skip
    dead = row(mixed, 1)
    assert (dead["status"], dead["reason"], dead["ended_ms"]) == ("dead", "OSError: no sea", now_ms)
    assert row(mixed, 0)["task"] == "draw", "also when the message is gone"
    assert "task" not in row(mixed, 6)
    assert row(mixed, 4)["due_ms"] == now_ms - PAUSE_MS + 60_000


def test_counts_by_status_are_those_of_the_searches(world: World, mixed: Client) -> None:
    assert counts(mixed) == {"queued": 4, "delayed": 1, "leased": 1, "running": 1, "done": 1, "dead": 1}
    mixed.do("configure", name="jobs", options={"max_failures": 5})
    lease = mixed.pull("jobs", 3).ok["lease"]
    mixed.do("nack", lease=lease, ranges=[[5, 1]], delay_ms=5_000)
    mixed.do("nack", lease=lease, ranges=[[6, 1]])
    mixed.do("job_cancel", queue="jobs", offset=7)
    submit(mixed, "child", after=[["jobs", 8, 1]])
    expected = {
        "queued": 1, "delayed": 1, "waiting": 1, "leased": 1, "running": 1, "failed": 2, "done": 1, "dead": 1,
        "cancelled": 1,
    }  # fmt: skip
    assert counts(mixed) == expected
    world.advance(5_500)
    assert counts(mixed) == expected, "the job that has failed is ready, and has no other status"
    world.restart(clean=True)
    assert counts(Client(world, "ana", mixed.session)) == expected


def test_counts_fall_when_jobs_are_retried_and_when_outcomes_are_forgotten(world: World, mixed: Client) -> None:
    again = mixed.do("job_retry", queue="jobs", offset=1).ok["offset"]
    assert counts(mixed) == {"queued": 5, "delayed": 1, "leased": 1, "running": 1, "done": 1, "retried": 1}
    assert row(mixed, again)["task"] == "draw"
    mixed.do("job_forget", queue="jobs", offset=1)
    assert counts(mixed) == {"queued": 5, "delayed": 1, "leased": 1, "running": 1, "done": 1}
    mixed.do("configure", name="jobs", options={"result_ttl_ms": 1_000})
    world.advance(30_000)
    assert counts(mixed) == {"queued": 5, "delayed": 1, "leased": 1, "running": 1}


def test_what_an_earlier_version_did_not_count_is_counted_at_the_start(world: World, mixed: Client) -> None:
    mixed.do("job_retry", queue="jobs", offset=1)
    expected = counts(mixed)
    world.restart(clean=True)
    state = world.disk.tables["state"]
    for key in [key for key in state if key.startswith(b"q")]:
        fields = msgpack.unpackb(state[key])
        del fields[11][2:], fields[12][2:]  # of the outcomes and the job records
        state[key] = msgpack.packb(fields)
    world.restart(clean=False)
    assert counts(Client(world, "ana", mixed.session)) == expected
    world.restart(clean=True)
    (row,) = [fields for raw in world.disk.read_saved_state().queues if (fields := msgpack.unpackb(raw))[1] == "jobs"]
    assert (len(row[11]), len(row[12])) == (3, 3), "the next start need not count"


def test_a_rare_status_is_found_without_a_look_at_all_jobs(world: World, ana: Client) -> None:
    for _ in range(4):
        submit(ana, *[""] * BLOCK)
    lease = ana.pull("jobs", 4 * BLOCK, lease_ms=60_000).ok["lease"]
    ana.do("reject", lease=lease, ranges=[[BLOCK + 7, 1]])
    ana.do("complete", wire.pack_payload([b""] * BLOCK), lease=lease, ranges=[[2 * at, 1] for at in range(BLOCK)])
    before = world.node.context.state.work
    found = ana.do("jobs", queue="jobs", status="dead", order="newest").ok
    assert ([job["offset"] for job in found["jobs"]], found["more"]) == ([BLOCK + 7], False)
    assert world.node.context.state.work - before < BLOCK


def test_a_request_looks_at_a_bounded_number_of_jobs_and_says_how_far(
    world: World, mixed: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_search, "SEARCH_WORK", 1)
    found = mixed.do("jobs", queue="jobs", text="harbour", order="newest").ok
    assert found["more"]
    assert found["searched_ms"] == world.now_ms
    assert both_ways(mixed, text="harbour") == [0, 1, 3, 6, 8]
    assert both_ways(mixed) == [*range(9)]
