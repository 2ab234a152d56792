"""Every type that a job can carry comes out whole by every way: the command line, files, HTTP and pandas."""

import csv
import io
import json
import signal
import sys
import time as clock
from base64 import b64encode
from collections import Counter, deque, namedtuple
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from itertools import count
from pathlib import Path
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy
import pytest
from laws.values.arrays import draw_column, draw_dates, draw_index
from laws.values.source import Draw

from penstock.cli.main import run
from penstock.common.errors import InvalidArgument
from penstock.common.text.json_values import jsonable
from penstock.protocol import arrays, base_classes, values

pandas = pytest.importorskip("pandas")
sparse = pytest.importorskip("scipy.sparse")
parquet = pytest.importorskip("pyarrow.parquet")
pytestmark = pytest.mark.slow
NUMBERS = count()


def row(value, printed, served=...):
    """Return a value, its JSON on the command line, and its JSON over HTTP."""
    return value, printed, printed if served is ... else served


def tight(columns, index, data, index_names=(None,)):
    return {"columns": columns, "column_names": [None], "index": index, "index_names": [*index_names], "data": data}


def encoded(array, **more):
    return {"dtype": array.dtype.str, "shape": [*array.shape], "base64": b64encode(array.tobytes()).decode(), **more}


def sparse_row(name):
    matrix = getattr(sparse, name)(numpy.array([[0, 2.5, 0]]))
    coo = matrix.tocoo()
    served = {"shape": [1, 3], "coords": [*map(encoded, coo.coords)], "data": encoded(coo.data)}
    return matrix, {"shape": [1, 3], "coords": [[0], [1]], "data": [2.5]}, served


