"""The overview tells each client what has changed, and looks at no other queue."""

from typing import Any

import pytest
from kit.viewer import FIELDS, Viewer, all_figures
from kit.world import Client, World

from penstock.broker.node.turn_context import Limits
from penstock.broker.requests import overview
from penstock.protocol.wire import pack_payload


def viewer_of(client: Client) -> Viewer:
    return Viewer(lambda **args: client.do("overview", **args).ok)


def check(viewer: Viewer, world: World) -> None:
    """The copy has what a look at all queues finds."""
    assert viewer.rows == all_figures(world.node.context.state, world.node.context.now_ms)


@pytest.fixture
def world() -> World:
    return World(limits=Limits(session_timeout_ms=3_600_000))


@pytest.fixture
def ana(world: World) -> Client:
    client = Client(world, "ana")
    for name in ("a", "b", "c"):
        client.do("create", name=name, kind="queue")
    return client


def test_only_what_has_changed_comes_again(ana: Client) -> None:
    viewer = viewer_of(ana)
    assert sorted(viewer.refresh()) == ["a", "b", "c"]
    assert viewer.refresh() == []
    ana.append("b", b"x", b"yy")
    lease = ana.pull("b").ok
    assert viewer.refresh() == ["b"]
    assert viewer.rows["b"] | {"bytes": 0} == dict(
        zip(FIELDS, ("b", "queue", False, 1, 0, 0, 1, 0, 0, 0, 2, ana.world.now_ms), strict=True)
    )
    ana.do("reject", lease=lease["lease"], ranges=[[0, 1]])
    ana.do("pause", name="c")
    assert sorted(viewer.refresh()) == ["b", "b.dead", "c"]
    assert (viewer.rows["b"]["dead"], viewer.rows["b.dead"]["ready"]) == (1, 1)
    check(viewer, ana.world)
    assert viewer.resets == 1


def test_a_delayed_message_becomes_ready_without_any_command(world: World, ana: Client) -> None:
    viewer = viewer_of(ana)
    for delay_ms in (5_000, 9_000):
        ana.do("append", pack_payload([b"x"]), queue="a", count=1, delay_ms=delay_ms)
    viewer.refresh()
    assert (viewer.rows["a"]["ready"], viewer.rows["a"]["delayed"]) == (0, 2)
    applied = world.node.context.state.applied
    for ready, ms in ((1, 5_000), (2, 4_000)):
        world.now_ms += ms
        assert viewer.refresh() == ["a"]
        assert viewer.rows["a"]["ready"] == ready
    assert world.node.context.state.applied == applied


def test_a_moment_comes_earlier_if_the_clock_is_set(world: World, ana: Client) -> None:
    viewer = viewer_of(ana)
    ana.do("append", pack_payload([b"x"]), queue="a", count=1, due_ms=world.now_ms + 3_600_000)
    viewer.refresh()
    assert viewer.rows["a"]["delayed"] == 1
    world.node.wall_ahead_ms += 3_600_000
    world.turn()
    viewer.refresh()
    assert viewer.rows["a"]["ready"] == 1


def test_a_deleted_queue_goes_and_its_name_may_come_back(world: World, ana: Client) -> None:
    viewer = viewer_of(ana)
    ana.append("a", b"x")
    viewer.refresh()
    ana.do("delete", name="a")
    assert viewer.refresh() == ["a"]
    assert viewer.rows.keys() == {"b", "c"}
    ana.do("create", name="a", kind="topic")
    ana.do("delete", name="b")
    ana.do("create", name="b", kind="topic")  # between two looks
    viewer.refresh()
    assert [viewer.rows[name]["kind"] for name in "abc"] == ["topic", "topic", "queue"]
    check(viewer, ana.world)
    assert viewer.resets == 1


