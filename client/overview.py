"""A local copy of the statistics of all queues and topics, which `Client.overview` returns.

The broker sends only what has changed since the last refresh, so a refresh is cheap even with many thousands of queues.
Sorting, filtering and summing happen in the client.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from fnmatch import translate
from typing import Any, NamedTuple

from ..protocol.access import DEAD_SUFFIX
from ..protocol.queue_options import QUEUE
from .connection.async_methods import AsyncMethods, make_async
from .connection.base_connection import BaseConnection
from .connection.steps import Steps
from .connection.sync_methods import SyncMethods
from .session.request import Request


class QueueCounts(NamedTuple):
    """The statistics of a queue or topic, or the totals of all of them. A topic's counts are summed over its groups.

    Attributes:
        name: The name of the queue or topic.
        kind: `"queue"` or `"topic"`.
        paused: Whether delivery is paused.
        ready: The number of messages that can be delivered now.
        delayed: The number of messages whose time has not come.
        waiting: The number of messages that wait for their parent jobs.
        leased: The number of messages that consumers hold.
        dead: The number of dead letters currently in the queue `NAME.dead`.
        bytes: The size of all messages, including the dead letters.
        published: The number of messages ever published.
        settled: The number of messages that were ever done or became dead letters.
        published_rate: The messages published per second between the last two refreshes.
        settled_rate: The messages settled per second between the last two refreshes.
        oldest_s: The age in seconds of the oldest unfinished message, or `None` if there is none.
    """

    name: str
    kind: str
    paused: bool
    ready: int
    delayed: int
    waiting: int
    leased: int
    dead: int
    bytes: int
    published: int
    settled: int
    published_rate: float  # The two rates and `oldest_s` change as time passes, even if the queue does not.
    settled_rate: float
    oldest_s: float | None


class _Row(NamedTuple):
    """The statistics of one queue or topic, as the broker sends them."""

    name: str
    kind: str
    paused: bool
    ready: int
    delayed: int
    waiting: int
    leased: int
    done: int
    dead: int  # all dead letters since the queue was created
    bytes: int
    next: int
    oldest_at_ms: int | None


class BaseOverview:
    """The base class of `Overview` and `AsyncOverview`."""

    def __init__(self, connection: BaseConnection) -> None:
        self._connection: Any = connection
        self._queues: dict[str, QueueCounts] = {}
        self._at_ms = 0
        self._totals: QueueCounts | None = None
        self._after = ""  # the cursor to send with the next refresh
        self._rows: dict[str, _Row] = {}
        # queues whose `oldest_s` or rates must be recomputed even if the broker reports no change
        self._time_dependent: set[str] = set()

    @property
    def queues(self) -> dict[str, QueueCounts]:
        """The statistics of each queue and topic that you may see, by name, as of the last refresh.

        Each refresh creates a new dictionary. A queue `NAME.dead` is not listed; its messages count as `dead` in
        `NAME`.
        """
        return self._queues

    @property
    def totals(self) -> QueueCounts:
        """The sums over all queues and topics, with the age of the oldest message. `name` and `kind` are empty."""
        if self._totals is None:
            self._totals = sum_counts(self._queues.values())
        return self._totals

    @property
    def at(self) -> float:
        """The time of the last refresh by the broker's clock, in seconds since 1970."""
        return self._at_ms / 1000

    def _done_counts(self) -> dict[str, int]:
        """Return how many messages of each queue are done. Programs may unpack `QueueCounts`, so it cannot grow."""
        return {name: self._rows[name].done for name in self._queues if name in self._rows}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {len(self._queues)} queues and topics>"

    def _refresh(self) -> Steps[None]:
        """Fetch all pages of the changes since the last refresh, and then update the statistics."""
        args: dict[str, Any] = {"after": self._after}
        changed: list[Any] = []
        at_ms = 0
        is_whole = False
        has_more = True
        while has_more:
            body = (yield Request("overview", args)).body
            if body["reset"]:  # The broker starts again, and sends all rows instead of the changes.
                changed = []
                is_whole = True
            changed += body["items"]
            at_ms = at_ms or body["now_ms"]  # The time of the first reply counts.
            has_more = body["more"]
            args = {"after": body["next"], "until": body["until"]}

        self._after = args["after"]
        self._apply_rows(changed, is_whole, at_ms)

    def _apply_rows(self, changed: list[Any], is_whole: bool, at_ms: int) -> None:
        """Update the statistics from the broker's rows: a complete set if `is_whole`, otherwise only the changes."""
        # Build new dictionaries, because other threads may be reading `queues`, and the rates need the previous rows.
        previous_rows = self._rows
        self._rows = {} if is_whole else {**self._rows}
        rows = self._rows
        queues = {} if is_whole else {**self._queues}

        # Each row starts with the queue's name. A row that has only the name means that the queue was deleted.
        for row in changed:
            if len(row) > 1:
                rows[row[0]] = _Row._make(row)
            else:
                rows.pop(row[0], None)
                queues.pop(row[0], None)

        origins = self._find_origins([row[0] for row in changed])
        self._age_unchanged(queues, origins, at_ms)
        elapsed_s = (at_ms - self._at_ms) / 1000 if previous_rows else 0.0
        for name in origins:
            self._recount(name, previous_rows, at_ms, elapsed_s, queues)

        self._queues = queues
        self._at_ms = at_ms
        self._totals = None

    def _find_origins(self, changed_names: list[str]) -> set[str]:
        """Return the queues to recount. A dead-letter queue counts towards its *origin*, whose letters it has."""
        origins: set[str] = set()
        for name in changed_names:
            if name in self._rows:
                origins.add(self._origin_of(name))
            else:  # The queue was deleted. Recount the queue whose dead letters it held, and its own dead-letter queue.
                related_names = _parent(name), name + DEAD_SUFFIX
                origins.update([self._origin_of(related) for related in related_names if related in self._rows])
        return origins

    def _age_unchanged(self, queues: dict[str, QueueCounts], changed_names: set[str], at_ms: int) -> None:
        """Update the unchanged `queues` that depend on time: their rates drop to 0, and their oldest message ages."""
        time_dependent = self._time_dependent
        self._time_dependent = set()
        for name in time_dependent - changed_names:
            if (counts := queues.get(name)) is not None:
                age_s = _age_s(self._rows[name], at_ms)
                # The last three fields are the two rates and the age.
                queues[name] = QueueCounts._make((*counts[:-3], 0.0, 0.0, age_s))
                if age_s is not None:
                    self._time_dependent.add(name)

    def _origin_of(self, name: str) -> str:
        """Return the existing queue at the start of a chain such as `work`, `work.dead`, `work.dead.dead`."""
        while name.endswith(DEAD_SUFFIX) and (parent := _parent(name)) in self._rows:
            name = parent
        return name

    def _recount(
        self, name: str, previous_rows: Mapping[str, _Row], at_ms: int, elapsed_s: float, queues: dict[str, QueueCounts]
    ) -> None:
        """Recompute the statistics of the queue or topic `name` in `queues`, including its dead letters.

        The rates come from the difference to `previous_rows`, which are `elapsed_s` seconds old. `row.next` is the next
        offset, and so the number of messages ever published.
        """
        # Follow the chain `name`, `name.dead`, `name.dead.dead`, and so on. The first row, and any later row that is a
        # topic, gets statistics of its own.
        counts: QueueCounts | None = None
        while (row := self._rows.get(name)) is not None:
            unfinished = row.ready, row.delayed, row.waiting, row.leased
            if counts is not None and row.kind == QUEUE:  # A dead-letter queue is added to the previous queue's counts.
                queues.pop(name, None)
                counts = counts._replace(dead=counts.dead + sum(unfinished), bytes=counts.bytes + row.bytes)
            else:
                settled = row.done + row.dead
                published_rate = 0.0
                settled_rate = 0.0
                previous = previous_rows.get(name, row)
                if previous is not row and elapsed_s > 0:  # A new or unchanged row keeps the rates of 0.
                    # The counters fall if the queue was deleted and created again.
                    published_rate = max(0, row.next - previous.next) / elapsed_s
                    settled_rate = max(0, settled - previous.done - previous.dead) / elapsed_s
                age_s = _age_s(row, at_ms)
                # The 0 is the number of dead letters, which the next iteration adds.
                counts = QueueCounts(
                    name, row.kind, row.paused, *unfinished, 0, row.bytes, row.next, settled, published_rate,
                    settled_rate, age_s,
                )  # fmt: skip
                if age_s is not None or published_rate or settled_rate:
                    self._time_dependent.add(name)
            queues[counts.name] = counts
            name += DEAD_SUFFIX


