"""Measure the overhead of tracing in a client. Run `python benchmarks/tracing.py`, which needs opentelemetry-sdk.

Each line of output shows the CPU time of the calling thread in microseconds, as the median of several rounds. It gives
the time for `client.submit`, and the time per message for `producer.send` in a loop. The configurations take turns, and
each runs in its own process, because OpenTelemetry can be set up only once per process. The exporter discards the
spans.
"""

import subprocess
import sys
import time
from statistics import median

from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client import connect

KINDS = {"off": "no traces", "api": "opentelemetry-api alone", "sampled": "SDK, all sampled", "rare": "SDK, 1 in 1000"}
ROUNDS, SUBMITS, SENDS = 5, 500, 100_000


def set_up(kind: str) -> None:
    """Set up the OpenTelemetry SDK as an application would."""
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
    from opentelemetry.sdk.trace.sampling import TraceIdRatioBased

    class Nowhere(SpanExporter):
        def export(self, spans: object) -> SpanExportResult:
            return SpanExportResult.SUCCESS

    provider = TracerProvider(sampler=TraceIdRatioBased(0.001 if kind == "rare" else 1.0))
    provider.add_span_processor(BatchSpanProcessor(Nowhere()))
    trace.set_tracer_provider(provider)


def measure(endpoint: str, kind: str) -> None:
    if kind in ("sampled", "rare"):
        set_up(kind)
    with connect(endpoint, tracing=kind != "off") as client:
        client.create_queue("jobs", exist_ok=True)
        client.submit("jobs", 1)
        taken = []
        for _ in range(SUBMITS):
            began = time.thread_time()
            client.submit("jobs", 1)
            taken.append(time.thread_time() - began)
        with client.producer("jobs") as producer:
            began = time.thread_time()
            for _ in range(SENDS):
                producer.send(b"x" * 100)
            each = (time.thread_time() - began) / SENDS
        client.purge("jobs")
    print(median(taken) * 1e6, each * 1e6)  # noqa: T201


def main() -> None:
    found: dict[str, list[list[float]]] = {kind: [] for kind in KINDS}
    with PrivateDaemon() as daemon:
        for _ in range(ROUNDS):
            for kind, rows in found.items():
                command = [sys.executable, __file__, daemon.endpoint, kind]
                ran = subprocess.run(command, capture_output=True, text=True, check=True)
                rows.append([float(word) for word in ran.stdout.split()])
    for kind, rows in found.items():
        submit, send = (median(column) for column in zip(*rows, strict=True))
        print(f"{KINDS[kind]:26} submit {submit:6.1f} µs   send {send:5.2f} µs")  # noqa: T201


if __name__ == "__main__":
    measure(*sys.argv[1:]) if len(sys.argv) > 1 else main()
