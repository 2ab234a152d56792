"""Random tables, written by csv, pandas and openpyxl in several locales, arrive with their values or are refused."""

import csv
import random

import pytest
from openpyxl import Workbook

from penstock.cli.jobs.from_table import Source
from penstock.common.errors import InvalidArgument

pytestmark = pytest.mark.slow

# The delimiter, the decimal separator, the thousands separator and the encoding.
LOCALES = [
    (",", ".", "", "utf-8"), (",", ".", ",", "utf-8-sig"), (";", ",", "", "utf-8-sig"), (";", ",", ".", "utf-8"),
    ("\t", ".", "", "utf-16"), ("\t", ",", "\u202f", "utf-8"), (";", ".", "'", "utf-8"), (",", ",", "", "utf-8"),
]  # fmt: skip
WORDS = ["tree", "Ä b", 'say "hi"', "a,b", "a;b", "two\nlines", "10⁶", "NA", "192.168.100.101", "1.2.3", "x\ty", "½"]
MAKERS = {
    "int": lambda rng: rng.choice([rng.randint(-9, 999), rng.randint(1_000, 10**7), rng.randint(10**13, 10**14)]),
    "float": lambda rng: round(rng.uniform(-1, 1) * 10 ** rng.randint(0, 5), rng.randint(1, 4)) + 0.0,
    "bool": lambda rng: rng.random() < 0.5,
    "word": lambda rng: rng.choice(WORDS),
    "code": lambda rng: f"0{rng.randint(0, 9999)}",
}


def random_table(rng):
    kinds = [rng.choice([*MAKERS]) for _ in range(rng.randint(1, 4))]
    rows = [[f"row {at}", *(MAKERS[kind](rng) for kind in kinds)] for at in range(rng.randint(1, 6))]
    rows = [[row[0], *(None if rng.random() < 0.1 else cell for cell in row[1:])] for row in rows]
    return ["name", *(f"{kind}{at}" for at, kind in enumerate(kinds))], rows


def with_csv(path, names, rows, rng, locale):
    delimiter, mark, gap, encoding = locale

    def text(value):
        is_number = type(value) in (int, float)
        return f"{value:_}".replace(".", mark).replace("_", gap) if is_number else value

    with path.open("w", newline="", encoding=encoding) as file:
        quoting, end = rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]), "\r\n"
        writer = csv.writer(file, delimiter=delimiter, quoting=quoting, lineterminator=end)
        writer.writerows([names, *([*map(text, row)] for row in rows)])


def with_pandas(path, names, rows, rng, locale):
    frame = pytest.importorskip("pandas").DataFrame(rows, columns=names, index=rng.sample(range(99), len(rows)))
    if rng.random() < 0.3:
        frame.to_excel(path, engine="openpyxl", index=rng.random() < 0.5)
    else:
        frame.to_csv(path, sep=locale[0], decimal=locale[1], encoding=locale[3], index=rng.random() < 0.5)


def with_openpyxl(path, names, rows, rng, locale):
    book = Workbook()
    for row in [names, *rows]:
        book.active.append(row)
    book.save(path)


@pytest.mark.long
@pytest.mark.parametrize("write", [with_csv, with_openpyxl, with_pandas])
def test_each_cell_arrives_with_its_value_or_the_file_is_refused(tmp_path, write):
    refused = 0
    for seed in range(40 if write is with_openpyxl else 400):
        rng, path = random.Random(seed), tmp_path / "table.xlsx"
        (names, rows), locale = random_table(rng), rng.choice(LOCALES)
        write(path, names, rows, rng, locale)
        source = Source(str(path), None, None, None, None, (), False)
        try:
            found = [*source.iter_arguments(None, ())]
        except InvalidArgument as error:
            # Only a number such as 1.250 has two readings, and the option that the error names settles it.
            if "--decimal" not in error.hint or locale == LOCALES[0]:
                raise
            found, refused = [*source._replace(decimal=locale[1]).iter_arguments(None, ())], refused + 1
        assert [[row.values.get(name) for name in names] for row in found] == rows, seed
    assert refused < 40
