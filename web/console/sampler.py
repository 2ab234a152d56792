"""A short-lived cache that a user's open pages share, so that each query reaches the broker only once.

There is no background polling. The first page that needs a value asks the broker, and pages that need it soon
afterwards get the same answer. All open pages refresh at the same moments. When no page is open, nothing is queried.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from heapq import nlargest
from typing import Any, Final, NamedTuple

from ...client.async_client import AsyncClient
from ...client.overview import AsyncOverview
from ..callers import Turns
from .works import Work

INTERVAL_S: Final = 2.0  # Seconds between refreshes of an open page.
# Seconds for which an answer from the broker is reused. Message rates over shorter periods would be noisy.
FRESH_S: Final = 1.0
CHART_S: Final = 240.0  # The seconds of history that charts show.
FIRST_SAMPLE_WAIT_S: Final = (
    0.25  # Rates need two samples. The very first page waits this many seconds for the second sample.
)
GAP_S: Final = 5 * INTERVAL_S  # Samples that are further apart have a gap between them, during which no page was open.
BUSIEST_MAX: Final = 500  # The most queues whose rates are kept for the charts.


class Sample(NamedTuple):
    """The messages published and finished per second at one moment, in total and for each of the busiest queues."""

    at: float
    published: float
    settled: float
    queues: dict[str, tuple[float, float]]


class _Query(NamedTuple):
    """A cached query. `asked_at` is when the query started, and `future` gets its answer, and may still be pending."""

    asked_at: float
    future: asyncio.Future[Any]


class Sampler:
    """One user's cached answers from the broker, and recent message rates.

    `works` holds the user's bulk actions that run in the background. `change_count` counts the user's actions.
    """

    def __init__(self, client: AsyncClient, turns: Turns) -> None:
        self.client = client
        self._turns = turns
        self.samples: deque[Sample] = deque()
        self.works: list[Work] = []
        self.change_count = 0
        self._state: dict[str, Any] = {}  # The values that `get_or_create` stores.
        self._overview: AsyncOverview | None = None  # The counts of all queues and topics, once a page has needed them.
        self._opened_at = self._refreshed_at = 0.0  # When the overview was first fetched and last refreshed.
        self._queries: dict[Hashable, _Query] = {}  # The cache of `fetch_cached`.

    async def fetch_cached[T](self, key: Hashable, fetch: Callable[[], Awaitable[T]]) -> T:
        """Return the cached answer for the key `key`, or call `fetch` if there is no fresh answer."""
        self._discard_queries(time.monotonic() - FRESH_S)
        query = self._queries.get(key)
        if query is None:
            query = self._queries[key] = _Query(time.monotonic(), asyncio.ensure_future(fetch()))
            # Retrieve the exception, to avoid an asyncio warning if every waiting page has been closed.
            query.future.add_done_callback(lambda done: done.cancelled() or done.exception())

        value: T = await asyncio.shield(query.future)
        # All pages that waited for this answer wake up together, so let other users' requests run in between.
        await self._turns.next()
        return value

    def forget(self) -> None:
        """Discard the cached answers from the broker, because the user has just changed something."""
        self.change_count += 1
        self._discard_queries(time.monotonic())

    def _discard_queries(self, until: float) -> None:
        """Discard answers requested up to `until`. Keep pending queries, so that no query runs twice at once."""
        self._queries = {
            key: query for key, query in self._queries.items() if query.asked_at > until or not query.future.done()
        }

    def get_or_create[T](self, name: str, make: Callable[[], T]) -> T:
        """Return the value stored under `name`, calling `make` to create it the first time."""
        if name not in self._state:
            self._state[name] = make()
        value: T = self._state[name]
        return value

    async def overview(self) -> AsyncOverview:
        """Return the counts of all queues and topics."""
        return await self.fetch_cached("overview", self._refresh_overview)

    async def _refresh_overview(self) -> AsyncOverview:
        """Refresh the counts of all queues and topics, record their rates as a sample, and return the counts.

        Rates are computed between two readings. So the first call, and a call after a long pause, read the counts twice
        with a short wait in between.
        """
        if self._overview is None:
            overview = await self.client.overview()
            await asyncio.sleep(FIRST_SAMPLE_WAIT_S)
            self._overview = overview
            self._opened_at = overview.at
        elif time.monotonic() - self._refreshed_at > GAP_S:  # The rates would be the mean of the whole pause.
            await self._overview.refresh()
            await asyncio.sleep(FIRST_SAMPLE_WAIT_S)

        self._refreshed_at = time.monotonic()
        await self._overview.refresh()
        self._add_sample(self._overview)
        return self._overview

    def _add_sample(self, overview: AsyncOverview) -> None:
        """Append the overview's current rates to `samples`, and drop the samples that are too old for the charts."""
        if self.samples and self.samples[0].at < self._opened_at + FRESH_S:
            self.samples.popleft()  # Drop the very first sample, whose rates cover too short a period.

        totals = overview.totals
        busy = [row for row in overview.queues.values() if row.published_rate or row.settled_rate]
        if len(busy) > BUSIEST_MAX:
            busy = nlargest(BUSIEST_MAX, busy, key=lambda row: row.published_rate + row.settled_rate)
        rates = {row.name: (row.published_rate, row.settled_rate) for row in busy}
        self.samples.append(Sample(overview.at, totals.published_rate, totals.settled_rate, rates))

        while self.samples[0].at < overview.at - CHART_S - INTERVAL_S:
            self.samples.popleft()


async def next_interval() -> None:
    """Sleep until the next refresh. All open pages wake up together, so that they share the new answers."""
    await asyncio.sleep(INTERVAL_S - time.monotonic() % INTERVAL_S + 0.001)
