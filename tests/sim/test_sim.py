"""A short stretch of what `make sim` runs for long, always the same seeds."""

import pytest

from penstock.peers.raft.messages import TimeoutNow
from sim.plan import _stay_calm, run
from sim.world import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 3))])
def test_every_rule_holds_whatever_the_world_does(seed: int) -> None:
    outcome = run(seed)
    assert outcome.fault is None, f"\n{outcome.story}\nseed {seed}: {outcome.fault}"
    assert outcome.acked > 0
    assert outcome.answered > 0


@pytest.mark.long
def test_the_same_seed_is_the_same_world() -> None:
    assert run(7) == run(7)


def test_a_transfer_that_the_storm_has_delayed_may_cause_one_election():
    world = World(0, 3)
    world.populate((), ())
    world.run_until(5_000)
    ((primary, term),) = [(host, host.term) for host in world.primaries()]
    heir = next(host for host in world.hosts.values() if host is not primary)
    world.network.clogged[primary.node, heir.node] = world.now_ms + 1_000
    world.send(primary, heir, TimeoutNow(term, primary.node), broadcast=False)
    world.network.heal()
    _stay_calm(world)
    assert [(host, host.term) for host in world.primaries()] == [(heir, term + 1)]


@pytest.mark.long
def test_survivors_outlast_thinning() -> None:
    outcome = run(0, "survivors")
    assert outcome.fault is None, f"\n{outcome.story}\n{outcome.fault}"
    assert outcome.thinned > 0


@pytest.mark.long
def test_every_kind_of_seek_succeeds() -> None:
    missing = {("seeks", f"group_seek to {start}") for start in ("earliest", "latest", "offset")}
    for seed in range(6, 76, 7):  # These seeds start with one node, which makes them quick.
        outcome = run(seed, "seeks")
        assert outcome.fault is None, f"\n{outcome.story}\n{outcome.fault}"
        if not (missing := missing - outcome.tally.succeeded.keys()):
            break
    assert not missing
