"""The CSV file of a study has every number that needs no unpickling, and the command says what it leaves out."""

import csv
import io
import pickle
from collections import OrderedDict
from dataclasses import make_dataclass
from types import SimpleNamespace

import numpy
import pytest

from penstock.client.jobs.frames import to_pandas
from penstock.client.jobs.result_cells import COLUMNS_MAX, ResultCells, flatten_result
from penstock.common.spreadsheets.csv_writer import LateName
from penstock.protocol.headers import CALL

JOB = SimpleNamespace(task=CALL, arguments=None)


def read_table(*results):
    cells = ResultCells()
    return [cells.read(JOB, pickle.dumps(result, 5)) for result in results], cells


@pytest.mark.parametrize("length", [0, 245, 5_000])
def test_a_long_neighbour_hides_no_number(length):
    history = [numpy.float64(step) for step in range(length)]
    rows, cells = read_table({"first": 1, "history": history, "last": numpy.float64(0.25)}, (history, 3))
    assert rows == [{"result.first": 1, "result.last": 0.25}, {"result.1": 3}]
    assert not cells.warning
    assert "no column for result.0, result.history." in cells.note


def test_a_small_dictionary_or_tuple_inside_a_result_gives_cells():
    result = {"test": {"loss": 0.5}, "interval": (1, 2), "long": (0,) * 100}
    result["self"] = result
    (row,), cells = read_table(result)
    assert row == {"result.test.loss": 0.5, "result.interval.0": 1, "result.interval.1": 2}
    assert "no column for result.long, result.self.interval" in cells.note


@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize("slots", [False, True])
def test_only_saved_tables_have_the_fields_of_a_dataclass(frozen, slots, monkeypatch):
    kind = make_dataclass("Fit", ["peak", "rest"], frozen=frozen, slots=slots)
    kind.__module__ = __name__
    monkeypatch.setitem(globals(), "Fit", kind)
    result = kind(0.5, kind("a", kind(numpy.float64(2), [1])))
    peak, rest = (0, 1) if frozen and slots else ("peak", "rest")
    (row,), cells = read_table(result)
    assert row == {f"result.{peak}": 0.5, f"result.{rest}.{peak}": "a", f"result.{rest}.{rest}.{peak}": 2}
    assert f"no column for result.{rest}.{rest}.{rest}." in cells.note
    assert flatten_result(JOB, pickle.dumps(result)) == {"value": ...}
    assert flatten_result(JOB, pickle.dumps({"fit": result})) == {"fit": ...}


@pytest.mark.parametrize(
    ("flags", "cells"),
    [({}, {}), ({"pickled_results": True}, {"a": 1}), ({"pickled_results": True, "block": True}, {"value": ...})],
)
def test_only_the_pickled_result_of_a_single_call_is_read(flags, cells):
    assert flatten_result(SimpleNamespace(task=CALL, arguments=flags), pickle.dumps({"a": 1})) == cells


def test_the_fields_of_all_dataclasses_in_a_result_share_a_limit(monkeypatch):
    kind = make_dataclass("Fit", ["peak", "rest"])
    kind.__module__ = __name__
    monkeypatch.setitem(globals(), "Fit", kind)
    monkeypatch.setattr("penstock.client.jobs.result_cells.COLUMNS_MAX", 3)
    (row,), _ = read_table({"a": kind(1, 2), "b": kind(3, 4)})
    assert row == {"result.a.peak": 1, "result.a.rest": 2}


def test_keys_with_the_same_name_get_separate_cells():
    (row,), _ = read_table({1: 1, "1": 2, "a": {"b": 3}, "a.b": 4})
    assert row == {"result.1 (2)": 1, "result.1": 2, "result.a.b (2)": 3, "result.a.b": 4}


def test_plain_results_cause_no_message():
    rows, cells = read_table({"a": 1, 10: 0.5}, {"a": None}, {}, None, 7, ())
    assert rows == [{"result.a": 1, "result.10": 0.5}, {"result.a": None}, {}, {}, {"result.value": 7}, {}]
    assert (cells.warning, cells.note) == ("", "")


