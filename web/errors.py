"""Maps errors to HTTP statuses and problem details (RFC 9457)."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final

from ..common import errors
from ..common.errors import InvalidArgument, PenstockError
from ..protocol.hint_wording import reword_error

PROBLEM: Final = "application/problem+json"
RETRY_AFTER_S: Final = 1


class Malformed(InvalidArgument):
    """Raised when a request does not match the OpenAPI description."""

    code = InvalidArgument.__name__


class Misdirected(PenstockError):
    """Raised when a request's Host header is not one of this server's names."""


class Unsupported(PenstockError):
    """Raised when a request body has an unsupported encoding."""


class TooSlow(PenstockError):
    """Raised when the rest of a request does not arrive in time."""


STATUSES: Final[Mapping[type[PenstockError], int]] = {
    Malformed: 400,
    errors.Unauthenticated: 401,
    errors.PermissionDenied: 403,
    errors.NotFound: 404,
    TooSlow: 408,
    errors.AlreadyExists: 409,
    errors.Conflict: 409,
    errors.LeaseLost: 409,
    errors.SessionExpired: 409,
    errors.TooLarge: 413,
    Unsupported: 415,
    Misdirected: 421,
    InvalidArgument: 422,
    errors.QueueFull: 429,
    errors.LimitReached: 429,
    errors.NotPrimary: 503,
    errors.NoQuorum: 503,
    errors.Closed: 503,
    errors.Timeout: 504,
    errors.StorageFull: 507,
}  # Every other error gets status 500.


@dataclass(frozen=True)
class Problem:
    """The details of an error. `code` is the error's class, `title` is its message, and `detail` says how to fix it."""

    status: int
    code: str
    title: str
    detail: str = ""
    retryable: bool = False

    @classmethod
    def of(cls, error: PenstockError) -> Problem:
        status = next((STATUSES[kind] for kind in type(error).__mro__ if kind in STATUSES), 500)
        message, hint = reword_error(error, "http")
        return cls(status, error.code, message, hint, error.retryable)

    @classmethod
    def of_status(cls, status: int, detail: str) -> Problem:
        """Return the problem for a plain HTTP status, for errors that do not come from the broker."""
        phrase = HTTPStatus(status).phrase
        return cls(status, phrase.replace(" ", ""), phrase, detail)

    @classmethod
    def of_fields(cls, failures: Iterable[Mapping[str, Any]]) -> Problem:
        """Return one problem that lists all of pydantic's validation errors."""
        messages = [
            f"{'.'.join(map(str, failure['loc'][1:])) or 'the body'}: {failure['msg'].removeprefix('Value error, ')}"
            for failure in failures
        ]
        return cls(400, Malformed.code, "; ".join(messages))

    @property
    def headers(self) -> dict[str, str]:
        headers = {"Retry-After": str(RETRY_AFTER_S)} if self.retryable else {}
        return headers | {401: {"WWW-Authenticate": "Bearer"}, 415: {"Accept-Encoding": "gzip"}}.get(self.status, {})
