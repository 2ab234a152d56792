"""Reads what the jobs of a study have called, so that statistics can name functions and parameters."""

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from statistics import median
from typing import Any, Final

from ...common.errors import PermissionDenied
from ...protocol.headers import COMMAND, pool_option
from ...protocol.job_status import JobStatus
from ..connection.steps import Steps
from ..jobs.decoders import fetch_rows
from ..types.calls import CALL_SHOWN, SCALARS, shorten
from ..types.job_ids import Span
from ..types.job_search import JobRow

NAMED_MAX: Final = 20_000  # In a larger study, only the jobs in the tables are named, and nothing is grouped.


def read_calls(
    queue: str, spans: Sequence[Span], listed: Iterable[int]
) -> Steps[tuple[dict[int, str], list[dict[str, Any]], bool]]:
    """Read which calls the jobs in `spans` have made, where a call is a string such as "solve(n=3)".

    Return three values: the calls by offset, the statistics of each function, and whether an executor submitted any of
    the `listed` jobs. `listed` has the offsets that the report's tables show. The other jobs are read only if they come
    from an executor and number at most NAMED_MAX.
    """
    listed_rows = dict[int, JobRow]()
    rows = dict[int, JobRow]()
    with suppress(PermissionDenied):  # The user may see statistics, but not the jobs.
        # The last argument of `fetch_rows` says whether to fetch the jobs' arguments, which only the listed jobs need.
        # Only an executor's jobs have `call`.
        for offset in listed:
            listed_rows |= yield from fetch_rows(queue, offset, offset + 1, True)
        if any(row.call for row in listed_rows.values()) and sum(count for _, count in spans) <= NAMED_MAX:
            for first, count in spans:
                rows |= yield from fetch_rows(queue, first, first + count, False)

    # Group the jobs by the name of their function. A retried job is represented by its retry.
    groups: dict[str, list[JobRow]] = {}
    for row in rows.values():
        if not row.retried_as:
            function_name = (row.call or row.task or "").partition("(")[0]
            groups.setdefault(function_name, []).append(row)

    # If a job was read twice, the listed row wins, because it has the arguments.
    calls = {offset: text for offset, row in (rows | listed_rows).items() if (text := row.call or _call_of_task(row))}
    return (
        calls,
        [_summarize_function(name, group) for name, group in groups.items()],
        any(row.call for row in listed_rows.values()),
    )


def _call_of_task(row: JobRow) -> str:
    """Describe a job as "task(name=value, ...)", or as its command line if it runs a command.

    Return "" if the arguments are not a dictionary, or if the job belongs to another built-in task.
    """
    if not isinstance(row.arguments, dict):
        return ""
    if row.task == COMMAND and isinstance(argv := row.arguments.get("command"), list):
        return shorten(" ".join(map(str, argv)), CALL_SHOWN)

    # Show only the values of simple types.
    argv = [
        f"{key}={shorten(repr(value)) if type(value) in SCALARS else '...'}" for key, value in row.arguments.items()
    ]
    # A final "..." shows that the row has only some of the arguments.
    text = shorten(", ".join(argv + ["..."] * (not row.has_all_arguments)), CALL_SHOWN)
    if pool_option(row.task):  # Only built-in tasks have a pool option.
        return ""
    if row.task:
        return f"{row.task}({text})"
    return text


def _summarize_function(name: str, rows: Sequence[JobRow]) -> dict[str, Any]:
    times = [row._times()[1] or 0.0 for row in rows if row.status in (JobStatus.DONE, JobStatus.DEAD)]
    return {
        "function": name, "statuses": dict(Counter(row.status for row in rows).most_common()), "seconds": sum(times),
        "median_seconds": median(times) if times else None, "max_seconds": max(times, default=None),
    }  # fmt: skip
