"""Lets the search for a bad job take turns with other queues, tenants and higher priorities. It has no clock.

A search runs the jobs of a failed call again in smaller calls. These jobs are its *suspects* (`Waiting.is_apart`).

The suspects of a search stay in the pool, because the broker would mix them with other jobs. The broker can therefore
not put urgent jobs ahead of them. So before a further step, the search **pauses**: its jobs are set aside, and the pool
asks the broker for its next job. The pause lasts for as long as the answers have jobs that outrank the suspects.

Jobs that do not outrank the suspects wait behind them. Otherwise a task that always fails would turn its whole queue
into suspects.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from .waiting_jobs import Waiting, WaitingJobs

TURN_MS: Final = 200  # Quick steps share a turn of this length, because each pause costs a request.
REPLY_TIMEOUT_MS: Final = 1_000  # A search continues if the broker has not answered for this long.


class Standing(NamedTuple):
    """The claim of some jobs to the next free rank."""

    order: tuple[int, int]  # The place of their queue among the pool's queues, and their negated priority.
    is_fair: bool  # In a fair queue, any job may belong to a tenant whose turn it is.


class SearchTurns:
    """Pauses and resumes the searches of a pool."""

    def __init__(self, waiting: WaitingJobs) -> None:
        self._waiting = waiting
        self._turn_ms: int | None = 0  # When the latest turn began, or None if the next step begins a turn.
        self.is_due = False  # Whether a step could start but for the end of its turn.
        self._is_outranked = False  # Whether the pause has found jobs that outrank the suspects.
        self._until_ms = 0  # The end of the pause.

    @property
    def paused_count(self) -> int:
        """The number of jobs that are set aside."""
        return sum(jobs.count for jobs in self._waiting.paused) if self._waiting.paused else 0

    @property
    def is_next(self) -> bool:
        """Whether a search is paused although nothing outranks it. The pool then leases only one job."""
        return bool(self._waiting.paused) and not self._is_outranked

    def claim(self, jobs: Waiting, now_ms: int) -> bool:
        """Return whether these jobs may take the ranks that are free for them, and set `is_due` if not."""
        if not jobs.is_apart:
            return True
        if self._turn_ms is None:
            self._turn_ms = now_ms
        self.is_due |= now_ms - max(self._turn_ms, jobs.since_ms) >= TURN_MS
        return not self.is_due

    def pause(self, standing_of: Callable[[Waiting], Standing], now_ms: int) -> None:
        """Sort the waiting jobs by urgency, and set aside the first suspects and all jobs behind them.

        Also record whether any of the jobs that keep waiting outranks the suspects.
        """
        self.is_due = False
        self._until_ms = now_ms + REPLY_TIMEOUT_MS
        standings = {jobs: standing_of(jobs) for jobs in self._waiting.take_all()}

        def sort_key(jobs: Waiting) -> tuple[tuple[int, int], bool]:
            order, is_fair = standings[jobs]
            # At equal urgency, suspects come last in a fair queue, and first in any other queue.
            return order, jobs.is_apart if is_fair else not jobs.is_apart

        paused = self._waiting.paused
        for jobs in sorted(standings, key=sort_key):
            # `paused` is empty until the first suspects are reached, and from then on takes all jobs.
            if paused or jobs.is_apart:
                paused.append(jobs)
            else:
                self._waiting.add(jobs)
        # A smaller `order` is more urgent, and `paused[0]` is the first suspects.
        self._is_outranked = any(standings[jobs].order < standings[paused[0]].order for jobs in self._waiting)

    def end_pause(self) -> None:
        """Let the search continue, because the broker has nothing that outranks it."""
        self._is_outranked = False
        self._until_ms = 0

    def resume_if_due(self, now_ms: int) -> bool:
        """Bring the jobs back if their pause is over, and return whether it was."""
        if not self._waiting.paused or now_ms < self._until_ms:
            return False
        while self._waiting.paused:
            self._waiting.add(self._waiting.paused.popleft())
        if not self._is_outranked:  # Otherwise long jobs have the ranks, and the next step has to ask again.
            self._turn_ms = None
        return True
