"""How many messages a consumer leases ahead, by the time that messages take."""

import pytest

from penstock.client.messages.pace import AHEAD_MAX, AHEAD_MS, Pace


def paced(each_ms: int, count: int = 40, threads: int = 1) -> Pace:
    """The pace of an application that works on one message in each thread."""
    pace, now_ms, taken = Pace(0), 0, 0
    for _ in range(threads):
        taken += 1
        pace.update(now_ms, taken, taken)
    for _ in range(count):
        now_ms += each_ms
        for _ in range(threads):
            pace.update(now_ms, taken, threads - 1)
            taken += 1
    return pace


@pytest.mark.parametrize(("each_ms", "ahead"), [(0, AHEAD_MAX), (1, AHEAD_MS), (20, 10), (201, 0), (60_000, 0)])
def test_it_is_what_the_application_does_in_a_short_time(each_ms: int, ahead: int) -> None:
    assert paced(each_ms, 400).ahead == pytest.approx(ahead, rel=0.1)


def test_threads_that_begin_at_once_are_not_fast() -> None:
    assert paced(1_000, 0, threads=8).ahead == 0
    assert paced(1_000, 5, threads=8).ahead <= 2


def test_a_single_easy_message_says_little() -> None:
    assert paced(0, 1).ahead == 1


def test_messages_that_are_settled_together_later_count_as_done() -> None:
    pace = Pace(0)
    for taken in range(AHEAD_MS + 10):  # one each ms, none of them settled
        pace.update(taken, taken, taken)
    assert pace.ahead == pytest.approx(AHEAD_MS, rel=0.1)


def test_time_without_messages_does_not_count() -> None:
    pace = paced(1, 100)
    before = pace.ahead
    pace.skip_idle_time(10_000_000)
    pace.update(10_000_001, 102, 0)
    assert pace.ahead == pytest.approx(before, rel=0.1)
