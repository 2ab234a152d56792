"""`penstock job`: the commands that submit, watch and manage jobs.

A job is a message whose result is stored. Where a command takes an id, that is QUEUE/OFFSET for one job and
QUEUE/FIRST-LAST for several, as `job submit --array` prints it.
"""

__lazy_modules__ = ["penstock.cli.jobs.table"]

from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument, NotFound, PenstockError, Timeout, TooLarge
from ...protocol.job_status import JobStatus
from ..common import output
from ..common.exit_codes import FAILED, OK, exit_code, print_error
from ..common.options import CommandGroup, Options, ReadCommand, duration
from .call import call, drain
from .debug import debug
from .each import for_each
from .idle import explain_if_idle
from .ids import check_id, id_argument, ids_argument, parse_id_or_queue
from .notify import notify
from .outputs import Outputs
from .results import COLUMNS as OUTCOME_COLUMNS
from .results import (
    make_outcome_row,
    outcomes_of,
    print_first_error,
    report_retries,
    wait_for,
    warn_if_pickle,
    warn_of_mixed_code,
)
from .retry import retry
from .run import run
from .search import choose_search_queue, explain_empty_search, ids_or_queue, list_jobs, times_of
from .show import show_job, show_log
from .stats import stats, timeline
from .submit import submit
from .table import save_csv, save_parquet, select_jobs

if TYPE_CHECKING:
    from ...client import Client, JobArray

latest_option = click.option(
    "--latest", is_flag=True, help="For a job that was retried, use only its latest retry, so that it counts once."
)


@click.group(cls=CommandGroup)
def job() -> None:
    """Submit and manage jobs.

    A job is a message whose result is stored. Its id is QUEUE/OFFSET, such as forecast/17. A range of the form
    QUEUE/FIRST-LAST, such as forecast/0-99, refers to several jobs.
    """


job.add_command(submit)
job.add_command(run)
job.add_command(call)
job.add_command(list_jobs)
job.add_command(retry)
job.add_command(debug)
job.add_command(stats)
job.add_command(timeline)
job.add_command(notify)


@job.command(cls=ReadCommand)
@id_argument
@click.pass_obj
def show(options: Options, id: str) -> None:
    """Show a job with its history, progress and log.

    For a range of jobs, shows the number of jobs with each status. In a pipe, each line is a key and a value, followed
    by lines that start with `history` (at, what, attempt, by, reason), `runs` (attempt, status, started, seconds,
    cpu_seconds, memory_bytes, pool, host, ranks, note) and `log`.

    \b
    Example:
      penstock job show forecast/17
    """
    with options.connect_for_reading() as client:
        jobs = client.job_array(id)
        if len(jobs) == 1:
            show_job(jobs[0], options)
        else:
            output.print_item({"id": jobs.id, "jobs": len(jobs), "statuses": jobs.statuses()}, options.json)
            report_retries(jobs, options)


@job.command()
@id_argument
@click.option("--follow", is_flag=True, help="Keep printing new lines until the job finishes.")
@click.option(
    "--lines", type=click.IntRange(min=0), help="Print only this many of the most recent lines.  [default: all]"
)
@click.pass_obj
def log(options: Options, id: str, follow: bool, lines: int | None) -> None:
    """Print a job's log, including all its attempts.

    With --follow, the exit code is 6 if --timeout expires before the job finishes.
    """
    with options.connect() as client:
        handle = client.job(id)
        with explain_if_idle(client, lambda: [handle], options):
            show_log(handle, lines, follow, options)


@job.command()
@ids_argument
@latest_option
@click.pass_obj
def wait(options: Options, ids: tuple[str, ...], latest: bool) -> int:
    """Wait for jobs to finish.

    Columns: id, status, error. For a range of jobs, status gives the number of jobs with each status. The exit code is
    1 if any job did not succeed, and 6 if --timeout expires first.

    \b
    Example:
      penstock job wait render/0-99 --timeout 1h
    """
    with options.connect() as client:
        arrays = [client.job_array(id).latest() if latest else client.job_array(id) for id in ids]
        for array in arrays:
            array.statuses()  # Fail early if the jobs do not exist. A mistyped range could cover billions of jobs.
        wait_for(client, arrays, " ".join(ids), options)

        result_code = OK
        reported_ids = set[str]()  # The jobs whose errors have been printed as the cause of a cancellation.
        for array in arrays:
            if len(array) == 1:  # Results are printed by `job result`, not by this command.
                row, has_succeeded = make_outcome_row(next(outcomes_of(array)), has_result=False)
            else:
                row, has_succeeded = _summarize_array(array)
            result_code = result_code if has_succeeded else FAILED
            output.print_rows([row], OUTCOME_COLUMNS, options.json)
            warn_of_mixed_code(array, options)
            if not has_succeeded:
                if not options.json:
                    _explain_first_cancellation(client, array, reported_ids)
                report_retries(array, options)
    return result_code


