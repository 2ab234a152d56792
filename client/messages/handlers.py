"""The rules of `Consumer.run`: how a message is settled after its handler, and when the loop pauses."""

import inspect
import logging
from collections.abc import Callable, Container
from concurrent.futures import Future
from dataclasses import dataclass
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, Final

from ...common import errors
from ...common.errors import InvalidArgument, PenstockError, shown
from ...common.signatures import read_signature
from ..connection.steps import Steps, Wait
from .ack_sender import nack_args
from .blame import may_be_fault_of_message
from .message import BaseMessage

if TYPE_CHECKING:
    from .base_consumer import BaseConsumer

PAUSES_S: Final = 0.0, 0.25, 0.5, 1.0, 2.0, 3.0  # After one, two, ... different messages have failed in a row.
RETRY_SHARE: Final = 0.25  # A retry gets this share of the pause, so that a few bad messages do not stall a service.
FAILED_MAX: Final = 10_000
LABEL_ATTRIBUTE: Final = "_penstock_label"
# These errors blame no message, and the next message may fare better.
TRANSIENT_ERRORS: Final = (
    errors.QueueFull, errors.StorageFull, errors.LimitReached, errors.LeaseLost, errors.SessionExpired,
    errors.Interrupted,
)  # fmt: skip
UNFINISHED_TYPES: Final = CoroutineType, GeneratorType, AsyncGeneratorType, Future
ASYNCIO_HINT: Final = "for `async def`, use connect_async() and `await consumer.run(handler)`"

log = logging.getLogger("penstock")


@dataclass
class HandlerLabel:
    """What the log says about a function with `@penstock.handler`. `max_failures` is the option of its source."""

    title: str
    max_failures: int | None = None

    def attach[F](self, function: F) -> F:
        """Make `run` use this label for the failures of a function, and return the function."""
        vars(function)[LABEL_ATTRIBUTE] = self
        return function

    def describe_next(self, message: BaseMessage) -> str:
        """Return what happens to a message that is about to be nacked."""
        failures = message.failures + 1
        if self.max_failures is None:
            return "it will be retried"
        if failures < self.max_failures:
            return f"it will be retried, after failure {failures} of {self.max_failures}"
        return f"it becomes a dead letter, after failure {failures} of {self.max_failures}"


