"""Counts what succeeded in the simulation. A feature whose requests are always refused tests nothing."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

COMMON, MERGING, THINNING = "every seed", "merging", "thinning"  # They count like the features of `features/`.
BACKGROUND = "flushes in the background"
TRIES_MIN = 100  # A request that was tried less often may have failed by chance.


class Gap(NamedTuple):
    """A feature that never succeeded, or one kind of its requests."""

    feature: str
    kind: str = ""

    def __str__(self) -> str:
        return f"{self.kind} in {self.feature}" if self.kind else self.feature


@dataclass
class Tally:
    """The tries and the successes, by feature and kind of request."""

    tried: Counter[tuple[str, str]] = field(default_factory=Counter)
    succeeded: Counter[tuple[str, str]] = field(default_factory=Counter)

    def count(self, feature: str, kind: str, has_succeeded: bool) -> None:
        self.tried[feature, kind] += 1
        if has_succeeded:
            self.succeeded[feature, kind] += 1

    def add(self, other: Tally) -> None:
        self.tried += other.tried
        self.succeeded += other.succeeded

    def describe(self, features: Iterable[str]) -> Iterator[str]:
        """Yield a line for each feature."""
        for feature in features:
            keys = sorted(key for key in self.tried if key[0] == feature)
            counts = ", ".join(f"{key[1]} {self.succeeded[key]}/{self.tried[key]}" for key in keys)
            yield f"  {feature}: {counts or 'not tried'}"

    def find_gaps(self, features: Iterable[str]) -> list[Gap]:
        """Return the features, and the kinds of requests within the other features, that never succeeded."""
        working = {feature for feature, _ in self.succeeded}
        gaps = [Gap(feature) for feature in features if feature not in working]
        for (feature, kind), tries in sorted(self.tried.items()):
            if feature in working and tries >= TRIES_MIN and not self.succeeded[feature, kind]:
                gaps.append(Gap(feature, kind))
        return gaps
