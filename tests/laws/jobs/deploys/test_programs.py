"""A generated deploy obeys the laws on real pools, and the laws find bugs that are planted there."""

import pytest

from laws.jobs.deploys.plan import draw_with_deploy
from laws.jobs.deploys.run import play
from laws.stage import Setup, Stage

pytestmark = pytest.mark.slow

PATIENT = Setup(patience_s=20)
SEED = 134
SIMPLE = {
    "kind": "plain",
    "sharing": "priority",
    "deploy": "renamed",
    "rollout": "restart",
    "layout": "link",
    "submission": "name",
    "complication": "none",
}
REVEALING = {
    "survives": {"rollout": "beside"},
    "works": {"rollout": "beside"},
    "once": {"complication": "long_job", "old_pools": 1},
    "updates": {},
    "keeps": {"deploy": "broken"},
}


def find_violations(plan, directory, setup):
    directory.mkdir(exist_ok=True)
    with Stage(directory, setup) as stage:
        return play(plan, stage)


def test_a_generated_deploy_obeys_the_laws(tmp_path):
    plan = draw_with_deploy(SEED, submission="mixed")
    parts = plan.kind, plan.deploy, plan.rollout, plan.layout, plan.complication
    assert parts == ("plain", "renamed", "canary", "link", "long_job"), "the draw has changed, so choose another seed"
    assert find_violations(plan, tmp_path, PATIENT) == {}, f"{plan}; the logs are in {tmp_path}"


@pytest.mark.long
@pytest.mark.parametrize("law", REVEALING)
def test_a_law_fails_on_a_planted_bug(law, tmp_path):
    plan = draw_with_deploy(0, **SIMPLE | REVEALING[law])
    assert law in find_violations(plan, tmp_path / "planted", Setup(bug=f"laws.jobs.deploys.bugs:{law.upper()}"))
    assert find_violations(plan, tmp_path / "control", PATIENT) == {}
