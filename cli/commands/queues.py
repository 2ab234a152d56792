"""The `penstock queue` commands, which create, show and change queues."""

from base64 import b64decode
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from ...client.connection import operations
from ...client.types.demand import KindDemand
from ...common.errors import InvalidArgument
from ...protocol.queue_options import QUEUE, TABLE, TOPIC, pack_options
from ..common import output
from ..common.flags import queue_flags, select_given_options
from ..common.options import CommandGroup, Options, ReadCommand, complete_names, confirm
from ..common.told import print_outcome
from ..jobs.notify import notify_of_queue
from .dead_letters import dead_letter_options, print_dead_letters
from .messages import message_row

if TYPE_CHECKING:
    from ...client import Client
    from ...client.types.queues import QueueInfo, TopicInfo

COLUMNS = (
    "name", "ready", "delayed", "waiting", "leased", "done", "dead", "bytes", "oldest_ms", "paused", "dead_letters",
)  # fmt: skip
TERMINAL_COLUMNS = ("name", "ready", "delayed", "waiting", "leased", "dead_letters", "oldest_ms", "paused")
# The subcommand that empties a queue, a topic or a table.
EMPTYING_COMMANDS: Final = {QUEUE: "purge", TOPIC: "trim", TABLE: "clear"}

name_argument = click.argument("name", shell_complete=complete_names("queue"))


@click.group(cls=CommandGroup)
def queue() -> None:
    """Manage queues.

    Each message in a queue goes to one consumer.
    """


queue.add_command(notify_of_queue)


@queue.command()
@click.argument("name")
@queue_flags(QUEUE, is_creating=True)
@click.pass_obj
def create(options: Options, /, name: str, **values: Any) -> None:
    """Create a queue.

    \b
    Example:
      penstock queue create mails --max-failures 5 --retry-delay 10s
    """
    with options.connect() as client:
        print_outcome(
            f"created the queue {name}",
            _make_row(client.create_queue(name, **select_given_options(values)), options),
            options.json,
        )


@queue.command(name="list", cls=ReadCommand)
@click.pass_obj
def list_(options: Options) -> None:
    """List all queues with their message counts.

    Columns: name, ready, delayed, waiting (for other jobs), leased, done, dead (total since the queue was created),
    bytes, oldest_ms (age of the oldest unfinished message), paused, dead_letters (currently in NAME.dead). A terminal
    omits done, dead and bytes.
    """
    with options.connect_for_reading() as client:
        output.print_rows(map(info_row, client.list_queues()), COLUMNS, options.json, terminal_columns=TERMINAL_COLUMNS)


@queue.command(cls=ReadCommand)
@name_argument
@click.pass_obj
def show(options: Options, name: str) -> None:
    """Show the options and counts of a queue.

    For a fair queue, it also lists the 100 users or tenants with the most unfinished jobs. Columns: name, waiting,
    leased.
    """
    with options.connect_for_reading() as client:
        info = client.describe(name)
        output.print_item(_make_row(info, options), options.json)
        if not options.json and info.kind == QUEUE and info.tenants:
            rows = (info_row(tenant) | {"name": tenant.name or None} for tenant in info.tenants)
            # The heading names what the queue is fair to, as set by its option `fair_by`.
            output.print_section(info.options["fair_by"] + "s", rows, ("name", "waiting", "leased"))


@queue.command(cls=ReadCommand)
@click.argument("names", metavar="NAME...", nargs=-1, required=True, shell_complete=complete_names("queue"))
@click.pass_obj
def demand(options: Options, names: tuple[str, ...]) -> None:
    """Show the resources that the jobs in some queues need.

    Jobs with the same task and the same needs share a line. Columns: queue, task, ranks, cores, gpus, memory_bytes,
    time_s (time limit, rounded up), ready, leased, seconds_each (recent run time per job), settled (since the answering
    node started). cores, gpus and memory_bytes are per rank, and 0 means unspecified.
    """
    with options.connect_for_reading() as client:
        output.print_rows((row._asdict() for row in client.demand(*names)), KindDemand._fields, options.json)


@queue.command()
@name_argument
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def delete(options: Options, name: str, yes: bool) -> None:
    """Delete a queue with all its messages and results."""
    with options.connect() as client:
        info = describe_expecting_kind(client, name, QUEUE)
        confirm(f"Delete the queue {name} with {info.unfinished} messages?", yes)
        client.delete(name)
        output.print_item({"deleted": name}, options.json)


@queue.command()
@name_argument
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def purge(options: Options, name: str, yes: bool) -> None:
    """Delete the waiting messages of a queue.

    Messages that are leased to a consumer are kept.
    """
    with options.connect() as client:
        info = describe_expecting_kind(client, name, QUEUE, EMPTYING_COMMANDS[QUEUE])
        confirm(f"Delete the {info.unfinished - info.leased} waiting messages of {name}?", yes)
        output.print_item({"name": name, "purged": client.purge(name)}, options.json)