def _explain_first_cancellation(client: Client, array: JobArray, reported_ids: set[str]) -> None:
    """Print the earlier failure, if any, that has cancelled the first cancelled job of an array."""
    for first_offset, _count, status in array.ranges():
        if status == "cancelled":
            outcome = next(outcomes_of(client.job_array(f"{array.queue}/{first_offset}")))
            print_first_error(outcome, reported_ids)
            return


job.add_command(drain)


@job.command()
@click.argument("id", nargs=-1, required=True, callback=parse_id_or_queue, metavar="ID")
@click.option(
    "--wait", default="0", type=duration, help="Wait up to this long for the job to finish.  [default: do not wait]"
)
@latest_option
@click.option("--csv", metavar="FILE", help="Save the jobs as a CSV file, or - for stdout.")
@click.option("--parquet", metavar="FILE", help="Save the jobs as a Parquet file. Needs the extra `parquet`.")
@click.option("--output", "is_raw", is_flag=True, help="Print the output of commands as they wrote it.")
@click.pass_obj
def result(
    options: Options, id: str, wait: float, latest: bool, csv: str | None, parquet: str | None, is_raw: bool
) -> int:
    """Print the result of a job as JSON.

    For a range of jobs, prints one result per line. For a job without a result, it prints null, and the error on
    stderr. The exit code is 1 if a job failed, and 6 if a job has not finished yet. JSON has no NaN or infinity, so
    these are printed as the strings "nan", "inf" and "-inf".

    The result of a command has up to 16 MiB of its stdout and of its stderr. It has less with a lowered max_message or
    max_value, and bytes that are not UTF-8 become U+FFFD. For more output, the exit code is 7, and Python raises
    TooLarge. A table leaves that cell empty, and gives the reason in the column error; --csv and --parquet still save
    the table. In a result queue or raw msgpack, the result has its start and end, and the key penstock.shortened.

    --output prints the saved output byte for byte, even if the command has failed. That is up to 1 GiB of each stream,
    or any size after `job run --keep-output` or --wait, if it fits into max_value and the pool's temporary directory.
    Of more, it prints the start and the end, and exits with an error. Let such a command write to a file.

    With --csv, writes one row per job with its status, error, run time in seconds, host, arguments, result, the
    version of the code that ran it, and its pool, rank, start, end, CPU time and peak memory. Failed and unfinished
    jobs are included, and the rows are in the order of the jobs. A job that was retried names its retry in the column
    retried_as. Of arguments above the queue's --max-kept-arguments, by default 1 KiB, only the small values are
    written. To save all jobs of a queue, give its name as ID.

    The file starts with a byte order mark for Excel, and has lists and nested dictionaries as JSON. A data frame is
    JSON in one cell, also with --parquet, and so is a Series in a CSV file.

    Read the JSON of a data frame with pandas.DataFrame.from_dict(value, orient="tight"). Its dates and infinities are
    strings, which `astype` converts. pandas reads integers beside gaps as floats, which are exact only up to 2**53.

    A string that a spreadsheet would take for a number, a date or a formula starts with an apostrophe. Some
    spreadsheets split cells at semicolons, tabs or line breaks, so a formula after those gets an apostrophe too: a;=3+3
    becomes 'a;'=3+3. Long cells are whole, although Excel shows only 32,767 characters. --parquet writes the same
    columns with their exact values and types.

    In a CSV file, bytes are in Base64, and None, an empty string and an empty dictionary give an empty cell. The calls
    of an executor get further columns for parameters and results that are numbers or strings of up to 1,000 characters.

    In Python, open the file with encoding="utf-8-sig". `job submit --from` removes the apostrophes again.

    \b
    Examples:
      penstock job result render/17
      penstock job result study --csv study.csv
    """
    formats = [name for name, value in (("--csv", csv), ("--parquet", parquet), ("--output", is_raw)) if value]
    if len(formats) > 1:
        raise InvalidArgument(f"{formats[0]} and {formats[1]} are both given", "give one of them")

    saves_table = csv is not None or parquet is not None
    if not saves_table:
        check_id(id)

    with options.connect() as client:
        jobs = select_jobs(client, id, latest)
        # Save the jobs in a file, after waiting for them if --wait is given.
        if saves_table:
            jobs._run(jobs._check_exist())
            if wait:
                options.outlast_elections(client)
                jobs.wait(timeout=wait)
            warn_of_mixed_code(jobs, options, is_table=True)
            return save_csv(jobs, csv) if csv is not None else save_parquet(jobs, str(parquet))

        # Otherwise wait for the jobs, and print their results. A single result is printed at once.
        report_retries(jobs, options)
        try:
            with explain_if_idle(client, lambda: jobs[-1:], options):
                if len(jobs) == 1 and not is_raw:
                    output.print_json(value := jobs[0].result(timeout=wait))
                    warn_if_pickle(value, options)
                    return OK
                jobs.wait(timeout=wait)
        except Timeout as timeout_error:
            if wait:
                raise  # If the user gave --wait, the error already explains why the job is late.
            raise Timeout(
                timeout_error.message,
                "wait longer, such as --wait 10m; `penstock job explain` shows why it does not run",
            ) from timeout_error

        warn_of_mixed_code(jobs, options)
        if is_raw:
            # `print_all` returns a command's own exit code. Any code but 0 becomes FAILED here.
            return Outputs(client, jobs, options.json).print_all() and FAILED
        return _print_results(jobs, options)


