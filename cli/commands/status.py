"""The commands that ask a broker how it is doing: status and health."""

import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument, NotFound, PenstockError, PermissionDenied
from ..common import output
from ..common.exit_codes import FAILED, OK
from ..common.options import Command, Options

if TYPE_CHECKING:
    from ...client import Client


@click.command(cls=Command)
@click.option("--all", "is_all", is_flag=True, help="On a terminal, also show the storage details and all counters.")
@click.pass_obj
def status(options: Options, is_all: bool) -> None:
    """Show a broker's role, pools, storage and counters.

    A terminal shows a summary, unless you pass --all. A pipe and --json always get all values except the pools.

    With several --endpoint options, shows the first node that answers, even if it is not the primary. `primary` is the
    primary's address, if known.
    """
    from ...client.types.histogram import Histogram  # Imported late to keep startup fast.
    from ..common.health import warn_of_risk

    with options.connect(read_only=True) as client:
        broker_status = client.status()
        cluster = client.cluster()
        # A terminal gets the summary first, and the full status only with --all.
        if sys.stdout.isatty() and not options.json:
            output.print_item(_summarize_status(client, broker_status), False)
            if not is_all:
                output.print_note(
                    "`penstock queue list` shows the jobs, and `penstock status --all` shows all counters."
                )
                warn_of_risk(cluster)
                return
            output.print_line("")

    if not options.json:
        for name in ("commit_seconds", "wait_seconds", "run_seconds"):
            if name in broker_status:  # Nodes of earlier releases do not report these histograms.
                broker_status[name] = Histogram.from_body(broker_status[name]).summary()
    output.print_item(broker_status, options.json)
    warn_of_risk(cluster)


def _summarize_status(client: Client, broker_status: Mapping[str, Any]) -> dict[str, Any]:
    """Return the summary that `penstock status` shows on a terminal. `broker_status` is the broker's status."""
    names = ("version", "node", "role", "primary", "uptime_ms", "data", "queues", "topics", "schedules")
    overview = {name: broker_status[name] for name in names if name in broker_status}
    overview["pools"] = _describe_pools(client) if broker_status["role"] == "primary" else "only the primary knows them"
    overview |= {
        name: broker_status["storage"][name]
        for name in ("used_bytes", "file_bytes")
        if name in broker_status["storage"]
    }
    overview["room_bytes"] = broker_status["storage"].get("room_bytes")
    # Show these fields only if they report a problem.
    problems = ("failed_entry", "skipped_entries", "stopped_schedules")
    return overview | {name: broker_status[name] for name in problems if broker_status.get(name)}


def _describe_pools(client: Client) -> str:
    """Return a one-line summary of the broker's pools, or the reason why it is unknown."""
    if client._connection.session.is_node_old:
        return "unknown until the broker is upgraded"
    try:
        pools = client.pools()
    except PermissionDenied as error:
        return f"unknown: {error.message}"
    if not pools:
        return "none; start one with `penstock pool start --tasks MODULE`"

    busy = sum(pool.busy for pool in pools)
    ranks = sum(pool.ranks for pool in pools)
    queues = sorted({queue for pool in pools for queue in pool.queues})
    return f"{len(pools)}, with {busy} of {ranks} ranks busy, for {', '.join(queues)}"


