"""A bug of the broker costs one request: the state stays right, the other requests go on, and a restart works."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.commands import state_machine
from penstock.broker.node import checkpoint, leasing
from penstock.broker.node.declared_queues import DeclaredQueues
from penstock.broker.node.turn_context import Limits
from penstock.broker.requests import reads
from penstock.broker.storage.recovery import load_state_machine
from penstock.peers import commands as cmd
from penstock.peers.commands import Create
from penstock.peers.entry import Entry
from penstock.protocol import wire

Break = Callable[..., None]


@pytest.fixture(params=["in the log", "in a checkpoint"])
def world(request: pytest.FixtureRequest) -> Iterator[World]:
    """After each test, a restarted node has the same state."""
    world = World(limits=Limits(checkpoint_entries=1 if "checkpoint" in request.param else 8192))
    world.expects_bugs = True
    yield world
    again = load_state_machine(world.disk.copy())
    for entry in world.disk.replay():
        if entry.index > again.state.applied:
            again.apply(entry)
    assert checkpoint.digest(again) == world.digest()


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    return ana


@pytest.fixture
def fail(monkeypatch: pytest.MonkeyPatch) -> Break:
    """Makes the handler of a command fail for some entries, after it has done its work."""

    def fail(command: type[Any], when: Callable[[Entry], bool] = lambda entry: True) -> None:
        right = state_machine.HANDLERS[command]

        def broken(state: Any, entry: Entry, command: Any) -> Any:
            answer = right(state, entry, command)
            if when(entry):
                state.next_queue_id += 7
                raise KeyError("a bug")
            return answer

        monkeypatch.setitem(state_machine.HANDLERS, command, broken)

    return fail


def test_a_command_that_fails_halfway_changes_nothing(world: World, ana: Client, fail: Break) -> None:
    ana.append("jobs", b"first")
    fail(cmd.AppendMessages, lambda entry: b"poison" in entry.payload)
    before, last = ana.do("describe", name="jobs").ok, world.node.raft.log.last
    reply = ana.append("jobs", b"poison")
    assert reply.status == "InternalError"
    assert reply.body["retryable"] is False
    (unexpected,) = world.node.errors.take()
    assert unexpected.id in reply.body["message"]
    assert unexpected.id in reply.body["hint"]
    assert unexpected.activity == "AppendMessages of jobs"
    assert ana.do("describe", name="jobs").ok == before
    assert world.node.raft.log.last == last + 1, "only the refusal is in the log"
    assert ana.append("jobs", b"second").ok["offset"] == 1, "the session goes on"
    again = ana.call("append", ana.sequence - 1, {"queue": "jobs", "count": 1}, wire.pack_payload([b"poison"]))
    assert again.body == reply.body, "a repeated request gets the first answer"
    assert ana.do("status").ok["counters"]["internal_errors"] == 1


def test_the_other_requests_of_the_turn_are_carried_out(world: World, ana: Client, fail: Break) -> None:
    fail(cmd.AppendMessages, lambda entry: b"poison" in entry.payload)
    bob, cem = Client(world, "bob"), Client(world, "cem")
    pull = bob.ask("pull", queue="jobs", messages=9, wait_ms=1000)

    def append(client: Client, *bodies: bytes) -> tuple[bytes, list[bytes]]:
        args = {"queue": "jobs", "count": len(bodies)}
        return client.route, wire.request("append", client.number("append"), args, wire.pack_payload(bodies))

    world.turn([append(ana, b"one"), append(cem, b"poison"), append(ana, b"two"), append(cem, b"three")])
    assert [reply.status for reply in ana.heard()] == ["ok", "ok"]
    assert [reply.status for reply in cem.heard()] == ["InternalError", "ok"]
    (delivery,) = bob.heard()
    assert (delivery.sequence, delivery.bodies) == (pull, [b"one", b"two", b"three"])
    assert ana.do("watch", patterns=["job.queued"]).ok["events"][0]["first"] == 0


def test_a_failed_pull_leaves_the_messages_to_others(world: World, ana: Client, fail: Break) -> None:
    ana.append("jobs", b"one")
    failing = [True]
    fail(cmd.Pull, lambda entry: bool(failing))
    assert ana.pull("jobs").status == "InternalError"
    failing.clear()
    assert ana.pull("jobs").bodies == [b"one"]


def test_a_message_that_cannot_be_delivered_becomes_a_dead_letter_and_blocks_no_other(
    world: World, ana: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    right = leasing.build_delivery

    def broken(*arguments: Any, **options: Any) -> Any:
        found = right(*arguments, **options)
        if b"poison" in (found[1] or b""):
            raise ValueError("a bug")
        return found

    monkeypatch.setattr(leasing, "build_delivery", broken)
    ana.append("jobs", b"one", b"poison", b"two")
    delivery = ana.pull("jobs", 10)
    assert (delivery.bodies, delivery.body["ranges"][0][4]) == ([b"one"], 0), "no failure is counted"
    assert [ana.pull("jobs", 10).status for _ in range(5)] == ["InternalError"] * 5
    assert ana.pull("jobs", 10).bodies == [b"two"]
    assert ana.do("describe", name="jobs.dead").ok["ready"] == 1
    (unexpected,) = {unexpected.id for unexpected in world.node.errors.take()}
    assert unexpected in ana.do("job_info", queue="jobs", offset=1).ok["history"][-2]["reason"]


def test_reads_that_fail(world: World, ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """At once, after a wait, at the end of the wait, on a read-only connection, and with a counted sequence."""

    def broken(*args: object) -> None:
        raise TypeError("a bug")

    ana.append("jobs", b"zero")
    bob = Client(world, "bob")
    waiting = bob.ask("job_result", queue="jobs", offset=0, wait_ms=1_000)
    waits_long = bob.ask("outcomes", queue="jobs", after=0, wait_ms=5_000)
    monkeypatch.setitem(reads.READS, "describe", broken)  # type: ignore[index]
    monkeypatch.setattr(reads, "empty_answer", broken)
    assert ana.do("describe", name="jobs").status == "InternalError"
    ana.sequence += 1
    assert ana.call("describe", ana.sequence, {"name": "jobs"}).status == "InternalError"
    world.advance(1_000)
    assert [(reply.sequence, reply.status) for reply in bob.heard()] == [(waiting, "InternalError")]
    monkeypatch.setitem(reads.WAITING_READS, "outcomes", broken)  # type: ignore[index]
    ana.do("job_cancel", queue="jobs", offset=0)
    assert [(reply.sequence, reply.status) for reply in bob.heard()] == [(waits_long, "InternalError")]
    world.turn([(b"r", wire.request("hello", 0, {"version": 1, "read_only": True}))])
    world.turn([(b"r", wire.request("describe", -1, {"name": "jobs"}))])
    assert [reply.status for reply in world.replies[b"r"]] == ["ok", "InternalError"]
    ids = {unexpected.id for unexpected in world.node.errors.take()}
    assert len(ids) >= 4, "each place in the code has an id of its own"


def test_an_error_in_a_check_uses_the_sequence(world: World, ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("penstock.broker.requests.proposals.unpack_views", None)
        assert ana.append("jobs", b"one").status == "InternalError"
    assert ana.append("jobs", b"one").ok["offset"] == 0


def test_a_failing_command_of_housekeeping_stops_no_other_one(world: World, ana: Client, fail: Break) -> None:
    ana.append("jobs", b"one", b"two")
    bad = ana.pull("jobs", lease_ms=1_000).ok["lease"]
    fail(cmd.ExpireLease, lambda entry: entry.command.lease == bad)
    assert ana.pull("jobs", lease_ms=2_000).bodies == [b"two"]
    turns = world.node.counters.turns
    world.advance(20_000)
    assert len(world.node.errors.take()) == 1
    assert world.node.counters.turns - turns < 100
    assert ana.pull("jobs", 5, lease_ms=100_000).bodies == [b"two"], "its lease has ended"
    for _ in range(50):
        world.advance(1_000)
        ana.do("ping")
    assert len(world.node.errors.take()) == 1, "it is tried again after a minute"


def test_a_schedule_whose_job_cannot_be_created_is_paused(world: World, ana: Client, fail: Break) -> None:
    for name in ("bad", "good"):
        ana.do("schedule_add", wire.pack_payload([b"x"]), name=name, queue="jobs", every_ms=10_000)
    fail(cmd.FireSchedule, lambda entry: entry.command.name == "bad")
    world.advance(25_000)
    bad, good = (ana.do("schedule", name=name).ok for name in ("bad", "good"))
    assert (bad["paused"], bad["fired"], good["paused"], good["fired"]) == (True, 0, False, 2)
    (unexpected,) = world.node.errors.take()
    assert unexpected.id in bad["reason"]


def test_a_checkpoint_that_fails_is_made_later(world: World, ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    ana.append("jobs", b"one", b"two")
    with monkeypatch.context() as patch:
        patch.setattr(checkpoint, "_pack_meta", None)
        assert ana.do("snapshot").status == "InternalError"
        world.restart(clean=True)
        world.expects_bugs = True
        ana = Client(world, "ana", ana.session)
        ana.append("jobs", b"three")
        world.advance(30_000)
        assert len(world.node.errors.take()) == 1
    world.advance(60_000)
    assert world.node.checkpoint_policy.covered >= world.node.raft.log.last - 1
    assert Client(world, "bob").pull("jobs", 5).bodies == [b"one", b"two", b"three"]


def test_declared_queues_are_not_created_while_housekeeping_pauses_after_a_bug() -> None:
    world = World()
    world.node.declared = DeclaredQueues([Create("orders", "queue", {})])
    world.node.housekeeping.resume_ms = world.now_ms + 1_000
    world.advance(999)
    assert "orders" not in world.node.context.state.queues
    world.advance(1)
    assert "orders" in world.node.context.state.queues
