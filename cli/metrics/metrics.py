"""The `penstock metrics` command, which prints or serves a broker's metrics in the Prometheus text format.

It can also print matching alert rules and a dashboard.
"""

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ...common.errors import InvalidArgument, PenstockError
from ..common import output
from ..common.exit_codes import SIGNALLED, stop_by_signal
from ..common.options import Command, Options, host_and_port

if TYPE_CHECKING:
    from prometheus_client.core import Metric

    from ...client import Client
    from .node_metrics import NodeMetrics

ALERTS: Final = Path(__file__).with_name("alerts.yaml")


@click.command(cls=Command)
@click.option("--listen", metavar="HOST:PORT", help="Serve the metrics over HTTP at this address until Ctrl-C.")
@click.option(
    "--queues",
    metavar="GLOB",
    help="Report detailed metrics for the queues and topics that match this pattern, such as 'mail-*' or '*'. At most "
    "the 200 with the most messages are reported.  [default: basic metrics for the 200 that most need attention]",
)
@click.option("--alerts", is_flag=True, help="Print alert rules for Prometheus instead.")
@click.option("--dashboard", is_flag=True, help="Print a dashboard to import into Grafana instead.")
@click.pass_obj
def metrics(options: Options, listen: str | None, queues: str | None, alerts: bool, dashboard: bool) -> int | None:
    """Print or serve a broker's metrics for Prometheus.

    On a replicated broker, run this command next to each node, with that node's --endpoint. Each node reports on
    itself, and only the primary knows the pools, the consumers and the lag of the other nodes.

    The exit code is 5 if no broker answers. With --listen, the command keeps running instead, and reports only
    penstock_up with the value 0.

    With --queues, dead letters are counted in penstock_queue_dead_letters instead of penstock_queue_messages.

    --listen also serves health checks. /readyz returns 200 if the broker can serve clients, and otherwise 503 with the
    reasons. /healthz returns 200 as long as this command runs.

    \b
    Examples:
      penstock metrics --listen 127.0.0.1:9464 --queues '*'
      penstock metrics --alerts > penstock-alerts.yaml
    """
    if alerts or dashboard:
        # Only one of the two flags is allowed, and neither --listen nor --queues.
        has_other_options = (listen, queues, alerts and dashboard) != (None, None, False)
        if has_other_options:
            raise InvalidArgument(
                "--alerts and --dashboard print a file", "use only one of them, without other options"
            )
        output.print_text(ALERTS.read_text() if alerts else dashboard_text())
        return None

    if listen is not None:
        return _serve(options, listen, queues)
    from .node_metrics import NodeMetrics  # Imported late to keep startup fast.

    with options.connect(read_only=True) as client:
        families = NodeMetrics(client, queues).read()

    if options.json:
        for family in families.collect():
            for sample in family.samples:
                output.print_json({"name": sample.name, "value": sample.value, "labels": sample.labels})
        return None
    from prometheus_client import generate_latest

    output.print_line(generate_latest(families).decode().rstrip("\n"))
    return None


def dashboard_text() -> str:
    import json

    from .dashboard import build_dashboard

    return json.dumps(build_dashboard(), indent=2) + "\n"


class LiveMetrics:
    """A collector that reads the metrics at each scrape. It keeps its connection, so the broker only sends changes."""

    def __init__(self, options: Options, queues: str | None) -> None:
        self._options = options
        self._queues = queues
        self._client: Client | None = None
        self._metrics: NodeMetrics | None = None
        self._has_tried = self._has_warned = False
        self._lock = threading.Lock()  # The HTTP server handles each scrape in its own thread.

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics, connecting first if necessary. If that fails, yield only `up` with the value 0."""
        from .families import Families
        from .node_metrics import NodeMetrics

        with self._lock:
            try:
                if self._client is None or self._metrics is None:
                    self._client = self._options.connect(read_only=True)
                    self._metrics = NodeMetrics(self._client, self._queues)
                families = self._metrics.read()
                self._warn(self._metrics.omitted)
            except PenstockError as error:
                if self._metrics is not None or not self._has_tried:  # Report an outage once, not at every scrape.
                    output.print_note(f"no metrics: {error}")
                self.close()
                families = Families()
                families.add("up", 0, "Whether the broker answers.", {})
            self._has_tried = True
        yield from families.collect()

    def _warn(self, omitted: int) -> None:
        """Warn once that some queues have no metrics of their own, unless the user selected queues with --queues."""
        if omitted and self._queues is None and not self._has_warned:
            self._has_warned = True
            output.print_note(
                f"{omitted} queues, topics or groups have no metrics of their own, because each scrape is limited in "
                "size. penstock_oldest_seconds and penstock_dead_letters still cover all of them."
            )

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
        self._client = self._metrics = None


def _serve(options: Options, listen: str, queues: str | None) -> int:
    """Serve the metrics and the health checks over HTTP until a signal arrives, and return the exit code."""
    from prometheus_client import make_wsgi_app, start_http_server

    from ..common.health import with_health

    host, port = host_and_port(listen, "127.0.0.1:9464")
    collector = LiveMetrics(options, queues)
    try:
        server, thread = start_http_server(port, host, registry=collector)
    except OSError as error:
        reason = error.strerror or error
        raise InvalidArgument(f"cannot listen on {listen}: {reason}", "give another HOST:PORT") from None
    server.set_app(with_health(make_wsgi_app(collector), options))

    stop_event = threading.Event()
    signals = stop_by_signal(stop_event.set)
    # Print the port that the server has actually bound, since the user may have given port 0.
    output.print_line(f"serving http://{listen.removesuffix(str(port))}{server.server_port}/metrics")
    stop_event.wait()

    server.shutdown()
    thread.join()
    collector.close()
    return SIGNALLED + signals[0]
