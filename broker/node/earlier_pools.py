"""Tells a new primary which versions of the pools' code ran side by side before it took over.

The primary that knew their outlines is gone, but the stored history of pools has the version of each pool's code.
"""

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from ...protocol.bundles import code_of_owner
from ..queues.queue import Queue
from ..state.pool_history import Period
from ..state.state import State


class Lifetime(NamedTuple):
    """When the first pool with some code started, and when the last one ended, in wall-clock time."""

    began_ms: float
    ended_ms: float  # It is infinite while a pool counts as running.


class EarlierPools:
    """The versions of the code that have served each queue before this object was created."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._lifetimes: dict[str, dict[str, Lifetime]] = {}  # By queue, and then by version.
        self._returned: set[tuple[str, str]] = set()  # The pairs of (queue, version) that have reported since.

        periods = state.pools.periods.values.values()
        state.work += len(periods) >> 2
        now_ms = state.clock.at(state.stamp_ms)
        for period in periods:
            if period.began_ms < now_ms:  # A pool that has only just reported is not an earlier pool.
                self._add(period)

    def _add(self, period: Period) -> None:
        code = _find_code(period)
        ended_ms = period.ended_ms if period.how else inf
        for queue in period.queues:
            lifetimes = self._lifetimes.setdefault(queue, {})
            lifetime = lifetimes.get(code, Lifetime(period.began_ms, ended_ms))
            lifetimes[code] = Lifetime(lifetime.began_ms, max(lifetime.ended_ms, ended_ms))

    def record_return(self, session: int, queues: Iterable[str]) -> None:
        """Record that a pool takes jobs and has reported its outlines, so that its version is no longer missing."""
        code = _find_code(self._state.pools.current(session))
        self._returned.update((queue, code) for queue in queues if code in self._lifetimes.get(queue, ()))

    def is_other_version_missing(self, session: int | None, queue: Queue, offset: int) -> bool:
        """Return whether an earlier primary may have left a job to a version that has not returned yet.

        That version must have run beside the version of the pool `session`, and after the job was submitted. Without a
        session, any version that has returned counts as the refusing one.
        """
        if session is not None:
            return self._is_missing_beside(_find_code(self._state.pools.current(session)), queue, offset)
        returned_codes = [code for code in self._lifetimes.get(queue.name, ()) if (queue.name, code) in self._returned]
        return any(self._is_missing_beside(code, queue, offset) for code in returned_codes)

    def _is_missing_beside(self, refusing_code: str, queue: Queue, offset: int) -> bool:
        lifetimes = self._lifetimes.get(queue.name, {})
        if refusing_code not in lifetimes:
            return False

        self._state.work += len(lifetimes) >> 2
        submitted_ms = self._state.clock.at(queue.extents.at(offset).stamp_ms)
        since_ms = max(submitted_ms, lifetimes[refusing_code].began_ms)
        return any(
            lifetime.ended_ms > since_ms and (queue.name, code) not in self._returned
            for code, lifetime in lifetimes.items()
            if code != refusing_code
        )


def _find_code(period: Period | None) -> str:
    """Return the version of a pool's code, or "" if it is unknown."""
    if period is None:
        return ""
    return code_of_owner(period.owner)[0] or ""
