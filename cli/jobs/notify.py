"""The commands `penstock job notify` and `penstock queue notify`, and the option --notify."""

from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument, PenstockError
from ...protocol.notices import check_destination
from ..common import output
from ..common.options import Command, Options, complete_names
from .ids import parse_id

if TYPE_CHECKING:
    from ...client import Client

TO_HELP = "A destination that the broker's daemon.toml names as [notify.NAME]."
COLUMNS = ("kind", "about", "to", "user", "since", "problem", "key")

off_option = click.option("--off", is_flag=True, help="Stop these notices.")
notify_option = click.option(
    "--notify", metavar="NAME", help="Send a notice to this destination when the jobs have ended, as `job notify` does."
)


@click.command(cls=Command)
@click.argument(
    "id",
    nargs=-1,
    metavar="ID",
    callback=lambda *callback_args: parse_id(*callback_args) if callback_args[-1] else None,
)
@click.option("--to", metavar="NAME", help=TO_HELP)
@off_option
@click.option("--list", "is_list", is_flag=True, help="List the watches of jobs and queues, and the unsent notices.")
@click.pass_obj
def notify(options: Options, id: str | None, to: str | None, off: bool, is_list: bool) -> None:
    """Send a message when a range of jobs has ended.

    The message has the headline of `job stats`. There is also one message at the first dead job, and one if nothing has
    moved for an hour. The broker sends them, so this command returns at once.

    Columns of --list: kind (watch or unsent), about, to, user, since, problem, key (in the table penstock.notices).
    To see unsent notices, you need the right `see:*`. An admin discards an entry with
    `penstock table delete penstock.notices KEY`.

    \b
    Examples:
      penstock job notify study/0-1499 --to me
      penstock job notify --list
    """
    if is_list and not (id or to or off):
        _print_notices(options)
        return
    if is_list or id is None or to is None:
        raise click.UsageError("Give both ID and --to, or only --list.")
    with options.connect() as client:
        _watch_jobs(client, id, to, off)
    _print_confirmation(
        options, {"id": id, "to": to, "off": off}, f"{to} {'gets no' if off else 'will get'} notices about {id}"
    )


def _print_notices(options: Options) -> None:
    from ..notify.listing import list_pending_notices  # Imported late to keep startup fast.

    with options.connect() as client:
        rows = list_pending_notices(client)
    output.print_rows(rows, COLUMNS, options.json, terminal_columns=("kind", "about", "to", "user", "problem"))


@click.command(name="notify", cls=Command)
@click.argument("name", shell_complete=complete_names("queue"))
@click.option("--dead", is_flag=True, help="Send notices about dead jobs. This is required.")
@click.option("--to", required=True, metavar="NAME", help=TO_HELP)
@off_option
@click.pass_obj
def notify_of_queue(options: Options, name: str, dead: bool, to: str, off: bool) -> None:
    """Send a message when jobs of a queue die.

    The first dead job is reported at once. Further dead jobs are summed up in at most one message every 15 minutes.

    \b
    Example:
      penstock queue notify mail --dead --to ops
    """
    if not dead:
        raise InvalidArgument("--dead is missing", f"write `penstock queue notify {name} --dead --to {to}`")
    with options.connect() as client:
        _send_request(client, "queue_notify", queue=name, to=to, off=off)
    text = f"{to} {'gets no' if off else 'will get'} notices about the dead jobs of {name}"
    _print_confirmation(options, {"queue": name, "to": to, "off": off}, text)


def check_notify(client: Client, to: str | None) -> None:
    """Check the value of --notify, before any job is submitted."""
    if to is not None:
        check_destination(to, _send_request(client, "destinations")["names"])


def watch_submitted(client: Client, id: str, to: str | None) -> None:
    """Ask for the notices about jobs that were just submitted with --notify."""
    if to is None or not id:
        return
    try:
        _watch_jobs(client, id, to, False)
    except PenstockError as error:
        error.hint = f"the jobs were submitted as {id}: run `penstock job notify {id} --to {to}`; {error.hint}"
        raise


def _watch_jobs(client: Client, id: str, to: str, off: bool) -> None:
    from ...client.types.job_ids import merge_spans, parse_array_id  # Imported late to keep startup fast.

    queue, spans = parse_array_id(id)
    _send_request(client, "job_notify", queue=queue, jobs=merge_spans(spans), to=to, off=off)


def _send_request(client: Client, op: str, **args: Any) -> dict[str, Any]:
    from ...client.connection.operations import ask  # Imported late to keep startup fast.

    return client._run(ask(op, **args))


def _print_confirmation(options: Options, fields: dict[str, Any], text: str) -> None:
    output.print_json(fields) if options.json else output.print_note(text)
