"""Prints the ids of submitted jobs, including the jobs that were accepted before a submission failed."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from ...common.errors import InvalidArgument, PenstockError, QueueFull
from ...common.units import duration_text
from ..common import output
from ..common.once import add_continue_hint, warn_of_skipped
from ..common.options import Options

if TYPE_CHECKING:
    from ...client import Client, JobArray
    from ...client.jobs.packed_jobs import PackedJobs
    from ...client.jobs.spec import JobSpec

LINE = "line"  # The word for a job's position in hints, when the jobs come from the lines of stdin.
NUMBER = "number"  # The word for a job's position in hints, when the jobs come from the numbers of --array.


def ids_in(id: str) -> Iterator[str]:
    """Expand an array id into the ids of its jobs. An empty string expands to nothing."""
    from ...client.types.job_ids import parse_array_id  # Imported late to keep startup fast.

    queue, spans = parse_array_id(id) if id else ("", [])
    return (f"{queue}/{offset}" for first, count in spans for offset in range(first, first + count))


def print_ids(ids: Iterable[str], options: Options) -> None:
    for id in ids:
        if options.json:
            output.print_json({"id": id})
        else:
            output.print_line(id)


def submit_jobs(client: Client, spec: JobSpec, packed: PackedJobs, options: Options) -> JobArray:
    """Submit the jobs of a command, and say so if --once has skipped any."""

    def report(skipped_count: int, expired_count: int) -> None:
        once = spec.options["once"]
        warn_of_skipped(once, skipped_count, len(packed), "job", options.json, expired_count)

    return client._run(client._submit_packed(spec, packed, on_skip=report))


def note_retention(client: Client, jobs: JobArray, options: Options) -> None:
    """Say so if time alone will delete the results of an array. With --json, stderr is only for errors."""
    from ...client.jobs.keeping import suggest_longer_ttl  # Imported late to keep startup fast.

    if len(jobs) < 2 or options.json:
        return

    try:
        queue_options = client.describe(jobs.queue).options
    except PenstockError:  # The jobs are stored, so their ids must be printed in any case.
        return
    if queue_options.get("keep_results") is not None:
        return

    ttl_ms = queue_options["result_ttl_ms"]
    ttl_text = duration_text(ttl_ms)
    output.print_note(
        f"results are kept for {ttl_text} after the last job ends; for longer: {suggest_longer_ttl(jobs.queue, ttl_ms)}"
    )


def limit_dead(client: Client, jobs: JobArray, max_dead: int | None) -> None:
    """Tell the broker to stop the array that was just submitted once it reaches the --max-dead limit, if there is one.

    If that request fails, add to the error's hint that the jobs were submitted anyway.
    """
    from ...client.jobs.keeping import stop_after  # Imported late to keep startup fast.
    from ...client.types.job_ids import parse_array_id

    try:
        if max_dead and jobs:
            client._run(stop_after(*parse_array_id(jobs.id), max_dead))
    except PenstockError as error:
        error.hint = f"the jobs were submitted as {jobs.id}, but without --max-dead; {error.hint}"
        raise


@contextmanager
def report_partial_submission(
    options: Options, once: str | None, numbers: Sequence[int] | None, position_word: str
) -> Iterator[None]:
    """If a submission fails partway, print the ids of the accepted jobs and add a hint on how to continue.

    `numbers` holds each job's array number or stdin line number, and `position_word` is NUMBER or LINE accordingly.
    """
    try:
        yield
    except PenstockError as error:
        # `error.stored` is the number of jobs that the broker has accepted. Jobs from stdin get one id each, whereas an
        # array is printed as a single id.
        if error.stored:
            print_ids(ids_in(error.stored_ids) if position_word == LINE else [error.stored_ids], options)
        # Say where to continue only after QueueFull. After other errors, the broker may have stored later jobs too.
        if not isinstance(error, InvalidArgument):
            can_continue = error.stored and isinstance(error, QueueFull)
            next_step = f"continue with {position_word} {numbers[error.stored]}" if numbers and can_continue else ""
            add_continue_hint(error, once, next_step)
        raise
