"""Decides what the cells of a table mean: which columns hold numbers, and how each cell becomes an argument.

The "kind" of a column is the type to which its cells are converted. It is inferred from the "traits" of the cells,
which `_find_traits` lists. A "mark" is a decimal separator. A `Cell` is a tuple of line number, column index and text.
"""

import json
import math
import re
import typing
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets.csv_rows import Padded
from ...common.spreadsheets.csv_writer import Text, strip_apostrophe
from ...common.spreadsheets.dates import FORMATS, choose_date_format, parse_date
from ...common.spreadsheets.numerals import COMMA, OTHER_MARK, Number, guess_decimal_mark, normalize_number
from ...common.spreadsheets.table_file import Cell, TableFile
from ...protocol.digits import WrittenFloat, parse_float
from ..common.json_text import parse_arguments

KINDS: Final = ("str", "int", "float", "bool", "date", "datetime", "json")
ANY: Final = "any"  # The kind of a column in which each cell is a number if it looks like one.
NUMBER: Final = "number"  # The kind of a column of numbers, in which each is an integer if it looks like one.
REAL: Final = "real"  # The kind of a column of floats, except for the integers that no float holds exactly.
JSON_OR_TEXT: Final = "json or text"  # The kind of a column of durations or times of day, such as 90, 10m or 14:30.
LABEL: Final = "label"  # The kind of a column that is only shown with the results.
WORD: Final = "word"  # The kind of a column whose cells are words of a command, and labels too.
MISSING: Final = object()
MISSING_MARKERS: Final = frozenset(("n/a", "#n/a", "<na>", "na", "null"))  # In lower case.
LONG_INTEGER_DIGITS: Final = 19  # An integer with this many digits could be a serial number or a seed.
NUMBER_LENGTH_MAX: Final = 400  # A longer cell is not a number.
LONG_TEXT_TRAITS: Final = ("untyped", "word")
VERSION: Final = re.compile(r"\d+\.[1-9]\d*0|\d+E\d+")  # The version 3.10 or the well 2E3 only look like numbers.
BOOLEAN_WORDS: Final = {"true": True, "false": False, "wahr": True, "falsch": False, "vrai": True, "faux": False}
# These words are booleans only in a column that is declared to hold booleans.
DECLARED_BOOLEAN_WORDS: Final = BOOLEAN_WORDS | {
    "yes": True,
    "no": False,
    "1": True,
    "0": False,
    "ja": True,
    "nein": False,
}
NOT_FINITE: Final = re.compile(r"[+-]?inf(inity)?|nan", re.IGNORECASE)
# A postcode or a phone number. As a number, it would lose its leading zeros or its plus sign.
CODE: Final = re.compile(r"0\d+|\+\d{7,}")
# Excel and pandas save a long integer like this, without its last digits.
ROUNDED: Final = re.compile(r"-?\d\.(\d{3,5}E\+[1-9]\d|\d{12,}[eE]\+(1[6-9]|[2-9]\d))")
EXAMPLES: Final = {
    "int": "an integer with all its digits", "float": "a number", "bool": "true or false",
    "date": "a date such as 2026-03-01, name its format as in --date-format '%m/%d/%y'",
    "datetime": "a time such as 2026-03-01 14:30, name its format as in --date-format '%m/%d/%y %H:%M'",
}  # fmt: skip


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
        return JSON_OR_TEXT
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


@lru_cache(maxsize=4096, typed=True)
def _find_traits(text: str) -> tuple[str, ...]:
    """Return the traits of a filled cell, which say what it could be.

    - "number", "flag" (a boolean), "not finite", "code" (see CODE), "NA" or "word" (anything else) classifies the cell.
    - "untyped": the file does not store the cell as text.
    - "guarded": a word with the apostrophe that an export puts before it.
    - "mark ...": the decimal separator that a number suggests. "comma": the number has a comma.
    - "long" and "version": the number may really be a serial number or a version.
    - "fraction": the number is not an integer. "changed": Python's notation differs from the cell. "inexact": printing
      the number gives other digits. These three start with the decimal separator for which they hold.
    """
    base_traits = () if type(text) is Text else ("untyped",)
    # This is a shortcut for a plain integer.
    if text.isascii() and text.isdecimal() and text[0] != "0" and len(text) < LONG_INTEGER_DIGITS:
        return (*base_traits, "number")
    if text.lower() in MISSING_MARKERS:
        return ("NA",)
    if text.lower() in BOOLEAN_WORDS:
        return (*base_traits, "flag")
    if NOT_FINITE.fullmatch(text):
        return (*base_traits, "not finite")

    # Read the cell with each decimal separator. If that gives no finite number, the cell is a word.
    numbers_by_mark = {mark: number for mark in OTHER_MARK if (number := normalize_number(text, mark)) is not None}
    if not numbers_by_mark or not all(math.isfinite(float(candidate)) for candidate in numbers_by_mark.values()):
        return (*base_traits, "word", *["guarded"] * (strip_apostrophe(text) is not None))
    if _is_code(text):
        return (*base_traits, "code")

    # The cell is a number. A list that is multiplied by a condition is empty if the condition is false.
    traits = [*base_traits, "number", f"mark {guess_decimal_mark(text)}", *["comma"] * (COMMA in text)]
    for mark, number in numbers_by_mark.items():
        is_whole = number.lstrip("+-").isdecimal()
        # Neither a Unicode minus sign nor an integer in another script's digits counts as a change.
        is_rewritten = number != text.replace("\u2212", "-") and (text.isascii() or not text.isdecimal())
        traits += [mark + "fraction"] * (not is_whole) + [mark + "changed"] * is_rewritten
        traits += [mark + "inexact"] * (not _round_trips(text, number, is_whole))
    return (
        *traits,
        *["long"] * (len(text) >= LONG_INTEGER_DIGITS and is_whole),
        *["version"] * bool(VERSION.fullmatch(text)),
    )


