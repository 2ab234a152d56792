"""`penstock job run`: programs as jobs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from ...client.jobs.commands import COMMANDS_QUEUE, command_job
from ...peers.errors import CommandFailed, PenstockError
from ...peers.headers import COMMAND
from ..common import output
from ..common.exit_codes import OK, SIGNALLED, exit_code, print_error
from ..common.options import Command, Options, complete_names
from .packed_jobs import PackedJobs
from .results import wait_for_submitted
from .submit import INDEX, job_flags, options_for
from .submitted import NUMBER, print_ids, stored_jobs

if TYPE_CHECKING:
    from ...client import JobArray

INDEX_VARIABLE = "PENSTOCK_JOB_INDEX"


def variable(value: str) -> tuple[str, str]:
    """The name and the value of an environment variable, from NAME=VALUE."""
    name, equals, text = value.partition("=")
    if not equals or not name:
        raise click.BadParameter(f"{value!r} is no variable (write NAME=VALUE)")
    return name, text


@click.command(cls=Command, context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, metavar="[--] COMMAND...")
@click.option(
    "--queue",
    default=COMMANDS_QUEUE,
    show_default=True,
    shell_complete=complete_names("queue"),
    help="Queue of a pool that runs commands.",
)
@click.option("--cwd", metavar="DIR", help="Folder in which the command runs.  [default: this one]")
@click.option(
    "--env", type=variable, multiple=True, metavar="NAME=VALUE", help="Variable for the command. May be repeated."
)
@job_flags
@click.option("--wait", is_flag=True, help="Wait, print what the command printed, and end with its exit code.")
@click.pass_obj
def run(
    options: Options,
    /,
    command: tuple[str, ...],
    queue: str,
    cwd: str | None,
    env: tuple[tuple[str, str], ...],
    array: Sequence[int] | None,
    wait: bool,
    **values: Any,
) -> int:
    """Run a command as a job, and print its id.

    It needs a pool: `penstock pool start --allow-commands`. Options come before COMMAND. There is no shell, so write
    `sh -c '...'` for pipes, variables and the like. `job log --follow` prints the output while the command runs.

    The job fails if the exit code is not 0. It is only tried again with --max-failures. With --array, one job is
    submitted for each number. The number replaces {index} in COMMAND, and is in the variable PENSTOCK_JOB_INDEX.

    \b
    Examples:
      penstock job run -- ./simulate --x 3
      penstock job run --array 1-500 --time-limit 2h -- ./simulate --x {index}
    """
    with PackedJobs() as packed:
        for number in [None] if array is None else array:
            words = [word if number is None else word.replace(INDEX, str(number)) for word in command]
            variables = dict(env) if number is None else {INDEX_VARIABLE: str(number), **dict(env)}
            packed.add(command_job(words, cwd, variables, final=values["max_failures"] is None))
        chosen = {"create": queue == COMMANDS_QUEUE, **options_for(len(packed), **values)}
        with options.connect() as client:
            with stored_jobs(options, values["once"], array, NUMBER):
                jobs = client._run(client._submit_packed(queue, packed, COMMAND, chosen))
            if wait:
                wait_for_submitted(client, jobs, options)
                return _print_outputs(jobs, options)
    print_ids([jobs.id], options)
    return OK


def _print_outputs(jobs: JobArray, options: Options) -> int:
    """Print what each command of these ended jobs printed. Returns the first exit code that is not 0."""
    codes = []
    for outcome in jobs.iter_outcomes():
        error = outcome.error
        result = outcome.value
        if isinstance(error, CommandFailed):
            result = {"exit_code": error.exit_code, "stdout": error.stdout, "stderr": error.stderr}
        if options.json:
            more = {} if error is None else {"error": error.message}
            output.print_json({"id": outcome.id, "status": outcome.status, "result": result, **more})
        elif result is None:
            assert error is not None, outcome
            print_error(error, as_json=False)
        else:
            output.print_text(result["stdout"])
            output.print_text(result["stderr"], err=True)
            if result["exit_code"] < 0:  # a signal ended it, perhaps for its time limit: its output does not say so
                assert error is not None, outcome
                output.note(f"error: {error.message}")
        codes.append(_exit_code(error))
    return next(filter(None, codes), OK)


def _exit_code(error: PenstockError | None) -> int:
    """That of the command, as a shell has it: after a signal, 128 and its number."""
    if not isinstance(error, CommandFailed):
        return OK if error is None else exit_code(error)
    return error.exit_code if error.exit_code >= 0 else SIGNALLED - error.exit_code
