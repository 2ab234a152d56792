"""Writes CSV that spreadsheets open correctly, without reinterpreting strings.

Spreadsheets treat a string as a formula, number or date if it looks like one: "=1+1", "007", "1-2" or "MAR/17". Such a
string is prefixed with an apostrophe, which marks it as text. A byte order mark at the start of the file declares
UTF-8.

In many countries, a spreadsheet splits lines at semicolons or tabs. It then ignores the quotation marks around a cell,
so a part of the cell can start a new cell or row, as in "a;=3+3". A possible formula there gets an apostrophe too.
"""

import codecs
import json
import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from tempfile import TemporaryFile
from types import TracebackType
from typing import Any, Final, Self

from ..text.json_values import jsonable

CELL_MAX: Final = 32_767  # The most characters that Excel shows in a cell. A CSV file has no such limit.
LONG_CELLS: Final = (
    f"the file has whole values, but Excel cannot show a cell of over {CELL_MAX:,} characters: read it with pandas"
)
EXACT_MAX: Final = 10**15  # Spreadsheets keep only 15 digits of a number.
MONTH: Final = r"(jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz])[a-zä]*"
# The quantifiers are possessive, so that matching takes linear time.
MISREAD: Final = re.compile(
    r"[^\S\t\r]*+([=+\-@'\t\r].*|[.,:/ -]*+\d[\d.,:/ %-]*+(e[+-]?\d++|[ap]m?)?|true|false"
    rf"|\d++[-/. ]*+{MONTH}[-/. ]*+\d*+|{MONTH}[-/. ]*+\d++)\s*+",
    re.IGNORECASE | re.DOTALL,
)
_SEPARATOR: Final = r"[;\t\r\n]"
_FORMULA: Final = r"""(?:["']|[^\S\t\r\n])*+[=+\-@]"""
# A signed number, or a rule such as "-----" at the end of a line, starts like a formula but computes nothing.
_NO_FORMULA: Final = r" *+(?:[+-]\d[\d.,]*+(?:[eE][+-]?\d++)?(?:[\r\n]|\Z|[;\t][+-]?\d)|[=+-]++[\r\n])"
BEFORE_FORMULA: Final = re.compile(rf"{_SEPARATOR}(?={_FORMULA})(?!{_NO_FORMULA})")
INNER_APOSTROPHE: Final = re.compile(rf"(?<={_SEPARATOR})'(?={_FORMULA})")
# Releases before 0.11.0 cut long cells, and ended them in this way.
CUT_SUFFIX: Final = re.compile(r"\.\.\. \d+ characters left out\Z")
_ROW: Final = struct.Struct("<6Q")  # The numbers of cells and of bytes in the three parts of a row.


class Text(str):
    """A cell that its file stores as text, even if it looks like a number."""

    __slots__ = ()


def strip_apostrophe(text: str) -> str | None:
    """Return the string that `_convert_cell` has marked with apostrophes to give `text`, or else None."""
    if text[:1] != "'":
        return None
    original = INNER_APOSTROPHE.sub("", text[1:])
    return original if _is_misread(original) else None


def _is_misread(text: str) -> bool:
    """Return whether a spreadsheet could take a string, or a part of it, for something other than text."""
    return bool(MISREAD.fullmatch(text) or BEFORE_FORMULA.search(text))


def _convert_cell(value: Any, warnings: set[str]) -> str | int | float:
    """Return the contents of the cell for `value`.

    Numbers that a spreadsheet can hold exactly stay numbers. Other values become strings, with apostrophes if
    a spreadsheet would misread them. Any warnings are added to `warnings`.
    """
    if value is None:
        return ""
    if isinstance(value, float):
        return float(value)

    value = jsonable(value)
    if isinstance(value, bool):
        return "TRUE" if value else "FALSE"
    if isinstance(value, float) or (isinstance(value, int) and abs(value) < EXACT_MAX):
        return value

    if isinstance(value, str):
        text = value
    else:
        # The only separators in JSON are semicolons within strings. An escape hides them, and keeps the value exact.
        text = BEFORE_FORMULA.sub(r"\\u003b", json.dumps(value, ensure_ascii=False))

    if len(text) > CELL_MAX:
        warnings.add(LONG_CELLS)
    if not _is_misread(text):
        return text
    # The leading apostrophe also tells `strip_apostrophe` that the inner ones are not part of the value.
    return "'" + BEFORE_FORMULA.sub(r"\g<0>'", text)


