"""Decides what the cells of a table mean: which columns hold numbers, and how each cell becomes an argument.

The "kind" of a column is the type to which its cells are converted. A "mark" is a decimal separator. Both are inferred
from a few samples of each column: the first cell of each `Form`.
"""

import math
import re
import shlex
import typing
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from typing import Any, Final, NamedTuple
from uuid import UUID

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets.csv_rows import Line
from ...common.spreadsheets.csv_writer import Text
from ...common.spreadsheets.dates import choose_date_format, parse_date
from ...common.spreadsheets.numerals import MISSING_MARKERS, NOT_FINITE, Number, guess_decimal_mark, normalize_number
from ...common.spreadsheets.table_file import Cell, TableFile
from ...protocol.digits import WrittenFloat, parse_float
from ..common.json_text import parse_arguments

ANY: Final = "any"  # The kind of a column in which each cell is a number if it looks like one.
NUMBER: Final = "number"  # The kind of a column of numbers, in which each is an integer if it looks like one.
REAL: Final = "real"  # The kind of a column of floats, except for the integers that no float holds exactly.
DURATION: Final = "duration"  # The kind of a column of durations or times of day, such as 90, 10m or 14:30.
NUMERIC_KINDS: Final = ("int", "float", "decimal", NUMBER, ANY, DURATION)
LABEL: Final = "label"  # The kind of a column that is only shown with the results.
WORD: Final = "word"  # The kind of a column whose cells are words of a command, and labels too.
NUMBER_LENGTH_MAX: Final = 400  # A longer cell is not a number.
SHORT_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,17}")
BOOLEAN_WORDS: Final = {"true": True, "false": False, "wahr": True, "falsch": False, "vrai": True, "faux": False}
# These words are booleans only in a column that is declared to hold booleans.
ANSWERS: Final = {"yes": True, "no": False, "1": True, "0": False, "ja": True, "nein": False}
# A postcode or a phone number. As a number, it would lose its leading zeros or its plus sign.
CODE: Final = re.compile(r"0\d+|\+\d{7,}")
VERSION: Final = re.compile(r"\d+\.[1-9]0")  # 3.10 may be a price, or a version that differs from 3.1.
# Excel and pandas save a long integer like this, without its last digits.
ROUNDED: Final = re.compile(r"-?\d\.(\d{3,5}E\+[1-9]\d|\d{12,}[eE]\+(1[6-9]|[2-9]\d))")
EXAMPLES: Final = {
    "int": "an integer with all its digits", "float": "a number", "bool": "true or false",
    "date": "a date such as 2026-03-01, name its format as in --date-format '%m/%d/%y'",
    "datetime": "a time such as 2026-03-01 14:30, name its format as in --date-format '%m/%d/%y %H:%M'",
}  # fmt: skip


class Form(NamedTuple):
    """How a cell is written. All cells of one form say the same about their column."""

    category: str  # "number", "flag" (a boolean), "not finite", "code" (see CODE) or "word".
    is_text: bool = False  # Whether the file stores the cell as text.
    signs: str = ""  # The characters of a number other than digits.
    mark: tuple[str, bool] | None = None  # The result of `guess_decimal_mark`.
    is_exact: bool = True  # Whether printing the number gives the digits that were typed.


INTEGER_FORM: Final = Form("number")


