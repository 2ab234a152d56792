"""Decides whether an error is the fault of a received message. A message that is never blamed can block its queue."""

import select
import sys
from collections.abc import Container
from typing import Final, TextIO

from ...common import errors
from ...protocol.refusal_texts import parse_fullness, parse_unreadable

MISSING_MS: Final = 25_000  # How long an output that nobody watches waits for a missing queue or right.
# The session has already waited for `retry_for`, or cannot go on at all.
OUTAGES: Final = errors.Timeout, errors.NoQuorum, errors.NotPrimary, errors.Closed, errors.Unauthenticated
# Like most retryable errors, these errors are about the broker or the session.
BROKER_ERRORS: Final = (
    errors.Unauthenticated, errors.LeaseLost, errors.SessionExpired, errors.InternalError, errors.Interrupted,
)  # fmt: skip


def never_fits(error: errors.PenstockError) -> bool:
    """Return whether it is useless to repeat the same messages in one request."""
    if isinstance(error, errors.QueueFull) and (fullness := parse_fullness(error.message)):
        return fullness.needed > fullness.limit
    return isinstance(error, errors.TooLarge | errors.InvalidArgument | errors.AlreadyExists)


def may_be_fault_of_message(error: BaseException, sources: Container[str], of_any: bool = False) -> bool:
    """Return whether an exception counts as a failure of the message that the application is handling.

    Errors about the broker, the consumer's own queues (`sources`) or a closed output pipe do not count, and neither do
    exceptions such as KeyboardInterrupt. With `of_any`, return whether the exception may be the fault of any received
    message, rather than of the current one.
    """
    match error:
        case BaseExceptionGroup():
            return any(may_be_fault_of_message(inner, sources, of_any) for inner in error.exceptions)
        # `_blames_input` is set if it is already known whether the current message is at fault. If that message is
        # not, another message still may be, so with `of_any`, the cases below decide.
        case errors.PenstockError() if error._blames_input is not None and (error._blames_input or not of_any):
            return error._blames_input
        case errors.NotFound() | errors.PermissionDenied():
            # The message is not at fault if the queue that the error names is one of the consumer's own queues.
            return parse_unreadable(error.message) not in sources
        case errors.PenstockError():
            return never_fits(error) or not (error.retryable or isinstance(error, BROKER_ERRORS))
        case BrokenPipeError():
            # The message is not at fault if the broken pipe is the program's own output, as with `program | head`.
            return not any(map(_has_lost_reader, (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)))
    return isinstance(error, Exception)


def _has_lost_reader(stream: TextIO | None) -> bool:
    """Return whether `stream` is a pipe whose reading end has been closed."""
    if stream is None:
        return False
    try:
        stream.flush()
        poll = select.poll()
        poll.register(stream, select.POLLOUT)
    except (AttributeError, OSError, TypeError, ValueError) as error:  # It may be no file, and Windows has no `poll`.
        return isinstance(error, BrokenPipeError)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))
