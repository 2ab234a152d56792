"""One table, saved in many styles, gives the jobs of the clean table. Only an ambiguous file is refused."""

import csv
import gzip
import io
import json
import random
from datetime import date, datetime

import pytest
from click.testing import CliRunner
from openpyxl import Workbook

from penstock.cli.common.options import Options
from penstock.cli.jobs.from_table import Source
from penstock.cli.jobs.run import run
from penstock.cli.jobs.submit import submit
from penstock.common.errors import InvalidArgument, TooLarge
from penstock.compute.tasks.signature import Signature

VISITS = [
    {"full_name": "Jürgen", "day": date(2030, 2, 3), "cents": 10, "age": 41},
    {"full_name": "Main St 1,\nBerlin", "day": date(2030, 4, 5), "cents": 25},
    {"full_name": "Total protein", "day": date(2030, 6, 7), "cents": 7, "age": 30},
    {"full_name": "NA", "day": date(2030, 1, 31), "cents": 12, "age": 8},
]
DATE_FORMATS = ["%Y-%m-%d", "%d.%m.%Y", "%d/%m/%Y", "%m/%d/%Y", "%Y/%m/%d", "%d %b %Y", "%B %d, %Y"]


def visit(full_name: str, day: date, cents: int, age: int | None = None): ...


@pytest.fixture
def read(tmp_path):
    def read(content, function=None, **options):
        path = tmp_path / "table"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        source = Source(str(path), None, None, None, None, (), False)._replace(**options)
        return [row.values for row in source.iter_arguments(function and Signature("f", function, 0), ())]

    return read


def save_in_drawn_style(rng):
    """Return the jobs, the file's bytes, and the options without which the file is ambiguous."""
    jobs = VISITS[: rng.choice([3, 4])]
    options = {}
    date_format = rng.choice(DATE_FORMATS)
    if date_format in ("%d/%m/%Y", "%m/%d/%Y") and len(jobs) == 3:
        options["date_format"] = date_format
    missing = rng.choice(["", "NA", "n/a", "#N/A", "<NA>", "NULL"])
    change_case = rng.choice([str.lower, str.upper, str.title])
    header = [change_case(name).replace("_", rng.choice("_- ")) for name in VISITS[0]]

    rows = [[job["full_name"], job["day"].strftime(date_format), job["cents"], job.get("age", missing)] for job in jobs]
    for extra_row in [], [""] * 4, ["# checked"], header:
        if rng.random() < 0.3:
            rows.insert(rng.randint(0, len(rows)), extra_row)
    if rng.random() < 0.2:
        rows.append([rng.choice(["Total", "Sum", "Grand total", ""]), "", sum(job["cents"] for job in jobs), ""])
        options["skip_totals"] = True
    titles = rng.choice([[], [["Visits"]], [["Visits", "March"], []], [["[Data]", "", "", ""]], [["# exported"]]])

    file = io.StringIO()
    quoting = rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    writer = csv.writer(file, delimiter=rng.choice(",;\t|"), quoting=quoting, lineterminator=rng.choice(["\n", "\r\n"]))
    writer.writerows([*titles, header, *rows])
    encoding = rng.choice(["utf-8", "utf-8-sig", "utf-16", "cp1252"])
    if encoding == "cp1252":
        options["encoding"] = encoding
    return jobs, rng.choice([bytes, gzip.compress])(file.getvalue().encode(encoding)), options


@pytest.mark.slow
def test_each_style_gives_the_clean_jobs_or_names_the_option_that_decides(read):
    for seed in range(100):
        jobs, data, options = save_in_drawn_style(random.Random(seed))
        assert read(data, visit, **options) == jobs, seed
        for name in options:
            with pytest.raises(InvalidArgument, match=rf"line \d.*--{name.replace('_', '-')}"):
                read(data, visit, **{other: value for other, value in options.items() if other != name})


@pytest.mark.parametrize(
    ("rows", "lines", "kept"),
    [
        ("a,10 b,20 North_Total,30 c,5 South_Total,5 Total,35", "4, 6, 7", "abc"),
        ("Total,30 a,10 b,20", "2", "ab"),
        ("a,1 b,2 c,2 Mean,1.67 SD,0.6", "5, 6", "abc"),
        ("a,1 b,2 ,3", "4", "ab"),
        ("a,1 b,2 All,3", "4", "ab"),
        ("a,10 b,20 Total,45", "4", "ab"),
    ],
)
def test_a_possible_total_is_refused_until_an_option_decides(read, rows, lines, kept):
    text = "x,y\n" + rows.replace(" ", "\n").replace("_", " ")
    with pytest.raises(InvalidArgument, match=f"line {lines} may be a total.*--skip-totals.*x=str"):
        read(text)
    assert [job["x"] for job in read(text, skip_totals=True)] == [*kept]
    assert len(read(text, types=["x=str"])) == len(rows.split())


