"""Parses times as users write them: "2030-01-31T08:00", "18:00", "15m" for 15 minutes ago, or a Unix timestamp.

A string without a time zone is interpreted in the time zone of the `now` argument. docs/reference/values.md lists all
accepted formats.
"""

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final

from ..units import MOMENT_MS, MOMENT_SECONDS, make_invalid_value_error, normalize_text, read_duration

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
_SUGGESTED_FORMATS: Final = {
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
_PAST_HINT: Final = "give for example 2030-01-31T10:00, 10:00 for today, or 15m for 15 minutes ago"
_FUTURE_HINT: Final = "give for example 2030-01-31T08:00, 08:00 for the next one, or +15m for in 15 minutes"


def past_moment(written: str, now: datetime, name: str = "") -> datetime:
    """Parse a time in the past. "15m" means 15 minutes ago, "18:00" means today, and 0 means the earliest time.

    `now` is the current time in the user's time zone, or in local time if it is naive. Raises InvalidArgument for an
    invalid string. `name` is the argument's name for the error message.
    """
    return _parse_moment(written, now, name, is_past=True)


def next_moment(written: str, now: datetime, name: str = "", by_program: bool = False) -> datetime:
    """Parse a time in the future. "18:00" means the next 18:00, today or tomorrow.

    `now` and `name` are as in `past_moment`. Set `by_program` if a program wrote the string and cannot be asked to
    clarify it. A local time that occurs twice because clocks are set back then means the first occurrence.
    """
    return _parse_moment(written, now, name, is_past=False, by_program=by_program)


def offset_or_moment(written: str, now: datetime, name: str = "") -> int | datetime:
    """Parse a position in a topic. A plain number is an offset, and anything else is a time in the past."""
    offset = normalize_text(written)
    return int(offset) if offset.isdecimal() else past_moment(written, now, name)


def parse_relative_time(written: str) -> timedelta | None:
    """Return the offset from now for a relative time such as "now" or "+15m", or None for any other string."""
    text = normalize_text(written)
    match = _FROM_NOW.fullmatch(text)
    if text.lower() == "now":
        return timedelta()
    # Accept only durations that point into the future, as in "+15m" or "in 15m".
    if match is None or not match["ahead"] or match["back"] or match["ago"]:
        return None
    try:
        return timedelta(milliseconds=read_duration(match["duration"]))
    except ValueError:
        return None


def _parse_moment(written: str, now: datetime, name: str, is_past: bool, by_program: bool = False) -> datetime:
    """Parse a time in any of the accepted formats. Raises InvalidArgument with the reason if it is invalid.

    `is_past` tells whether a past or a future time is expected. `past_moment` and `next_moment` describe the other
    arguments.
    """
    text = normalize_text(written)
    try:
        if _NUMBER.fullmatch(text):
            return _parse_unix_time(text, is_past)
        if text.lower() == "now":
            return now

        if match := _TIME_OF_DAY.fullmatch(text):
            moment = _parse_time_of_day(match, now, is_past)
        elif match := _DATE.fullmatch(text):
            moment = _parse_iso_date(match, now)
        elif match := _TIME_ON_DATE.fullmatch(text):
            moment = _parse_time_on_date(match, now)
        elif match := _FROM_NOW.fullmatch(text):
            return _parse_from_now(match, now, is_past)
        else:
            raise ValueError(_explain_bad_time(text))

        # Refuse a local time that is repeated or skipped when the clocks change. Only for such a time does `fold`
        # change the timestamp. The formats that have returned above do not depend on the local clock.
        if not by_program and moment.replace(fold=0).timestamp() != moment.replace(fold=1).timestamp():
            raise ValueError("clocks are changed then; add the time zone, such as +01:00")
        return moment
    except (ValueError, OverflowError, OSError) as error:
        # Python's own message about a bad ISO format only repeats the string, so leave it out.
        reason = "" if str(error).startswith("Invalid isoformat") else str(error)
        raise make_invalid_value_error(written, name, "time", reason, _PAST_HINT if is_past else _FUTURE_HINT) from None


def _explain_bad_time(text: str) -> str:
    if text.lower() in DAYS:
        return f"write {text} 08:00, with the time of day"
    if match := _DAY_FIRST.fullmatch(text):
        return f"write {match[3]}-{int(match[2]):02}-{int(match[1]):02}{match[4]}"
    return "write the time zone as Z or +01:00" if _NAMED_ZONE.fullmatch(text) else ""


def _parse_unix_time(text: str, is_past: bool) -> datetime:
    """Parse a number as a Unix time in seconds or milliseconds, whichever is plausible for its size.

    Raises ValueError if neither is plausible, or if the number is more likely a date or time without separators.
    """
    number = float(text)

    # Find each way to read the digits as a date or time, such as 1830 for 18:30, and suggest how to write it.
    suggestion = ""
    for typed_format, suggested_format in _SUGGESTED_FORMATS.items():
        try:
            moment = datetime.strptime(text, typed_format)
        except ValueError:
            continue
        # `strptime` also accepts fields with too few digits, so require an exact round trip. A year before 1970 is
        # not plausible.
        if moment.strftime(typed_format) == text and ("%Y" not in typed_format or moment.year >= 1970):
            if suggestion:
                suggestion = f"{suggestion} or {moment.strftime(suggested_format)}"
            else:
                suggestion = f"write {moment.strftime(suggested_format)}"

    # 0 means the earliest time. A number that also reads as a date (it has a suggestion) counts as seconds only up to
    # the year 2036.
    if (number == 0 and is_past) or (
        MOMENT_SECONDS.start <= number < MOMENT_SECONDS.stop and (number < _COMMON_SECONDS or not suggestion)
    ):
        return datetime.fromtimestamp(number, UTC)
    if MOMENT_MS.start <= number < MOMENT_MS.stop:
        return datetime.fromtimestamp(number / 1000, UTC)
    raise ValueError(suggestion or "a number means seconds since 1970, and must be at least 100000000")


def _parse_time_of_day(match: re.Match[str], now: datetime, is_past: bool) -> datetime:
    """Return the time for a match of `_TIME_OF_DAY`, such as "18:00" or "tomorrow 6pm".

    Without a day, a past time means today, and a future time means the next occurrence. Raises ValueError if the time
    is on the wrong side of `now`, unless it is a past time with an explicit day.
    """
    zoned_now = now if match["zone"] is None else now.astimezone(_parse_zone(match["zone"]))
    hour, minute, second = _parse_clock(match)
    moment = zoned_now.replace(hour=hour, minute=minute, second=second, microsecond=0, fold=0)

    if match["day"]:  # The string says yesterday, today or tomorrow.
        moment += timedelta(days=DAYS[match["day"].lower()])
        if moment < zoned_now and not is_past:
            raise ValueError("it is in the past")
    elif is_past and moment > zoned_now:
        raise ValueError(f"that is later today; write yesterday {moment:%H:%M}, or today {moment:%H:%M}")
    elif not is_past and moment <= zoned_now:
        moment += timedelta(days=1)  # That time has passed today, so it means tomorrow.
    return moment


def _parse_clock(match: re.Match[str]) -> tuple[int, int, int]:
    """Return the (hour, minute, second) of a matched time of day, on the 24-hour clock.

    Raises ValueError for an hour that has neither minutes nor am or pm, or that does not fit am or pm.
    """
    hour = int(match["hour"])
    am_pm = (match["half"] or "").lower()
    if am_pm:
        if not 1 <= hour <= 12:
            raise ValueError("hours go from 1 to 12 with am and pm")
        hour = hour % 12 + 12 * (am_pm == "p")  # 12am is 0, and 12pm is 12.
    elif match["minute"] is None:
        raise ValueError(f"write {hour:02}:00")
    return hour, int(match["minute"] or 0), int(match["second"] or 0)


def _parse_time_on_date(match: re.Match[str], now: datetime) -> datetime:
    """Parse a date and time that is not strict ISO 8601, such as "2030-1-31 8:00" or "2030-01-31 at 6pm"."""
    year = int(match["year"])
    month = int(match["month"])
    day = int(match["date"])
    hour, minute, second = (0, 0, 0) if match["hour"] is None else _parse_clock(match)
    zone = _parse_zone(match["zone"]) if match["zone"] else now.tzinfo
    return datetime(year, month, day, hour, minute, second, tzinfo=zone)


def _parse_iso_date(match: re.Match[str], now: datetime) -> datetime:
    moment = datetime.fromisoformat(f"{match['date']}T{match['time'] or '00:00'}".upper())
    return moment.replace(tzinfo=_parse_zone(match["zone"]) if match["zone"] else now.tzinfo)


def _parse_zone(text: str) -> tzinfo:
    if text[0] not in "+-":
        return UTC
    offset = timedelta(hours=int(text[1:3]), minutes=int(text[3:].lstrip(":") or 0))
    return timezone(-offset if text[0] == "-" else offset)


def _parse_from_now(match: re.Match[str], now: datetime, is_past: bool) -> datetime:
    """Return the time for a match of `_FROM_NOW`, such as "15m ago" or "+15m".

    Raises ValueError if it does not point in the direction that `is_past` asks for. A duration without a direction is
    accepted only for the past.
    """
    distance = timedelta(milliseconds=read_duration(match["duration"]))
    is_back = bool(match["back"] or match["ago"])
    if is_back and match["ahead"]:
        raise ValueError("it points in both directions")

    if is_past:
        if match["ahead"]:
            raise ValueError("it is in the future")
        return now.astimezone(UTC) - distance

    if is_back:
        raise ValueError("it is in the past")
    if not match["ahead"]:
        raise ValueError(f"this is a duration; write +{match['duration']} for that long from now")
    return now.astimezone(UTC) + distance
