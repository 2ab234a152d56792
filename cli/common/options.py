"""The options that all commands have (--json, --endpoint, --user, --timeout), and the click classes that add them.

A command function receives them as an `Options` object through `@click.pass_obj`, and connects with
`options.connect()`. They can come before or after the command: `penstock --json status` equals `penstock status
--json`.
"""

__lazy_modules__ = [
    "penstock.cli.common.other_words",
    "penstock.cli.common.placed_arguments",
    "penstock.common.text.endpoints",
    "penstock.common.text.ssh_addresses",
    "penstock.common.units",
    "penstock.protocol.kinds",
]

import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import time
from typing import TYPE_CHECKING, Any, Final

import click

from ...common.errors import Closed, InvalidArgument, NoQuorum, NotFound, PenstockError, Timeout
from ...common.text.endpoints import ANY_PORT, explain_bad_host_port
from ...common.text.ssh_addresses import is_ssh
from ...common.units import duration_ms, normalize_text, size_bytes
from ...protocol.kinds import Memory
from .exit_codes import PipeClosed
from .other_words import resolve_aliases
from .output import escape_client_log, print_note
from .placed_arguments import check_order, move_options_to_positions
from .repeated_options import settle_repeats

if TYPE_CHECKING:
    from ...client import Client
    from ...client.login.contexts import Contexts

DEFAULT_ENDPOINT: Final = "tcp://127.0.0.1:7470"
DEMO_TASKS: Final = "penstock.compute.forecast"  # The task module that a pool uses by default.
TASKS_HELP: Final = "Python module or package with the tasks. May be repeated."
MOVED_HINT = (
    "is it running, and can this machine reach it? A stalled disk needs a longer --timeout. If the cluster has moved, "
    "`penstock address` prints its new address there: "
)
# Default seconds to wait for a broker. It is short because a person is waiting at the terminal.
DEFAULT_TIMEOUT_S: Final = 5.0
# Matches the name of a Python client parameter in an error message.
PARAMETER_NAME: Final = re.compile(r"(?<![\w.-])([a-z]\w*)( is | are | and |)")


@contextmanager
def raise_as_bad_parameter() -> Iterator[None]:
    """Convert InvalidArgument to click.BadParameter, so that click adds the option's name to the message."""
    try:
        yield
    except InvalidArgument as error:
        raise click.BadParameter(str(error)) from error


def duration(value: str | float | time) -> float:
    """Parse a number or a string such as 500ms, 10s or 1h30m into seconds. TOML passes 01:30:00 as a `time` object."""
    with raise_as_bad_parameter():
        return duration_ms(value if isinstance(value, (int, float)) else str(value), "") / 1000


def size(value: str | int) -> int:
    """Parse a number or a string such as 64MiB into bytes."""
    with raise_as_bad_parameter():
        return size_bytes(value, "")


def memory(value: str | int) -> int:
    """Parse an amount of memory, such as 4GiB, into bytes."""
    with raise_as_bad_parameter():
        memory_bytes: int = Memory(0).pack(str(value), "")
        return memory_bytes


# Example values for --help, keyed by the name of the option's parser function or by its metavar.
EXAMPLES: Final = {
    "duration": "10m", "size": "64MiB", "moment": "15m or 2030-01-31T10:00", "stop": "15m or 2030-01-31T10:00",
    "position": "earliest, 42 or 15m", "ENDPOINT": "tcp://10.0.0.1:7470",
}  # fmt: skip


def with_example(help: str, example: str) -> str:
    """Return an option's help with an example value added, unless it already has an example."""
    text, default_marker, default_text = help.partition("  [default: ")
    return help if "such as" in text else f"{text} Example: {example}.{default_marker}{default_text}"