def _print_results(jobs: JobArray, options: Options) -> int:
    """Print the result of each finished job, and its error on stderr. Return the exit code for the first error."""
    code = OK
    reported_ids = set[str]()  # The jobs whose errors have been printed as the cause of a cancellation.
    has_pickles = False  # Only the first pickled result gets a warning.
    has_explained_gone = False  # Only the first outcome that is no longer kept gets the reason.
    for outcome in outcomes_of(jobs):
        error: PenstockError | None = outcome.error
        try:
            value = outcome.value
        except TooLarge as size_error:  # The other results must still be printed.
            value, error = None, size_error
        output.print_json(value)
        has_pickles = has_pickles or warn_if_pickle(value, options)

        if error is None:
            continue
        code = code or exit_code(error)
        if options.json or isinstance(error, TooLarge):
            print_error(error, options.json)
        elif outcome._is_gone and not has_explained_gone:
            print_error(error, as_json=False)
            has_explained_gone = True
        else:
            output.print_note(f"error: {error.message}")
            print_first_error(outcome, reported_ids)
    return code


@job.command()
@ids_or_queue
@click.pass_obj
def cancel(options: Options, /, ids: tuple[str, ...], is_all: bool, **wanted: Any) -> int:
    """Cancel unfinished jobs.

    Pass job ids, or a queue together with filters or --all. A running task is asked to stop, and is killed after its
    pool's --cancel-grace. Its result is discarded. If one id is refused, the remaining ids are still cancelled.

    \b
    Examples:
      penstock job cancel render/0-99
      penstock job cancel render --task frame --submitter anna
    """
    queue = choose_search_queue(ids, is_all, wanted)  # This is None if `ids` are job ids. `wanted` has the filters.
    with options.connect() as client:
        if queue is not None:
            matches = client.jobs(queue, status="unfinished", **wanted)
            output.print_item({"queue": queue, "cancelled": matches.cancel(), **times_of(wanted)}, options.json)
            if not matches:
                explain_empty_search(client, queue, options.json)
            return OK

        def cancel_one(id: str) -> dict[str, Any]:
            jobs = client.job_array(id)
            if len(jobs) > 1:
                return {"id": id, "status": "cancelled", "jobs": jobs.cancel()}
            jobs[0].cancel()
            return {"id": id, "status": "cancelled"}

        return for_each(options, ids, cancel_one)


@job.command()
@ids_or_queue
@click.pass_obj
def forget(options: Options, /, ids: tuple[str, ...], is_all: bool, **wanted: Any) -> int:
    """Delete the results, errors and logs of finished jobs.

    Pass job ids, or a queue together with filters or --all. The broker also deletes this data automatically, by the
    queue's --keep-results and --result-ttl. Dead letters are kept. The parents of unfinished jobs stay until those jobs
    have finished.

    \b
    Examples:
      penstock job forget render/0-99
      penstock job forget render --until 2d
    """
    queue = choose_search_queue(ids, is_all, wanted)  # This is None if `ids` are job ids. `wanted` has the filters.
    with options.connect() as client:
        if queue is not None:
            matches = client.jobs(queue, status="ended", **wanted)
            output.print_item({"queue": queue, "forgotten": matches.forget(), **times_of(wanted)}, options.json)
            if not matches:
                explain_empty_search(client, queue, options.json)
            return OK
        return for_each(options, ids, lambda id: {"id": id, "forgotten": client.job_array(id).forget()})


@job.command()
@click.argument("id", nargs=-1, required=True, callback=parse_id_or_queue, metavar="ID|QUEUE")
@click.pass_obj
def explain(options: Options, id: str) -> None:
    """Explain why a job is not running.

    Given a queue, explains its oldest waiting job. Prints one reason per line. Columns: code, text.

    \b
    Example:
      penstock job explain render/17
    """
    with options.connect() as client:
        if "/" not in id:  # This is the name of a queue.
            oldest = client.search_jobs(id, status="queued", newest=False, limit=1).jobs
            if not oldest:
                from .rights import describe_reading_limit  # Imported late to keep startup fast.

                if limit := describe_reading_limit(client, id):
                    raise NotFound(f"no job of yours in {id} waits for a consumer", limit)
                raise NotFound(f"no job of {id} waits for a consumer", f"see all of them: penstock job list {id}")
            id = oldest[0].id
            output.print_note(f"{id} is the oldest job that waits.")

        reasons = client.job(id).explain()
        if reasons[0].code == "unknown":  # The broker does not know this job.
            raise NotFound(reasons[0].text)
        output.print_rows((reason._asdict() for reason in reasons), ("code", "text"), options.json)


def _summarize_array(jobs: JobArray) -> tuple[dict[str, Any], bool]:
    """Return a row that counts an array's jobs by status, and whether all of them succeeded."""
    counts = jobs.wait(timeout=0)
    status = ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))
    return {"id": jobs.id, "status": status, "statuses": counts}, counts == {JobStatus.DONE: len(jobs)}