class LateName(str):
    """The name of a column that follows all other columns of a table."""

    __slots__ = ()


class Spreadsheet:
    """Collects rows for a CSV file. Use it as a context manager.

    The columns are known only after the last row, so the rows are kept in a temporary file until then.
    """

    def __init__(self) -> None:
        self.warnings: set[str] = set()
        self._parts: tuple[list[str], ...] = [], [], []  # The ordinary, the appended and the late columns.
        self._names: set[str] = set()
        self._rows = TemporaryFile(buffering=1 << 20)  # noqa: SIM115  # closed by __exit__

    def add(self, row: Mapping[str, Any], appended: Mapping[str, Any] | None = None) -> None:
        """Add a row, given as a mapping from column names to values.

        The columns form three parts, in this order: the ordinary ones from `row`, those from `appended`, and the late
        ones, whose names are a `LateName`. Within each part, they are in the order of their first appearance.
        """
        cells = {**row, **appended} if appended else row
        if not cells.keys() <= self._names:
            # Add each new column to its part: 0 for the ordinary columns, 1 for the appended and 2 for the late.
            # `appended` comes first, so that a name that is in both mappings counts as appended.
            for part, names in (1, appended or ()), (0, row):
                for name in (name for name in names if name not in self._names):
                    self._parts[2 if type(name) is LateName else part].append(name)
                    self._names.add(name)

        # Store the three parts with their sizes, so that `lines` can pad each part for columns that appear later.
        ordinary_names, appended_names, late_names = self._parts
        ordinary_bytes = self._format_line(map(cells.get, ordinary_names))
        appended_bytes = b"," + self._format_line(map(cells.get, appended_names)) if appended_names else b""
        late_bytes = b"," + self._format_line(map(cells.get, late_names)) if late_names else b""
        self._rows.write(
            _ROW.pack(
                len(ordinary_names),
                len(ordinary_bytes),
                len(appended_names),
                len(appended_bytes),
                len(late_names),
                len(late_bytes),
            )
        )
        self._rows.write(ordinary_bytes + appended_bytes + late_bytes)

    def lines(self) -> Iterator[bytes]:
        """Yield the lines of the CSV file in UTF-8, with their line endings."""
        (ordinary_names, appended_names, late_names) = self._parts
        read = self._rows.read
        yield codecs.BOM_UTF8 + self._format_line(map(str, [*ordinary_names, *appended_names, *late_names])) + b"\r\n"

        # Pad each part of a row with empty cells for the columns that were added after the row. The first part has no
        # leading comma, so it counts as one cell even if it is empty.
        self._rows.seek(0)
        while head := read(_ROW.size):
            ordinary_count, ordinary_size, appended_count, appended_size, late_count, late_size = _ROW.unpack(head)
            line = read(ordinary_size) + b"," * (len(ordinary_names) - max(ordinary_count, 1))
            line += read(appended_size) + b"," * (len(appended_names) - appended_count)
            line += read(late_size) + b"," * (len(late_names) - late_count)
            yield (line if ordinary_names else line.removeprefix(b",")) + b"\r\n"

    def _format_line(self, values: Iterable[Any]) -> bytes:
        """Convert values to cells, and return them as one line of CSV without a line ending.

        Also updates `warnings`. The `csv` module is several times slower, because it examines each character. Cells
        with semicolons or tabs are quoted too, for spreadsheets that split at those as well as at commas.
        """
        texts = []
        for value in values:
            text = str(_convert_cell(value, self.warnings))
            has_separator = "," in text or ";" in text or "\t" in text or "\n" in text or "\r" in text
            if has_separator or '"' in text or text != text.strip():
                text = '"' + text.replace('"', '""') + '"'
            texts.append(text)
        return ",".join(texts).encode(errors="backslashreplace")  # File names may not be valid UTF-8.

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._rows.close()
