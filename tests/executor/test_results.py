"""`penstock.results` and `penstock study results`: a study's table has one row for each call of its latest run.

tests/laws/studies compares the tables of generated studies with plain Python. These tests cover what it does not draw.
"""

import csv
import io
import json
import os
import shutil
import subprocess
import sys
import textwrap

import numpy
import pytest
from kit.waiting import wait_until

import penstock
from penstock.executor.results import study, study_jobs
from penstock.executor.reuse.run_record import scan_record
from penstock.executor.study_reader import serve_study_read_only

pytestmark = pytest.mark.slow

SWEEP = """
import penstock, helper

def model(x, scale=10):
    if x == 1:
        raise ValueError("diverged")
    with open("offset.txt") as file:
        return {"y": helper.times(x, scale) + int(file.read())}

with penstock.Executor.local("study", max_workers=1) as executor:
    for x in range(3):
        executor.submit(model, x)
    executor.submit(model, 2, scale=100)
"""


def read(desk, *options, directory="study"):
    """Return the rows and the warnings that the command gives."""
    done = desk.penstock("study", "results", directory, "--json", *options)
    rows = [json.loads(line) for line in done.stdout.splitlines()]
    return rows, [json.loads(line)["warning"] for line in done.stderr.splitlines()]


def pick(rows, *columns):
    return [tuple(row[column] for column in columns) for row in rows]


def run_sweep(desk):
    desk.write("helper.py", "def times(x, scale): return x * scale")
    desk.write("offset.txt", "1")
    desk.python(SWEEP)


def run_notebook(desk, text):
    """Run code that has no script file, as in a notebook."""
    return desk.run(sys.executable, "-c", textwrap.dedent(text))


@pytest.mark.long
def test_the_table_has_the_calls_of_the_latest_run_and_warns_of_later_changes(desk, caplog):
    run_sweep(desk)
    desk.write("offset.txt", "2")
    desk.write("helper.py", "def times(x, scale): return -x * scale")
    rows, warnings = read(desk)
    assert pick(rows, "x", "scale", "result.y") == [(0, 10, 1), (1, 10, None), (2, 10, 21), (2, 100, 201)]
    assert warnings[0] == "there is no result in 1 of 4 rows: 1 dead"
    assert warnings[1].startswith("helper.py, offset.txt changed after this run")

    desk.python(SWEEP)
    table = penstock.results(desk.directory / "study")
    assert [*table.columns] == ["x", "scale", "result.y", "status", "error", "job"]
    assert table["result.y"].fillna(0).tolist() == [2, 0, -18, -198]
    assert (table["status"][1], table["error"][1]) == ("dead", "ValueError: diverged")
    assert caplog.messages == [
        "the table leaves out 3 earlier results: --all or all=True adds them",
        "there is no result in 1 of 4 rows: 1 dead",
    ]

    rows, _ = read(desk, "--all")
    assert pick(rows, "result.y", "current")[3:] == [(-198, True), (1, False), (21, False), (201, False)]


@pytest.mark.long
def test_a_study_whose_lock_file_was_deleted_gives_the_same_table(desk):
    run_sweep(desk)
    original_table = read(desk)
    (desk.directory / "study/penstock-study/lock").unlink()
    assert read(desk) == original_table


@pytest.mark.long
def test_a_moved_study_compares_the_files_that_were_moved_with_it(desk, tmp_path_factory):
    run_sweep(desk)
    copy = tmp_path_factory.mktemp("copies") / "project"
    shutil.copytree(desk.directory, copy, copy_function=shutil.copyfile)
    original_rows, original_warnings = read(desk)
    assert read(desk, directory=str(copy / "study")) == (original_rows, original_warnings)

    (copy / "offset.txt").write_text("5")
    assert read(desk, directory=str(copy / "study"))[1][-1].startswith(f"{copy / 'offset.txt'} changed")

    for directory in (copy, desk.directory):
        for name in ("offset.txt", "helper.py", "study.py"):
            (directory / name).unlink()
    assert read(desk, directory=str(copy / "study")) == (original_rows, original_warnings)
    assert read(desk)[1][-1].startswith("helper.py, offset.txt, study.py changed")


@pytest.mark.long
@pytest.mark.parametrize("options", ["", "pickled_results=False", "files=['data.bin']"])
def test_a_large_input_counts_as_changed_by_its_size_and_time(desk, options):
    data = desk.directory / "data.bin"
    data.write_bytes(bytes(2 << 20))
    script = f"""
        import penstock
        def measure():
            return len(open("data.bin", "rb").read())
        with penstock.Executor.local("study", max_workers=1, {options}) as executor:
            executor.submit(measure)
    """
    desk.python(script)
    rows, warnings = read(desk)
    assert (pick(rows, "result"), warnings) == ([(2 << 20,)], [])

    os.utime(data, (1, 1))
    assert read(desk)[1][0].startswith("data.bin changed")
    assert "1 reused" in desk.python(script).stderr
    assert read(desk) == (rows, [])