@pytest.mark.parametrize(
    "result",
    [
        {"error": numpy.array(0.5), "steps": 2},
        {"error": 1j, "steps": 2},
        {("error", 1): 0.5},
        OrderedDict(error=0.5),
        SimpleNamespace(error=0.5),
        [0.5],
        (0.5,) * (COLUMNS_MAX + 1),
    ],
)
def test_rows_that_give_no_cell_are_counted(result):
    _, cells = read_table(result, {"error": 0.5, "steps": 1}, result)
    assert cells.warning.startswith("2 of the finished rows gave no cell for result.error")


def test_a_table_without_any_cell_has_a_warning():
    assert read_table([1], [2])[1].warning.startswith("2 of the finished rows gave no cell for their result.")


@pytest.mark.long
@pytest.mark.slow
def test_the_commands_lead_to_every_number_and_every_failure_of_a_study(desk):
    desk.python("""
        import numpy, penstock

        def solve(steps, grid=None):
            history = [numpy.float64(1) / (step + 1) for step in range(steps)]
            return {"residual": 1j if steps == 1 else history[-1], "history": history}

        with penstock.Executor.local("study", max_workers=1) as executor:
            for steps in 100, 400, 1, 0:
                executor.submit(solve, steps).exception()
            executor.submit(solve, 2, (8, 16)).result()
    """)
    saved = desk.penstock("look", "study", "--", "job", "result", "functions/0-4", "--csv", "-")
    rows = [*csv.DictReader(io.StringIO(saved.stdout))]
    assert [row["result.residual"] for row in rows] == ["0.01", "0.0025", "", "", "0.5"]
    assert [row["job.call"] for row in rows] == ["", "", "", "", "solve(steps=2, grid=(8, 16))"]
    assert "warning: 1 of the finished rows gave no cell for result.residual." in saved.stderr
    assert "there is no column for result.history. This affects 4 of the rows." in saved.stderr
    for words, has_hint in (["functions"], True), ([], True), (["--task", "other"], False):
        listed = desk.penstock("look", "study", "--", "job", "list", "--status", "failed", *words)
        assert ("--status dead" in listed.stderr) == has_hint


@pytest.mark.long
@pytest.mark.slow
def test_the_command_counts_the_rows_whose_parameters_have_no_cell(desk):
    desk.python("""
        import numpy, penstock

        def fit(settings, seed=1):
            return {"loss": 1.5}

        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(abs, -1).result()
            executor.submit(fit, 0.25, 5).result()
            for settings in 0.25, "fast", numpy.array([0.25, 2]), {"size": 1, "model": {"step": {"rate": 0.25}}}:
                executor.submit(fit, settings).result()
    """)
    complete, defaults, described = (
        desk.penstock("look", "study", "--", "job", "result", f"functions/{jobs}", "--csv", "-").stderr
        for jobs in ("0-1", "0-3", "0-5")
    )
    assert "of the rows" not in complete
    assert "there is no cell for seed in 2 of the rows" in defaults
    assert "job.call" not in defaults
    assert "in 2 of the rows, a parameter is not a number or a short string" in described


@pytest.mark.long
@pytest.mark.slow
def test_enums_and_nested_dataclasses_get_the_last_columns(desk):
    desk.python("""
        import enum, penstock
        from dataclasses import dataclass, field

        Method = enum.Enum("Method", "EULER RK4")

        @dataclass
        class Solver:
            steps: int
            password: str = field(default="secret", repr=False)

        @dataclass
        class Config:
            rate: float
            solver: Solver

        def solve(method, config, tolerance=0.1):
            return {"error": 1.5}

        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(solve, Method.EULER, Config(0.5, Solver(3))).result()
            executor.submit(solve, Method.RK4, Config(0.5, Solver(4)), tolerance=0.25).result()
    """)
    save = "look", "study", "--", "job", "result", "functions"
    header, *rows = csv.reader(io.StringIO(desk.penstock(*save, "--csv", "-").stdout.lstrip("\ufeff")))
    assert header[-6:] == ["config.rate", "result.error", "job.call", "tolerance", "method", "config.solver.steps"]
    assert [row[-3:] for row in rows] == [["", "EULER", "3"], ["0.25", "RK4", "4"]]


@pytest.mark.slow
def test_late_columns_come_last_in_a_data_frame():
    pytest.importorskip("pandas")
    frame = to_pandas([{"status": "done", LateName("method"): "RK4"}, {"status": "done", "n": 2}])
    assert [(type(name), name) for name in frame.columns] == [(str, "status"), (str, "n"), (str, "method")]
