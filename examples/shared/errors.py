"""What people and programs are told when something does not work: in the words of the application. Its users know
nothing of the broker, so they never read of its queues, tables and addresses.

    with in_words(NotFound=f"there is no queue {number}"):
        client.delete(f"waiting.{number}")

Where an application says nothing, `told` has words that are always true.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import penstock
from penstock.peers.errors import shown


class Refused(Exception):
    """A request that has changed nothing. `message`: why, for whom it concerns; `hint`: what would be right; `code`:
    the status for HTTP; `fields`: what is wrong with each argument that is."""

    def __init__(self, message: str, hint: str = "", code: int = 400, fields: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.message, self.hint, self.code, self.fields = message, hint, code, dict(fields or {})

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message

    @property
    def parts(self) -> dict[str, Any]:
        """What makes the same one elsewhere: Refused(**parts)."""
        return {"message": self.message, "hint": self.hint, "code": self.code, "fields": self.fields}


FAULT = 503, "this went wrong, through no fault of yours", "tell whoever runs this service"
# By the name of the error: the status for HTTP, the message and the hint. InvalidArgument is missing: it speaks of
# what the caller has given.
WORDS = {
    "Unauthenticated": (401, "you are not signed in, or not any more", "sign in again"),
    "PermissionDenied": (403, "you may not do this", "ask an administrator"),
    "NotFound": (404, "there is no such thing, or not any more", "look at the list"),
    "AlreadyExists": (409, "this name is taken", "take another one"),
    "Conflict": (409, "somebody else has changed this at the same moment", "look at it, and try again"),
    "TooLarge": (413, "this is too much at once", "send less"),
    "LimitReached": (429, "there is too much to do now", "try again later"),
    "QueueFull": (429, "too much is waiting already", "try again later"),
    "StorageFull": (503, "there is no room left", "tell whoever runs this service"),
    "JobFailed": FAULT,
    "InternalError": FAULT,
}
LATER = 503, "nobody answers now", "try again in a moment"


def told(error: penstock.PenstockError, **words: str) -> Refused:
    """An error of the broker in the words of the application. `words`: those for this request, by the name of the
    error, such as NotFound="there is no queue 9"."""
    if isinstance(error, penstock.InvalidArgument):
        return Refused(words.get(error.code, error.message), "" if error.code in words else error.hint)
    code, message, hint = WORDS.get(error.code, LATER)
    if error.code in words:
        return Refused(words[error.code], code=code)
    who, may_not, _ = error.message.partition(" may not ")
    if isinstance(error, penstock.PermissionDenied) and may_not:  # the broker says what of its own, but also who
        message = f"{who} may not do this"
    return Refused(message, hint, code)


@contextmanager
def in_words(**words: str) -> Iterator[None]:
    """These errors of the broker become Refused, with these words. Others stay as they are."""
    try:
        yield
    except penstock.PenstockError as error:
        if error.code not in words:
            raise
        raise told(error, **words) from error


# What is wrong with an argument, by the name that pydantic has for it. `given`: the argument; the other names are those
# of its rule.
MISTAKES = {
    "missing": "is missing",
    "extra_forbidden": "is not known here",
    "json_invalid": "is no JSON: {error}",
    "model_attributes_type": 'is no JSON object, such as {{"name": "value"}}, or did not say so: Content-Type: '
    "application/json (curl --json does)",
    "int_type": "{given} is no whole number",
    "int_parsing": "{given} is no whole number",
    "int_from_float": "{given} is no whole number",
    "float_type": "{given} is no number",
    "float_parsing": "{given} is no number",
    "finite_number": "{given} is no finite number",
    "string_type": "{given} is no text",
    "string_too_short": "{given} is too short",
    "string_too_long": "has more than {max_length} characters",
    "list_type": "{given} is no list",
    "tuple_type": "{given} is no list",
    "dict_type": '{given} is no object, such as {{"name": "value"}}',
    "too_short": "has fewer than {min_length}",
    "too_long": "has more than {max_length}",
    "greater_than": "{given} is not more than {gt}",
    "greater_than_equal": "{given} is less than {ge}",
    "less_than_equal": "{given} is more than {le}",
    "literal_error": "{given} is none of {expected}",
    "date_type": "{given} is no day, such as 2025-03-01",
    "date_parsing": "{given} is no day, such as 2025-03-01",
    "date_from_datetime_parsing": "{given} is no day, such as 2025-03-01",
    "date_from_datetime_inexact": "{given} is no day, such as 2025-03-01",
    "datetime_type": "{given} is no time, such as 2025-03-01T12:00:00Z",
    "datetime_parsing": "{given} is no time, such as 2025-03-01T12:00:00Z",
    "datetime_from_date_parsing": "{given} is no time, such as 2025-03-01T12:00:00Z",
    "timezone_aware": "{given} has no time zone: write 2025-03-01T12:00:00Z",
}


def wrong_arguments(mistakes: Iterable[Mapping[str, Any]]) -> Refused:
    """Names all arguments that are wrong. `mistakes`: those that pydantic has found."""
    fields: dict[str, str] = {}
    said: dict[str, list[str]] = {}  # by argument, without the places in a list
    for each in mistakes:
        known = MISTAKES.get(each["type"])
        if known is None:
            wrong = each["msg"].removeprefix("Value error, ")
        else:
            wrong = known.format(given=shown(each["input"]), **each.get("ctx", {}))
        fields.setdefault(".".join(map(str, each["loc"])), wrong)
        said.setdefault(".".join(part for part in each["loc"] if isinstance(part, str)), []).append(wrong)
    text = "; ".join(f"{name}: {', '.join(wrong)}".removeprefix(": ") for name, wrong in said.items())
    return Refused(text, fields=fields)
