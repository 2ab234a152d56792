"""Limits of the configuration: one client cannot use up what all of them share, and the error names the limit."""

from itertools import pairwise

import pytest
from kit.world import Client, Reply, World

from penstock.broker.node import leasing
from penstock.broker.node.turn_context import Limits
from penstock.protocol import wire

LONG_MS = 12 * 3_600_000


def limited(**limits: int) -> tuple[World, Client]:
    world = World(limits=Limits(session_timeout_ms=LONG_MS, **limits))
    return world, Client(world, "ana")


def assert_names(reply: Reply, setting: str, value: int, *, retryable: bool) -> None:
    """The error names the limit, its value, the present count and what to change."""
    assert reply.status == "LimitReached", reply
    assert f"the limit is {value}" in reply.body["message"]
    assert f"[limits] {setting}" in reply.body["hint"]
    assert reply.body["retryable"] is retryable


def schedule(client: Client, name: str, every_ms: int = 1_000) -> Reply:
    return client.do("schedule_add", wire.pack_payload([b"job"]), name=name, queue="q", every_ms=every_ms)


def test_queues_and_topics_are_limited() -> None:
    _, ana = limited(queues=2)
    assert ana.do("create", name="a", kind="queue").ok
    assert ana.do("create", name="b", kind="topic").ok
    refused = ana.do("create", name="c", kind="queue")
    assert_names(refused, "queues", 2, retryable=False)
    assert ana.call("create", ana.sequence, {"name": "c", "kind": "queue"}) == refused, "a repeated request"
    assert ana.do("create", name="a", kind="queue").status == "AlreadyExists", "programs that need it find it"
    ana.do("delete", name="b")
    assert ana.do("create", name="c", kind="queue").ok


def test_a_dead_letter_finds_its_queue_whatever_the_limit() -> None:
    _, ana = limited(queues=1)
    ana.do("create", name="q", kind="queue")
    ana.append("q", b"x")
    lease = ana.pull("q").ok["lease"]
    assert ana.do("reject", lease=lease, ranges=[[0, 1]], reason="bad").status == "ok"
    assert ana.do("describe", name="q.dead").ok["ready"] == 1


def test_groups_of_a_topic_are_limited() -> None:
    _, ana = limited(groups=1)
    ana.do("create", name="news", kind="topic")
    assert ana.do("group_create", topic="news", group="g").ok
    assert_names(ana.do("group_create", topic="news", group="h"), "groups", 1, retryable=False)
    assert ana.do("group_create", topic="news", group="g").status == "AlreadyExists"


def test_schedules_are_limited() -> None:
    _, ana = limited(schedules=1)
    ana.do("create", name="q", kind="queue")
    assert schedule(ana, "one").ok
    assert_names(schedule(ana, "two"), "schedules", 1, retryable=False)


def test_sessions_are_limited_and_a_free_place_can_be_taken() -> None:
    world, ana = limited(sessions=1)
    hello = wire.request("hello", 0, {"version": 1, "client": "bob"})
    world.turn([(b"bob", hello)])
    assert_names(world.replies[b"bob"].pop(), "sessions", 1, retryable=True)
    assert Client(world, "ana", ana.session), "a session can be resumed"
    ana.do("bye")
    assert Client(world, "bob")


@pytest.mark.parametrize(("setting", "other"), [("parked", "parked_total"), ("parked_total", "parked")])
def test_waiting_requests_are_limited(setting: str, other: str) -> None:
    _, ana = limited(**{setting: 2, other: 100})
    ana.do("create", name="q", kind="queue")
    for _ in range(2):
        ana.ask("pull", queue="q", messages=1, wait_ms=60_000)
    assert_names(ana.pull("q", wait_ms=60_000), setting, 2, retryable=True)
    assert ana.pull("q").ok["lease"] is None, "one that does not wait is answered"


@pytest.mark.slow
def test_all_schedules_together_create_a_limited_number_of_jobs_and_lose_none() -> None:
    world, ana = limited(schedule_rate=100)
    ana.do("create", name="q", kind="queue")
    for number in range(300):
        schedule(ana, f"s{number}", every_ms=60_000)
    counts: list[int] = []
    for _ in range(64):
        world.advance(1_000)
        counts.append(ana.do("describe", name="q").ok["next"])
    assert max(after - before for before, after in pairwise(counts)) in range(90, 112)
    assert counts[-1] == 300


def test_a_session_leases_a_limited_number_of_messages_and_holds_up_nobody() -> None:
    world, ana = limited(leased_max=3, in_flight_max=100)
    bob = Client(world, "bob")
    ana.do("create", name="q", kind="queue")
    ana.append("q", *[b"x"] * 10)
    first = ana.pull("q", 2, lease_ms=LONG_MS).ok
    assert ana.pull("q", 10, lease_ms=LONG_MS).offsets == [2], "no more than the limit"
    waits = ana.ask("pull", queue="q", messages=10, wait_ms=60_000, lease_ms=LONG_MS)
    assert ana.heard() == []
    assert bob.pull("q", 2, wait_ms=60_000).offsets == [3, 4], "others are served at once"
    replies = ana.say("ack", ana.number("ack"), {"lease": first["lease"], "ranges": [[0, 1]]})
    assert [reply.offsets for reply in replies if reply.sequence == waits] == [[5]], "there is room for one more"


def test_a_session_has_a_limited_number_of_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leasing, "LEASES_MAX", 2)
    world, ana = limited()
    ana.do("create", name="q", kind="queue")
    ana.append("q", *[b"x"] * 10)
    assert [ana.pull("q").offsets, ana.pull("q").offsets] == [[0], [1]]
    assert ana.pull("q").ok["lease"] is None
    assert Client(world, "bob").pull("q").offsets == [2]


def test_the_count_of_leased_messages_survives_a_restart() -> None:
    world, ana = limited(leased_max=3)
    ana.do("create", name="q", kind="queue")
    ana.append("q", *[b"x"] * 10)
    ana.pull("q", 3, lease_ms=LONG_MS)
    world.restart(clean=True)
    again = Client(world, "ana", ana.session)
    again.other = ana.other  # otherwise this would repeat the first pull
    assert again.pull("q").ok["lease"] is None
    assert Client(world, "bob").pull("q").offsets == [3]


def test_lower_limits_leave_everything_that_exists() -> None:
    world, ana = limited()
    for name in ("a", "b", "c"):
        ana.do("create", name=name, kind="queue")
    ana.append("c", b"x")
    ana.pull("c", lease_ms=LONG_MS)
    world.limits = Limits(queues=1, sessions=1, leased_max=1, session_timeout_ms=LONG_MS)
    world.restart(clean=False)
    again = Client(world, "ana", ana.session)
    assert [item["name"] for item in again.do("list").ok["items"]] == ["a", "b", "c"]
    assert again.append("a", b"y").ok
