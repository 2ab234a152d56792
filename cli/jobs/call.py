"""The `job call` and `job drain` commands, which wait for jobs and print their results."""

from typing import Any

import click

from ...protocol.digits import format_digits
from ..common import output
from ..common.exit_codes import FAILED, OK
from ..common.flags import select_given_options
from ..common.json_text import parse_arguments
from ..common.message_flags import message_flags
from ..common.options import Command, Options, complete_names
from .idle import explain_if_idle, find_queued_job
from .search import explain_empty_search
from .submit import check_arguments, pool_flags, spec_of, task_of, task_options

queue_argument = click.argument("queue", shell_complete=complete_names("queue"))


@click.command(cls=Command)
@queue_argument
@click.argument("arguments")
@message_flags
@pool_flags
@task_options
@click.option("--keep", is_flag=True, help="Let the job keep running if --timeout expires.  [default: cancel it]")
@click.pass_obj
def call(
    options: Options,
    /,
    queue: str,
    arguments: str,
    tasks: str | None,
    task: str | None,
    keep: bool,
    **values: Any,
) -> None:
    """Run a job and print its result without storing it.

    ARGUMENTS is a JSON value, and the result is printed as JSON. Use `job submit --wait` instead if you want to inspect
    the job later. The exit code is 1 if the job failed, and 6 if --timeout expires first.

    \b
    Example:
      penstock job call forecast '{"assets": [0, 1, 2]}' --timeout 10s
    """
    value = parse_arguments(arguments, "ARGUMENTS")
    job_options = select_given_options(values)
    local_task = task_of(options, queue, tasks, task)
    spec = spec_of(queue, task, local_task, job_options).as_text([format_digits(value)])
    if local_task is not None:
        check_arguments(local_task, value)

    with options.connect() as client:
        # While waiting, tell the user if no pool takes the job.
        with explain_if_idle(client, lambda: find_queued_job(client, queue, only_submitted_here=True), options):
            result = client._run(client._call(queue, value, spec, options.timeout, keep, spec.options))
        output.print_json(result)


@click.command(cls=Command)
@queue_argument
@click.pass_obj
def drain(options: Options, queue: str) -> int:
    """Wait for all jobs in a queue and print their results.

    This command does not run the jobs, so a pool or another consumer must be running. It prints one JSON value per job,
    in order. For a job without a result, it prints null, and the error on stderr. With --json, each line has id,
    status, and result or error.

    The exit code is 1 if any job did not succeed, and 6 if --timeout expires first.
    """
    exit_code = OK
    with options.connect() as client:
        with explain_if_idle(client, lambda: find_queued_job(client, queue), options):
            outcomes = client.drain(queue, timeout=options.timeout)
        if not outcomes:
            explain_empty_search(client, queue, options.json)

        for outcome in outcomes:
            error = outcome.error
            if error is not None:
                exit_code = FAILED
            if options.json:
                outcome_fields = {"result": outcome.value} if error is None else {"error": error.message}
                output.print_json({"id": outcome.id, "status": outcome.status, **outcome_fields})
                continue
            output.print_json(outcome.value)
            if error is not None:
                output.print_note(f"error: {error.message}")
    return exit_code