@pytest.mark.long
def test_objects_of_the_program_become_columns_without_importing_it(desk):
    desk.write(
        "shapes.py",
        """
        import typing
        open("imports", "a").write("x")
        class Size(typing.NamedTuple):
            width: int
            height: int
        """,
    )
    desk.python("""
        import collections, dataclasses, enum, numpy, pandas, penstock, pydantic, shapes

        class Color(enum.Enum):
            RED = enum.auto()
        @dataclasses.dataclass(frozen=True, slots=True)
        class Fit:
            loss: float
            color: Color
        class Report(pydantic.BaseModel):
            pages: int
        class Plain:
            def __init__(self):
                self.itself = [self]

        def compute(status, color):
            return {
                "fit": Fit(numpy.float32(0.5), color), "size": shapes.Size(2, 3), "report": Report(pages=4),
                "history": [Fit(1.0, color)], "counts": collections.Counter([color]), "pair": (5, "=1+1"),
                "series": pandas.Series({"mean": 6.0}), "field": numpy.ones(400_000), "clash": None, "plain": Plain(),
            }

        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(compute, "new", Color.RED).result()
    """)
    (desk.directory / "imports").unlink()
    desk.run(sys.executable, "-c", "import penstock; penstock.results('study').to_pickle('table')")
    assert not (desk.directory / "imports").exists()

    (row,) = penstock.results(desk.directory / "study").to_dict("records")
    assert numpy.array_equal(row.pop("result.field"), numpy.ones(400_000))
    itself = row.pop("result.plain.itself")
    assert itself[0]["itself"] is itself
    assert row == {
        "call.status": "new", "color": "RED", "result.fit.loss": 0.5, "result.fit.color": "RED",
        "result.size.width": 2, "result.size.height": 3, "result.report.pages": 4,
        "result.history": [{"loss": 1.0, "color": "RED"}], "result.counts.RED": 1, "result.pair.0": 5,
        "result.pair.1": "=1+1", "result.series.mean": 6.0, "result.clash": None,
        "status": "done", "error": None, "job": "functions/0",
    }  # fmt: skip

    shown = desk.penstock("study", "results", "study")
    assert "float64[400000]" in shown.stdout
    assert "only described in result.field, result.plain.itself" in shown.stderr


@pytest.mark.long
def test_the_refusal_of_a_fitted_model_names_the_option_that_saves_the_other_columns(desk):
    desk.python("""
        import penstock
        from sklearn.ensemble import RandomForestClassifier
        def fit(trees):
            model = RandomForestClassifier(trees).fit([[0], [1]], [0, 1])
            return {"score": trees / 4, "model": model, "best": model}
        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(fit, 2)
    """)
    command = "study", "results", "study", "--csv", "-"
    options = desk.penstock(*command, code=2).stderr.split("`")[1].split()
    assert options == ["--without", "result.model", "--without", "result.best"]

    (line,) = csv.DictReader(io.StringIO(desk.penstock(*command, *options).stdout.lstrip("\ufeff")))
    assert ([*line], line["result.score"]) == (["trees", "result.score", "status", "error", "job"], "0.5")
    assert "no column result.modl" in desk.penstock(*command, "--without", "result.modl", code=2).stderr


@pytest.mark.long
def test_a_csv_file_has_whole_arrays_or_is_not_written(desk):
    script = """
        import numpy, penstock
        def compute(has_loop):
            loop = []
            loop += [loop] * has_loop
            return {"field": numpy.arange(20_000), "formula": "=1+1", "loop": loop}
        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(compute, %s)
    """
    desk.python(script % False)
    desk.penstock("study", "results", "study", "--csv", "saved.csv")
    saved = (desk.directory / "saved.csv").read_text(encoding="utf-8-sig")
    (line,) = csv.DictReader(io.StringIO(saved))
    assert [*line][-3:] == ["status", "error", "job"]
    assert (line["result.formula"], line["result.field"]) == ("'=1+1", str([*range(20_000)]))

    desk.python(script % True)
    refusal = desk.penstock("study", "results", "study", "--csv", "saved.csv", code=2).stderr
    assert ("result.loop has a list" in refusal, "to_pickle" in refusal) == (True, True)
    assert (desk.directory / "saved.csv").read_text(encoding="utf-8-sig") == saved


