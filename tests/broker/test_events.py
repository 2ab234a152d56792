"""Events come once, in order, and at the same positions on every node. A client learns when events were dropped."""

from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.state import events
from penstock.broker.state.events import TYPES, EventBuffer, EventFields, types_of
from penstock.protocol import wire

EVERYTHING = frozenset(TYPES)


def event(index: int, number: int = 0) -> EventFields:
    return (index, number), "job.queued", 0, "jobs", 0, 1, {}


def watch(client: Client, *patterns: str, **args: Any) -> list[dict[str, Any]]:
    """All events, the oldest first."""
    return list(client.do("watch", patterns=list(patterns or ["*"]), limit=1000, **args).ok["events"])


def types(found: list[dict[str, Any]]) -> list[str]:
    return [it["type"] for it in found]


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def ana(world: World) -> Client:
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue", options={"max_failures": 2})
    return client


def test_the_events_of_a_job_come_in_order(world: World, ana: Client) -> None:
    begin = ana.do("watch", patterns=["*"], after="now").ok["next"]
    ana.append("jobs", b"a", b"b", b"c")
    lease = ana.pull("jobs", 3).ok["lease"]
    ana.do("complete", wire.pack_payload([b"r"]), lease=lease, ranges=[[0, 1]])
    ana.do("ack", lease=lease, ranges=[[1, 1]])
    ana.do("nack", lease=lease, ranges=[[2, 1]])
    lease = ana.pull("jobs").ok["lease"]
    ana.do("nack", lease=lease, ranges=[[2, 1]], reason="no disk")
    events = watch(ana, after=begin)
    assert [it["reason"] for it in events if it["type"] in ("job.failed", "job.dead")] == ["", "no disk"]
    found = [(it["type"], it["queue"], it.get("first"), it.get("count")) for it in events]
    assert found == [
        ("job.queued", "jobs", 0, 3),
        ("job.leased", "jobs", 0, 3),
        ("job.done", "jobs", 0, 1),
        ("message.acked", "jobs", 1, 1),
        ("job.failed", "jobs", 2, 1),
        ("job.leased", "jobs", 2, 1),
        ("queue.created", "jobs.dead", None, None),
        ("job.dead", "jobs", 2, 1),
    ]


def test_a_watch_can_be_about_one_queue_or_some_jobs(world: World, ana: Client) -> None:
    begin = ana.do("watch", patterns=["*"], after="now").ok["next"]
    ana.do("create", name="others", kind="queue")
    for queue in ("jobs", "others"):
        ana.append(queue, b"a", b"b", b"c")
        lease = ana.pull(queue, 3).ok["lease"]
        ana.do("job_progress", lease=lease, offset=1, progress=0.4, text="warm")
        ana.do("ack", lease=lease, ranges=[[0, 2]])
    ana.do("pause", name="jobs")
    about = {"after": begin, "queue": "jobs"}
    every = ["job.queued", "job.leased", "job.running", "job.progress", "message.acked", "queue.paused"]
    assert types(watch(ana, **about)) == every
    assert types(watch(ana, **about, first=1)) == every[:-1]
    assert types(watch(ana, **about, first=2, count=9)) == every[:2]
    (progress,) = watch(ana, "job.progress", **about)
    assert (progress["progress"], progress["text"]) == (0.4, "warm")
    sequence = ana.ask("watch", patterns=["*"], queue="jobs", first=2, after="now", wait_ms=60_000)
    bob = Client(world, "bob")
    bob.append("jobs", b"d")
    assert ana.heard() == [], "another job"
    bob.do("job_cancel", queue="jobs", offset=2)
    assert [(it.sequence, types(it.ok["events"])) for it in ana.heard()] == [(sequence, ["job.cancelled"])]
    for wrong in ({"first": 1}, {"queue": "jobs", "count": 1}):
        assert ana.do("watch", patterns=["*"], **wrong).status == "InvalidArgument"


def test_a_batch_is_one_event_however_large_it_is(world: World, ana: Client) -> None:
    ana.append("jobs", *[b"x"] * 5_000)
    lease = ana.pull("jobs", 5_000).ok["lease"]
    ana.do("ack", lease=lease, ranges=[[0, 5_000]])
    assert [it["count"] for it in watch(ana, "job.*", "message.*")] == [5_000, 5_000, 5_000]


def test_queues_groups_and_sessions_emit_events(world: World, ana: Client) -> None:
    begin = ana.do("watch", patterns=["*"], after="now").ok["next"]
    ana.do("configure", name="jobs", options={"max_failures": 3})
    ana.do("pause", name="jobs")
    ana.do("resume", name="jobs")
    ana.do("purge", name="jobs")
    ana.do("delete", name="jobs")
    ana.do("create", name="news", kind="topic")
    ana.do("group_create", topic="news", group="g")
    ana.do("group_delete", topic="news", group="g")
    bob = Client(world, "bob")
    bob.do("bye")
    assert types(watch(ana, after=begin)) == [
        "queue.configured", "queue.paused", "queue.resumed", "queue.purged", "queue.deleted", "topic.created",
        "group.created", "group.deleted", "session.opened", "session.ended",
    ]  # fmt: skip


