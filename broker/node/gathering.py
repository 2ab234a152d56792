"""Lets jobs that a program submits in a loop gather for a moment before a pool leases them.

If an idle pool took each job at once, every job would need its own lease, completion and flushes, and the loop would
wait for all of them. Nothing gathers while a client waits for a result from the queue. A pool's pulls are delayed by at
most GATHER_MS, and the pulls of other consumers are never delayed.
"""

from typing import Final

from ..queues.queue import Queue
from ..state.state import RATE_TIMER, State, Timer

GATHER_MS: Final = 10
STREAK: Final = 4  # So many single jobs, each within GATHER_MS of the previous job, count as a loop.
# Jobs gather only while the queue has this many unfinished jobs. With fewer, the pools keep up, or each job is waiting
# for the previous job. With more, the pools get large leases anyway.
UNFINISHED: Final = range(3, 100)
QUEUES_MAX: Final = 1_000


class Gathering:
    """The queues that are receiving single jobs in quick succession. Only the primary knows them."""

    def __init__(self) -> None:
        self._streaks: dict[str, tuple[int, int]] = {}  # By queue: the time of the last job, and the streak's length.
        self.until_ms: dict[str, int] = {}  # The time until which the jobs of a queue gather.

    def record_submission(self, state: State, queue: Queue, now_ms: int) -> None:
        """Record that a single job was submitted, and let the queue's jobs gather if it is part of a loop."""
        name = queue.name
        last_ms, streak = self._streaks.get(name, (now_ms, 0))
        # Limit the memory by forgetting all queues at once.
        if len(self._streaks) > QUEUES_MAX:
            self._streaks.clear()
            self.until_ms.clear()

        streak = streak + 1 if now_ms - last_ms <= GATHER_MS else 1
        self._streaks[name] = now_ms, streak
        if streak >= STREAK and self.until_ms.get(name, 0) <= now_ms:
            group = queue.groups[""]  # A queue has only this consumer group.
            # The unfinished jobs are estimated as the leased jobs plus those beyond the delivery cursor.
            if group.leased + queue.next - group.cursor in UNFINISHED:
                self.until_ms[name] = now_ms + GATHER_MS
                # Wake the waiting pulls when the time is up.
                state.timers.append(Timer(now_ms + GATHER_MS, RATE_TIMER, name, ""))

    def on_reader_waiting(self, state: State, name: str, now_ms: int) -> None:
        """Record that a client is waiting for a result from this queue, and release the jobs that have gathered."""
        self._streaks.pop(name, None)
        if self.until_ms.pop(name, 0) > now_ms:
            state.wake_group(name, "")
