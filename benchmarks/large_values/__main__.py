"""`make bench-peers`: measure large arguments and results, and print the tables for the documentation."""

import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from importlib.util import find_spec

import click
from cells import format_cell
from job_systems.systems import run_trial

from .cases import CASES
from .probes import PROBES

Rounds = Mapping[tuple[str, str], Sequence[float]]  # The keys are (case, system). A case that failed has no rounds.

SYSTEMS = {
    "local": "`Executor.local()`",
    "study": "`Executor.local(directory)`",
    "loky": "loky",
    "processes": "`ProcessPoolExecutor`",
    "executor": "`Executor` with a shared pool",
    "dask": "Dask",
    "task": "a task with a shared pool",
}
IMPORTS = {"loky": "joblib", "dask": "distributed"}
PROBED = {"memory": ("local", "loky", "processes", "executor", "task"), "wait": ("executor", "task")}


@click.command(help=__doc__)
@click.option("--cases", default=",".join([*CASES, *PROBES]), show_default=True, help="Which cases.")
@click.option("--only", default=",".join(SYSTEMS), show_default=True, help="Which systems.")
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The tables have their medians.")
@click.option("--memory-mb", default=200, show_default=True, type=click.IntRange(1), help="The result of `memory`.")
@click.option("--wait-mb", default=1024, show_default=True, type=click.IntRange(1), help="The result of `wait`.")
def main(cases: str, only: str, rounds: int, memory_mb: int, wait_mb: int) -> None:
    # Exit cleanly on SIGTERM, so that the running system is stopped too.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    chosen, systems = _chosen(cases, [*CASES, *PROBES]), list(filter(_available, _chosen(only, SYSTEMS)))
    timed, sizes = [case for case in chosen if case in CASES], {"memory": memory_mb, "wait": wait_mb}
    trials = [(system, timed) for system in systems if timed and system != "task"]
    # Each probe gets fresh processes, because memory that an earlier case has left would hide the growth.
    trials += [(system, [case]) for case in chosen for system in systems if system in PROBED.get(case, ())]
    found: dict[tuple[str, str], list[float]] = defaultdict(list)
    failures: dict[tuple[str, str], str] = {}
    for number in range(rounds):
        for system, names in trials:
            click.echo(f"round {number + 1} of {rounds}: {system}, {' '.join(names)}", err=True)
            for case, value in _trial(system, names, sizes.get(names[0], 0)).items():
                if isinstance(value, str):
                    failures[case, system] = " ".join(value.split())
                else:
                    found[case, system].append(value)
    found |= {key: [] for key in failures}
    titles = {
        "memory": f"Peak memory, in sizes of a result of {memory_mb:,} MB",
        "wait": f"Longest wait behind a result of {wait_mb:,} MB, in ms of the broker's CPU time",
    }
    for rows in ({case: CASES[case][0] for case in timed}, {case: titles[case] for case in chosen if case in PROBES}):
        if rows:
            click.echo("\n".join(_table(rows, found)) + "\n")
    for (case, system), reason in failures.items():
        click.echo(f"The case {case} failed on {system}: {reason}")
    sys.exit(1 if failures else 0)


def _chosen(names: str, known: Collection[str]) -> list[str]:
    if unknown := {*names.split(",")} - {*known}:
        raise click.UsageError(f"{min(unknown)!r} is unknown; choose from {', '.join(known)}")
    return [name for name in known if name in names.split(",")]


def _available(system: str) -> bool:
    """Return whether a system can be measured. If it cannot, print the reason."""
    if missing := system in IMPORTS and find_spec(IMPORTS[system]) is None:
        click.echo(f"{system} is left out: the Python module {IMPORTS[system]} is not installed", err=True)
    return not missing


def _trial(system: str, cases: Sequence[str], mb: int) -> Mapping[str, float | str]:
    try:
        return dict(run_trial(system, [sys.executable, "-P", "-m", "large_values.trial", system, str(mb), *cases]))
    except (RuntimeError, subprocess.TimeoutExpired) as error:
        return dict.fromkeys(cases, str(error))


def _table(titles: Mapping[str, str], found: Rounds) -> Iterator[str]:
    systems = [system for system in SYSTEMS if any((case, system) in found for case in titles)]
    yield f"| | {' | '.join(SYSTEMS[system] for system in systems)} |"
    yield "|---|" + "--:|" * len(systems)
    for case, title in titles.items():
        yield f"| {title} | {' | '.join(_cell(case, found.get((case, system))) for system in systems)} |"


def _cell(case: str, rounds: Sequence[float] | None) -> str:
    if not rounds:
        return "" if rounds is None else "failed"
    return format_cell(rounds) if case in PROBES else format_cell([1000 * seconds for seconds in rounds], " ms")


if __name__ == "__main__":
    sys.exit(main())
