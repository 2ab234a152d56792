"""Applies the `rate` of tasks in a private pool, where all calls share one queue that must not be limited itself.

Each rate has a queue of *tickets* with that limit, and a job may start only if a ticket is delivered for it. So the
broker limits the pools of a cluster together. The other jobs go back to their queue until their turn, and hold no
worker meanwhile.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from ...common.errors import LeaseLost, PenstockError
from ...protocol.headers import RATE
from ...protocol.limits import DELAY_MAX_MS
from ...protocol.queue_options import pack_options

if TYPE_CHECKING:
    from ...client import Client, Message
    from .kept_results import PoolConsumer

TICKETS: Final = 1_000  # The most jobs with one rate that a single pull admits.
EARLY_S: Final = 0.1  # How long a job that comes back for its turn may wait for its ticket.


class RateGate:
    """The limits of the jobs that have the header RATE."""

    def __init__(self, client: Client, consumer: PoolConsumer) -> None:
        self._client = client
        self._consumer = consumer
        self._limits: dict[str, _Limit] = {}  # by the value of the header

    def admit(self, messages: Sequence[Message]) -> list[Message]:
        """Return the jobs that may start now, and give the others back. After an error, all have been given back."""
        deferred_ids: set[int] = set()
        try:
            self._defer_excess(messages, deferred_ids)
        except PenstockError:
            self._consumer.release_many([message for message in messages if id(message) not in deferred_ids])
            raise
        return [message for message in messages if id(message) not in deferred_ids]

    def _defer_excess(self, messages: Sequence[Message], deferred_ids: set[int]) -> None:
        """Give back the jobs that get no ticket, and add the `id` of each to `deferred_ids`."""
        jobs_by_header: dict[str, list[Message]] = {}
        for message in messages:
            if header := message.all_headers.get(RATE):
                jobs_by_header.setdefault(header, []).append(message)

        for header, jobs in jobs_by_header.items():
            if header not in self._limits:
                self._limits[header] = _Limit(self._client, header)
            limit = self._limits[header]
            excess = jobs[limit.take_tickets(jobs) :]
            if not excess:
                continue

            delays_s = limit.assign_turns(len(excess), self._client.describe(jobs[0].queue).delayed)
            receipt = None
            for job, delay_s in zip(excess, delays_s, strict=True):
                if not job.cancelled:  # The dispatcher accounts for cancelled jobs.
                    receipt = self._consumer.release_many([job], delay_s)
                    deferred_ids.add(id(job))
            if receipt is not None:  # The next count of delayed jobs must include these.
                with suppress(LeaseLost):  # The job has been cancelled since.
                    receipt.wait()


class _Limit:
    """One rate. `header` is the name of the task's queue, a space, and the rate."""

    def __init__(self, client: Client, header: str) -> None:
        rate = header.partition(" ")[2]
        count, period_ms = pack_options({"rate": rate})["rate"]
        self._interval_s: float = period_ms / count / 1000
        self._last_turn_s = 0.0  # When the last job that this pool has given back is due.
        self._was_exceeded = False  # Whether a job of the latest pull has got no ticket.

        queue = f"rate-{sha256(header.encode()).hexdigest()[:16]}"
        if client.create_queue(queue, exist_ok=True, rate=rate).next < TICKETS:
            client.producer(queue).send_many([b""] * TICKETS).wait()
        self._tickets = client.consumer(queue, prefetch=0)

    def take_tickets(self, jobs: Sequence[Message]) -> int:
        """Return how many of these jobs may start, and charge them to the limit."""
        # Waiting delays the calls of other functions too, so only a job that is a little early for its turn may wait.
        may_wait = jobs[0].attempt > 1 and not self._was_exceeded
        tickets = self._tickets.receive_many(min(len(jobs), TICKETS), timeout=EARLY_S if may_wait else 0)
        if tickets:  # Only their delivery counts, so they can be used again.
            self._tickets.release_many(tickets).wait()
        self._was_exceeded = len(tickets) < len(jobs)
        return len(tickets)

    def assign_turns(self, count: int, delayed_count: int) -> list[float]:
        """Return the delays that put `count` jobs behind those that wait already, which are at most `delayed_count`."""
        now_s = time.monotonic()
        # Cancelled jobs have had turns too, for which nobody needs to wait.
        backlog_s = max(0.0, min(self._last_turn_s - now_s, delayed_count * self._interval_s))
        delays_s = [min(backlog_s + turn * self._interval_s, DELAY_MAX_MS / 1000) for turn in range(1, count + 1)]
        self._last_turn_s = now_s + delays_s[-1]
        return delays_s
