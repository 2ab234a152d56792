"""Health checks of a node: by exit code (`penstock health`), and over HTTP for load balancers and Kubernetes.

/healthz answers 200 as long as the HTTP process runs. /readyz answers 200 if the node can serve clients, and 503 with
the reasons if not.
"""

import json
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from ...client import alerts
from ...client.connection.credentials import query_mechanism
from ...client.health import READY_S, REFUSES_RESULTS, find_problems
from ...common.errors import Closed, LimitReached, NoQuorum, NotFound, PenstockError, PermissionDenied, Unauthenticated
from . import output
from .health_warnings import find_slow_disks, find_warnings
from .options import Options

if TYPE_CHECKING:
    from ...client import Client
    from ...client.types.cluster_info import ClusterInfo
    from ...client.types.info import PoolInfo
    from ...client.types.queues import QueueInfo, TopicInfo

DETAILS_MAX: Final = 50  # The most queues or jobs for which one health check requests details.
# A queue or topic with this many unfinished messages is checked for a key that holds up the others. That takes at
# least 20,000 messages.
LONG_BACKLOG: Final = 10_000
NEWEST_MAX: Final = 100  # The number of recent jobs to read from a full queue, to find out who submitted them.
POLL_INTERVAL_S: Final = 0.1  # Seconds between attempts to reach a node without a login.

OK = "200 OK"
UNAVAILABLE = "503 Service Unavailable"

App = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]  # A WSGI application.


def check_liveness(options: Options) -> list[str]:
    """Return the reason why the node does not answer, or an empty list if it answers."""
    try:
        # A restart would not help against a full storage, so that is only a note. Not every user may read the status.
        with options.connect(read_only=True) as client, suppress(PermissionDenied, NoQuorum):
            if client.status()["storage"].get("refuses_results"):
                output.print_note(f"The broker answers, but {REFUSES_RESULTS}.")
    except Unauthenticated, PermissionDenied, LimitReached:
        pass  # A node that refuses this user, or has too many clients, is still answering.
    except Closed as error:
        return [error.message]
    return []


def check_liveness_without_login(endpoints: Sequence[str], timeout_s: float) -> list[str]:
    """Return the reason why no node starts a handshake, or an empty list. Without a login, a node says no more."""
    deadline_s = time.monotonic() + timeout_s
    while not any(map(query_mechanism, endpoints)):
        if time.monotonic() >= deadline_s:
            return [f"no broker answers at {', '.join(endpoints)} within {timeout_s:g} s"]
        time.sleep(POLL_INTERVAL_S)
    return []


def check_readiness(options: Options) -> list[str]:
    """Return the reasons why the node cannot serve clients, or an empty list if it can."""
    try:
        with replace(options, timeout=options.timeout or READY_S).connect(read_only=True) as client:
            return find_problems(client.status())
    except PenstockError as error:
        return [error.message]


def check_whole_broker(options: Options, cluster: ClusterInfo) -> list[str]:
    """Return the problems of the whole broker, worst first, each with a command to investigate or fix it.

    Also print warnings. `cluster` may come from a node that knows no primary.
    """
    # Print the cluster's own warning, if it has one, and a warning for each slow disk.
    for text in filter(None, (cluster.warning, *find_slow_disks(options, cluster))):
        output.warn(text, options.json)
    if cluster.primary is None:
        return [*map(_format_alert, alerts.find_cluster_alerts(cluster))]
    with options.connect() as client:
        for text in find_warnings(client):
            output.warn(text, options.json)
        return [*map(_format_alert, _collect_alerts(client))]


def warn_of_risk(cluster: ClusterInfo) -> None:
    """Print a warning if losing one more node would stop the cluster, or if the node ignores its peers."""
    if cluster.warning:
        output.print_note(f"The cluster is at risk: {cluster.warning}")
    elif risk := alerts.describe_risk(cluster):
        output.print_note(f"The cluster is at risk: {risk}")


def _format_alert(alert: alerts.Alert) -> str:
    return f"{alert.name}: {alert.text} ({alert.command})"


