"""The log entries of an earlier protocol keep their effect, and the protocol rises safely."""

import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client, World

from penstock.broker.commands.state_machine import HANDLERS
from penstock.broker.node.checkpoint import Checkpoint
from penstock.broker.node.housekeeping import RESUME_MS
from penstock.broker.queues.kind_index import FIRST_KINDS_MAX
from penstock.peers import commands as cmd
from penstock.peers.entry import Entry
from penstock.protocol import wire
from penstock.protocol.version import PROTOCOL, PROTOCOLS

from .test_access import Office, add_schedule

LIMITED = {"penstock-task": "sim", "penstock-time-limit-ms": 60_000}


@pytest.fixture
def old_member(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """The node writes the log of the first protocol. Undone, it was upgraded."""
    use_old_protocol(monkeypatch, 1)
    return monkeypatch


def taken(world: World) -> Checkpoint:
    made = world.node.close(world.now_ms).writes.checkpoint
    assert made is not None
    return made


def test_rule_37_new_kinds_are_written_when_the_last_node_knows_them(old_member: pytest.MonkeyPatch) -> None:
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    kinds = world.node.context.state.queue("jobs").groups[""].kinds
    ana.append("jobs", b"x", headers=[{"penstock-task": "sim"}])
    many = [{"penstock-task": f"task {number}"} for number in range(FIRST_KINDS_MAX[0])]
    assert ana.append("jobs", *[b"x"] * len(many), headers=[*many]).status == "InvalidArgument"
    assert ana.do("ping").ok["revision"] == PROTOCOLS[1].revision < wire.REVISION
    assert taken(world).disk_format == PROTOCOLS[1].disk_format
    old_member.undo()
    assert ana.append("jobs", *[b"x"] * len(many), headers=[*many]).ok
    ana.append("jobs", b"x", headers=[LIMITED])
    assert len(kinds.names) == len(many) + 2
    assert ana.do("ping").ok["revision"] == wire.REVISION
    assert taken(world).disk_format == PROTOCOLS[PROTOCOL].disk_format


def test_rule_37_a_right_lost_under_an_earlier_protocol_stops_a_schedule(
    old_member: pytest.MonkeyPatch,
) -> None:
    office = Office()
    add_schedule(office["pia"])
    assert office.admin.do("user_set", name="pia", roles=[]).ok.keys() == {"name", "roles", "disabled"}
    assert not office.admin.do("schedule", name="tick").ok["paused"]
    unknown = office.admin.do("role_set", name="reader", grants=["read:q"])
    assert unknown.body["hint"] == "rights are see, push, pull, manage, admin: say push:forecast", "as the old one says"
    old_member.undo()
    office.advance(60_000)
    assert office.admin.do("schedule", name="tick").ok["reason"] == "its owner may no longer push to q"
    assert office.admin.do("schedule_give", name="tick", user="max").ok["user"] == "max"


def test_rule_37_a_node_applies_nothing_of_a_protocol_that_it_does_not_know() -> None:
    world = World()
    state_machine = world.node.context.state_machine
    entry = Entry(state_machine.state.applied + 1, 1, 0, 0, 0, cmd.SetProtocol(PROTOCOL + 1), b"")
    with pytest.raises(RuntimeError, match=f"speaks protocol {PROTOCOL + 1}: install a newer version"):
        state_machine.apply(entry)


def test_a_bug_while_the_protocol_rises_ends_no_node(
    old_member: pytest.MonkeyPatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World()
    world.expects_bugs = True
    ana = Client(world, "ana")

    def fail(*args: object) -> None:
        raise KeyError("a bug")

    with monkeypatch.context() as patch:
        patch.setitem(HANDLERS, cmd.SetProtocol, fail)
        old_member.undo()
        assert ana.do("ping").ok["revision"] == PROTOCOLS[1].revision
    world.now_ms += RESUME_MS
    ana.do("ping")
    assert ana.do("ping").ok["revision"] == wire.REVISION
