"""`make bench-peers`: measure a typed service as a handler and with FastStream, and print a table."""

from functools import partial
from importlib.util import find_spec

import click
from brokers.broker import program_path
from cells import format_cell

from .systems import measure_faststream, measure_handler


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--events", default=100_000, show_default=True, type=click.IntRange(1), help="How many give a rate.")
def main(rounds: int, events: int) -> None:
    systems = {
        "Penstock, plain handler": partial(measure_handler, "plain"),
        "Penstock, async handler": partial(measure_handler, "async"),
    }
    if find_spec("faststream") and program_path("redis-server"):
        systems["FastStream on Redis Streams, `appendfsync always`"] = measure_faststream
    else:
        click.echo("FastStream is left out: it needs faststream[redis] and redis-server", err=True)

    measurements = {name: [] for name in systems}
    for number in range(rounds):
        for name, measure in systems.items():
            click.echo(f"round {number + 1} of {rounds}: {name}", err=True)
            measurements[name].append(measure(events))

    click.echo("| a typed service | events | the service's CPU time for each event |\n|---|--:|--:|")
    for name, trials in measurements.items():
        rate = format_cell((trial.events_per_second for trial in trials), "/s")
        cpu = format_cell((trial.cpu_us_per_event for trial in trials), " \N{MICRO SIGN}s")
        click.echo(f"| {name} | {rate} | {cpu} |")


if __name__ == "__main__":
    main()
