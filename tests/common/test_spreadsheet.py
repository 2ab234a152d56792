"""Tables for spreadsheets: texts stay texts, and numbers numbers."""

import csv
import io
import itertools
import json
import math
from typing import Any

import pytest

from penstock.common.spreadsheets.csv_writer import LONG_CELLS, Spreadsheet, _convert_cell, strip_apostrophe
from penstock.common.text.json_values import jsonable
from penstock.protocol.job_status import kind_of_error

TAKEN_FOR_SOMETHING_ELSE = [
    "=1+1", "+49 30 1", "-", "@sum", "\tx", "'x", "007", "1-2", "3/4", "12:30", "1e5", "1,5", "2030-01-31", "12 %",
    "MAR/17", "sept1", "1-Dez", "true", " 007 ", "123456789012345678901", "=a\nb", "9 am",
]  # fmt: skip
PLAIN = ["study/17", "node3", "ValueError: no disk", "a=1", "1st", "marble", "x-1", "", "3 of 4", "truely", "decide"]


def to_cell(value: Any) -> str | int | float:
    return _convert_cell(value, set())


@pytest.mark.parametrize("text", TAKEN_FOR_SOMETHING_ELSE)
def test_a_text_that_looks_like_something_else_is_marked(text: str) -> None:
    assert to_cell(text) == f"'{text}"


@pytest.mark.parametrize("text", PLAIN)
def test_other_texts_stay_as_they_are(text: str) -> None:
    assert to_cell(text) == text


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (None, ""), (True, "TRUE"), (1.5, 1.5), (-3, -3), (10**15, f"'{10**15}"), ([1, "ä"], '[1, "ä"]'),
        ({"a": None}, '{"a": null}'),
    ],
)  # fmt: skip
def test_values_are_shown_as_a_spreadsheet_reads_them(value: Any, shown: Any) -> None:
    assert to_cell(value) == shown


@pytest.mark.parametrize("delimiter", ",;\t")
@pytest.mark.parametrize(
    "text", ["a;=3+3", "a\t+3+3", "a; @SUM(1)", 'a;"=3+3', "a\n=3+3", "a\r-3+3", "a;b;-2*3;=1", "=1;=2", "a;-\tb"]
)
def test_no_part_of_a_cell_becomes_a_formula_wherever_a_spreadsheet_splits(text: str, delimiter: str) -> None:
    with Spreadsheet() as sheet:
        sheet.add({"first": text, text: text, "list": [text]})
        content = b"".join(sheet.lines()).decode("utf-8-sig")
    cells = [cell for row in csv.reader(io.StringIO(content, newline=""), delimiter=delimiter) for cell in row]
    assert [cell for cell in cells if cell.lstrip(' "').startswith(tuple("=+-@"))] == []
    assert json.loads([*csv.reader(io.StringIO(content, newline=""))][1][2]) == [text]


@pytest.mark.parametrize("text", ["a;b", "x\t-2.5\t-1e-3\n-4", "title\n-----\nbody", "it;'s", "a;"])
def test_separators_without_a_formula_are_only_quoted(text: str) -> None:
    with Spreadsheet() as sheet:
        sheet.add({"text": text})
        assert [*sheet.lines()][1].decode() == f'"{text}"\r\n'


def test_every_marked_string_is_restored_exactly() -> None:
    for characters in itertools.product("a;\n'=-2", repeat=5):
        text = "".join(characters)
        cell = str(to_cell(text))
        assert (strip_apostrophe(cell) or cell) == text


def test_a_long_text_is_written_whole() -> None:
    with Spreadsheet() as sheet:
        sheet.add({"text": "x" * 100_000})
        assert ([*sheet.lines()][1], sheet.warnings) == (b"x" * 100_000 + b"\r\n", {LONG_CELLS})


def test_columns_come_from_all_rows() -> None:
    with Spreadsheet() as sheet:
        sheet.add({"id": "a/1", "x": 1})
        sheet.add({"id": "a/2", "y": 'two\n"lines"'})
        text = b"".join(sheet.lines()).decode()
    assert text.startswith("\ufeffid,x,y\r\n")
    rows = [*csv.reader(text.removeprefix("\ufeff").splitlines(keepends=True))]
    assert rows == [["id", "x", "y"], ["a/1", "1", ""], ["a/2", "", 'two\n"lines"']]


def test_rows_without_ordinary_columns_stay_under_their_header():
    with Spreadsheet() as sheet:
        sheet.add({}, {"status": "dead"})
        sheet.add({}, {"status": "done", "result": 4})
        assert b"".join(sheet.lines()).decode("utf-8-sig") == "status,result\r\ndead,\r\ndone,4\r\n"


def test_a_long_line_of_numbers_is_examined_in_linear_time() -> None:
    text = "0.5 " * 7_000 + "done"  # A pattern that backtracks would take hours, and the test would be stopped.
    assert to_cell(text) == text
    assert str(to_cell("a" + "\n" * 50_000 + " " * 50_000 + "b")).startswith("a")
    assert kind_of_error("x" * 1_000_000).startswith("xxx")


def test_infinity_differs_from_a_missing_value() -> None:
    assert jsonable([math.inf, -math.inf, math.nan, None]) == ["inf", "-inf", "nan", None]
    assert [to_cell(-math.inf), to_cell([math.inf])] == [-math.inf, '["inf"]']
