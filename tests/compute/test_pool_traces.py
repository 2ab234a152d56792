"""The spans of a pool with worker processes and MPI ranks, as they arrive where OTEL_TRACES_EXPORTER sends them."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

from penstock.client import Client, Job
from penstock.common.errors import JobFailed
from penstock.compute.pool.pool import PoolProcess

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
HERE = str(Path(__file__).parent)
WAIT_S = 30.0
TRACE = "0af7651916cd43dd8448eb211c80319c"
SENDER, OTHER = "b7ad6b7169203331", "00f067aa0ba902b7"

EXPORTER = """
import os
from opentelemetry.sdk.trace.export import SpanExporter, SpanExportResult

class FileExporter(SpanExporter):
    def export(self, spans):
        file = os.open(os.environ["SPANS_FILE"], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        for span in spans:
            os.write(file, span.to_json(indent=None).encode() + b"\\n")
        os.close(file)
        return SpanExportResult.SUCCESS
"""


@pytest.fixture
def tracing(tmp_path: Path) -> dict[str, str]:
    """The environment of a pool whose spans go into the file `spans`. Exporters are found by their entry points."""
    package = tmp_path / "exporter"
    about = package / "file_exporter-1.dist-info"
    about.mkdir(parents=True)
    (package / "file_exporter.py").write_text(EXPORTER)
    (about / "METADATA").write_text("Name: file_exporter\nVersion: 1\n")
    (about / "entry_points.txt").write_text("[opentelemetry_traces_exporter]\nfile = file_exporter:FileExporter\n")
    return {
        "PYTHONPATH": f"{HERE}:{package}", "SPANS_FILE": str(tmp_path / "spans"), "PENSTOCK_TRACING": "1",
        "OTEL_TRACES_EXPORTER": "file", "OTEL_SERVICE_NAME": "pool",
    }  # fmt: skip


class Span:
    def __init__(self, line: str) -> None:
        data = json.loads(line)
        self.name: str = data["name"]
        self.trace: str = data["context"]["trace_id"].removeprefix("0x")
        self.id: str = data["context"]["span_id"].removeprefix("0x")
        self.parent: str = (data["parent_id"] or "").removeprefix("0x")
        self.links: list[str] = [link["context"]["span_id"].removeprefix("0x") for link in data["links"]]
        self.attributes: dict[str, Any] = data["attributes"]
        self.status: dict[str, str] = data["status"]
        self.times: tuple[str, str] = data["start_time"], data["end_time"]


def read(tmp_path: Path) -> dict[str, list[Span]]:
    """The spans by name, in the order of their beginnings."""
    file = tmp_path / "spans"  # the first span that is exported makes it
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    spans = sorted(map(Span, lines), key=lambda span: span.times)
    return {name: [span for span in spans if span.name == name] for name in {span.name for span in spans}}


def submit(client: Client, task: str, sender: str = SENDER, **options: Any) -> Job:
    return client.submit("traced", {}, task=task, headers={"traceparent": f"00-{TRACE}-{sender}-01"}, **options)


@pytest.mark.long
def test_the_spans_of_a_pool(
    client: Client, spawn: Callable[..., PoolProcess], tracing: dict[str, str], tmp_path: Path
) -> None:
    client.create_queue("traced", exist_ok=True)
    batch = [submit(client, "batch", sender) for sender in 4 * (SENDER, OTHER)]
    pool = spawn(queue="traced", tasks="traced_tasks", ranks=2, env=tracing, grace_s=0)
    assert max(job.result(WAIT_S) for job in batch) > 1  # jobs in one call
    assert client.job(submit(client, "parent").result(WAIT_S)).result(WAIT_S) == 1
    assert submit(client, "pair").result(WAIT_S) == 2
    ended = {"process batch", "process parent", "process flaky", "rank 0", "rank 1", "process pair"}
    assert submit(client, "spread").result(WAIT_S) == 2
    ended.add("process spread")

    def are_exported() -> bool:
        """Each worker process exports at its own time, and may have some of the spans of one name."""
        spans = read(tmp_path)
        jobs = sum(span.attributes.get("messaging.batch.message_count", 1) for span in spans.get("process batch", ()))
        return ended <= spans.keys() and len(spans["process flaky"]) >= 2 and jobs >= len(batch)

    wait_until(are_exported, "the spans")  # a crash takes those that are not exported yet
    for task in ("crash", "crash_pair"):
        with pytest.raises(JobFailed):
            submit(client, task, max_failures=1).result(WAIT_S)
    nap = submit(client, "nap")
    wait_until(lambda: nap.describe().progress is not None, "the job to run")
    pool.stop()
    nap.cancel()
    spans = read(tmp_path)

    (process,), (think,) = spans["process parent"], spans["think"]
    assert (process.trace, process.parent, think.parent) == (TRACE, SENDER, process.id)
    assert process.attributes["penstock.rank"] in (0, 1)
    assert process.attributes["host.name"]
    (send,) = spans["send traced"]
    first, second = spans["process flaky"]
    assert (send.trace, send.parent, first.parent, second.parent) == (TRACE, think.id, send.id, send.id)
    assert 1 <= first.attributes["penstock.attempt"] < second.attributes["penstock.attempt"]
    assert [each.status["status_code"] for each in (first, second)] == ["ERROR", "UNSET"]

    together = next(span for span in spans["process batch"] if "messaging.batch.message_count" in span.attributes)
    assert (together.parent, {*together.links}) == ("", {SENDER, OTHER})

    (process,) = spans["process pair"]
    ranks = [*spans["rank 0"], *spans["rank 1"]]
    assert (process.parent, {rank.parent for rank in ranks}) == (SENDER, {process.id})
    assert {spans["part 0"][0].parent, spans["part 1"][0].parent} == {rank.id for rank in ranks}

    (share,) = spans["process spread"]  # the rank without a job has none
    assert (share.parent, share.attributes["penstock.rank"]) == (SENDER, 0)

    # The processes of these jobs could not tell it any more.
    (crash,), (crash_pair,), (ended,) = spans["process crash"], spans["process crash_pair"], spans["process nap"]
    for span, error in ((crash, "WorkerDied"), (crash_pair, "WorkerDied"), (ended, "Interrupted")):
        assert (span.parent, span.attributes["error.type"]) == (SENDER, error)
        assert span.times[0] < span.times[1]
    assert "SIGSEGV" in crash.status["description"]
    assert {"complete traced", "nack traced", "wait traced"} <= spans.keys()


def test_the_end_of_a_pool_exports_what_is_left(
    client: Client, spawn: Callable[..., PoolProcess], tracing: dict[str, str], tmp_path: Path
) -> None:
    client.create_queue("traced", exist_ok=True)
    late = tracing | {"OTEL_BSP_SCHEDULE_DELAY": "600000"}
    pool = spawn(queue="traced", tasks="traced_tasks", ranks=1, mpi=False, env=late)
    assert submit(client, "batch").result(WAIT_S) == 1
    pool.stop()
    assert read(tmp_path).keys() == {"wait traced", "process batch", "complete traced"}


@pytest.mark.long
def test_a_pool_whose_traces_go_nowhere_runs_its_jobs(
    client: Client, spawn: Callable[..., PoolProcess], tracing: dict[str, str], tmp_path: Path
) -> None:
    client.create_queue("traced", exist_ok=True)
    wrong = tracing | {"OTEL_TRACES_EXPORTER": "missing"}
    spawn(queue="traced", tasks="traced_tasks", ranks=1, mpi=False, env=wrong)
    assert submit(client, "batch").result(WAIT_S) == 1
    warnings = [line for line in (tmp_path / "pool.log").read_text().splitlines() if "makes no traces" in line]
    assert len(warnings) == 1
    assert "Requested component 'missing' not found" in warnings[0]
