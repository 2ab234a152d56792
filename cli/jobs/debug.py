"""`penstock job debug`, which runs a job in this process and opens the debugger at its exception."""

import traceback
from contextlib import ExitStack

import click

from ...common.errors import CommandFailed, PenstockError
from ..common import output
from ..common.exit_codes import FAILED, OK
from ..common.options import Command, Options
from .ids import id_argument


@click.command(cls=Command)
@id_argument
@click.option(
    "--current", is_flag=True, help="Run today's code instead of the code that the job brought, to check a fix."
)
@click.option(
    "--tasks",
    metavar="MODULE",
    help="Module or package that defines the job's task. May be repeated.  [default: the modules of its pool]",
)
@click.option("--data", metavar="DIR", help='Take the job from the study directory of Executor.local("DIR").')
@click.option("--trust", is_flag=True, help="Run code that another user submitted without asking.")
@click.pass_obj
def debug(options: Options, id: str, current: bool, tasks: str | None, data: str | None, trust: bool) -> int:
    """Run a dead job here, and open pdb at its exception.

    The job gets its arguments, its seed and the steps that it has saved. If it brought its own code, as an executor's
    call does, that code runs, even if your files have changed since. Otherwise your local code runs, and you get a
    warning if it differs from the code that ran the job.

    For a function from a script, --current loads the script's imports, functions, classes, and globals that are set to
    a literal number, string or tuple. Other globals keep the values that the job had. A call from a study runs without
    the script's `sys.argv` and its changes to modules, because a study does not keep them.

    Nothing changes in the broker, but the function's own side effects do happen. An MPI task runs on a single rank. If
    the job succeeds, its result is printed as JSON. The exit code is 1 if it fails again.

    \b
    Examples:
      penstock job debug forecast/17
      penstock job debug functions/3 --data study --current
    """
    # Imported late to keep startup fast.
    import pdb

    from ...compute.debugging.running import prepare_job
    from ...compute.protocol.job_errors import trace_of_user
    from ..local.study import open_study_read_only

    def is_trusted(user: str) -> bool:
        question = f"This job runs code that {user} submitted, with your permissions. Run it?"
        return trust or click.confirm(question, err=True)

    with ExitStack() as stack:
        client = stack.enter_context(options.connect() if data is None else open_study_read_only(data))
        # `call` runs the job in this process.
        call = stack.enter_context(prepare_job(client.job(id), current, is_trusted, tasks))
        try:
            result = call()
        except (Exception, SystemExit) as error:
            error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next  # Leave out this function.
            # `trace` is the part of the traceback from the user's code on, or None if there is no such part.
            trace = None if isinstance(error, CommandFailed) else trace_of_user(error)
            if trace is None and isinstance(error, PenstockError):  # None of the user's Python code has run.
                raise
            traceback.print_exception(type(error), error, trace or error.__traceback__)
            pdb.post_mortem(trace or error.__traceback__)
            return FAILED
        output.print_note(f"{id} succeeds here, and is unchanged in the broker. Its result:")
        output.print_json(result)
        return OK
