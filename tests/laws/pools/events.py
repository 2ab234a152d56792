"""The simulated clock, and the events that advance it."""

import heapq
from collections.abc import Callable, Generator
from itertools import count

from penstock.compute.dispatch.clock import Clock

Steps = Generator[float, None, object]  # A generator that yields the seconds for which it sleeps.
HOP_S = 0.0003  # The time that a frame takes between two processes.


class Events:
    def __init__(self) -> None:
        self.now = 1000.0
        self.clock = Clock(lambda: self.now, lambda: int(1e9 * self.now))
        self._due = []
        self._numbers = count()

    def after(self, seconds: float, function: Callable[..., object], *arguments: object) -> None:
        heapq.heappush(self._due, (self.now + seconds, next(self._numbers), function, arguments))

    def spawn(self, steps: Steps, is_alive: Callable[[], bool]) -> None:
        """Run a generator until it returns, or until its process has died."""

        def advance() -> None:
            if is_alive() and (seconds := next(steps, None)) is not None:
                self.after(seconds, advance)

        self.after(0, advance)

    def run_for(self, seconds: float) -> None:
        until = self.now + seconds
        while self._due and self._due[0][0] <= until:
            self.now, _, function, arguments = heapq.heappop(self._due)
            function(*arguments)
        self.now = until