def kind_of(annotation: Any) -> str | None:
    """Return the kind of column that fits a type annotation, or None if the annotation does not decide it."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is typing.Annotated:
        return kind_of(arguments[0])
    if origin is typing.Literal:
        return _merge_kinds({kind_of(type(value)) for value in arguments if value is not None})
    if origin is typing.Union:
        return _merge_kinds({kind_of(member_type) for member_type in arguments if member_type is not type(None)})

    cls = origin or annotation
    if annotation in (Any, object, None) or not isinstance(cls, type):
        return None
    if issubclass(cls, Enum):
        return _merge_kinds({kind_of(type(member.value)) for member in cls})
    if issubclass(cls, Decimal):
        return "decimal"
    if issubclass(cls, (timedelta, time)):
        return DURATION
    if issubclass(cls, (PurePath, UUID)):
        return "str"
    # bool comes before int and datetime before date, because they are subclasses. Other classes are read as JSON.
    return next((base.__name__ for base in (bool, int, float, str, datetime, date) if issubclass(cls, base)), "json")


def _merge_kinds(kinds: set[str | None]) -> str | None:
    if kinds == {"int", "float"}:
        return "float"
    if len(kinds) == 1:
        return kinds.pop()
    return ANY


class Cells:
    """Converts the rows of a table. The constructor and the methods raise InvalidArgument."""

    def __init__(
        self, table: TableFile, declared: Mapping[int, str | None], mark: str | None, date_format: str | None
    ) -> None:
        """Read the table once to choose the kind of each column and the decimal separator.

        `declared` maps each column that is to be converted to its kind. The kind is inferred for None, LABEL and WORD,
        and so are `mark` and `date_format` if they are None. `note` tells how numbers in other notations are read.
        """
        self._table = table
        samples = _collect_samples(table, [column for column in declared if declared[column] not in ("str", "json")])
        self._kinds = {
            column: self._infer_kind(samples[column], kind) if kind in (None, LABEL, WORD) else str(kind)
            for column, kind in declared.items()
        }

        numeric_columns = [column for column, kind in self._kinds.items() if kind in NUMERIC_KINDS]
        self._mark = mark or table.find_decimal_mark(
            (cell for column in numeric_columns for form, cell in samples[column].items() if form.mark),
            "name the decimal separator: --decimal , or --decimal ., or keep a column as typed with --type COLUMN=str",
        )
        self._verbatim_columns = set[int]()  # Labels stay as they were typed if converting would change their digits.
        for column in numeric_columns:
            if declared[column] is None:
                numbers = [normalize_number(cell.text, self._mark) or "" for cell in samples[column].values()]
                self._kinds[column] = "int" if all(number.lstrip("+-").isdecimal() for number in numbers) else REAL
            elif declared[column] in (LABEL, WORD) and not all(form.is_exact for form in samples[column]):
                self._verbatim_columns.add(column)
        self.note = self._describe_readings(samples, declared, numeric_columns)

        date_columns = [column for column, kind in self._kinds.items() if kind in ("date", "datetime")]
        self._date_formats = {column: date_format or choose_date_format(table, column) for column in date_columns}
        if date_format and not date_columns:
            raise InvalidArgument(
                f"--date-format is given, but no column of {table.name} is declared to hold dates",
                "give --type COLUMN=date, or --tasks with a parameter that is annotated as a date",
            )

    def read_values(self, line: Line) -> dict[str, Any]:
        """Return the values of a row by name. Empty cells are left out, and so is n/a unless its column allows text."""
        values = {}
        for column, kind in self._kinds.items():
            text = line.cells[column]
            if kind == "str":
                if text:
                    values[self._table.names[column]] = str(text)
                continue
            if type(text) is str:  # Quotation marks may have kept spaces, which only strings need.
                text = text.strip()
            is_marker = text.lower() in MISSING_MARKERS and kind != ANY and (kind, text) != ("json", "null")
            if text and not is_marker:
                values[self._table.names[column]] = self._read_value(line.number, column, kind, text)
        return values

    def read_words(self, line: Line) -> dict[str, str]:
        """Return the cells of a row as words of a command. A number keeps its digits, but gets a decimal point."""
        words = {}
        for column, kind in self._kinds.items():
            text = line.cells[column]
            if kind in ("int", "float", NUMBER) and not text.endswith("%"):
                text = normalize_number(text, self._mark) or text
            words[self._table.names[column]] = str(text)
        return words

    def _infer_kind(self, samples: Mapping[Form, Cell], role: str | None) -> str:
        """Return "bool", "str" or NUMBER as the kind of a column, whose `role` is LABEL, WORD or None."""
        first_cells = {form.category: samples[form] for form in reversed([*samples])}
        if first_cells.keys() == {"flag"}:
            return "bool"
        if "code" in first_cells or all(form.is_text for form in samples):
            return "str"
        if not (word := first_cells.get("word") or first_cells.get("flag")):
            return NUMBER

        # "Nan" may be a name among words, but not among booleans.
        number = first_cells.get("number") or ("word" not in first_cells and first_cells.get("not finite"))
        # Labels may mix words and numbers, and so may the words of a command unless a number has a comma.
        may_mix = role == LABEL or (role == WORD and not any("," in form.signs for form in samples))
        if number and not may_mix:
            raise InvalidArgument(
                f"{self._table.describe_position(word.line, word.column)} has {shown(word.text)}, "
                f"but line {number.line} has {shown(number.text)}",
                "correct the cell or empty it, pass the column as strings with "
                f"{format_type_option(self._table, word.column)}, or name the header with --header-line",
            )
        return "str"

    def _describe_readings(
        self, samples: Mapping[int, Mapping[Form, Cell]], declared: Mapping[int, str | None], columns: list[int]
    ) -> str:
        """Return a note that shows, for each column, how its first number in another notation is read, or else ""."""
        readings = dict[int, str]()
        for column in (column for column in columns if declared[column] != LABEL):
            for _, _, text in samples[column].values():
                number = normalize_number(text, self._mark)
                if declared[column] is None and VERSION.fullmatch(text):
                    number = text.rstrip("0")
                is_kept = column in self._verbatim_columns and text.endswith("%")
                if number not in (None, text.strip()) and not is_kept:
                    readings.setdefault(column, f"{shown(text)} as {number} in {self._table.names[column]!r}")
        for column, cells in samples.items():
            flag = next((cell for form, cell in cells.items() if form.category == "flag"), None)
            if flag and declared[column] is None and self._kinds[column] == "str":
                readings[column] = f"{shown(flag.text)} as text in {self._table.names[column]!r}, which has other words"
        if not readings:
            return ""
        option = format_type_option(self._table, min(readings))
        return f"reading {', '.join(readings.values())}; {option} keeps the text"

    def _read_value(self, line: int, column: int, kind: str, text: str) -> Any:
        """Return the value of a filled cell in a column of this kind."""
        if kind == "int" and SHORT_INTEGER.fullmatch(text):  # This is a shortcut for the most common cell.
            return int(text)
        if column in self._verbatim_columns:
            return str(text)
        if kind == "json":
            hint = 'write it as JSON, such as [1, 2] or {"a": 1}'
            return parse_arguments(text, self._table.describe_position(line, column), hint)

        try:
            if kind == "bool":
                return (BOOLEAN_WORDS if text.lower() in BOOLEAN_WORDS else ANSWERS)[text.lower()]
            if column in self._date_formats:
                return _convert_date(kind, text, self._date_formats[column])
            return _convert_number(kind, text, self._mark)
        except ValueError, KeyError, ArithmeticError:
            raise InvalidArgument(
                f"{self._table.describe_position(line, column)}: the value is {shown(text)}",
                f"give {EXAMPLES.get(kind, 'a number')}, or leave the cell empty",
            ) from None


def format_type_option(table: TableFile, column: int) -> str:
    """Return the option that keeps the cells of a column as they were typed."""
    return f"--type {shlex.quote(table.names[column] + '=str')}"


def _collect_samples(table: TableFile, columns: list[int]) -> dict[int, dict[Form, Cell]]:
    """Return the first cell of each form, for each of the columns."""
    samples = {column: dict[Form, Cell]() for column in columns}
    for line, cells in table:
        for column, first_cells in samples.items():
            text = cells[column]
            form = _find_form(text) if len(text) < NUMBER_LENGTH_MAX else Form("word")
            if form and form not in first_cells:
                first_cells[form] = Cell(line, column, text)
    return samples


@lru_cache(maxsize=4096, typed=True)
def _find_form(cell: str) -> Form | None:
    """Return the form of a cell, or None if it is empty or marks a missing value."""
    is_text = type(cell) is Text
    if not is_text and SHORT_INTEGER.fullmatch(cell):
        return INTEGER_FORM
    text = cell.strip()
    if not text or text.lower() in MISSING_MARKERS:
        return None
    if text.lower() in BOOLEAN_WORDS:
        return Form("flag", is_text)
    if NOT_FINITE.fullmatch(text):
        return Form("not finite", is_text)

    mark = guess_decimal_mark(cell)
    number = normalize_number(text, mark[0] if mark else ".")
    if number is None or not math.isfinite(float(number)):
        return Form("word", is_text)
    if _is_code(text):
        return Form("code", is_text)
    printed = repr(float(number))
    is_exact = type(cell) is Number or text.replace(",", ".") in (printed, format(Decimal(printed), "f"))
    is_exact = is_exact or bool(SHORT_INTEGER.fullmatch(text))
    return Form("number", is_text, re.sub("[0-9]+", "", text), mark, is_exact)


def _is_code(text: str) -> bool:
    return CODE.fullmatch(text) is not None or (text.isdecimal() and int(text[:21]) >= 2**64)


def _convert_number(kind: str, text: str, mark: str) -> Any:
    """Return the value of a cell that may be a number. Raise ValueError or ArithmeticError for a wrong one."""
    number = normalize_number(text, mark)
    if kind in (ANY, DURATION) and (number is None or _is_code(text)):
        return BOOLEAN_WORDS.get(text.lower(), str(text))
    if number is None:
        if kind in ("int", "decimal") or not NOT_FINITE.fullmatch(text):
            raise ValueError(text)
        return float(text)
    if kind == "decimal":
        return number

    # Digits alone give an integer. A REAL column gets a float instead, if that loses no digits.
    if kind != "float" and number.lstrip("+-").isdecimal():
        integer = int(number)
        return WrittenFloat(number) if kind == REAL and float(integer) == integer else integer
    if kind == "int":  # 3.0 and 1e6 are integers too, unless they have lost digits.
        if Decimal(number) != Decimal(number).to_integral_value() or ROUNDED.fullmatch(number):
            raise ValueError(text)
        return int(Decimal(number))

    # Without the task's annotation, the column may be meant for a `Decimal`. A workbook stores only floats.
    real = float(number) if kind == "float" or type(text) is Number else parse_float(number)
    has_underflowed = not real and Decimal(number) != 0
    if has_underflowed or not math.isfinite(real):
        raise OverflowError(text)
    return real


def _convert_date(kind: str, text: str, date_format: str) -> date:
    """Return the date or the datetime in a cell. Raise ValueError for other text, or for a date with a time of day."""
    moment = parse_date(text, date_format)
    if moment is None or (kind == "date" and moment.timetz() != time()):
        raise ValueError(text)
    return moment.date() if kind == "date" else moment