Size = Enum("Size", "SMALL LARGE")
Point = namedtuple("Point", "x y")
GRID, RECORDS = numpy.array([[1, 2], [3, 4]]), numpy.array([(1, 0.5)], [("n", "<i4"), ("x", "<f8")])
TIMES = numpy.array(["2030-01-02T03", "NaT"], "M8[ns]")
CELLS = [[0.1 + 0.2, 2**53 - 1, "007", "x"], [None, 2, "=1+1", None]]
NAMES = ["a", "a", 1, "tolist"]
LEVELS = pandas.MultiIndex.from_tuples([("n", 1), ("n", 1)], names=[1, "shop"])
ROWS = {
    "None": row([None], [None]),
    "bool": row(True, True),
    "int": row(2**70, 2**70, str(2**70)),
    "float": row([0.1 + 0.2, numpy.nan, numpy.inf], [0.1 + 0.2, "nan", "inf"]),
    "str": row("=1+1", "=1+1"),
    "bytes": row(b"\xff", "/w==", {"base64": "/w=="}),
    "bytearray": row(bytearray(b"a"), "a", {"base64": "YQ=="}),
    "memoryview": row(memoryview(b"a"), "a", {"base64": "YQ=="}),
    "complex": row(1 + 2j, "(1+2j)"),
    "list": row(
        [date(2030, 1, 2), datetime(2030, 1, 2, 3)],
        ["2030-01-02", "2030-01-02 03:00:00"],
        ["2030-01-02", "2030-01-02T03:00:00"],
    ),
    "tuple": row((1, "a"), [1, "a"]),
    "set": row({7}, [7]),
    "frozenset": row(frozenset({7}), [7]),
    "dict": row([{1: "a", "1": "b", "1 (2)": "c"}], [{"1 (3)": "a", "1": "b", "1 (2)": "c"}]),
    "datetime": row(datetime(2030, 1, 2, 3), "2030-01-02 03:00:00", "2030-01-02T03:00:00"),
    "date": row(date(2030, 1, 2), "2030-01-02"),
    "time": row(time(3, tzinfo=UTC), "03:00:00+00:00"),
    "timedelta": row(timedelta(seconds=1.5), "0:00:01.500000"),
    "array": row(GRID, [[1, 2], [3, 4]], encoded(GRID)),
    "structured": row(RECORDS, [[1, 0.5]], encoded(RECORDS, fields=[["n", "<i4"], ["x", "<f8"]])),
    "masked": row(numpy.ma.masked_equal([1, -9], -9), [1, None]),
    "series": row(
        pandas.Series([1.5, 2.5], ["a", "a"], name="x"),
        {"index": ["a", "a"], "index_names": [None], "name": "x", "data": [1.5, 2.5]},
    ),
    "numbered series": row(
        pandas.Series([1.5, 2.5]),
        [1.5, 2.5],
        {"name": None, "index": [0, 1], "index_names": [None], "data": [1.5, 2.5]},
    ),
    "Decimal": row(Decimal("1.10"), "1.10"),
    "UUID": row(UUID(int=0), "00000000-0000-0000-0000-000000000000"),
    "Path": row(Path("a/b"), "a/b"),
    "enum": row(Size.LARGE, 2),
    "named tuple": row(Point(numpy.int64(1), 2), [1, 2]),
    "deque": row(deque([1, 2], 5), [1, 2]),
    "Counter": row([Counter([Size.LARGE, (numpy.int64(1), "a")])], [{"2": 1, "(1, 'a')": 1}]),
    "NumPy float": row(numpy.float32(0.5), 0.5),
    "NumPy integer": row(numpy.int64(2**60), 2**60, str(2**60)),
    "NumPy boolean": row(numpy.True_, True),
    "NumPy date": row(numpy.datetime64("2030-01-02", "ns"), "2030-01-02 00:00:00", "2030-01-02T00:00:00"),
    "Fortran": row(numpy.asfortranarray(GRID), [[1, 2], [3, 4]], encoded(GRID)),
    "recarray": row(RECORDS.view(numpy.recarray), [[1, 0.5]], encoded(RECORDS, fields=[["n", "<i4"], ["x", "<f8"]])),
    "zone": row(
        datetime(2030, 1, 2, tzinfo=ZoneInfo("Europe/Berlin")), "2030-01-02 00:00:00+01:00", "2030-01-02T00:00:00+01:00"
    ),
    "Timestamp": row(pandas.Timestamp(1), "1970-01-01 00:00:00.000000001", "1970-01-01T00:00:00.000000001"),
    "Timedelta": row(pandas.Timedelta(seconds=1.5), "0:00:01.500000"),
    "table": row(pandas.DataFrame(CELLS, LEVELS, NAMES), tight(NAMES, [["n", 1]] * 2, CELLS, [1, "shop"])),
    "dates": row(
        pandas.DataFrame({"n": pandas.array([1, None])}, pandas.to_datetime(["2030-01-02", None])),
        tight(["n"], ["2030-01-02 00:00:00", None], [[1], [None]]),
        tight(["n"], ["2030-01-02T00:00:00", None], [[1], [None]]),
    ),
    "nanoseconds": row(TIMES, ["2030-01-02 03:00:00", None], encoded(TIMES)),
    "rows": row(pandas.DataFrame({0: range(300)}), tight([0], [*range(300)], [[n] for n in range(300)])),
    **{name: sparse_row(name) for name in sorted(arrays.SPARSE)},
}


def draw_row(seed):
    """Return a row for a generated data frame, whose expected cells come from plain Python values."""
    expression, items = draw_column(Draw(str(seed), "", None))
    printed = [[jsonable(it)] for it in as_pandas_writes(items)]
    items = [pandas.Timedelta(it) if isinstance(it, timedelta) else it for it in items]
    served = [[it.isoformat() if isinstance(it, datetime | timedelta) else it] for it in items]
    frame = pandas.DataFrame({"x": evaluate(expression)})
    return row(frame, tight(["x"], [0, 1, 2], printed), tight(["x"], [0, 1, 2], served))


def as_pandas_writes(items):
    return [str(pandas.Timedelta(it)) if isinstance(it, timedelta) else it for it in items]


def evaluate(expression):
    return eval(expression, {name: import_module(name) for name in ("datetime", "numpy", "pandas", "zoneinfo")})


ROWS |= {f"drawn-{seed}": draw_row(seed) for seed in range(12)}
SHAPES = {"alone": lambda it: it, "nested": lambda it: [{"in": [it]}], "large": lambda it: [it] * 260}


