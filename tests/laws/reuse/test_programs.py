"""A generated study that runs again equals `ProcessPoolExecutor`, and the laws find planted bugs."""

import pytest

from laws.reuse.plan import draw, split_into_batches
from laws.reuse.run import play
from laws.stage import Setup

STORIES = {"undeclared": range(10, 20), "interrupted": range(31, 36)}
FURTHER_BATCHES = {f"from_{seed}": range(seed, seed + 10) for seed in (0, 20, 130, 170, 210)}

PLAIN = {"executor_files": "none", "executor_reuse": "none", "interrupted_run": 0, "first_declares": "none"}
REVEALING = {
    "results": {"first_uses": "sql", "change": "sql"},
    "repeated": {"first_uses": "date", "change": "point"},
    "reused": {"first_uses": "server", "first_declares": "task_age", "change": "point"},
    "files": {"first_uses": "open", "change": "truncate"},
}


@pytest.mark.slow
@pytest.mark.long_except("undeclared")
@pytest.mark.parametrize("seeds", [*STORIES.values(), *FURTHER_BATCHES.values()], ids=[*STORIES, *FURTHER_BATCHES])
def test_a_generated_study_equals_the_control_and_reuses_what_it_may(seeds, tmp_path):
    violations = play([draw(seed) for seed in seeds], tmp_path, Setup())
    assert violations == {seed: {} for seed in seeds}, "repeat: python -m laws.command --subject reuse --seed SEED"


def test_the_named_seeds_still_draw_their_stories():
    undeclared, interrupted = ([draw(seed) for seed in seeds] for seeds in STORIES.values())

    assert {plan.change for plan in undeclared} >= {"server", "connection", "sql", "delete", "truncate"}
    assert {(plan.executor_files, plan.executor_reuse) for plan in undeclared} == {("none", "none")}
    assert {(plan.executor_files, plan.interrupted_run) for plan in interrupted} == {("listed", 1)}
    assert any("date" in function.uses for plan in interrupted for function in plan.functions)


def test_a_batch_has_ten_neighbouring_seeds_and_none_of_them_twice():
    batches = split_into_batches([draw(seed) for seed in (8, 9, 9, 10, 0)])
    assert [[plan.seed for plan in batch] for batch in batches] == [[8, 9, 0], [9], [10]]


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("law", REVEALING)
def test_a_law_fails_on_a_planted_bug(law, tmp_path):
    plan = draw(0, second="none", first_writes="append", **PLAIN | REVEALING[law])
    assert law in play([plan], tmp_path, Setup(bug=f"laws.reuse.bugs:{law.upper()}"))[0]
