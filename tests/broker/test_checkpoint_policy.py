"""A node of a cluster keeps as much of its log as was promised to lagging replicas."""

import pytest

from penstock.broker.node import checkpoint_policy
from penstock.peers.commands import Noop
from penstock.peers.entry import Entry
from penstock.peers.raft.log import LOGGED_BYTES, RaftLog


@pytest.mark.parametrize(("entries_max", "kept"), [(100, 20), (7, 7)])
def test_the_promised_entries_stay_whenever_the_checkpoints_fall(monkeypatch, entries_max, kept):
    monkeypatch.setattr(checkpoint_policy, "RETAIN_ENTRIES", entries_max)
    log = RaftLog(0, 0, lambda *_: [])
    policy = checkpoint_policy.CheckpointPolicy(log, 0, 0)
    for count in 3, 25, 1, 19, 40:
        log.append(
            [Entry(log.last + at, 1, 0, 0, 0, Noop(1), bytes(1000 - LOGGED_BYTES)) for at in range(1, count + 1)]
        )
        log.applied = log.last
        log.raise_floor(policy.choose_floor(log.last, False, 20_500))
        assert log.floor == max(0, log.last - kept)
