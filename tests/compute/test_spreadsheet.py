"""Series as people, spreadsheets and pandas write them: the same numbers, or an error that names the cause."""

from pathlib import Path

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.forecast.store import read_csv

RIGHT = ["EUR", "Gold"], [[1.08, 1.09], [1950.5, 1951.0]]


def read(path: Path, text: str, encoding: str = "utf-8") -> tuple[list[str], list[list[float]]]:
    file = path / "series.csv"
    file.write_bytes(text.encode(encoding))
    series = read_csv(file)
    return series.names, series.values.tolist()


FILES = {
    "plain": "EUR,Gold\n1.08,1950.5\n1.09,1951.0\n",
    "Excel in German": "EUR;Gold\r\n1,08;1950,5\r\n1,09;1951,0\r\n;\r\n",
    "thousands in German": "EUR;Gold\n1,08;1.950,5\n1,09;1.951\n",
    "thousands in English": '"EUR","Gold"\n"1.08","1,950.50"\n"1.09","1,951.00"\n',
    "thousands in Switzerland": "EUR;Gold\n1.08;1'950.5\n1.09;1\u2019951\n",
    "thousands in French": "EUR;Gold\n1,08;1\u202f950,5\n1,09;1\u00a0951\n",
    "tabs": "EUR\tGold\n1.08\t1950.5\n1.09\t1951.0\n",
    "percent": "EUR,Gold\n108%,1950.5\n109.0 %,1951.0\n",
    "index of pandas": ",EUR,Gold\n0,1.08,1950.5\n1,1.09,1951.0\n",
    "index of pandas, twice": "Unnamed: 0,EUR,Gold\n0,1.08,1950.5\n1,1.09,1951.0\n",
    "dates of pandas": ",EUR,Gold\n2024-01-02,1.08,1950.5\n2024-01-03,1.09,1951.0\n",
    "newest first": "Datum;EUR;Gold\n01.02.2024;1,09;1951\n31.01.2024;1,08;1950,5\n",
    "newest first, in the USA": "Date,EUR,Gold\n02/01/2024,1.09,1951\n01/31/2024,1.08,1950.5\n",
    "title": "Exchange rates\n\nEUR,Gold\n1.08,1950.5\n1.09,1951.0\n",
    "title of a spreadsheet": "Kurse;\n;\nEUR;Gold\n1,08;1950,5\n1,09;1951,0\n",
    "separator line": "sep=;\r\nEUR;Gold\r\n1,08;1950,5\r\n1,09;1951,0\r\n",
    "remarks": "EUR,Gold,Remarks\n1.08,1950.5,checked\n1.09,1951.0,\n",
    "empty column": "EUR,Gold,\n1.08,1950.5,\n1.09,1951.0,\n",
}


@pytest.mark.parametrize("text", FILES.values(), ids=[*FILES])
def test_the_same_series_come_from_each_spreadsheet(tmp_path: Path, text: str) -> None:
    assert read(tmp_path, text) == RIGHT


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_encoding_of_excel_does_not_matter(tmp_path: Path, encoding: str) -> None:
    assert read(tmp_path, FILES["tabs"], encoding) == RIGHT


@pytest.mark.parametrize("text", ["EUR\n1.08\n1.09\n", "EUR\n1,08\n1,09\n", ",EUR\n0,1.08\n1,1.09\n"])
def test_there_may_be_one_series(tmp_path: Path, text: str) -> None:
    assert read(tmp_path, text) == (["EUR"], [[1.08, 1.09]])


def test_three_decimals_are_no_thousands_in_a_plain_file(tmp_path: Path) -> None:
    assert read(tmp_path, "EUR\n1.084\n1.091\n") == (["EUR"], [[1.084, 1.091]])


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("EUR;Gold\n1;2\n1.084;1.950\n", "line 3: a comma or point there could be a decimal mark"),
        ("EUR;Gold\n1,08;1950\n1,09;1951.5\n", "line 2 and 3: a comma or point"),
        ("1.08,1950.5\n1.09,1951.0\n", "line 1: the header has numbers instead of names"),
        (",Gold\n1.08,1950.5\n1.05,1951.0\n", "line 1: column 1 has no name"),
        ("When,Gold\n2026Q1,1\n2025Q4,2\n", "the value is '2026Q1'.*dates are written as 2026-03-01"),
        ("EUR\n€1.08\n€1.09\n", "line 2, column 'EUR': the value is '€1.08'"),
    ],
)
def test_what_may_mean_two_things_is_refused(tmp_path: Path, text: str, said: str) -> None:
    with pytest.raises(InvalidArgument, match=said):
        read(tmp_path, text)


@pytest.mark.parametrize(
    "dates",
    [
        "Date|3/2/2026 2:00 PM|3/2/2026 11:00 AM|3/2/2026 12:30 AM", "|2026-03|2026-02|2025-12",
        "Date|01/15/01|01/15/00|01/15/99", "Date|46084|46083|46082", "Month|Feb-26|Jan-26|Dec-25",
        "|2026|2025|2024", "Day|1 Feb 2026|31 Jan 2026|4 Jan 2026",
    ],
)  # fmt: skip
def test_the_oldest_row_comes_first(tmp_path: Path, dates: str) -> None:
    text = "".join(f"{a},{b}\n" for a, b in zip([*dates.split("|"), "Total"], ["Sales", 3, 2, 1, 6], strict=True))
    assert read(tmp_path, text) == (["Sales"], [[1.0, 2.0, 3.0]])


def test_dates_in_no_order_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="column 'Date' are out of order"):
        read(tmp_path, "Date,Sales\n2026-01-01,1\n2026-01-03,3\n2026-01-02,2\n")


def test_serial_dates_in_no_order_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="column 'Date' are out of order"):
        read(tmp_path, "Date,Sales\n46082,1\n46084,3\n46083,2\n")


def test_only_the_first_column_of_dates_decides_the_order(tmp_path: Path) -> None:
    text = "Ordered,Paid,Sales\n2026-01-01,2026-03-01,1\n2026-01-02,2026-02-01,2\n"
    assert read(tmp_path, text) == (["Sales"], [[1.0, 2.0]])
