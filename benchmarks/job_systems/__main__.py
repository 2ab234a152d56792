"""`make bench-peers`: measure the job systems that are installed, and print the tables for the documentation."""

import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from statistics import median

import click
from cells import format_cell

from .measure import Metrics, Sizes
from .systems import SYSTEMS

Rounds = Mapping[str, Sequence[Metrics]]

COLUMNS = ("round_trip_ms", "one_by_one", "batch", "commands")
ROWS = (
    "penstock",
    "executor",
    "local",
    "run",
    "celery",
    "dask",
    "mpi4py",
    "processes",
    "hyperqueue",
    "parallel",
    "xargs",
)
RATIOS = (
    ("Time of a round trip, against Celery", "round_trip_ms", "penstock", "celery"),
    ("Rate of jobs that are submitted one by one, against Celery", "one_by_one", "penstock", "celery"),
    ("Rate of executor calls in a shared pool, against `ProcessPoolExecutor`", "one_by_one", "executor", "processes"),
    ("Rate of calls of `Executor.local()`, against `ProcessPoolExecutor`", "one_by_one", "local", "processes"),
    ("Rate of short commands, against HyperQueue", "commands", "penstock", "hyperqueue"),
    ("Rate of short commands, against `xargs -P`", "commands", "penstock", "xargs"),
    ("Rate of `job run --local`, against GNU parallel", "commands", "run", "parallel"),
    ("CPU time of `submit` in a loop, against redis-py's `XADD`", "loop_cpu_us", "penstock", "xadd"),
    ("CPU time of `submit` every 30 ms, against `XADD`", "paced_cpu_us", "penstock", "xadd"),
    ("CPU time of only sending that request with pyzmq in a loop, against `XADD`", "loop_cpu_us", "socket", "xadd"),
)


@click.command(help=__doc__)
@click.option("--only", default=",".join(ROWS), show_default=True, help="Which systems; also xadd and socket.")
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--jobs", default=2000, show_default=True, type=click.IntRange(1), help="How many jobs give a rate.")
@click.option("--seconds", default=2.0, show_default=True, help="A system that needs longer for them gets fewer jobs.")
@click.option("--details", is_flag=True, help="Also print the ratios of some pairs of systems.")
def main(only: str, rounds: int, jobs: int, seconds: float, details: bool) -> None:
    # Exit cleanly on SIGTERM, so that the running system is stopped too.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    chosen = [*filter(_available, map(str.strip, only.split(",")))]
    found: dict[str, list[Metrics]] = {name: [] for name in SYSTEMS if name in chosen}
    for number in range(rounds):  # Only one system runs at a time, because some of them poll while they are idle.
        for name, measured in found.items():
            click.echo(f"round {number + 1} of {rounds}: {name}", err=True)
            measured.append(SYSTEMS[name].measure(Sizes(jobs, seconds)))
    click.echo(f"| | round trip | {jobs:,} jobs, one by one | as a batch | commands | a confirmed job is on disk |")
    click.echo("\n".join(["|---|--:|--:|--:|--:|---|", *_rows(found)]))
    if details and (ratios := list(_ratios(found))):
        click.echo("\n".join(["\n| case | result | the other system | ratio |", "|---|--:|--:|--:|", *ratios]))


def _available(name: str) -> bool:
    """Return whether a system can be measured. If it cannot, print the reason."""
    if name not in SYSTEMS:
        raise click.UsageError(f"there is no system {name!r}; systems are {', '.join(SYSTEMS)}")
    if obstacle := SYSTEMS[name].obstacle():
        click.echo(f"{name} is left out: {obstacle}", err=True)
    return obstacle is None


def _rows(found: Rounds) -> Iterator[str]:
    for name in ROWS:
        if name in found:
            cells = [_cell(found[name], metric) for metric in COLUMNS]
            yield f"| {' | '.join([SYSTEMS[name].name, *cells, SYSTEMS[name].on_disk])} |"


def _ratios(found: Rounds) -> Iterator[str]:
    """Yield a row for each pair of systems that was measured. Its ratio is the median of the per-round ratios."""
    for title, metric, ours, theirs in RATIOS:
        if ours in found and theirs in found:
            ratio = median(own[metric] / other[metric] for own, other in zip(found[ours], found[theirs], strict=True))
            yield f"| {title} | {_cell(found[ours], metric)} | {_cell(found[theirs], metric)} | {ratio:.2f} |"


def _cell(rounds: Sequence[Metrics], metric: str) -> str:
    if metric not in rounds[0]:
        return ""
    unit = {"ms": " ms", "us": " µs"}.get(metric.rpartition("_")[2], "/s")
    return format_cell([metrics[metric] for metrics in rounds], unit)


if __name__ == "__main__":
    sys.exit(main())
