"""Generated services obey the laws in the simulator."""

import pytest
from kit.tiers import mark_long

from laws.services.plan import CHOICES, CONCURRENT, draw
from laws.services.run import play

pytestmark = pytest.mark.slow

SEEDS = range(80)
ONCE_FAILED = (419, 469, 868050013, 868050066, 868398111, 868398427, 868398433)
# Combinations that have broken a law, and that few seeds draw.
DELICATE = [
    *({"receive": way, "settle": "flush_ack", "limit": "max_messages", "work_after": 0.01} for way in CONCURRENT),
    {"keyed": True, "linger": 2},
    {"send": "shared_ids"},
    {"send": "shared_ids", "sender": "helper_of_second_client", "event": "output_late", "bad": "raise"},
    {"send": "shared_ids", "sender": "helper", "receive": "run", "bad": "too_large", "settle": "ack_wait"},
    {"sender": "second_client", "bad": "too_large", "settle": "ack_wait"},
    {"marker": "transaction"},
    {"marker": "submit"},
    {"marker": "transaction", "limit": "max_messages"},
    {"receive": "run", "put_off": True, "keyed": True},
    {"send": "send_many", "limit": "max_messages"},
    {"send": "outputs", "limit": "max_messages"},
    {"send": "with_producer", "bad": "too_large"},
    {"notes": "own_client", "batch_max": 3},
]


def check(plan):
    command = f"PYTHONPATH=tests python -P -m laws.command --subject services --seed {plan.seed}"
    assert play(plan) == {}, f"repeat: {command} --set base=manual {plan}"


@pytest.mark.parametrize("seed", [*SEEDS[:40], *mark_long(SEEDS[40:])])
def test_a_generated_service_obeys_the_laws(seed):
    check(draw(seed))


@pytest.mark.parametrize("seed", ONCE_FAILED)
def test_a_service_that_once_failed_obeys_the_laws(seed):
    check(draw(seed, marker="none", put_off=False, notes="none"))


def test_a_transaction_that_meets_a_full_queue_leaves_no_gap():
    check(draw(9200014, notes="none"))


@pytest.mark.parametrize("marker", ["submit", "transaction"])
def test_nothing_overtakes_the_batches_that_wait_when_a_session_expires(marker):
    check(draw(65926948, marker=marker, notes="none"))


def test_gathered_tasks_that_have_slept_keep_their_sends_together():
    check(draw(65928073, notes="none"))


@pytest.mark.parametrize("style", CHOICES["style"])
@pytest.mark.parametrize("parts", DELICATE, ids=lambda parts: "-".join(map(str, parts.values())))
def test_a_delicate_service_obeys_the_laws(parts, style):
    check(draw(0, "manual", style=style, **parts))


def test_the_fixed_seeds_draw_every_choice():
    plans = [draw(seed) for seed in SEEDS]
    for part, values in CHOICES.items():
        assert {getattr(plan, part) for plan in plans} == set(values)


def test_a_seed_repeats_its_story(tmp_path):
    plan = draw(1, "manual", receive="workers", event="kill_worker", limit="max_messages")
    first, second = tmp_path / "first", tmp_path / "second"
    assert play(plan, story=first) == play(plan, story=second)
    assert first.read_text() == second.read_text()
    assert "* is killed" in first.read_text()