def _parent(name: str) -> str:
    """Return `NAME` for the dead-letter queue `NAME.dead`, and "" for any other name."""
    return name.removesuffix(DEAD_SUFFIX) if name.endswith(DEAD_SUFFIX) else ""


def _age_s(row: _Row, at_ms: int) -> float | None:
    return None if row.oldest_at_ms is None else max(0, at_ms - row.oldest_at_ms) / 1000


def sum_counts(rows: Iterable[QueueCounts]) -> QueueCounts:
    """Return the sums of these statistics, with the age of the oldest message and an empty name and kind."""
    columns = [*zip(*rows, strict=True)] or [()] * len(QueueCounts._fields)
    oldest_s = max((age_s for age_s in columns[-1] if age_s is not None), default=None)
    return QueueCounts._make(("", "", False, *map(sum, columns[3:-1]), oldest_s))


def make_name_filter(pattern: str) -> Callable[[str], bool]:
    """Return a case-insensitive name filter. `pattern` is a substring, or a whole name with the wildcards * and ?."""
    if "*" in pattern or "?" in pattern:
        match = re.compile(translate(pattern), re.IGNORECASE).match
        return lambda name: match(name) is not None
    substring = pattern.lower()
    return lambda name: substring in name.lower()


def open_overview[V: "BaseOverview"](connection: BaseConnection, overview_class: type[V]) -> Steps[V]:
    overview = overview_class(connection)
    yield from overview._refresh()
    return overview


class Overview(SyncMethods, BaseOverview):
    """The statistics of all queues and topics as of the last `refresh`. `Client.overview` returns one.

    Call `refresh` from one thread only. Any thread may read the statistics.
    """

    def refresh(self) -> None:
        """Fetch the changes since the last refresh. If the request fails, the statistics stay unchanged."""
        return self._run(self._refresh())


class AsyncOverview(AsyncMethods, BaseOverview):
    """The asyncio version of `Overview`. Await `refresh`, from one asyncio task at a time."""

    refresh = make_async(Overview.refresh)