@pytest.fixture
def queue(client):
    return client.create_queue(f"whole-{next(NUMBERS)}").name


@pytest.fixture
def command(broker, monkeypatch, capfd):
    def call(*words):
        assert run(words) == 0, capfd.readouterr().err
        return capfd.readouterr()

    monkeypatch.setenv("PENSTOCK_ENDPOINT", broker.endpoints[0])
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield call
    for number, handler in handlers.items():
        signal.signal(number, handler)


def complete(client, queue, value):
    with client.consumer(queue) as consumer:
        consumer.receive(timeout=30).complete(value).wait()


def finished(client, queue, value):
    job = client.submit(queue, None)
    complete(client, queue, value)
    return job.id


def records(text):
    return [*csv.DictReader(io.StringIO(text.lstrip("\ufeff")))]


def test_every_type_has_a_row():
    kinds = {*values._BY_TYPE, *dict(base_classes._BASES)} - {values.ParentValue}  # A reference is never a result.
    words = {it for name, it in vars(arrays).items() if name.isupper() and type(it) is str}
    words -= {arrays.LEVELS, arrays.ML_DTYPES_MODULE, arrays.NUMBER_KINDS}
    assert {kind.__name__ for kind in kinds} | words <= ROWS.keys()


@pytest.mark.parametrize("shape", ["alone", *(pytest.param(it, marks=pytest.mark.long) for it in ("nested", "large"))])
@pytest.mark.parametrize("kind", ROWS)
def test_a_value_comes_out_whole(kind, shape, client, queue, command, web, tmp_path):
    value, printed, served = map(SHAPES[shape], ROWS[kind])

    def out(*words):
        return command(*words).out

    id = finished(client, queue, value)
    assert json.loads(out("job", "result", id)) == json.loads(out("job", "result", id, "--json")) == printed
    assert web.get(f"/v1/jobs/{id}/result").json()["value"] == served
    assert web.get(f"/jobs/download?queue={queue}").json()["result"] == served
    text = printed if isinstance(printed, str) else json.dumps(printed)
    csv.field_size_limit(max(csv.field_size_limit(), len(text) + 1))
    for saved in out("job", "result", queue, "--csv", "-"), web.get(f"/jobs/{id}/table.csv").text:
        (cell,) = (it["result"].removeprefix("'").replace("TRUE", "true") for it in records(saved))
        assert cell == text
    said = command("job", "result", queue, "--parquet", str(tmp_path / "saved")).err
    (stored,) = parquet.read_table(tmp_path / "saved")["result"].to_pylist()
    assert (json.loads(stored) if "hold JSON: result" in said else jsonable(stored)) == printed
    (cell,) = client.job_array(id).to_pandas()["result"]
    assert cell == value if isinstance(value, timedelta) else jsonable(cell) == printed
    with ThreadPoolExecutor() as worker:
        for options in [], ["--json"]:
            done = worker.submit(complete, client, queue, value)
            answer = json.loads(out("job", "submit", queue, "{}", "--wait", *options))
            assert (answer["result"] if options else answer) == printed
            done.result()
    if len(values.pack(value)) < 60_000:  # Rows and the arguments in a job's description have limits.
        id = client.submit(queue, {"x": value}).id
        assert json.loads(out("job", "show", id, "--json"))["arguments"] == {"x": printed}
        assert web.get(f"/v1/jobs/{id}").json()["arguments"] == {"x": served}
        client.create_table(table := f"{queue}-rows")
        client.table(table).put("key", value)
        assert json.loads(out("table", "get", table, "key")) == printed
        assert web.get(f"/v1/tables/{table}/rows/key").json()["value"] == served


@pytest.mark.long
@pytest.mark.parametrize("draw_items", [draw_column, draw_dates])
def test_generated_series_and_dates_are_written_as_their_plain_values(draw_items):
    for seed in range(300):
        draw = Draw(str(seed), "", None)
        expression, items = draw_items(draw)
        if draw_items is draw_column:
            expression = f"pandas.Series({expression}, {draw_index(draw)})"
        arrived = values.unpack(values.pack(evaluate(expression)))
        written = jsonable(arrived)
        if type(written) is dict:  # A Series with labels has null for each gap, as a data frame has.
            assert len(written["index"]) == len(items)
            written = written["data"]
            items = [None if item != item else item for item in items]
        assert written == jsonable(as_pandas_writes(items)), expression


