"""Prints one job: its properties and history (`penstock job show`), and its log (`penstock job log`)."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from time import monotonic
from typing import TYPE_CHECKING, Any

from ...common.errors import Timeout
from ...common.units import age_text, datetime_of, size_text
from ...protocol.headers import FUNCTION
from ...protocol.job_status import UNFINISHED, step_word
from ..common import output
from ..common.options import Options
from .results import print_first_error

if TYPE_CHECKING:
    from ...client import Job, JobDetails

SHOWN_LOG_LINES = 20  # The number of log lines that `job show` prints. `job log` prints all of them.
BAR_WIDTH = 20
ARGUMENTS_MAX = 1000  # `job show` truncates a job's arguments to this many characters.
HISTORY_COLUMNS = ("at", "what", "attempt", "by", "reason")
RUN_COLUMNS = (
    "attempt",
    "status",
    "started",
    "seconds",
    "cpu_seconds",
    "memory_bytes",
    "pool",
    "host",
    "ranks",
    "note",
)
READABLE_RUN_COLUMNS = ("attempt", "status", "started", "ran", "cpu", "memory", "pool", "host", "on rank", "note")
# `job show` prints these fields of a job as separate sections, after its other properties.
SECTION_FIELDS = ("history", "runs", "lines")
POLL_INTERVAL_S = 0.5  # Seconds between reads of a running job's log.


def show_job(job: Job, options: Options) -> None:
    """Print a job's properties, its history and the end of its log. With --json, print them as one object."""
    from ...client.jobs.explaining import describe_with_cause  # Imported late to keep startup fast.
    from ...client.types.job_details import mask_environment

    details = job._run(describe_with_cause(job.queue, job.offset))
    details = replace(details, arguments=mask_environment(details.task, details.arguments))
    if options.json:
        output.print_json(details)
        return

    # Take the start time from the record of the current attempt's run, if there is one.
    if sys.stdout.isatty() and details.runs and (run := details.runs[-1]).attempt == details.attempt:
        details = replace(details, started_ms=round(1000 * run.started_at))  # The broker hears of a start only later.
    output.print_item(dict(_list_properties(details)), as_json=False, wraps=True)
    # If the job was cancelled because an earlier job failed, print that job's error. `wait(0)` fetches the outcome.
    if details.status == "cancelled" and job.wait(0) and job.outcome is not None:
        print_first_error(job.outcome, set())

    # The last argument names the columns that a narrow terminal may omit.
    output.print_section("history", _history_rows(details), HISTORY_COLUMNS, spare=())
    output.print_section(
        "runs", _run_rows(details), READABLE_RUN_COLUMNS if sys.stdout.isatty() else RUN_COLUMNS, ["started"]
    )

    # `dropped` counts the log lines that the broker has discarded.
    omitted_count = details.dropped + len(details.lines[:-SHOWN_LOG_LINES])
    if omitted_count:
        output.print_note(f"{omitted_count} earlier lines: penstock job log {details.id}")
    output.print_section("log", ({"line": line} for line in details.lines[-SHOWN_LOG_LINES:]), ("line",))

    # `call` is set for the jobs of an executor.
    if details.status == "dead" and details.call and not details.retried_as:
        output.print_note(str((details.error or {}).get("traceback", "")).rstrip())
        output.print_note(f"to open the debugger at the error, run: penstock job debug {details.id}")


