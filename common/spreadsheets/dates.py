"""Reads the dates in a column of a table, whose format is chosen for the whole column."""

import re
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from typing import Final

from ..errors import InvalidArgument, shown
from .table_file import TableFile

# A date with points has its day first. A year of two digits is left out, because its century would be a guess.
FORMATS: Final = (
    "%d.%m.%Y", "%d/%m/%Y", "%m/%d/%Y", "%d-%m-%Y", "%m-%d-%Y", "%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d",
    "%d %b %Y", "%d %B %Y", "%d-%b-%Y", "%b %d, %Y", "%B %d, %Y", "%b %d %Y", "%B %d %Y",
)  # fmt: skip
TIME_FORMATS: Final = ("", " %H:%M", " %H:%M:%S", " %I:%M %p", " %I:%M:%S %p")


def choose_date_format(table: TableFile, column: int) -> str:
    """Return the format that reads the most cells from the top. Raises InvalidArgument if two formats disagree."""
    formats = [*FORMATS]
    first_lines = dict[str, int]()  # The line of each different date that is not in ISO format.
    for number, cells in table:
        text = cells[column]
        if text and text not in first_lines and parse_iso_date(text) is None:
            # A cell that no remaining format reads is a missing value, or is reported when it is converted.
            if fitting_formats := [date_format for date_format in formats if parse_date(text, date_format)]:
                formats = fitting_formats
                first_lines[text] = number
            if len(formats) == 1:
                break

    for text, number in first_lines.items():
        formats_by_date = {parse_date(text, date_format): date_format for date_format in formats}
        if len(formats_by_date) > 1:
            raise InvalidArgument(
                f"{table.describe_position(number, column)}: the date {shown(text)} can be read in two ways",
                "give " + " or ".join(f"--date-format {date_format!r}" for date_format in formats_by_date.values()),
            )
    return formats[0]


def parse_iso_date(text: str) -> datetime | None:
    """Parse a date in ISO format, which a time of day may follow. Return None for other text."""
    with suppress(ValueError):
        return datetime.fromisoformat(text)
    return None


@lru_cache(maxsize=4096)
def parse_date(text: str, date_format: str) -> datetime | None:
    """Parse a date in `date_format` or in ISO format, which a time of day may follow. Return None for other text."""
    iso_date = parse_iso_date(text)
    if iso_date and date_format in FORMATS:  # None of these formats contradicts ISO, which is far quicker to parse.
        return iso_date
    for time_format in TIME_FORMATS:
        with suppress(ValueError, re.PatternError):  # `date_format` may have the hours already.
            return datetime.strptime(text, date_format + time_format)
    return iso_date
