"""The checks of slow disks hold, and each fails with the timers of 0.7.0."""

import pytest

from penstock.broker.node import slow_commits
from penstock.peers.raft import election
from sim import slow_disks
from sim.checks import Broken

pytestmark = pytest.mark.slow


def test_rule_43_slow_disks_elect_a_primary(monkeypatch):
    slow_disks.check_election(slow_disks.make_world(0, 3))
    monkeypatch.setattr(election, "DOUBLINGS_MAX", 0)
    with pytest.raises(Broken, match="no primary"):
        slow_disks.check_election(slow_disks.make_world(0, 3))


@pytest.mark.long
def test_rule_43_a_late_primary_waits_for_its_clients(monkeypatch):
    slow_disks.check_stalls(slow_disks.make_world(7, 3, election_ms=10_000))
    monkeypatch.setattr(slow_commits, "SEARCH_MS", 0)
    with pytest.raises(Broken, match="lease lost"):
        slow_disks.check_stalls(slow_disks.make_world(7, 3, election_ms=10_000))


def test_rule_43_an_idle_client_keeps_its_lease_if_its_node_is_elected_again():
    slow_disks.check_stalls(slow_disks.make_world(32, 3))


def test_rule_43_a_primary_whose_background_flush_stalls_waits_for_its_clients():
    """The replicas commit in time, but the replies wait for four seconds, so the clients look for another primary."""
    slow_disks.check_stalls(slow_disks.make_world(12910866, 3))


@pytest.mark.parametrize("flush_ms", [600, 2_000])
@pytest.mark.parametrize("size", [3, 5])
def test_an_election_timeout_of_five_flushes_helps_on_slower_disks(flush_ms, size):
    slow_disks.check_election(slow_disks.make_world(1, size, election_ms=5 * flush_ms), flush_ms)
