"""Helpers for tests that write their own program for the simulated pool."""

from collections.abc import Iterable
from dataclasses import replace

from ..jobs.plan import draw
from ..jobs.program import Program
from .run import Run

HEALTHY = draw(
    0,
    kind="plain",
    trouble="none",
    cost="fixed",
    sharing="priority",
    event="none",
    max_failures=5,
    time_limit=None,
    retry_delay=0,
    pools=1,
    hosts=1,
    ranks=1,
)


def start(
    program: type[Program] = Program, jobs: Iterable[int] = (), options: dict | None = None, **parts: object
) -> Run:
    """Start a pool, and submit these jobs. Unless `parts` change its plan, it has one rank and no trouble.

    `options` replace options of the task.
    """
    run = Run(replace(HEALTHY, **{"bad": []} | parts), program, **options or {})
    for job in jobs:
        run.add(job)
    return run


def list_dead(run: Run) -> list[int]:
    return sorted(job for job, outcome in run.history.outcomes.items() if outcome.status == "dead")


def count_processes(run: Run) -> int:
    return len({call.pid for call in run.history.calls.values()})