class Handling:
    """The state of one call of `run`. `pause_s` is the pause before the next message."""

    def __init__(self, consumer: BaseConsumer[Any, Any], handler: Callable[[Any], object], is_async: bool) -> None:
        if inspect.iscoroutinefunction(handler) and not is_async:
            raise InvalidArgument("the handler is a coroutine function", ASYNCIO_HINT)
        if not _takes_message(handler):
            raise InvalidArgument(f"handler is {shown(handler)}", "give a function such as `def handle(message):`")
        self.pause_s = 0.0
        self._consumer = consumer
        label = getattr(handler, LABEL_ATTRIBUTE, None)
        self._label = label if isinstance(label, HandlerLabel) else None
        self._title = "the handler" if self._label is None else self._label.title
        self._failed_ids: set[str] = set()  # The messages that have failed since the last success.
        self._was_postponed = False  # Whether the previous message has raised `RetryLater`.

    def on_return(self, message: BaseMessage, value: object) -> None:
        """Ack a message whose handler has returned `value`, and forget the earlier failures.

        If `value` is unfinished work, such as a coroutine or a future, release the message and raise InvalidArgument.
        """
        if value is not None and isinstance(value, UNFINISHED_TYPES):
            if inspect.iscoroutine(value):
                value.close()
            self._settle("release", message)
            raise InvalidArgument(
                f"the handler has returned {shown(value)} instead of finishing its work",
                f"to handle several messages at once, call run() in several threads or tasks; {ASYNCIO_HINT}",
            )

        self._failed_ids.clear()
        self.pause_s = 0.0
        self._was_postponed = False
        self._settle("ack", message)

    def on_error(self, message: BaseMessage, error: BaseException) -> bool:
        """Settle a message whose handler has raised `error`, set `pause_s`, and return whether the loop goes on.

        If the message may be at fault, it is nacked. Otherwise it is released without a failure, and the loop goes on
        only if the error is transient.
        """
        with self._consumer._lock:
            # Acks of earlier messages may be waiting for sends that the broker has refused. Decide about them now,
            # since `error` may be that refusal, which the program then has not dealt with.
            self._consumer._held_acks.settle_refused(error)

        delay_ms = _find_delay_ms(error)  # This is None unless the handler has raised `RetryLater`.
        was_postponed = self._was_postponed
        self._was_postponed = delay_ms is not None

        if isinstance(error, Exception) and may_be_fault_of_message(error, self._consumer._sources):
            # The pause grows with the number of different messages that have failed in a row. It is shorter if this
            # message has already failed.
            pause_factor = RETRY_SHARE if message.id in self._failed_ids else 1
            if len(self._failed_ids) < FAILED_MAX:
                self._failed_ids.add(message.id)
            self.pause_s = pause_factor * PAUSES_S[min(len(self._failed_ids), len(PAUSES_S)) - 1]

            pause_text = f"; several messages have failed in a row, so the consumer pauses for {self.pause_s:.2g} s"
            name = f"{message.id} (attempt {message.attempt})"
            consequences = self._describe_next(message) + (pause_text if self.pause_s else "")
            log.error("%s has failed on message %s%s", self._title, name, consequences, exc_info=error)
            self._settle("nack", message, error)
            return True

        # The message is not at fault, so give it back.
        self._settle("release", message, delay_s=delay_ms / 1000 if delay_ms else None)
        is_transient = _is_transient(error)
        # Double the pause, within the range of PAUSES_S. A single `RetryLater` causes no pause. Several in a row
        # suggest a rate limit, so the loop slows down instead of trying every message.
        if is_transient and (was_postponed or delay_ms is None):
            log.warning("%s of message %s was stopped, which counts as no failure: %s", self._title, message.id, error)
            self.pause_s = min(max(2 * self.pause_s, PAUSES_S[1]), PAUSES_S[-1])
        return is_transient

    def pause(self) -> Steps[None]:
        yield Wait(lambda: self._consumer._stopped or self._consumer.closed, self.pause_s)

    def _describe_next(self, message: BaseMessage) -> str:
        if self._label is None:
            return ""
        if message.lost:
            return "; its lease had already ended"
        if message._delivery.settled[message._index]:
            return "; it was already settled, and stays so"
        return f"; {self._label.describe_next(message)}"

    def _settle(
        self, op: str, message: BaseMessage, error: Exception | None = None, delay_s: float | None = None
    ) -> None:
        consumer = self._consumer
        with consumer._lock:
            is_open = not consumer.closed and consumer._connection.dead is None
            if is_open and consumer._unsettled.is_in_hand((message._delivery, message._index)):
                consumer._settle(op, [message], nack_args(delay_s, error))


def ends_loop(error: BaseException, sources: Container[str]) -> bool:
    """Return whether `run` raises an error of its handler, instead of going on with the next message."""
    is_failure = isinstance(error, Exception) and may_be_fault_of_message(error, sources)
    return not is_failure and not _is_transient(error)


def _find_delay_ms(error: BaseException) -> int | None:
    """Return the delay of a `RetryLater`, or the longest delay in a group of exceptions."""
    if isinstance(error, BaseExceptionGroup):
        return max(
            (delay_ms for delay_ms in map(_find_delay_ms, error.exceptions) if delay_ms is not None), default=None
        )
    return getattr(error, "_delay_ms", None) if isinstance(error, errors.Interrupted) else None


def _is_transient(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_transient, error.exceptions))
    return isinstance(error, TRANSIENT_ERRORS) or (isinstance(error, PenstockError) and error._blames_input is False)


def _takes_message(handler: Callable[[Any], object]) -> bool:
    try:
        read_signature(handler, follow_wrapped=False).bind(None)
    except TypeError:
        return False
    except ValueError:  # Some built-in functions have no signature.
        pass
    return True
