"""A replicated broker accepts no changes while one of its nodes is too old."""

import pytest

from penstock.peers.commands import Noop
from penstock.peers.raft.messages import NodeProtocol
from penstock.protocol import wire
from penstock.protocol.version import OLDEST_PROTOCOL, PROTOCOL

from .test_replica import Replica
from .test_time import LEASE_MS, LEASED, agreed, elect, ends, follow


def ask(replica, op, sequence, **args):
    replica.replies.clear()
    replica.turn(heard=[(b"client", wire.request(op, sequence, args))])
    agreed(replica)
    agreed(replica)
    return wire.parse_reply(replica.replies[-1][1])


def announce(replica, *nodes):
    replica.turn(*(NodeProtocol(replica.node.raft.term, node, PROTOCOL) for node in nodes))
    agreed(replica)


@pytest.fixture
def primary():
    """An upgraded primary whose log has a queue and a lease from the first protocol. Node 2 is upgraded too."""
    old_log = [LEASED[0], LEASED[1]._replace(command=Noop(1), session=0), *LEASED[2:]]
    replica = follow(old_log)
    elect(replica, 2)
    announce(replica, 2)
    assert ask(replica, "hello", 0, version=1).status == "ok"
    return replica


def test_rule_37_changes_wait_for_the_last_node_and_use_up_no_sequence_number(primary):
    for op, sequence, args in [("delete", 1, {"name": "jobs"}), ("pull", -1, {"queue": "jobs", "messages": 1})]:
        refusal = ask(primary, op, sequence, **args)
        assert (refusal.status, refusal.body["retryable"]) == ("NoQuorum", True)
        assert "until it has heard from node 3 with Penstock 0.7.0 or later" in refusal.body["message"]
    assert ask(primary, "describe", -2, name="jobs").status == "ok"
    announce(primary, 3)
    assert ask(primary, "delete", 1, name="jobs").status == "ok"


def test_removing_the_missing_node_ends_the_wait(primary):
    assert ask(primary, "cluster_remove", 1, node=3).status == "ok"
    assert ask(primary, "delete", 2, name="jobs").status == "ok"


def test_no_lease_expires_during_the_wait_or_right_after_it(primary):
    agreed(primary, 10 * LEASE_MS)
    assert not primary.is_busy
    announce(primary, 3)
    assert ends(primary) == []
    agreed(primary, LEASE_MS)
    assert len(ends(primary)) == 1


def test_a_new_broker_works_as_soon_as_a_majority_has_announced_its_protocol():
    replica = Replica()
    elect(replica, 1)
    agreed(replica)
    assert replica.node.context.state.protocol < OLDEST_PROTOCOL
    announce(replica, 2)
    assert ask(replica, "hello", 0, version=1).status == "ok"
    assert ask(replica, "create", 1, name="jobs", kind="queue").status == "ok"
