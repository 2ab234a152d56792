"""The `penstock group` commands, which manage the consumer groups of a topic."""

from collections.abc import Callable
from typing import Any

import click

from ...protocol.operations import STARTS
from ..common import output
from ..common.options import CommandGroup, Options, ReadCommand, complete_names, confirm
from ..common.positions import parse_start
from ..common.told import print_outcome
from .dead_letters import dead_letter_options, print_dead_letters
from .queues import info_row

COLUMNS = ("name", "lag", "ready", "delayed", "leased", "done", "dead", "floor", "oldest_ms", "dead_letters")
TERMINAL_COLUMNS = ("name", "lag", "ready", "delayed", "leased", "done", "dead_letters", "floor", "oldest_ms")

topic_argument = click.argument("topic", shell_complete=complete_names("topic"))
group_argument = click.argument("group")


def start_options(default: str | None) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that adds --start and --at, which set the position that a group reads from."""

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        function = click.option(
            "--at",
            help="The offset for `--start offset`, or the time for `--start time`: 2026-11-22T10:00, a Unix timestamp, "
            "or an age (15m).",
        )(function)
        return click.option(
            "--start",
            type=click.Choice(STARTS),
            default=default,
            required=default is None,
            show_default=default is not None,
            help="Where the group starts reading.",
        )(function)

    return decorate


@click.group(cls=CommandGroup)
def group() -> None:
    """Manage the consumer groups of a topic.

    Each group receives every message of the topic and has its own position.
    """


@group.command()
@topic_argument
@group_argument
@start_options("earliest")
@click.pass_obj
def create(options: Options, topic: str, group: str, start: str, at: str | None) -> None:
    """Create a group.

    \b
    Example:
      penstock group create prices archive --start latest
    """
    position = parse_start(start, at)
    with options.connect() as client:
        row = info_row(client.create_group(topic, group, position))
        print_outcome(f"created the group {group} of {topic}", row, options.json)


@group.command(name="list", cls=ReadCommand)
@topic_argument
@click.pass_obj
def list_(options: Options, topic: str) -> None:
    """List the groups of a topic.

    Columns: name, lag (messages not yet processed), ready, delayed, leased, done, dead (total since the group was
    created), floor (all messages before this offset are processed), oldest_ms, dead_letters (dead now). A terminal
    omits dead.
    """
    with options.connect_for_reading() as client:
        output.print_rows(map(info_row, client.list_groups(topic)), COLUMNS, options.json, "", TERMINAL_COLUMNS)


@group.command(cls=ReadCommand)
@topic_argument
@group_argument
@click.pass_obj
def show(options: Options, topic: str, group: str) -> None:
    """Show the position of a group and how far it is behind."""
    with options.connect_for_reading() as client:
        output.print_item(info_row(client.describe_group(topic, group)), options.json)


@group.command()
@topic_argument
@group_argument
@start_options(None)
@click.pass_obj
def seek(options: Options, topic: str, group: str, start: str, at: str | None) -> None:
    """Move a group to another position.

    Use this command to read messages again or to skip them. The group's consumers lose their leases.

    \b
    Example:
      penstock group seek prices archive --start time --at 2026-11-22T10:00
    """
    position = parse_start(start, at)
    with options.connect() as client:
        output.print_item(info_row(client.seek_group(topic, group, position)), options.json)


@group.command(cls=ReadCommand)
@topic_argument
@group_argument
@dead_letter_options
@click.pass_obj
def dead(options: Options, topic: str, group: str, causes: bool, cause: str | None, limit: int) -> None:
    """Show a group's dead letters with their errors, oldest first.

    Columns: offset (in the topic), key, error, body (or its size, if it is not valid UTF-8).
    """
    print_dead_letters(options, topic, group, causes, cause, limit)


@group.command()
@topic_argument
@group_argument
@click.option(
    "--offset", "offsets", type=click.IntRange(min=0), multiple=True, help="Retry only this message. Can be repeated."
)
@click.option("--limit", type=click.IntRange(min=1), help="Retry at most this many dead letters, oldest first.")
@click.pass_obj
def retry(options: Options, topic: str, group: str, offsets: tuple[int, ...], limit: int | None) -> None:
    """Redeliver a group's dead letters.

    Other groups do not receive them again.
    """
    with options.connect() as client:
        retried = client.retry_group(topic, group, limit, offsets=offsets or None)
        output.print_item({"topic": topic, "group": group, "retried": retried}, options.json)


@group.command()
@topic_argument
@group_argument
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def delete(options: Options, topic: str, group: str, yes: bool) -> None:
    """Delete a group and its position."""
    confirm(f"Delete the group {group} of {topic}? Its position is lost.", yes)
    with options.connect() as client:
        client.delete_group(topic, group)
        output.print_item({"deleted": group, "topic": topic}, options.json)
