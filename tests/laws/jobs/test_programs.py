"""Generated programs obey the laws on real pools, and each law finds a bug that is planted there."""

import pytest
from kit.tiers import mark_long

from laws.jobs.fixed_seeds import EVERYDAY_SEEDS, SEEDS
from laws.jobs.laws import LAWS
from laws.jobs.plan import draw, draw_everyday
from laws.jobs.run import play
from laws.stage import Setup, Stage

pytestmark = pytest.mark.slow

PATIENT = Setup(patience_s=20)
SIMPLE = {
    "kind": "plain",
    "trouble": "none",
    "spread": "few",
    "cost": "fixed",
    "sharing": "priority",
    "event": "none",
    "pools": 1,
    "max_failures": 2,
}
REVEALING = {
    "alone": {"trouble": "passing"},
    "busy": {},
    "turn": {"sharing": "queue", "count": 240},
    "order": {"sharing": "keys", "cost": "straggler"},
    "bounded": {},
    "gone": {"trouble": "hang", "hang_in": "child", "time_limit": 3},
}


def violations(plan, directory, setup):
    directory.mkdir(exist_ok=True)
    with Stage(directory, setup) as stage:
        return play(plan, stage)


@pytest.mark.parametrize("seed", [*SEEDS[::2], *mark_long(SEEDS[1::2])])
def test_a_generated_program_obeys_the_laws(seed, tmp_path):
    plan = draw(seed)
    if plan.trouble == "hang":
        plan = draw(seed, time_limit=3)  # Even on a loaded machine, no good job may reach the limit.
    assert violations(plan, tmp_path, PATIENT) == {}, f"{plan}; the logs are in {tmp_path}"


@pytest.mark.long_except("51", "90", "119")
@pytest.mark.parametrize("seed", EVERYDAY_SEEDS)
def test_an_everyday_program_obeys_the_laws(seed, tmp_path):
    plan = draw_everyday(seed)
    assert violations(plan, tmp_path, PATIENT) == {}, f"{plan}; the logs are in {tmp_path}"


@pytest.mark.long
@pytest.mark.parametrize("law", [law.__name__ for law in LAWS])
def test_a_law_fails_on_a_planted_bug(law, tmp_path):
    plan = draw(0, **SIMPLE | REVEALING[law])
    assert law in violations(plan, tmp_path / "planted", Setup(bug=f"laws.jobs.bugs:{law.upper()}"))
    assert violations(plan, tmp_path / "control", PATIENT) == {}