@pytest.mark.long
def test_a_result_that_cannot_be_loaded_spoils_only_its_row(desk):
    desk.python("""
        import penstock
        class Broken:
            def __reduce__(self):
                return int, ("no number",)
        def compute(x):
            return [{1: "a", "1": "b"}, Broken()][x]
        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(compute, 0), executor.submit(compute, 1)
    """)
    table = penstock.results(desk.directory / "study")
    assert table["result"][0] == {1: "a", "1": "b"}
    assert table["error"][1].startswith("the result cannot be loaded: ValueError")
    assert read(desk)[1][0].startswith("in 1 of 2 rows, the result cannot be loaded")


@pytest.mark.long
def test_a_script_gets_a_row_for_each_result_and_can_read_its_own_table(desk):
    done = desk.python("""
        import os, penstock
        FACTOR = 1
        def scale(x):
            return FACTOR * x
        def sample():
            return os.urandom(8).hex()
        def flaky():
            return os.remove("repaired") or 7

        with penstock.Executor.local("study", max_workers=1) as executor:
            list(executor.map(scale, [1, 2])), list(executor.map(scale, [1, 2]))
            samples = [executor.options(reuse=False).submit(sample).result() for _ in range(3)]
            executor.submit(flaky).exception()
            open("repaired", "w").close()
            executor.submit(flaky).result()
            assert penstock.results("study", function=sample)["result"].tolist() == samples
        FACTOR = 10
        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(scale, 1)
    """)
    assert "leaves out" not in done.stderr
    rows, warnings = read(desk)
    assert [row["function"] for row in rows] == ["scale"] * 2 + ["sample"] * 3 + ["flaky", "scale"]
    assert pick(rows[:2] + rows[5:], "x", "result", "variant") == [(1, 1, 1), (2, 2, 1), (None, 7, 1), (1, 10, 2)]
    assert warnings == ["the code or the globals of scale changed during the run: see the column variant"]


@pytest.mark.long
def test_a_notebook_replaces_the_rows_of_a_redefined_function_and_of_their_descendants(desk):
    run_notebook(
        desk,
        """
        import penstock
        executor = penstock.Executor.local("study", max_workers=1)
        def load(path):
            return 1
        def fit(data, depth):
            return data + depth
        executor.submit(fit, executor.submit(load, "a"), 10).result()
        executor.submit(load, "b").result()
        def load(path):
            return 2
        data = executor.submit(load, "a")
        for _ in range(2):
            executor.submit(fit, data, 10).result()
        """,
    )
    rows, warnings = read(desk)
    assert pick(rows, "function", "path", "data.path", "result") == [("load", "a", None, 2), ("fit", None, "a", 12)]
    assert warnings == ["the table leaves out 3 earlier results: --all or all=True adds them"]


@pytest.mark.long
@pytest.mark.parametrize("ending", ["", "del executor", "executor.shutdown(wait=False); executor.shutdown()"])
def test_the_record_is_complete_however_the_executor_ends(desk, ending):
    desk.python(f"""
        import penstock
        executor = penstock.Executor.local("study", max_workers=1)
        futures = [executor.submit(pow, 2, exponent) for exponent in range(5)]
        {ending}
    """)
    rows, warnings = read(desk)
    assert ([row["result"] for row in rows], warnings) == ([1, 2, 4, 8, 16], [])


@pytest.mark.long
def test_the_functions_of_earlier_runs_are_found_by_name(desk):
    for name in ("first", "second"):
        desk.python(f"""
            import penstock
            def {name}(x):
                return "{name}"
            with penstock.Executor.local("study", max_workers=1) as executor:
                executor.submit({name}, 1)
        """)
    rows, warnings = read(desk)
    assert pick(rows, "result") == [("second",)]
    assert warnings == ["the table leaves out 1 earlier result, including those of first: --all or all=True adds them"]

    rows, warnings = read(desk, "--function", "first")
    assert (pick(rows, "result"), warnings[0]) == (
        [("first",)],
        "the latest run has not called first, so its rows are older",
    )
    refusal = desk.penstock("study", "results", "study", "--function", "third", code=3).stderr
    assert "first, second" in refusal

    desk.penstock("job", "run", "--local", "--resume", "study", "--array", "3-4", "--", "echo", "{index}")
    rows, _ = read(desk, "--function", "commands")
    assert pick(rows, "index", "command", "result.stdout") == [(3, "echo 3", "3\n"), (4, "echo 4", "4\n")]
    assert "the study also has commands: ask for the function commands" in read(desk)[1]

    desk.penstock("study", "prune", "study", "--older-than", "1ms")
    assert pick(read(desk)[0], "x", "status") == [(1, "expired")]