def _collect_alerts(client: Client) -> Iterator[alerts.Alert]:
    """Yield the problems of the storage, the nodes, the pools, the schedules, the clients and the queues."""
    status = client.status()
    pools = client.pools()
    if status["storage"].get("refuses_results"):
        # The arguments are the alert's kind, name, text, whether it is serious, and the command that helps.
        yield alerts.Alert(alerts.CLUSTER, "Storage", REFUSES_RESULTS, True, "penstock job forget --help")
        yield from _find_held_result_alerts(client, pools)

    yield from alerts.find_cluster_alerts(client.cluster())
    yield from alerts.find_pool_alerts(pools)
    yield from alerts.find_handler_alerts(pools)
    yield from alerts.find_schedule_alerts(status["stopped_schedules"])
    with suppress(PermissionDenied):  # Only admins may list the connected clients.
        yield from alerts.find_client_alerts(client.users.clients())
    yield from _find_queue_alerts(client, pools, status["now_ms"])


def _find_held_result_alerts(client: Client, pools: Sequence[PoolInfo]) -> Iterator[alerts.Alert]:
    """Yield an alert for each job whose worker holds a result that the full storage refuses.

    Only the DETAILS_MAX jobs that have been running the longest are checked.
    """
    workers = sorted(
        (worker for pool in pools for worker in pool.workers if worker.queue), key=lambda worker: worker.since_ms or 0
    )
    # The ranks of an MPI job all report the same job, so remove duplicates but keep the order.
    for id in [*dict.fromkeys(f"{worker.queue}/{worker.offset}" for worker in workers)][:DETAILS_MAX]:
        with suppress(NotFound, PermissionDenied):  # The queue has just been deleted, or the job is another user's.
            for reason in client.job(id).explain():
                if reason.code == "result_held":
                    yield alerts.Alert(alerts.CLUSTER, f"Job {id}", reason.text, True, f"penstock job explain {id}")


def _find_queue_alerts(client: Client, pools: Sequence[PoolInfo], now_ms: int) -> Iterator[alerts.Alert]:
    """Yield the problems of queues and topics, with their causes where these can be found.

    Details are requested only for the first DETAILS_MAX alerts. Later alerts get a cause only if their queue is stuck,
    which means that it is full or that one key holds up the others.
    """
    rows = client.overview().queues.values()
    # The counts alone show neither that a queue is full nor that a key holds it up.
    stuck_queues: dict[str, QueueInfo | TopicInfo] = {
        queue.name: queue for queue in client.list_queues() if alerts.is_full(queue)
    }
    for row in rows:
        if alerts.count_unfinished(row) >= LONG_BACKLOG:
            with suppress(NotFound):  # The queue has just been deleted.
                if (info := client.describe(row.name)).blocking_key is not None:
                    stuck_queues[row.name] = info

    for index, alert in enumerate(alerts.find_queue_alerts(rows, stuck_queues)):
        # The description of a stuck queue is already known, so it costs no request.
        if index >= DETAILS_MAX and alert.name in stuck_queues:
            alert = alerts.add_cause(alert, stuck_queues[alert.name], pools, now_ms)
        elif index < DETAILS_MAX:
            try:
                info = client.describe(alert.name)
                alert = alerts.add_cause(alert, info, pools, now_ms)
                if alerts.is_full(info):
                    with suppress(PermissionDenied):  # The user may not be allowed to read jobs.
                        alert = alerts.add_main_submitter(alert, client.search_jobs(alert.name, limit=NEWEST_MAX).jobs)
            except NotFound:  # The queue has just been deleted.
                continue
        yield alert


def make_health_report(findings: list[str]) -> dict[str, Any]:
    """Return the JSON response of a health check that found the problems in `findings`."""
    return {"ok": not findings, "problems": findings}


def with_health(app: App, options: Options) -> App:
    """Wrap the WSGI application `app` so that it also serves /healthz and /readyz."""
    options = replace(options, timeout=READY_S)

    def handle_request(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        """Answer /healthz and /readyz with a JSON report, and pass all other requests to `app`."""
        path = environ.get("PATH_INFO")
        if path not in ("/healthz", "/readyz"):
            return app(environ, start_response)

        findings = check_readiness(options) if path == "/readyz" else []
        start_response(
            UNAVAILABLE if findings else OK, [("Content-Type", "application/json"), ("Cache-Control", "no-store")]
        )
        return [json.dumps(make_health_report(findings)).encode() + b"\n"]

    return handle_request
