"""Times as people write them."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.common.errors import InvalidArgument
from penstock.common.text.moments import next_moment, parse_relative_time, past_moment
from penstock.common.units import moment_ms, moment_text

NOW = datetime(2030, 6, 12, 14, 30, 15, tzinfo=ZoneInfo("Europe/Berlin"))  # two hours before UTC
IN_BOTH = {
    "2030-06-12T18:00": "2030-06-12T18:00+02:00",
    "2030-01-31 08:00": "2030-01-31T08:00+01:00",
    "20300612T180000": "2030-06-12T18:00+02:00",
    "2030-06-12": "2030-06-12T00:00+02:00",
    "2030-06-12T18:00Z": "2030-06-12T18:00+00:00",
    "2030-06-12t18:00:00.5z": "2030-06-12T18:00:00.5+00:00",
    "2030-06-12 18:00:00 UTC": "2030-06-12T18:00+00:00",
    "2030-06-12 18:00 -0500": "2030-06-12T18:00-05:00",
    "2030\N{EN DASH}06\N{EN DASH}12\N{NO-BREAK SPACE}18:00": "2030-06-12T18:00+02:00",
    "2030-6-2 8:00": "2030-06-02T08:00+02:00",
    "2030-06-12 at 6 pm": "2030-06-12T18:00+02:00",
    "2030-06-12, 6:30PM Z": "2030-06-12T18:30+00:00",
    "2030-6-12": "2030-06-12T00:00+02:00",
    "today 18:00": "2030-06-12T18:00+02:00",
    "Tomorrow at 8 am": "2030-06-13T08:00+02:00",
    "now": "2030-06-12T14:30:15+02:00",
    "1900000000": "2030-03-17T17:46:40+00:00",
    "1900000000.25": "2030-03-17T17:46:40.25+00:00",
    "1900000000250": "2030-03-17T17:46:40.25+00:00",
}
IN_THE_PAST = {
    "0": "1970-01-01T00:00+00:00",
    "14:00": "2030-06-12T14:00+02:00",
    "2pm": "2030-06-12T14:00+02:00",
    "12:00Z": "2030-06-12T12:00+00:00",
    "yesterday 18:00": "2030-06-11T18:00+02:00",
    "15m": "2030-06-12T14:15:15+02:00",
    "15 min ago": "2030-06-12T14:15:15+02:00",
    "-7 d": "2030-06-05T14:30:15+02:00",
}
TO_COME = {
    "14:00": "2030-06-13T14:00+02:00",
    "18:00": "2030-06-12T18:00+02:00",
    "12 AM": "2030-06-13T00:00+02:00",
    "+15m": "2030-06-12T14:45:15+02:00",
    "in 1 hour": "2030-06-12T15:30:15+02:00",
}


@pytest.mark.parametrize(("written", "iso"), [*IN_BOTH.items(), *IN_THE_PAST.items()])
def test_times_in_the_past(written: str, iso: str) -> None:
    assert past_moment(written, NOW) == datetime.fromisoformat(iso)


@pytest.mark.parametrize(("written", "iso"), [*IN_BOTH.items(), *TO_COME.items()])
def test_times_to_come(written: str, iso: str) -> None:
    assert next_moment(written, NOW) == datetime.fromisoformat(iso)


@pytest.mark.parametrize(
    ("written", "why"),
    [
        ("1830", "write 18:30"),
        ("18.00", "write 18:00"),
        ("2026", "write 2026-01-01 or 20:26"),
        ("20301231", "write 2030-12-31"),
        ("203012311800", "write 2030-12-31T18:00"),
        ("20301231180000", "write 2030-12-31T18:00:00"),
        ("3012311800", "write 2030-12-31T18:00"),  # or a second in the year 2065
        ("12345", "seconds since 1970"),
        ("tomorrow", "with the time of day"),
        ("5M", "minutes or months"),
        ("2030-13-01", "month must be"),
        ("25:00", "hour must be"),
        ("13pm", "from 1 to 12"),
        ("2030-10-27T02:30", "clocks are changed"),
        ("2030-03-31T02:30", "clocks are changed"),
        ("2030-06-12 18.30", ""),
        ("2030-06-12 8", "write 08:00"),
        ("2030-06-31 8:00", "day (is out of|.*must be in) range"),
        ("12.6.2030 18:00", "write 2030-06-12 18:00"),
        ("06/12/2030", ""),
        ("18:00 CET", r"time zone as Z or \+01:00"),
        ("", ""),
        ("soon", ""),
    ],
)
def test_what_may_mean_something_else_is_no_time(written: str, why: str) -> None:
    for read in (past_moment, next_moment):
        with pytest.raises(InvalidArgument, match=rf"since is .*, which is not a time.*{why}.*for example 2030-01-31T"):
            read(written, NOW, "since")


@pytest.mark.parametrize("written", ["18:00", "+15m", "in 15m"])
def test_what_has_not_come_yet_is_not_in_the_past(written: str) -> None:
    with pytest.raises(InvalidArgument, match=r"that is later today|it is in the future"):
        past_moment(written, NOW)


@pytest.mark.parametrize(
    ("written", "why"),
    [
        ("yesterday 18:00", "in the past"),
        ("today 10:00", "in the past"),
        ("-15m", "in the past"),
        ("15m", r"write \+15m"),
        ("0", ""),
    ],
)
def test_nothing_is_planned_for_the_past(written: str, why: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"is not a time.*{why}"):
        next_moment(written, NOW)


def test_a_program_means_the_first_of_two_equal_local_times() -> None:
    at = next_moment("2030-10-27T02:30", NOW, by_program=True)
    assert at.astimezone(UTC) == datetime(2030, 10, 27, 0, 30, tzinfo=UTC)


@pytest.mark.slow
@given(st.integers(10**12, 7 * 10**12))
def test_a_time_can_be_read_as_it_is_shown(at_ms: int) -> None:
    assert moment_ms(past_moment(str(at_ms), NOW), "at") == at_ms
    assert moment_ms(past_moment(moment_text(at_ms), NOW), "at") == at_ms // 1000 * 1000
    assert moment_ms(past_moment(datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(), NOW), "at") == at_ms


@given(st.timedeltas(timedelta(0), timedelta(days=9999)), st.sampled_from(["", " ", "\N{NO-BREAK SPACE}", "\t"]))
def test_an_age_is_as_long_as_the_duration(age: timedelta, space: str) -> None:
    age -= timedelta(microseconds=age.microseconds)
    assert past_moment(f"{age.days}{space}d {age.seconds}{space}S", NOW) == NOW.astimezone(UTC) - age


@pytest.mark.parametrize(
    ("written", "seconds"),
    [("now", 0), ("+15m", 900), ("in 5 min", 300), ("15m", None), ("-15m", None), ("15m ago", None), ("18:00", None)],
)
def test_a_time_may_be_a_distance_from_now(written: str, seconds: int | None) -> None:
    assert parse_relative_time(written) == (None if seconds is None else timedelta(seconds=seconds))
