"""Generated schedules obey the law."""

import pytest
from kit.tiers import mark_long

from laws.schedules.plan import draw
from laws.schedules.run import play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [*range(12), 20440, *mark_long(range(12, 40))])
def test_a_generated_schedule_has_the_due_times_of_the_model(seed):
    assert play(draw(seed)) == {}, f"repeat: python -m laws.command --subject schedules --seed {seed}"


def test_frequent_edits_do_not_postpone_an_interval():
    assert play(draw(0, every_hours=24, overlap=True, steps=(("edit", 1000),) * 5)) == {}