def show_log(job: Job, count: int | None, follow: bool, options: Options) -> None:
    """Print the last `count` lines of a job's log, or all lines if None. With `follow`, continue until the job ends.

    Raise Timeout if the job does not finish within --timeout, and NotFound if it does not exist.
    """
    deadline = None if options.timeout is None else monotonic() + options.timeout
    details = job.describe()
    if details.status == "expired" and not details.reason:  # The log went with the outcome.
        output.print_note(f"job {job.id} has no log: {job.explain()[0].text}")

    # Lines are numbered from the start of the log. The broker keeps only the latest lines, and `dropped` counts the
    # lines it discarded.
    next_line = details.dropped
    if count is not None:
        next_line = max(next_line, details.dropped + len(details.lines) - count)
    elif next_line:
        output.print_note(f"the first {next_line} lines are no longer stored")

    while True:
        if details.dropped > next_line:
            output.print_note(
                f"{details.dropped - next_line} lines are missing: the job logs faster than they are read"
            )
        for line in details.lines[max(0, next_line - details.dropped) :]:
            output.print_json({"line": line}) if options.json else output.print_line(line)
        next_line = details.dropped + len(details.lines)

        if not follow or details.status not in UNFINISHED:
            return
        if deadline is not None and monotonic() >= deadline:
            from ...client.jobs.idle import explain_delay

            raise Timeout(
                f"job {job.id} is {details.status} and did not end within {options.timeout:g} s",
                job._run(explain_delay(job.queue, job.offset)),
            )

        with suppress(Timeout):
            job.wait(timeout=POLL_INTERVAL_S)
        details = job.describe()


def _list_properties(details: JobDetails) -> Iterator[tuple[str, Any]]:
    """Yield (name, value) for each of the job's properties that has a value, formatted for text output.

    Times are in the local time zone. The fields in SECTION_FIELDS are left out.
    """
    # The keys `id` and `call` (an executor's function call) come first only so that they are printed at the top.
    fields = {"id": details.id, "call": details.call} | output.jsonable(details)
    # Only a call of the task FUNCTION has plain arguments. Other calls have pickled ones.
    if details.call and not str(details.task).startswith(FUNCTION):
        fields["arguments"] = None  # Nobody can read the pickles.

    for name, value in fields.items():
        if name in SECTION_FIELDS or value in (None, [], {}) or (name in ("dropped", "priority") and not value):
            continue
        # The size of the body is shown only in place of the arguments.
        if name == "size" and details.arguments is not None:
            continue

        if name == "error":
            yield "error", f"{value.get('type', 'Error')}: {value.get('message', '')}"
        elif name.endswith("_ms") and name != "time_limit_ms":
            yield name.removesuffix("_ms"), _format_local_time(value)
        elif name == "saved":
            # Each saved value is the result of a named step, or the job's state if the name is "".
            yield name, ", ".join(f"step {step}" if step else "its state" for step in value)
        elif name == "progress":
            yield "progress", f"{value:.0%}{_format_bar(value)}"
        elif name == "arguments":
            text = output.format_cell(value)
            yield name, text if len(text) <= ARGUMENTS_MAX else f"{text[:ARGUMENTS_MAX]}... (--json prints all)"
        else:
            yield name, value


def _format_bar(fraction: float) -> str:
    """Return a progress bar, or "" if stdout is not a terminal."""
    filled_width = round(BAR_WIDTH * fraction)
    return f"  [{'#' * filled_width}{'.' * (BAR_WIDTH - filled_width)}]" if sys.stdout.isatty() else ""


def _history_rows(details: JobDetails) -> Iterator[dict[str, Any]]:
    for step in details.history:
        event = step_word(step.what, step.attempt) if sys.stdout.isatty() else step.what
        timestamp = _format_local_time(step.at_ms)
        # A terminal has no room for the year and the time zone, which are shown above.
        yield {**output.jsonable(step), "at": timestamp[5:23] if sys.stdout.isatty() else timestamp, "what": event}


def _run_rows(details: JobDetails) -> Iterator[dict[str, Any]]:
    for run in details.runs:
        notes = ["more memory than it asked for"] * run.over_memory + ["CPU and memory are shared"] * run.shared
        yield output.jsonable(run) | {
            "started": _format_local_time(round(1000 * run.started_at)), "ran": age_text(run.seconds),
            "cpu": None if run.cpu_seconds is None else age_text(run.cpu_seconds),
            "memory": run.memory_bytes and size_text(run.memory_bytes), "ranks": ",".join(map(str, run.ranks)),
            "on rank": ",".join(map(str, run.ranks)), "note": ", ".join(notes) or None,
        }  # fmt: skip


def _format_local_time(at_ms: int) -> str:
    return datetime_of(at_ms).astimezone().isoformat(sep=" ", timespec="milliseconds")
