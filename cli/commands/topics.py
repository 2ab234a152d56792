"""The `penstock topic` commands, which create, show, change and replay topics."""

import sys
from itertools import islice
from typing import TYPE_CHECKING, Any

import click

from ...protocol.queue_options import TOPIC
from ..common import output
from ..common.flags import queue_flags, select_given_options
from ..common.options import CommandGroup, Options, ReadCommand, complete_names, confirm
from ..common.positions import position, stop
from ..common.told import print_outcome
from .messages import message_row
from .queues import EMPTYING_COMMANDS, apply_config_flags, describe_expecting_kind, info_row

if TYPE_CHECKING:
    from ...client.messages.replay import Start, Stop

COLUMNS = ("name", "first", "next", "bytes", "groups", "lag", "oldest_ms", "dead_letters")

topic_argument = click.argument("topic", shell_complete=complete_names("topic"))


@click.group(cls=CommandGroup)
def topic() -> None:
    """Manage topics.

    Each message in a topic goes to every consumer group, and stays in the topic after it is read.
    """


@topic.command()
@click.argument("name")
@queue_flags(TOPIC, is_creating=True)
@click.pass_obj
def create(options: Options, /, name: str, **values: Any) -> None:
    """Create a topic.

    \b
    Example:
      penstock topic create prices --retention 7d
    """
    with options.connect() as client:
        print_outcome(
            f"created the topic {name}",
            info_row(client.create_topic(name, **select_given_options(values))),
            options.json,
        )


@topic.command(name="list", cls=ReadCommand)
@click.pass_obj
def list_(options: Options) -> None:
    """List all topics.

    Columns: name, first (offset of the oldest message), next (offset of the next message), bytes, groups, lag (messages
    that the slowest group has not processed), oldest_ms, dead_letters (currently in NAME.dead).
    """
    with options.connect_for_reading() as client:
        infos = client.list_topics()
        rows: list[dict[str, Any]] = [info_row(info) | {"lag": info.lag} for info in infos]
        if not options.json:
            rows = [row | {"groups": len(row["groups"])} for row in rows]
        output.print_rows(rows, COLUMNS, options.json)


@topic.command(cls=ReadCommand)
@topic_argument
@click.pass_obj
def show(options: Options, topic: str) -> None:
    """Show a topic's options and the positions of its groups."""
    with options.connect_for_reading() as client:
        row = info_row(client.describe(topic))
    if not options.json:
        row["groups"] = {group.pop("name"): group for group in row["groups"]}
    output.print_item(row, options.json)


@topic.command()
@topic_argument
@queue_flags(TOPIC, is_creating=False)
@click.pass_obj
def configure(options: Options, /, topic: str, **values: Any) -> None:
    """Change the options of a topic.

    Options that you omit keep their values.
    """
    with options.connect() as client:
        print_outcome(
            f"changed the topic {topic}", info_row(apply_config_flags(client, topic, values, options)), options.json
        )


@topic.command(cls=ReadCommand)
@topic_argument
@click.option(
    "--from",
    "start",
    type=position,
    default="earliest",
    show_default=True,
    help="Where to start: earliest, latest, an offset, a time (2026-11-22T10:00), or an age (15m).",
)
@click.option("--until", type=stop, metavar="POSITION", help="Stop before this offset, time or age.")
@click.option(
    "-n", "--number", default=0, type=click.IntRange(min=0), help="Print at most this many messages.  [default: all]"
)
@click.option("--follow", is_flag=True, help="Keep printing new messages until Ctrl-C.")
@click.pass_obj
def replay(options: Options, topic: str, start: Start, until: Stop | None, number: int, follow: bool) -> None:
    """Print a topic's messages without using a group.

    Prints one body per line. --json adds offset, time, key and headers. The positions of the groups do not change.

    \b
    Example:
      penstock topic replay prices --from 15m --follow
    """
    with options.connect_for_reading() as client:
        messages = client.replay(
            topic, start, until, wait=None if follow else 0, consistency="local" if options.local else "primary"
        )
        for message in islice(messages, number or None):
            if options.json:
                output.print_json(message_row(message))
            else:
                output.print_body(message.body)
            if follow:
                sys.stdout.flush()


@topic.command()
@topic_argument
@click.option(
    "--before",
    required=True,
    type=click.IntRange(min=0),
    metavar="OFFSET",
    help="Delete all messages before this offset.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def trim(options: Options, topic: str, before: int, yes: bool) -> None:
    """Delete the oldest messages of a topic.

    The messages are deleted even if a group has not read them yet.

    \b
    Example:
      penstock topic trim prices --before 5000
    """
    with options.connect() as client:
        info = describe_expecting_kind(client, topic, TOPIC, EMPTYING_COMMANDS[TOPIC])
        confirm(f"Delete the {max(0, before - info.first)} messages of {topic} before {before}?", yes)
        output.print_item({"name": topic, "trimmed": client.trim(topic, before=before)}, options.json)


@topic.command()
@topic_argument
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def delete(options: Options, topic: str, yes: bool) -> None:
    """Delete a topic with its messages and groups."""
    with options.connect() as client:
        info = describe_expecting_kind(client, topic, TOPIC)
        confirm(f"Delete the topic {topic} with {info.next - info.first} messages and {len(info.groups)} groups?", yes)
        client.delete(topic)
        output.print_item({"deleted": topic}, options.json)
