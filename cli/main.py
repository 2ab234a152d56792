"""The `penstock` command: finds the subcommand, runs it, and turns errors into messages and exit codes.

The shell starts `main`. It calls `run`, which lets click parse the arguments and call the subcommand's function. That
function receives the common options (`--endpoint`, `--json` ...) as an `Options` object, connects to a broker, and
prints with `common/output.py`. Its return value is the exit code; None means 0.

Every error that a user can cause is a `PenstockError`. Commands do not catch these errors: `run` prints them on stderr
and looks up the exit code in `common/exit_codes.py`. A traceback therefore always means a bug in Penstock.

To add a command, write it in a module of `commands/` and list it in `SECTIONS`.
"""

__lazy_modules__ = ["penstock.cli.common.placed_arguments"]

import atexit
import gc
import os
import signal
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, redirect_stderr
from types import FrameType
from typing import Final, NoReturn, TextIO

import click

from ..common.errors import PenstockError
from ..common.own_main import StartOver, run_main
from ..protocol.version import VERSION
from .common import output
from .common.exit_codes import INTERRUPTED, OK, SIGNALLED, USAGE, PipeClosed, Refused, exit_code, print_error
from .common.options import Root
from .common.placed_arguments import arguments_hint, option_hint
from .lazy_commands import LazyCommands

TERMINATED: Final = SIGNALLED + signal.SIGTERM
BROKEN_PIPE: Final = SIGNALLED + getattr(signal, "SIGPIPE", 13)  # Windows has no SIGPIPE.
REPEAT_S: Final = 1.0  # Seconds for further finalizers to finish, before a SIGTERM that was lost in one is sent again.
NOT_ON_WINDOWS: Final = ("fcntl", "pwd", "resource", "termios")  # Standard modules that Windows lacks.
IMPORTED_OBJECTS: Final = 35_000  # About as many objects as the imports of a broker, a pool or a client create.
TRUE_WORDS: Final = ("1", "true", "yes", "on", "t", "y")  # The values of an environment variable that turn a flag on.
# For each section of `penstock --help`, maps a command's name to its module and to the first sentence of its help.
# The sentences are repeated here, so that the help imports no command. A test compares them.
SECTIONS: Final = {
    "Run jobs": {
        "up": ("commands.daemon", "Run a broker and a pool of workers with one command."),
        "job": ("jobs.job", "Submit and manage jobs."),
        "schedule": ("commands.schedules", "Run jobs at set times or intervals."),
        "pool": ("commands.pools", "Start and manage pools of workers."),
        "study": ("local.study", "Read, inspect and prune the results that a study keeps."),
        "alloc": ("commands.alloc", "Request nodes from Slurm or PBS when jobs are waiting."),
    },
    "Run a broker": {
        "serve": ("commands.daemon", "Run a broker."),
        "init": ("local.init", "Create the configuration and keys for a new broker."),
        "status": ("commands.status", "Show a broker's role, pools, storage and counters."),
        "top": ("live.top", "Watch queues, pools, nodes and clients live."),
        "health": ("commands.status", "Check the health of a broker."),
        "web": ("commands.web", "Serve the web console and the HTTP API."),
        "metrics": ("metrics.metrics", "Print or serve a broker's metrics for Prometheus."),
        "check": ("commands.data_folder", "Check a stopped broker's data directory for damage."),
        "backup": ("commands.data_folder", "Back up the data of a node on this machine."),
        "compact": ("commands.data_folder", "Shrink the data file of a stopped node."),
        "look": ("commands.data_folder", "Inspect a backup or a study without changing it."),
        "export": ("commands.transfer", "Export a backup or a node's data as JSON lines."),
        "import": ("commands.transfer", "Import the output of `penstock export` from stdin."),
    },
    "Send and receive messages": {
        "queue": ("commands.queues", "Manage queues."),
        "topic": ("commands.topics", "Manage topics."),
        "group": ("commands.groups", "Manage the consumer groups of a topic."),
        "push": ("commands.messages", "Publish messages to a queue or topic."),
        "pull": ("commands.messages", "Receive messages and print them, one body per line."),
        "events": ("commands.events", "Print events as they happen."),
    },
    "Store data": {
        "table": ("commands.tables", "Manage key-value tables and their rows."),
    },
    "Log in and manage users": {
        "login": ("commands.login", "Log in to a broker that has users."),
        "logout": ("commands.login", "Revoke a login's key and remove it from this machine."),
        "whoami": ("commands.login", "Show your user name and permissions."),
        "context": ("commands.login", "Switch between several logins."),
        "address": ("commands.login", "Print the address that users need to log in."),
        "user": ("commands.users", "Add and manage users."),
        "role": ("commands.users", "Manage roles, which define what users can do."),
        "token": ("commands.users", "Manage tokens, which pools and programs use to connect."),
        "client": ("commands.clients", "List connected clients, or disconnect one."),
        "audit": ("commands.audit", "Read and verify the audit log."),
    },
    "Manage a replicated broker": {
        "cluster": ("commands.cluster", "Manage the nodes of a replicated broker."),
        "node": ("commands.cluster", "List the broker's nodes, or crash one as a test."),
    },
    "Other commands": {
        "relay": ("local.relay", "Connect stdin and stdout to a broker (used over SSH)."),
        "simulate": ("commands.simulate", "Test your tasks and consumers under simulated faults."),
        "demo": ("demo.demo", "Run a demonstration on this machine."),
        "bench": ("bench.bench", "Measure throughput and latency."),
        "completion": ("commands.shell_completion", "Print a completion script for bash, zsh or fish."),
    },
}
COMMANDS: Final = {title: {name: entry[0] for name, entry in commands.items()} for title, commands in SECTIONS.items()}


