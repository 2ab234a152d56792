"""Each law for handlers can fail, and excuses no more than it says. The histories are made up."""

import pytest

from laws.handlers.history import History, Result
from laws.handlers.laws import judge
from laws.handlers.plan import KEYS, choose_key, draw

INPUTS = 2 * KEYS
DISTURBED = range(3, 6)


def make_history(**changes):
    """Return a flawless history of one generator."""
    plan = draw(0, length=1, styles="generator", **changes)
    results = [Result(number, path, choose_key(number)) for number in range(INPUTS) for path in plan.paths]
    return History(plan, INPUTS, DISTURBED, results)


def list_broken_laws(history):
    return [*judge(history)]


def test_a_flawless_history_obeys_all_laws():
    assert list_broken_laws(make_history(keyed=True)) == []


def test_forwarded_misses_one_output_of_a_generator_even_after_a_kill():
    history = make_history(event="kill_pool")
    history.results.remove(Result(4, (1,), choose_key(4)))
    assert list_broken_laws(history) == ["forwarded"]


@pytest.mark.parametrize(
    "result", [Result(INPUTS, (0,), choose_key(INPUTS)), Result(0, (2,), choose_key(0)), Result(0, (0,), None)]
)
def test_genuine_refuses_a_result_without_an_input_or_without_its_key(result):
    history = make_history(keyed=False)
    history.results.append(result)
    assert list_broken_laws(history) == ["genuine"]


@pytest.mark.parametrize("event", ["none", "sigterm", "restart", "drain", "full"])
def test_once_allows_no_repetition_after_a_harmless_event(event):
    history = make_history(event=event)
    history.results.append(Result(4, (0,), choose_key(4)))
    assert list_broken_laws(history) == ["once"]


@pytest.mark.parametrize("event", ["kill_handler", "kill_pool", "failover", "grace", "full_grace"])
@pytest.mark.parametrize(("number", "broken_laws"), [(2, ["once"]), (3, []), (5, []), (6, ["once"])])
def test_once_excuses_only_the_inputs_that_the_event_has_disturbed(event, number, broken_laws):
    history = make_history(event=event, keyed=True)
    history.results.append(Result(number, (0,), choose_key(number)))
    assert list_broken_laws(history) == broken_laws


@pytest.mark.parametrize(
    ("keyed", "number", "part", "broken_laws"),
    [
        (True, 0, 1, ["key_order"]),  # A later input of the same key overtakes this result.
        (True, KEYS, 0, ["key_order"]),  # The second output of the same call overtakes this result.
        (True, KEYS, 1, []),  # Only other keys overtake this result.
        (False, 0, 1, []),
    ],
)
def test_key_order_compares_only_the_results_of_one_key(keyed, number, part, broken_laws):
    history = make_history(event="failover", keyed=keyed)
    late_result = Result(number, (part,), choose_key(number))
    history.results.remove(late_result)
    history.results.append(late_result)
    assert list_broken_laws(history) == broken_laws
