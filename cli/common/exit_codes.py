"""Maps errors to exit codes, and prints errors."""

__lazy_modules__ = ["json"]

import json
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from ...common import errors
from ...common.errors import PenstockError
from .output import print_note

OK: Final = 0
FAILED: Final = 1  # The exit code when a job has failed, or when a command such as `health` has found a problem.
USAGE: Final = 2
NO_PRIMARY: Final = 5
SIGNALLED: Final = 128  # After a signal, the exit code is this value plus the signal number, as in a shell.
INTERRUPTED: Final = SIGNALLED + signal.SIGINT

EXIT_CODES: Final[dict[type[Exception], int]] = {
    errors.JobFailed: FAILED,
    errors.JobCancelled: FAILED,
    errors.InvalidArgument: USAGE,
    errors.NotFound: 3,
    errors.Unauthenticated: 4,
    errors.PermissionDenied: 4,
    errors.NotPrimary: NO_PRIMARY,
    errors.NoQuorum: NO_PRIMARY,
    errors.Closed: NO_PRIMARY,
    errors.Timeout: 6,
    errors.AlreadyExists: 7,
    errors.Conflict: 7,
    errors.QueueFull: 7,
    errors.LimitReached: 7,
    errors.TooLarge: 7,
    errors.StorageFull: 7,
    errors.LeaseLost: 7,
    errors.SessionExpired: 7,
}  # Every other error exits with FAILED.


class PipeClosed(Exception):
    """Raised when the reader of our output has exited. It replaces BrokenPipeError, which click maps to exit code 1."""


class Refused(PenstockError):
    """Raised when a command cannot proceed for a local reason, rather than because of an error from the broker."""


def exit_code(error: Exception) -> int:
    """Return the exit code for an error's class, or for its nearest base class in EXIT_CODES."""
    return next((EXIT_CODES[kind] for kind in type(error).__mro__ if kind in EXIT_CODES), FAILED)


def stop_by_signal(stop: Callable[[], None]) -> list[int]:
    """Call `stop` in a thread on the first SIGINT or SIGTERM. A second signal interrupts the command.

    Return a list to which the received signal numbers are appended.

    A signal handler alone is not enough. If the signal arrives just before a system call, Python runs the handler only
    after that call, which may block forever. The interpreter writes to the wakeup descriptor immediately.
    """
    import socket  # Imported late to keep startup fast.

    received: list[int] = []
    reader, writer = socket.socketpair()  # Windows does not accept a pipe as the wakeup descriptor.
    writer.setblocking(False)

    # Record the signal, and make the next one raise KeyboardInterrupt.
    def handle(number: int, frame: FrameType | None) -> None:
        received.append(number)
        for stop_signal in (signal.SIGINT, signal.SIGTERM):
            signal.signal(stop_signal, signal.default_int_handler)

    def stop_when_signalled() -> None:
        # This blocks until the interpreter writes a signal to the wakeup descriptor.
        reader.recv(1)
        reader.detach()  # Keep the socket open, because later signals are written to it too.
        stop()

    for stop_signal in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop_signal, handle)
    signal.set_wakeup_fd(writer.detach())
    threading.Thread(target=stop_when_signalled, name="penstock-signals", daemon=True).start()
    return received


def print_error(error: Exception, as_json: bool) -> None:
    """Print an error on stderr, as `error:` and `hint:` lines or as JSON. A failed job's traceback is included."""
    body = _describe_error(error)
    if as_json:
        print_note(json.dumps({"error": body}))
        return
    trace = body.get("traceback", "").rstrip()
    if not body["message"].endswith(trace):  # A traceback without stack frames would only repeat the message.
        print_note(trace)
    print_note(f"error: {body['message']}")
    if body["hint"]:
        print_note(f"hint: {body['hint']}")


def _describe_error(error: Exception) -> dict[str, Any]:
    """Return an error as a dictionary with `code`, `message`, `hint` and `retryable`.

    The error of a failed job adds `traceback` and `rank`. A job that was cancelled because of a failed job gets that
    job's `traceback`.
    """
    body: dict[str, Any] = {"code": type(error).__name__, "message": str(error), "hint": "", "retryable": False}
    if isinstance(error, PenstockError):
        from ...protocol.hint_wording import reword_error  # Only errors need this table.

        message, hint = reword_error(error, "command_line")
        body |= {"code": error.code, "message": message, "hint": hint, "retryable": error.retryable}
    elif isinstance(error, OSError) and error.strerror:
        body["message"] = f"{error.strerror}: {error.filename}" if error.filename else error.strerror
    if isinstance(error, errors.JobFailed):
        body |= {"traceback": error.traceback, "rank": error.rank}
    elif isinstance(error, errors.JobCancelled) and isinstance(error.__cause__, errors.JobFailed):
        body["traceback"] = error.__cause__.traceback
    return body
