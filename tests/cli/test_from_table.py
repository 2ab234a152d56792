"""A table of parameters, saved in the ways that people save one, gives the same jobs or an error with the cause."""

import io
import json
import math
import re
from contextlib import nullcontext
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Literal
from zipfile import ZipFile

import pytest
from click.testing import CliRunner
from openpyxl import Workbook

from penstock.cli.common.options import Options
from penstock.cli.jobs.from_table import Source
from penstock.cli.jobs.placeholders import check_columns, expand_lists, fill_columns, read_list_items, split_lists
from penstock.cli.jobs.run import run
from penstock.cli.jobs.submit import submit
from penstock.common.errors import InvalidArgument
from penstock.common.spreadsheets.csv_writer import Spreadsheet
from penstock.common.spreadsheets.table_file import Layout, TableFile
from penstock.compute.tasks.signature import Signature

JOBS = [{"sample": "007", "sigma": 0.1, "paths": 1000}, {"sample": "Ä 2", "sigma": 1250.5, "paths": 20}]
FILES = {
    "plain": "sample,sigma,paths\n007,0.1,1000\nÄ 2,1250.5,20\n",
    "German": "\ufeffsample;sigma;paths\r\n007;0,1;1.000\r\nÄ 2;1.250,5;20\r\n;;\r\n",
    "quoted": '"sample","sigma","paths"\n"007","10%","1,000"\n"Ä 2","1,250.50","20"',
    "tabs and CR": "sample\tsigma\tpaths\r007\t0.1\t1000\rÄ 2\t1250.5\t20\r",
    "title": "Study 7,,\n,,\nsample,sigma,paths\n\n007,0.1,1000\n,,\nÄ 2,1250.5,20\n",
    "comments": "# made by A, B, C\n# second run\nsample,sigma,paths\n007,0.1,1000\nÄ 2,1250.5,20\n",
    "numpy": "# sample,sigma,paths\n007,1e-01,1000\nÄ 2,1.2505e+03,20\n",
    "spaces": 'sample , sigma, paths\n007, 0.1, 1000\n "Ä 2", 1250.5 , 20\n',
    "index": ",sample,sigma,paths\n0,007,0.1,1000\n1,Ä 2,1250.5,20\n",
    "margin": ",Study,,\n,sample,sigma,paths\n,007,0.1,1000\n,Ä 2,1250.5,20\n",
    "joined": "sample,sigma,paths\n007,0.1,1000\nsample,sigma,paths\nÄ 2,1250.5,20\n",
}


@pytest.fixture
def read(tmp_path):
    def read(text, function=None, labels=(), name="p.csv", **given):
        path = tmp_path / name
        if isinstance(text, Workbook):
            text.save(path)
        else:
            path.write_bytes(text.encode())
        source = Source(str(path), None, None, None, None, (), False)._replace(**given)
        rows = [*source.iter_arguments(function and Signature("f", function, 0), labels)]
        return [(row.values, row.labels) if labels else row.values for row in rows]

    return read


def workbook(*rows):
    book = Workbook()
    for row in rows:
        book.active.append(row)
    return book


@pytest.mark.parametrize("text", FILES.values(), ids=[*FILES])
def test_every_way_to_save_a_table_gives_the_same_jobs(read, text):
    assert json.dumps(read(text)) == json.dumps(JOBS)


def test_a_workbook_and_json_lines_give_the_same_jobs(read):
    book = workbook(["Study 7"], [], ["sample", "sigma", "paths"], *([*job.values()] for job in JOBS))
    book.create_sheet("empty")
    assert read(book, name="p.xlsx") == read("\n".join(map(json.dumps, JOBS)), name="p.jsonl") == JOBS


def test_a_workbook_keeps_text_and_dates(read):
    book = workbook(["code", "day", "on"], ["1.10", datetime(2026, 3, 1), True])
    assert read(book, name="p.xlsx") == [{"code": "1.10", "day": "2026-03-01", "on": True}]


