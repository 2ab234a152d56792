"""docs/reference/values.md says what the readers of values do. Each failure shows what the page should have."""

import re
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import click
import pytest

from penstock.cli.main import cli
from penstock.common.errors import InvalidArgument
from penstock.common.text.endpoints import read_all
from penstock.common.text.moments import next_moment, past_moment
from penstock.common.text.ssh_addresses import to_reach
from penstock.common.units import (
    UNIT_MS,
    UNIT_WORDS,
    duration_ms,
    duration_text,
    rate_of,
    size_bytes,
)

PAGE = (Path(__file__).parents[2] / "docs" / "reference/values.md").read_text()
NOW = datetime(2030, 6, 12, 14, 30, tzinfo=ZoneInfo("Europe/Berlin"))
# The page has no room for these spellings. Each has the same meaning as its key, which the page shows.
OTHER_SPELLINGS = {
    "90": ["1,5 min", "1 minute and 30 seconds"],
    "7d": ["7 days"],
    "64G": ["64 gib"],
    "64GB": ["64 gb"],
    "1536": ["1,5 K", "1 536 bytes"],
    "100/s": ["100 / sec"],
    "10/m": ["10 per minute"],
    "2030-06-12T18:00": ["2030-6-12 6pm", "20300612T1800", "2030-06-12 16:00:00 UTC"],
    "15m": ["-15m"],
    "+15m": ["2:45 pm"],
    "10.0.0.1:7470": ["TCP://10.0.0.1:7470"],
}
# The page leaves these cases to the error messages.
REFUSED = {
    "Durations": {
        "5M": "M could be minutes or months",
        "1,500ms": "1,500 could be 1500 or 1.500",
        "1:30": "it could be hours and minutes, or minutes and seconds",
        "1h30": "'30' has no unit",
        "3 months": "months and years have no fixed length",
        "1y": "months and years have no fixed length",
    },
    "Times": {
        "1830": "write 18:30",
        "18.30": "write 18:30",
        "20301231": "write 2030-12-31",
        "31.12.2030": "write 2030-12-31",
        "18:00 CET": "write the time zone as Z or +01:00",
        "tomorrow": "write tomorrow 08:00, with the time of day",
        "2030-10-27T02:30": "clocks are changed then; add the time zone, such as +01:00",
    },
    "Addresses of brokers": {
        "tcp://10.0.0,1:7470": "there is a comma where a dot belongs",
        "tcp://10.0.0.1": "it has no port",
        "tcp://10.0.0.1:7470/": "there is a slash at its end",
        "::1:7470": "an IPv6 address needs brackets",
        "http://10.0.0.1:7475": "http:// does not lead to a broker",
        "ssh://ana:secret@login.example.org": "it has a password in it",
    },
}


def rows(heading: str, column: str, number: int = 0) -> list[tuple[str, str]]:
    """The rows of the table below this heading whose first column has this title."""
    (part,) = re.findall(rf"^## {heading}\n(.*?)(?=^## |\Z)", PAGE, re.MULTILINE | re.DOTALL)
    tables = re.findall(rf"^\| {column} \|.*\n\|[-|]+\|\n((?:\|.*\n)+)", part, re.MULTILINE)
    return [tuple(line.strip("|").strip().split(" | ")) for line in tables[number].splitlines()]


def rate(written: str) -> str:
    count, period_ms = rate_of(written)
    return f"{count} in {duration_text(period_ms)}"


def local(read: Callable[[str, datetime], datetime]) -> Callable[[str], str]:
    return lambda written: read(written, NOW).astimezone(NOW.tzinfo).isoformat(timespec="minutes")


@pytest.mark.parametrize(
    ("heading", "number", "read"),
    [
        ("Durations", 0, lambda written: duration_text(duration_ms(written))),
        ("Sizes", 0, lambda written: str(size_bytes(written))),
        ("Rates", 0, rate),
        ("Times", 0, local(past_moment)),
        ("Times", 0, local(next_moment)),
        ("Times", 1, local(past_moment)),
        ("Times", 2, local(next_moment)),
        ("Addresses of brokers", 0, lambda written: ", ".join(read_all([written], "endpoint", to_reach))),
    ],
)
def test_examples_mean_what_the_page_says(heading: str, number: int, read: Callable[[str], str]) -> None:
    for written, meaning in rows(heading, "Value", number):
        examples = re.findall(r"`(.+?)`", written)
        assert examples
        examples += [other for example in examples for other in OTHER_SPELLINGS.get(example, [])]
        assert {example: read(example) for example in examples} == dict.fromkeys(examples, meaning)


@pytest.mark.parametrize(
    ("heading", "read"),
    [
        ("Durations", duration_ms),
        ("Times", lambda written: past_moment(written, NOW)),
        ("Times", lambda written: next_moment(written, NOW)),
        ("Addresses of brokers", lambda written: read_all([written], "endpoint", to_reach)),
    ],
)
def test_an_unclear_value_is_refused_with_the_reason(heading: str, read: Callable[[str], Any]) -> None:
    for example, why in REFUSED[heading].items():
        with pytest.raises(InvalidArgument, match=re.escape(why)):
            read(example)


def test_the_page_shows_a_form_of_each_other_spelling() -> None:
    assert [shown for shown in OTHER_SPELLINGS if f"`{shown}`" not in PAGE] == []


def test_a_duration_may_have_thousands_or_a_fraction() -> None:
    assert {duration_ms(written) for written in ("1 500 ms", "1500ms", "1.500s")} == {1500}


def test_the_units() -> None:
    assert re.findall(r"`(\w+)`", re.search("The units are .*", PAGE)[0]) == [*UNIT_MS]
    for unit, words in UNIT_WORDS.items():
        assert {duration_ms(f"1 {word}{ending}") for word in words for ending in ("", "s")} == {UNIT_MS[unit]}
    for power, letter in enumerate("KMGT", 1):
        assert [size_bytes(f"1{letter}{ending}") for ending in ("B", "iB", "")] == [1000**power, *[1024**power] * 2]


# -- the options of commands -------------------------------------------------------------------------------------------


def options(command: click.Command) -> Iterator[tuple[str, click.Option]]:
    """All options that read such a value, with the name of the value."""
    if isinstance(command, click.Group):
        for each in command.commands.values():
            yield from options(each)
    for option in command.params:
        if isinstance(option, click.Option):
            yield option.metavar or option.type.name.upper(), option


READERS: dict[str, Callable[[str], Any]] = {
    "DURATION": duration_ms,
    "SIZE": size_bytes,
    "RATE": rate_of,
    "TIME": lambda written: past_moment(written, datetime(2040, 1, 1)),
    "ENDPOINT": to_reach,
    "POSITION": lambda written: written in ("earliest", "latest") or past_moment(written, datetime(2040, 1, 1)),
}


def test_each_kind_of_value_is_the_placeholder_of_an_option() -> None:
    assert READERS.keys() <= {name for name, option in options(cli) if not option.hidden}


@pytest.mark.parametrize("value", READERS)
def test_the_help_of_each_such_option_has_an_example(value: str) -> None:
    context = click.Context(cli)
    for name, option in options(cli):
        if name == value and not option.hidden:
            _, text = option.get_help_record(context) or ("", "")
            assert any(map(is_read_by(READERS[value]), re.findall(r"tcp://[\w.:]+\d|\d[\w:/-]*\w|earliest", text))), (
                option.opts,
                text,
            )


def is_read_by(read: Callable[[str], Any]) -> Callable[[str], bool]:
    def check(written: str) -> bool:
        try:
            read(written)
        except InvalidArgument:
            return False
        return True

    return check