@pytest.mark.parametrize("rows", ["a,10 Total,25 b,40", "max,5 min,5 mean,5", "a,1 b,2 c,3", "a,1 sum,1 b,3"])
def test_one_sign_of_a_total_is_not_enough(read, rows):
    assert len(read("x,y\n" + rows.replace(" ", "\n"))) == 3


def test_quotation_marks_that_may_merge_rows_are_refused(read):
    text = 'x,y\n"a,1\nb,2\nc",3\n'
    with pytest.raises(InvalidArgument, match=r"line 2, column 'x': a stray quotation mark.*x=str"):
        read(text)
    assert read(text, types=["x=str"]) == [{"x": "a,1\nb,2\nc", "y": 3}]
    with pytest.raises(InvalidArgument, match="line 3: a quotation mark is not closed"):
        read('x,y\n1,a\n2,"b')


def test_quotation_marks_may_merge_the_rows_of_a_single_column(read):
    text = 'x\na\n"b\nc\nd"\ne\n'
    with pytest.raises(InvalidArgument, match=r"line 3, column 'x': a stray quotation mark.*x=str"):
        read(text)
    assert read(text, types=["x=str"]) == [{"x": "a"}, {"x": "b\nc\nd"}, {"x": "e"}]


@pytest.mark.parametrize(
    ("title", "table"),
    [
        ("Payments, north\n", "Name,City\nAda,Bonn\n"),
        ("Payments,north\n\n", "Name,City\nAda,Bonn\n"),
        ("Payments,March\n", "Name,City\nAda,Bonn\n"),
        ("Payments,north\n", "name,city\nAda,Bonn\n"),
        ("Payments,north\n", "Name,City\nAda,53111\nBo,01067\n"),
    ],
)
def test_a_title_as_wide_as_the_table_does_not_become_the_header(read, title, table):
    def pay(name: str, city: str): ...

    with pytest.raises(InvalidArgument, match=r"line 1 could be a title or the header.*--header-line"):
        read(title + table)
    assert read(title + table, pay) == read(table, pay)
    name = table.partition(",")[0]
    assert read(title + table, types=[f"{name}=str"]) == read(table)


@pytest.mark.parametrize(
    "text",
    [
        "Name,City\nAda,Bonn\nBo,Köln\nCy,Ulm",
        "Drug,Route\ncontrol,none\nAspirin,oral\nIbuprofen,oral",
        "Sample,Dose\nControl,none\nA,5mg\nB,10mg",
        "Name,Age\nAda,NA\nBo,3\nCy,4",
        "Team,March,April\nRed,Ada,Bo\nBlue,Cy,Di\nGreen,Ed,Flo",
        "name,month\nAda,March\nBo,April\nCy,May",
        "Name,Mail\nAda,a@x.org\nBo,b@x.org\nCy,c@x.org",
    ],
)
def test_an_ordinary_table_of_text_has_no_title(read, text):
    assert len(read(text)) == 3


@pytest.mark.parametrize("text", ['{"x": 1}\n', '[{"x": 1}]'])
@pytest.mark.parametrize(
    "option",
    [
        "--type=x=str",
        "--decimal=,",
        "--date-format=%Y",
        "--skip-totals",
        "--sheet=a",
        "--header-line=1",
        "--delimiter=;",
    ],
)
def test_json_refuses_the_options_of_other_tables(text, option):
    flag = option.partition("=")[0]
    for command, words in (submit, ["q"]), (run, ["echo", "{x}"]):
        words = ["--from=-", "--dry-run", option, *words]
        with pytest.raises(InvalidArgument, match=f"{flag} is given, but stdin is JSON"):
            CliRunner().invoke(command, words, text, obj=Options(), catch_exceptions=False)


@pytest.mark.parametrize("option", [{"delimiter": ";"}, {"encoding": "cp1252"}])
def test_a_workbook_refuses_the_options_of_csv(read, option):
    Workbook().save(file := io.BytesIO())
    with pytest.raises(InvalidArgument, match=r"is a workbook.*leave out"):
        read(file.getvalue(), **option)


def test_exact_names_match_first_and_two_matches_are_refused(read):
    def cool(T: int, t: int, max_steps: int = 0, **others): ...

    assert read("t,T,Max Steps,My Note\n1,2,3,a\n", cool) == [{"t": 1, "T": 2, "max_steps": 3, "My Note": "a"}]
    assert read("Max Steps\n3\n", cool, types=["Max Steps=str"]) == [{"max_steps": "3"}]
    with pytest.raises(InvalidArgument, match="'max-steps' could be max_steps, but it is not the only match"):
        read("t,T,Max Steps,max-steps\n1,2,3,4\n", cool)


