"""`make bench-peers`: measure graphs of calls beside Dask's futures, and print the table for the documentation."""

import sys
from importlib.util import find_spec

import click
from cells import format_cell
from job_systems.systems import run_trial

from .trial import GRAPHS


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--scale", default=1.0, show_default=True, type=click.FloatRange(0.001), help="The size of the graphs.")
def main(rounds: int, scale: float) -> None:
    systems = ["local", "dask"] if find_spec("distributed") else ["local"]
    command = [sys.executable, "-P", "-m", "pipelines.trial"]
    runs = [{name: run_trial(name, [*command, name, str(scale)]) for name in systems} for _ in range(rounds)]
    click.echo("| | `Executor.local()` | Dask |\n|---|--:|--:|")
    for graph, (title, _, _) in GRAPHS.items():
        ours, *others = (format_cell([run[name][graph] for run in runs], " s") for name in systems)
        click.echo(f"| {title} | {ours} | {others[0] if others else 'not installed'} |")
    for name, parents in ("narrow", 10_000), ("wide", 100_000):
        cell = format_cell([run["local"][name] for run in runs], " s")
        click.echo(f"| One call with {round(parents * scale):,} parents | {cell} | |")


if __name__ == "__main__":
    main()