def host_and_port(text: str, example: str) -> tuple[str, int]:
    """Parse the HOST:PORT value of --listen. Raise InvalidArgument if it is malformed."""
    scheme, _, address = normalize_text(text).rpartition("://")
    if scheme:
        problem = f"leave out {scheme}://"
    elif address.isdecimal():
        problem = "it has no host"
    else:
        problem = explain_bad_host_port(address)
    if problem:
        raise InvalidArgument(
            f"--listen is {text!r}: {problem}", f"give HOST:PORT, such as {example}; port 0 is any free one"
        )
    host, _, port = address.rpartition(":")
    # An IPv6 address is written in brackets.
    return host.strip("[]"), 0 if port == ANY_PORT else int(port)


@dataclass(frozen=True, slots=True)
class Options:
    """The values of the options that all commands share, such as --json and --endpoint."""

    json: bool = False
    endpoint: tuple[str, ...] = ()
    user: str | None = None
    timeout: float | None = None  # The value of --timeout in seconds, or None if it was not given.
    local: bool = False  # The value of --local, which only read-only commands accept.

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints from --endpoint, or else from the token or login that the client would use."""
        from ...client.login.keys import default_endpoints  # Imported late to keep startup fast.

        return self.endpoint or tuple(default_endpoints(self.user))

    @property
    def connect_timeout_s(self) -> float:
        """The number of seconds to keep trying to reach the broker."""
        return DEFAULT_TIMEOUT_S if self.timeout is None else self.timeout

    def connect(self, read_only: bool = False, name: str | None = None) -> Client:
        """Connect to the primary, or with `read_only` to any node that answers.

        `name` replaces the client's usual name.
        Raises Closed if no broker answers, and NoQuorum if the cluster has no primary.
        """
        from ...client import connect  # Imported late to keep startup fast.

        escape_client_log()
        addresses = list(self.endpoints)
        with self.explain_connect_errors(addresses, read_only):
            endpoints = [*self.endpoint] or None
            return connect(endpoints, user=self.user, retry_for=self.connect_timeout_s, read_only=read_only, name=name)

    def outlast_elections(self, client: Client) -> None:
        """Let a client that will wait for jobs outlast outages as in a Python program, unless --timeout is given."""
        from ...client.connection.base_connection import LONG_OUTAGE_MS

        if self.timeout is None:
            with client._connection.lock:
                client._connection.retry_for(LONG_OUTAGE_MS)

    @contextmanager
    def explain_connect_errors(self, endpoints: Sequence[str], read_only: bool = False) -> Iterator[None]:
        """Add a helpful hint to errors from connecting to the endpoints in `endpoints`.

        Raise NoQuorum if nodes answer but have no primary, and Closed otherwise. With --json, also silence the client's
        log within the block.
        """
        from ...client.connection.base_connection import log
        from ...client.connection.io_loop import NOT_ATTEMPTED
        from ...client.connection.socket import CLOSED_SOCKET_FILE
        from ...client.session.session import ONLY_REPLICAS

        was_silent = log.disabled
        log.disabled = log.disabled or self.json
        try:
            yield
        except (NoQuorum, Timeout, Closed) as error:
            # Keep only the reason from the client's message, which comes after its own "... s: ".
            message = f"no primary answers within {self.connect_timeout_s:g} s: {error.message.split(' s: ', 1)[-1]}"
            if isinstance(error, NoQuorum):
                if read_only:  # Scripts see this text among the problems of `health --ready`.
                    reason = "too few of its nodes are connected"
                    message = f"the cluster elected no primary within {self.connect_timeout_s:g} s: {reason}"
                hint = "`penstock node list` shows the nodes; commands that only read work with --local"
                raise NoQuorum(message, f"{error.hint}; {hint}") from error
            # Nodes do answer, but none of them is the primary.
            if ONLY_REPLICAS in error.message:
                raise Closed(message, error.hint) from error

            # No node has answered. Use the most specific hint. `refusal` is the reason why ZeroMQ rejected an endpoint.
            refusal = re.search(f"{NOT_ATTEMPTED} [^;]*", str(error))
            raise Closed(
                f"no broker answers at {', '.join(endpoints)} within {self.connect_timeout_s:g} s",
                (error.hint if any(map(is_ssh, endpoints)) else "")
                or (refusal[0] if refusal else "")
                or (CLOSED_SOCKET_FILE if CLOSED_SOCKET_FILE in error.hint else "")
                or _hint_for_unknown_host(endpoints)
                or _hint_for_other_logins(endpoints)
                or _hint_for_moved_broker(endpoints)
                or "start one with `penstock serve` or `penstock up`, or give its address with --endpoint",
            ) from error
        finally:
            log.disabled = was_silent

    @contextmanager
    def connect_for_reading(self) -> Iterator[Client]:
        """Connect for a read-only command.

        With --local, accept any node, and print at the end how stale its data was.
        """
        with self.connect(read_only=self.local) as client:
            yield client
            if (staleness := client.staleness) is not None:
                print_note(
                    f"read from one node at log entry {staleness.applied}, "
                    f"{staleness.lag_ms} ms after its last contact with the primary"
                )


def _make_common_options() -> list[click.Parameter]:
    """Return new click options for --json, --endpoint, --user and --timeout."""
    return [
        click.Option(["--json"], is_flag=True, envvar="PENSTOCK_JSON", help="Print JSON, one object per line."),
        click.Option(
            ["--endpoint"],
            multiple=True,
            metavar="ENDPOINT",
            envvar="PENSTOCK_ENDPOINT",
            help="Address of the broker. Repeat it for each node of a replicated broker.  "
            "[default: your current login, or "
            f"{DEFAULT_ENDPOINT}]",
        ),
        click.Option(["--user"], envvar="PENSTOCK_USER", help="Use the login of this user, if you have several."),
        click.Option(
            ["--timeout"],
            type=duration,
            envvar="PENSTOCK_TIMEOUT",
            help="Give up after this time, such as 30s.  [default: 5s if no broker answers]",
        ),
    ]


def _pop_common_options(ctx: click.Context, inherited: Options) -> Options:
    """Remove the common options from the click parameters, and return `inherited` updated with them.

    Only the top-level group reads the environment variables. If each subcommand read them again, they would override
    options given before the subcommand, and `penstock --endpoint ...` would reach the wrong broker.
    """
    sources = {click.core.ParameterSource.COMMANDLINE}
    if ctx.parent is None:
        sources.add(click.core.ParameterSource.ENVIRONMENT)
    values: dict[str, Any] = {}
    for name in ("json", "endpoint", "user", "timeout"):
        value = ctx.params.pop(name)
        values[name] = value if ctx.get_parameter_source(name) in sources else getattr(inherited, name)
    return replace(inherited, **values)


def _hint_for_unknown_host(endpoints: Sequence[str]) -> str:
    """Return a hint if an endpoint's host name cannot be resolved, or else "".

    This happens because brokers advertise their own host name by default, which other machines may not know.
    """
    import socket  # Imported late to keep startup fast.

    for endpoint in endpoints:
        scheme, _, address = endpoint.partition("://")
        host = address.rpartition(":")[0].strip("[]")
        try:
            if scheme == "tcp":
                socket.getaddrinfo(host, None)
        except OSError:
            return f"this machine knows no host {host}: start the broker with --advertise tcp://IP:PORT, then log in"
    return ""


def _load_logins() -> Contexts:
    """Return the stored logins for a hint. An unusable file counts as empty, so that it does not hide the error."""
    from ...client.login import contexts  # Imported late to keep startup fast.

    try:
        return contexts.load()
    except InvalidArgument:
        return contexts.Contexts()


def _hint_for_other_logins(endpoints: Sequence[str]) -> str:
    """Return a hint if there are stored logins but none is current, as after a logout. Otherwise return ""."""
    logins = _load_logins()
    if logins.current or not logins.tokens or [*endpoints] != [DEFAULT_ENDPOINT]:
        return ""
    return (
        f"none of your logins is the current one: choose {' or '.join(logins.tokens)} with `penstock context use NAME`"
    )


def _hint_for_moved_broker(endpoints: Sequence[str]) -> str:
    """Return a hint that the broker may have moved if the endpoints came from a login or token. Otherwise return ""."""
    if os.environ.get("PENSTOCK_TOKEN") or os.environ.get("PENSTOCK_TOKEN_FILE"):
        return MOVED_HINT + "set PENSTOCK_ENDPOINT to that address, and keep the token"
    if not any(token.address.nodes.keys() & {*endpoints} for token in _load_logins().tokens.values()):
        return ""
    return MOVED_HINT + "penstock login ADDRESS"


@contextmanager
def name_variables_after_options(ctx: click.Context) -> Iterator[None]:
    """Give each option of the context's command its variable within the block, unless it declares a variable.

    Click names a variable after the Python parameter, such as `is_all`, which users do not know. That name works too.
    """
    if ctx.auto_envvar_prefix is None:
        yield
        return

    options = [param for param in ctx.command.params if isinstance(param, click.Option) and param.envvar is None]
    for option in options:
        long_name = max(option.opts, key=len).lstrip("-")
        option.envvar = f"{ctx.auto_envvar_prefix}_{long_name}".upper().replace("-", "_")
    try:
        yield
    finally:
        # The name depends on the command's path, which differs if the same command is called by an alias.
        for option in options:
            option.envvar = None


class Command(click.Command):
    """A click command that also accepts --json, --endpoint, --user and --timeout."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params += _make_common_options()
        for option in self.params:
            if isinstance(option, click.Option) and not option.show_default:
                example = EXAMPLES.get(option.type.name) or EXAMPLES.get(option.metavar or "")
                option.help = with_example(option.help or "", example) if example else option.help

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the command's own options and the common options in separate sections."""
        options = [param for param in self.get_params(ctx) if isinstance(param, click.Option)]
        # The command's own options come first, then the common options, and finally the help option.
        specific_count = len(options) - len(_make_common_options()) - 1
        for title, section_options in (
            ("Options", options[:specific_count]),
            ("Common options", options[specific_count:]),
        ):
            if records := [record for option in section_options if (record := option.get_help_record(ctx)) is not None]:
                with formatter.section(title):
                    formatter.write_dl(records)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments as click does, but accept or explain common mistakes.

        Arguments that are written as options are moved to their positions. A `--` or --dry-run that another option
        would take as its value, a --wait in the wrong form, swapped arguments and a repeated option that would lose an
        input raise UsageError.
        """
        _check_option_values(ctx, args)
        argv = move_options_to_positions(self, ctx, args)
        try:
            with name_variables_after_options(ctx):
                remaining_args = super().parse_args(ctx, [*argv])
            # In `--wait 10s`, where --wait is a flag, click takes the duration for a positional argument. The hint then
            # ends with that duration. Refuse it, unless it is the name of the queue. The handler below adds the hint.
            hint = _hint_for_wait(self.params, args) if ctx.params.get("wait") is True else ""
            if (match := re.search(r" (\d+(ms|[smhd]))$", hint)) and match[1] != ctx.params.get("queue"):
                raise click.UsageError(f"Got an unexpected argument ({match[1]})")
        except click.UsageError as error:
            if not (hint := _hint_for_wait(self.params, args)):
                raise
            raise click.UsageError(f"{error.format_message().rstrip('.')}. {hint}", ctx) from error

        # Refuse swapped arguments, and join or refuse repeated options.
        check_order(self, ctx)
        if not ctx.resilient_parsing:  # It is set during shell completion, which must refuse nothing.
            settle_repeats(ctx, argv)
        return remaining_args

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command with the common options in `ctx.obj`.

        In InvalidArgument errors, parameter names become option names. NotFound errors get a suggestion for the name.
        """
        ctx.obj = _pop_common_options(ctx, ctx.obj or Options())
        try:
            return super().invoke(ctx)
        except InvalidArgument as error:
            raise _use_option_names(error, self.params) from error
        except NotFound as error:
            from .similar_names import add_name_suggestion  # Imported late to keep startup fast.

            raise add_name_suggestion(error, ctx) from error


