"""Generated chains of handlers obey the laws on real pools."""

import pytest

from laws.handlers.plan import EVENTS, draw
from laws.handlers.run import play
from laws.stage import Setup, Stage

pytestmark = pytest.mark.slow

SEED = 45


def check_laws(plan, directory):
    with Stage(directory, Setup()) as stage:
        assert play(plan, stage) == {}, f"{plan}; the logs are in {directory}"


def test_a_generated_chain_obeys_the_laws(tmp_path):
    plan = draw(SEED, event="sigterm")
    parts = plan.event, plan.styles, plan.keyed
    assert parts == ("sigterm", ("plain", "async_generator"), True), "the draw has changed, so choose another seed"
    check_laws(plan, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("event", EVENTS)
def test_a_chain_with_ordered_keys_obeys_the_laws_through_each_event(event, tmp_path):
    check_laws(draw(EVENTS.index(event), event=event, keyed=True), tmp_path)
