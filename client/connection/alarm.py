"""A timer that runs a function once."""

from collections.abc import Callable

from ..session.session import NEVER_MS
from .base_connection import BaseConnection


class Alarm:
    """A timer that is known to its connection only while it is set, so that an idle owner can be freed.

    The connection's lock must be held.
    """

    def __init__(self, connection: BaseConnection, action: Callable[[], None]) -> None:
        self.due_ms = NEVER_MS
        self._connection = connection
        self._action = action

    @property
    def is_set(self) -> bool:
        return self.due_ms != NEVER_MS

    def set(self, delay_ms: int) -> None:
        """Run the action after `delay_ms`, unless it is already due sooner."""
        if not self.is_set:
            self._connection.timers.append(self)
        self.due_ms = min(self.due_ms, self._connection.now_ms() + delay_ms)
        self._connection.hurry(self.due_ms)

    def tick(self, now_ms: int) -> None:
        self._connection.timers.remove(self)
        self.due_ms = NEVER_MS
        self._action()
