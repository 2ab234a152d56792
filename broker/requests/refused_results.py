"""Remembers which results the primary has refused for lack of room, so that `job_explain` can say so.

This is not replicated. A new primary learns it when the pools offer their results again.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Final

from ...peers.commands import Ranges
from ..state.state import State

RANGES_KEPT: Final = 5_000
VALUE_WAITS: Final = "value"  # Takes the place of the error code if a running job waits to store a value.


class RefusedResults:
    """The latest refusals. A refusal applies for as long as the same lease holds its jobs."""

    def __init__(self) -> None:
        self._codes: OrderedDict[tuple[int, int, int], str] = OrderedDict()  # The keys are (lease, first, end).

    def record(self, state: State, session: int, lease_id: int, ranges: Ranges, code: str) -> None:
        """Record that the outcomes of the jobs in `ranges`, given as (first, count), were refused with error `code`.

        Nothing is recorded unless `session` holds the lease. Only the latest RANGES_KEPT ranges are kept.
        """
        if (lease := state.leases.get(lease_id)) is None or lease.session != session:
            return
        for first, count in ranges:
            key = lease_id, first, first + count
            self._codes[key] = code
            self._codes.move_to_end(key)
            if len(self._codes) > RANGES_KEPT:
                self._codes.popitem(last=False)

    def record_value(self, state: State, session: int, offset: int, lease_id: int, is_refused: bool) -> bool:
        """Record whether a job's large result or saved value was refused. Return whether the job now waits for room."""
        lease = state.leases.get(lease_id)
        ranges = ((offset, 1),)
        # A worker has another session than its pool, but the same user.
        if lease is None or state.user_in(lease.session) != state.user_in(session):
            return False
        if is_refused and lease.split(ranges) is not None:  # `split` returns None if the lease lacks the job.
            self.record(state, lease.session, lease_id, ranges, VALUE_WAITS)
            return True
        self._codes.pop((lease_id, offset, offset + 1), None)
        return False

    def of_queue(self, state: State, queue_id: int) -> Iterator[tuple[range, str]]:
        """Yield the offsets and the error code of each refusal that still applies, newest first."""
        state.work += len(self._codes)
        for key, code in [*reversed(self._codes.items())]:
            lease_id, first, end = key
            if (lease := state.leases.get(lease_id)) is None or lease.split(((first, end - first),)) is None:
                del self._codes[key]
            elif lease.queue_id == queue_id:
                yield range(first, end), code
