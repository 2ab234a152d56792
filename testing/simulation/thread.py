"""A thread of a simulated process, with what it waits for and whether it has more work."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from .turn_thread import TurnThread

NOT_READY = bool  # A wake-up condition that is never true, because `bool()` returns False.
POLLS = 3  # A thread that repeats a request this many times while nothing changes counts as polling, not as working.
ROUNDS = 30  # A thread that has slept this many times counts as an endless periodic loop.
# One sleep counts as this fraction of a repeated request when deciding whether a thread is only polling. It is small
# because sleeps also represent work.
SLEEP_WEIGHT = 0.01


class Thread(TurnThread):
    """A simulated thread.

    `calls` counts the points that it has passed at which a fault can be injected, and `functions` counts entries to and
    exits from user functions. While `spare_depth` is positive, it is not killed in user functions. `is_abandoned` is
    true once its process has ended.
    """

    def __init__(self, name: str, function: Callable[[], None], wake_ms: int, is_daemon: bool = False) -> None:
        super().__init__(name, function)
        self.name = name
        self.calls = self.functions = self.spare_depth = 0
        self.is_daemon = is_daemon
        self.is_abandoned = False
        # The time at which the thread resumes at the latest, or None if it waits without a timeout.
        self.wake_ms: int | None = wake_ms
        # A condition that resumes the thread before `wake_ms` once it is true.
        self.ready: Callable[[], object] = NOT_READY
        # Whether the thread is waiting for a condition, and whether the simulation has paused it with a delay or fault.
        self.in_wait = self.is_delayed = False
        self.sleeps = 0  # The number of times that the thread has slept so far.
        # How often the thread has repeated each request or sleep since the broker's state last changed.
        self._counts: dict[str, float] = defaultdict(float)
        self._counted_ms = 0  # The time at which `_counts` was last reset.

    def is_runnable(self, now_ms: int) -> bool:
        return (self.wake_ms is not None and self.wake_ms <= now_ms) or bool(self.ready())

    def is_busy(self, since_ms: int, awaits_messages: bool) -> bool:
        """Return whether the thread still has work to do. `since_ms` is when the broker's state last changed."""
        if self.wake_ms is None or (self.in_wait and awaits_messages):
            return False
        return self.is_delayed or self._counted_ms < since_ms or max(self._counts.values(), default=0) < POLLS

    @contextmanager
    def prevent_kills(self) -> Iterator[None]:
        """Within the block, neither count calls of user functions nor kill the thread in them."""
        self.spare_depth += 1
        try:
            yield
        finally:
            self.spare_depth -= 1

    @property
    def is_between_rounds(self) -> bool:
        """Whether the thread is sleeping between the rounds of a periodic loop."""
        return self.sleeps >= ROUNDS and self.wake_ms is not None and not self.is_delayed

    def count(self, action: str, now_ms: int, since_ms: int) -> None:
        """Count a request or a sleep, to detect a thread that only repeats the same action while nothing changes."""
        if self._counted_ms < since_ms:
            self._counts.clear()
            self._counted_ms = now_ms
        self._counts[action] += SLEEP_WEIGHT if action.startswith("sleep") else 1

    def run_until_paused(self) -> None:
        """Run the thread until it waits or exits."""
        self.wake_ms = None
        self.ready = NOT_READY
        self.in_wait = False
        self.resume()

    def pause_until(self, at_ms: int | None, is_delayed: bool = False) -> None:
        """Yield to the scheduler until `at_ms`, or until `ready()`. Only the thread itself may call this."""
        self.wake_ms = at_ms
        self.is_delayed = is_delayed
        self.pause()