@pytest.mark.slow
def test_a_workbook_with_doubts_is_refused(read):
    with pytest.raises(InvalidArgument, match="cell B2 has a formula without a result"):
        read(workbook(["a", "b"], [1, "=A2*2"]), name="p.xlsx")
    with pytest.raises(InvalidArgument, match="cell A2 is #DIV/0!"):
        read(workbook(["a"], ["#DIV/0!"]), name="p.xlsx")
    book = workbook(["a"], [1])
    for row in (["b"], [2]):
        (book["next"] if "next" in book else book.create_sheet("next")).append(row)
    with pytest.raises(InvalidArgument, match="--sheet"):
        read(book, name="p.xlsx")
    assert read(book, name="p.xlsx", sheet="next") == [{"b": 2}]


@pytest.mark.parametrize(
    ("text", "said", "option", "jobs"),
    [
        ("a;b\n1;1.250\n", r"line 2.*'1.250' in the column 'b'.*--decimal", {"decimal": ","}, [{"a": 1, "b": 1250}]),
        ("a\n1\n2\nlost\n", r"line 4, column 'a' has 'lost'.*--type a=str", {"types": ["a=str"]},
         [{"a": "1"}, {"a": "2"}, {"a": "lost"}]),
        ("Files\n\nname\nx\n", "could be a title.*--header-line", {"header_line": 3}, [{"name": "x"}]),
        ("By:,me\na,b,c\n1,2,3\n", "could be a title.*--header-line", {"header_line": 2}, [{"a": 1, "b": 2, "c": 3}]),
        ("by:,me\na,b,c\n1,2,3\n", "line 2: 3 values.*--header-line", {"header_line": 2}, [{"a": 1, "b": 2, "c": 3}]),
        ("x,1\ny,2\n", "the number 1 instead of a name", {"header_line": 1}, [{"x": "y", "1": 2}]),
    ],
)  # fmt: skip
def test_an_error_names_the_cell_and_the_option_that_settles_it(read, text, said, option, jobs):
    with pytest.raises(InvalidArgument, match=said):
        read(text)
    assert read(text, **option) == jobs


def test_a_stray_quotation_mark_does_not_swallow_rows(read):
    with pytest.raises(InvalidArgument, match="line 2: a quotation mark is not closed"):
        read('n,name\n1,"big\n2,small\n')
    assert read('n,name\n1,"two\nlines"\n2,x;y\n') == [{"n": 1, "name": "two\nlines"}, {"n": 2, "name": "x;y"}]


def test_annotations_decide_the_types(read):
    def f(code: str, x: float, n: int, on: bool, day: date, ks: list[int], cost: Decimal, how: Literal["1", "b"],
          path: Path, maybe: int | None, default: int = 3): ...  # fmt: skip

    text = "code;x;n;on;day;ks;cost;how;path;maybe;default\n1,10;2;3,0;yes;1.3.2026;[1, 2];0,10;1;7;;\n"
    (job,) = read(text, f)
    assert repr(job) == repr({
        "code": "1,10", "x": 2.0, "n": 3, "on": True, "day": date(2026, 3, 1), "ks": [1, 2], "cost": "0.10",
        "how": "1", "path": "7", "maybe": None,
    })  # fmt: skip
    with pytest.raises(InvalidArgument, match=r"line 2, column 'n': the value is '2.5'.*an integer"):
        read("n\n2.5\n", f)
    with pytest.raises(InvalidArgument, match="--date-format"):
        read("day\n01/02/2026\n", f)


@pytest.mark.parametrize("text", ["n\ninf\n", "cost\nnan\n", "x\n1e-400\n", "x\n1e400\n"])
def test_a_number_that_its_type_cannot_hold_is_refused(read, text):
    def f(n: int = 0, cost: Decimal = Decimal(0), x: float = 0.0): ...

    with pytest.raises(InvalidArgument, match=f"the value is '{text.split()[1]}'"):
        read(text, f)


def test_a_column_that_the_task_does_not_take_can_be_a_label(read):
    def f(sigma: float): ...

    with pytest.raises(InvalidArgument, match="--label 'Sample'"):
        read("Sample,sigma\nA,1\n", f)
    rows = read("Sample,sigma\nA,1\n2,2\n", f, ["Sample"])
    assert rows == [({"sigma": 1.0}, {"Sample": "A"}), ({"sigma": 2.0}, {"Sample": "2"})]


