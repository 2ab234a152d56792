"""Decides what the cells of a table mean: which columns hold numbers, and how each cell becomes an argument."""

from __future__ import annotations

import math
import re
import types
import typing
from collections.abc import Mapping, Sequence
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets.csv_rows import Padded
from ...common.spreadsheets.csv_writer import Text, unguarded
from ...common.spreadsheets.numerals import COMMA, OTHER, Number, mark_in, plain_number
from ...common.spreadsheets.table_file import Cell, TableFile
from ..common.json_text import parse_json

KINDS: Final = ("str", "int", "float", "bool", "date", "datetime", "json")
ANY: Final = "any"  # The kind of a column in which each cell is a number if it looks like one.
NUMBER: Final = "number"  # The kind of a column of numbers, in which each is an integer if it looks like one.
REAL: Final = "real"  # The kind of a column of floats, except for the integers that no float holds exactly.
LABEL: Final = "label"  # The kind of a column that is only shown with the results.
WORD: Final = "word"  # The kind of a column whose cells are words of a command, and labels too.
MISSING: Final = object()
NA: Final = "NA"  # R writes a missing value like this.
GAPS: Final = ("n/a", "#n/a", "<na>", "na", "null")  # Other programs' missing values, which are not skipped.
LONG: Final = 19  # An integer with this many digits could be a serial number or a seed.
WIDE: Final = 400  # A longer cell is not a number.
PROSE: Final = ("untyped", "word")
VERSION: Final = re.compile(r"\d+\.[1-9]\d*0|\d+E\d+")  # The version 3.10 or the well 2E3 only look like numbers.
FLAGS: Final = {"true": True, "false": False, "wahr": True, "falsch": False, "vrai": True, "faux": False}
# These words are booleans only in a column that is declared to hold booleans.
ANSWERS: Final = FLAGS | {"yes": True, "no": False, "1": True, "0": False, "ja": True, "nein": False}
NOT_FINITE: Final = re.compile(r"[+-]?inf(inity)?|nan", re.IGNORECASE)
# A postcode or a phone number. As a number, it would lose its leading zeros or its plus sign.
CODE: Final = re.compile(r"0\d+|\+\d{7,}")
# Excel and pandas save a long integer like this, without its last digits.
ROUNDED: Final = re.compile(r"-?\d\.(\d{3,5}E\+[1-9]\d|\d{12,}[eE]\+(1[6-9]|[2-9]\d))")
DAY_FIRST: Final = re.compile(r"(\d\d?)\.(\d\d?)\.(\d{4})")
EXAMPLES: Final = {
    "int": "an integer with all its digits", "float": "a number", "bool": "true or false",
    "date": "a date such as 2026-03-01", "datetime": "a time such as 2026-03-01 14:30",
}  # fmt: skip


