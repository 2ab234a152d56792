"""Decides what the cells of a table mean: which columns hold numbers, and how each cell becomes an argument."""

from __future__ import annotations

import re
import types
import typing
from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from ...peers.errors import InvalidArgument, shown
from ...peers.texts.numerals import is_number, plain_number
from ...peers.texts.table_file import Line, TableFile
from ..common.json_text import parse_json

KINDS: Final = ("str", "int", "float", "bool", "date", "datetime", "json")
ANY: Final = "any"  # The kind of a column in which each cell is a number if it looks like one.
FLAGS: Final = {"true": True, "false": False, "wahr": True, "falsch": False, "vrai": True, "faux": False}
# These words are booleans only in a column that is declared to hold booleans.
ANSWERS: Final = FLAGS | {"yes": True, "no": False, "1": True, "0": False, "ja": True, "nein": False}
NOT_FINITE: Final = re.compile(r"[+-]?inf(inity)?|nan", re.IGNORECASE)
# A code such as a postcode or a serial number. As a number, it would lose its leading zeros or its last digits.
CODE: Final = re.compile(r"0\d+|\d{19,}")
ROUNDED: Final = re.compile(
    r"-?\d\.\d{3,5}E\+[1-9]\d"
)  # Excel saves a long integer like this, without its last digits.
DAY_FIRST: Final = re.compile(r"(\d\d?)\.(\d\d?)\.(\d{4})")
EXAMPLES: Final = {
    "int": "an integer with all its digits", "float": "a number", "bool": "true or false",
    "date": "a date such as 2026-03-01", "datetime": "a time such as 2026-03-01 14:30",
}  # fmt: skip


def kind_of(annotation: Any) -> str | None:
    """Return the kind of column that fits a type annotation, or None if the annotation does not decide it."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return kind_of(arguments[0])
    if origin is typing.Literal:
        return _common({kind_of(type(each)) for each in arguments if each is not None})
    if origin in (typing.Union, types.UnionType):
        return _common({kind_of(each) for each in arguments if each is not type(None)})
    cls = origin or annotation
    if annotation in (Any, object, None) or not isinstance(cls, type):
        return None
    if issubclass(cls, Enum):
        return _common({kind_of(type(each.value)) for each in cls})
    if issubclass(cls, Decimal):
        return "decimal"
    if issubclass(cls, (PurePath, UUID)):
        return "str"
    return next((each.__name__ for each in (bool, int, float, str, datetime, date) if issubclass(cls, each)), "json")


def _common(kinds: set[str | None]) -> str | None:
    return "float" if kinds == {"int", "float"} else kinds.pop() if len(kinds) == 1 else ANY


class Cells:
    """Converts the cells in some columns of a table. The constructor and methods raise InvalidArgument.

    `declared` maps column names to kinds; the kinds of other columns are inferred. `mark` is the decimal separator, or
    None to infer it. With `for_commands`, a column may mix numbers and words unless that hides a decimal comma.
    """

    def __init__(
        self,
        table: TableFile,
        places: Sequence[int],
        declared: Mapping[str, str | None],
        mark: str | None,
        for_commands: bool = False,
    ) -> None:
        self._table, self._for_commands = table, for_commands
        self._kinds = {place: declared.get(table.header.cells[place]) or self._inferred(place) for place in places}
        numeric = [place for place, kind in self._kinds.items() if kind in ("int", "float", "decimal", "number", ANY)]
        self.mark = mark or table.decimal_mark(numeric, "name the decimal separator: --decimal , or --decimal .")
        for place in numeric:
            if self._kinds[place] == "number":
                plain = [plain_number(cell, self.mark) or "nan" for cell in table.column(place) if cell]
                self._kinds[place] = "int" if all(each.lstrip("+-").isdecimal() for each in plain) else "float"

    def _inferred(self, place: int) -> str:
        table, name = self._table, self._table.header.cells[place]
        cells = [(line.number, line.cells[place]) for line in table.lines if line.cells[place]]
        if all(cell.lower() in FLAGS for _, cell in cells):
            return "bool"
        if all((line, place) in table.texts for line, _ in cells) or any(CODE.fullmatch(cell) for _, cell in cells):
            return "str"
        numbers, words = list[tuple[int, str]](), list[tuple[int, str]]()
        for each in cells:
            if not NOT_FINITE.fullmatch(each[1]):
                (numbers if is_number(each[1]) else words).append(each)
        if numbers and words and not (self._for_commands and not any("," in cell for _, cell in numbers)):
            (line, cell), (other_line, other) = (each[0] for each in sorted((words, numbers), key=len))
            raise InvalidArgument(
                f"{table.where(line, place)} has {shown(cell)}, but line {other_line} has {shown(other)}",
                f"correct the cell or empty it, pass the column as strings with --type {_word(name + '=str')}, "
                "or name the header with --header-line",
            )
        return "number" if numbers and not words else "str"

    def rows(self) -> Iterator[Line]:
        """Yield the table's rows. A string in quotation marks keeps the spaces at its ends."""
        padded = {at: cell for at, cell in self._table.padded.items() if self._kinds.get(at[1]) == "str"}
        numbers = {number for number, _ in padded}
        for line in self._table.lines:
            if line.number in numbers:
                line = Line(line.number, [padded.get((line.number, at), cell) for at, cell in enumerate(line.cells)])
            yield line

    def value(self, line: int, place: int, text: str) -> Any:
        """Return the value of a cell that is not empty."""
        kind = self._kinds[place]
        if kind == "str":
            return text
        if kind == "json":
            return parse_json(text, self._table.where(line, place), 'write it as JSON, such as [1, 2] or {"a": 1}')
        try:
            return self._converted(kind, text)
        except (ValueError, KeyError, ArithmeticError):
            raise InvalidArgument(
                f"{self._table.where(line, place)}: the value is {shown(text)}",
                f"give {EXAMPLES.get(kind, 'a number')}, or leave the cell empty",
            ) from None

    def word(self, line: int, place: int, text: str) -> str:
        """Return a cell as a word of a command. A number keeps its digits, but gets a decimal point."""
        if not text or self._kinds[place] not in ("int", "float"):
            return text
        self.value(line, place, text)
        return text if text.endswith("%") else plain_number(text, self.mark) or text

    def _converted(self, kind: str, text: str) -> Any:
        if kind == "bool":
            return ANSWERS[text.lower()]
        if kind in ("date", "datetime"):
            if found := DAY_FIRST.match(text):
                text = f"{found[3]}-{found[2]:0>2}-{found[1]:0>2}{text[found.end() :]}"
            return date.fromisoformat(text) if kind == "date" else datetime.fromisoformat(text)
        plain = plain_number(text, self.mark)
        if kind == ANY:
            if plain is None or CODE.fullmatch(text):
                return FLAGS.get(text.lower(), text)
            kind = "int" if plain.lstrip("+-").isdecimal() else "float"
        if plain is None:
            if kind == "float" and NOT_FINITE.fullmatch(text):
                return float(text)
            raise ValueError(text)
        if kind != "int":
            return float(plain) if kind == "float" else plain
        exact = Decimal(plain)
        if exact != exact.to_integral_value() or ROUNDED.fullmatch(plain):
            raise ValueError(text)
        return int(exact)


def _word(text: str) -> str:
    return text if re.fullmatch(r"[\w=.-]+", text) else repr(text)
