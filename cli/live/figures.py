"""The data behind `penstock top`: the latest statistics and the recent history of the rates."""

import time
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from ...client.display.running import Running, list_running_jobs
from ...common.errors import InvalidArgument, NotFound, PermissionDenied

if TYPE_CHECKING:
    from ...client import Client, ClientInfo, Overview, QueueCounts, QueueInfo
    from ...client.types.cluster_info import ClusterInfo
    from ...client.types.info import PoolInfo

HISTORY_LENGTH: Final = 60  # The number of refreshes for which rates are remembered.
QUEUES, POOLS, NODES, CLIENTS = TABS = ("queues", "pools", "nodes", "clients")
JOBS: Final = "jobs"  # The name of the `penstock top` page that shows the running jobs of one queue.


@dataclass(frozen=True)
class Sample:
    """The statistics from one refresh.

    `at` is a Unix timestamp. `running` lists the running jobs of the queue `opened`. `pools`, `cluster`, `clients` and
    `running` are None if they were not requested. `refused` maps a page to the reason why the broker refused its data.
    """

    at: float
    status: Mapping[str, Any]
    totals: QueueCounts
    queues: Mapping[str, QueueCounts]
    pools: Sequence[PoolInfo] | None = None
    cluster: ClusterInfo | None = None
    clients: Sequence[ClientInfo] | None = None
    running: Sequence[Running] | None = None
    opened: str = ""
    refused: Mapping[str, str] = field(default_factory=dict)
    described: QueueInfo | None = None  # The description of the queue `opened`, if it was requested.
    done: Mapping[str, int] = field(default_factory=dict)  # How many messages of each queue are done.


def take_sample(client: Client, overview: Overview, pages: Collection[str], opened: str = "") -> Sample:
    """Fetch the data that `penstock top` needs to show `pages`.

    Each page is a tab name, or JOBS for the running jobs of the queue `opened`. The nodes are always fetched, because
    the title line shows them. Queue statistics come from the last refresh of `overview`. Raise PenstockError if no
    broker answers.
    """
    refused: dict[str, str] = {}

    def fetch[T](page: str, request: Callable[[], T]) -> T | None:
        """Return the result of `request`, or None if the page is not needed or the broker refuses it."""
        if page not in pages and page != NODES:
            return None
        try:
            return request()
        except (PermissionDenied, InvalidArgument, NotFound) as error:
            refused[page] = f"{error.message} ({error.hint})" if error.hint else error.message
            return None

    return Sample(
        time.time(),
        client.status(),
        overview.totals,
        overview.queues,
        fetch(POOLS, client.pools),
        fetch(NODES, client.cluster),
        fetch(CLIENTS, client.users.clients),
        fetch(JOBS, lambda: [*list_running_jobs(client, {opened: 0})]),
        opened,
        refused,
        fetch(JOBS, lambda: cast("QueueInfo", client.describe(opened))),
        overview._done_counts(),
    )


class Rates(NamedTuple):
    """How many messages per second are published, and how many are finished (`settled`)."""

    published: float
    settled: float


class History:
    """Recent rates, oldest first: `totals` for all queues, and `rates_of` for each active queue.

    `commits` is the latest number of disk commits per second.
    """

    def __init__(self, interval_s: float) -> None:
        self.interval_s = interval_s  # Seconds between samples.
        self.totals: deque[Rates] = deque(maxlen=HISTORY_LENGTH)
        self.commits = 0.0
        self.rates_of: dict[str, deque[Rates]] = {}
        self._last: Sample | None = None

    def add(self, sample: Sample) -> None:
        """Add the rates of a new sample to the history. The first sample serves only as a starting point."""
        previous = self._last
        if previous is not None and previous.queues is sample.queues:
            # The queue statistics have not been refreshed since the last sample. The user has only switched pages.
            return
        self._last = sample
        if previous is None:
            return

        self.totals.append(_rates_of(sample.totals))
        if previous.status["node"] == sample.status["node"] and sample.at > previous.at:
            commits = sample.status["counters"]["commits"] - previous.status["counters"]["commits"]
            self.commits = max(0, commits) / (sample.at - previous.at)  # The counter resets when the broker restarts.

        # Keep a history for each active queue, and drop it when all its remembered rates are zero.
        for name, counts in sample.queues.items():
            if (counts.published_rate or counts.settled_rate) and name not in self.rates_of:
                self.rates_of[name] = deque(maxlen=HISTORY_LENGTH)
        for name, rates in [*self.rates_of.items()]:
            rates.append(_rates_of(sample.queues[name]) if name in sample.queues else ZERO_RATES)
            is_active = any(map(any, rates))
            if not is_active:
                del self.rates_of[name]

    def average_rates(self, name: str) -> Rates:
        """Return a queue's rates, averaged over the last few refreshes."""
        latest = [*self.rates_of.get(name, ())][-AVERAGED_REFRESHES:] or [ZERO_RATES]
        return Rates(*(sum(column) / len(latest) for column in zip(*latest, strict=True)))


ZERO_RATES: Final = Rates(0.0, 0.0)
AVERAGED_REFRESHES: Final = 5  # The number of screen refreshes over which a queue's rates are averaged.


def _rates_of(counts: QueueCounts) -> Rates:
    return Rates(counts.published_rate, counts.settled_rate)