class TopLevel(Root):
    """The top-level `penstock` group. Its help lists the commands in sections, before the options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, ["--version"] if args == ["-v"] else args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(len(name) for name in self.commands)
        for title, commands in SECTIONS.items():
            texts = {
                name: click.Command(name, help=text).get_short_help_str(formatter.width - width - 4)
                for name, (_, text) in commands.items()
            }
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), text) for name, text in texts.items()])


EPILOG: Final = """
Output is a table on a terminal, tab-separated lines without a header in a pipe, and JSON with --json. Errors go to
stderr. Control characters are shown as escapes, such as \\u001b; only message bodies and the output of commands
reach a pipe unchanged.

Every option can also be set with an environment variable: PENSTOCK_ENDPOINT, PENSTOCK_JSON, PENSTOCK_USER and
PENSTOCK_TIMEOUT for the common options, PENSTOCK_COMMAND_OPTION for the others, such as PENSTOCK_PULL_WAIT.

\b
Exit codes:
  0  success
  1  the job or the check failed
  2  the command line or the configuration is invalid
  3  not found
  4  permission denied
  5  no broker answers, or the broker has no primary or no majority
  6  timeout, or `pull` received no message
  7  refused (for example: queue full, name exists, lease lost)

The exit code is 130 after Ctrl-C, 141 if the reader has closed the pipe, and 143 after SIGTERM.
"""


@click.group(
    cls=TopLevel, epilog=EPILOG, context_settings={"help_option_names": ["-h", "--help"], "show_default": False}
)
@click.version_option(VERSION, "-V", "--version", prog_name="penstock")
def cli() -> None:
    """Penstock is a lightweight peer-to-peer broker daemon with durable, replicated queues, which hands batches of jobs
    to MPI pools.

    To try it, run `penstock up` in one terminal and this command in another:

    \b
      penstock job submit forecast '{"assets": [0, 1, 2]}' --wait

    Run `penstock COMMAND --help` for help on a command.
    """


cli.commands = LazyCommands(  # type: ignore[assignment]  # click only reads it
    {name: module for modules in COMMANDS.values() for name, module in modules.items()}
)


def run(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. Errors are printed on stderr."""
    try:
        code = cli.main(arguments, prog_name="penstock", standalone_mode=False, auto_envvar_prefix="PENSTOCK")
        sys.stdout.flush()
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message(), err=True)
        return USAGE
    except click.ClickException as error:
        _print_usage_error(error, arguments)
        return USAGE
    except click.Abort, KeyboardInterrupt:
        return INTERRUPTED
    except PipeClosed, BrokenPipeError:
        _drop_output(sys.stdout)
        return BROKEN_PIPE
    except (PenstockError, OSError) as error:
        _print_last_error(error, arguments)
        return exit_code(error)
    except ModuleNotFoundError as error:
        if error.name not in NOT_ON_WINDOWS:
            raise
        refusal = Refused(
            "Windows lacks what this command needs", "run it in WSL 2 or on a Linux host, and connect with --endpoint"
        )
        _print_last_error(refusal, arguments)
        return exit_code(refusal)
    return code if isinstance(code, int) else OK


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run one command and exit with its exit code."""
    sys.exit(run_main(lambda: _main(arguments)))


def _main(arguments: Sequence[str] | None) -> int:
    """Prepare the process, run one command, and return its exit code, which is TERMINATED after SIGTERM."""
    # SIGTERM raises SystemExit, so that private brokers are stopped and temporary directories removed on the way out.
    # Commands that run until a signal comes install handlers of their own.
    received_signals: list[int] = []

    def on_sigterm(number: int, frame: FrameType | None) -> NoReturn:
        received_signals.append(number)
        sys.exit(TERMINATED)

    signal.signal(signal.SIGTERM, on_sigterm)
    # Skip the garbage collection at exit, which would take a quarter of a short command's run time.
    atexit.register(gc.freeze)
    _skip_first_collections()
    output.prepare_streams()

    try:
        with _repeat_lost_signals(received_signals):
            code = run(arguments)
    except BrokenPipeError:  # The pipe on stderr is closed too.
        _drop_output(sys.stdout, sys.stderr)
        code = BROKEN_PIPE
    except BaseException as error:
        # Code that the signal interrupts, such as the import of a C module, may turn SystemExit into another exception.
        if received_signals and not isinstance(error, SystemExit):
            sys.exit(TERMINATED)
        # Python prints this exception to stderr at exit, so choose the stream for errors now.
        if _is_printed_at_exit(error):
            sys.stderr = _choose_error_stream(arguments)
        raise
    return TERMINATED if received_signals else code


def _is_printed_at_exit(error: BaseException) -> bool:
    """Return whether Python will print a traceback or a message for an exception that leaves the command."""
    if isinstance(error, SystemExit):
        return not isinstance(error.code, int | None)
    return not isinstance(error, StartOver)


@contextmanager
def _repeat_lost_signals(received: Sequence[int]) -> Iterator[None]:
    """Send a signal again if its SystemExit was raised in a finalizer, where Python ignores all exceptions."""
    old_hook = sys.unraisablehook
    timers: list[threading.Timer] = []

    def on_unraisable(ignored: sys.UnraisableHookArgs) -> None:
        old_hook(ignored)
        if received and isinstance(ignored.exc_value, SystemExit) and ignored.exc_value.code == TERMINATED:
            # Without a delay, the handler would run within this hook, whose exceptions are ignored too.
            timers.append(threading.Timer(REPEAT_S, os.kill, (os.getpid(), received[-1])))
            timers[-1].start()

    sys.unraisablehook = on_unraisable
    try:
        yield
    finally:
        if sys.unraisablehook is on_unraisable:  # Otherwise the user's code has set a hook.
            sys.unraisablehook = old_hook
        for timer in timers:
            timer.cancel()


def _skip_first_collections() -> None:
    """Keep the garbage collector away from the first objects, which are the modules that the command imports."""
    old_thresholds = gc.get_threshold()

    def resume(phase: str, details: dict[str, int]) -> None:
        """Exempt the objects that exist at the first collection from all collections, and restore the thresholds."""
        gc.callbacks.remove(resume)
        gc.freeze()
        if gc.get_threshold()[0] == IMPORTED_OBJECTS:  # Otherwise the user's code has set a threshold.
            gc.set_threshold(*old_thresholds)

    gc.callbacks.append(resume)
    gc.set_threshold(IMPORTED_OBJECTS)


def _drop_output(*streams: TextIO) -> None:
    """Redirect streams whose pipe is closed to /dev/null, so that the interpreter's flush at exit does not fail."""
    for stream in streams:
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _print_usage_error(error: click.ClickException, arguments: Sequence[str] | None) -> None:
    """Print an error in the command line, with the most specific hint that is available."""
    context = error.ctx if isinstance(error, click.UsageError) else None
    path = context.command_path if context is not None else "penstock"

    message = error.format_message()
    hint = getattr(error, "hint", "")
    # For an unknown option, the hint from `option_hint` replaces the error's own, even if it is empty.
    if isinstance(error, click.NoSuchOption) and (hint := option_hint(error)):
        message = error.message  # Omit click's own suggestion, because our hint replaces it.
    if context is not None:
        hint = hint or arguments_hint(error, context)
    hint = hint or f"see {path} --help"

    if path == "penstock cluster add":  # `cluster create` and `cluster new` are aliases of this command.
        from ..protocol.option_hints import NEW_CLUSTER  # Only errors need this table.

        hint = f"{hint}. That adds a node to a running cluster; {NEW_CLUSTER}"
    _print_last_error(UsageError(message, hint), arguments)


def _print_last_error(error: Exception, arguments: Sequence[str] | None) -> None:
    """Print the error that ends the command."""
    with redirect_stderr(_choose_error_stream(arguments)):
        print_error(error, _is_json_requested(arguments))


def _choose_error_stream(arguments: Sequence[str] | None) -> TextIO:
    """Return stderr, or a stream that marks lines as errors if stderr is the journal of a broker or a pool."""
    if "JOURNAL_STREAM" not in os.environ or _is_json_requested(arguments):
        return sys.stderr
    from .common.journal import choose_error_stream  # Imported late to keep startup fast.

    return choose_error_stream(sys.argv[1:] if arguments is None else arguments)


class UsageError(PenstockError):
    """Raised when the command line is invalid."""


def _is_json_requested(arguments: Sequence[str] | None) -> bool:
    """Return whether JSON output was requested. Reads the raw arguments, since click may fail before it parses them."""
    argv = list(sys.argv[1:] if arguments is None else arguments)
    end = argv.index("--") if "--" in argv else len(argv)
    return "--json" in argv[:end] or os.environ.get("PENSTOCK_JSON", "").lower() in TRUE_WORDS
