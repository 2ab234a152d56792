"""The commands for logging in: login, logout, whoami, context and address.

A "context" is a login or token that is stored on this machine under a name. Both are `Token` objects, and `is_login`
is true for one that was created with a password. The "realm" of an address is a random string that identifies a broker.
"""

import sys
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument, NotFound, PenstockError, Unauthenticated
from ..common import output
from ..common.options import Command, CommandGroup, Options
from ..common.passwords import ask_password, stdin_option
from ..common.stdin import next_line
from .daemon import config_option, data_option, find_data_directory, load_existing_config

if TYPE_CHECKING:
    from ...client.login.contexts import Contexts
    from ...protocol.users.addresses import Address, Token

COLUMNS = ("context", "user", "kind", "expires", "current", "nodes")


@click.command(cls=Command)
@click.argument("target", metavar="[ADDRESS|TOKEN]", required=False)
@click.option("--context", metavar="NAME", help="Name under which to save this login.  [default: the user name]")
@stdin_option
@click.pass_obj
def login(options: Options, target: str | None, context: str | None, from_stdin: bool) -> None:
    """Log in to a broker that has users.

    ADDRESS is the output of `penstock address` on the broker's machine, and --user is your user name. Your password
    creates a key for this machine, which all your commands and programs then use. The key is valid for 12 hours, and is
    extended while it is in use. Without ADDRESS, you log in to the same broker as last time.

    ADDRESS can also be an SSH address, such as ssh://ana@login.example.org, for a broker behind a login node.

    If the broker's nodes have moved, pass the new ADDRESS without --user to update this machine's logins and tokens.
    They update automatically if you log in with a URL (https:// or file://) at which the address is published.

    With a TOKEN from `penstock token add`, you need no user name or password. Pass - to enter the address or token at a
    prompt or on stdin. Always do this for tokens, because other users can see command-line arguments.

    \b
    Examples:
      penstock login penstock1:k9k... --user ana
      penstock login - < pool.token
    """
    from ...client.login import contexts  # Imported late to keep startup fast.
    from ...client.login.discovery import is_published
    from ...client.login.far_address import address_of
    from ...client.login.keys import find_current_address
    from ...protocol.users.addresses import TOKEN_PREFIX

    # Get a token: renew a stored login, use the given token, or log in at the given address.
    text = _read_target() if target == "-" else target
    published_url = ""  # The URL at which the broker's address is published, if the user gave one.
    if text is None:
        renewed_context = _find_login_to_renew(contexts.load(), options.user)
        address = find_current_address(contexts.load(), renewed_context)
        token = _log_in_with_password(options, address, renewed_context, from_stdin)
    elif text.startswith(TOKEN_PREFIX):
        token = _log_in_with_token(options, text)
    else:
        address = address_of(text)
        published_url = text.strip() if is_published(text) else ""
        # Without --user, the broker may only have moved. Then a stored login that still works needs no password.
        previous_context = _update_addresses(address, published_url) if options.user is None else None
        if previous_context is not None and _is_valid(options, contexts.load().token(previous_context)):
            output.print_item(_make_row(contexts.load(), previous_context), options.json)
            return
        token = _log_in_with_password(options, address, previous_context, from_stdin)

    # Save the token as a context.
    stored = contexts.load()
    name = context or _choose_context_name(stored, token)
    # Keep the URL that the context had, unless the user has given a new one.
    contexts.save(name, token, published=published_url or stored.published.get(name, ""))
    output.print_item(_make_row(contexts.load(), name), options.json)


def _log_in_with_token(options: Options, text: str) -> Token:
    """Connect with the token in `text`, and return it with the user name that the broker reports."""
    from ...client import connect
    from ...protocol.users.addresses import Token

    if options.user is not None:
        raise InvalidArgument("--user cannot be used with a token, which already names its user", "leave out --user")

    token = Token.parse(text)
    nodes = [*token.address.nodes]
    with (
        options.explain_connect_errors(nodes),
        connect(nodes, token=text, retry_for=options.connect_timeout_s) as client,
    ):
        return token._replace(user=client.whoami().user or "")


