"""However a value is typed, copied or saved, it means the same, or it is refused."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.common.errors import InvalidArgument
from penstock.common.text.moments import next_moment, past_moment
from penstock.common.units import (
    UNIT_BYTES,
    UNIT_MS,
    UNIT_WORDS,
    age_text,
    duration_ms,
    duration_text,
    rate_of,
    size_bytes,
    size_text,
)

NOW = datetime(2030, 6, 12, 14, 30, tzinfo=UTC)
WIDE = {code: code + 0xFEE0 for code in range(0x21, 0x7F)}
SPACES = " \t\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}\N{THIN SPACE}"
MARKS = "\N{ZERO WIDTH SPACE}\N{ZERO WIDTH NO-BREAK SPACE}\N{LEFT-TO-RIGHT MARK}\N{SOFT HYPHEN}"
REWRITTEN: tuple[Callable[[str], str], ...] = (
    str.upper, str.lower, str.swapcase, str.title, lambda text: text.translate(WIDE), lambda text: f" {text}\r\n",
    lambda text: text.replace(".", ","), lambda text: text.replace("-", "\N{EN DASH}"),
)  # fmt: skip

ways = st.tuples(st.sampled_from(REWRITTEN), st.sampled_from(SPACES + MARKS), st.integers(0, 30))
durations = st.integers(0, 10**10).map(duration_text) | st.builds(
    "{}{}{}".format,
    st.decimals(0, 1000, places=2),
    st.sampled_from(["", " "]),
    st.sampled_from([*UNIT_MS, *(word for words in UNIT_WORDS.values() for word in words)]),
)
sizes = st.builds("{}{}".format, st.integers(0, 10**6), st.sampled_from(["", *UNIT_BYTES]))
rates = st.builds("{}/{}".format, st.integers(1, 10**6), st.sampled_from(["s", "m", "h", "10s", "minute", "1h30m"]))
moments = st.datetimes(datetime(2001, 9, 10), datetime(2099, 1, 1), timezones=st.just(UTC)).flatmap(
    lambda at: st.sampled_from(
        [at.isoformat(), f"{at:%Y-%m-%d %H:%M}", f"{at:%Y%m%dT%H%M%S}Z", f"{at.timestamp():.3f}", f"{at:%Y-%m-%d}"]
    )
)
times = moments | st.sampled_from(["14:15", "tomorrow 08:00", "yesterday 6 pm", "15 min ago", "+15m", "7d", "0", "now"])


def readings(read: Callable[[str], Any], written: str, way: tuple[Callable[[str], str], str, int]) -> set[Any]:
    """What the text means as it is, and written in another way; without the ways that are refused."""
    rewrite, added, place = way
    found, refusals = set(), []
    for text in (written, rewrite(written), written[:place] + added + written[place:]):
        try:
            found.add(read(text))
        except InvalidArgument as fault:
            refusals.append(fault)
    assert all("is not a" in fault.message and "give" in fault.hint for fault in refusals)
    return found


@pytest.mark.slow
@given(durations, ways)
def test_a_duration(written: str, way: Any) -> None:
    assert len(readings(duration_ms, written, way)) == 1


@given(sizes, ways)
def test_a_size(written: str, way: Any) -> None:
    assert len(readings(size_bytes, written, way)) == 1


@given(rates, ways)
def test_a_rate(written: str, way: Any) -> None:
    assert len(readings(rate_of, written, way)) == 1


@pytest.mark.slow
@given(times, ways)
def test_a_time(written: str, way: Any) -> None:
    assert len(readings(lambda text: past_moment(text, NOW), written, way)) <= 1
    assert len(readings(lambda text: next_moment(text, NOW), written, way)) <= 1


@given(st.integers(0, 10**10))
def test_a_figure_that_somebody_copies_is_what_it_showed_or_refused(number: int) -> None:
    """Up to the digits that it leaves out."""
    for read, shown, value in (
        (duration_ms, age_text(number / 1000), number),
        (size_bytes, size_text(number), number),
        (duration_ms, str(timedelta(milliseconds=number)), number),
    ):
        for found in readings(read, shown, (str, "", 0)):
            assert abs(found - value) <= max(value / 4, 50), shown
