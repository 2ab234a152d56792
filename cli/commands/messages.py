"""The `penstock push` and `penstock pull` commands, which publish and receive messages."""

import io
import signal
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import Interrupted, InvalidArgument
from ...common.text.decoding import byte_lines, is_utf16, read_bytes
from ...protocol.headers import KEY
from ..common import output
from ..common.exit_codes import SIGNALLED, stop_by_signal
from ..common.flags import select_given_options
from ..common.message_flags import message_flags
from ..common.once import once_option, report_stored_lines, warn_of_skipped
from ..common.options import Command, Options, complete_names, duration
from ..common.positions import position

if TYPE_CHECKING:
    from ...client import Consumer, Message
    from ...client.messages.in_order import Sent
    from ...client.messages.replay import Start
    from ..common.arriving_lines import ArrivingInput

NO_MESSAGE = 6  # The exit code of a pull that received no message.
BATCH_MAX = 1000  # The maximum number of messages to receive in one request.


@click.command(cls=Command)
@click.argument("name", shell_complete=complete_names(None))
@click.argument("body", required=False)
@click.option(
    "--file",
    "file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Send the content of this file as one message.",
)
@message_flags
@once_option
@click.pass_obj
def push(options: Options, /, name: str, body: str | None, file: Path | None, once: str | None, **values: Any) -> None:
    """Publish messages to a queue or topic.

    BODY is the message. Pass `-` to publish each line of stdin as a message, within a second of its arrival. With
    --once, lines wait until there are 5,000 of them or 1 MiB, or until the input ends.

    The command returns when the broker has confirmed all messages. If the queue fills up first, or if you stop the
    command, it gives the last line that was stored, and no later line is stored.

    For a topic, the only message options allowed are --header, --key, --once and --file.

    \b
    Examples:
      penstock push mails 'hello' --delay 10m
      cat addresses.txt | penstock push mails - --once monday
    """
    message_options = select_given_options(values)
    if (body is None) == (file is None):
        raise InvalidArgument("one body is needed", "give BODY, or - for the lines of stdin, or --file FILE")
    if "id" in message_options and body == "-":
        raise InvalidArgument("--id cannot be used for the lines of stdin", "each message needs an id of its own")
    if "id" in message_options and once is not None:
        raise InvalidArgument("--id and --once cannot be used together", "use only one of them")

    already_published_count = 0
    with options.connect() as client, client.producer(name) as producer:
        # This is the only message, unless the lines of stdin are sent.
        single_body = (
            (body or "").encode(errors="surrogateescape") if file is None else read_bytes(file, client.max_message)
        )
        # `--once KEY` makes a repeated command skip the messages that it has already published.
        if body == "-":
            send_all = partial(producer.send_all, once=once, timeout=options.timeout, **message_options)
            receipt = _send_stdin(send_all, once, client.max_message, options.json)
            (sent_count, last_offset) = receipt
            already_published_count = receipt.repeated
        elif once is not None:
            receipt = producer.send_all([single_body], once=once, timeout=options.timeout, **message_options)
            (sent_count, last_offset) = receipt
            already_published_count = receipt.repeated
        else:
            sent_count = 1
            last_offset = producer.send(single_body, **message_options).wait(timeout=options.timeout)

        if options.json:
            extra_fields = {} if last_offset is None else {"last": last_offset}
            extra_fields |= {} if once is None else {"pushed_before": already_published_count}
            output.print_json({"name": name, "pushed": sent_count, **extra_fields})
            warn_of_skipped(once, already_published_count, sent_count, "message", as_json=True)
        else:
            new_count = sent_count - already_published_count
            summary = "1 message published" if new_count == 1 else f"{new_count} messages published"
            output.print_note(
                f"{summary}; {already_published_count} had been published before"
                if already_published_count
                else summary
            )


def _send_stdin(send_all: Callable[..., Sent], once: str | None, size_max: int, as_json: bool) -> Sent:
    """Publish the lines of stdin with `send_all`, and return its receipt.

    After a signal, say which line was stored last, and exit with the code for that signal.
    """
    from ..common.arriving_lines import READ_BYTES, ArrivingInput  # Imported late to keep startup fast.

    source = ArrivingInput(sys.stdin.buffer)
    # A signal stops the input, which makes the reading raise Interrupted.
    source.signals = stop_by_signal(source.stop)
    stdin = io.BufferedReader(source, READ_BYTES)
    try:
        return _send_lines(stdin, source, send_all, once, size_max)
    except Interrupted as error:
        output.warn(_describe_interruption(error, once), as_json)
        signal_number = source.signals[0] if source.signals else signal.SIGINT
        raise click.exceptions.Exit(SIGNALLED + signal_number) from None


