"""Which queue gets the next rank."""

from collections import Counter

import pytest

from penstock.compute.dispatch.leasing import HALF_LIFE_S, QueueShares


@pytest.mark.parametrize(
    ("weights", "seconds"), [((1.0, 1.0), (1.0, 5.0)), ((3.0, 1.0), (2.0, 2.0)), ((1.0, 2.0), (6.0, 0.5))]
)
def test_ranks_are_shared_by_time_and_weight(weights: tuple[float, float], seconds: tuple[float, float]) -> None:
    takes = dict(zip("ab", seconds, strict=True))
    shares = QueueShares(dict(zip("ab", weights, strict=True)))
    used: Counter[str] = Counter()
    now_s = 0.0
    while now_s < 500:
        queue = shares.order({})[0]
        now_s += takes[queue]
        used[queue] += takes[queue]  # type: ignore[assignment]
        shares.add(queue, 1, takes[queue], now_s)
    assert used["a"] / used["b"] == pytest.approx(weights[0] / weights[1], rel=0.1)


def test_jobs_that_run_count_before_they_end() -> None:
    shares = QueueShares({"a": 1.0, "b": 1.0})
    assert shares.order({}) == ["a", "b"]
    assert shares.order({"a": 1}) == ["b", "a"]
    assert shares.order({"a": 2, "b": 3}) == ["a", "b"]


def test_what_was_long_ago_counts_little() -> None:
    shares = QueueShares({"a": 1.0, "b": 1.0})
    shares.add("a", 1, 1000.0, 0.0)
    shares.add("b", 1, 10.0, 10 * HALF_LIFE_S)
    assert shares.order({}) == ["a", "b"]