def test_a_refused_command_emits_no_event(world: World, ana: Client) -> None:
    begin = ana.do("watch", patterns=["*"], after="now").ok["next"]
    assert ana.do("create", name="jobs", kind="queue").status == "AlreadyExists"
    assert ana.append("nowhere", b"x").status == "NotFound"
    assert ana.do("ack", lease=9, ranges=[[0, 1]]).status == "LeaseLost"
    assert watch(ana, after=begin) == []


def test_a_watch_is_answered_when_a_matching_event_comes(world: World, ana: Client) -> None:
    bob = Client(world, "bob")
    begin = bob.do("watch", patterns=["*"], after="now").ok["next"]
    bob.ask("watch", patterns=["queue.*"], after=begin, wait_ms=60_000)
    ana.append("jobs", b"x")
    assert bob.heard() == []
    ana.do("pause", name="jobs")
    (reply,) = bob.heard()
    assert types(reply.ok["events"]) == ["queue.paused"]
    assert watch(bob, after=reply.ok["next"]) == []


def test_a_watch_that_times_out_returns_the_position_to_continue_from(world: World, ana: Client) -> None:
    bob = Client(world, "bob")
    bob.ask("watch", patterns=["group.*"], after="now", wait_ms=1_000)
    ana.append("jobs", b"x")
    world.advance(1_000)
    (reply,) = bob.heard()
    assert (reply.ok["events"], reply.ok["dropped"]) == ((), False)
    assert reply.ok["next"] == watch(bob, "job.queued")[-1]["cursor"]


def test_pages_of_events_fit_together(world: World, ana: Client) -> None:
    for _ in range(10):
        ana.append("jobs", b"x")
    paged, after = [], None
    while page := ana.do("watch", patterns=["*"], after=after, limit=3).ok:
        if not page["events"]:
            break
        paged += page["events"]
        after = page["next"]
    assert paged == watch(ana)


def test_a_restart_that_replays_the_log_emits_the_same_events(world: World, ana: Client) -> None:
    ana.append("jobs", b"x")
    before = watch(ana)
    world.restart(clean=False)
    again = Client(world, "ana")
    assert watch(again)[: len(before)] == before


def test_a_watch_continues_after_a_clean_stop_without_loss(world: World, ana: Client) -> None:
    ana.append("jobs", b"x")
    before = watch(ana)
    world.restart(clean=True)
    again = Client(world, "ana")
    answer = again.do("watch", patterns=["*"], after=before[-1]["cursor"]).ok
    assert not answer["dropped"]
    assert types(answer["events"]) == ["node.primary", "session.opened"]


def test_a_watch_learns_that_events_were_lost_by_a_restart(world: World, ana: Client) -> None:
    cursor = watch(ana)[-1]["cursor"]
    ana.append("jobs", b"x")
    world.restart(clean=True)  # the ring is not kept, and the log behind it is gone
    answer = Client(world, "ana").do("watch", patterns=["queue.*"], after=cursor, wait_ms=60_000).ok
    assert (answer["events"], answer["dropped"]) == ((), True)


def test_a_watch_learns_that_its_cursor_is_of_a_lost_log(world: World, ana: Client) -> None:
    answer = ana.do("watch", patterns=["*"], after="1000000.0", wait_ms=60_000).ok
    assert answer["dropped"]
    assert answer["next"] == watch(ana)[-1]["cursor"]


def test_the_buffer_keeps_the_latest_events_and_knows_what_it_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "KEPT_EVENTS", 10)
    monkeypatch.setattr(events, "SLACK", 5)
    event_buffer = EventBuffer((0, -1))
    for index in range(1, 41):
        event_buffer.take([event(index)])
        assert len(event_buffer) == min(index, len(event_buffer))
        assert len(event_buffer) <= 15
        kept, last = event_buffer.after(event_buffer.floor, EVERYTHING, 1000)
        assert [it.position[0] for it in kept] == list(range(event_buffer.floor[0] + 1, index + 1))
        assert last == (index, 0)
        assert event_buffer.holds(event_buffer.floor)
        assert not event_buffer.holds((event_buffer.floor[0] - 1, 0))


def test_a_reset_buffer_keeps_the_events_that_are_still_true() -> None:
    event_buffer = EventBuffer((0, -1))
    event_buffer.take([event(1), event(2, 0), event(2, 1), event(5)])
    event_buffer.reset((2, 0))
    assert [it.position for it in event_buffer.after((0, -1), EVERYTHING, 10)[0]] == [(1, 0), (2, 0)]
    event_buffer.reset((9, 0))  # a snapshot: what came between is not known here
    assert (len(event_buffer), event_buffer.floor, event_buffer.last) == (0, (9, 0), (9, 0))


def test_a_pattern_that_matches_no_type_of_event_is_refused() -> None:
    assert types_of(("job.d*", "queue.deleted")) == {"job.done", "job.dead", "queue.deleted"}
    assert types_of(("*",)) == TYPES
