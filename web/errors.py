"""Errors as HTTP has them: the status of each class of error, and its problem details (RFC 9457)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final

from ..peers import errors
from ..peers.errors import InvalidArgument, PenstockError

PROBLEM: Final = "application/problem+json"
RETRY_AFTER_S: Final = 1


class Malformed(InvalidArgument):
    """The request is not as OpenAPI describes it."""

    code = InvalidArgument.__name__


class Misdirected(PenstockError):
    """The request names a host that this process does not know to be itself."""


class Unsupported(PenstockError):
    """The body is in a form that this process does not read."""


class TooSlow(PenstockError):
    """The rest of the request did not come in time."""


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
}  # every other error: 500


@dataclass(frozen=True)
class Problem:
    """What went wrong, for programs and for people. `code`: the class of the error; `detail`: what would be right."""

    status: int
    code: str
    title: str
    detail: str = ""
    retryable: bool = False

    @classmethod
    def of(cls, error: PenstockError) -> Problem:
        status = next((STATUSES[kind] for kind in type(error).__mro__ if kind in STATUSES), 500)
        return cls(status, error.code, error.message, error.hint, error.retryable)

    @classmethod
    def of_status(cls, status: int, detail: str) -> Problem:
        """An error that the broker does not know."""
        phrase = HTTPStatus(status).phrase
        return cls(status, phrase.replace(" ", ""), phrase, detail)

    @classmethod
    def of_fields(cls, faults: Iterable[Mapping[str, Any]]) -> Problem:
        """All arguments that are wrong, as pydantic lists them."""
        wrong = [
            f"{'.'.join(map(str, each['loc'][1:])) or 'the body'}: {each['msg'].removeprefix('Value error, ')}"
            for each in faults
        ]
        return cls(400, Malformed.code, "; ".join(wrong))

    @property
    def headers(self) -> dict[str, str]:
        headers = {"Retry-After": str(RETRY_AFTER_S)} if self.retryable else {}
        return headers | {401: {"WWW-Authenticate": "Bearer"}, 415: {"Accept-Encoding": "gzip"}}.get(self.status, {})
