"""Print the rates of three nodes whose disks take several milliseconds for each flush, for Penstock and RabbitMQ.

A preloaded library, which needs a C compiler, delays the flushes of all servers in the same way.
"""

import os
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import click
from brokers.__main__ import find_installed
from brokers.broker import Broker
from brokers.measure import time_senders
from cells import format_cell

BROKERS = ("replicated", "rabbitmq-replicated")
CLIENT_COUNTS = (1, 4, 16)
LIBRARY_SOURCE = Path(__file__).parents[1] / "tests" / "faults" / "slow_flushes.c"
COLUMNS = ("one client", "4 clients", "16 clients", "slowest 1% with 16 clients")


def measure(broker: Broker, delay_file: Path, flush_ms: int, seconds: float) -> list[float]:
    """Start the broker, and return its rate for each number of clients, followed by the last 99th percentile in ms."""
    with broker.running():
        delay_file.write_bytes(bytes(flush_ms))
        runs = [sorted(time_senders(broker, count, seconds)) for count in CLIENT_COUNTS]
        delay_file.unlink()

    rates = [len(latencies_s) / seconds for latencies_s in runs]
    slowest_ms = runs[-1][len(runs[-1]) * 99 // 100] * 1000
    return [*rates, slowest_ms]


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--seconds", default=2.0, show_default=True, help="How long the clients send in each measurement.")
@click.option("--flush-ms", default=5, show_default=True, type=click.IntRange(1), help="The delay of each flush.")
def main(rounds: int, seconds: float, flush_ms: int) -> None:
    if shutil.which("cc") is None:
        click.echo("slow disks are left out: the program cc is not installed", err=True)
        return

    brokers = [broker for name in BROKERS if (broker := find_installed(name)) is not None]
    results: dict[Broker, list[list[float]]] = defaultdict(list)
    with TemporaryDirectory(prefix="penstock-slow-disks-") as directory:
        library = Path(directory, "slow.so")
        delay_file = Path(directory, "delay")
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, LIBRARY_SOURCE], check=True)
        with patch.dict(os.environ, LD_PRELOAD=str(library), FLUSH_DELAY=str(delay_file)):
            for number in range(rounds):
                for broker in brokers:
                    click.echo(f"round {number + 1} of {rounds}: {broker.name}", err=True)
                    results[broker].append(measure(broker, delay_file, flush_ms, seconds))

    click.echo(f"| flushes of {flush_ms} ms | {' | '.join(COLUMNS)} |\n|---|{'--:|' * len(COLUMNS)}")
    for broker, figures in results.items():
        *rates, slowest_ms = zip(*figures, strict=True)
        cells = [format_cell(column, "/s") for column in rates]
        click.echo(f"| {broker.name} | {' | '.join(cells)} | {format_cell(slowest_ms, ' ms')} |")


if __name__ == "__main__":
    main()
