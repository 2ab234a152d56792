"""Generated values obey the laws, and each law finds a planted bug."""

import pytest

from laws.stage import Setup, Stage
from laws.values.plan import KINDS, draw
from laws.values.run import play

pytestmark = pytest.mark.slow
for library in ("attrs", "pandas", "pydantic"):
    pytest.importorskip(library)

PLAN = draw(1, count=60)
REVEALING = {
    "first": draw(1, count=12, kind="enum", law="executors"),
    "edited": draw(1, count=20, kind="settings", law="executors"),
    "task": draw(1, count=12, kind="enum", law="tasks"),
    "event": draw(1, count=12, kind="enum", law="events"),
    "carried": draw(1, count=40, law="annotations"),
}


@pytest.mark.long_except("some")
@pytest.mark.parametrize("plan", [draw(1, count=20), PLAN], ids=["some", "most"])
def test_generated_values_obey_the_laws(plan, tmp_path):
    assert len({*map(PLAN.kind_of, PLAN.numbers)}) > 0.8 * len(KINDS)
    with Stage(tmp_path, Setup()) as stage:
        assert play(plan, stage) == {}


@pytest.mark.long_except("150")
@pytest.mark.parametrize("count", [150, 400])
def test_generated_annotations_deliver_what_pydantic_carries(count, tmp_path):
    with Stage(tmp_path, Setup()) as stage:
        assert play(draw(2, count=count, law="annotations"), stage) == {}


@pytest.mark.long
@pytest.mark.parametrize("law", REVEALING)
def test_a_law_fails_on_a_planted_bug(law, tmp_path):
    with Stage(tmp_path, Setup(bug=f"laws.values.bugs:{law.upper()}")) as stage:
        assert law in play(REVEALING[law], stage)