@click.command(cls=Command)
@click.option(
    "--ready", is_flag=True, help="Also check that the broker can serve clients: it has a primary and free storage."
)
@click.option("--all", "is_all", is_flag=True, help="Also check all nodes, queues, pools and schedules.")
@click.pass_obj
def health(options: Options, ready: bool, is_all: bool) -> int:
    """Check the health of a broker.

    By default, checks only that the broker answers. The exit code is 0 if all is well. Otherwise the command prints the
    problems and exits with 1.

    With --ready, the broker must also be able to serve clients, and must answer within one second or within --timeout.
    Do not restart a broker because it is not ready: a restart does not bring back a lost majority.

    With --all, also reports nodes that are down or low on space, hosts that keep failing a task, schedules that paused
    themselves, dead jobs, paused queues, queues whose messages have waited over a minute, and notices that cannot be
    delivered. It also reports a pool's handlers if they cannot start, wait for a missing `send_to`, or seem to hang.
    Each problem comes with a command to investigate or fix it.

    These get only a warning, which does not change the exit code: a slow disk, pools with different code for one task,
    tokens of pools that expire within two weeks, a job whose last attempt waits for another host, and a node that runs
    alone although its configuration lists others.

    So does a pool of `up` or `serve` that has failed to start three times in a row. The warning shows its error until
    the pool is ready, or for five minutes after its last failure. A pool that is killed or cannot log in reports
    nothing.

    If the broker has users, --ready and --all need a login or a token with the `monitor` role.
    """
    from ...client.login.keys import resolve  # Imported late to keep startup fast.
    from ..common.health import check_readiness, check_whole_broker, make_health_report
    from .cluster import fetch_cluster_info

    if ready or is_all:
        # Fail early on an invalid option, so that it is not reported as an unhealthy broker. `resolve` looks up the
        # endpoints and the login. It gets no password, no token and no time to retry.
        resolve(options.endpoint or None, options.user, None, None, 0)

    if is_all:
        findings = check_whole_broker(options, fetch_cluster_info(options)) + _find_notice_problems(
            options, waits_for_primary=True
        )
    elif ready:
        findings = check_readiness(options)
    else:
        findings = _check_answer(options)

    if options.json:
        output.print_json(make_health_report(findings))
    else:
        output.print_line("\n".join(findings) or "ok")
        if not findings and not is_all and sys.stdout.isatty():
            output.print_note(
                "This is about one broker; --all also looks at queues, pools, schedules and the other nodes."
            )
    return FAILED if findings else OK


def _check_answer(options: Options) -> list[str]:
    """Return the reason why the broker does not answer, as a list, or an empty list if it answers.

    An unusable stored login, and notices (notifications) that cannot be delivered, are only printed as warnings.
    """
    from ...client.login.keys import endpoints_despite_login, resolve  # Imported late to keep startup fast.
    from ..common.health import check_liveness, check_liveness_without_login

    try:
        # Resolve the endpoints and the login only to find out whether they are usable. The last three arguments
        # mean no password, no token and no time to retry.
        resolve(options.endpoint or None, options.user, None, None, 0)
    except (InvalidArgument, NotFound) as error:
        endpoints = endpoints_despite_login(options.endpoint) if options.user is None else None
        if endpoints is None:  # An invalid option must not be reported as an unhealthy broker.
            raise
        output.warn(f"the stored login is not used: {error}", options.json)
        return check_liveness_without_login(endpoints, options.connect_timeout_s)

    findings = check_liveness(options)
    if not findings:
        with suppress(PenstockError):  # The broker answers, and a restart would not help, so these are only warnings.
            for line in _find_notice_problems(options, waits_for_primary=False):
                output.warn(line, options.json)
    return findings


def _find_notice_problems(options: Options, waits_for_primary: bool) -> list[str]:
    """Return the problems with delivering notices, which are the notifications that the broker sends about jobs.

    Only the primary's destinations count, so ask the primary if a replica has pending notices. Without
    `waits_for_primary`, wait at most a second for the primary.
    """
    from ..notify.listing import list_delivery_problems, list_pending_notices  # Imported late to keep startup fast.

    with options.connect(read_only=True) as client:
        # This node's answer is enough if nothing is pending, if there is no primary, or if it is the primary itself.
        if not list_pending_notices(client) or (cluster := client.cluster()).primary in (None, cluster.node):
            return list_delivery_problems(client)
    with (options if waits_for_primary else replace(options, timeout=1.0)).connect() as client:
        return list_delivery_problems(client)
