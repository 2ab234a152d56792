"""Runs requests in the background without a waiting caller, for example to renew a lease."""

import math
from collections.abc import Callable

from ..session.request import Request
from .base_connection import BaseConnection
from .steps import Step, Steps, Wait

NEVER_MS = 2**62


class Background:
    """Runs a generator of requests ("steps") in whichever thread receives the replies, with the connection's lock held.

    The generator may yield only requests and pauses, and must catch all errors. A pause is a `Wait`, which always lasts
    its full timeout here.
    """

    def __init__(self, connection: BaseConnection, steps: Steps[None]) -> None:
        self.due_ms = NEVER_MS
        self._connection = connection
        self._steps = steps
        with connection.lock:
            connection.timers.append(self)
            self._advance(lambda: next(steps))

    def tick(self, now_ms: int) -> None:
        """Resume the generator when its pause is over."""
        self.due_ms = NEVER_MS
        self._advance(lambda: self._steps.send(False))

    def cancel(self) -> None:
        """Close the generator, so that it sends no further requests."""
        with self._connection.lock:
            self._steps.close()
            self._end()

    def _advance(self, resume: Callable[[], Step]) -> None:
        """Run the generator up to its next step by calling `resume`, and start that step.

        A request is sent, and `_on_answer` continues after its reply. For a pause, `tick` continues when it is over.
        """
        connection = self._connection
        try:
            step = resume()
        except StopIteration:
            self._end()
            return

        if isinstance(step, Request):
            step.then = self._on_answer
            connection.limit(step)  # Give the request a deadline.
            connection.ask(step)
        elif isinstance(step, Wait) and step.timeout_s is not None:
            self.due_ms = connection.now_ms() + max(1, math.ceil(step.timeout_s * 1000))
            connection.hurry(self.due_ms)  # Make sure that the timers run by then.
        else:
            raise TypeError(f"{step} cannot be carried out in the background")

    def _on_answer(self, request: Request) -> None:
        if self not in self._connection.timers:  # `cancel` was called while the request was in flight
            return
        error = request.error
        self._advance(lambda: self._steps.send(request) if error is None else self._steps.throw(error))

    def _end(self) -> None:
        if self in self._connection.timers:
            self._connection.timers.remove(self)
