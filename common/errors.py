"""The exceptions that Penstock raises, and their encoding in the protocol."""

import re
import reprlib
from collections.abc import Mapping, Sequence
from textwrap import indent
from typing import Any, Final

from .moved import keep_stored_names


class PenstockError(Exception):
    """The base class of all Penstock errors.

    Attributes:
        message: What went wrong.
        hint: What to do about it. It may be empty.
        retryable: Whether trying again later can help.
        stored: If a call with many messages or jobs was refused partway, how many had already been stored.
        stored_ids: The ids of those messages or jobs, such as `"work/0-4999"`.
    """

    retryable: bool = False
    stored: int = 0
    stored_ids: str = ""
    # Whether the error counts against a consumer's message in hand. With None, the kind of error decides.
    _blames_input: bool | None = None

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint

    @property
    def code(self) -> str:
        """The name of the error in the protocol, which is the name of its class."""
        return type(self).__name__

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message


class AlreadyExists(PenstockError):
    """A name or a deduplication id is already taken.

    Attributes:
        job: The id (`QUEUE/OFFSET`) of the job that has the deduplication id. It is `None` for a name, or if the job
            belongs to another user or tenant.
        is_of_other_tenant: Whether the job with that id belongs to another tenant. The refused job is then no
            duplicate, and its work has not been done.
    """

    is_of_other_tenant: bool = False

    def __init__(self, message: str, hint: str = "", job: str | None = None, is_of_other_tenant: bool = False) -> None:
        super().__init__(message, hint)
        self.job = job
        self.is_of_other_tenant = is_of_other_tenant


class NotFound(PenstockError):
    """A queue, topic, table, group, job, schedule or user does not exist, or a job's result is no longer kept."""


class Conflict(PenstockError):
    """A condition of a transaction failed, so nothing was changed.

    Attributes:
        table: The table of the row that failed the condition.
        key: The key of that row.
        version: The row's current version, or 0 if the row does not exist.
    """

    def __init__(self, message: str, hint: str = "", table: str = "", key: str = "", version: int = 0) -> None:
        super().__init__(message, hint)
        self.table = table
        self.key = key
        self.version = version


class InvalidArgument(PenstockError):
    """An argument is missing, has the wrong type, or is out of range.

    If a task raises this error, its job becomes dead at once, without retries.
    """


class QueueFull(PenstockError):
    """A queue has reached `max_messages` or `max_bytes`, or a table has reached `max_rows` or `max_bytes`."""

    retryable = True


class LimitReached(PenstockError):
    """A limit of the broker or of this machine has been reached.

    The message names the limit, and `retryable` says whether waiting can help.
    """

    def __init__(self, message: str, hint: str = "", retryable: bool = False) -> None:
        super().__init__(message, hint)
        self.retryable = retryable


class TooLarge(PenstockError):
    """A message, batch, result or bundle is larger than the broker accepts."""


class LeaseLost(PenstockError):
    """A lease has ended, so another consumer may have the message now.

    Attributes:
        ranges: If the lease still covers other messages, up to 100 ranges `(first, count)` of the request's messages
            that it does not cover.
    """

    def __init__(self, message: str, hint: str = "", ranges: Sequence[tuple[int, int]] = ()) -> None:
        super().__init__(message, hint)
        self.ranges = ranges


class NotPrimary(PenstockError):
    """A request reached a replica instead of the primary. The client normally follows this redirection by itself.

    Attributes:
        endpoint: The primary's endpoint, if it is known.
        key: The primary's public key, if the broker has users.
        machine: An identifier of the machine on which the answering node runs, if it reports one.
    """

    retryable = True

    def __init__(
        self, message: str, hint: str = "", endpoint: str | None = None, key: str = "", machine: str = ""
    ) -> None:
        super().__init__(message, hint)
        self.endpoint = endpoint
        self.key = key
        self.machine = machine


class NoQuorum(PenstockError):
    """A replicated broker cannot confirm any change, because fewer than a majority of its nodes are available."""

    retryable = True


class StorageFull(PenstockError):
    """The broker's disk or database is nearly full. Messages and results are refused, but acks and deletions work."""

    retryable = True


class SessionExpired(PenstockError):
    """The client's session has ended, because the broker did not hear from it for too long or an admin kicked it.

    Its leases are lost, and a request that was in flight may or may not have been carried out.
    """


class Unauthenticated(PenstockError):
    """The broker did not accept the client's credentials, or the client has none."""


class PermissionDenied(PenstockError):
    """The user or token lacks the right for this request."""


class Timeout(PenstockError):
    """An operation did not finish in time, or no node answered within the client's `retry_for`."""

    retryable = True


def make_overdue(message: str, hint: str) -> Timeout:
    """Return a Timeout that is about a job or a lock, and not about the broker."""
    error = Timeout(message, hint)
    error._blames_input = True
    return error


class ProtocolError(PenstockError):
    """The other side sent something that does not follow Penstock's protocol, or does not know the request."""


class InternalError(PenstockError):
    """The broker hit a bug, and the request changed nothing. The message has an id to look up in the broker's log."""


class JobFailed(PenstockError):
    """A job has failed, and will not be retried.

    Attributes:
        traceback: The traceback from the worker, or `""` if there is none.
        rank: The rank on which the job failed, or `None` if it is unknown.
    """

    def __init__(self, message: str, hint: str = "", traceback: str = "", rank: int | None = None) -> None:
        super().__init__(message, hint)
        self.traceback = traceback
        self.rank = rank
        if traceback:
            self.add_note(indent(traceback.rstrip(), "    "))  # Python shows notes below its own traceback


