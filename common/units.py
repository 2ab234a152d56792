"""Parses and formats durations, sizes and rates, such as "10s", "1h 30min", "64 MiB" and "100/s".

All inputs use these parsers: the command line, files, forms, environment variables, HTTP and Python. Spaces and letter
case are ignored, except that `M` is refused in a duration because it could mean minutes or months. Anything ambiguous
is refused. `text/moments.py` parses times, and docs/reference/values.md lists all accepted formats.
"""

__lazy_modules__ = ["decimal"]

import re
import unicodedata
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Final

from .errors import InvalidArgument, shown
from .library_values import to_built_in

type Duration = float | str | timedelta
type Moment = datetime | float | str
# The limit for a duration. Anything longer is a mistake, and could overflow the protocol's integers.
SECONDS_MAX = 1e12
MOMENT_MAX_MS = 253_402_214_400_000  # 9999-12-31. Later times cannot be represented as dates in some time zones.
# The largest message count and the longest period of a rate limit.
RATE_MAX = 10**9
RATE_PERIOD_MAX_MS = 86_400_000
# The ranges of plausible Unix times. Other numbers mean something else: 1830 is a time of day, and 20271231 is a date.
MOMENT_SECONDS: Final = range(10**8, 10**11)  # Starts in 1973.
MOMENT_MS: Final = range(10**12, 10**13)  # Covers the years 2001 to 2286.

UNIT_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
UNIT_WORDS: Final = {  # Alternative names for the units. Each may also have a plural "s".
    "ms": ("msec", "millisecond"), "s": ("sec", "second"), "m": ("min", "minute"), "h": ("hr", "hour"), "d": ("day",),
    "w": ("week",),
}  # fmt: skip
UNIT_BYTES = {
    "B": 1, "KB": 10**3, "MB": 10**6, "GB": 10**9, "TB": 10**12,
    "KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "TiB": 2**40,
    "K": 2**10, "M": 2**20, "G": 2**30, "T": 2**40,  # The spelling of Slurm, systemd and Docker.
    "Ki": 2**10, "Mi": 2**20, "Gi": 2**30, "Ti": 2**40,  # The spelling of Kubernetes.
}  # fmt: skip

_UNITS_DESCENDING = ("d", "h", "m", "s", "ms")
_MS_BY_UNIT = UNIT_MS | {
    alias + plural: UNIT_MS[unit] for unit, aliases in UNIT_WORDS.items() for alias in aliases for plural in ("", "s")
}
_BYTES_BY_UNIT = {unit.lower(): size for unit, size in UNIT_BYTES.items()} | {"byte": 1, "bytes": 1}

_THOUSANDS_SEPARATORS = (
    " _'\u2019"  # The thousands separators. A point or comma is not accepted, as it could be a decimal mark.
)
_NUMBER = (
    rf"(?:\d{{1,3}}(?:[{_THOUSANDS_SEPARATORS}]\d{{3}})+|\d+)(?:[.,]\d+)?"  # Matches numbers such as 1 000 or 1,5.
)
_AMOUNT = re.compile(_NUMBER)
_AMBIGUOUS = re.compile(r"[1-9]\d{0,2},\d{3}")  # 1,500 means 1500 in English, but 1.5 in German.
_PART = re.compile(rf"({_NUMBER}) ?([^\W\d_]+)[ ,]*(?:and )?")
_ISO = re.compile(r"P(?=\d|T\d)(?:(\d+)W)?(?:(\d+)D)?(?:T(?=\d)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:[.,]\d+)?)S)?)?")
# Matches durations as batch systems and Python's timedelta print them.
_CLOCK = re.compile(r"(?:(\d+)(?:-| ?days?,? ))?(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)")
_SIZE = re.compile(rf"({_NUMBER}) ?([^\W\d_]+)?")
_RATE = re.compile(rf"({_NUMBER}) ?(?:/|per ) ?(.+)")
_DURATION_HINT: Final = "give for example 500ms, 10s, 1h30m or 7d; a plain number is in seconds"
_SIZE_HINT: Final = "give for example 1000, 64MiB or 1GB; a plain number is in bytes"