def kind_of(annotation: Any) -> str | None:
    """Return the kind of column that fits a type annotation, or None if the annotation does not decide it."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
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
    if kinds == {"int", "float"}:
        return "float"
    if len(kinds) == 1:
        return kinds.pop()
    return ANY


@lru_cache(maxsize=4096, typed=True)
def _traits(text: str) -> tuple[str, ...]:
    """Describe what a filled cell could be. A trait that starts with a decimal separator holds only for it."""
    stored = () if type(text) is Text else ("untyped",)
    if text.isascii() and text.isdecimal() and text[0] != "0" and len(text) < LONG:
        return (*stored, "number")
    if text == NA:
        return ("NA",)
    if text.lower() in FLAGS:
        return (*stored, "flag")
    if NOT_FINITE.fullmatch(text):
        return (*stored, "not finite")
    plain = {mark: found for mark in OTHER if (found := plain_number(text, mark)) is not None}
    if not plain or not all(math.isfinite(float(each)) for each in plain.values()):
        return (*stored, "word", *["gap"] * (text.lower() in GAPS), *["guarded"] * (unguarded(text) is not None))
    if _is_code(text):
        return (*stored, "code")
    traits = [*stored, "number", f"mark {mark_in(text)}", *["comma"] * (COMMA in text)]
    for mark, found in plain.items():
        is_whole = found.lstrip("+-").isdecimal()
        has_other_digits = found != text.replace("\u2212", "-") and (text.isascii() or not text.isdecimal())
        traits += [mark + "fraction"] * (not is_whole) + [mark + "changed"] * has_other_digits
        traits += [mark + "inexact"] * (not _gives_back(text, found, is_whole))
    return (*traits, *["long"] * (len(text) >= LONG and is_whole), *["version"] * bool(VERSION.fullmatch(text)))


def _is_code(text: str) -> bool:
    return CODE.fullmatch(text) is not None or (text.isdecimal() and int(text[: LONG + 2]) >= 2**64)


def _gives_back(text: str, plain: str, is_whole: bool) -> bool:
    """Return whether printing a number gives the digits that were typed."""
    if type(text) is Number or is_whole:
        return type(text) is Number or str(int(plain)) == plain
    printed = repr(float(plain))
    return not text.endswith("%") and plain in (printed, format(Decimal(printed), "f"))


class Cells:
    """Converts the cells in some columns of a table. The constructor and methods raise InvalidArgument.

    `declared` maps column names to kinds, and the kinds of other columns are inferred. The kind LABEL allows any
    mixture of cells, and so does WORD, unless that hides a decimal comma. `mark` is the decimal separator, or None to
    infer it. `notes` has what the user must be told.
    """

    def __init__(
        self, table: TableFile, places: Sequence[int], declared: Mapping[str, str | None], mark: str | None
    ) -> None:
        self._table, self.notes = table, list[str]()
        self._first: dict[int, dict[str, Cell]] = {place: {} for place in places}  # The first cell with each trait.
        wanted = {place: declared.get(table.header.cells[place]) for place in places}
        self._survey([place for place in places if wanted[place] != "json"])
        self._kinds = {
            place: self._inferred(place, kind) if kind in (None, LABEL, WORD) else str(kind)
            for place, kind in wanted.items()
        }
        numeric = [place for place, kind in self._kinds.items() if kind in ("int", "float", "decimal", NUMBER, ANY)]
        marked = (cell for at in numeric for trait, cell in self._first[at].items() if trait.startswith("mark"))
        self.mark = mark or table.decimal_mark(
            marked,
            "name the decimal separator: --decimal , or --decimal ., or keep a column as typed with --type COLUMN=str",
        )
        self._as_typed = {at for at in numeric if wanted[at] in (LABEL, WORD) and self._has(at, "inexact")}
        for place in numeric:
            if wanted[place] == LABEL and place in self._as_typed:
                self._kinds[place] = "str"
            elif self._kinds[place] == NUMBER and wanted[place] is None:
                self._kinds[place] = REAL if self._has(place, "fraction") or self._has(place, "not finite") else "int"
                self._note_doubts(place)
        changed = [cell for at in numeric if self._kinds[at] != "str" and (cell := self._has(at, "changed"))]
        if changed := [it for it in changed if not (mark and it[2].count(mark) == 1) and not (
            wanted[it[1]] == WORD and it[2].endswith("%")
        )]:  # fmt: skip
            readings = (
                f"{shown(text)} as {plain_number(text, self.mark)} in {table.header.cells[at]!r}"
                for _, at, text in changed
            )
            self.notes.append(f"reading {', '.join(readings)}; {self._keeps(changed[0][1])}")

    def _survey(self, places: Sequence[int]) -> None:
        columns = [(place, self._first[place], set[tuple[str, ...]]()) for place in places]
        for number, cells in self._table.lines:
            for place, first, seen in columns:
                if (text := cells[place]) and (traits := _traits(text) if len(text) < WIDE else PROSE) not in seen:
                    seen.add(traits)
                    for trait in traits:
                        first.setdefault(trait, (number, place, text))

    def _has(self, place: int, trait: str) -> Cell | None:
        return self._first[place].get(trait) or self._first[place].get(self.mark + trait)

    def _keeps(self, place: int) -> str:
        return f"--type {_word(self._table.header.cells[place] + '=str')} keeps the text"

    def _note(self, cell: Cell, text: str) -> None:
        self.notes.append(f"{self._table.where(*cell[:2])} has {shown(cell[2])}, {text}")

    def _note_doubts(self, place: int) -> None:
        for trait in ("version", "long"):
            if cell := self._has(place, trait):
                self._note(cell, f"which is read as the number {self.value(*cell)}; {self._keeps(place)}")

    def _inferred(self, place: int, role: str | None) -> str:
        first = self._first[place]
        number = first.get("number")
        flag = first.get("flag")
        word = first.get("word") or flag
        if "guarded" in first:
            self._note(first["guarded"], "which keeps its apostrophe")
        if role is None and first.keys() == {"NA"}:
            self._note(first["NA"], "which is passed as a string, because the column has nothing else")
        if flag and not first.keys() & {"number", "word", "code", "not finite"}:
            return "bool"
        if "untyped" not in first or "code" in first:
            return "str"
        odd = word and number and (role is None or (role == WORD and "comma" in first)) and (word, number)
        if role is None and flag and (gap := first.get("gap") or first.get("not finite")):
            odd = gap, flag
        if odd:
            raise InvalidArgument(
                f"{self._table.where(odd[0][0], place)} has {shown(odd[0][2])}, but line {odd[1][0]} has "
                f"{shown(odd[1][2])}",
                "correct the cell or empty it, pass the column as strings with "
                f"--type {_word(self._table.header.cells[place] + '=str')}, or name the header with --header-line",
            )
        if role is None and flag:
            self._note(flag, "which is passed as a string, because the column has other words too")
        return "str" if word else NUMBER

    def value(self, line: int, place: int, text: str) -> Any:
        """Return the value of a cell, or MISSING."""
        kind = self._kinds[place]
        if kind == "str":
            return (text.whole if type(text) is Padded else str(text)) or MISSING
        if not text or (text == NA and kind != ANY):
            return MISSING
        if place in self._as_typed:
            return str(text)
        if kind == "json":
            return parse_json(text, self._table.where(line, place), 'write it as JSON, such as [1, 2] or {"a": 1}')
        try:
            return self._converted(kind, text)
        except (ValueError, KeyError, ArithmeticError):
            raise InvalidArgument(
                f"{self._table.where(line, place)}: the value is {shown(text)}",
                f"give {EXAMPLES.get(kind, 'a number')}, or leave the cell empty",
            ) from None

    def word(self, place: int, text: str) -> str:
        """Return a cell as a word of a command. A number keeps its digits, but gets a decimal point."""
        if self._kinds[place] == "str" and type(text) is Padded:
            return text.whole
        if self._kinds[place] not in ("int", "float", NUMBER) or text.endswith("%"):
            return str(text)
        return plain_number(text, self.mark) or str(text)

    def _converted(self, kind: str, text: str) -> Any:
        if kind == "bool":
            return ANSWERS[text.lower()]
        if kind in ("date", "datetime"):
            if found := DAY_FIRST.match(text):
                text = f"{found[3]}-{found[2]:0>2}-{found[1]:0>2}{text[found.end() :]}"
            return date.fromisoformat(text) if kind == "date" else datetime.fromisoformat(text)
        plain = plain_number(text, self.mark)
        if kind == ANY and (plain is None or _is_code(text)):
            return FLAGS.get(text.lower(), str(text))
        if plain is None:
            if kind not in ("int", "decimal") and NOT_FINITE.fullmatch(text):
                return float(text)
            raise ValueError(text)
        if kind == "decimal":
            return plain
        if kind != "float" and plain.lstrip("+-").isdecimal():
            whole = int(plain)
            return float(whole) if kind == REAL and float(whole) == whole else whole
        if kind != "int":
            if not math.isfinite(real := float(plain)) or (not real and Decimal(plain)):
                raise OverflowError(text)
            return real
        exact = Decimal(plain)
        if exact != exact.to_integral_value() or ROUNDED.fullmatch(plain):
            raise ValueError(text)
        return int(exact)


def _word(text: str) -> str:
    return text if re.fullmatch(r"[\w=.-]+", text) else repr(text)
