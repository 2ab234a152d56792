"""Leaves an event that does not fit one version of a handler to the running handlers of other versions.

A handler's process is a consumer whose pulls carry an *outline*, which identifies the type of its events. If an event
does not fit, the process asks the primary what to do with it. As for jobs (`other_versions.py`), only the primary knows
the versions and their refusals, and it stores nothing. See docs/internals/decisions/0072-deploys.md.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from ...common.errors import LeaseLost
from ...protocol.limits import REFUSED_DELAY_MIN_MS
from ..queues.consumer_group import Group
from ..queues.queue import Queue
from .other_versions import FIRST_REPORT_MS, OtherVersions
from .refusals import QueueRefusals, Refusals
from .turn_context import TurnContext

SOURCES_MAX: Final = 100_000  # Beyond this many queues and groups with handlers, the primary forgets all of them.

type SourceKey = tuple[int, str]  # The id of a queue or topic, and the name of a group.


class EventVersions:
    """Decides what becomes of refused events, and which of them a handler does not get."""

    def __init__(self, context: TurnContext, other_versions: OtherVersions) -> None:
        self._context = context
        self._other_versions = other_versions
        self._outlines: dict[SourceKey, dict[bytes, str]] = {}  # For each source, its readers' outlines by connection.
        self._refusals: dict[str, Refusals] = {}  # The keys are the names of groups.
        self._serving_since_ms: int | None = None

    def clear(self) -> None:
        """Forget everything, because this node is no longer the primary."""
        self._outlines.clear()
        self._refusals.clear()
        self._serving_since_ms = None

    def record_pull(self, route: bytes, source: SourceKey, outline: str) -> None:
        if self._serving_since_ms is None:
            self._serving_since_ms = self._context.now_ms
        if source not in self._outlines and len(self._outlines) >= SOURCES_MAX:
            self._outlines.clear()
        self._outlines.setdefault(source, {})[route] = outline

    def forget_connections(self, routes: Collection[bytes]) -> None:
        for source, outlines in [*self._outlines.items()]:
            for route in outlines.keys() & routes:
                del outlines[route]
            if not outlines:
                del self._outlines[source]

    def refuse(self, session: int, lease_id: int, offset: int, outline: str) -> int | None:
        """Record that a leased event does not fit the version `outline`. Raises LeaseLost.

        Return the delay in milliseconds with which the handler should release the event for another version, or None if
        the event should fail.
        """
        state = self._context.state
        lease = state.leases.get(lease_id)
        if lease is None or lease.session != session or lease.split(((offset, 1),)) is None:
            raise LeaseLost(f"the lease {lease_id} does not hold the message {offset}")
        queue = state.queues.of(lease)
        readers = self._outlines.get((queue.id, lease.group.name), {})

        earlier = self._find_refusals(queue, lease.group) or QueueRefusals()
        awaited = {other for other in readers.values() if other != outline and not earlier.has_refused(other, offset)}
        if awaited or earlier.refused:
            self._refusals.setdefault(lease.group.name, Refusals()).add(queue, offset, offset + 1, outline, awaited)

        if awaited:
            return 0
        if self._may_miss_readers(queue, len(readers)):
            return REFUSED_DELAY_MIN_MS
        delay_ms = earlier.wait_for_missing(offset, self._context.now_ms)
        return delay_ms or self._other_versions.wait_for_earlier(None, queue, offset)

    def _may_miss_readers(self, queue: Queue, reader_count: int) -> bool:
        """Return whether this primary is so new that a handler of a running pool may not have pulled yet."""
        if self._serving_since_ms is not None and self._context.now_ms >= self._serving_since_ms + FIRST_REPORT_MS:
            return False
        pools = self._context.state.pools
        periods = filter(None, map(pools.current, pools.open))
        return sum(queue.name in period.queues for period in periods) > reader_count

    def _find_refusals(self, queue: Queue, group: Group) -> QueueRefusals | None:
        if (group_refusals := self._refusals.get(group.name)) is None:
            return None
        refusals = group_refusals.find_unfinished(queue, group.name)
        if not group_refusals.queues:
            del self._refusals[group.name]
        return refusals

    def find_withheld(self, queue: Queue, group: Group, outline: str) -> WithheldEvents | None:
        """Return the events that a pull with this outline must not get, or None if there are none."""
        if (refusals := self._find_refusals(queue, group)) is None:
            return None
        running = {*self._outlines.get((queue.id, group.name), {}).values()}
        for running_outline in running:
            refusals.missed_ms.pop(running_outline, None)
        return WithheldEvents(refusals, outline, running) if outline in refusals.refused and len(running) > 1 else None


class WithheldEvents(NamedTuple):
    """The events that the version `outline` has refused, and that one of the `running` versions has yet to try."""

    refusals: QueueRefusals
    outline: str
    running: Collection[str]

    def judge(self, first: int, end: int) -> tuple[bool, int]:
        """Return whether the event `first` is withheld, and an offset, at most `end`, up to which that stays true."""
        refusals = self.refusals
        is_awaiting_other = not refusals.find_awaited(first).isdisjoint(self.running)
        return is_awaiting_other and refusals.has_refused(self.outline, first), refusals.find_end_of_equal(first, end)
