"""The exceptions that send a job back to its queue without counting a failure."""

from __future__ import annotations

from typing import Any

from ...common.errors import Interrupted, InvalidArgument
from ...common.units import Duration, duration_text
from ...protocol.kinds import Milliseconds
from ...protocol.limits import DELAY_MAX_MS


class RetryLater(Interrupted):
    """Raise this in a task to run its job again after a delay, without counting a failure.

    Use it, for example, when an API reports that you have hit its rate limit. The job's `ttl` still applies, and a job
    that was put back 10,000 times becomes a dead letter.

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
