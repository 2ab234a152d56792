"""A task that returns its due time, and the ways in which tests read a schedule's table and fill its gaps."""

import penstock
from penstock.cli.jobs.backfill import fill_gaps
from penstock.executor.results.schedule import read_schedule

QUEUE = "dated"
failing: set[str] = set()  # The task fails for these due times.


@penstock.task(queue=QUEUE, name="tell_time", max_failures=1)
def tell_time(version: int = 0, padding: str = "") -> str | None:
    due = penstock.current_job().due
    text = None if due is None else due.isoformat()
    if text in failing:
        raise RuntimeError(f"no data for {text}")
    return text


def read_table(client, name="s"):
    """Return the due time, the status and the result of each row, and the warnings."""
    table = read_schedule(client, name)
    _, rows = table.read_all()
    return [(row["due"].isoformat(), row["status"], row.get("result")) for row in rows], table.warnings


def list_done(*times):
    """Return the rows of `read_table` if `tell_time` has succeeded for these due times."""
    return [(time, "done", time) for time in times]


def backfill(endpoints, since, until=None, name="s", may_repeat=False):
    with penstock.connect(endpoints, name=f"schedule {name}") as client:
        return fill_gaps(client, name, since, until, may_repeat)
