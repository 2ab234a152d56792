"""Validators ("kinds") for protocol values. Each kind checks a value, describes it, and converts user input to it.

The tables of queue options, message properties and operations name a kind for each value. The broker checks what it
receives with `fits`, and clients convert user input with `pack`. Command-line flags, tables in the documentation and
the tests' invalid requests are derived from the same objects.
"""

import re
from functools import lru_cache
from operator import call
from typing import Any

from ..common.errors import InvalidArgument, shown
from ..common.library_values import to_built_in
from ..common.units import (
    MOMENT_MAX_MS,
    MOMENT_SECONDS,
    RATE_MAX,
    RATE_PERIOD_MAX_MS,
    duration_ms,
    duration_text,
    make_invalid_value_error,
    moment_ms,
    normalize_text,
    rate_of,
    size_bytes,
)
from .limits import INTEGER_MAX, OFFSET_MAX, RANGES_MAX, ROW_KEY_BYTES

# The `.dead` suffixes do not count towards the length limit, so that even the longest name can have dead-letter queues.
NAME_PATTERN = re.compile(r"[A-Za-z0-9._][A-Za-z0-9._-]{0,199}(?:\.dead){0,4}")


@lru_cache(maxsize=4096)  # Cached because every publish checks its queue name.
def _is_name(text: str) -> bool:
    return NAME_PATTERN.fullmatch(text) is not None


class Kind:
    """The base class of all validators.

    `words` describes the valid values, and follows the word "give" in hints. `metavar` is the placeholder for a value
    in --help. `example` is a sample input string, if the format is not obvious.
    """

    words: str
    metavar = "VALUE"
    example = ""

    def fits(self, value: Any) -> bool:
        """Return whether this value, in its wire format, is valid."""
        raise NotImplementedError

    def wrong(self, value: Any, name: str) -> InvalidArgument:
        """Return the error for an invalid value."""
        return InvalidArgument(f"{name} is {shown(value)}", f"give {self.words}")

    def pack(self, user_value: Any, name: str) -> Any:
        """Convert a user's value to its wire format. Raises InvalidArgument if it is invalid."""
        if self.fits(user_value):
            return user_value
        if self.fits(built_in := to_built_in(user_value)):
            return built_in
        raise self.wrong(user_value, name)


class Nullable(Kind):
    """A validator that accepts None (nil on the wire), or any value that the validator `kind` accepts."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self.words = f"{kind.words}, or nil"

    def fits(self, value: Any) -> bool:
        return value is None or self.kind.fits(value)

    def pack(self, user_value: Any, name: str) -> Any:
        return None if user_value is None else self.kind.pack(user_value, name)


# -- numbers -----------------------------------------------------------------------------------------------------------


class Integer(Kind):
    metavar = "INTEGER"

    def __init__(self, low: int, high: int = INTEGER_MAX) -> None:
        self.low = low
        self.high = high
        self.words = f"an integer from {low} {'onwards' if high >= INTEGER_MAX else f'to {high}'}"

    def fits(self, value: Any) -> bool:
        return type(value) is int and self.low <= value <= self.high


class Bytes(Integer):
    """A validator for a size in bytes. Users may also give a string such as "64MiB"."""

    metavar = "SIZE"
    example = "64MiB"

    def __init__(self, low: int, high: int = INTEGER_MAX) -> None:
        super().__init__(low, high)
        self.words = f"a number of bytes from {low} {'onwards' if high >= INTEGER_MAX else f'to {high}'}"
        if high < 64 << 20:  # The usual example would be refused.
            self.example = "1MiB"

    def pack(self, user_value: Any, name: str) -> Any:
        return super().pack(size_bytes(user_value, name), name)


class Memory(Bytes):
    """A validator for a memory size.

    It refuses a string that has a small number without a unit, such as "4000", because batch systems read that as MB.
    """

    def pack(self, user_value: Any, name: str) -> Any:
        size = super().pack(user_value, name)
        if isinstance(user_value, str) and 0 < size < 2**20 and normalize_text(user_value).isdecimal():
            raise make_invalid_value_error(
                user_value, name, "size", "a plain number is in bytes", f"for MiB, write {size}M"
            )
        return size


class Milliseconds(Integer):
    """A validator for a duration in milliseconds.

    Users give seconds, a string such as "10s", or a timedelta, and they see the option's name without `_ms`.
    """

    metavar = "DURATION"
    example = "10m"

    def pack(self, user_value: Any, name: str) -> int:
        value = duration_ms(user_value, name)
        if not self.fits(value):
            upper_bound = "onwards" if self.high >= INTEGER_MAX else f"to {duration_text(self.high)}"
            raise InvalidArgument(
                f"{name} is {user_value}", f"give a duration from {duration_text(self.low)} {upper_bound}"
            )
        return value


class Moment(Integer):
    """A validator for a Unix time in milliseconds. Users give seconds or a datetime."""

    metavar = "MOMENT"

    def __init__(self) -> None:
        super().__init__(0, MOMENT_MAX_MS)

    def is_meant(self, value: int) -> bool:
        """Return whether this number is plausible as a Unix time in milliseconds, rather than seconds or a date."""
        return value == 0 or value >= MOMENT_SECONDS.start * 1000

    def pack(self, user_value: Any, name: str) -> int:
        return moment_ms(user_value, name)


class Fraction(Kind):
    words = "a number from 0 to 1"

    def fits(self, value: Any) -> bool:
        return type(value) in (int, float) and 0 <= value <= 1


class Rate(Kind):
    """A validator for a rate, as (messages, period_ms). Users give a string such as "100/s"."""

    metavar = "RATE"
    example = "100/s"
    words = f"[1 to {RATE_MAX} messages, in 1 to {RATE_PERIOD_MAX_MS} ms]"

    def fits(self, value: Any) -> bool:
        return (
            type(value) is tuple and len(value) == 2 and {*map(type, value)} == {int}
            and 1 <= value[0] <= RATE_MAX and 1 <= value[1] <= RATE_PERIOD_MAX_MS
        )  # fmt: skip

    def pack(self, user_value: Any, name: str) -> tuple[int, int]:
        return user_value if self.fits(user_value) else rate_of(user_value, name)


# -- strings and other values ------------------------------------------------------------------------------------------


class Text(Kind):
    metavar = "TEXT"

    def pack(self, user_value: Any, name: str) -> Any:
        text = super().pack(user_value, name)
        if not text.isascii():
            try:
                text.encode()
            except UnicodeEncodeError as error:  # The string contains a lone surrogate.
                raise InvalidArgument(f"{name} is {shown(text)}, which cannot be sent", "use valid Unicode") from error
        return text

    def __init__(self, high: int = 1_000, low: int = 0) -> None:
        self.high = high
        self.low = low
        self.words = f"a string of {low} to {high} characters"

    def fits(self, value: Any) -> bool:
        return type(value) is str and self.low <= len(value) <= self.high


class RowKey(Kind):
    """A validator for the key of a table row. If `empty` is true, it accepts "", which is a prefix of every key."""

    metavar = "KEY"
    words = f"a string of 1 to {ROW_KEY_BYTES} bytes in UTF-8"

    def __init__(self, empty: bool = False) -> None:
        self.empty = empty

    def fits(self, value: Any) -> bool:
        if type(value) is not str:
            return False
        if not value:
            return self.empty
        return len(value.encode(errors="replace")) <= ROW_KEY_BYTES


class Name(Kind):
    """A validator for the name of a queue, topic, group or schedule.

    If `empty` is true, it accepts "", which is the name of a queue's only consumer group.
    """

    metavar = "NAME"
    words = "a name of 1 to 200 letters, digits, '.', '_' or '-', which does not start with '-'"

    def __init__(self, empty: bool = False) -> None:
        self.empty = empty

    def fits(self, value: Any) -> bool:
        return type(value) is str and (_is_name(value) or (self.empty and not value))


class QueueName(Name):
    """A validator for the name of a queue or topic, which also triggers a permission check.

    `right` is the right that the caller needs on the queue or topic, or "" to use the operation's rule.
    """

    def __init__(self, right: str = "") -> None:
        super().__init__()
        self.right = right


class JobId(Kind):
    words = "QUEUE/OFFSET"

    def fits(self, value: Any) -> bool:
        queue, _, offset = value.rpartition("/") if type(value) is str else ("", "", "")
        return _is_name(queue) and offset.isascii() and offset.isdigit() and len(offset) < 20


class OneOf(Kind):
    def __init__(self, *choices: str) -> None:
        *others, last = [f'"{choice}"' for choice in choices]
        self.choices = choices
        self.words = f"{', '.join(others)} or {last}" if others else last

    def fits(self, value: Any) -> bool:
        return type(value) is str and value in self.choices


class Instance(Kind):
    """A validator that accepts any value of exactly one type. The value's contents are checked elsewhere."""

    def __init__(self, type_: type, description: str) -> None:
        self.type = type_
        self.words = description

    def fits(self, value: Any) -> bool:
        return type(value) is self.type


