"""Gives jobs only to the pools whose release this broker serves.

A pool names its release in each report, except for pools before 0.10.0. It may pull before it has reported, for example
in a new session. Its client's name then shows that it is a pool, and the pull waits for the report. Each primary finds
this out for itself, so nothing is replicated.
"""

from collections.abc import Mapping
from typing import Any

from ...common.errors import LimitReached
from ...protocol.bundles import is_pool_name
from ...protocol.version import VERSION
from ..state.sessions import Session


class PoolReleases:
    """What the primary knows about the releases of pools. `awaited` has the sessions that must get no jobs yet."""

    def __init__(self) -> None:
        self.awaited: set[int] = set()
        self._is_served: dict[int, bool] = {}  # The sessions that have reported.

    def record_report(self, session: int, report: Mapping[str, Any]) -> bool:
        """Note whether a pool's report names a release, and return that."""
        self._is_served[session] = is_served = "release" in report
        if is_served:
            self.awaited.discard(session)
        return is_served

    def check_pull(self, session: Session) -> None:
        """Raise LimitReached if this is a pool that is too old, and remember a pool that has yet to report."""
        is_served = self._is_served.get(session.id)
        if is_served is None and is_pool_name(session.client):
            self.awaited.add(session.id)
        elif is_served is False:
            # A final error ends the pool, so let it finish the jobs that it had before the broker was upgraded.
            raise make_old_pool_error(is_retryable=session.leased > 0)

    def forget(self, session: int) -> None:
        self.awaited.discard(session)
        self._is_served.pop(session, None)

    def clear(self) -> None:
        self.awaited.clear()
        self._is_served.clear()


def make_old_pool_error(is_retryable: bool) -> LimitReached:
    return LimitReached(
        f"this pool runs Penstock 0.9.0 or earlier, and a broker of {VERSION} gives it no jobs",
        "upgrade this pool: install Penstock 0.10.0 or later on its host, and start it again",
        is_retryable,
    )
