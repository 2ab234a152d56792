"""Computes the due times of schedules from cron expressions with a time zone, or from intervals.

Time zone data can differ between nodes. So only the primary computes due times, and it writes the results to the log.
"""

from collections.abc import Iterator
from datetime import datetime
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from ...common.errors import InvalidArgument, shown
from ..state.schedules import Timing

ALIASES = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}  # fmt: skip
FIELD_HINTS = {
    "second": "second: 0 to 59",
    "minute": "minute: 0 to 59",
    "hour": "hour: 0 to 23",
    "day-of-month": "day of the month: 1 to 31, L (the last one) or LW (the last weekday)",
    "month": "month: 1 to 12 or JAN to DEC",
    "day-of-week": "day of the week: 0 to 7 (0 and 7 are Sunday) or SUN to SAT, 5L (the last Friday), MON#1",
}
SYNTAX_HINT = (
    "write minute hour day-of-month month day-of-week, such as '30 2 * * MON-FRI' or '*/15 * * * *', or @daily"
)


class Calendar:
    """Computes due times, in milliseconds since 1970.

    The methods raise InvalidArgument for an invalid cron expression or an unknown time zone.
    """

    def next_ms(self, timing: Timing, after_ms: int) -> int | None:
        """Return the first due time after `after_ms`, or None if there is none within 50 years."""
        if timing.cron is None:  # The schedule is an interval that starts at `first_ms`.
            periods = max(0, (after_ms - timing.first_ms) // timing.every_ms + 1)
            return timing.first_ms + periods * timing.every_ms
        for at_ms in _iter_due_times(timing.cron, timing.tz, after_ms):
            # When daylight saving time ends, CronSim can return a time that has already passed.
            if at_ms > after_ms:
                return at_ms
        return None

    def latest_ms(self, timing: Timing, due_ms: int, now_ms: int) -> int:
        """Return the last due time up to `now_ms`, using binary search. `due_ms` is a known earlier due time."""
        if timing.cron is None:  # The schedule is an interval that starts at `first_ms`.
            return now_ms - (now_ms - timing.first_ms) % timing.every_ms

        # Search by whole seconds. If a due time lies between the middle and now, remember it and search after it.
        latest_ms = due_ms
        low_s = due_ms // 1000
        high_s = now_ms // 1000
        while low_s < high_s:
            middle_s = (low_s + high_s) // 2
            next_ms = self.next_ms(timing, middle_s * 1000)
            if next_ms is not None and next_ms <= now_ms:
                latest_ms = next_ms
                low_s = max(middle_s + 1, next_ms // 1000)
            else:
                high_s = middle_s
        return latest_ms

    def first_ms(self, timing: Timing, now_ms: int) -> int:
        """Return the first due time of a new schedule. Raises InvalidArgument if it is never due."""
        if timing.cron is None:
            return now_ms + timing.every_ms
        next_ms = self.next_ms(timing, now_ms)
        if next_ms is None:
            raise _never_due_error(timing.cron)
        return next_ms


def _iter_due_times(cron: str, zone: str, after_ms: int) -> Iterator[int]:
    start = datetime.fromtimestamp(after_ms // 1000, _load_zone(zone))
    expression = ALIASES.get(cron, cron)
    try:
        times = CronSim(expression, start)
    except CronSimError as error:
        raise _invalid_cron_error(cron, expression, str(error)) from error
    for time in times:
        yield int(time.timestamp()) * 1000


def _load_zone(zone: str) -> ZoneInfo:
    try:
        return ZoneInfo(zone)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise InvalidArgument(
            f"tz is {shown(zone)}, which this node does not know", 'give one such as "Europe/Berlin"'
        ) from error


def _invalid_cron_error(cron: str, expression: str, reason: str) -> InvalidArgument:
    """Build the error for an invalid cron expression, naming the bad field and its allowed values."""
    fields = expression.split()
    if len(fields) not in (5, 6):
        return InvalidArgument(f"cron is {shown(cron)}, which has {len(fields)} fields instead of five", SYNTAX_HINT)

    # CronSim's `reason` is "Bad " followed by a key of FIELD_HINTS. With five fields, there is no field for the second,
    # so each index is one lower.
    field = reason.removeprefix("Bad ")
    index = list(FIELD_HINTS).index(field) - 6 + len(fields)
    # If the day is valid with `*` as the month, it just does not exist in the given months, like February 30.
    if field == "day-of-month" and _is_valid([*fields[: index + 1], "*", fields[index + 2]]):
        return _never_due_error(cron)
    return InvalidArgument(
        f"cron is {shown(cron)}: its {field} is {shown(fields[index])}", f"{FIELD_HINTS[field]}; {SYNTAX_HINT}"
    )


def _is_valid(fields: list[str]) -> bool:
    """Return whether these fields form a valid cron expression."""
    try:
        CronSim(" ".join(fields), datetime(2000, 1, 1))
    except CronSimError:
        return False
    return True


def _never_due_error(cron: str) -> InvalidArgument:
    return InvalidArgument(f"cron is {shown(cron)}, which is never due", "choose a day that exists in the given months")
