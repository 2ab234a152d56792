"""The record of a schedule's finished times equals a set of these times, and is small if they are regular."""

from random import Random

import pytest

from penstock.common.errors import InvalidArgument
from penstock.protocol.finished_times import FinishedTimes
from penstock.protocol.limits import TIME_RUNS_MAX


@pytest.mark.parametrize("seed", range(10))
def test_the_record_equals_a_set_and_becomes_one_run_when_no_gap_is_left(seed):
    random = Random(seed)
    times = [*range(7, 7 * 41, 7)]
    record = FinishedTimes()
    added = set()
    for at_ms in random.choices(times, k=30) + random.sample(times, len(times)):
        record.add(at_ms)
        added.add(at_ms)
        record.check()
        assert {time for time in range(0, 300, 7) if time in record} == added
        first_ms = random.randrange(300)
        assert record.has_between(first_ms, first_ms + 5) == any(first_ms <= time < first_ms + 5 for time in added)
    assert record.runs == [(7, 280, 7)]

    record.add(100)
    assert [time for time in range(300) if time in FinishedTimes(**record.pack())] == sorted([*times, 100])


def test_a_full_record_drops_its_oldest_times_and_says_so():
    record = FinishedTimes()
    for number in range(1, 2 * TIME_RUNS_MAX + 3):
        record.add(number**2)
    assert (len(record.runs), record.dropped_ms) == (TIME_RUNS_MAX, 4)
    assert [time in record for time in (1, 4, 9)] == [False, False, True]


@pytest.mark.parametrize("runs", [[(5, 4, 1)], [(0, 5, 2)], [(0, 4, 2), (3, 3, 1)]])
def test_malformed_runs_are_refused(runs):
    with pytest.raises(InvalidArgument, match="not in order"):
        FinishedTimes(runs=runs).check()
