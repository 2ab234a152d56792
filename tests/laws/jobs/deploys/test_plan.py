"""A deploy leaves the program of its seed as it is, can be forced, and is left out for earlier releases."""

import pytest

from laws.jobs.deploys.plan import PARAMETERS, DeployPlan, draw_with_deploy
from laws.jobs.plan import draw_real
from laws.releases.release import INTRODUCED, replace_new_choices


def test_some_seeds_get_a_deploy_and_all_keep_their_program():
    plans = [draw_with_deploy(seed) for seed in range(6)]
    assert {isinstance(plan, DeployPlan) for plan in plans} == {False, True}
    assert [plan.to_fields() for plan in plans] == [draw_real(seed).to_fields() for seed in range(6)]


@pytest.mark.parametrize("change", [{"deploy": "any"}, {"deploy": "broken"}, {"layout": "link", "event": "none"}])
def test_a_part_of_the_deploy_forces_a_deploy(change):
    assert all(isinstance(draw_with_deploy(seed, **change), DeployPlan) for seed in range(3))


@pytest.mark.parametrize("deploy", PARAMETERS)
def test_a_comparison_leaves_out_a_choice_that_the_other_release_lacks(deploy, monkeypatch):
    monkeypatch.setitem(INTRODUCED, (0, 12, 0), {("deploy", deploy): "none"})
    changes = replace_new_choices(draw_with_deploy(0, deploy=deploy), (0, 11, 0))
    assert draw_with_deploy(0, **changes) == draw_real(0)


def test_a_change_that_does_not_fit_the_other_parts_is_refused():
    with pytest.raises(ValueError, match="old_pools must be one of 2"):
        draw_with_deploy(0, rollout="canary", old_pools=1)