@pytest.mark.long
def test_rows_show_what_tells_their_arguments_apart(desk):
    desk.python("""
        import argparse, collections, numpy, pandas, penstock
        Point = collections.namedtuple("Point", "x y")
        class Model:
            def __init__(self, k):
                self.k, self.password = k, "secret"
            def run(self):
                return self.k
        def take(value, size=(1, 2)):
            return 0
        def configure(options):
            return 0

        with penstock.Executor.local("study", max_workers=1) as executor:
            row = pandas.Series({"x": 5, "y": 6})
            for value in pandas.Timestamp("2020-01-02"), numpy.datetime64("2020-01-03"), numpy.sin, Point(3, 4), row:
                executor.submit(take, value)
            executor.submit(take, None, (7, 2))
            for k in 1, 2:
                executor.submit(configure, argparse.Namespace(rate=k, password="secret"))
                executor.submit(Model(k).run)
                executor.submit(lambda k=k: k)
    """)
    rows, warnings = read(desk)
    assert warnings == []
    with (
        serve_study_read_only(desk.directory / "study/penstock-study") as broker,
        penstock.connect(broker.endpoint) as client,
    ):
        record = repr([*scan_record(client._connection, "functions")])
    assert ("options.password" in record, "secret" in record) == (True, False)

    not_parameters = "function", "result", "status", "job"
    assert [{name: cell for name, cell in row.items() if cell and name not in not_parameters} for row in rows[:9]] == [
        {"value": "2020-01-02 00:00:00", "size": "(1, 2)", "size.0": 1},
        {"value": "2020-01-03", "size": "(1, 2)", "size.0": 1},
        {"value": "sin", "size": "(1, 2)", "size.0": 1},
        {"value.x": 3, "value.y": 4, "size": "(1, 2)", "size.0": 1},
        {"value.x": 5, "value.y": 6, "size": "(1, 2)", "size.0": 1},
        {"size": "(7, 2)", "size.0": 7},
        {"options": "<Namespace>", "options.rate": 1},
        {"self.k": 1},
        {"k": 1},
    ]


@pytest.mark.long
def test_cells_have_the_values_that_the_calls_got(desk):
    desk.python("""
        import functools, types, numpy, penstock
        def scale(x, model):
            return x * model.k
        def cast(function):
            return functools.wraps(function)(lambda *args, **kwargs: function(*map(float, args), **kwargs))
        @cast
        def power(x, n=2):
            return x**n
        def train(config):
            return 0

        model = types.SimpleNamespace(k=1)
        def change_model():
            for model.k in 2, 3:
                yield 10 * model.k

        with penstock.Executor.local("study", max_workers=1) as executor:
            list(executor.map(functools.partial(scale, model=model), change_model()))
            executor.submit(scale, 1, types.SimpleNamespace(k=5))
            executor.submit(power, 2, 5), executor.submit(power, 2, n=3)
            list(executor.map(train, [{"opt": {"name": "sgd"}}, {"opt": {"name": "sgd", "nesterov": True}}]))
            list(executor.map(numpy.sum, [numpy.zeros(2), numpy.ones(2)]))
    """)
    rows, warnings = read(desk)
    assert pick(rows[:3], "x", "model.k", "result") == [(20, 1, 20), (30, 1, 30), (1, 5, 5)]
    assert pick(rows[3:5], "n", "result") == [(None, 32), (3, 8)]
    assert pick(rows[5:7], "config.opt.nesterov") == [(None,), (True,)]
    assert warnings == [
        "some rows look alike although their arguments differ, such as functions/8: pass a name or a number as well"
    ]


@pytest.mark.long
def test_stand_ins_inside_the_objects_of_libraries_cause_a_warning(desk, caplog):
    desk.write("features.py", "def double(x): return 2 * x")
    desk.python("""
        import enum, functools, features, pandas, penstock
        class Method(enum.Enum):
            FAST = 1
        class Mesh:
            pass
        def compute(method):
            frame = pandas.DataFrame({"method": [method], "mesh": [Mesh()]})
            return {"frame": frame, "model": functools.partial(features.double, 4)}
        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(compute, Method.FAST)
    """)
    rows, warnings = read(desk)
    assert rows[0]["result.frame"]["data"] == [["FAST", "<stand-in for Mesh>"]]
    assert warnings[0].startswith("some objects of libraries have only stand-ins for your own Mesh, double")
    with pytest.raises(penstock.NotFound, match="does not import double"):
        penstock.results(desk.directory / "study")["result.model"][0]()


