"""Generated programs obey the laws on the simulated pool, and each law about costs finds a planted bug."""

import pytest

from laws.jobs.plan import KINDS, PERCENTS, draw_everyday, draw_simulated
from laws.pools.run import Run, play

pytestmark = pytest.mark.slow

SEEDS, GROUP = 300, 50
SIMPLE = {"cost": "fixed", "sharing": "priority", "pools": 1, "slow": 0, "max_failures": 3, "retry_delay": 0.5}
REVEALING = {
    "STARTS": ("starts", {"kind": "plain", "trouble": "raise", "spread": "10%", "ranks": 4, "retry_delay": 2}),
    "CALLS": ("calls", {"kind": "batch", "trouble": "outage", "max_failures": 2, "count": 1000}),
    "RUNS": ("runs", {"kind": "batch", "trouble": "return_error", "spread": "5%"}),
    "LEASES": ("leases", {"kind": "plain", "trouble": "none", "cost": "quick", "slow": 30, "count": 3000}),
    "SLOTS": (
        "busy",
        {"kind": "async", "trouble": "raise", "spread": "10%", "cost": "straggler", "ranks": 1, "retry_delay": 0}
        | {"slots": 4},
    ),
}


@pytest.mark.long_except("from 0", "from 100")
@pytest.mark.parametrize("first", range(0, SEEDS, GROUP), ids="from {}".format)
def test_generated_programs_obey_the_laws(first):
    broken = {seed: found for seed in range(first, first + GROUP) if (found := play(draw_simulated(seed)))}
    assert broken == {}, "repeat a seed with `make laws SUBJECT=pools SEEDS=1 FIRST_SEED=...`"


def test_the_seeds_cover_everyday_programs_of_all_sizes():
    plans = [*map(draw_simulated, range(SEEDS))]
    assert {plan.kind for plan in plans if plan.trouble == "outage"} == {*KINDS}
    assert {plan.spread for plan in plans} >= {*PERCENTS}
    assert {plan.ranks for plan in plans} >= {1, 32}
    assert any(plan.count > 2000 and plan.slow and plan.sharing == "queue" for plan in plans)


@pytest.mark.parametrize("kind", KINDS)
def test_a_seed_repeats_exactly(kind):
    runs = [Run(draw_everyday(1, kind=kind, trouble="raise", pools=2, ranks=3)) for _ in range(2)]
    for run in runs:
        run.submit()
        run.watch()
    first, second = (run.history for run in runs)
    assert first.outcomes
    assert (first.calls, first.outcomes) == (second.calls, second.outcomes)


@pytest.mark.parametrize("bug", REVEALING)
def test_a_law_fails_on_a_planted_bug(bug):
    law, parts = REVEALING[bug]
    plan = draw_everyday(0, **SIMPLE | parts)
    assert law in play(plan, f"laws.jobs.bugs:{bug}")
    assert play(plan) == {}
