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
def test_survivors_outlast_thinning() -> None:
    outcome = run(0, "survivors")
    assert outcome.fault is None, f"\n{outcome.story}\n{outcome.fault}"
    assert outcome.thinned > 0
