"""The draw is repeatable, can be changed in parts, and is covered by the seeds of CI."""

from dataclasses import replace

import pytest

from laws.jobs.fixed_seeds import SEEDS, WANTED, covers
from laws.jobs.plan import BATCH_TROUBLES, KINDS, TROUBLES, draw


def test_the_fixed_seeds_cover_the_draw():
    plans = [draw(seed) for seed in SEEDS]
    assert [wanted for wanted in WANTED if not any(covers(plan, wanted) for plan in plans)] == []


@pytest.mark.slow
def test_each_kind_of_task_meets_each_of_its_troubles():
    wanted = {(kind, trouble) for kind in KINDS for trouble in TROUBLES}
    wanted |= {(kind, trouble) for kind in ("batch", "mpi_batch") for trouble in BATCH_TROUBLES}
    assert {(plan.kind, plan.trouble) for plan in map(draw, range(1000))} == wanted


def test_a_change_leaves_the_other_parts_alone():
    assert draw(7, event="drain") == replace(draw(7), event="drain") != draw(7)


@pytest.mark.parametrize(("change", "text"), [({"evnt": "none"}, "no part evnt"), ({"event": "x"}, "one of none")])
def test_a_mistyped_change_is_refused(change, text):
    with pytest.raises(ValueError, match=text):
        draw(0, **change)
