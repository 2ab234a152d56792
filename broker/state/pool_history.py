"""The history of pools: when each one started, how many ranks it had, and whether it stopped or was lost.

Unlike the pools' reports (`broker/node/pool_reports.py`), the history is replicated and stored.
"""

from typing import Final, NamedTuple

from ..rows.cells import POOL, PersistentMap
from ..rows.row_store import RowStore

PERIODS_MAX: Final = 5_000  # Beyond this many periods, the oldest finished period is forgotten.
# The ways in which a period can end.
STOPPED = "stopped"
LOST = "lost"
RESIZED = "resized"


class Period(NamedTuple):
    """A time during which a pool ran with a constant number of ranks.

    `owner` is the pool's client name, which is also stored with its jobs. Times are on the wall clock.
    """

    session: int
    owner: str
    name: str
    host: str
    pid: int
    queues: tuple[str, ...]
    ranks: int
    began_ms: int
    ended_ms: int = 0
    how: str = ""  # How the period ended, or "" while it lasts.
    # The task that runs jobs without a task name, as (queue id, task). The task is None if it is unknown.
    defaults: tuple[tuple[int, str | None], ...] = ()


class Drain(NamedTuple):
    """A queue whose jobs a pool does not get. If `name` is empty, this applies to all pools of the host."""

    queue: str
    host: str
    name: str


class PoolHistory:
    """The periods of all pools, oldest first, keyed by the index of the log entry that began them.

    `open` maps the session of each running pool to the key of its current period.
    """

    def __init__(self, store: RowStore) -> None:
        # Before disk format 10, a row lacks the last field.
        self.periods = PersistentMap(
            store, POOL, 1, lambda row: Period(*row), lambda period: period if period[-1] else period[:-1]
        )
        self.open: dict[int, int] = {}
        self.drains: set[Drain] = set()

    def current(self, session: int) -> Period | None:
        """Return the current period of a session's pool, or None."""
        return self.periods.values[self.open[session],] if session in self.open else None

    def is_drained(self, period: Period, queue: str) -> bool:
        """Return whether a pool must get no jobs of this queue."""
        return self.has_drain(queue, period.host, period.name)

    def has_drain(self, queue: str, host: str, name: str) -> bool:
        """Return whether a drain applies to a pool with this host and name, even if its period has not started."""
        return not self.drains.isdisjoint([(queue, host, ""), (queue, host, name)])

    def begin(self, index: int, period: Period) -> None:
        self.periods.put((index,), period)
        if not period.how:  # An imported period has already ended.
            self.open[period.session] = index
        if len(self.periods.values) > PERIODS_MAX:
            oldest = next((key for key, other_period in self.periods.values.items() if other_period.how), None)
            if oldest is not None:
                self.periods.pop(oldest)

    def end(self, session: int, at_ms: int, how: str) -> Period | None:
        """End the current period of a session's pool and return it, or return None if there is none."""
        period = self.current(session)
        if period is not None:
            period = period._replace(ended_ms=max(at_ms, period.began_ms), how=how)
            self.periods.put((self.open.pop(session),), period)
        return period

    def restore(self) -> None:
        """Load the history from the last checkpoint."""
        self.periods.restore()
        self.open = {period.session: index for (index,), period in self.periods.values.items() if not period.how}
