"""Parses times as users write them: "2030-01-31T08:00", "18:00", "15m" for 15 minutes ago, or a Unix timestamp.

A string without a time zone is interpreted in the time zone of the `now` argument. docs/reference/values.md lists all
accepted formats.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final

from ..units import MOMENT_MS, MOMENT_SECONDS, plain, read_duration, refusal

DAYS: Final = {"yesterday": -1, "today": 0, "tomorrow": 1}

_ZONE = r"(?: ?(?P<zone>Z|UTC|GMT|[+-]\d\d(?::?\d\d)?))?"
_NUMBER = re.compile(r"\d+(?:\.\d+)?")
_HOURS = r"(?P<hour>\d{1,2})(?::(?P<minute>\d\d)(?::(?P<second>\d\d))?)?(?: ?(?P<half>[ap])m)?"
_TIME_OF_DAY = re.compile(rf"(?:(?P<day>{'|'.join(DAYS)})(?: at)?[ ,]+)?{_HOURS}{_ZONE}", re.IGNORECASE)
_TIME_ON_DATE = re.compile(
    rf"(?P<year>\d{{4}})-(?P<month>\d\d?)-(?P<date>\d\d?)(?:(?: at)?[T ,]+{_HOURS}{_ZONE})?", re.IGNORECASE
)
_CLOCK = r"\d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)?"
_DATE = re.compile(
    rf"(?P<date>\d{{4}}-\d\d-\d\d|\d{{4}}-W\d\d-\d|\d{{8}}(?=[T ]))(?:[T ](?P<time>{_CLOCK}){_ZONE})?",
    re.IGNORECASE,
)
_FROM_NOW = re.compile(
    r"(?P<ahead>\+|in )? ?(?P<back>-)? ?(?P<duration>[\dP][^:/-]*?[a-z])(?P<ago> ago)?", re.IGNORECASE
)

# Maps all-digit formats that users may type for a date or time to the format to suggest instead.
_MEANT: Final = {
    "%Y": "%Y-%m-%d",
    "%H%M": "%H:%M", "%H.%M": "%H:%M", "%Y%m%d": "%Y-%m-%d", "%y%m%d%H%M": "%Y-%m-%dT%H:%M",
    "%Y%m%d%H%M": "%Y-%m-%dT%H:%M", "%Y%m%d%H%M%S": "%Y-%m-%dT%H:%M:%S",
}  # fmt: skip
_COMMON_SECONDS: Final = (
    2_100_000_000  # A Unix time in 2036. A larger 10-digit number may be a date, such as 3012311800.
)
_DAY_FIRST = re.compile(r"(\d\d?)\. ?(\d\d?)\. ?(\d{4})(.*)")  # Matches dates such as 31.12.2030.
# Matches zone names such as CET, many of which are ambiguous.
_NAMED_ZONE = re.compile(r".*\d ?[A-Z]{3,5}", re.IGNORECASE)
_LIKE_PAST: Final = "give for example 2030-01-31T10:00, 10:00 for today, or 15m for 15 minutes ago"
_LIKE_NEXT: Final = "give for example 2030-01-31T08:00, 08:00 for the next one, or +15m for in 15 minutes"


def past_moment(written: str, now: datetime, what: str = "") -> datetime:
    """Parse a time in the past. "15m" means 15 minutes ago, "18:00" means today, and 0 means the earliest time.

    `now` is the current time in the user's time zone, or in local time if it is naive. Raises InvalidArgument for an
    invalid string. `what` is the argument's name for the error message.
    """
    return _moment(written, now, what, is_past=True)


def next_moment(written: str, now: datetime, what: str = "", by_program: bool = False) -> datetime:
    """Parse a time in the future. "18:00" means the next 18:00, today or tomorrow.

    `now` and `what` are as in `past_moment`. Set `by_program` if a program wrote the string and cannot be asked to
    clarify it. A local time that occurs twice because clocks are set back then means the first occurrence.
    """
    return _moment(written, now, what, is_past=False, by_program=by_program)


def offset_or_moment(written: str, now: datetime, what: str = "") -> int | datetime:
    """Parse a position in a topic. A plain number is an offset, and anything else is a time in the past."""
    offset = plain(written)
    return int(offset) if offset.isdecimal() else past_moment(written, now, what)


def distance_of(written: str) -> timedelta | None:
    """Return the offset from now for a relative time such as "now" or "+15m", or None for any other string."""
    text = plain(written)
    found = _FROM_NOW.fullmatch(text)
    if text.lower() == "now":
        return timedelta()
    if found is None or not found["ahead"] or found["back"] or found["ago"]:
        return None
    try:
        return timedelta(milliseconds=read_duration(found["duration"]))
    except ValueError:
        return None


def _moment(written: str, now: datetime, what: str, is_past: bool, by_program: bool = False) -> datetime:
    text = plain(written)
    try:
        if _NUMBER.fullmatch(text):
            return _since_1970(text, is_past)
        if text.lower() == "now":
            return now
        if found := _TIME_OF_DAY.fullmatch(text):
            at = _at_time_of_day(found, now, is_past)
        elif found := _DATE.fullmatch(text):
            at = _at_date(found, now)
        elif found := _TIME_ON_DATE.fullmatch(text):
            at = _at_time_on_date(found, now)
        elif found := _FROM_NOW.fullmatch(text):
            return _from_now(found, now, is_past)
        else:
            raise ValueError(_why_no_time(text))
        if not by_program and at.replace(fold=0).timestamp() != at.replace(fold=1).timestamp():
            raise ValueError("clocks are changed then; add the time zone, such as +01:00")
        return at
    except (ValueError, OverflowError, OSError) as error:
        why = "" if str(error).startswith("Invalid isoformat") else str(error)
        raise refusal(written, what, "time", why, _LIKE_PAST if is_past else _LIKE_NEXT) from None


def _why_no_time(text: str) -> str:
    if text.lower() in DAYS:
        return f"write {text} 08:00, with the time of day"
    if found := _DAY_FIRST.fullmatch(text):
        return f"write {found[3]}-{int(found[2]):02}-{int(found[1]):02}{found[4]}"
    return "write the time zone as Z or +01:00" if _NAMED_ZONE.fullmatch(text) else ""


def _since_1970(text: str, is_past: bool) -> datetime:
    number = float(text)
    meant = ""
    for form, right in _MEANT.items():
        try:
            at = datetime.strptime(text, form)
        except ValueError:
            continue
        if at.strftime(form) == text and ("%Y" not in form or at.year >= 1970):
            meant = f"{meant} or {at.strftime(right)}" if meant else f"write {at.strftime(right)}"
    if (number == 0 and is_past) or (
        MOMENT_SECONDS.start <= number < MOMENT_SECONDS.stop and (number < _COMMON_SECONDS or not meant)
    ):
        return datetime.fromtimestamp(number, UTC)
    if MOMENT_MS.start <= number < MOMENT_MS.stop:
        return datetime.fromtimestamp(number / 1000, UTC)
    raise ValueError(meant or "a number means seconds since 1970, and must be at least 100000000")


def _at_time_of_day(found: re.Match[str], now: datetime, is_past: bool) -> datetime:
    here = now if found["zone"] is None else now.astimezone(_zone(found["zone"]))
    hour, minute, second = _clock(found)
    at = here.replace(hour=hour, minute=minute, second=second, microsecond=0, fold=0)
    if found["day"]:
        at += timedelta(days=DAYS[found["day"].lower()])
        if at < here and not is_past:
            raise ValueError("it is in the past")
    elif is_past and at > here:
        raise ValueError(f"that is later today; write yesterday {at:%H:%M}, or today {at:%H:%M}")
    elif not is_past and at <= here:
        at += timedelta(days=1)
    return at


def _clock(found: re.Match[str]) -> tuple[int, int, int]:
    """Return the (hour, minute, second) of a matched time of day."""
    hour = int(found["hour"])
    half = (found["half"] or "").lower()
    if half:
        if not 1 <= hour <= 12:
            raise ValueError("hours go from 1 to 12 with am and pm")
        hour = hour % 12 + 12 * (half == "p")
    elif found["minute"] is None:
        raise ValueError(f"write {hour:02}:00")
    return hour, int(found["minute"] or 0), int(found["second"] or 0)


def _at_time_on_date(found: re.Match[str], now: datetime) -> datetime:
    """Parse a date and time that is not strict ISO 8601, such as "2030-1-31 8:00" or "2030-01-31 at 6pm"."""
    year = int(found["year"])
    month = int(found["month"])
    day = int(found["date"])
    hour, minute, second = (0, 0, 0) if found["hour"] is None else _clock(found)
    zone = _zone(found["zone"]) if found["zone"] else now.tzinfo
    return datetime(year, month, day, hour, minute, second, tzinfo=zone)


def _at_date(found: re.Match[str], now: datetime) -> datetime:
    at = datetime.fromisoformat(f"{found['date']}T{found['time'] or '00:00'}".upper())
    return at.replace(tzinfo=_zone(found["zone"]) if found["zone"] else now.tzinfo)


def _zone(text: str) -> tzinfo:
    if text[0] not in "+-":
        return UTC
    offset = timedelta(hours=int(text[1:3]), minutes=int(text[3:].lstrip(":") or 0))
    return timezone(-offset if text[0] == "-" else offset)


def _from_now(found: re.Match[str], now: datetime, is_past: bool) -> datetime:
    distance = timedelta(milliseconds=read_duration(found["duration"]))
    is_back = bool(found["back"] or found["ago"])
    if is_back and found["ahead"]:
        raise ValueError("it points in both directions")
    if is_past:
        if found["ahead"]:
            raise ValueError("it is in the future")
        return now.astimezone(UTC) - distance
    if is_back:
        raise ValueError("it is in the past")
    if not found["ahead"]:
        raise ValueError(f"this is a duration; write +{found['duration']} for that long from now")
    return now.astimezone(UTC) + distance
