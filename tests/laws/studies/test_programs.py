"""The table of a generated study equals what plain Python computes, and the laws find planted bugs."""

import pytest

from laws.stage import Setup
from laws.studies.plan import CHOICES, draw
from laws.studies.run import play

pytestmark = pytest.mark.slow
pytest.importorskip("pandas")

STORIES = {"undone_edit": 42, "failing_map": 41, "killed_pipeline": 44, "resumed_commands": 106}
FURTHER_SEEDS = range(16)
REVEALING = {
    "finished": draw(42, result="number"),
    "killed": draw(68, result="number"),
    "warned": draw(42),
}


@pytest.mark.long_except("undone_edit", "resumed_commands")
@pytest.mark.parametrize("seed", [*STORIES.values(), *FURTHER_SEEDS], ids=[*STORIES, *FURTHER_SEEDS])
def test_the_table_of_a_generated_study_equals_the_control(seed, tmp_path):
    assert play(draw(seed), tmp_path, Setup()) == {}, f"repeat: python -m laws.command --subject studies --seed {seed}"


def test_the_named_seeds_still_draw_their_stories():
    plans = [draw(seed) for seed in STORIES.values()]
    runs = [run for plan in plans for run in plan.draw_history()]
    changes = {change for run in runs for change in run.changes}

    assert [plan.kind for plan in plans] == ["submit", "buffered_map", "pipeline", "commands"]
    assert {plan.reader for plan in plans} == set(CHOICES["reader"])
    assert changes >= {"function", "helper", "input", "undo", "repair", "grow", "shrink"}
    assert any(run.free_calls is not None for run in runs)


@pytest.mark.long
@pytest.mark.parametrize("law", REVEALING)
def test_a_law_fails_on_a_planted_bug(law, tmp_path):
    assert law in play(REVEALING[law], tmp_path, Setup(bug=f"laws.studies.bugs:{law.upper()}"))
