"""`make bench-peers`: measure single jobs beside the task queues that are installed, and print a table."""

import json
import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from statistics import median

import click
from brokers.broker import program_path
from cells import format_cell

SYSTEMS = {"penstock": "Penstock", "ardiq": "ArdiQ", "taskiq": "Taskiq", "dramatiq": "Dramatiq"}
CASES = {
    "enqueue_one": ("Enqueue one by one", "/s"),
    "drain_one": ("Run those jobs", "/s"),
    "enqueue_many": ("Enqueue from 50 asyncio tasks", "/s"),
    "drain_many": ("Run those jobs", "/s"),
    "drain_naps": ("Run async jobs of 10 ms, 500 at a time", "/s"),
    "both": ("Enqueue from 50 asyncio tasks, and run meanwhile", "/s"),
    "round_trip": ("Time of a round trip, relative to the first column", ""),
    "memory": ("Memory of the server and the workers", " MiB"),
}


@click.command(help=__doc__)
@click.option("--only", multiple=True, default=[*SYSTEMS], type=click.Choice([*SYSTEMS]), help="Which systems.")
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
@click.option("--jobs", default=10_000, show_default=True, type=click.IntRange(4), help="How many jobs give a rate.")
def main(only: tuple[str, ...], rounds: int, jobs: int) -> None:
    found: dict[str, list[dict[str, float]]] = {}
    for name in only:
        if obstacle := _obstacle(name):
            click.echo(f"{name} is left out: {obstacle}", err=True)
        else:
            found[name] = []
    for number in range(rounds):
        for name, measured in found.items():
            click.echo(f"round {number + 1} of {rounds}: {name}", err=True)
            measured.append(_trial(name, jobs if name in ("penstock", "ardiq") else jobs // 4))
    click.echo(f"| | {' | '.join(SYSTEMS[name] for name in found)} |\n|---|{'--:|' * len(found)}")
    for case, (title, unit) in CASES.items():
        columns = [[it[case] for it in measured] for measured in found.values()]
        if case == "round_trip":  # The table of job systems has the time itself.
            columns = [[value / median(columns[0]) for value in column] for column in columns]
        click.echo(f"| {title} | {' | '.join(format_cell(column, unit) for column in columns)} |")


def _obstacle(name: str) -> str | None:
    if find_spec(name) is None:
        return "it is not installed"
    return None if name == "penstock" or program_path("redis-server") else "redis-server is not installed"


def _trial(name: str, jobs: int) -> dict[str, float]:
    command = [sys.executable, "-P", "-m", "task_queues.trial", name, str(jobs)]
    env = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1].absolute())}
    ended = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    if ended.returncode:
        raise click.ClickException(f"{name} has failed:\n{ended.stderr[-3000:]}")
    return dict(json.loads(ended.stdout))


if __name__ == "__main__":
    sys.exit(main())
