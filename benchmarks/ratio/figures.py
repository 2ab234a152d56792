"""Computes the ratio of paired measurements and its confidence interval."""

import math
from collections.abc import Sequence
from statistics import median
from typing import Literal, NamedTuple

CONFIDENCE = 0.95  # The confidence level of the interval, provided that there are enough rounds.

Verdict = Literal["yes", "NO", "undecided"]


class Pair(NamedTuple):
    """The results of one round, which measures each revision twice in the order before, now, now, before."""

    before: tuple[float, float]
    now: tuple[float, float]

    @property
    def ratio(self) -> float:
        """The ratio now / before. Geometric means cancel out a steady drift in the machine's speed during the round."""
        return math.sqrt(self.now[0] * self.now[1] / (self.before[0] * self.before[1]))


class Ratio(NamedTuple):
    """The median of the ratios of all rounds; the interval contains the true median with probability `confidence`."""

    median: float
    low: float
    high: float
    confidence: float

    def judge(self, floor: float) -> Verdict:
        """Return whether the true ratio reaches `floor`. A failure needs an interval with the full confidence."""
        if self.low >= floor:
            return "yes"
        return "NO" if self.high < floor and self.confidence >= CONFIDENCE else "undecided"


def ratio_of(ratios: Sequence[float]) -> Ratio:
    """Return the median ratio, and the narrowest symmetric interval between two ratios that reaches CONFIDENCE.

    The method assumes no particular distribution. Each ratio is above the true median with probability 1/2, so the
    ranks of the interval's bounds follow a binomial distribution (David & Nagaraja, Order Statistics, 7.1). Fewer than
    six rounds cannot reach 95%. In that case, the interval spans all ratios and `confidence` is lower.
    """
    if not ratios:
        raise ValueError("there are no rounds")
    ordered = sorted(ratios)
    rank = 0
    while rank + 1 < (len(ordered) + 1) // 2 and _coverage(len(ordered), rank + 1) >= CONFIDENCE:
        rank += 1
    return Ratio(median(ordered), ordered[rank], ordered[-1 - rank], _coverage(len(ordered), rank))


def _coverage(rounds: int, rank: int) -> float:
    """Return the probability that the true median is between the sorted ratios at `rank` and `rounds - 1 - rank`."""
    return max(0.0, 1 - sum(math.comb(rounds, k) for k in range(rank + 1)) / float(2 ** (rounds - 1)))
