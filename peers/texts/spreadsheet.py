"""CSV that a spreadsheet opens as it is, and whose texts stay texts.

Spreadsheets take a text for a formula, a number or a date if it looks like one: "=1+1", "007", "1-2", "MAR/17". Such a
text gets an apostrophe in front, which means "this is a text" there. A mark at the beginning of the file says that it
is UTF-8.
"""

from __future__ import annotations

import csv
import io
import json
import re
from collections.abc import Iterator, Mapping
from tempfile import TemporaryFile
from types import TracebackType
from typing import Any, Final, Self

MARK: Final = "\ufeff"
CELL_MAX: Final = 32_000  # characters; a spreadsheet has room for 32,767, and loses the others
EXACT_MAX: Final = 10**15  # the numbers of spreadsheets have 15 digits
MONTH: Final = r"(jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz])[a-zä]*"
MISREAD: Final = re.compile(
    r"\s*([=+\-@'\t\r].*|[\d.,:/ -]*\d[\d.,:/ %-]*(e[+-]?\d+|[ap]m?)?|true|false"
    rf"|\d+[-/. ]*{MONTH}[-/. ]*\d*|{MONTH}[-/. ]*\d+)\s*",
    re.IGNORECASE | re.DOTALL,
)


def cell(value: Any) -> str | int | float:
    """A value as JSON has it, for one cell. Lists and maps become JSON."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "TRUE" if value else "FALSE"
    if isinstance(value, float) or (isinstance(value, int) and abs(value) < EXACT_MAX):
        return value
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    if len(text) > CELL_MAX:
        text = f"{text[:CELL_MAX]}... {len(text) - CELL_MAX} characters left out"
    return f"'{text}" if MISREAD.fullmatch(text) else text


class Spreadsheet:
    """Rows of a CSV file. Its columns are known when the last row is there; until then, a temporary file has them. Use
    it in a `with`."""

    def __init__(self) -> None:
        self._columns: dict[str, None] = {}  # a set that keeps its order
        self._rows = TemporaryFile("w+", encoding="utf-8", newline="\n")  # noqa: SIM115  # closed by __exit__

    def add(self, row: Mapping[str, Any]) -> None:
        """Add a row of values as JSON has them, by column."""
        self._columns |= dict.fromkeys(row)
        self._rows.write(json.dumps({name: cell(value) for name, value in row.items()}) + "\n")

    def lines(self) -> Iterator[str]:
        """The text of the file, with its line ends."""
        yield MARK + _line([str(cell(name)) for name in self._columns])
        self._rows.seek(0)
        for row in map(json.loads, self._rows):
            yield _line([row.get(name, "") for name in self._columns])

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._rows.close()


def _line(cells: list[Any]) -> str:
    line = io.StringIO(newline="")
    csv.writer(line).writerow(cells)
    return line.getvalue()
