"""The command line behind `make bench-sizes`."""

import click

from penstock.common.sockets.open_files import raise_file_limit

from . import study
from .growth import JOBS, growth
from .loads import LOADS, Figures
from .trial import trial

GROWTH, STUDY = "growth", "study"
CASES = (*LOADS, GROWTH, STUDY)


@click.command()
@click.argument("cases", nargs=-1, type=click.Choice(CASES))
@click.option("--scale", default=1.0, type=click.FloatRange(0, min_open=True), help="A part of the full sizes.")
def main(cases: tuple[str, ...], scale: float) -> None:
    """Measure large workloads. Running all of them requires 45 GB of disk space."""
    raise_file_limit()
    for name in cases or CASES:
        if name == GROWTH:
            jobs = max(200, round(scale * JOBS))
            click.echo(f"{GROWTH}: seconds of processor time with {jobs // 10:,} jobs, with {jobs:,}, and the ratio")
            for command, few_s, many_s in growth(jobs):
                click.echo(f"  {command:<45}{few_s:6.2f}{many_s:7.2f}{many_s / few_s:6.1f}")
        elif name == STUDY:
            jobs = max(2, round(scale * study.JOBS))
            _print(f"{name}, {jobs:,} jobs", study.study(jobs))
        else:
            count = max(2, round(scale * LOADS[name].count))
            _print(f"{name}, {count:,} {LOADS[name].unit}", trial(LOADS[name], count))


def _print(title: str, figures: Figures) -> None:
    click.echo(f"{title}: {' '.join(f'{key}={round(value, 2)}' for key, value in figures.items())}")


if __name__ == "__main__":
    main(prog_name="make bench-sizes")
