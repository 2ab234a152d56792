"""Tracking of a producer's refused batches whose errors the application has not seen."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from ...common.errors import PenstockError
from .batcher import Batch

REFUSED_MAX = 100  # the maximum number of refused batches to remember
LOOK_MS = 1_000  # the time that the application has to look at a refusal
WARN_MS = 60_000  # the time between two warnings about the same trouble


class Blame(Enum):
    """Whose fault a refusal is. The input is the received message for which the refused message was sent."""

    NOBODY = "nobody"
    INPUT = "input"


class Part(NamedTuple):
    """The outcome of the messages at the indexes [first, end) of a batch that was not accepted at once."""

    first: int
    end: int
    offset: int
    error: PenstockError | None = None
    blame: Blame = Blame.NOBODY


class Refusals:
    """A producer's refused batches whose errors the application has not seen yet.

    Only the first REFUSED_MAX batches are kept. The messages of further batches are just counted.
    """

    def __init__(self) -> None:
        self.batches: list[Batch] = []
        self._more = 0
        self._unlogged: list[Batch] = []
        self._more_unlogged = 0

    def add(self, batch: Batch, count: int, is_logged: bool = False) -> None:
        """Record that `count` messages of a batch were refused. With `is_logged`, `describe_new` includes them."""
        batch.size = count
        self.batches = [each for each in self.batches if not each.error_seen]
        if len(self.batches) < REFUSED_MAX:
            self.batches.append(batch)
        else:
            self._more += count
        if is_logged:
            self._unlogged = [*(each for each in self._unlogged if not each.error_seen), batch]
            if len(self._unlogged) > REFUSED_MAX:
                self._more_unlogged += self._unlogged.pop(0).size

    def describe_new(self, queue: str) -> str:
        """Return a warning about the unseen refusals since the last call, or "" if there are none."""
        self.batches = [each for each in self.batches if not each.error_seen]
        unseen, self._unlogged = [each for each in self._unlogged if not each.error_seen], []
        count, self._more_unlogged = self._more_unlogged + sum(each.size for each in unseen), 0
        return f"{count} messages for {queue!r} were refused: {unseen[-1].error}" if unseen else ""

    def raise_first(self) -> None:
        """Raise the first error that the application has not seen, if any, and forget all refused batches."""
        refused, self.batches = [each for each in self.batches if not each.error_seen], []
        count, self._more = self._more + sum(batch.size for batch in refused), 0
        self._unlogged, self._more_unlogged = [], 0
        for batch in refused:
            batch.error_seen = True
        if refused and (first := refused[0].error) is not None:
            hints = [first.hint] if first.hint else []
            if count > 1:
                hints.append(f"{count} messages were refused since the last flush")
            raise type(first)(first.message, "; ".join(hints))