def _log_in_with_password(options: Options, address: Address, previous_context: str | None, from_stdin: bool) -> Token:
    """Ask for the password of --user, or else of the user of `previous_context`, and return the new login."""
    from ...client.login import contexts
    from ...client.login.keys import log_in

    user = options.user
    if not user and previous_context is not None:
        user = contexts.load().token(previous_context).user
    if not user:
        raise InvalidArgument("the user is missing", "add --user NAME")

    password = ask_password(f"Password of {user}", from_stdin)
    with options.explain_connect_errors([*address.nodes]):
        return log_in(address, user, password, round(options.connect_timeout_s * 1000))


def _update_addresses(address: Address, published_url: str) -> str | None:
    """Update this machine's logins and tokens for a broker that has moved to `address`.

    Return the name of the context that is now current, or None if no stored context belongs to that broker.
    """
    from ...client.login import contexts

    with contexts.changing() as stored:
        names = [name for name, token in stored.tokens.items() if token.address.realm == address.realm]
        for name in names:
            # A higher `members_index` means a newer list of nodes. Never replace a newer list with an older one.
            if stored.tokens[name].address.members_index <= address.members_index:
                stored.tokens[name] = stored.tokens[name]._replace(address=address)
            if published_url:
                stored.published[name] = published_url
        if names and stored.current not in names:
            stored.current = names[0]
        return stored.current if names else None


def _is_valid(options: Options, token: Token) -> bool:
    """Return whether the broker still accepts `token`."""
    from ...client import connect

    try:
        with options.explain_connect_errors([*token.address.nodes]):
            connect(token=str(token), retry_for=options.connect_timeout_s).close()
    except Unauthenticated:
        return False
    return True


def _read_target() -> str:
    """Read an address or token from stdin, without echo on a terminal. Raise InvalidArgument if stdin is empty."""
    if sys.stdin.isatty():
        typed: str = click.prompt("Address or token", hide_input=True, err=True)
        return typed.strip()
    text = next_line().strip()
    if not text:
        raise InvalidArgument("stdin is empty", "pass an address or a token on the first line of stdin")
    return text


def _find_login_to_renew(stored: Contexts, user: str | None) -> str:
    """Return the name of the stored login that `penstock login` renews when it gets no address.

    This is the current login, or else the first stored one. If `user` is given, only that user's logins count. Raise
    InvalidArgument if there is none.
    """
    for name in (stored.current, *stored.tokens):
        if name in stored.tokens and stored.tokens[name].is_login and user in (None, stored.tokens[name].user):
            return name
    raise InvalidArgument(
        "the address is missing", "`penstock address` prints it on the machine of the broker; it begins with penstock1:"
    )


def _choose_context_name(stored: Contexts, token: Token) -> str:
    """Return a context name for `token`: the name of the login that it replaces, or else an unused name."""
    for name, stored_token in stored.tokens.items():
        is_same_identity = (stored_token.address.realm, stored_token.user, stored_token.is_login) == (
            token.address.realm,
            token.user,
            token.is_login,
        )
        # A new login replaces the user's earlier login at this broker. A token replaces only itself.
        if is_same_identity and (token.is_login or stored_token.secret == token.secret):
            return name

    # Take the first unused name of "ana", "ana-2", "ana-3" and so on.
    base = token.user or "node"
    return next(
        name for number in count(1) if (name := base if number == 1 else f"{base}-{number}") not in stored.tokens
    )


@click.command(cls=Command)
@click.argument("context", required=False)
@click.pass_obj
def logout(options: Options, context: str | None) -> None:
    """Revoke a login's key and remove it from this machine.

    CONTEXT is a name from `penstock context list`, and defaults to the current login.

    A token is only removed from this machine, because other machines may still use it. To revoke a token, run `penstock
    token delete`.
    """
    from ...client import connect  # Imported late to keep startup fast.
    from ...client.login import contexts

    stored = contexts.load()
    name = context or stored.current
    if not name:
        raise NotFound("you are not logged in", "`penstock context list` shows all logins")

    token = stored.token(name)
    if token.is_login:
        with suppress(Unauthenticated):  # If the broker rejects the login's key, there is nothing left to revoke.
            connect([*token.address.nodes], token=str(token), retry_for=options.connect_timeout_s).logout()
    _remove_context(name)
    output.print_item({"logged_out": name}, options.json)


