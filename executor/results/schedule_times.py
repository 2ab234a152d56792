"""Matches the rows of a schedule's table with the due times of its present timing."""

from collections import Counter
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from ...broker.requests.cron import Calendar
from ...broker.state.schedules import Timing
from ...common.text.zones import load_zone
from ...common.units import datetime_of

if TYPE_CHECKING:
    from ...client.types.info import ScheduleInfo

CLOCK_CHANGE_MS: Final = 3 * 3_600_000  # Daylight saving time moves the clocks by less than this.


def make_timing(schedule: ScheduleInfo, row_times_ms: Collection[int]) -> Timing:
    """Return the `Timing` of a schedule, which has a cron expression, a time zone, an interval and a first due time.

    An interval is extended into the past from the next due time. `row_times_ms` has the times of the table's rows.
    """
    every_ms = schedule.every_ms
    if every_ms is None:
        return Timing(schedule.cron, schedule.tz, every_ms=0, first_ms=0)
    if schedule.next_ms is not None:
        return Timing(None, schedule.tz, every_ms, first_ms=schedule.next_ms % every_ms)

    # A paused schedule reports no next due time, so the majority of its rows decides.
    # A row's phase is its position within the interval. The most common phase becomes the first due time.
    phases = Counter(row_ms % every_ms for row_ms in row_times_ms)
    return Timing(None, schedule.tz, every_ms, first_ms=max(phases, key=phases.__getitem__, default=0))


def match_rows(schedule: ScheduleInfo, row_times_ms: Collection[int]) -> dict[int, int]:
    """Return a dictionary from due times to the times of the rows that stand for them.

    The times of an interval shift whenever the broker's clock is set, so the nearest row stands for such a time.
    With a cron expression, each row stands for its own time, even if the schedule is not due then.
    """
    if schedule.cron is not None:
        return {row_ms: row_ms for row_ms in row_times_ms}

    timing = make_timing(schedule, row_times_ms)
    # The due times from `end_ms` on are in the future. For a paused schedule, the last row is the limit.
    end_ms = schedule.next_ms or max(row_times_ms, default=0) + 1
    matches: dict[int, int] = {}
    for row_ms in row_times_ms:
        due_ms = _round_to_interval(timing, row_ms)
        is_early = row_ms != due_ms and due_ms >= end_ms  # The broker has yet to submit the job for this due time.
        is_nearest = due_ms not in matches or abs(row_ms - due_ms) < abs(matches[due_ms] - due_ms)
        if is_nearest and not is_early:
            matches[due_ms] = row_ms
    return matches


def _round_to_interval(timing: Timing, at_ms: int) -> int:
    intervals = (at_ms - timing.first_ms + timing.every_ms // 2) // timing.every_ms
    return timing.first_ms + intervals * timing.every_ms


def list_extra_rows(schedule: ScheduleInfo, row_times_ms: Collection[int]) -> list[int]:
    """Return the sorted times of the rows that stand for no due time."""
    if schedule.cron is None:
        return sorted({*row_times_ms} - {*match_rows(schedule, row_times_ms).values()})
    timing = make_timing(schedule, row_times_ms)
    return sorted(row_ms for row_ms in row_times_ms if not _is_due(timing, row_ms))


def _is_due(timing: Timing, at_ms: int) -> bool:
    """Return whether a cron expression is due at this time."""
    calendar = Calendar()
    if calendar.next_ms(timing, at_ms - 1) == at_ms:
        return True

    # Around a change of the clocks, the calendar finds some times only if it starts further back.
    zone = load_zone(timing.tz)
    start_ms = at_ms - CLOCK_CHANGE_MS
    if datetime_of(start_ms).astimezone(zone).utcoffset() == datetime_of(at_ms).astimezone(zone).utcoffset():
        return False
    due_ms = calendar.next_ms(timing, start_ms)
    while due_ms is not None and due_ms < at_ms:
        due_ms = calendar.next_ms(timing, due_ms)
    return due_ms == at_ms


def describe_extra_rows(schedule: ScheduleInfo, extra_times_ms: list[int]) -> str:
    """Return the warning about the rows from `list_extra_rows`, of which there must be at least one."""
    example = datetime_of(extra_times_ms[0]).astimezone(load_zone(schedule.tz)).isoformat()
    return (
        f"the schedule's present timing does not include {len(extra_times_ms):,} of the rows, such as {example}. "
        "They come from manual runs or an earlier timing, so a sum may count a period twice"
    )
