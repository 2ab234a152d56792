"""`make bench-peers`: measure the brokers that are installed, and print the tables for the documentation."""

import signal
import sys
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click
from cells import format_cell

from penstock.cli.bench.floor import measure_bare_commits

from .broker import Broker, program_path
from .measure import BODY_BYTES, Figures, measure

BROKERS = {
    "penstock": "penstock_node.Penstock",
    "replicated": "penstock_node.ReplicatedPenstock",
    "redis": "redis_streams.RedisStreams",
    "beanstalkd": "beanstalkd.Beanstalkd",
    "rabbitmq": "rabbitmq.RabbitMq",
    "rabbitmq-replicated": "rabbitmq.ReplicatedRabbitMq",
    "nats": "nats_jetstream.NatsJetStream",
    "nats-replicated": "nats_jetstream.ReplicatedNats",
    "nats-default": "nats_jetstream.NatsDefault",
}
HEAD = """\
| | produce | consume, ack | both at once | one client | 16 clients | delivery | a confirmed message is |
|---|--:|--:|--:|--:|--:|--:|---|"""

RATIOS = """\
| times as fast as Redis with fsync | produce | consume, ack | both at once | one client | 16 clients | delivery |
|---|--:|--:|--:|--:|--:|--:|"""

DETAILS = """\
| | one client, worst message | delivery, worst message |
|---|--:|--:|"""


@click.command(help=__doc__)
@click.option("--only", default=",".join(BROKERS), show_default=True, help="Which brokers.")
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--seconds", default=3.0, show_default=True, help="How long the clients publish in each measurement.")
@click.option("--details", is_flag=True, help="Also print the ratios to Redis and the slowest messages.")
def main(only: str, rounds: int, seconds: float, details: bool) -> None:
    # Exit cleanly on SIGTERM, so that the brokers are stopped too.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    brokers = {name: broker for name in only.split(",") if (broker := find_installed(name.strip())) is not None}
    rounds_of: dict[str, list[Figures]] = {name: [] for name in brokers}
    disk_rates: list[float] = []
    for number in range(rounds):  # Alternate between the brokers, so that background load affects them equally.
        disk_rates.append(_disk_rate(seconds))
        for name, broker in brokers.items():
            click.echo(f"round {number + 1} of {rounds}: {name}", err=True)
            with broker.running():
                rounds_of[name].append(measure(broker, seconds))
    click.echo(HEAD)
    for name, broker in brokers.items():
        click.echo(_row(broker, rounds_of[name]))
    click.echo(f"\nThe disk alone made {format_cell(disk_rates, '/s')} LMDB commits with fsync.")
    if details and "redis" in brokers:
        click.echo(f"\n{RATIOS}")
        for name in [name for name in brokers if name != "redis"]:
            click.echo(_ratios(brokers[name], rounds_of[name], rounds_of["redis"]))
    if details:
        click.echo(f"\n{DETAILS}")
        for name, broker in brokers.items():
            click.echo(_details(broker, rounds_of[name]))


def find_installed(name: str) -> Broker | None:
    """Return the broker with this name. If it or its client library is missing, print a notice and return None."""
    if name not in BROKERS:
        raise click.UsageError(f"there is no broker {name!r}; brokers are {', '.join(BROKERS)}")
    module, kind = BROKERS[name].split(".")
    try:
        broker: Broker = getattr(import_module(f".{module}", __package__), kind)()
    except ModuleNotFoundError as fault:
        click.echo(f"{name} is left out: the Python module {fault.name} is not installed", err=True)
        return None
    if program_path(broker.program) is None:
        click.echo(f"{name} is left out: the program {broker.program} is not installed", err=True)
        return None
    return broker


def _row(broker: Broker, rounds: Sequence[Figures]) -> str:
    cells = [
        format_cell([getattr(figures, name) for figures in rounds], " ms" if name.endswith("_ms") else "/s")
        for name in ("produce", "consume", "both", "one_sender_ms", "many_senders", "delivery_ms")
    ]
    return f"| {' | '.join([f'{broker.name} ({broker.version})', *cells, broker.durability])} |"


def _ratios(broker: Broker, rounds: Sequence[Figures], of_redis: Sequence[Figures]) -> str:
    """Format a table row that compares a broker with Redis. Each cell is the median of the per-round ratios."""
    each = [
        [own / other for own, other in zip(ours.speeds(), theirs.speeds(), strict=True)]
        for ours, theirs in zip(rounds, of_redis, strict=True)
    ]
    return f"| {' | '.join([broker.name, *(f'{median(column):.2f}' for column in zip(*each, strict=True))])} |"


def _details(broker: Broker, rounds: Sequence[Figures]) -> str:
    worst_ms = max(each.one_sender_worst_ms for each in rounds), max(each.delivery_worst_ms for each in rounds)
    return f"| {' | '.join([broker.name, *(f'{each:.1f} ms' for each in worst_ms)])} |"


def _disk_rate(seconds: float) -> float:
    """Measure how many messages per second can be committed one at a time to the disk that the brokers use."""
    with TemporaryDirectory(prefix="penstock-brokers-") as folder:
        done = measure_bare_commits(BODY_BYTES, seconds, Path(folder))
    return done.count / (done.last_s - done.first_s)


if __name__ == "__main__":
    sys.exit(main())