def test_counts_by_one_column_can_be_looked_up_again():
    counts = pandas.DataFrame({"k": [*"aab"]}).value_counts(["k"]).to_frame()
    assert pandas.DataFrame.from_dict(jsonable(counts), orient="tight").loc["a", "count"] == 2


def test_pandas_reads_a_data_frame_back():
    frame = ROWS["table"][0]
    for each in frame, frame.iloc[:, :1].T:
        back = pandas.DataFrame.from_dict(json.loads(json.dumps(jsonable(each))), orient="tight")
        assert (back.index.names, back.columns.names) == (each.index.names, each.columns.names)
        assert (back.index.tolist(), back.columns.tolist()) == (each.index.tolist(), each.columns.tolist())
        assert jsonable(back) == jsonable(each)


@pytest.mark.parametrize(("library", "name"), [("polars", "DataFrame"), ("pyarrow", "table")])
@pytest.mark.parametrize("convert", [values.pack, jsonable])
def test_other_tables_are_refused(library, name, convert):
    with pytest.raises(InvalidArgument, match=library):
        convert([getattr(pytest.importorskip(library), name)({"a": [1]})])


def test_a_reader_without_pandas_is_told(client, queue, command, web, monkeypatch, capfd):
    id = finished(client, queue, ROWS["table"][0])
    monkeypatch.setitem(sys.modules, "pandas", None)
    assert run(["job", "result", id])
    assert "needs pandas" in capfd.readouterr().err
    for path in f"/v1/jobs/{id}/result", f"/jobs/download?queue={queue}", f"/jobs/{id}", f"/jobs/{id}/table.csv":
        assert "needs pandas" in web.get(path).text


def test_text_stays_text(client, queue, command, web):
    text = '=1+1,"\n<b id=injected>'
    id = finished(client, queue, {"frame": pandas.DataFrame([[text]], [text], [text]), 1: text, "1": "007"})
    (saved,) = records(command("job", "result", queue, "--csv", "-").out)
    assert json.loads(saved["result.frame"]) == tight([text], [text], [[text]])
    assert (saved["result.1 (2)"], saved["result.1"]) == (f"'{text}", "'007")
    page = web.get(f"/jobs/{id}").text
    assert page.count("&lt;b id=injected") == page.count("id=injected") == 4


def test_a_queue_has_one_row_for_each_job(client, queue, command):
    client.submit(queue, None).cancel()
    job = client.submit(queue, None)
    with client.consumer(queue) as consumer:
        consumer.receive().reject("wrong").wait()
    command("job", "retry", job.id)
    for options, offsets in ([], [0, 1, 2]), (["--latest"], [0, 2]):
        saved = command("job", "result", queue, "--csv", "-", *options)
        assert [it["id"] for it in records(saved.out)] == [f"{queue}/{at}" for at in offsets]
        assert "get no row" not in saved.err


@pytest.mark.long
def test_a_million_rows_do_not_block_the_console(client, queue, command, web):
    numbers = numpy.arange(1_000_000)
    frame = pandas.DataFrame({"x": numbers / 7, "y": numbers / 3, "text": numbers.astype(str)})
    id = finished(client, queue, {"frame": frame})
    web.get(f"/v1/queues/{queue}")
    with ThreadPoolExecutor() as worker:
        download, moments = worker.submit(web.get, f"/v1/jobs/{id}/result"), [clock.process_time()]
        while not download.done():
            assert web.get(f"/v1/queues/{queue}").status_code == 200
            moments.append(clock.process_time())
    assert max(numpy.diff(moments)) < (moments[-1] - moments[0]) / 4
    served = download.result().json()["value"]
    assert pandas.DataFrame.from_dict(served["frame"], orient="tight").equals(frame)
    is_same = json.loads(command("job", "result", id).out) == served
    assert is_same
