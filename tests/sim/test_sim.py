"""A short stretch of what `make sim` runs for long, always the same seeds."""

import pytest

from sim.plan import run


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 5))])
def test_every_rule_holds_whatever_the_world_does(seed: int) -> None:
    outcome = run(seed)
    assert outcome.fault is None, f"\n{outcome.story}\nseed {seed}: {outcome.fault}"
    assert outcome.acked > 0
    assert outcome.answered > 0


@pytest.mark.slow
def test_the_same_seed_is_the_same_world() -> None:
    assert run(7) == run(7)


@pytest.mark.slow
@pytest.mark.long
def test_a_transfer_that_waited_behind_a_snapshot_causes_one_election():
    outcome = run(36301314)
    assert (outcome.fault, outcome.terms) == (None, 2), outcome.story


@pytest.mark.slow
def test_survivors_outlast_thinning() -> None:
    outcome = run(0, "survivors")
    assert outcome.fault is None, f"\n{outcome.story}\n{outcome.fault}"
    assert outcome.thinned > 0


@pytest.mark.slow
def test_every_kind_of_seek_succeeds() -> None:
    missing = {("seeks", f"group_seek to {start}") for start in ("earliest", "latest", "offset")}
    for seed in range(6, 76, 7):  # These seeds start with one node, which makes them quick.
        outcome = run(seed, "seeks")
        assert outcome.fault is None, f"\n{outcome.story}\n{outcome.fault}"
        if not (missing := missing - outcome.tally.succeeded.keys()):
            break
    assert not missing
