"""A few seeds cover all events, and a plan can be changed."""

import pytest

from laws.handlers.plan import EVENTS, draw


def test_consecutive_seeds_have_all_events():
    assert {draw(100 + offset).event for offset in range(len(EVENTS))} == {*EVENTS}


def test_a_change_leaves_the_other_parts_as_they_are():
    assert vars(draw(3, event="none")) == vars(draw(3)) | {"event": "none"}


@pytest.mark.parametrize(("change", "error"), [({"pools": 3}, "one of 1, 2"), ({"ranks": 1}, "no part ranks")])
def test_a_wrong_change_is_refused(change, error):
    with pytest.raises(ValueError, match=error):
        draw(0, **change)