def _check_option_values(ctx: click.Context, argv: Sequence[str]) -> None:
    """Raise UsageError if an option lacks its value, and would take `--` or --dry-run instead."""
    if "--" in argv or "--dry-run" in argv:
        from .swallowed_words import refuse_swallowed_words  # Imported late to keep startup fast.

        refuse_swallowed_words(ctx, argv)


def _hint_for_wait(params: Sequence[click.Parameter], argv: Sequence[str]) -> str:
    """Return the remedy if --wait has the form of another command: it is a flag for some, and a duration for others."""
    option = next((param for param in params if isinstance(param, click.Option) and "--wait" in param.opts), None)
    match = re.search(r"--wait(?![\w-])(?:[ =](\d[\w.]*)(?!\S))?", " ".join(argv).partition(" -- ")[0])
    if option is None or match is None or option.is_flag != bool(match[1]):
        return ""
    if option.is_flag:
        return f"Here, --wait takes no duration: write --wait --timeout {match[1]}"
    return "Here, --wait needs a duration, as in --wait 1m"


def _use_option_names(error: InvalidArgument, params: Sequence[click.Parameter]) -> InvalidArgument:
    """Replace Python parameter names in an error with option names, such as `retry_delay` with `--retry-delay`."""
    subject, separator, _ = error.message.partition(": ")
    if separator and os.path.isfile(subject):  # The names in an error about a file are that file's keys or columns.
        return InvalidArgument(error.message, error.hint)

    # Map each parameter to the longest spelling of its option.
    options = {param.name: max(param.opts, key=len) for param in params if isinstance(param, click.Option)}

    def replace_name(match: re.Match[str]) -> str:
        # A name such as `limit` is also an English word, so replace it only before "is", "are" or "and".
        name, verb = match.groups()
        return options[name] + verb if name in options and ("_" in name or verb) else match[0]

    return InvalidArgument(*(PARAMETER_NAME.sub(replace_name, text) for text in (error.message, error.hint)))


