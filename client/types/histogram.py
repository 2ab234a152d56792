"""The histogram type in which the broker reports durations."""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import accumulate
from math import inf
from typing import Any


@dataclass(frozen=True, slots=True)
class Histogram:
    """A histogram of durations.

    Attributes:
        bounds: The upper bound of each bucket, in seconds. Bounds are added where values occur, so a later reply may
            have more of them.
        counts: The number of durations in each bucket. The extra last count is for durations above the last bound.
        sum: The sum of all durations, in seconds.
    """

    bounds: tuple[float, ...]
    counts: tuple[int, ...]
    sum: float

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> Histogram:
        """Build an instance from the broker's reply. For internal use."""
        return cls(tuple(body["bounds"]), tuple(body["counts"]), body["sum"])

    @property
    def count(self) -> int:
        """The total number of durations."""
        return sum(self.counts)

    def quantile(self, share: float) -> float | None:
        """Return the estimated quantile in seconds, or `None` if the histogram is empty.

        `share` selects the quantile: 0.5 is the median. The estimate equals `histogram_quantile` in Prometheus.
        Durations above the highest bucket bound count as that bound.
        """
        target_count = share * self.count
        count_below = 0
        low = 0.0
        for bound, count in zip(self.bounds, self.counts, strict=False):
            if count and count_below + count >= target_count:
                # The quantile is in this bucket. Interpolate linearly between its bounds.
                return low + (bound - low) * (target_count - count_below) / count
            count_below = count_below + count
            low = bound
        return low if self.count else None

    def summary(self) -> dict[str, float | None]:
        """Return the quantiles `p50`, `p95` and `p99` in seconds, rounded to three significant digits."""
        shares = {"p50": 0.5, "p95": 0.95, "p99": 0.99}
        return {
            name: seconds and float(f"{seconds:.3g}")
            for name, share in shares.items()
            for seconds in (self.quantile(share),)
        }

    def cumulative(self) -> list[tuple[str, int]]:
        """Return the buckets in the format of Prometheus, as pairs of an upper bound and a cumulative count."""
        bounds = [*(f"{float(bound)}" for bound in self.bounds), "+Inf"]
        return list(zip(bounds, accumulate(self.counts), strict=True))

    def __sub__(self, before: Histogram) -> Histogram:
        """Return the durations counted since `before`, an earlier histogram from the same node.

        If the node has restarted in between, its counts started from 0, and this histogram is returned unchanged.
        """
        old = before._counts_by_bound()
        new = self._counts_by_bound()
        if any(count > new.get(bound, 0) for bound, count in old.items()):  # Only a restart lowers a count.
            return self
        counts = tuple(count - old.get(bound, 0) for bound, count in new.items())
        return Histogram(self.bounds, counts, self.sum - before.sum)

    def _counts_by_bound(self) -> dict[float, int]:
        return dict(zip((*self.bounds, inf), self.counts, strict=True))