def normalize_text(text: str) -> str:
    """Normalize a string that may have been pasted from a web page, a word processor or a phone.

    This replaces non-breaking spaces, full-width digits and long dashes with ASCII, and removes invisible characters.
    """
    if not text.isascii():
        text = "".join(map(_normalize_character, text))
    return " ".join(text.split())


def _normalize_character(character: str) -> str:
    """Return the ASCII form of a digit, dash or full-width character, "" for an invisible one, or else `character`."""
    if character.isdecimal():
        return str(unicodedata.decimal(character))
    if "\uff01" <= character <= "\uff5e":  # The full-width forms of ASCII characters.
        return chr(ord(character) - 0xFEE0)
    match unicodedata.category(character):
        case "Cf":  # Invisible format characters, such as a byte order mark or a direction mark.
            return ""
        case "Pd":  # Dashes and hyphens.
            return "-"
    return "-" if character == "\u2212" else character  # U+2212 is the mathematical minus sign.


def make_invalid_value_error(value: object, name: str, kind: str, reason: str, hint: str) -> InvalidArgument:
    """Return the error for a value that is not a valid duration, size or other `kind`.

    `name` is the name of the value, or "" if the code that displays the error adds the name. `reason` is an optional
    reason.
    """
    subject = f"{name} is {shown(value)}, which" if name else shown(value)
    return InvalidArgument(f"{subject} is not a {kind}{reason and f': {reason}'}", hint)


# -- durations ---------------------------------------------------------------------------------------------------------


def duration_ms(value: Duration, name: str = "duration") -> int:
    """Convert a duration to a non-negative number of milliseconds.

    `value` is a number of seconds, a timedelta, or a string such as "10s", "5 min", "1h30m" or "7d". Raises
    InvalidArgument if it is invalid. `name` is the argument's name for the error message.
    """
    reason = ""
    hint = _DURATION_HINT
    if isinstance(value, str):
        try:
            return read_duration(value)
        except ValueError as error:
            reason = str(error)
    else:
        seconds = _to_seconds(value)
        if seconds is not None and 0 <= seconds < SECONDS_MAX:
            return round(seconds * 1000)
        hint = 'give seconds as a number, a string such as "500ms", "10s", "1h30m", "7d", or a timedelta'
    raise make_invalid_value_error(value, name, "duration", reason, hint)


