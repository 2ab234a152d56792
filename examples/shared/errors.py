"""Translates exceptions into messages for the users of an application.

Users know nothing about the broker, so the messages never mention its queues, tables or addresses. An application can
supply its own message for each type of exception:

    with in_words(NotFound=f"there is no queue {number}"):
        client.delete(f"waiting.{number}")

If the application supplies no message, `told` falls back to a generic message.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import penstock
from penstock.common.errors import shown


class Refused(Exception):
    """Raised when a request is rejected without changing anything.

    `message` tells the user why, and `hint` suggests what to do instead. `code` is the HTTP status code. `fields` maps
    each invalid argument to its error message.
    """

    def __init__(self, message: str, hint: str = "", code: int = 400, fields: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.message, self.hint, self.code, self.fields = message, hint, code, dict(fields or {})

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message

    @property
    def parts(self) -> dict[str, Any]:
        """The arguments with which another process can recreate this exception: `Refused(**parts)`."""
        return {"message": self.message, "hint": self.hint, "code": self.code, "fields": self.fields}


FAULT = 503, "this went wrong, through no fault of yours", "tell whoever runs this service"
# The HTTP status code, message and hint for each exception name. InvalidArgument is not listed, because its own message
# already describes the caller's input.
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
    """Convert an exception from the broker into a Refused exception with a message for the application's users.

    `words` overrides the message by exception name, such as NotFound="there is no queue 9".
    """
    if isinstance(error, penstock.InvalidArgument):
        return Refused(words.get(error.code, error.message), "" if error.code in words else error.hint)
    code, message, hint = WORDS.get(error.code, LATER)
    if error.code in words:
        return Refused(words[error.code], code=code)
    who, may_not, _ = error.message.partition(" may not ")
    # Keep the user's name from the broker's message, but leave out the names of the broker's queues and tables.
    if isinstance(error, penstock.PermissionDenied) and may_not:
        message = f"{who} may not do this"
    return Refused(message, hint, code)


@contextmanager
def in_words(**words: str) -> Iterator[None]:
    """Convert the broker's exceptions that are named in `words` to Refused, with the given messages.

    Other exceptions propagate unchanged.
    """
    try:
        yield
    except penstock.PenstockError as error:
        if error.code not in words:
            raise
        raise told(error, **words) from error


# A message template for each of pydantic's error types. `given` is the invalid value, and the other placeholders come
# from the constraint that it violates.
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
    """Return a Refused exception that lists all invalid arguments. `mistakes` are the errors from pydantic."""
    fields: dict[str, str] = {}
    said: dict[str, list[str]] = {}  # The messages for each argument, ignoring list indexes.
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
