"""Short runs of the fuzzer: the broker lives, owes nobody a reply and tells nobody too much, and an honest client keeps
what it has."""

import pytest

from .run import fuzz

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_hostile_clients_harm_neither_the_daemon_nor_an_honest_client() -> None:
    result = fuzz(5_000, 1, "without users")
    assert result.frames >= 5_000
    assert result.verdict.rounds > 0


@pytest.mark.long
def test_who_has_no_key_learns_nothing_costs_no_memory_and_keeps_nobody_out() -> None:
    result = fuzz(40_000, 1, "without a key", stall_s=3.0)  # unlike in `make drill-fuzz`, other tests run, too
    assert result.frames >= 40_000 // 300
    assert result.verdict.rounds > 0


@pytest.mark.long
def test_who_has_a_key_and_no_right_gets_errors_no_names_and_no_keys_of_others() -> None:
    assert fuzz(5_000, 1, "without a right").frames >= 1_000
