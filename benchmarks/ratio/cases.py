"""The benchmark cases that can be compared, and the size of one measurement for each case."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


class CannotMeasure(Exception):
    """Raised when a measurement is not possible. The message gives the reason and says what to do."""


@dataclass(frozen=True, slots=True)
class Case:
    """A benchmark case.

    `figure` is the key of the metric in the row that `penstock bench` prints. `lower` is true if lower values are
    better. If `program` is set, it names a script in this directory that is run instead of `penstock bench`.
    """

    arguments: tuple[str, ...]
    figure: str = "rate"
    lower: bool = False
    program: str = ""
    bench_case: str = ""  # The name of the case in `penstock bench`, if it differs.

    def speed(self, row: Mapping[str, Any]) -> float:
        """Return the metric, inverted if lower is better, so that a ratio above 1 is always an improvement."""
        figure = float(row[self.figure])
        return 1 / figure if self.lower else figure


CASES: dict[str, Case] = {
    "publish": Case(("--messages", "400000")),
    "publish_batches": Case(("--messages", "1500000")),
    "consume": Case(("--messages", "1000000")),
    "pipeline": Case(("--messages", "1000000")),
    "senders": Case(("--seconds", "2")),
    "latency": Case(("--seconds", "1.5"), "p50_ms", lower=True),
    "delivery": Case(("--seconds", "3"), "p50_ms", lower=True),
    "plain_jobs": Case(("--messages", "100000")),
    "batch_jobs": Case(("--messages", "200000")),
    "mpi_batches": Case(()),
    "calls": Case(("--seconds", "3"), "p50_ms", lower=True),
    "task_jobs": Case(("task_jobs", "50000"), program="submitted.py"),
    "dataclass_jobs": Case(("dataclass_jobs", "20000"), program="submitted.py"),
    "typed_relay": Case(("30000",), program="typed_relay.py"),
    "large_jobs": Case(("mpi", "1000", "single"), program="large_bodies.py"),
    "large_plain_jobs": Case(("plain", "1000", "single"), program="large_bodies.py"),
    "large_calls": Case(("executor", "1000", "single"), program="large_bodies.py"),
    "large_async": Case(("asyncio", "1000", "single"), program="large_bodies.py"),
    "large_encrypted": Case(("batch", "1000", "encrypted"), program="large_bodies.py"),
    "large_replicated": Case(("batch", "1000", "three"), program="large_bodies.py"),
    "large_messages": Case(("messages", "256", "single"), program="large_bodies.py"),
    "executor_calls": Case(("executor_calls", "10000"), program="submitted.py"),
    "pickled_calls": Case(("pickled_calls", "5000"), program="submitted.py"),
    "local_calls": Case(("local_calls", "5000"), program="submitted.py"),
    "commands": Case(("commands", "1000"), program="submitted.py"),
    "study_calls": Case(("new", "1500"), program="study_loop.py"),
    "reused_calls": Case(("reused", "1500"), program="study_loop.py"),
    "enqueue": Case((), program="enqueue.py"),
    "celery_delay": Case((), program="celery_delay.py"),
    "http_publish": Case(("publish",), program="over_http.py"),
    "http_submits": Case(("submits",), program="over_http.py"),
    "ids": Case((), program="ids.py"),
    "csv": Case(("--messages", "2000"), "csv_client_ms", lower=True, bench_case="study"),
    "import": Case(("import",), "cpu_ms", lower=True, program="startup.py"),
    "first_result": Case(("first_result",), "cpu_ms", lower=True, program="startup.py"),
}
DEFAULT = (
    "publish", "publish_batches", "consume", "pipeline", "latency", "senders", "task_jobs", "executor_calls",
    "local_calls", "commands", "first_result", "dataclass_jobs", "typed_relay", "large_jobs",
)  # fmt: skip


def chosen(text: str) -> list[str]:
    """Parse a comma-separated list of case names. An empty string selects the default cases.

    Raises CannotMeasure if a name is unknown.
    """
    names = [name.strip() for name in text.split(",") if name.strip()] or list(DEFAULT)
    for name in names:
        if name not in CASES:
            raise CannotMeasure(f"there is no case {name!r}; cases are {', '.join(CASES)}")
    return list(dict.fromkeys(names))
