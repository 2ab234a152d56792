"""The exceptions that send a job back to its queue without counting a failure."""

from __future__ import annotations

from typing import Any

from ...common.errors import Interrupted, InvalidArgument, shown
from ...common.units import Duration, duration_text
from ...protocol.kinds import Milliseconds
from ...protocol.limits import DELAY_MAX_MS


class RetryLater(Interrupted):
    """Raise this in a task to run its job again after a delay, without counting a failure.

    Use it, for example, when an API reports that you have hit its rate limit. The job's `ttl` still applies, and a job
    that was put back 10,000 times becomes a dead letter. A handler of `Consumer.run` can raise it too.

    Args:
        delay: A number of seconds, a `timedelta`, or a string such as `"30s"`.
    """

    def __init__(self, delay: Duration) -> None:
        self._delay_ms: int = Milliseconds(0, DELAY_MAX_MS).pack(delay, "the delay of RetryLater")
        super().__init__(f"the task wants to run again in {duration_text(self._delay_ms)}")

    def __reduce__(self) -> tuple[Any, ...]:
        return RetryLater, (self._delay_ms / 1000,)


class OtherVersion(Exception):
    """Raised if a job's arguments were valid for the submitter's version of the task, but not for the version here."""

    def __init__(self, cause: InvalidArgument) -> None:
        super().__init__(str(cause))
        self.cause = cause


Exceptions = type[BaseException] | tuple[type[BaseException], ...] | None


def exceptions_of(retry_on: Exceptions) -> tuple[type[BaseException], ...] | None:
    """Return a task's option `retry_on` as a tuple, or None if it is not set. Raises InvalidArgument."""
    if retry_on is None:
        return None
    classes = (*retry_on,) if isinstance(retry_on, tuple | list | set) else (retry_on,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        hint = "give exception classes, as in retry_on=(ConnectionError, TimeoutError)"
        raise InvalidArgument(f"retry_on is {shown(retry_on)}", hint)
    return classes


def full_name(cls: type) -> str:
    return f"{cls.__module__}.{cls.__name__}"
