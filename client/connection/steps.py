"""Steps: the logic of a client method, written once for both threads and event loops.

`Steps` is a generator that yields one step at a time, and is resumed when the step is done. Errors are raised inside
the generator. `Connection.run` runs steps in a thread, and `AsyncConnection.run` in an event loop. A step is one of:

- a `Request`, which resumes with the answered request;
- a `OneWayRequest`, whose reply is not awaited;
- an `AllOf`, which is several concurrent requests;
- a `Wait`, which resumes with True, or with False after a timeout.
"""

import math
from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple

from ...common.errors import InvalidArgument, PenstockError
from ...common.units import Duration, duration_ms
from ...protocol.kinds import Text
from ...protocol.limits import ONCE_MAX
from ..session.request import OneWayRequest, Request
from .clock import monotonic

# The type of an idempotency key to which a request number is appended. It is 10 characters shorter than the usual
# limit.
PARTS_ONCE = Text(ONCE_MAX - 10, 1)
LATE_MS = 1_000  # a request still waits this long after its deadline for the reply to arrive


class Wait:
    """A step (an item that a client method yields) that waits until `ready()` is true.

    `ready` is checked again only after a reply, a timer, or a call of `BaseConnection.notify`.
    """

    __slots__ = ("ready", "timeout_s")

    def __init__(self, ready: Callable[[], object], timeout_s: float | None = None) -> None:
        self.ready = ready
        self.timeout_s = timeout_s


class AllOf(NamedTuple):
    """A step that sends all requests at once and waits for all replies. The first error is raised."""

    requests: Sequence[Request]


type Step = Request | AllOf | Wait
type Steps[T] = Generator[Step, Any, T]


class Deadline:
    """The time by which an operation must finish. `timeout` counts from now, and None means no deadline."""

    def __init__(self, timeout: Duration | None, what: str = "timeout") -> None:
        self.timeout_s = None if timeout is None else duration_ms(timeout, what) / 1000
        self._end_s = None if self.timeout_s is None else monotonic() + self.timeout_s

    def bound(self, request: Request) -> None:
        """Make the request fail with Timeout if it is still unanswered shortly after the deadline.

        A timeout limits the wait for a job, and not the download of its large result.
        """
        if self._end_s is not None and request.op != "value_read":
            # This time is on the clock of `BaseConnection.now_ms`.
            request.deadline_ms = request.last_ms = math.ceil(self._end_s * 1000) + LATE_MS

    def end_now(self) -> None:
        self._end_s = monotonic()

    @property
    def over(self) -> bool:
        return self._end_s is not None and monotonic() >= self._end_s

    @property
    def remaining_s(self) -> float | None:
        """The remaining seconds, or None if there is no deadline."""
        return None if self._end_s is None else max(0.0, self._end_s - monotonic())

    def wait_ms(self, longest_ms: int) -> int:
        """Return how long a request may wait at the broker: until the deadline, but at most `longest_ms`."""
        remaining_s = self.remaining_s
        return longest_ms if remaining_s is None else min(longest_ms, math.ceil(remaining_s * 1000))


class ProgressTimeout(Deadline):
    """A limit for the time that each request may go without progress, however long the whole operation takes."""

    def __init__(self, timeout_s: float) -> None:
        super().__init__(None)
        self._timeout_ms = math.ceil(timeout_s * 1000)

    def bound(self, request: Request) -> None:
        request.patience_ms = self._timeout_ms


def raise_in[T](steps: Steps[T], error: BaseException) -> Step:
    """Raise `error` inside the generator `steps`, and return the generator's next step.

    If the generator handles a request's error, the error loses its traceback. The request refers to the error, and the
    traceback's frames refer to the request. This cycle would keep the variables of all callers alive until the next
    garbage collection, including arguments that may be large.
    """
    is_handled = True
    try:
        return steps.throw(error)
    except BaseException as outcome:
        # StopIteration means that the generator has caught the error, and has then returned.
        is_handled = isinstance(outcome, StopIteration)
        raise
    finally:
        if is_handled and isinstance(error, PenstockError):
            error.__traceback__ = None


def once_each[T](once: str | None, steps: Steps[T]) -> Steps[T]:
    """Run the generator `steps`, and give each of its write requests an idempotency key derived from `once`.

    Running the generator again with the same `once` then changes nothing. Raises InvalidArgument if the key was used
    for a different request.
    """
    if once is None:
        return (yield from steps)
    once = PARTS_ONCE.pack(once, "once")

    # Pass each step on to the caller, and its result or error back into `steps`.
    number = 0
    try:
        step = next(steps)
        while True:
            # Each request that changes something (`counted`) gets its own key: "KEY", "KEY/1", "KEY/2" and so on.
            if isinstance(step, Request) and step.counted:
                step.args = {**step.args, "once": f"{once}/{number}" if number else once}
                number += 1
            try:
                step_result = yield step
            except BaseException as error:
                step = steps.throw(error)
            else:
                # The broker sets "differs" if it knows the key from a different request.
                if isinstance(step, Request) and step.body.get("differs"):
                    raise InvalidArgument(
                        f"the id {once!r} was used for another request", "use a different id for each request"
                    )
                step = steps.send(step_result)
    except StopIteration as stop:
        result: T = stop.value
        return result


def within[T](deadline: Deadline, steps: Steps[T]) -> Steps[T]:
    """Run the generator `steps`, and make each request that it yields fail with Timeout at the deadline."""
    try:
        step = next(steps)
        while True:
            match step:
                case OneWayRequest():  # clean-up requests must go out even after the deadline
                    pass
                case Request():
                    deadline.bound(step)
                case AllOf():
                    for request in step.requests:
                        deadline.bound(request)

            # Pass the step on to the caller, and its result or error back into `steps`.
            try:
                step_result = yield step
            except BaseException as error:
                step = steps.throw(error)
            else:
                step = steps.send(step_result)
    except StopIteration as stop:
        result: T = stop.value
        return result