def test_a_dry_run_prints_the_first_jobs_without_a_broker():
    table = "x;name\n" + "".join(f"{n},50;a b\n" for n in range(12))
    printed = CliRunner().invoke(submit, ["q", '{"seed": 1}', "--from", "-", "--dry-run"], table, obj=Options()).output
    assert "'0,50' as 0.50 in 'x'" in printed.splitlines()[0]
    assert printed.splitlines()[10:] == [
        '{"arguments": {"seed": 1, "x": 9.5, "name": "a b"}}',
        "12 jobs would be submitted",
    ]
    printed = (
        CliRunner().invoke(run, ["--from", "-", "--dry-run", "./s", "-x{x}", "{name}"], table, obj=Options()).output
    )
    assert printed.splitlines()[1] == "./s -x0.50 'a b'"


def expanded(*command):
    return [*expand_lists(*split_lists(command, None), print)]


def test_placeholders_are_those_of_gnu_parallel():
    name = "a.d/b c;$(x){}.tar.gz"
    assert expanded("x", "{}", "{.}", "{/}", "{//}", "{/.}", "{#}", "${}", "{print $1}", "a{2}", ":::", name) == [[
        "x", name, "a.d/b c;$(x){}.tar", "b c;$(x){}.tar.gz", "a.d", "b c;$(x){}.tar", "1", "${}", "{print $1}", "a{2}"
    ]]  # fmt: skip
    assert expanded("x", "{2}-{1.}", ":::", "a.c", "b", ":::", "1") == [["x", "1-a"], ["x", "1-b"]]
    assert [*expand_lists(["gzip"], [["a"]], print)] == [["gzip", "a"]]
    assert [*read_list_items(io.BytesIO(b"a\nb\0c\0"), "list", True)] == ["a\nb", "c"]


@pytest.mark.parametrize("command", [["parallel", "gzip", "{}", ":::", "a"], ["find", "-exec", "{}"]])
def test_commands_of_earlier_releases_stay_literal(command):
    assert split_lists(command, None) == (command, [])


@pytest.mark.parametrize(
    "words",
    [
        ["sh", "-c", "gzip {}"], ["nice", "/bin/bash", "-euo", "pipefail", "-c", "cat '{}'"], ["bash", "-lc", "{}"],
        ["python3.12", "-c", "open('{}')"], ["Rscript", "-e", "f('{.}')"], ["ssh", "host", "gzip", "{}"],
        ["timeout", "5", "ssh", "host", "gzip", "{}"], ["sudo", "-E", "ssh", "host", "{}"], ["nice", "watch", "{}"],
    ],
)  # fmt: skip
def test_a_file_name_is_never_run_as_code(words):
    with pytest.raises(InvalidArgument, match=r"as code.*\$1"):
        expanded(*words, ":::", "a")


@pytest.mark.parametrize(
    "words",
    [
        ["sh", "-c", 'cat "$1"', "sh"],
        ["bash", "run.sh", "-c"],
        ["gcc", "-c"],
        ["run", "--mode", "eval"],
        ["npm", "run", "watch"],
        ["rsync", "-e", "ssh"],
    ],
)
def test_a_file_name_may_follow_a_script(words):
    assert expanded(*words, "{}", ":::", "a") == [[*words, "a"]]


def test_columns_are_filled_in_and_other_braces_stay():
    words = ["awk", "{print}", "${sigma}", "s={sigma}", "{{sigma}}"]
    check_columns(words, ["sigma"])
    assert fill_columns(words, {"sigma": "1"}) == ["awk", "{print}", "${sigma}", "s=1", "{sigma}"]
    for wrong, said in (
        (["s", "{sigm}"], "the columns are sigma"),
        (["s"], "no column"),
        (["sh", "-c", "{sigma}"], "code"),
    ):
        with pytest.raises(InvalidArgument, match=said):
            check_columns(wrong, ["sigma"])