def _to_seconds(value: object) -> float | None:
    if type(value) is float or type(value) is int:
        return value
    value = to_built_in(value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    return value if isinstance(value, (int, float)) and not isinstance(value, bool) else None


@lru_cache(maxsize=1024)  # Cached because every message may have a delay.
def read_duration(written: str) -> int:
    """Parse a duration string into milliseconds. Raises ValueError with the reason, which may be empty."""
    text = normalize_text(written)
    if text[:1] == "-":
        raise ValueError("it is negative")

    if _AMOUNT.fullmatch(text):  # A plain number of seconds.
        total_ms = _parse_amount(text) * 1000
    elif clock := _CLOCK.fullmatch(text.lower()):  # Such as "01:30:00" or "2-01:30:00".
        days, hours, minutes, seconds = (Decimal(part or 0) for part in clock.groups())
        total_ms = (((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000
    elif text[:1] in ("P", "p"):  # ISO 8601, such as "PT1H30M".
        total_ms = _parse_iso_ms(text.upper())
    else:  # Such as "1h 30min".
        total_ms = _parse_parts_ms(text)

    if total_ms >= SECONDS_MAX * 1000:
        raise ValueError("it is too long")
    return round(total_ms)


def _parse_parts_ms(text: str) -> Decimal:
    """Parse a duration with one or more parts, such as "1h 30min", into milliseconds.

    Raises ValueError with the reason, which is empty if there is nothing specific to say.
    """
    position = 0
    total_ms = Decimal(0)
    while position < len(text):
        part = _PART.match(text, position)
        if part is None:
            if re.fullmatch(r"\d+:\d\d", text):
                raise ValueError("it could be hours and minutes, or minutes and seconds")
            raise ValueError(f"{shown(text[position:])} has no unit" if text[position].isdigit() else "")

        # Group 1 of a part is its number, and group 2 is its unit. Only for "M" does the letter case matter.
        unit = part[2] if part[2] == "M" else part[2].lower()
        if unit == "M":
            raise ValueError("M could be minutes or months; write m or min for minutes")
        if unit not in _MS_BY_UNIT:
            raise ValueError(_explain_bad_unit(part[2]))

        total_ms += _parse_amount(part[1]) * _MS_BY_UNIT[unit]
        position = part.end()

    if not text:
        raise ValueError("")
    return total_ms


def _explain_bad_unit(unit: str) -> str:
    if unit.lower() in ("y", "yr", "yrs", "year", "years", "mo", "mon", "month", "months"):
        return "months and years have no fixed length; write days, such as 30d or 365d"
    return f"{shown(unit)} is not a unit; the units are {', '.join(UNIT_MS)}"


def _parse_iso_ms(text: str) -> Decimal:
    """Parse an ISO 8601 duration, such as PT1H30M, into milliseconds."""
    parts = _ISO.fullmatch(text)
    if parts is None:
        raise ValueError("months and years have no fixed length" if re.match(r"P[\dWD]*\d[YM]", text) else "")
    numbers = [Decimal((part or "0").replace(",", ".")) for part in parts.groups()]
    return sum((number * UNIT_MS[unit] for number, unit in zip(numbers, "wdhms", strict=True)), Decimal(0))


def _parse_amount(text: str) -> Decimal:
    if _AMBIGUOUS.fullmatch(text):
        whole, _, fraction = text.partition(",")
        raise ValueError(f"{text} could be {whole}{fraction} or {whole}.{fraction}")
    return Decimal(re.sub(f"[{_THOUSANDS_SEPARATORS}]", "", text).replace(",", "."))


def duration_text(ms: int) -> str:
    """Format a duration as a string such as "1h30m", which `duration_ms` parses back to the same value."""
    parts = []
    for unit in _UNITS_DESCENDING:
        if amount := ms // UNIT_MS[unit]:
            parts.append(f"{amount}{unit}")
            ms -= amount * UNIT_MS[unit]
    return "".join(parts) or "0s"


# -- times -------------------------------------------------------------------------------------------------------------


def moment_ms(value: datetime | float, name: str) -> int:
    """Convert a datetime, or a Unix time in seconds or milliseconds, to a Unix time in milliseconds.

    A naive datetime is in local time. 0 means the earliest possible time. Raises InvalidArgument for an invalid value.
    """
    hint = 'give a datetime, a string such as "2030-01-31T10:00", or seconds since 1970'
    value = to_built_in(value)
    if isinstance(value, datetime):
        try:
            unix_ms = round(value.timestamp() * 1000)
        except OverflowError, ValueError, OSError:  # Raised for years near the limits of datetime.
            unix_ms = -1  # Refused below.
        if 0 <= unix_ms <= MOMENT_MAX_MS:
            return unix_ms
        raise InvalidArgument(f"{name} is {value}, which is too early or too late", "give a time in 1970 or later")

    # The size of a number tells whether it is in seconds or in milliseconds.
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        if value == 0 or MOMENT_SECONDS.start <= value < MOMENT_SECONDS.stop:
            return round(value * 1000)
        if MOMENT_MS.start <= value < MOMENT_MS.stop:
            return round(value)
        if 0 < value < MOMENT_SECONDS.start:
            hint += "; for a time relative to now, add time.time()"
    raise make_invalid_value_error(value, name, "time", "", hint)


def datetime_of(at_ms: int) -> datetime:
    """Convert a Unix time in milliseconds to a UTC datetime for display.

    Larger values are clamped to the latest date, because older versions accepted any number as a message's due time.
    """
    return datetime.fromtimestamp(min(at_ms, MOMENT_MAX_MS) / 1000, UTC)


def moment_text(at_ms: int) -> str:
    """Format a Unix time in milliseconds as a string such as "2026-01-31 12:00:00 UTC"."""
    return datetime_of(at_ms).strftime("%Y-%m-%d %H:%M:%S UTC")


# -- sizes and rates ---------------------------------------------------------------------------------------------------


def size_bytes(value: int | str, name: str = "size") -> int:
    """Convert an integer or a string such as "64MiB" to a number of bytes.

    Raises InvalidArgument if it is invalid. `name` is the argument's name for the error message.
    """
    value = to_built_in(value)
    if isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        return value

    reason = ""
    if isinstance(value, str) and (match := _SIZE.fullmatch(normalize_text(value))):
        number = match[1]
        unit = match[2] or "B"
        try:
            size = _parse_amount(number) * _BYTES_BY_UNIT[unit.lower()]
            # "1.5KiB" is rounded to whole bytes, but "1.5B" is refused.
            if unit.lower() not in ("b", "byte", "bytes") or size == int(size):
                return round(size)
            reason = "it must be a whole number of bytes"
        except KeyError:
            reason = f"{shown(unit)} is not a unit; the units are {', '.join(UNIT_BYTES)}"
        except ValueError as error:
            reason = str(error)
    raise make_invalid_value_error(value, name, "size", reason, _SIZE_HINT)


def rate_of(value: str, name: str = "rate") -> tuple[int, int]:
    """Parse a rate such as "100/s", "10 per minute" or "3/10s" into (count, period in milliseconds).

    Raises InvalidArgument if it is invalid. `name` is the argument's name for the error message.
    """
    reason = ""
    match = _RATE.fullmatch(normalize_text(value)) if isinstance(value, str) else None
    if match is not None:
        # Group 1 is the count, and group 2 is the period. A bare unit such as "s" means "1s".
        period = match[2] if match[2][0].isdigit() else "1" + match[2]
        try:
            number = _parse_amount(match[1])
            # A period without a unit, as in "3/10", is set to 0, which is invalid.
            period_ms = 0 if _AMOUNT.fullmatch(period) else read_duration(period)
            if number == int(number) and 1 <= number <= RATE_MAX and 0 < period_ms <= RATE_PERIOD_MAX_MS:
                return int(number), period_ms
        except ValueError as error:
            reason = str(error)

    hint = (
        f'give a string such as "100/s", "10/m" or "3/10s": the count may be up to {RATE_MAX}, the period up to a day'
    )
    raise make_invalid_value_error(value, name, "rate", reason, hint)


# -- short formats for display, with the largest suitable unit and few digits ------------------------------------------


def count_text(count: int) -> str:
    """Format a count as "99,999", "125k" or "1.2M"."""
    return f"{count:,}" if count < 100_000 else _format_short(count)


def counted(number: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun, such as "1 rank" or "1,200 ranks". Pass `plural` if adding an "s" is wrong."""
    noun = singular if number == 1 else plural or f"{singular}s"
    return f"{number:,} {noun}"


def rate_text(per_second: float) -> str:
    """Format a rate per second as "0", "0.4", "104" or "1.7k"."""
    return "0" if per_second < 0.05 else _format_short(per_second)


def size_text(size: int) -> str:
    """Format a number of bytes as "0 B", "1.5 KiB" or "58 GiB"."""
    amount = float(size)
    unit = "B"
    for larger_unit in ("KiB", "MiB", "GiB", "TiB"):
        # From 1023.5 on, the amount would be rounded to 1,024, so use the next unit.
        if amount < 1023.5:
            break
        amount = amount / 1024
        unit = larger_unit

    if amount >= 99.95 or unit == "B":  # Amounts that round to 100 or more get no decimal.
        return f"{amount:,.0f} {unit}"
    return f"{amount:.1f} {unit}".replace(".0 ", " ")


def age_text(seconds: float) -> str:
    """Format a duration or age with two significant digits: "12 ms", "0.44 s", "1.7 min", "3.2 h" or "5 d"."""
    if seconds < 0.0995:
        return f"{1000 * seconds:.0f} ms"
    for unit, size_s, upper_bound in (("s", 1, 99.5), ("min", 60, 99.5), ("h", 3600, 47.5), ("d", 86_400, 99.5)):
        if seconds / size_s < upper_bound:
            return f"{seconds / size_s:.2g} {unit}"
    return f"{seconds / 86_400:,.0f} d"


def _format_short(amount: float) -> str:
    unit = ""
    for larger_unit in "kMG":
        if amount < 999.5:
            break
        amount = amount / 1000
        unit = larger_unit
    return f"{amount:.1f}{unit}" if amount < 9.95 else f"{amount:,.0f}{unit}"