class ReadCommand(Command):
    """A read-only command. With --local, it can read from any node."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        text = "Read from any node, even without a primary. The answer may be slightly out of date."
        self.params.insert(-len(_make_common_options()), click.Option(["--local"], is_flag=True, help=text))

    def invoke(self, ctx: click.Context) -> Any:
        ctx.obj = replace(ctx.obj or Options(), local=ctx.params.pop("local"))
        return super().invoke(ctx)


class CommandGroup(click.Group):
    """A group of commands, such as `penstock queue`."""

    command_class = Command
    group_class = type

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)  # Keep the commands in the order of their definition. By default, click sorts them.

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        return super().resolve_command(ctx, resolve_aliases(self, ctx, args))


class Root(CommandGroup):
    """The top-level group, which also accepts the common options before the subcommand."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params += _make_common_options()

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0].startswith("-"):  # Otherwise, all options belong to the subcommand.
            _check_option_values(ctx, args)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        ctx.obj = _pop_common_options(ctx, Options())
        try:
            return super().invoke(ctx)
        except BrokenPipeError as error:
            raise PipeClosed from error


def complete_names(kind: str | None) -> Callable[[click.Context, click.Parameter, str], list[str]]:
    """Return a shell completion function for the names of one `kind`: "queue", "topic" or "table".

    None completes both queues and topics. If no broker answers, there are no suggestions.
    """

    def complete(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
        """Ask the broker for its names, and return those that start with `incomplete`."""
        from ...client import connect

        endpoint = ctx.params.get("endpoint")
        try:
            with connect(list(endpoint) if endpoint else None, retry_for=0.5) as client:
                lists: dict[str, Callable[[], Sequence[Any]]]
                lists = {"queue": client.list_queues, "topic": client.list_topics, "table": client.list_tables}
                kinds = (kind,) if kind else ("queue", "topic")
                infos = [info for listed_kind in kinds for info in lists[listed_kind]()]
        except PenstockError:
            return []  # An error message would garble the line that the user is typing.
        return [info.name for info in infos if info.name.startswith(incomplete)]

    return complete


def confirm(question: str, yes: bool) -> None:
    """Ask for a confirmation. Raises Abort if the answer is no, and InvalidArgument if stdin is not a terminal."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise InvalidArgument(f"{question} This needs a confirmation.", "add --yes")
    click.confirm(question, abort=True, err=True)
