"""The `penstock events` command, which prints the broker's events as they happen."""

import math
import sys
import time
from typing import TYPE_CHECKING

import click

from ...common.errors import NoQuorum, Timeout
from ..common import output
from ..common.exit_codes import OK, SIGNALLED, stop_by_signal
from ..common.options import Command, Options

if TYPE_CHECKING:
    from ...client import Event
    from ...client.connection.streams import Reader


MISSING_EVENTS = 6  # The exit code when --timeout expires before all requested events arrive.
COLUMNS = ("cursor", "at", "type", "queue", "first", "count", "more")


@click.command(cls=Command)
@click.argument("patterns", nargs=-1, metavar="[PATTERN]...")
@click.option(
    "--after",
    default="now",
    show_default=True,
    metavar="CURSOR",
    help="Start after the event with this cursor. `earliest` starts with the oldest stored event.",
)
@click.option("--about", metavar="QUEUE|ID", help="Only events about this queue, topic or job.")
@click.option(
    "-n", "--number", default=0, type=click.IntRange(min=0), help="Stop after this many events.  [default: never]"
)
@click.pass_obj
def events(options: Options, patterns: tuple[str, ...], after: str, about: str | None, number: int) -> int:
    """Print events as they happen.

    Events report changes to queues, groups, jobs, schedules, sessions and cluster members. Each PATTERN selects event
    types, such as 'queue.*' or job.failed. An events.dropped event means that some events were lost. Columns: cursor,
    at, type, queue, first, count, more.

    If the broker becomes unreachable, the command waits for it or for the next primary, forever unless you pass
    --timeout. The exit code is 6 if --timeout expires before the first event, or before --number events have arrived.

    \b
    Examples:
      penstock events 'job.*' --json
      penstock events --about render/42
    """
    received_count = 0
    deadline = math.inf if options.timeout is None else time.monotonic() + options.timeout
    with options.connect() as client:
        watch = client.watch(patterns or "*", after=after, about=about)
        signals = stop_by_signal(watch.stop)
        # A `number` of 0 means no limit.
        while not number or received_count < number:
            event = receive(watch, deadline)
            if event is None:
                break
            _print(event, options.json)
            received_count += 1

    if signals:
        return SIGNALLED + signals[0]
    return OK if received_count and received_count >= number else MISSING_EVENTS


def receive[E](stream: Reader[E], deadline: float) -> E | None:
    """Return the next event or table change, or None if the stream was stopped or `deadline` has passed.

    If no broker answers, print one note and keep trying. Raise that error if there is still no broker at `deadline`.
    """
    has_warned = False
    while True:
        try:
            return stream.receive(None if deadline == math.inf else max(0.0, deadline - time.monotonic()))
        except (NoQuorum, Timeout) as error:
            if time.monotonic() >= deadline:
                raise
            if not has_warned:
                output.print_note(f"{error.message}; waiting until one is back")
            has_warned = True


def _print(event: Event, as_json: bool) -> None:
    """Print an event as one line, even on a terminal, because a table could only be printed after the last event."""
    row = output.jsonable(event)
    if as_json:
        output.print_json(row)
    else:
        if sys.stdout.isatty():
            row["at"] = output.time_of(round(event.at * 1000))
        # An event is about `count` messages, starting at the offset `first`. Show unused fields as empty.
        row |= {"more": event.more or None, "first": event.first if event.count else None, "count": event.count or None}
        output.print_line("\t".join(output.format_cell(row[column]) for column in COLUMNS))
    sys.stdout.flush()