@queue.command()
@name_argument
@click.pass_obj
def pause(options: Options, name: str) -> None:
    """Pause a queue.

    A paused queue accepts messages but does not deliver them.
    """
    with options.connect() as client:
        print_outcome(f"paused the queue {name}", _make_row(client.pause(name), options), options.json)


@queue.command()
@name_argument
@click.pass_obj
def resume(options: Options, name: str) -> None:
    """Resume delivery from a paused queue."""
    with options.connect() as client:
        print_outcome(f"resumed the queue {name}", _make_row(client.resume(name), options), options.json)


@queue.command()
@name_argument
@click.argument("target", shell_complete=complete_names("queue"))
@click.option("--limit", type=click.IntRange(min=1), help="Move at most this many messages, oldest first.")
@click.pass_obj
def move(options: Options, name: str, target: str, limit: int | None) -> None:
    """Move the waiting messages of a queue to another queue.

    The messages are appended to the queue TARGET. They keep their options, except for their TTL and deduplication id.

    \b
    Example (retries all dead letters of the queue mails):
      penstock queue move mails.dead mails
    """
    with options.connect() as client:
        output.print_item(
            {"name": name, "target": target, "moved": client.move(name, target, limit=limit)}, options.json
        )


@queue.command(cls=ReadCommand)
@name_argument
@click.option(
    "-n",
    "--limit",
    default=10,
    show_default=True,
    type=click.IntRange(1, 1000),
    help="Show at most this many messages.",
)
@click.pass_obj
def peek(options: Options, name: str, limit: int) -> None:
    """Show the next messages of a queue without receiving them.

    Columns: offset, key, body (or its size, if it is not valid UTF-8). --json adds the headers. The headers of a dead
    letter say why it failed.
    """
    with options.connect_for_reading() as client:
        items = [message_row(message) for message in client.peek(name, limit=limit)]
        if not options.json:
            # A body that is not valid UTF-8 comes as `body_base64`. Show only its size.
            for item in items:
                item.setdefault("body", f"({len(b64decode(item.get('body_base64', '')))} bytes)")
        output.print_rows(items, ("offset", "key", "body"), options.json)


@queue.command(cls=ReadCommand)
@name_argument
@dead_letter_options
@click.pass_obj
def dead(options: Options, name: str, causes: bool, cause: str | None, limit: int) -> None:
    """Show a queue's dead letters with their errors, oldest first.

    Columns: offset, key, error, body (or its size, if it is not valid UTF-8). `penstock job retry NAME/OFFSET` sends
    one back to the queue.
    """
    print_dead_letters(options, name, None, causes, cause, limit)


@queue.command()
@name_argument
@queue_flags(QUEUE, is_creating=False)
@click.pass_obj
def configure(options: Options, /, name: str, **values: Any) -> None:
    """Change the options of a queue.

    Options that you omit keep their values.
    """
    with options.connect() as client:
        print_outcome(
            f"changed the queue {name}",
            _make_row(apply_config_flags(client, name, values, options), options),
            options.json,
        )


def _make_row(info: QueueInfo | TopicInfo, options: Options) -> dict[str, Any]:
    """Return a queue's properties for output.

    Text output summarizes the histograms and omits the queue's unnamed group, whose counts equal the queue's. It also
    omits the list of tenants, and `tenant_count` and `blocking_key` if they are None.
    """
    row = info_row(info)
    if not options.json:
        row.pop("tenants", None)
        row = {
            name: value
            for name, value in row.items()
            if value is not None or name not in ("tenant_count", "blocking_key")
        }
    if info.kind == QUEUE and not options.json:
        del row["groups"]
        row |= {
            name: histogram.summary() for name in ("wait_seconds", "run_seconds") if (histogram := getattr(info, name))
        }
    return row


def describe_expecting_kind(client: Client, name: str, kind: str, verb: str = "delete") -> QueueInfo | TopicInfo:
    """Describe a queue or topic before a destructive command. Raise InvalidArgument if its type is not `kind`."""
    info = client.describe(name)
    if info.kind != kind:
        verb = verb if verb == "delete" else EMPTYING_COMMANDS[info.kind]
        raise InvalidArgument(f"{name} is a {info.kind}, not a {kind}", f"use `penstock {info.kind} {verb} {name}`")
    return info


def apply_config_flags(client: Client, name: str, values: dict[str, Any], options: Options) -> Any:
    """Change a queue, topic or table as the flags in `values` say, print any warnings, and return its description."""
    changes = select_given_options(values)
    unset = [option_name.lstrip("-").replace("-", "_") for option_name in changes.pop("unset", ())]
    warn = partial(output.warn, as_json=options.json)
    return client._run(operations.configure(name, pack_options(changes), unset, warn))


def info_row(info: Any) -> dict[str, Any]:
    """Return the properties of a queue, topic or group as a dictionary for JSON output."""
    row: dict[str, Any] = output.jsonable(info)
    return {name: value for name, value in row.items() if value or name not in ("overrides", "notes")}