@pytest.mark.long
def test_a_notebook_replaces_the_rows_whose_arguments_have_a_redefined_class(desk):
    run_notebook(
        desk,
        """
        import dataclasses, penstock
        executor = penstock.Executor.local("study", max_workers=1)
        def train(config):
            return config.loss()
        @dataclasses.dataclass
        class Config:
            rate: int
            def loss(self):
                return self.rate
        list(executor.map(train, [Config(1), Config(2)]))
        @dataclasses.dataclass
        class Config:
            rate: int
            def loss(self):
                return 10 * self.rate
        list(executor.map(train, [Config(3)])), list(executor.map(train, [Config(4)]))
        """,
    )
    assert pick(read(desk)[0], "config.rate", "result") == [(3, 30), (4, 40)]


@pytest.mark.long
def test_the_items_of_commands_become_numbers_only_if_that_loses_nothing(desk):
    lists = ":::", "1", "1", "0.5", ":::", "007"
    desk.penstock("job", "run", "--local", "--resume", "study", "--", "echo", "{1}", "{2}", *lists)
    rows, warnings = read(desk)
    assert (pick(rows, "item1", "item2"), warnings) == ([(1, "007"), (1, "007"), (0.5, "007")], [])


@pytest.mark.long
def test_the_table_of_commands_has_the_columns_of_their_file(desk):
    desk.write("points.csv", "name,command\nb,x\na,y\n")
    run = "job", "run", "--local", "--resume", "study", "--from", "points.csv", "--", "echo", "{name}{command}"
    desk.penstock(*run)
    desk.write("points.csv", "name,command\nc,z\nb,x\n")
    desk.penstock(*run)
    rows, _ = read(desk)
    assert pick(rows, "name", "call.command", "command", "result.stdout", "job") == [
        ("c", "z", "echo cz", "cz\n", "commands/2"),
        ("b", "x", "echo bx", "bx\n", "commands/0"),
    ]
    assert json.loads(desk.penstock("study", "show", "study", "--json").stdout)["results"] == 3
    assert json.loads(desk.penstock("study", "prune", "study", "--all", "--json").stdout)["deleted"] == 3


@pytest.mark.long
def test_a_study_that_ends_while_it_is_read_gives_its_final_table(desk, monkeypatch):
    desk.write(
        "study.py",
        """
        import os, time, penstock
        def wait(x):
            open("started", "w").close()
            while not os.path.exists("go"):
                time.sleep(0.01)
            return x
        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(wait, 5)
        """,
    )
    fetch = study_jobs.StudyJobs.fetch_states

    def end_script_and_fetch(jobs, offsets):
        (desk.directory / "go").touch()
        assert script.wait(60) == 0
        fetch(jobs, offsets)

    monkeypatch.setattr(study_jobs.StudyJobs, "fetch_states", end_script_and_fetch)
    with subprocess.Popen([sys.executable, "study.py"], cwd=desk.directory, env=desk.environment) as script:
        try:
            wait_until((desk.directory / "started").exists, "the call has started")
            _, rows = study.read_study(desk.directory / "study", study.Selection(), lambda table: table.read_all())
        finally:
            (desk.directory / "go").touch()
    assert pick(rows, "result", "status") == [(5, "done")]


@pytest.mark.long
def test_only_the_function_needs_pandas(desk):
    desk.python("import penstock\npenstock.Executor.local('study', max_workers=1).submit(abs, -3)")
    desk.write("hidden/pandas.py", "raise ImportError('it is hidden')")
    printed = desk.penstock("study", "results", "study", PYTHONPATH="hidden").stdout
    assert printed == "args.0\tresult\tstatus\terror\tjob\n-3\t3\tdone\t-\tfunctions/0\n"
    reading = "import penstock; penstock.results('study')"
    error = desk.run(sys.executable, "-c", reading, code=1, PYTHONPATH="hidden").stderr
    assert "pandas cannot be imported" in error
    assert "install 'pandas" in error


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({}, penstock.InvalidArgument, "directory is None"),
        ({"directory": ["functions/0"]}, penstock.InvalidArgument, "to_pandas"),
        ({"directory": "study", "schedule": "daily"}, penstock.InvalidArgument, "a schedule is given together"),
        ({"directory": "study", "function": 5}, penstock.InvalidArgument, "function is 5"),
        ({"directory": "daily"}, penstock.NotFound, "daily is not a study directory"),
    ],
)
def test_wrong_arguments_are_refused(arguments, error, text, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(error, match=text):
        penstock.results(**arguments)
    assert not [*tmp_path.iterdir()]
