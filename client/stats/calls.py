"""Reads what the jobs of a study have called, so that statistics can name functions and parameters."""

from __future__ import annotations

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
    """Return the calls by offset, a row for each function, and whether an executor has made a `listed` call.

    Of the jobs of tasks, only the `listed` are read.
    """
    listed_rows = dict[int, JobRow]()
    rows = dict[int, JobRow]()
    with suppress(PermissionDenied):  # The user may see statistics, but not the jobs.
        for offset in listed:
            listed_rows |= yield from fetch_rows(queue, offset, offset + 1, True)
        if any(row.call for row in listed_rows.values()) and sum(count for _, count in spans) <= NAMED_MAX:
            for first, count in spans:
                rows |= yield from fetch_rows(queue, first, first + count, False)

    groups: dict[str, list[JobRow]] = {}
    for row in rows.values():
        if not row.retried_as:
            groups.setdefault((row.call or row.task or "").partition("(")[0], []).append(row)

    calls = {offset: text for offset, row in (rows | listed_rows).items() if (text := row.call or _call_of_task(row))}
    return (
        calls,
        [_summarize_function(name, group) for name, group in groups.items()],
        any(row.call for row in listed_rows.values()),
    )


def _call_of_task(row: JobRow) -> str:
    if not isinstance(row.arguments, dict):
        return ""
    if row.task == COMMAND and isinstance(argv := row.arguments.get("command"), list):
        return shorten(" ".join(map(str, argv)), CALL_SHOWN)
    argv = [
        f"{key}={shorten(repr(value)) if type(value) in SCALARS else '...'}" for key, value in row.arguments.items()
    ]
    text = shorten(", ".join(argv + ["..."] * (not row.has_all_arguments)), CALL_SHOWN)
    if pool_option(row.task):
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
