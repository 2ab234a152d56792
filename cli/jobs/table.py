"""Implements `penstock job result --csv` and `--parquet`, which save an array's jobs as a table."""

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

from ...common.errors import InvalidArgument, NotFound
from ...common.spreadsheets.csv_writer import Spreadsheet
from ...protocol.job_status import RETRIED, JobStatus
from ..common import output
from ..common.exit_codes import OK
from .results import print_retried_note

if TYPE_CHECKING:
    from ...client import Client, JobArray
    from ...client.jobs.job_table import JobTable

STDOUT = "-"


def select_jobs(client: Client, id: str, latest: bool) -> JobArray:
    """Return the jobs of an array or of a whole queue. With `latest`, a retry takes its original's place.

    For a queue, warn if some jobs have expired or the user may not read them, and raise NotFound if none are left.
    """
    from .rights import describe_reading_limit  # Imported late to keep startup fast.

    # An array id contains a slash, whereas a queue name does not.
    if "/" in id:
        return client.job_array(id).latest() if latest else client.job_array(id)

    submitted_count = client.describe(id).next  # The next offset is the number of jobs ever submitted.
    jobs = client.jobs(id)
    rights_notice = describe_reading_limit(client, id) if len(jobs) < submitted_count else ""
    if not jobs and rights_notice:
        raise NotFound(f"queue {id} has no jobs of yours to save", rights_notice)
    if not jobs:
        raise NotFound(f"queue {id} has no jobs to save", "--keep-results and --result-ttl say how long they stay")

    if rights_notice:
        output.print_note(f"warning: {rights_notice}, so only those get a row, as long as they are kept")
    elif len(jobs) < submitted_count:
        output.print_note(
            f"warning: {submitted_count - len(jobs):,} of the queue's jobs are no longer kept, and get no row"
        )

    return jobs.latest() if latest else jobs


def save_csv(jobs: JobArray, target: str) -> int:
    """Write the jobs as CSV to the file `target`, or to stdout for "-". Nothing is written until all rows are read."""
    counts = Counter[str]()
    job_table = jobs._table()
    with Spreadsheet() as sheet:
        for row in _read_rows(jobs, job_table, target, counts):
            sheet.add(*row)
        for warning in sheet.warnings:
            output.print_note(f"warning: {warning}")
        _write_table(target, lambda file: file.writelines(sheet.lines()), counts)
    return _check_outputs(job_table)


def save_parquet(jobs: JobArray, target: str) -> int:
    """Write the jobs as a Parquet file, which keeps their values and types."""
    from ...client.jobs.frames import import_library, to_arrow  # Imported late to keep startup fast.

    parquet = import_library("pyarrow.parquet", "parquet")
    counts = Counter[str]()
    job_table = jobs._table()
    rows = (row | call_columns for row, call_columns in _read_rows(jobs, job_table, target, counts))
    table, json_columns = to_arrow(rows)

    if json_columns:
        output.print_note(
            f"warning: Parquet has no type for these columns, so they hold JSON: {', '.join(json_columns)}"
        )
    _write_table(target, lambda file: parquet.write_table(table, file), counts)
    return _check_outputs(job_table)


def _check_outputs(table: JobTable) -> int:
    """Return the exit code OK, or raise TooLarge if the saved table lacks the output of a command."""
    if table.output_error is not None:
        raise table.output_error
    return OK


def _read_rows(
    jobs: JobArray, table: JobTable, target: str, counts: Counter[str]
) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Yield the columns of each job and of its call, and count the jobs by status.

    Raise InvalidArgument if `target` cannot be written, and NotFound rather than overwrite it with only expired jobs.
    """
    from ...client.jobs.job_table import APPENDED, columns_of  # Imported late to keep startup fast.

    path = Path(target).absolute()
    # Check the path before the slow work of reading all jobs.
    if target != STDOUT and (path.is_dir() or not path.parent.is_dir()):
        problem = "is a directory" if path.is_dir() else f"cannot be written: there is no directory {path.parent}"
        raise InvalidArgument(f"{target} {problem}", "name a file, such as study.csv")

    # Fetch the rows in parts. A row has the key APPENDED if its job is a function call from an executor.
    while not table.over:
        for row in jobs._run(table.more()):
            counts[RETRIED if row.get("retried_as") else row["status"]] += 1
            yield dict(columns_of(row)), row.get(APPENDED, {})

    if counts.keys() == {JobStatus.EXPIRED} and target != STDOUT and path.exists():
        hint = "name another file to save the table anyway"
        raise NotFound(f"the results of all these jobs have expired, so {target} stays as it is", hint)
    if counts[RETRIED]:
        print_retried_note(counts[RETRIED])
    for warning in table.warnings:
        if warning != str(table.output_error):  # That error is raised once the table is saved.
            output.print_note(f"warning: {warning}")
    for note in table.notes:
        output.print_note(note)


def _write_table(target: str, write: Callable[[BinaryIO], None], counts: Counter[str]) -> None:
    """Call `write` with the opened file `target`, or with stdout for "-".

    For a file, also print `counts`, the number of jobs with each status. Raise InvalidArgument if it cannot be written.
    """
    if target == STDOUT:
        write(output.binary_stdout())
        sys.stdout.flush()
        return

    try:
        with open(target, "wb") as file:
            write(file)
    except OSError as error:
        raise InvalidArgument(f"{target} cannot be written: {error.strerror}", "name another file") from error

    statuses = ", ".join(f"{count:,} {status}" for status, count in counts.most_common())
    output.print_note(f"{target} has a row for each of {counts.total():,} jobs: {statuses}")
