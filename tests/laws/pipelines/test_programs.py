"""Generated pipelines obey the laws, and the laws find the faults of earlier releases."""

import pytest
from kit.tiers import mark_long

from laws.pipelines.plan import draw, draw_real
from laws.pipelines.run import play, play_real
from laws.stage import Setup, Stage

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [*range(15), 10179, 20035, 20958, *mark_long(range(15, 40))])
def test_a_generated_pipeline_obeys_the_laws(seed, tmp_path):
    assert play(draw(seed), tmp_path) == {}, f"repeat: python -m laws.command --subject pipelines --seed {seed}"


@pytest.mark.long_except("pipeline", "futures")
@pytest.mark.parametrize("story", ["pipeline", "two_queues", "array", "futures"])
def test_a_pipeline_obeys_the_laws_with_real_processes(story, tmp_path):
    parts = {"via": "futures", "inner": ""} if story == "futures" else {"via": "tasks", "inner": story}
    with Stage(tmp_path, Setup()) as stage:
        assert play_real(draw_real(1, **parts, stages=3, broken=1, event="none"), stage) == {}


@pytest.mark.parametrize(
    ("law", "target", "replacement", "parts"),
    [
        ("values", "retry_plans._has_changed", lambda *_: False, {"event": "redo"}),
        ("due", "reruns._find_due_time", lambda *_: {}, {"event": "none", "weekend": False, "stages": 8}),
    ],
    ids=["old parents", "lost due time"],
)
def test_a_law_finds_a_planted_bug(law, target, replacement, parts, tmp_path_factory, monkeypatch):
    monkeypatch.setattr(f"penstock.broker.requests.{target}", replacement)
    plans = (draw(seed, broken=2, **parts) for seed in range(40))
    assert any(law in play(plan, tmp_path_factory.mktemp("seed")) for plan in plans)


def test_a_law_finds_a_step_that_came_from_an_old_input(tmp_path_factory, monkeypatch):
    plans = [draw(seed, broken=3, event="redo", saves=True, stages=3) for seed in range(40)]
    with monkeypatch.context() as patch:
        patch.setattr("penstock.client.jobs.saved_steps.has_saved_steps", lambda _: False)
        plan = next(plan for plan in plans if "values" in play(plan, tmp_path_factory.mktemp("seed")))
    assert play(plan, tmp_path_factory.mktemp("seed")) == {}
