"""Waits for jobs and prints their outcomes."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import NotFound, PenstockError
from ...protocol.log_lines import NOTE
from ..common import output
from ..common.exit_codes import FAILED, OK
from ..common.options import Options
from .idle import explain_if_idle

if TYPE_CHECKING:
    from ...client import Client, Job, JobArray, JobOutcome
    from ...client.jobs.array_reading import ArrayWait

PollCallback = Callable[[], None] | None  # A function to call again and again during a wait.
COLUMNS = ("id", "status", "error")


def print_results(client: Client, jobs: JobArray, options: Options) -> int:
    """Wait for the submitted jobs and print their results in order. Return FAILED if any job did not succeed.

    If outcomes are no longer stored, raise NotFound after printing the others.
    """
    wait_for_submitted(client, jobs, options)
    warn_of_mixed_code(jobs, options)
    with suppress(PenstockError):  # The results matter more than the pool's warnings about the first job.
        # A pool writes its warnings into the job's log, marked with NOTE. Print each distinct one of the first job.
        for line in dict.fromkeys(line for job in jobs[:1] for line in job.describe().lines):
            if line.startswith(NOTE) or f" WARNING job {jobs[0].id} {NOTE}" in line:
                output.warn(line.partition(NOTE)[2], options.json)

    exit_code = OK
    first_missing = None
    reported_ids = set[str]()
    for outcome in outcomes_of(jobs):
        try:
            row, has_succeeded = make_outcome_row(outcome)
        except NotFound as error:  # The other results must still be printed.
            first_missing = first_missing or error
            # The first of these errors is raised below, and the others become warnings.
            if error is not first_missing:
                output.warn(error.message, options.json)
            continue
        exit_code = exit_code if has_succeeded else FAILED
        if options.json:
            output.print_json(row)
        elif has_succeeded:
            output.print_json(row["result"])
        else:
            output.print_note(f"error: {row['error']}")
            print_first_error(outcome, reported_ids)

    if first_missing is not None:
        raise first_missing
    return exit_code


def outcomes_of(jobs: JobArray) -> Iterator[JobOutcome]:
    """Yield the outcomes in order without logging a warning, because commands report each missing result themselves.

    A large result is downloaded only at its turn, so that many of them need no more memory than one.
    """
    from ...client.jobs.outcomes import explain_outcomes, fetch_large  # Imported late to keep startup fast.
    from ...protocol.large_values import is_stub

    reader = jobs._in_order(None)
    reader._reading.keeps_stubs = True
    while not reader.over:
        outcomes = jobs._run(reader.more())
        jobs._run(explain_outcomes(outcomes))
        for outcome in outcomes:
            if outcome.data and is_stub(outcome.data):
                outcome = copy(outcome)  # The page must not keep the downloaded result alive.
                jobs._run(fetch_large([outcome]))
            yield outcome


def make_outcome_row(outcome: JobOutcome, has_result: bool = True) -> tuple[dict[str, Any], bool]:
    """Return a row with a finished job's id, status, and result or error, and whether the job succeeded.

    Without `has_result`, the result is not read. Raise NotFound if the job has no stored outcome.
    """
    match error := outcome.error:
        case None:
            result = {"result": outcome.value} if has_result else {}
            return {"id": outcome.id, "status": outcome.status, **result}, True
        case NotFound():
            raise error
        case _:
            # A job that was cancelled because an earlier job failed names the job in which the failure began.
            # `_first[0]` describes that job.
            first = {"first_error": outcome._first[0].id} if outcome._first else {}
            return {"id": outcome.id, "status": outcome.status, "error": error.message, **first}, False


def print_first_error(outcome: JobOutcome, reported_ids: set[str]) -> None:
    """Print the error of the earlier stage that has cancelled a job, unless its job is in `reported_ids` already."""
    if outcome._first is not None and (first := outcome._first[0]).id not in reported_ids:
        reported_ids.add(first.id)
        cause = first.status and (outcome.error and (outcome.error.__cause__ or outcome.error))
        output.print_note(f"{outcome.id} did not run because of {first.name}" + (":" if cause else ""))
        if isinstance(cause, PenstockError):
            output.print_note(getattr(cause, "traceback", "").rstrip() or cause.message)


def print_retried_note(count: int) -> None:
    """Tell the user that some dead jobs were resubmitted, and that --latest shows the outcomes of the new jobs."""
    subject = "1 job was" if count == 1 else f"{count:,} jobs were"
    output.print_note(f"{subject} submitted again: with --latest, `job wait` and `job result` take the retries")


def report_retries(jobs: JobArray, options: Options) -> None:
    """Print a note if any of `jobs` were resubmitted. With --json, print nothing, because stderr is only for errors."""
    if not options.json and (retries := jobs._run(jobs._find_latest_retries())):
        print_retried_note(len(retries))


def warn_of_mixed_code(jobs: JobArray, options: Options, is_table: bool = False) -> None:
    """Warn if different versions of the code ran these jobs. With --json, the warning is a JSON object."""
    if warning := jobs._run(jobs._describe_mixed_code(is_table)):
        output.warn(warning, options.json)


def warn_if_pickle(result: object, options: Options) -> bool:
    """Explain a result that an executor has pickled, and return whether it is one."""
    if is_pickle := isinstance(result, bytes) and result.startswith((b"\x80\x04", b"\x80\x05")):
        advice = "read it with the executor's future; the script of a study gets it again without running the call"
        output.warn(f"the result is a pickle, printed in Base64: {advice}", options.json)
    return is_pickle


def show_code_warnings(options: Options) -> None:
    """Print the warning about results of other code in the style of this command, until the command ends."""
    click.get_current_context().with_resource(output.showing_warnings("penstock.code", options.json))


def wait_for(
    client: Client, arrays: Sequence[JobArray], name: str, options: Options, on_poll: PollCallback = None
) -> None:
    """Wait for the jobs to finish, or raise Timeout. On a terminal, show their progress under the label `name`.

    Also tell the user if no pool takes the jobs. `on_poll` is called before each further request during the wait.
    """
    from ...client.connection.steps import Deadline  # Imported late to keep startup fast.
    from ...client.display.waiting import shown
    from ...client.jobs.idle import find_first_untaken

    deadline = Deadline(options.timeout)
    # Each `wait` follows one array: `more()` makes one request, and `over` says that all its jobs have finished.
    waits = [(array, array._new_wait(deadline)) for array in arrays]

    def find_unfinished_jobs() -> Iterator[Job]:
        """Return one unfinished job from each array, preferring a job that no running pool accepts."""
        for array, wait in waits:
            if not wait.over:
                untaken = client._run(find_first_untaken(array.queue, wait._spans))
                yield client.job(f"{array.queue}/{wait.waits_for if untaken is None else untaken}")

    with shown(client, arrays, name) as display, explain_if_idle(client, find_unfinished_jobs, options):

        def poll(array: JobArray, wait: ArrayWait) -> None:
            array._run(wait.more())
            display.ended = sum((array_wait.counts for _, array_wait in waits), Counter())

        for array, wait in waits:  # The first pass only counts the jobs that have already finished.
            if not wait.over:
                poll(array, wait)
        for array, wait in waits:
            while not wait.over:
                if on_poll is not None:
                    on_poll()
                poll(array, wait)


def wait_for_submitted(client: Client, jobs: JobArray, options: Options, on_poll: PollCallback = None) -> None:
    """Wait like `wait_for`, and print the job ids if the wait is interrupted or fails.

    The user has not seen the ids yet. The jobs keep running, so submitting them again would run them twice.
    """
    continue_hint = f"{jobs.id} {'goes' if len(jobs) == 1 else 'go'} on: `penstock job wait {jobs.id}`"
    try:
        wait_for(client, [jobs], jobs.id, options, on_poll)
    except PenstockError as error:
        if not isinstance(error, NotFound):  # The jobs of a deleted queue do not go on.
            error.hint = f"{continue_hint}; {error.hint}" if error.hint else continue_hint
        raise
    except KeyboardInterrupt, SystemExit:  # Ctrl-C or SIGTERM.
        output.print_note(continue_hint)
        raise