def test_the_values_of_a_data_frame_or_json_get_the_annotated_types():
    def f(day: date, at: datetime | None, n: int | None, path: Path, x: float): ...

    signature = Signature("f", f, 0)
    row = {"day": datetime(2026, 3, 1), "at": "2026-03-01T10:00", "n": 3.0, "path": "a", "x": 2.0}
    typed = {"day": date(2026, 3, 1), "at": datetime(2026, 3, 1, 10), "n": 3, "path": Path("a"), "x": 2.0}
    assert repr(signature.from_table(row)) == repr(typed)
    with pytest.raises(InvalidArgument, match="day is 'banana'"):
        signature.from_table({"day": "banana"})


def test_what_a_spreadsheet_shows_or_rounds_is_not_misread(read):
    def f(n: int): ...

    with pytest.raises(InvalidArgument, match="all its digits"):
        read("n\n1.23457E+15\n", f)
    book = workbook(["id"], [7])
    book.active["A2"].number_format = "000"
    assert read(book, name="p.xlsx") == [{"id": "007"}]


@pytest.mark.parametrize(
    ("text", "values", "note"),
    [
        ("word\napple\nword\npear\n", ["apple", "word", "pear"], ""),
        ("word\nword\n", ["word"], ""),
        ("word\n1\nword\n2\n", [1, 2], "its header again in line 3,"),
        ("word,n\napple,1\nword,n\npear,2\n", ["apple", "pear"], "its header again in line 3,"),
    ],
)
def test_a_row_that_equals_the_header_is_never_dropped_silently(read, capsys, text, values, note):
    assert [row["word"] for row in read(text)] == values
    assert note in capsys.readouterr().err


def test_joined_files_of_r_repeat_a_header_that_lacks_the_column_of_row_names(read):
    assert read('"x","y"\n"1",5,6\n"x","y"\n"1",7,8\n') == [{"x": 5, "y": 6}, {"x": 7, "y": 8}]


def test_a_quoted_string_keeps_its_spaces(read):
    rows = read('glue,n,name\n", "," 1 ",a \n" ",2,"say ""b"" "\n"x\ny ",3, c\n')
    assert [[*row.values()] for row in rows] == [[", ", 1, "a"], [" ", 2, 'say "b" '], ["x\ny ", 3, "c"]]


