"""Measures how long confirmations pause when the process of the primary is killed under load."""

import click
from cells import format_cell

from penstock.cli.demo import failover


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="Each round has three kills.")
def main(rounds: int) -> None:
    verdict, _ = failover.run(3 * rounds, None)
    if not verdict.is_ok:
        raise click.ClickException(f"messages were lost or repeated: {verdict}")
    pause = format_cell([1000 * gap_s for gap_s in verdict.gaps_s], " ms")
    click.echo(f"| | confirmations pause for |\n|---|--:|\n| {3 * rounds} kills of the primary's process | {pause} |")


if __name__ == "__main__":
    main()