FLAG = Instance(bool, "true or false")
BIN = Instance(bytes, "bin")
MAP = Instance(dict, "a map")


# -- lists -------------------------------------------------------------------------------------------------------------


class ListOf(Kind):
    def __init__(self, item: Kind, high: int, low: int = 1) -> None:
        self.item = item
        self.high = high
        self.low = low
        self.words = f"a list of {low} to {high} items, each {item.words}"

    def fits(self, value: Any) -> bool:
        return type(value) is tuple and self.low <= len(value) <= self.high and all(map(self.item.fits, value))


class Each(ListOf):
    """A validator for a list with one value for each message of a batch."""

    def __init__(self, item: Kind) -> None:
        super().__init__(item, INTEGER_MAX)
        self.words = f"a list with one value per message, each {item.words}"


class OneOrEach(Each):
    """A validator for either one value for all messages of a batch, or a list with one value per message."""

    def __init__(self, item: Kind) -> None:
        super().__init__(item)
        self.words = f"{item.words}, or a list with one value per message"

    def fits(self, value: Any) -> bool:
        return self.item.fits(value) or super().fits(value)


class Row(Kind):
    """A validator for a fixed-length list in which each position has its own name and validator."""

    def __init__(self, **fields: Kind) -> None:
        self.places = fields
        self.words = f"[{', '.join(fields).replace('_', ' ')}]"
        self._checks = [kind.fits for kind in fields.values()]

    def fits(self, value: Any) -> bool:
        checks = self._checks
        return type(value) is tuple and len(value) == len(checks) and all(map(call, checks, value, strict=True))


class Ranges(ListOf):
    """A validator for a list of offset ranges. It has its own fast `fits`, because an ack may have many ranges."""

    def __init__(self) -> None:
        super().__init__(Row(first_offset=Integer(0, OFFSET_MAX), count=Integer(1, OFFSET_MAX)), RANGES_MAX)

    def fits(self, value: Any) -> bool:
        return type(value) is tuple and 0 < len(value) <= RANGES_MAX and all(map(_is_range, value))


def _is_range(value: Any) -> bool:
    return (
        type(value) is tuple and len(value) == 2 and type(value[0]) is int and type(value[1]) is int
        and 0 <= value[0] <= OFFSET_MAX and 0 < value[1] <= OFFSET_MAX
    )  # fmt: skip
