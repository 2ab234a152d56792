"""The `penstock client` commands, which list and disconnect clients."""

from typing import TYPE_CHECKING, Any, Final

import click

from ..common import output
from ..common.options import CommandGroup, Options

if TYPE_CHECKING:
    from ...client.types.users import ClientInfo

COLUMNS: Final = ("id", "name", "user", "kind", "token", "address", "since", "leased", "waiting")


@click.group(cls=CommandGroup)
def client() -> None:
    """List connected clients, or disconnect one.

    If the broker has users, only admins can use these commands.
    """


@client.command(name="list")
@click.pass_obj
def list_clients(options: Options) -> None:
    """List the connected clients, including this command.

    Columns: id, name (chosen by the client), user, kind (type of key: login, token or node), token (the token's name),
    address, since, leased (messages it holds), waiting (requests that await an answer, such as pulls). If the broker
    has no users, user, kind and token are `-`.

    On a replicated broker the primary answers, whichever node --endpoint names. Clients that only read from a single
    node, as with --local, are not listed.
    """
    with options.connect() as connection:
        output.print_rows(map(_make_row, connection.users.clients()), COLUMNS, options.json)


@client.command()
@click.argument("id", type=click.IntRange(min=1))
@click.pass_obj
def kick(options: Options, id: int) -> None:
    """Disconnect a client and release its leases.

    ID is shown by `penstock client list`. The released messages do not count as failed.

    The client reconnects automatically. To keep it out, use `penstock token delete` or `penstock user disable`, which
    also disconnect it. A client that was publishing or settling messages may get a SessionExpired error, because it
    cannot know whether the request took effect.
    """
    with options.connect() as connection:
        connection.users.kick_client(id)
        output.print_item({"kicked": id}, options.json)


def _make_row(info: ClientInfo) -> dict[str, Any]:
    row: dict[str, Any] = output.jsonable(info)
    return row | {"since": output.time_of(info.since_ms)}
