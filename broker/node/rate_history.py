"""Counts how many messages each queue and topic has received and finished in each minute of the last day.

The primary takes the counts from the queues every few seconds, so commands do no extra work. The history is neither
replicated nor stored: it starts again when another node becomes the primary.
"""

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
        self._totals: dict[int, tuple[int, int]] = {}  # The result of `Queue.totals` at the last sample, by queue id.
        self._minutes: dict[int, array[int]] = {}  # (minute, published, finished) for each active minute, flattened.

    def begin(self, now_ms: int) -> None:
        """Start the history, once this node has become the primary."""
        self.since_ms = now_ms
        self._totals = {id: queue.totals() for id, queue in self._state.queues.loaded.items()}

    def forget_deleted(self) -> None:
        for id in self._totals.keys() - self._state.queues.loaded.keys():
            del self._totals[id]
            self._minutes.pop(id, None)

    def sample(self, queue: Queue, now_ms: int) -> None:
        """Add what has happened in a queue since the last sample to the current minute."""
        old_totals = self._totals.get(queue.id, queue.totals_at_load)
        new_totals = queue.totals()
        self._totals[queue.id] = new_totals
        if new_totals == old_totals:
            return

        minute = now_ms // MINUTE_MS
        # The array has three numbers per minute, so the last three are the latest (minute, published, finished).
        minutes = self._minutes.setdefault(queue.id, array("I"))
        if not minutes or minutes[-3] != minute:
            minutes.extend((minute, 0, 0))
        # Add to the published and the finished count. A total can drop when a consumer group is deleted.
        for index in (-2, -1):
            minutes[index] = min(COUNT_MAX, minutes[index] + max(0, new_totals[index] - old_totals[index]))
        # Drop the minutes that are more than a day old.
        while minutes[0] < minute - MINUTES:
            del minutes[:3]

    def describe(self, queue: Queue, now_ms: int) -> dict[str, Any]:
        """Return the reply to a `rates` request, with [wall-clock time, published, finished] for each active minute."""
        to_wall_ms = self._state.clock.at
        minutes = self._minutes.get(queue.id, array("I"))
        self._state.work += len(minutes) >> 3  # Charge the cost of building the reply.
        rows = [
            [to_wall_ms(minutes[index] * MINUTE_MS), minutes[index + 1], minutes[index + 2]]
            for index in range(0, len(minutes), 3)
        ]
        since_ms = now_ms if self.since_ms is None else self.since_ms
        return {"since_ms": to_wall_ms(since_ms), "now_ms": to_wall_ms(now_ms), "minutes": rows}
