"""`penstock demo`: two demonstrations that start everything they need on this machine."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

import click

from ...common.system import system
from ..common import output
from ..common.exit_codes import FAILED, OK
from ..common.options import CommandGroup, Options
from ..local.private_daemon import PrivateDaemon

if TYPE_CHECKING:
    from rich.table import Table

    from ...client.types.cluster_info import ClusterInfo
    from ...compute.forecast.demo import DemoReport
    from .failover import Drill, Show
    from .failover_check import Verdict

ERROR_MAX: Final = 1e-9  # The largest accepted difference between a forecast and numpy.polyfit.
COLUMNS = ("job", "asset", "window", "horizon", "forecast")


@click.group(cls=CommandGroup)
def demo() -> None:
    """Run a demonstration on this machine."""


@demo.command()
@click.option("--jobs", default=1000, show_default=True, type=click.IntRange(min=1), help="Number of jobs.")
@click.option("--ranks", default=2, show_default=True, type=click.IntRange(min=1), help="Number of MPI processes.")
@click.option(
    "--series",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE.csv",
    help="CSV file with one time series per column.  [default: 100 generated series, then 12 US economic series]",
)
@click.option(
    "--plot",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE.png",
    help="Write a plot of the series and forecasts to this file.",
)
@click.option("--failover", is_flag=True, help="Run once, on three nodes, and kill the primary halfway.")
@click.pass_obj
def forecast(options: Options, jobs: int, ranks: int, series: Path | None, plot: Path | None, failover: bool) -> int:
    """Forecast time series in an MPI pool.

    Starts a broker and a pool, submits the jobs, and compares each result with numpy.polyfit. The MPI ranks split each
    batch of jobs, and jobs_by_rank shows how many jobs each rank computed. jobs_per_second is measured from the first
    lease to the last result. A final job runs on all ranks at once and computes past_error, the mean error that these
    forecasts would have had in the past.

    Without --series, the demo runs twice: on generated series, and on quarterly US economic data (us_macro in the JSON
    output). The exit code is 1 if a job failed, did not run on an MPI rank, or differs from numpy.polyfit by more than
    1e-9.
    """
    from ...compute.forecast.demo import MACRO
    from ...compute.forecast.demo import plot as draw

    report, failover_fields = (
        _run_with_failover(jobs, ranks, series) if failover else (_run_forecasts(jobs, ranks, series), {})
    )
    # `macro_report` is the second run, on the US economic data.
    macro_report = _run_forecasts(jobs, ranks, MACRO) if series is None and not failover else None

    if options.json:
        output.print_json(
            report.to_dict() | (failover_fields if macro_report is None else {"us_macro": macro_report.to_dict()})
        )
    elif failover:
        rank_shares = ", ".join(f"rank {rank} computed {count:,}" for rank, count in enumerate(report.jobs_by_rank))
        failure_text = f"{report.failed:,} failed" if report.failed else "none was lost"
        output.print_line(f"MPI spread each batch over the ranks: {rank_shares}.")
        output.print_line(f"{report.done:,} of {jobs:,} jobs were done in {report.seconds:.1f} s, and {failure_text}.")
        output.print_line(f"NumPy has checked every result. The largest difference is {report.max_error:.1e}.")
    else:
        output.print_rows([output.jsonable(row) for row in report.rows], COLUMNS, as_json=False, title="first results")
        _print_summary(report, "generated series" if series is None else f"series of {series}")
        if macro_report is not None:
            _print_summary(
                macro_report, "real series of the US economy, 1959 to 2009 (FRED and Bureau of Labor Statistics)"
            )

    if plot is not None:
        draw(report, plot)
        output.print_note(f"the plot is in {plot}")
    return OK if _is_correct(report) and (macro_report is None or _is_correct(macro_report)) else FAILED


def _run_forecasts(jobs: int, ranks: int, series: Path | None) -> DemoReport:
    """Run the forecast demo on a temporary broker, with a progress bar, and return its report."""
    from ...compute.forecast.demo import run_demo

    with PrivateDaemon() as daemon, output.make_progress_bar() as bar:
        bar_task = bar.add_task("forecast", total=jobs)

        def show_progress(done: int, failed: int, total: int) -> None:
            bar.update(bar_task, completed=done + failed, total=total)

        return run_demo(daemon.endpoint, jobs, ranks, series, show_progress)


def _run_with_failover(jobs: int, ranks: int, series: Path | None) -> tuple[DemoReport, dict[str, Any]]:
    """Run the forecasts on three nodes, and return the report and the facts about the failover."""
    system.require_linux("--failover")
    from ...client import connect
    from ...compute.forecast.demo import QUEUE, run_demo
    from ..local.private_cluster import PrivateCluster

    facts: dict[str, Any] = {}
    # The demo expects each job to run once, so the pool must keep its leases even if it reconnects slowly.
    with PrivateCluster(3, '[limits]\nreconnect_timeout = "50s"\n') as cluster, connect(cluster.endpoints) as client:
        output.print_note(f"Three nodes have started, and have elected node {client.cluster().primary} as the primary.")
        output.print_note(f"A pool of {ranks} MPI {'rank' if ranks == 1 else 'ranks'} now computes {jobs:,} forecasts.")
        # Without this limit, the count of finished jobs could jump far beyond the middle.
        client.create_queue(QUEUE, max_leased=max(ranks, jobs // 20))

        def kill_halfway(done: int, failed: int, total: int) -> None:
            """Kill the primary once half of the jobs have finished, and record in `facts` how the failover went."""
            # `facts` is empty until the kill, so this happens only once.
            if not facts and done + failed >= total // 2:
                killed = client.cluster().node
                start_s = monotonic()
                cluster.nodes[killed].kill()
                client.describe(QUEUE)  # Only a new primary with a majority can answer this.
                pause_s = monotonic() - start_s
                elected = client.cluster().primary
                facts.update(killed=killed, done_before=done, elected=elected, pause_s=round(pause_s, 4))
                output.print_note(f"After {done:,} jobs, node {killed} was killed with SIGKILL.")
                output.print_note(f"Node {elected} was elected, and served clients after a pause of {pause_s:.2f} s.")

        return run_demo(tuple(cluster.endpoints), jobs, ranks, series, kill_halfway), {"failover": facts}


def _is_correct(report: DemoReport) -> bool:
    return report.done == report.jobs == sum(report.jobs_by_rank) and report.max_error <= ERROR_MAX


def _print_summary(report: DemoReport, series: str) -> None:
    """Print the counts, the speed and the errors of a run on stderr. `series` is the heading."""
    output.print_note(f"{series}:")
    output.print_note(
        f"  {report.done} of {report.jobs} jobs done, {report.failed} failed, in {report.seconds:.3f} s: "
        f"{report.jobs_per_second:,.0f} jobs/s; largest difference from numpy.polyfit {report.max_error:.1e}"
    )
    for rank, count in enumerate(report.jobs_by_rank):
        output.print_note(f"  MPI rank {rank} computed {count} {'job' if count == 1 else 'jobs'}")
    output.print_note(
        f"  one collective job on all ranks computed the mean error of past forecasts: {report.past_error:.4g}"
    )


@demo.command()
@click.option(
    "--kills", default=5, show_default=True, type=click.IntRange(min=1), help="Number of times to kill the primary."
)
@click.pass_obj
def failover(options: Options, kills: int) -> int:
    """Kill a broker's primary node while clients are working.

    Starts three nodes, a producer and a consumer, and kills the primary several times. Prints the gap after each kill,
    which is the longest time without a confirmed publish. Also prints how many messages were lost or were delivered
    again after their ack, and exits with 1 if there are any.
    """
    system.require_linux("`penstock demo failover`")
    from .failover import run

    with _open_live_table(options.json) as show:
        verdict, seconds = run(kills, show)

    if options.json:
        output.print_json(
            {
                "gaps_s": [round(gap_s, 4) for gap_s in verdict.gaps_s],
                "acknowledged": verdict.acknowledged,
                "completed": verdict.completed,
                "lost": verdict.lost,
                "duplicates": verdict.duplicates,
                "seconds": round(seconds, 3),
            }
        )
    else:
        _print_verdict(verdict, seconds)
    return OK if verdict.is_ok else FAILED


def _print_verdict(verdict: Verdict, seconds: float) -> None:
    gaps_ms = ", ".join(f"{gap_s * 1000:.0f}" for gap_s in verdict.gaps_s)
    output.print_line(f"time without a confirmed publish after each kill: {gaps_ms} ms")
    output.print_line(f"median {(verdict.median_s or 0) * 1000:.0f} ms, longest {max(verdict.gaps_s) * 1000:.0f} ms")
    output.print_line(
        f"{verdict.acknowledged} messages published in {seconds:.1f} s; lost: {verdict.lost}, "
        f"delivered again after their ack: {verdict.duplicates}"
    )


@contextmanager
def _open_live_table(as_json: bool) -> Iterator[Show | None]:
    """Yield a function that redraws a live table on stderr, or None with --json or if stderr is not a terminal."""
    from rich.live import Live

    from ...client.display.console import make_console

    console = make_console(stderr=True)
    if as_json or not console.is_terminal:
        yield None
        return
    with Live(console=console, auto_refresh=False, transient=True) as live:
        yield lambda drill, infos: live.update(_make_drill_table(drill, infos), refresh=True)


def _make_drill_table(drill: Drill, infos: dict[int, ClusterInfo | None]) -> Table:
    """Return the live table of the failover demo, with one row for each node.

    `drill` is the state of the run. `infos` has each node's view of the cluster, or None if the node does not answer.
    """
    from rich.table import Table

    elapsed_s = monotonic() - drill.started_s
    table = Table(
        "node", "role", "term", "applied", "lag",
        title=f"{len(drill.kills_s)} of {drill.kills} kills, {elapsed_s:.0f} s: {drill.activity}",
    )  # fmt: skip

    # Only the primary knows how far each node is behind.
    primary = next((info for info in infos.values() if info is not None and info.role == "primary"), None)
    lags = {} if primary is None else {member.node: member.lag for member in primary.members}
    for node, info in infos.items():
        if info is None:
            table.add_row(str(node), "killed" if node == drill.killed else "down", "", "", "", style="red")
            continue
        style = "green" if info.role == "primary" else ""
        lag = output.format_cell(lags.get(node))
        table.add_row(str(node), info.role, str(info.term), str(info.applied), lag, style=style)
    return table
