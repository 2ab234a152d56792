"""Finds the large values that nothing holds or claims any more. Only the primary does this.

A log entry *holds* the values that it names. Until then, the session or job that writes a value *claims* it.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from ...peers import commands as cmd
from ..state.state import State
from ..state.values import LINGER_MS, Value

SCAN_MS: Final = 1_000  # The interval at which the claims of values without a holder are checked.
CHECKED_MAX: Final = 100  # The most values that one loop iteration checks.
FREED_MAX: Final = 8  # The most commands that one loop iteration proposes.


class ValueScan:
    """Checks the values that have just changed, and once a second all values without a holder."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._scan_ms = 0

    def due_commands(self, now_ms: int) -> Iterator[cmd.FreeValue]:
        """Yield the commands that delete the next few values that have neither a holder nor a claim."""
        values = self._state.values
        freed = 0
        if not values.to_check and now_ms >= self._scan_ms:
            self._scan_ms = now_ms + SCAN_MS + len(values.unheld)  # Many values are checked less often.
            values.to_check = dict(values.unheld)

        for id in [*islice(values.to_check, CHECKED_MAX)]:
            values.to_check.pop(id, None)
            if (value := values.get(id)) is not None and not self._is_claimed(value, now_ms):
                yield cmd.FreeValue(id)
                if (freed := freed + 1) == FREED_MAX:
                    return

    def _is_claimed(self, value: Value, now_ms: int) -> bool:
        """Return whether a session or a job still claims a value."""
        state = self._state
        expired_ms_by_session = self._state.values.expired
        for session in value.sessions:
            # A session that has timed out keeps its claim on a complete value for LINGER_MS. The default makes this
            # false for a session that has not timed out.
            is_lingering = (
                value.stored == value.size and now_ms < expired_ms_by_session.get(session, -LINGER_MS) + LINGER_MS
            )
            if session in state.sessions or is_lingering:
                return True

        if value.job is None:
            return False
        queue_id, offset, lease = value.job
        queue = state.queues.with_id(queue_id)
        # A queue has a single group, whose name is "". The claim of a finished job has ended.
        if queue is None or queue.deleted or queue.groups[""].has_ended(offset):
            return False
        # A pool can reclaim a lease that has ended, until another consumer gets the job.
        return lease in state.leases or queue.groups[""].waits(offset)
