"""Turns whatever ends the call of a handler into a failure of its message, unless a stop has caused it."""

import traceback
from typing import Protocol

from ...client.messages.handlers import ends_loop
from ...client.messages.message import BaseMessage


class HandlerOptions(Protocol):
    """What a guard needs from a `Handler`."""

    source: str
    time_limit_s: float | None
    is_async: bool


class HandlerFailed(Exception):
    """The call of a handler has exceeded its time limit, or has raised an error that would end `Consumer.run`."""


class CallGuard:
    """Surrounds each call of one of a handler's loops. Subclasses enforce the time limit, and set `has_expired`.

    Sending the outputs is no part of a call, because a full queue or an outage is not the fault of the message.
    """

    def __init__(self, handler: HandlerOptions) -> None:
        self.handler = handler
        self.has_expired = False  # Whether the current call has been told that its time is over.
        self.is_interrupted = False  # Whether the pool is ending the process.

    def begin(self, message: BaseMessage) -> None:
        """Record that the function is about to be called with a message."""

    def end(self, error: BaseException | None) -> None:
        """Record that the call has ended. Raises HandlerFailed if it has failed, and `error` would not count."""
        if self.has_expired:
            self.has_expired = False
            raise self.make_timeout() from error
        if error is not None and not self.is_stop(error) and ends_loop(error, [self.handler.source]):
            raise HandlerFailed(traceback.format_exception_only(error)[0].strip()) from error

    def is_stop(self, error: BaseException) -> bool:
        """Return whether an error comes from outside the call."""
        return self.is_interrupted

    def make_timeout(self) -> HandlerFailed:
        return HandlerFailed(f"the call ran longer than its time limit of {self.handler.time_limit_s:g} s")