@pytest.mark.parametrize(
    ("text", "values", "note"),
    [
        ('x,y\n"128,256",0.5\n', [128256], "'128,256' as 128256 in 'x'; --type x=str"),
        ("x,y\n128 128 128,1\n", [128128128], "as 128128128 in 'x'"),
        ("x\ty\n0,1\ta\n", [0.1], "'0,1' as 0.1 in 'x'"),
        ("x,y\n192.168.100.101,1\n", ["192.168.100.101"], ""),
        ("x,y\n10³,1\n①,2\n1234 567,3\n1e999,4\n", ["10³", "①", "1234 567", "1e999"], ""),
        ("x,y\n+4917612345678,1\n", ["+4917612345678"], ""),
        ("x,y\n3.9,1\n3.10,2\n", [3.9, 3.1], "'3.10' as 3.1"),
        ("x,y\nFALSE,1\nNA,2\nTRUE,3\n", [False, None, True], ""),
        ("x,y\n1,1\nNA,2\n-Inf,3\n", [1.0, None, -math.inf], ""),
        ("x,y\nDE,1\nNA,2\n", ["DE", "NA"], ""),
        ("x,y\nfalse,1\nauto,2\n", ["false", "auto"], "'false' as text"),
        ("x,y\n1234567890123456789,1\n7,2\n", [1234567890123456789, 7], ""),
        ("x,y\n9007199254740993,1\n0.5,2\n", [9007199254740993, 0.5], ""),
        (",x\n2,a\n0,b\n1,c\n", ["a", "b", "c"], "skipped as an index"),
        ('"","x"\n"Mazda",1\n', [1], ""),
        ('"x" "y"\n"1" 4 "a b"\n', [4], "skipped as an index"),
        ("x,n,y\na,100,0.1\nb,100,0.3\nmean,100,0.9\n", ["a", "b", "mean"], ""),
        ("\ufeffid,status,x\r\nq/0,done,'007\r\nq/1,done,''a\r\n", ["007", "'a"], ""),
        ("x,y\n'007,1\n", ["'007"], ""),
        ("\ufeffx,y\na,1\n\ufeffx,y\nb,2\n", ["a", "b"], ""),
        ("\ufeffx\na\n\ufeffx\nb\n", ["a", "b"], ""),
        ("x,y\na,1\n# later\n# soon,\nb,2\n", ["a", "b"], "has a comment in line 3"),
        ("x,y\n#ff0000,1\n#00ff00,2\n", ["#ff0000", "#00ff00"], ""),
        ("x,y\nred,1\n#00ff00,2\n", ["red", "#00ff00"], ""),
        ("#x\tsite\n#q2:types\tcategorical\nA\tgut\nB\tskin\n", ["A", "B"], "has a comment in line 2"),
        ("x,y\na,1\na Total,1\nb,2\n", ["a", "a Total", "b"], ""),
        ('x\n1\n""\n', [1], ""),
        ("x,y\n1,2\n,\n3,4\n,\n", [1, 3], ""),
        ("x,y\nNA,1\n", ["NA"], ""),
        ("x,y\n2E3,1\n", [2000.0], ""),
        ("#x,y\n#ff0000,1\n#00ff00,2\n", ["#ff0000", "#00ff00"], ""),
        ("x,y\na,b\n,# c\n#d,\n", ["a", None, "#d"], ""),
        ("x,y\na,1\nb,\n", ["a", "b"], ""),
        ('x\ty\n"big" one\t1\n', ['"big" one'], ""),
        pytest.param("x,y\n" + "a" * 200_000 + ",1\n", ["a" * 200_000], "", id="a long cell"),
    ],
)
def test_a_cell_keeps_its_value_or_the_user_is_told(read, capsys, text, values, note):
    assert repr([row.get("x") for row in read(text)]) == repr(values)
    said = capsys.readouterr().err
    assert note in said if note else not said


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("x,y\n1,1\n#2,2\n", "line 3, column 'x' has '#2'"),
        ("x,y\n1,1\n#2,\n", "line 3 could be a comment.*'#2'"),
        ("x,y,z\n# checked, twice,\n1,2,3\n", "line 2 could be a comment"),
        ('x\ty\n"5\\" disk"\t2\n', "line 2: a quotation mark .* is escaped with a backslash"),
        ("x,y\na,1\nSource: WHO,\n", "line 3 could be .* a footnote"),
        ("x,y\na,1\n* measured twice,\n", "line 3 could be .* a footnote"),
        ("x,y\na,1\n\nAll values were measured twice,\n", "line 4 could be .* a footnote"),
        (",min,max\nbatch,,\na,1,2\n", "the header has several rows"),
        ("x,y\n# later,\n", "the header has no rows below it"),
        ("x y\n1 2\n", "separated by spaces.*--delimiter"),
        ("x,y\na,b\ny,x\nc,d\n", "line 3 repeats the header with its columns in another order"),
        ("# x,y\na,b\nc,d\n", "could be a comment or the header"),
    ],
)
def test_a_row_with_two_readings_is_refused(read, text, cause):
    with pytest.raises(InvalidArgument, match=cause):
        read(text)


@pytest.mark.parametrize("text", ["name,limit\ndepth,30\n# of reads,1000\n", "prompt\nSay hello\nNote: it is late\n"])
def test_a_complete_row_that_looks_like_a_remark_is_a_job(read, text):
    assert len(read(text)) == 2


def test_columns_may_be_aligned_with_spaces(read):
    assert read("  x    y\n  1  2.5\n 10    3\n", delimiter=" ") == [{"x": 1, "y": 2.5}, {"x": 10, "y": 3.0}]


def test_a_label_is_a_number_only_if_that_gives_its_text_back(read):
    rows = read("a,b,c,x\n1.1,0.5,5%,1\n1.10,2,1E5,2\n", labels=["a", "b", "c"])
    assert repr([[*labels.values()] for _, labels in rows]) == repr([["1.1", 0.5, "5%"], ["1.10", 2, "1E5"]])