def test_who_was_away_while_many_queues_were_deleted_begins_anew(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overview, "DELETED_MAX", 4)
    away, viewer = viewer_of(ana), viewer_of(ana)
    away.refresh()
    for number in range(8):
        ana.do("create", name=f"q{number}", kind="queue")
        viewer.refresh()
        ana.do("delete", name=f"q{number}")
        viewer.refresh()
    assert (away.resets, viewer.resets) == (1, 1)
    away.refresh()
    check(away, ana.world)
    assert (away.resets, viewer.resets) == (2, 1)


def test_a_request_looks_at_a_limited_number_of_queues(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(50):
        ana.append("a", b"x")
        ana.do("create", name=f"q{number}", kind="queue")
    monkeypatch.setattr(overview, "REFRESH_WORK", 10 * overview.QUEUE_WORK)
    first = ana.do("overview").ok
    assert (len(first["items"]), first["more"]) == (10, True)
    viewer = viewer_of(ana)
    viewer.refresh(limit=3)
    check(viewer, ana.world)


def test_a_refresh_ends_though_all_queues_change_meanwhile(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overview, "REFRESH_WORK", overview.QUEUE_WORK)
    asked: dict[str, Any] = {}
    for more in (True, True, False):
        for name in ("a", "b", "c"):
            ana.append(name, b"x")
        body = ana.do("overview", **asked).ok
        asked = {"after": body["next"], "until": body["until"]}
        assert body["more"] == more


def test_it_does_not_load_queues_that_rest_on_disk(world: World, ana: Client) -> None:
    ana.append("a", b"x")
    ana.append("a", b"x")
    ana.do("ack", lease=ana.pull("a").ok["lease"], ranges=[[0, 1]])
    ana.do("create", name="t", kind="topic")
    ana.do("group_create", topic="t", group="g")
    ana.append("t", b"x")
    before = viewer_of(ana)
    before.refresh()
    world.restart(clean=True)
    resting = {queue.name for queue in world.node.context.state.queues.idle.values()}
    assert resting == {"a", "b", "c", "t"}
    viewer = viewer_of(Client(world, "bob"))
    viewer.refresh()
    assert viewer.rows == before.rows
    assert not world.node.context.state.queues.loaded
    before.ask = viewer.ask
    before.refresh()
    assert before.resets == 2, "another history"


def test_a_checkpoint_hides_no_change_and_ends_what_nobody_looks_at(world: World, ana: Client) -> None:
    viewer, state = viewer_of(ana), world.node.context.state
    viewer.refresh()
    ana.append("a", b"x")
    world.advance(10_000)
    assert not state.unsaved_queues | state.touched_queues, "there was a checkpoint"
    assert viewer.refresh() == ["a"]
    world.advance(overview.FORGET_MS)
    ana.append("b", b"x")
    world.advance(10_000)
    assert state.unseen_queues is None
    viewer.refresh()
    check(viewer, ana.world)
    assert viewer.resets == 2


def test_a_wrong_cursor_is_refused(ana: Client) -> None:
    for after in ("x", "x.y", "."):
        reply = ana.do("overview", after=after)
        assert (reply.status, reply.body["message"]) == ("InvalidArgument", f"after is {after!r}")


def test_the_consumers_of_a_queue(world: World, ana: Client) -> None:
    ben, eve = Client(world, "ben"), Client(world, "eve")
    ana.do("create", name="t", kind="topic")
    for group in ("g", "h"):
        ana.do("group_create", topic="t", group=group)

    def consumers(name: str, **args: Any) -> int:
        count: int = ana.do("describe", name=name, **args).ok["consumers"]
        return count

    assert consumers("a") == 0
    ana.append("a", b"x")
    lease = ben.pull("a", lease_ms=60_000).ok["lease"]
    for sequence in (1, 2):
        eve.say("pull", -100 - sequence, {"queue": "a", "messages": 1, "wait_ms": 60_000})
    assert consumers("a") == 2
    world.advance(2_000)
    ben.do("ack", lease=lease, ranges=[[0, 1]])
    assert consumers("a") == 1
    eve.ask("pull", queue="t", group="g", messages=1, wait_ms=1_000)
    assert [consumers("t"), consumers("t", group="g"), consumers("t", group="h")] == [1, 1, 0]
