"""What a task learns about the end of its pool, and about its own end."""

import math
from collections.abc import Callable
from typing import Final, NamedTuple

CLEANUP_S: Final = 2.0  # How long an interrupted task gets for its `finally` blocks before its process is killed.
OVERRUN_S: Final = 60.0  # A batch job outlives its time limit until the batch system next checks the limits.


class Killed(BaseException):
    """Raised in a task shortly before the pool kills its process. Catching it does not prevent the kill."""


class Ending(NamedTuple):
    """The end of a pool: running jobs are asked to save their state at `save_s`, and are killed at `kill_s`.

    If `void_s` is finite, the end is only an estimate. The pool then tells its tasks, but does not stop. If it is still
    alive at `void_s`, the estimate was wrong and no longer applies.

    All three are readings of the monotonic clock, which all processes of a machine share.
    """

    save_s: float = math.inf
    kill_s: float = math.inf
    void_s: float = math.inf

    @property
    def binding(self) -> Ending:
        """Return the deadlines that the pool itself has to keep."""
        return self if self.void_s == math.inf else NEVER

    def is_near(self, now_s: float) -> bool:
        return self.save_s <= now_s < self.void_s


NEVER = Ending()


class PoolStop:
    """The stop of this process's pool. `deadline_s` returns the end of the grace period, or infinity until the stop."""

    def __init__(self) -> None:
        self.deadline_s: Callable[[], float] = lambda: math.inf
        self.warning: Callable[[], tuple[int, float]] = lambda: (0, 0.0)  # See `CancelFlags.warning`.


pool_stop: Final = PoolStop()