def test_a_time_of_day_may_follow_a_date(read):
    jobs = read("at\n1/31/2030 2:05 PM\n2/3/2030 0:10:30\n2030-02-04T09:00\n", types=["at=datetime"])
    times = [datetime(2030, 1, 31, 14, 5), datetime(2030, 2, 3, 0, 10, 30), datetime(2030, 2, 4, 9)]
    assert [job["at"] for job in jobs] == times
    with pytest.raises(InvalidArgument, match="line 3, column 'day'"):
        read("day\n31/01/2030\n01/31/2030\n", types=["day=date"])
    with pytest.raises(InvalidArgument, match="no column"):
        read("day\n31/01/2030\n", date_format="%d/%m/%Y")


def test_a_file_is_json_only_if_it_is_written_as_json(read):
    assert read(json.dumps([{"x": 1}, {"x": [2]}], indent=2)) == [{"x": 1}, {"x": [2]}]
    assert read("[mg],[ml]\n1,2\n") == [{"[mg]": 1, "[ml]": 2}]
    with pytest.raises(InvalidArgument, match="is not JSON"):
        read('[{"x": 1},\n{"x": 2}')


def test_a_single_column_may_hold_commands_with_pipes(read):
    assert read("command\nls | wc\nps | wc\n") == [{"command": "ls | wc"}, {"command": "ps | wc"}]


@pytest.mark.parametrize("start", [b"x\n", b'{"x": "'])
def test_a_long_line_is_refused(read, monkeypatch, start):
    monkeypatch.setattr("penstock.common.spreadsheets.table_file.LINE_BYTES_MAX", 1 << 20)
    with pytest.raises((InvalidArgument, TooLarge), match=r"line.* more than"):
        read(gzip.compress(start + b"a" * (3 << 20)))


def test_row_names_become_labels_of_their_own_jobs(tmp_path):
    (tmp_path / "before.csv").write_text("x\n1\n")
    (tmp_path / "r.csv").write_text('"","x"\n"Lung",2\n')
    (tmp_path / "after.csv").write_text("x\n3\n")
    files = [f"--from={tmp_path / name}.csv" for name in ("before", "r", "after")]
    printed = CliRunner().invoke(submit, ["q", *files, "--dry-run"], obj=Options(), catch_exceptions=False).stdout
    assert [json.loads(line)["labels"] for line in printed.splitlines()] == [{}, {"row": "Lung"}, {}]


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("name,amount\na,3.33\nb,3.33\nc,3.33\nSum,10.00", 3),
        ("name,amount\na,$10\nb,$20\nSubtotal,$30\nc,$7", 3),
        ("name,hours\na,1:00\nb,2:30\nTotal,3:30", 2),
        ("a,b,c,name,n\nx,y,z,a,10\nx,y,z,b,20\n,,,Total,31", 2),
        ("name,n\na,10\nb,21\nc,50\nMin,10\nMax,50\nMean,27", 3),
        ("name,n\na,1\nb,2\nSubtotal,3", 2),
    ],
)
def test_totals_are_found_whatever_their_rounding_unit_or_place(read, text, count):
    with pytest.raises(InvalidArgument, match="may be a total"):
        read(text)
    assert len(read(text, skip_totals=True)) == count
    assert len(read(text, skip_totals=True, types=["name=str"])) == count


def test_stray_quotation_marks_are_found_around_a_row_with_a_gap(read):
    with pytest.raises(InvalidArgument, match="stray"):
        read('name,amount,note\na,1,"\nb,,y\nc,3,"')


@pytest.mark.parametrize(
    ("text", "first_row", "count"),
    [
        ("id,test\n1,Albumin\n2,Urea\n3,Total protein", {"id": 1, "test": "Albumin"}, 3),
        ("pooling,seed\nmean,1\nmean,2\nmean,3\nmax,1\nmax,2\nmax,3", {"pooling": "mean", "seed": 1}, 6),
        ("name, city\nAnn,Rome\nBob,Oslo", {"name": "Ann", "city": "Rome"}, 2),
        ("name,city\n\nAnn,Rome\nBob,Oslo", {"name": "Ann", "city": "Rome"}, 2),
        ('name,address\nAnn,"1 Main St\nRome, Italy"', {"name": "Ann", "address": "1 Main St\nRome, Italy"}, 1),
        ("pattern\na|b\nc|d\ne|f", {"pattern": "a|b"}, 3),
        ("name\n# skip these\nAnn\n#7", {"name": "Ann"}, 2),
    ],
)
def test_an_ordinary_table_is_not_doubted(read, text, first_row, count):
    rows = read(text)
    assert (rows[0], len(rows)) == (first_row, count)
