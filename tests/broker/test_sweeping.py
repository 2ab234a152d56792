"""Deleting or purging a large queue takes several commands, so that no turn and no checkpoint is long."""

import pytest
from kit.world import Client, World

from penstock.broker.node.checkpoint import Checkpoint
from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.message_ids import SWEPT_MAX
from penstock.peers.commands import Delete, Sweep
from penstock.protocol import wire

IDS = 3 * SWEPT_MAX + 7
OFTEN, NEVER = 1, 10**6  # as `checkpoint_entries`


def with_ids(client: Client) -> None:
    """A queue of messages with ids."""
    client.do("create", name="jobs", kind="queue", options={"unique_ms": 1})
    for first in range(0, IDS, 100):
        some = min(100, IDS - first)
        ids = [f"id-{number}" for number in range(first, first + some)]
        payload = wire.pack_payload([b"x"] * some)
        assert client.do("append", payload, queue="jobs", count=some, ids=ids).status == "ok"


def taken_anew(world: World, client: Client) -> None:
    """Give some ids to other messages than the ones on disk."""
    given = client.pull("jobs", 20).ok
    client.do("ack", lease=given["lease"], ranges=[[first, count] for first, count, *_ in given["ranges"]])
    world.now_ms += 10
    payload = wire.pack_payload([b"y"] * 10)
    assert client.do("append", payload, queue="jobs", count=10, ids=[f"id-{n}" for n in range(10)]).status == "ok"


def swept(world: World) -> list[str]:
    """The state after each turn until everything is deleted."""
    states = [world.digest()]
    while world.node.context.state.unswept:
        world.turn()
        states.append(world.digest())
    return states


def settled(world: World) -> None:
    """Wait until everything is deleted from disk."""
    world.node.context.limits.checkpoint_entries = OFTEN
    Client(world, "last").do("create", name="other", kind="queue")
    world.turn()


@pytest.mark.parametrize("checkpoints", [OFTEN, NEVER])
def test_the_ids_of_a_deleted_queue_are_removed_in_steps(checkpoints: int) -> None:
    world = World(limits=Limits(checkpoint_entries=checkpoints))
    ana = Client(world, "ana")
    with_ids(ana)
    taken_anew(world, ana)
    message_ids = world.node.context.state.queues["jobs"].message_ids
    before = message_ids.count
    assert before == IDS
    assert ana.do("delete", name="jobs").status == "ok"
    while message_ids.count:
        assert before - message_ids.count <= 2 * SWEPT_MAX, "a delete, and a sweep in the same turn"
        before = message_ids.count
        world.turn()
    assert len(swept(world)) == 1
    settled(world)
    assert not [key for key in world.disk.tables["cells"] if key[:1] in (b"i", b"l")]


@pytest.mark.slow
def test_sweeping_does_not_depend_on_the_checkpoints_of_a_node() -> None:
    histories: list[list[str]] = []
    for checkpoints in (OFTEN, 7, NEVER):
        world = World(limits=Limits(checkpoint_entries=checkpoints))
        ana = Client(world, "ana")
        with_ids(ana)
        taken_anew(world, ana)
        ana.do("delete", name="jobs")
        histories.append(swept(world))
    assert len(histories[0]) > IDS // SWEPT_MAX - 1
    assert histories[0] == histories[1] == histories[2]


@pytest.mark.parametrize("checkpoints", [OFTEN, 4, NEVER])
@pytest.mark.parametrize("clean", [True, False])
def test_sweeping_continues_after_a_restart(checkpoints: int, clean: bool) -> None:
    world = World(limits=Limits(checkpoint_entries=checkpoints))
    ana = Client(world, "ana")
    with_ids(ana)
    ana.do("delete", name="jobs")
    entries: list[object] = []
    while world.node.context.state.unswept:
        world.restart(clean)
        turn = world.turn()
        entries += [entry.command for entry in turn.writes.entries]
    assert sum(isinstance(command, Sweep) for command in entries) <= IDS // SWEPT_MAX + 1
    assert not any(isinstance(command, Delete) for command in entries)
    settled(world)
    assert not [key for key in world.disk.tables["cells"] if key[:1] in (b"i", b"l")]


@pytest.mark.long_except("delete")
@pytest.mark.slow
@pytest.mark.parametrize("verb", ["delete", "purge"])
def test_many_deletions_cause_a_checkpoint_before_it_becomes_long(monkeypatch: pytest.MonkeyPatch, verb: str) -> None:
    monkeypatch.setattr("penstock.broker.node.checkpoint_policy.ROWS_MAX", 600)
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    for _ in range(3_000):
        ana.append("jobs", b"x")
    world.advance(6_000)  # to disk
    made: list[Checkpoint] = []
    saved = world.disk.save
    monkeypatch.setattr(world.disk, "save", lambda checkpoint: (made.append(checkpoint), saved(checkpoint)))
    ana.do(verb, name="jobs")
    swept(world)
    settled(world)
    most = max([*checkpoint.rows["extents"].values()].count(None) + len(checkpoint.unused) for checkpoint in made)
    assert 600 <= most <= 600 + 2 * 2 * 256, "what one turn adds"
    assert not world.disk.tables["extents"]
    assert len(world.disk.log) < 10
