"""A log entry that nodes cannot apply, such as one of another version: no such entry keeps a cluster from starting, and
all nodes come to the same state."""

import itertools
from collections.abc import Sequence
from typing import Any

import pytest

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.node.applier import RETRY_MS
from penstock.broker.node.internal_errors import StateLost
from penstock.broker.node.outbox import Message
from penstock.broker.node.turn_context import Limits
from penstock.embedded.nodes import Nodes
from penstock.peers.entry import Entry
from penstock.protocol import wire

POISON = b"poison"


class Cluster:
    """Some nodes and one client. `broken`: nodes that cannot apply the entry with POISON."""

    def __init__(self, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.replies: dict[int, wire.Reply] = {}
        self.nodes = Nodes({node: f"n{node}" for node in range(1, count + 1)}, Limits(), 1_000_000, 1, self._receive)
        self.broken: set[int] = set()
        self.fault: Exception = KeyError("this version cannot do it")
        self.sequence = 0
        self.reads = itertools.count(-1, -1)
        self.session: str | None = None
        right = StateMachine.apply

        def apply(state_machine: StateMachine, entry: Entry) -> Any:
            answer = right(state_machine, entry)
            if POISON in entry.payload and any(
                state_machine.state.rows.disk is self._disk(node) for node in self.broken
            ):
                raise self.fault
            return answer

        monkeypatch.setattr(StateMachine, "apply", apply)
        self.start(*range(1, count + 1))

    def _disk(self, node: int) -> Any:
        return self.nodes._disks[node]

    def _receive(self, node: int, replies: Sequence[Message]) -> list[bytes]:
        for _, frames in replies:
            reply = wire.parse_reply(frames)
            self.replies[reply.sequence] = reply
        return []

    def start(self, *nodes: int) -> None:
        for node in nodes:
            self.nodes.start(node)
        self.session = None

    def crash(self, *nodes: int) -> None:
        for node in nodes:
            self.nodes.crash(node)
        self.session = None

    def say(self, op: str, sequence: int, args: dict[str, Any], payload: bytes | None = None) -> wire.Reply:
        primary = self.nodes.primary
        assert primary is not None
        self.nodes.receive(primary, [(b"ana", wire.request(op, sequence, args, payload))])
        self.nodes.settle()
        return self.replies.pop(sequence)

    def do(self, op: str, payload: bytes | None = None, **args: Any) -> dict[str, Any]:
        if self.session is None:
            hello = self.say("hello", 0, {"version": 1}).body
            self.session, self.sequence = hello["session"], hello["last"]
        self.sequence += 1
        reply = self.say(op, self.sequence, args, payload)
        assert reply.status == "ok", reply
        return reply.body

    def append(self, *bodies: bytes) -> int:
        offset: int = self.do("append", wire.pack_payload(bodies), queue="jobs", count=len(bodies))["offset"]
        return offset

    def peek(self) -> list[bytes]:
        reply = self.say("peek", next(self.reads), {"name": "jobs"}) if self.session else None
        if reply is None:
            self.do("ping")
            return self.peek()
        return [] if reply.payload is None else wire.unpack_payload(reply.payload)[0]

    def digests(self) -> set[str]:
        self.nodes.settle()
        return {checkpoint.digest(node.context.state_machine) for node in self.nodes.running.values()}

    def skipped(self) -> list[dict[int, str]]:
        return [node.context.state.skipped for node in self.nodes.running.values()]

    def end_transfers(self) -> None:
        """A node that is down does not take over: the time for it ends."""
        for _ in range(10):
            for node in self.nodes.running.values():
                node.raft.transfer_ms = self.nodes.now_ms
            self.nodes.advance_to(self.nodes.now_ms + 1)


@pytest.fixture(params=[1, 3])
def cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """With a message before the bad entry and one behind it."""
    cluster = Cluster(request.param, monkeypatch)
    cluster.do("create", name="jobs", kind="queue")
    assert [cluster.append(body) for body in (b"before", POISON, b"behind")] == [0, 1, 2]
    return cluster


def everyone(cluster: Cluster) -> list[int]:
    return list(cluster.nodes.running)


def test_an_entry_that_no_node_can_apply_is_given_up(cluster: Cluster) -> None:
    nodes = everyone(cluster)
    cluster.crash(*nodes)
    cluster.broken = {*nodes}
    cluster.start(*nodes)
    assert cluster.peek() == [b"before", b"behind"]
    assert cluster.append(b"new") == 2
    cluster.nodes.advance_to(cluster.nodes.now_ms + 2 * RETRY_MS)
    assert len(cluster.digests()) == 1
    (index,) = cluster.skipped()[0]
    assert cluster.skipped() == [{index: "AppendMessages of jobs"}] * len(nodes)
    cluster.crash(*nodes)
    cluster.broken = set()  # the next version can apply it again, and must not
    cluster.start(*nodes)
    assert cluster.peek() == [b"before", b"behind", b"new"]
    cluster.nodes.advance_to(cluster.nodes.now_ms + 20_000)
    assert len(cluster.digests()) == 1
    for node in nodes:
        assert cluster.nodes.running[node].checkpoint_policy.covered > index
        assert POISON in cluster._disk(node).payload(index), "it stays on disk"


def test_a_node_that_can_apply_the_entry_leads(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(3, monkeypatch)
    cluster.do("create", name="jobs", kind="queue")
    cluster.append(POISON)
    cluster.crash(1, 2, 3)
    cluster.broken = {1, 2}
    cluster.start(1, 2, 3)
    assert cluster.nodes.primary == 3
    assert cluster.peek() == [POISON]
    cluster.append(b"new")
    failed = cluster.nodes.running[1].context.applier.failed
    assert failed is not None
    assert failed.title == "AppendMessages of jobs"
    assert cluster.nodes.running[1].raft.log.last == cluster.nodes.running[3].raft.log.last, "it copies the log"
    assert cluster.nodes.running[1].wait_ms(cluster.nodes.now_ms) > 0
    cluster.broken = set()
    cluster.nodes.advance_to(cluster.nodes.now_ms + 2 * RETRY_MS)
    assert len(cluster.digests()) == 1
    assert cluster.skipped() == [{}] * 3


def test_a_node_that_was_away_when_the_entry_was_given_up_follows(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(3, monkeypatch)
    cluster.do("create", name="jobs", kind="queue")
    cluster.append(POISON)
    cluster.append(b"behind")
    cluster.crash(1, 2, 3)
    cluster.broken = {1, 2}
    cluster.start(1, 2)
    cluster.end_transfers()
    assert cluster.peek() == [b"behind"]
    cluster.start(3)
    cluster.append(b"new")
    cluster.nodes.advance_to(cluster.nodes.now_ms + 2 * RETRY_MS)
    assert len(cluster.digests()) == 1
    assert len({*map(str, cluster.skipped())}) == 1


def test_a_node_whose_checkpoint_has_the_entry_that_was_given_up_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(3, monkeypatch)
    cluster.do("create", name="jobs", kind="queue")
    cluster.append(POISON)
    cluster.nodes.running[3].checkpoint_policy.is_overdue = True
    cluster.append(b"behind")
    cluster.crash(1, 2, 3)
    cluster.broken = {1, 2}
    cluster.start(1, 2)
    cluster.end_transfers()
    cluster.start(3)
    assert cluster.append(b"new") == 1
    failed = cluster.nodes.running[3].context.applier.failed
    assert failed is not None
    assert failed.title == "SkipEntries"
    assert cluster.peek() == [b"behind", b"new"], "the others go on"


def test_an_entry_is_not_given_up_for_lack_of_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(1, monkeypatch)
    cluster.do("create", name="jobs", kind="queue")
    cluster.append(POISON)
    cluster.crash(1)
    cluster.broken, cluster.fault = {1}, MemoryError()
    with pytest.raises(StateLost, match="MemoryError"):
        cluster.start(1)
    cluster.nodes.running.clear()
    cluster.broken = set()
    cluster.start(1)
    assert cluster.peek() == [POISON]