def test_the_columns_of_a_command_come_back_as_typed(tmp_path):
    (tmp_path / "p.csv").write_text("version,n\n3.10,1\n3.9,NA\n")
    rows = Source(str(tmp_path / "p.csv"), None, None, None, None, (), False).iter_words()
    assert [row[1:] for row in rows] == [
        ({"version": "3.10", "n": "1"}, {"version": "3.10", "n": 1}),
        ({"version": "3.9", "n": "NA"}, {"version": "3.9"}),
    ]


def test_a_workbook_gives_what_its_sheet_shows(read):
    book = workbook(["Study"], ["model", "mass", "volume"], ["tree", 1.125, "0,5"], [None, 2.375, 1])
    book.active.merge_cells("A1:C1")
    book.active.merge_cells("A3:A4")
    book.active.row_dimensions[4].hidden = True
    book.active["XFD3"].number_format = "0.00"
    jobs = [{"model": "tree", "mass": 1.125, "volume": 0.5}, {"model": "tree", "mass": 2.375, "volume": 1.0}]
    assert read(book, name="p.xlsx") == jobs
    book.active["A5"] = "Second series"
    book.active.merge_cells("A5:C5")
    with pytest.raises(InvalidArgument, match="A5:C5 spans all columns"):
        read(book, name="p.xlsx")


@pytest.mark.parametrize(("result", "cell"), [(b"><f>A2</f><v>2</v>", "2"), (b' t="str"><f>""</f><v></v>', "")])
def test_a_formula_gives_its_stored_result(result, cell):
    workbook(["a", "b"], [1, "=A2"]).save(made := io.BytesIO())
    with ZipFile(made) as original, ZipFile(saved := io.BytesIO(), "w") as changed:
        for name in original.namelist():
            data = re.sub(rb"><f>A2</f><v ?(/>|></v>)", result, original.read(name))
            changed.writestr(name, data.replace(b"fullCalcOnLoad", b"calcOnSave"))
    assert [*TableFile(saved.getvalue(), "p.xlsx", Layout())] == [(2, ["1", cell])]


def test_the_zero_that_stands_for_an_uncalculated_formula_is_refused(tmp_path):
    workbook(["a", "b"], [1, "=A2*2"]).save(tmp_path / "made.xlsx")
    for wish, is_refused in (b"fullCalcOnLoad", True), (b"calcOnSave", False):
        with ZipFile(tmp_path / "made.xlsx") as made, ZipFile(path := tmp_path / "p.xlsx", "w") as changed:
            for name in made.namelist():
                data = re.sub(rb"</f><v ?(/>|></v>)", b"</f><v>0</v>", made.read(name))
                changed.writestr(name, data.replace(b"fullCalcOnLoad", wish))
        with pytest.raises(InvalidArgument, match="B2 has a formula") if is_refused else nullcontext():
            assert [*TableFile(path.read_bytes(), "p.xlsx", Layout())] == [(2, ["1", "0"])]


def test_strings_survive_our_own_csv_and_a_workbook(read):
    strings = [" p ", "007", "=1+1", "'a", "1.10", "TRUE", "l1\r\nl2"]
    with Spreadsheet() as sheet:
        for each in strings:
            sheet.add({"id": "q/0", "status": "done", "x": each})
        assert [row["x"] for row in read(b"".join(sheet.lines()).decode())] == strings
    assert read(workbook(["x"], ["l1_x000D_\nl2"]), name="p.xlsx") == [{"x": "l1\r\nl2"}]


def test_a_duration_or_a_time_of_day_needs_no_json(read):
    def f(wait: timedelta | None = None, at: time = time()): ...

    rows = read("wait,at\n10m,14:30\n90,\n0:01:30,NA\nNA,\n", f)
    assert [Signature("f", f, 0).from_table(row) for row in rows] == [
        {"wait": timedelta(minutes=10), "at": time(14, 30)},
        *[{"wait": timedelta(seconds=90)}] * 2,
        {},
    ]
