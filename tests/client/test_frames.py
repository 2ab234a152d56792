"""Data frames become jobs, and jobs become data frames and Parquet files with their values and types."""

import math
from datetime import UTC, date, datetime

import pytest

import penstock
from penstock.cli.jobs.table import save_csv, save_parquet
from penstock.testing import Broker

pytestmark = pytest.mark.slow


@penstock.task(queue="frames")
def price(sigma: float, note: str | None, paths: int = 7) -> dict:
    return {}


@pytest.fixture
def client():
    with Broker() as broker, broker.connect() as client:
        client.create_queue("frames", max_failures=1)
        yield client


def work(client, results):
    """Complete a job for each result, or fail it for an exception, and return the jobs' arguments."""
    seen = []
    with client.consumer("frames") as consumer:
        for result in results:
            message = consumer.receive(timeout=60)
            seen.append(message.arguments)
            (message.reject(str(result)) if isinstance(result, Exception) else message.complete(result)).wait()
    return seen


@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_a_data_frame_makes_a_job_of_each_row(client, library):
    columns = {"sigma": [0.1, 0.2], "note": ["007", None], "paths": [5, None]}
    frame = pytest.importorskip(library).DataFrame(columns)
    frame = frame.convert_dtypes().set_index("sigma") if library == "pandas" else frame
    price.submit_many(client, frame)
    client.submit_many("frames", frame)
    first = {"sigma": 0.1, "note": "007", "paths": 5}
    assert work(client, [0] * 4) == [first, {"sigma": 0.2, "note": None}, first, {"sigma": 0.2}]
    if library == "pandas":
        with pytest.raises(penstock.InvalidArgument, match="another index"):
            price.options(labels=frame[::-1]).submit_many(client, frame)
    with pytest.raises(penstock.InvalidArgument, match="data frame"):
        client.submit_commands(frame)


def test_jobs_come_back_with_labels_and_real_dtypes(client):
    labels = [{"Sample": name, "id": n} for n, name in enumerate("AABCD")]
    labels[1] = labels[0]
    jobs = client.submit_many("frames", [{"day": date(2026, 3, 1 + n)} for n in range(5)], labels=labels)
    work(client, [{"n": 2**60 + 1, "x": math.inf, "ok": True}, {"x": 1}, ValueError("no")])
    jobs[3].cancel()
    frame = jobs.to_pandas(wait=False)
    assert frame["status"].tolist() == ["done", "done", "dead", "cancelled", "queued"]
    assert (frame["Sample"].tolist(), frame["labels.id"].tolist()) == ([*"AABCD"], [0, 0, 2, 3, 4])
    assert [str(frame[f"result.{name}"].dtype) for name in ("n", "x", "ok")] == ["Int64", "float64", "boolean"]
    assert (frame["result.n"][0], frame["result.x"][0], frame["day"][4]) == (2**60 + 1, math.inf, date(2026, 3, 5))
    jobs.retry()
    assert jobs.to_pandas(wait=False)["Sample"][2] == jobs.latest().to_pandas(wait=False)["Sample"][2] == "B"
    with pytest.raises(penstock.Timeout):
        jobs.to_pandas(timeout=0)


def test_parquet_keeps_what_a_spreadsheet_would_change(client, tmp_path, capsys):
    moment, text = datetime(2026, 3, 1, tzinfo=UTC), "=" + "x" * 40_000
    jobs = client.submit_many("frames", [{"code": "007"}, {"code": "1-2"}])
    work(client, [{"at": moment, "text": text, "n": 2**60 + 1, "mixed": 1}, {"n": 1, "mixed": "1"}])
    save_parquet(jobs, str(tmp_path / "t.parquet"))
    row = pytest.importorskip("pyarrow.parquet").read_table(tmp_path / "t.parquet").to_pylist()[0]
    assert [row[name] for name in ("code", "result.at", "result.text", "result.n")] == ["007", moment, text, 2**60 + 1]
    assert "they hold JSON: result.mixed" in capsys.readouterr().err
    save_csv(jobs, str(tmp_path / "t.csv"))
    assert f",'{text}," in (tmp_path / "t.csv").read_text(encoding="utf-8-sig")
