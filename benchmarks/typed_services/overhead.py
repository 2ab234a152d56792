"""`make bench-handlers`: compare a handler's CPU time for each event with the same function under `Consumer.run`.

The command fails if the median ratio of a plain or an async handler is above 1.1.
"""

from statistics import median

import click
from cells import format_cell

from .systems import measure_handler, measure_loop

MAX_RATIO = 1.1
STYLES = ("plain", "async")


def measure_pair(style: str, events: int, round_number: int) -> tuple[float, float]:
    """Return the CPU microseconds for each event of the handler and of the loop. They take turns at going first."""
    order = (measure_loop, measure_handler) if round_number % 2 else (measure_handler, measure_loop)
    costs = {measure: measure(style, events).cpu_us_per_event for measure in order}
    return costs[measure_handler], costs[measure_loop]


@click.command(help=__doc__)
@click.option("--rounds", default=6, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--events", default=100_000, show_default=True, type=click.IntRange(1), help="How many a trial times.")
def main(rounds: int, events: int) -> None:
    click.echo("| CPU time for each event | handler | `Consumer.run` | ratio |\n|---|--:|--:|--:|")
    costly_styles = []
    for style in STYLES:
        pairs = [measure_pair(style, events, number) for number in range(rounds)]
        ratios = [handler_us / loop_us for handler_us, loop_us in pairs]
        cells = [format_cell(column, " \N{MICRO SIGN}s") for column in zip(*pairs, strict=True)]
        click.echo(f"| {style} | {' | '.join(cells)} | {format_cell(ratios)} |")
        if median(ratios) > MAX_RATIO:
            costly_styles.append(style)
    if costly_styles:
        raise click.ClickException(f"the ratio is above {MAX_RATIO} for these handlers: {', '.join(costly_styles)}")


if __name__ == "__main__":
    main()
