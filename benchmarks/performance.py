"""`make bench-peers`: run all comparisons, and print the tables of the manual.

The first four sections belong in docs/reference/performance.md, and the others in docs/internals/benchmarks.md.
The tables go to standard output, and the progress goes to standard error. Systems that are not installed are left out.
"""

import os
import platform
import subprocess
import sys
from datetime import date
from importlib.metadata import distributions
from pathlib import Path

import click
import psutil

import penstock

# The heading of each section, and the modules that print its tables with the sizes that the manual has.
SECTIONS = {
    "Other brokers": ["brokers --seconds 1.5", "typed_services"],
    "Jobs": ["job_systems --seconds 1"],
    "MPI batches": ["batches"],
    "Single jobs beside other task queues": ["task_queues --jobs 4000"],
    "Slow disks": ["slow_disks"],
    "Fixed costs": ["fixed_costs"],
    "Large values": ["large_values --cases results,result,bytes,inputs,both,shared,tiny,memory"],
    "Pipelines": ["pipelines"],
    "A script on Slurm": ["on_slurm"],
    "Failover": ["failover"],
}
MODULES = [command.split()[0] for commands in SECTIONS.values() for command in commands]
PEERS = "ardiq celery dask dask-jobqueue dramatiq faststream hyperqueue joblib mpi4py mpich submitit taskiq"


def describe_machine() -> str:
    """Return the processor and the memory. The processor's name is available only on Linux."""
    path = Path("/proc/cpuinfo")
    lines = path.read_text().splitlines() if path.exists() else []
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    processor = names[0] if names else platform.machine()
    return (
        f"{os.cpu_count()} cores of {processor}, {psutil.virtual_memory().total / 2**30:.0f} GiB, {platform.system()}"
    )


def describe_run(rounds: int) -> str:
    installed = {each.name.lower().replace("_", "-"): each.version for each in distributions()}
    peers = ", ".join(f"{name} {installed[name]}" for name in PEERS.split() if name in installed)
    return (
        f"- Machine: {describe_machine()}\n"
        f"- Run: Penstock {penstock.__version__}, Python {platform.python_version()}, {rounds} rounds, {date.today()}\n"
        f"- Peers: {peers}"
    )


def print_tables(command: str, rounds: int) -> int:
    """Run a module that prints tables, after a blank line, and return its exit code."""
    click.echo()
    argv = [sys.executable, "-P", "-m", *command.split(), f"--rounds={rounds}"]
    return subprocess.run(argv, stdin=subprocess.DEVNULL, check=False).returncode


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The tables have their medians.")
@click.argument("modules", nargs=-1, type=click.Choice(MODULES))
def main(rounds: int, modules: tuple[str, ...]) -> None:
    click.echo(describe_run(rounds))
    failed = []
    selected_modules = modules or MODULES
    for heading, commands in SECTIONS.items():
        selected_commands = [command for command in commands if command.split()[0] in selected_modules]
        if selected_commands:
            click.echo(f"\n## {heading}")
        exit_codes = [print_tables(command, rounds) for command in selected_commands]
        if any(exit_codes):
            failed.append(heading)
    if failed:
        raise click.ClickException(f"these sections are incomplete: {', '.join(failed)}")


if __name__ == "__main__":
    main()
