"""The terms of the primaries that a client has met, which reveal a restore from a backup (decision 60).

Committed entries never change. So what a client has seen lies before the start of each later term, unless that term
began on a backup.
"""

from collections.abc import Sequence
from typing import NamedTuple


class Term(NamedTuple):
    """The log index and the log time at which a primary began."""

    start: int
    began_ms: int


class Terms:
    """The changes of the term. Code that stores a log index or a job's offset also stores their number, `count`."""

    def __init__(self) -> None:
        self.count = 0
        self._changes: list[Term] = []
        self._current: Term | None = None

    def note(self, reported: Sequence[int] | None) -> Term | None:
        """Record the term from a reply to `hello`, and return the term if it has changed.

        `reported` starts with the fields of a `Term`, or is None if the node reports no term. The result is None if the
        term is the same as before, or if the old or the new term is unknown.
        """
        previous = self._current
        self._current = None if reported is None else Term(*reported[:2])
        if previous is None or self._current in (None, previous):
            return None
        assert self._current is not None
        self._changes.append(self._current)
        self.count += 1
        return self._current

    def find_next(self, count: int) -> Term:
        """Return the earliest index and time at which one of the terms after the first `count` changes began."""
        return Term(*map(min, zip(*self._changes[count:], strict=True)))

    def rewind(self, count: int, index: int) -> int:
        """Return a log index that was seen after `count` changes, or a lower index if a restore has taken it back."""
        return index if count == self.count else min(index, self.find_next(count).start - 1)