class CommandFailed(JobFailed):
    """A job's command exited with a non-zero code.

    Attributes:
        exit_code: The exit code. A negative value means that the signal with that number killed the command.
        stdout: The standard output. Of more than 20,000 bytes, it has the beginning and the end, and `hint` then names
            the command that prints all of it.
        stderr: The standard error, shortened in the same way.
    """

    def __init__(
        self,
        message: str,
        hint: str = "",
        rank: int | None = None,
        exit_code: int = 1,
        stdout: str = "",
        stderr: str = "",
    ) -> None:
        super().__init__(message, hint, rank=rank)
        self.exit_code = exit_code
        self.stdout = stdout
        self.stderr = stderr


class JobCancelled(PenstockError):
    """A job was cancelled, replaced or expired before it finished."""


class Interrupted(PenstockError):
    """Raise this in a task to give its job back unfinished, without counting a failure.

    The job starts again, perhaps in another pool, and finds what it has stored with `CurrentJob.save`. A job that is
    interrupted three times without saving anything in between becomes a dead letter. In a batch task, raising it
    interrupts all jobs of the call, and returning it in the list of results interrupts one job.

    The end of an allocation also counts as an interruption, but stopping a pool does not.
    """

    def __init__(self, message: str = "the task has given the job back", hint: str = "") -> None:
        super().__init__(message, hint)


class Closed(PenstockError):
    """The client, producer or consumer is closed, or the broker is shutting down."""

    retryable = True


SHOWN_MAX = 80  # an error message quotes at most this many characters of a value

ERRORS: dict[str, type[PenstockError]] = {
    error_class.__name__: error_class
    for error_class in (
        AlreadyExists, NotFound, Conflict, InvalidArgument, QueueFull, LimitReached, TooLarge, LeaseLost, NotPrimary,
        NoQuorum, StorageFull, SessionExpired, Unauthenticated, PermissionDenied, Timeout, ProtocolError, InternalError,
        JobFailed, JobCancelled, Closed,
    )
}  # fmt: skip


class _Short(reprlib.Repr):
    """A repr that shortens long values, and does not fail on deeply nested values as the built-in repr does."""

    def __init__(self) -> None:
        super().__init__()
        self.maxstring = self.maxother = SHOWN_MAX

    def repr_bytes(self, value: bytes, level: int) -> str:
        return repr(value[:SHOWN_MAX])

    def repr_ExtType(self, value: tuple[int, bytes], level: int) -> str:
        return f"extension type {value[0]}"


_SHORT = _Short()


def shown(value: object) -> str:
    """Return a short repr of any value, for use in an error message."""
    return _SHORT.repr(value)[:SHOWN_MAX]


# Matches control characters except tab and newline, characters that change the text direction, and lone surrogates.
_UNSAFE: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def visible(text: str) -> str:
    """Make untrusted text safe to display by replacing control characters with JSON-style escapes."""
    return _UNSAFE.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def is_duplicate(error: BaseException | None) -> bool:
    """Return whether an error refuses a message only because the queue has it already, so that nothing is lost."""
    return isinstance(error, AlreadyExists) and not error.is_of_other_tenant


def to_body(error: PenstockError) -> dict[str, Any]:
    """Return the body of the reply that reports this error, including the extra attributes of some error classes."""
    body: dict[str, Any] = {"message": error.message, "hint": error.hint, "retryable": error.retryable}
    if isinstance(error, NotPrimary) and error.endpoint is not None:
        body["endpoint"] = error.endpoint
        if error.key:
            body["key"] = error.key
        if error.machine:
            body["machine"] = error.machine
    if isinstance(error, AlreadyExists) and error.job is not None:
        body["job"] = error.job
    if isinstance(error, AlreadyExists) and error.is_of_other_tenant:
        body["other_tenant"] = True
    if isinstance(error, LeaseLost) and error.ranges:
        body["ranges"] = error.ranges
    if isinstance(error, Conflict):
        body |= {"table": error.table, "key": error.key, "version": error.version}
    return body


def from_body(code: str, body: Mapping[str, Any]) -> PenstockError:
    """Build the exception for an error reply with the status `code`. An unknown code gives a ProtocolError."""
    message = str(body.get("message", code))
    hint = str(body.get("hint", ""))
    error_class = ERRORS.get(code)
    if error_class is None:
        return ProtocolError(f"the broker answered with an unknown code {code!r}: {message}", hint)

    # These classes have extra attributes, which `to_body` has added to the body.
    if error_class is NotPrimary:
        return NotPrimary(message, hint, body.get("endpoint"), str(body.get("key", "")), str(body.get("machine", "")))
    if error_class is AlreadyExists:
        return AlreadyExists(message, hint, body.get("job"), body.get("other_tenant") is True)
    if error_class is LeaseLost:
        return LeaseLost(message, hint, body.get("ranges", ()))
    if error_class is Conflict:
        return Conflict(message, hint, str(body.get("table", "")), str(body.get("key", "")), body.get("version", 0))
    if error_class is LimitReached:
        return LimitReached(message, hint, body.get("retryable") is True)
    return error_class(message, hint)


keep_stored_names(__name__)