@click.command(cls=Command)
@click.pass_obj
def whoami(options: Options) -> None:
    """Show your user name and permissions."""
    with options.connect() as client:
        identity = client.whoami()
    output.print_item(output.jsonable(identity) | {"expires": output.time_of(identity.expires_ms)}, options.json)
    if identity.kind is None:
        output.print_note("this broker has no users: everybody who reaches it may do everything")


@click.command(cls=Command)
@config_option
@data_option
@click.pass_obj
def address(options: Options, config: str | None, data: str | None) -> None:
    """Print the address that users need to log in.

    Run this command on the broker's machine, either in the broker's working directory or with its --config or --data.
    Anywhere else, it asks the broker of your current login. The address is not secret: it contains the endpoints and
    public keys of all nodes.

    Users log in with `penstock login ADDRESS --user NAME`. If the nodes have moved, users who are already logged in
    need only the new ADDRESS, without --user or a password.
    """
    from ...client.login.keys import get_published_address, resolve  # Imported late to keep startup fast.
    from ...protocol.users.addresses import ADDRESS_FILE

    _, settings = load_existing_config(config, data)
    file = Path(settings.node.data) / ADDRESS_FILE
    if file.exists():
        text = file.read_text(encoding="utf-8").strip()
    elif config is not None or data is not None:
        raise NotFound(
            f"{find_data_directory(settings)} has no address",
            "the broker has no users, or has not been started yet, or its cluster has not formed yet",
        )
    else:
        # This is not the broker's machine. Ask the broker of the current login, or else use the stored address.
        # `resolve` returns the endpoints and the credentials. It gets no password, no token and no time to retry.
        credentials = resolve(list(options.endpoint) or None, options.user, None, None, 0)[1]
        if credentials is None:
            raise NotFound("there is no broker with users here", "pass its data directory with --data, or log in")
        try:
            with options.connect() as client:
                text = str(get_published_address(client._connection))
        except PenstockError as error:
            text = str(credentials.token.address)
            output.print_note(f"This is the address as of the last connection: {error.message}")

    if options.json:
        output.print_json({"address": text})
    else:
        output.print_line(text)


@click.group(cls=CommandGroup)
def context() -> None:
    """Switch between several logins.

    Each `penstock login` creates a context. Commands and programs use the context named by PENSTOCK_CONTEXT, or else
    the current context.
    """


@context.command(name="list")
@click.pass_obj
def list_(options: Options) -> None:
    """List the logins on this machine.

    Columns: context, user, kind (login or token), expires, current, nodes.
    """
    from ...client.login import contexts

    stored = contexts.load()
    output.print_rows([_make_row(stored, name) for name in stored.tokens], COLUMNS, options.json)


@context.command()
@click.argument("name")
@click.pass_obj
def use(options: Options, name: str) -> None:
    """Make a login the current one."""
    from ...client.login import contexts

    with contexts.changing() as stored:
        # This raises an error if there is no such context.
        stored.token(name)
        stored.current = name
    output.print_item(_make_row(stored, name), options.json)


@context.command()
@click.argument("name")
@click.pass_obj
def delete(options: Options, name: str) -> None:
    """Remove a login from this machine without revoking it.

    The broker is not contacted, so the key stays valid until it expires. Use `penstock logout` to revoke it.
    """
    _remove_context(name)
    output.print_item({"removed": name}, options.json)


def _remove_context(name: str) -> None:
    """Remove a context from this machine. If it was the current context, none is current afterwards."""
    from ...client.login import contexts

    with contexts.changing() as stored:
        # This raises an error if there is no such context.
        stored.token(name)
        del stored.tokens[name]
        stored.published.pop(name, None)
        if stored.current == name:
            stored.current = ""


def _make_row(stored: Contexts, name: str) -> dict[str, Any]:
    token = stored.tokens[name]
    return {
        "context": name, "user": token.user or None, "kind": "login" if token.is_login else "token",
        "expires": output.time_of(token.expires_ms), "current": name == stored.current, "nodes": [*token.address.nodes],
    }  # fmt: skip