def _send_lines(
    stdin: io.BufferedReader[Any], source: ArrivingInput, send_all: Callable[..., Sent], once: str | None, size_max: int
) -> Sent:
    """Publish the lines of `stdin`, which reads from `source`, and show their count. Return the receipt of `send_all`.

    Without `once` (the id of --once), lines are sent as they arrive. Otherwise they are collected into batches.
    """
    from ..common.arriving_lines import send_arriving  # Imported late to keep startup fast.

    # After an error, the hint shows a pipeline that sends the remaining lines. UTF-16 input needs iconv in it.
    iconv_prefix = "iconv -f UTF-16 -t UTF-8 | " if is_utf16(stdin) else ""
    raw_lines = byte_lines(stdin, size_max=size_max)
    with output.show_count(raw_lines, "lines") as lines, report_stored_lines(once, before_tail=iconv_prefix):
        if once is None:
            return send_arriving(source, lines, send_all)
        return send_all(lines)


def _describe_interruption(error: Interrupted, once: str | None) -> str:
    """Return a warning that says which lines were stored before a signal, and how to continue."""
    if not error.stored:
        return f"{error.message}, and no line is stored"
    if once:  # With --once, the hint only says to repeat the command.
        return f"{error.message}, and lines 1 to {error.stored} are stored; {error.hint}"
    return f"{error.message}, and {error.hint}"  # `report_stored_lines` has put the stored lines into the hint.


@click.command(cls=Command)
@click.argument("name", shell_complete=complete_names(None))
@click.option("--group", default="", help="For a topic: the group to read with. It is created if it does not exist.")
@click.option(
    "--start",
    type=position,
    default="earliest",
    help="Where a new group starts reading: earliest, latest, an offset, a time, or an age such as 15m.",
)
@click.option(
    "-n",
    "--number",
    default=1,
    show_default=True,
    type=click.IntRange(min=0),
    help="Number of messages to receive. 0 receives until none arrives within --wait.",
)
@click.option("--wait", default="1s", show_default=True, type=duration, help="How long to wait for the next message.")
@click.option(
    "--lease",
    default="30s",
    show_default=True,
    type=duration,
    help="How long the messages stay leased before other consumers can receive them.",
)
@click.option("--ack", is_flag=True, help="Ack the messages after printing them.")
@click.pass_obj
def pull(
    options: Options, name: str, group: str, start: Start, number: int, wait: float, lease: float, ack: bool
) -> int:
    """Receive messages and print them, one body per line.

    Without --ack, the messages return to the queue when the command exits. With --json, a body that is not valid UTF-8
    is printed as body_base64. The exit code is 6 if no message arrived.

    \b
    Examples:
      penstock pull mails --ack
      penstock pull prices --group archive -n 0 --ack --json
    """
    received_count = 0
    with (
        options.connect() as client,
        client.consumer(name, group=group, start=start, lease=lease, prefetch=0) as consumer,
    ):
        consumer._unprotect()  # Messages stay unsettled on purpose, and are not to blame if printing fails.
        # Keep waiting past the timeout while a delivery is arriving, so that the queue does not look empty.
        consumer._prefetcher.awaits_arrivals = True
        signals = stop_by_signal(consumer.stop)  # After a signal, closing the consumer releases its messages.
        for messages in _receive_batches(consumer, number, wait):
            for message in messages:
                _print(message, options.json)
            received_count += len(messages)
            sys.stdout.flush()  # Flush before the ack, so that messages are not lost if the pipe is closed.
            if ack:
                consumer.ack_many(messages).wait(timeout=options.connect_timeout_s)

    if signals:
        return SIGNALLED + signals[0]
    if received_count < number or not number:
        # Receiving no message can also mean that the broker has died. Connecting again raises the right error if so.
        options.connect().close()
    if not received_count:
        output.print_note(f"no message came within {wait:g} s")
    return 0 if received_count else NO_MESSAGE


def message_row(message: Message) -> dict[str, Any]:
    """Return a message as a dictionary for JSON output."""
    row: dict[str, Any] = {
        "offset": message.offset,
        "attempt": message.attempt,
        "failures": message.failures,
        "timestamp": message.timestamp,
        "key": message.key,
        # Include Penstock's own headers, because they hold the reason why a dead letter failed.
        "headers": {name: value for name, value in message.all_headers.items() if name != KEY},
    }
    text = output.text_of(message.body)
    # `text_of` returns base64 for a body that is not valid UTF-8.
    row["body" if text.encode() == message.body else "body_base64"] = text
    return row


def _receive_batches(consumer: Consumer, number: int, wait: float) -> Iterator[list[Message]]:
    """Yield batches of messages until `number` have arrived (0 means no limit), or none arrives within `wait`."""
    received_count = 0
    while not number or received_count < number:
        messages = consumer.receive_many(min(number - received_count, BATCH_MAX) if number else BATCH_MAX, timeout=wait)
        if not messages:
            return
        received_count += len(messages)
        yield messages


def _print(message: Message, as_json: bool) -> None:
    if as_json:
        output.print_json(message_row(message))
    else:
        output.print_body(message.body)
