"""`make bench-peers`: measure graphs of calls beside Dask's futures, and print the table for the documentation."""

from __future__ import annotations

import sys
from importlib.util import find_spec
from statistics import median

import click
from job_systems.systems import run_trial

from .trial import GRAPHS


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--scale", default=1.0, show_default=True, type=click.FloatRange(0.001), help="The size of the graphs.")
def main(rounds: int, scale: float) -> None:
    systems = ["local", "dask"] if find_spec("distributed") else ["local"]
    command = [sys.executable, "-P", "-m", "pipelines.trial"]
    runs = [{name: run_trial(name, [*command, name, str(scale)]) for name in systems} for _ in range(rounds)]
    click.echo("| | `Executor.local()` | Dask | ratio |\n|---|--:|--:|--:|")
    for graph, (title, _, _) in GRAPHS.items():
        ours, *others = (median(run[name][graph] for run in runs) for name in systems)
        theirs = f"{others[0]:.2f} s | {ours / others[0]:.2f}" if others else "not installed | "
        click.echo(f"| {title} | {ours:.2f} s | {theirs} |")
    narrow, wide = (median(run["local"][name] for run in runs) for name in ("narrow", "wide"))
    click.echo(
        f"\nA call with 100,000 parents takes {wide:.2f} s, which is {wide / narrow:.1f} times that with 10,000."
    )


if __name__ == "__main__":
    main()
