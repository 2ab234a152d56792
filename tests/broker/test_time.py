"""Rule 10: leases expire by the time of the primary that granted or renewed them, and a new primary gives them time."""

from penstock.broker.commands.state_machine import StateMachine
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers import commands as cmd
from penstock.peers.entry import Entry
from penstock.peers.raft.messages import AppendEntries, AppendEntriesResponse, RequestVoteResponse
from penstock.protocol import wire
from penstock.protocol.version import PROTOCOL

from .test_replica import Replica

LEASE_MS = 5_000
PAYLOAD = wire.pack_payload([b"x"])


def log(*commands: cmd.Command, stamp_ms: int = 1_000, term: int = 1) -> list[Entry]:
    """Log entries of session 1 with these commands, behind the one that opens it."""
    entries = [Entry(1, term, stamp_ms, 0, 0, cmd.OpenSession("s", "test", 0), b"")]
    for command in commands:
        payload = PAYLOAD if isinstance(command, cmd.AppendMessages) else b""
        entries.append(Entry(len(entries) + 1, term, stamp_ms, 1, 0, command, payload))
    return entries


LEASED = log(
    cmd.SetProtocol(PROTOCOL),
    cmd.Create("jobs", "queue", {}),
    cmd.AppendMessages("jobs", 1, len(PAYLOAD), True),
    cmd.Pull("jobs", "", -1, 1, 1 << 20, LEASE_MS),
)
END_MS = LEASED[-1].stamp_ms + LEASE_MS


def leased_model() -> StateMachine:
    state_machine = StateMachine(MemoryDisk())
    for entry in LEASED:
        state_machine.apply(entry)
    assert [lease.ends_ms for lease in state_machine.state.leases.values()] == [END_MS]
    return state_machine


def expire(state_machine: StateMachine, ends_ms: int, stamp_ms: int) -> bool:
    """Whether the lease has ended after that."""
    (lease,) = state_machine.state.leases
    state_machine.apply(Entry(state_machine.state.applied + 1, 1, stamp_ms, 0, 0, cmd.ExpireLease(lease, ends_ms), b""))
    return not state_machine.state.leases


def test_rule_10_a_lease_expires_by_the_clock_of_the_primary_that_proposed_it() -> None:
    assert expire(leased_model(), END_MS, END_MS)
    assert not expire(leased_model(), END_MS - 1, END_MS)
    assert not expire(leased_model(), END_MS, END_MS - 1)


def test_rule_10_a_lease_that_was_extended_meanwhile_does_not_expire() -> None:
    state_machine = leased_model()
    (lease,) = state_machine.state.leases
    extend = cmd.Extend((lease,), LEASE_MS)
    state_machine.apply(Entry(state_machine.state.applied + 1, 1, END_MS - 1, 1, 0, extend, b""))
    assert not expire(state_machine, END_MS, END_MS)
    assert expire(state_machine, END_MS - 1 + LEASE_MS, END_MS - 1 + LEASE_MS)


def ends(replica: Replica) -> list[tuple[int, int]]:
    """(index, term) of the entries in its log that expire leases."""
    return [(it.index, it.term) for it in replica.disk.replay() if isinstance(it.command, cmd.ExpireLease)]


def follower() -> Replica:
    """Its log has a lease from an earlier primary."""
    return follow(LEASED)


def follow(entries):
    replica = Replica()
    replica.turn(AppendEntries(1, 2, 0, 0, tuple(entries), len(entries), 1, len(entries), False))
    assert len(replica.node.context.state.leases) == 1
    return replica


def elect(replica: Replica, term: int) -> None:
    replica.now_ms = replica.node.raft.next_ms() + 60_000
    replica.turn()
    for pre in (True, False):
        replica.turn(RequestVoteResponse(term, 2, True, pre))
    assert replica.node.raft.is_primary
    replica.node.writes_durable()


def agreed(replica: Replica, ms: int = 0) -> None:
    """Let time pass; another node has all entries."""
    end_ms = replica.now_ms + ms
    while True:
        raft = replica.node.raft
        replica.turn(AppendEntriesResponse(raft.term, 2, raft.log.last, raft.round))
        replica.replies += replica.node.writes_durable()
        if replica.now_ms >= end_ms:
            return
        replica.now_ms = min(end_ms, replica.now_ms + 100)


def test_rule_10_a_new_primary_expires_no_lease_before_its_own_entry_is_committed() -> None:
    replica = follower()
    elect(replica, 2)
    for _ in range(8):
        replica.now_ms += 100
        replica.turn(AppendEntriesResponse(2, 2, len(LEASED), replica.node.raft.round))  # it lives, and lacks the entry
    assert not replica.node.raft.has_committed
    assert ends(replica) == []


def test_rule_10_a_new_primary_gives_each_lease_the_time_that_it_had_left() -> None:
    """Its own clock is far ahead, and clients could not renew while there was no primary."""
    replica = follower()
    elect(replica, 2)
    agreed(replica)
    assert replica.node.raft.has_committed
    agreed(replica, LEASE_MS - 1_000)
    assert ends(replica) == []
    agreed(replica, 2_000)
    ((index, term),) = ends(replica)
    assert (index > len(LEASED), term) == (True, 2)
    assert replica.node.context.state.leases == {}


def test_rule_10_expiries_of_a_deposed_primary_that_were_not_committed_have_no_effect() -> None:
    replica = follower()
    elect(replica, 2)
    agreed(replica)
    committed = replica.node.raft.log.commit
    while not ends(replica):
        replica.now_ms += 100
        replica.turn(AppendEntriesResponse(2, 2, committed, replica.node.raft.round))
        replica.node.writes_durable()
    assert [term for _, term in ends(replica)] == [2]  # proposed, and nobody else has it
    assert replica.node.context.state.leases == {}
    noop = Entry(committed + 1, 3, 0, 0, 0, cmd.Noop(2), b"")
    turn = replica.turn(AppendEntries(3, 2, committed, 2, (noop,), committed + 1, 1, committed + 1, False))
    assert turn.deposed
    replica.node.reset(StateMachine(replica.disk), replica.now_ms)
    replica.turn(AppendEntries(3, 2, committed + 1, 3, (), committed + 1, 2, committed + 1, False))
    assert ends(replica) == []
    assert len(replica.node.context.state.leases) == 1
