"""Durations and sizes as people write them."""

from collections.abc import Callable
from datetime import datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.common.errors import InvalidArgument
from penstock.common.units import (
    UNIT_BYTES,
    UNIT_MS,
    Duration,
    age_text,
    count_text,
    duration_ms,
    duration_text,
    rate_of,
    rate_text,
    size_bytes,
    size_text,
)
from penstock.protocol.kinds import Memory


@pytest.mark.parametrize(
    ("written", "ms"),
    [
        (0, 0), (1, 1_000), (0.25, 250), ("10s", 10_000), ("500ms", 500), ("1h30m", 5_400_000), ("1h 30m", 5_400_000),
        ("7d", 604_800_000), ("2w", 1_209_600_000), ("1.5s", 1_500), ("20", 20_000), ("0.5", 500),
        (timedelta(0), 0), (timedelta(days=1, microseconds=1_500), 86_400_002),
        ("7 d", 604_800_000), (" 1h  30 m ", 5_400_000), ("10S", 10_000), ("7 days", 604_800_000), ("5 Min", 300_000),
        ("1 hour, 30 minutes", 5_400_000), ("1 hr and 5 secs", 3_605_000), ("1,5h", 5_400_000), ("1.500s", 1_500),
        ("1 000ms", 1_000), ("1_000", 1_000_000), ("7\N{NO-BREAK SPACE}d", 604_800_000), ("\uff17\uff44", 604_800_000),
        ("\N{ZERO WIDTH NO-BREAK SPACE}5m", 300_000), ("PT5M", 300_000), ("p1dT12h", 129_600_000), ("P1W", 604_800_000),
        ("PT0,5S", 500), ("01:30:00", 5_400_000), ("2-12:00:00", 216_000_000),
        (str(timedelta(days=1, hours=2.5)), 95_400_000), (str(timedelta(seconds=0.25)), 250),
    ],
)  # fmt: skip
def test_durations(written: Duration, ms: int) -> None:
    assert duration_ms(written) == ms


@pytest.mark.parametrize(
    ("written", "why"),
    [
        ("5M", "minutes or months"), ("1H30M", "minutes or months"), ("1 month", "write days"), ("1y", "write days"),
        ("P1M", "no fixed length"), ("1,500ms", "1500 or 1.500"), ("1:30", "hours and minutes, or minutes"),
        ("1h30", "'30' has no unit"), ("500us", "'us' is not a unit"),
    ],
)  # fmt: skip
def test_what_has_two_meanings_is_no_duration_and_the_error_says_why(written: str, why: str) -> None:
    with pytest.raises(InvalidArgument, match=f"{why}.*for example 500ms, 10s, 1h30m or 7d"):
        duration_ms(written)


@given(st.integers(0, 10**15 - 1))
def test_a_duration_in_words_is_the_same_one(ms: int) -> None:
    assert duration_ms(duration_text(ms)) == ms


@pytest.mark.parametrize(("ms", "text"), [(0, "0s"), (5_400_000, "1h30m"), (1_209_600_500, "14d500ms")])
def test_a_duration_in_words_is_short(ms: int, text: str) -> None:
    assert duration_text(ms) == text


@pytest.mark.parametrize(
    "written",
    [
        -1, "-1s", "", " ", "s", "1 fortnight", "1e3s", "1s2", None, True, float("nan"), float("inf"), 1e13,
        b"1s", timedelta(milliseconds=-1), timedelta.max, "9" * 20, "9" * 400 + "w", datetime(2030, 1, 1),
        "P", "PT", "P1DT", "1.2.3s", "1 30m", "5\N{SUPERSCRIPT TWO}s", "\N{MINUS SIGN}5m", "7d ago", "1:75:00",
    ],
)  # fmt: skip
def test_what_is_no_duration_is_refused_by_name(written: object) -> None:
    with pytest.raises(InvalidArgument, match=r"patience is .*, which is not a duration"):
        duration_ms(written, "patience")  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("written", "size"),
    [
        (0, 0), (7, 7), ("7", 7), ("64MiB", 64 << 20), ("1GB", 10**9), ("1.5KiB", 1536), ("3 B", 3), ("2TiB", 2 << 40),
        ("64G", 64 << 30), ("64m", 64 << 20), ("4Gi", 4 << 30), ("1gb", 10**9), ("1 mib", 1 << 20), ("1 000", 1000),
        ("1,5 GiB", 3 << 29), ("100 bytes", 100),
    ],
)  # fmt: skip
def test_sizes(written: int | str, size: int) -> None:
    assert size_bytes(written) == size