def _is_code(text: str) -> bool:
    return CODE.fullmatch(text) is not None or (text.isdecimal() and int(text[: LONG_INTEGER_DIGITS + 2]) >= 2**64)


def _round_trips(text: str, number: str, is_whole: bool) -> bool:
    """Return whether printing a number gives the digits that were typed."""
    if type(text) is Number or is_whole:
        return type(text) is Number or str(int(number)) == number
    printed = repr(float(number))
    return not text.endswith("%") and number in (printed, format(Decimal(printed), "f"))


class Cells:
    """Converts the cells in some columns of a table. The constructor and methods raise InvalidArgument.

    `declared` maps column names to kinds, and the kinds of other columns are inferred. The kind LABEL allows any
    mixture of cells, and so does WORD, unless that hides a decimal comma. `mark` is the decimal separator, or None to
    infer it, and `date_format` likewise. `notes` has what the user must be told.
    """

    def __init__(
        self,
        table: TableFile,
        columns: Sequence[int],
        declared: Mapping[str, str | None],
        mark: str | None,
        date_format: str | None,
    ) -> None:
        """Read the table once to choose the kind of each column and the decimal separator, and collect the `notes`."""
        self._table = table
        self.notes = list[str]()
        # For each column, the first cell with each trait.
        self._first_cell_by_trait: dict[int, dict[str, Cell]] = {column: {} for column in columns}
        declared_kinds = {column: declared.get(table.header.cells[column]) for column in columns}
        self._collect_traits([column for column in columns if declared_kinds[column] != "json"])

        # Choose the kind of each column, and then the decimal separator that fits the numeric columns.
        self._kinds = {
            column: self._infer_kind(column, kind) if kind in (None, LABEL, WORD) else str(kind)
            for column, kind in declared_kinds.items()
        }
        numeric_columns = [
            column for column, kind in self._kinds.items() if kind in ("int", "float", "decimal", NUMBER, ANY)
        ]
        self.mark = mark or self._infer_mark(numeric_columns)
        self._date_formats = {
            column: date_format or choose_date_format(table, column)
            for column, kind in self._kinds.items()
            if kind in ("date", "datetime")
        }
        if date_format and not self._date_formats:
            raise InvalidArgument(
                f"--date-format is given, but no column of {table.name} is declared to hold dates",
                "give --type COLUMN=date, or --tasks with a parameter that is annotated as a date",
            )

        # Labels and words stay as they were typed if converting them would change their digits.
        self._verbatim_columns = {
            column_index
            for column_index in numeric_columns
            if declared_kinds[column_index] in (LABEL, WORD) and self._find_cell_with(column_index, "inexact")
        }
        for column in numeric_columns:
            self._settle_numeric_kind(column, declared_kinds[column])
        self._note_rewritten_numbers(numeric_columns, declared_kinds, mark)

    def _infer_mark(self, numeric_columns: Sequence[int]) -> str:
        """Return the decimal separator that the numbers in these columns suggest. Raises InvalidArgument."""
        cells_with_mark = (
            cell
            for column in numeric_columns
            for trait, cell in self._first_cell_by_trait[column].items()
            if trait.startswith("mark")
        )
        return self._table.find_decimal_mark(
            cells_with_mark,
            "name the decimal separator: --decimal , or --decimal ., or keep a column as typed with --type COLUMN=str",
        )

    def _settle_numeric_kind(self, column: int, declared_kind: str | None) -> None:
        """Choose the final kind of a column of numbers, now that the decimal separator is known."""
        if declared_kind == LABEL and column in self._verbatim_columns:
            self._kinds[column] = "str"
        elif self._kinds[column] == NUMBER and declared_kind is None:
            has_floats = self._find_cell_with(column, "fraction") or self._find_cell_with(column, "not finite")
            self._kinds[column] = REAL if has_floats else "int"
            self._note_doubtful_numbers(column)

    def _note_rewritten_numbers(
        self, numeric_columns: Sequence[int], declared_kinds: Mapping[int, str | None], given_mark: str | None
    ) -> None:
        """Add a note that shows, for each column, how the first number in another notation, such as 1.234,5, is read.

        A number with the decimal separator that the user has given needs no note. Neither does a percentage in a
        command, which stays as it is.
        """
        readings: dict[int, str] = {}
        for column in numeric_columns:
            if self._kinds[column] == "str" or not (cell := self._find_cell_with(column, "changed")):
                continue
            _, _, text = cell
            has_given_mark = given_mark and text.count(given_mark) == 1
            is_kept_percentage = declared_kinds[column] == WORD and text.endswith("%")
            if not has_given_mark and not is_kept_percentage:
                name = self._table.header.cells[column]
                readings[column] = f"{shown(text)} as {normalize_number(text, self.mark)} in {name!r}"

        if readings:
            first_column = next(iter(readings))
            self.notes.append(f"reading {', '.join(readings.values())}; {self._format_keep_text_hint(first_column)}")

    def _collect_traits(self, columns: Sequence[int]) -> None:
        """Read all lines, and record the first cell with each trait for each of `columns`."""
        column_states = [(column, self._first_cell_by_trait[column], set[tuple[str, ...]]()) for column in columns]
        for line, cells in self._table.lines:
            for column, first_cells, seen_traits in column_states:
                # Skip empty cells, and cells whose combination of traits the column has already had.
                if (text := cells[column]) and (
                    traits := _find_traits(text) if len(text) < NUMBER_LENGTH_MAX else LONG_TEXT_TRAITS
                ) not in seen_traits:
                    seen_traits.add(traits)
                    for trait in traits:
                        first_cells.setdefault(trait, (line, column, text))

    def _find_cell_with(self, column: int, trait: str) -> Cell | None:
        return self._first_cell_by_trait[column].get(trait) or self._first_cell_by_trait[column].get(self.mark + trait)

    def _format_keep_text_hint(self, column: int) -> str:
        return f"--type {_quote_word(self._table.header.cells[column] + '=str')} keeps the text"

    def _add_note(self, cell: Cell, text: str) -> None:
        self.notes.append(f"{self._table.describe_position(*cell[:2])} has {shown(cell[2])}, {text}")

    def _note_doubtful_numbers(self, column: int) -> None:
        for trait in ("version", "long"):
            if cell := self._find_cell_with(column, trait):
                self._add_note(
                    cell, f"which is read as the number {self.read_value(*cell)}; {self._format_keep_text_hint(column)}"
                )

    def _infer_kind(self, column: int, role: str | None) -> str:
        """Return "bool", "str" or NUMBER as the kind of a column, and add notes about cells that may surprise.

        `role` is LABEL, WORD, or None for a column without a declared kind. Raise InvalidArgument if the column mixes
        cells that do not fit together.
        """
        first_cells = self._first_cell_by_trait[column]
        number_cell = first_cells.get("number")
        flag_cell = first_cells.get("flag")
        word_cell = first_cells.get("word") or flag_cell

        if "guarded" in first_cells:
            self._add_note(first_cells["guarded"], "which keeps its apostrophe")
        if role is None and first_cells.keys() == {"NA"}:
            self._add_note(first_cells["NA"], "which is passed as a string, because the column has nothing else")

        # Booleans alone make a boolean column. A column is text if the file stores it so, or if it has a code.
        if flag_cell and not first_cells.keys() & {"number", "word", "code", "not finite"}:
            return "bool"
        if "untyped" not in first_cells or "code" in first_cells:
            return "str"

        # Without a declared kind, booleans do not fit together with "nan".
        if role is None and flag_cell and (gap_cell := first_cells.get("not finite")):
            raise self._make_conflict_error(gap_cell, flag_cell)
        # Labels may mix words and numbers, and so may the words of a command unless a number has a comma.
        may_mix = role == LABEL or (role == WORD and "comma" not in first_cells)
        if word_cell and number_cell and not may_mix:
            raise self._make_conflict_error(word_cell, number_cell)

        if role is None and flag_cell:
            self._add_note(flag_cell, "which is passed as a string, because the column has other words too")
        return "str" if word_cell else NUMBER

    def _make_conflict_error(self, cell: Cell, other_cell: Cell) -> InvalidArgument:
        """Return the error for two cells of one column that do not fit together."""
        line, column, text = cell
        other_line, _, other_text = other_cell
        return InvalidArgument(
            f"{self._table.describe_position(line, column)} has {shown(text)}, "
            f"but line {other_line} has {shown(other_text)}",
            "correct the cell or empty it, pass the column as strings with "
            f"--type {_quote_word(self._table.header.cells[column] + '=str')}, or name the header with --header-line",
        )

    def read_value(self, line: int, column: int, text: str) -> Any:
        """Return the value of a cell, or MISSING if it is empty. So is n/a, unless the column allows text.

        Raise InvalidArgument if the cell does not fit the kind of its column.
        """
        kind = self._kinds[column]
        if kind == "str":
            # A Padded cell had spaces at its ends inside quotation marks, and `whole` includes them.
            return (text.whole if type(text) is Padded else str(text)) or MISSING
        if kind == "int" and text.isdecimal() and text.isascii() and len(text) < LONG_INTEGER_DIGITS:
            return int(text)  # This shortcut saves a regular expression for the most common cell.
        is_marker = text.lower() in MISSING_MARKERS and kind != ANY and (kind, text) != ("json", "null")
        if not text or is_marker:
            return MISSING
        if column in self._verbatim_columns:
            return str(text)
        if kind == JSON_OR_TEXT:
            try:
                return json.loads(text)
            except ValueError:
                return str(text)
        if kind == "json":
            return parse_arguments(
                text, self._table.describe_position(line, column), 'write it as JSON, such as [1, 2] or {"a": 1}'
            )
        try:
            if column in self._date_formats:
                return _convert_date(kind, text, self._date_formats[column])
            return self._convert(kind, text)
        except ValueError, KeyError, ArithmeticError:
            raise InvalidArgument(
                f"{self._table.describe_position(line, column)}: the value is {shown(text)}",
                f"give {EXAMPLES.get(kind, 'a number')}, or leave the cell empty",
            ) from None

    def read_word(self, column: int, text: str) -> str:
        """Return a cell as a word of a command. A number keeps its digits, but gets a decimal point."""
        if self._kinds[column] == "str" and type(text) is Padded:
            return text.whole
        if self._kinds[column] not in ("int", "float", NUMBER) or text.endswith("%"):
            return str(text)
        return normalize_number(text, self.mark) or str(text)

    def _convert(self, kind: str, text: str) -> Any:
        """Return the value of a filled cell. Raise ValueError, KeyError or ArithmeticError for a wrong one."""
        if kind == "bool":
            return DECLARED_BOOLEAN_WORDS[text.lower()]

        # The remaining kinds are numeric. `number` is the cell in Python's notation, or None if it is not a number.
        number = normalize_number(text, self.mark)
        if kind == ANY and (number is None or _is_code(text)):
            return BOOLEAN_WORDS.get(text.lower(), str(text))
        if number is None:
            return _parse_not_finite(kind, text)
        if kind == "decimal":
            return number

        # Digits alone give an integer. A REAL column gets a float instead, if that loses no digits.
        if kind != "float" and number.lstrip("+-").isdecimal():
            integer = int(number)
            return WrittenFloat(number) if kind == REAL and float(integer) == integer else integer
        if kind == "int":
            return _parse_whole_number(number)

        # Without the task's annotation, the column may be meant for a `Decimal`. A workbook stores only floats.
        real = float(number) if kind == "float" or type(text) is Number else parse_float(number)
        has_underflowed = not real and Decimal(number) != 0
        if has_underflowed or not math.isfinite(real):
            raise OverflowError(text)
        return real


def _convert_date(kind: str, text: str, date_format: str) -> date:
    """Return the date or the datetime in a cell. Raise ValueError for other text, or for a date with a time of day."""
    # No format that Penstock chooses contradicts ISO, which is far quicker to parse.
    moment = (date_format in FORMATS and parse_date(text, None)) or parse_date(text, date_format)
    if moment is None or (kind == "date" and moment.timetz() != time()):
        raise ValueError(text)
    return moment.date() if kind == "date" else moment


def _parse_not_finite(kind: str, text: str) -> float:
    """Return the infinity or NaN in a cell. Raise ValueError for other text, or if the kind has no such values."""
    if kind in ("int", "decimal") or not NOT_FINITE.fullmatch(text):
        raise ValueError(text)
    return float(text)


def _parse_whole_number(number: str) -> int:
    """Return the integer for a number such as 3.0 or 1e6. Raise ValueError if it has a fraction or has lost digits."""
    exact = Decimal(number)
    if exact != exact.to_integral_value() or ROUNDED.fullmatch(number):
        raise ValueError(number)
    return int(exact)


def _quote_word(text: str) -> str:
    return text if re.fullmatch(r"[\w=.-]+", text) else repr(text)
