"""Handling of unexpected exceptions, so that a bug in the broker fails one request instead of the whole process.

`error_of` turns an unexpected exception into the InternalError that the client receives. The error id is a hash of the
traceback's code locations, so the same bug has the same id in every request, on every node and after every restart. The
broker logs the traceback under this id.
"""

from types import TracebackType
from typing import NamedTuple
from zlib import crc32

from ...common.errors import InternalError, PenstockError
from ...peers.raft.log import SafetyViolation


class StateLost(Exception):
    """The state could not be rebuilt after a command failed.

    The node stops, and reads the disk again on its next start.
    """


class Unexpected(NamedTuple):
    """An unexpected exception, with its error id and a description of what the node was doing."""

    id: str
    activity: str
    fault: Exception


class InternalErrors:
    """Counts unexpected exceptions and collects them for the log.

    `count` is the total since startup, and `unlogged` holds the exceptions that have not been logged yet. `fatal` lists
    the exception types, such as disk errors, after which the node must stop.
    """

    def __init__(self, fatal: tuple[type[Exception], ...]) -> None:
        self.count = 0
        self.unlogged: list[Unexpected] = []
        self.fatal: tuple[type[Exception], ...] = (*fatal, SafetyViolation, StateLost)

    def error_of(self, error: Exception, activity: str) -> PenstockError:
        """Convert an exception into the error that is sent to the client.

        A PenstockError is returned unchanged, and a fatal exception is re-raised. Any other exception is counted, kept
        for the log, and turned into an InternalError. `activity` says what the node was doing.
        """
        if isinstance(error, PenstockError):
            return error
        if isinstance(error, self.fatal):
            raise error

        id = id_of(error)
        kind = type(error).__name__
        self.count += 1
        self.unlogged.append(Unexpected(id, activity, error))
        return InternalError(
            f"the broker has a bug: {kind} while it handled {activity}, error id {id}",
            f"nothing was changed; the log of the broker has more under the id {id}, please report it",
        )

    def take(self) -> list[Unexpected]:
        """Return the exceptions that have not been logged yet, and clear the list."""
        errors = self.unlogged
        self.unlogged = []
        return errors


def id_of(error: Exception) -> str:
    """Return an id of eight hexadecimal digits, computed from the exception's type and traceback."""
    locations = [type(error).__name__]
    trace: TracebackType | None = error.__traceback__
    while trace is not None:
        locations.append(f"{trace.tb_frame.f_code.co_name}:{trace.tb_lineno}")
        trace = trace.tb_next
    return f"{crc32(' '.join(locations).encode()):08x}"
