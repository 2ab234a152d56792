"""Counts how many messages each queue and topic has received and finished in each minute of the last day.

The primary takes the counts from the queues every few seconds, so commands do no extra work. The history is neither
replicated nor stored: it starts again when another node becomes the primary.
"""

from __future__ import annotations

from array import array
from typing import Any, Final

from ..queues.queue import Queue
from ..state.state import State

MINUTE_MS: Final = 60_000
MINUTES: Final = 24 * 60
COUNT_MAX: Final = 2**32 - 1


class RateHistory:
    """The recent activity of all queues. Minutes without activity take no memory."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.since_ms: int | None = None
        self._totals: dict[int, tuple[int, int]] = {}  # The result of `Queue.totals` at the last look, by queue id.
        self._minutes: dict[int, array[int]] = {}  # (minute, published, finished) for each active minute, flattened.

    def begin(self, now_ms: int) -> None:
        """Start the history, once this node has become the primary."""
        self.since_ms = now_ms
        self._totals = {id: queue.totals() for id, queue in self._state.queues.loaded.items()}

    def forget_deleted(self) -> None:
        for id in self._totals.keys() - self._state.queues.loaded.keys():
            del self._totals[id]
            self._minutes.pop(id, None)

    def look(self, queue: Queue, now_ms: int) -> None:
        """Add what has happened in a queue since the last look to the current minute."""
        before = self._totals.get(queue.id, queue.totals_at_load)
        now = queue.totals()
        self._totals[queue.id] = now
        if now == before:
            return
        minute = now_ms // MINUTE_MS
        minutes = self._minutes.setdefault(queue.id, array("I"))
        if not minutes or minutes[-3] != minute:
            minutes.extend((minute, 0, 0))
        for at in (-2, -1):  # The total of finished messages drops when a consumer group is deleted.
            minutes[at] = min(COUNT_MAX, minutes[at] + max(0, now[at] - before[at]))
        while minutes[0] < minute - MINUTES:
            del minutes[:3]

    def of(self, queue: Queue, now_ms: int) -> dict[str, Any]:
        """Return the reply to a `rates` request."""
        at = self._state.clock.at
        minutes = self._minutes.get(queue.id, array("I"))
        self._state.work += len(minutes) >> 3
        rows = [[at(minutes[i] * MINUTE_MS), minutes[i + 1], minutes[i + 2]] for i in range(0, len(minutes), 3)]
        since_ms = now_ms if self.since_ms is None else self.since_ms
        return {"since_ms": at(since_ms), "now_ms": at(now_ms), "minutes": rows}