@pytest.mark.parametrize("written", [-1, "-1", "", "MiB", "1,500MB", "1.5", 1.5, None, True, "1PB", b"1"])
def test_what_is_no_size_is_refused_by_name(written: object) -> None:
    with pytest.raises(InvalidArgument, match=r"room is .*, which is not a size"):
        size_bytes(written, "room")  # type: ignore[arg-type]


@pytest.mark.slow
@given(st.integers(0, 10**6), st.sampled_from(sorted(UNIT_MS)), st.integers(0, 10**6), st.sampled_from(sorted(UNIT_MS)))
def test_parts_of_a_duration_add_up(one: int, unit: str, two: int, other: str) -> None:
    assert duration_ms(f"{one}{unit}{two}{other}") == one * UNIT_MS[unit] + two * UNIT_MS[other]


@given(st.integers(0, 10**6), st.sampled_from(sorted(UNIT_BYTES)))
def test_sizes_are_whole_multiples_of_their_unit(number: int, unit: str) -> None:
    assert size_bytes(f"{number}{unit}") == number * UNIT_BYTES[unit]


@pytest.mark.parametrize(
    ("written", "rate"),
    [
        ("100/s", (100, 1000)), ("10/m", (10, 60_000)), ("3 / 10s", (3, 10_000)), ("1/1h30m", (1, 5_400_000)),
        ("100 / Sec", (100, 1000)), ("10 per minute", (10, 60_000)), ("1 000/s", (1000, 1000)),
    ],
)  # fmt: skip
def test_rates(written: str, rate: tuple[int, int]) -> None:
    assert rate_of(written) == rate


@pytest.mark.parametrize(
    "written", ["", "100", 100, None, "0/s", "-1/s", "1.5/s", "1/", "1/x", "1/0s", "/s", "1/s/s", "1,000/s", "9/M"]
)
def test_what_is_no_rate_is_refused_by_name(written: object) -> None:
    with pytest.raises(InvalidArgument, match=r"my rate is .*100/s"):
        rate_of(written, "my rate")  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("function", "figures"),
    [
        (count_text, {0: "0", 99_999: "99,999", 125_300: "125k", 999_700: "1.0M", 12_345_678: "12M", 10**12: "1,000G"}),
        (rate_text, {0: "0", 0.04: "0", 0.44: "0.4", 9.97: "10", 104.4: "104", 999.7: "1.0k", 12_345: "12k"}),
        (size_text, {0: "0 B", 1023: "1,023 B", 1024: "1 KiB", 1536: "1.5 KiB", 2**20 - 1: "1 MiB",
                     200 << 30: "200 GiB"}),
        (age_text, {0.012: "12 ms", 0.444: "0.44 s", 5.83: "5.8 s", 9.97: "10 s", 99.6: "1.7 min", 11_520: "3.2 h"}),
        (age_text, {171_000: "2 d", 432_000: "5 d", 10_000_000: "116 d"}),
    ],
)  # fmt: skip
def test_figures_for_people_are_short(function: Callable[[float], str], figures: dict[float, str]) -> None:
    assert {figure: function(figure) for figure in figures} == figures


def test_a_small_number_for_memory_was_meant_in_mb_as_batch_managers_have_it() -> None:
    kind = Memory(0)
    assert [kind.pack(given, "memory") for given in ("4000M", "4194304", "0", 4000)] == [4000 << 20, 4 << 20, 0, 4000]
    with pytest.raises(InvalidArgument, match=r"memory is '64000', which is not a size.*write 64000M"):
        kind.pack("64000", "memory")
