"""Lets a program with `retry_for=None` exit although its broker is away."""

import sys
from collections.abc import Callable
from functools import partial

from ...common.errors import Timeout
from ..connection.base_connection import FOREVER_MS, BaseConnection
from ..connection.steps import Steps, Wait
from .tracked_sends import find_tracker


def unless_abandoned(connection: BaseConnection, closing: Steps[None]) -> Steps[None]:
    """Run the steps that close a producer or consumer, but give up if the program is stopping during an outage.

    This matters only with `retry_for=None`. After Ctrl-C, a cancellation, `sys.exit` or `Consumer.stop`, the steps wait
    through an outage only as long as a client with the default `retry_for` does, and then raise Timeout.
    """
    if connection.retry_for_ms != FOREVER_MS:
        return (yield from closing)
    # KeyboardInterrupt, SystemExit and CancelledError are not instances of `Exception`.
    is_interrupted = not isinstance(sys.exception(), Exception | None)

    def is_over(ready: Callable[[], object]) -> object:
        """Return whether a wait should end, because its own condition `ready()` holds or it is time to give up."""
        is_leaving = is_interrupted or ((tracker := find_tracker(connection)) is not None and tracker.is_stopped)
        return ready() or (is_leaving and connection.has_long_outage)

    # Pass each step on, but let each `Wait` also end when it is time to give up.
    try:
        step = next(closing)
        while True:
            if not isinstance(step, Wait):
                step = closing.send((yield step))
                continue
            is_ready = yield Wait(partial(is_over, step.ready), step.timeout_s)
            if is_ready and not step.ready():  # The wait has ended only because it is time to give up.
                raise Timeout(
                    f"the program is stopping, and there is {connection.session.missing}",
                    "its last messages may not be stored, and its unacknowledged messages will be delivered again",
                )
            step = closing.send(is_ready)
    except StopIteration:
        return None
