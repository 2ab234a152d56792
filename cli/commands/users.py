"""The `penstock user`, `penstock role` and `penstock token` commands."""

import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument, NotFound
from ...protocol.queue_options import QUEUE
from ...protocol.users.addresses import ADDRESS_FILE, Address, Token
from ..common import output
from ..common.leaving import Belongings, hand_over
from ..common.options import CommandGroup, Options, confirm, duration
from ..common.passwords import ask_password, change_own_password, needs_current_password, stdin_option
from ..local.node_folder import ENDPOINT_FILE, has_daemon, node_token
from .daemon import config_option, data_option, find_data_directory, load_existing_config

if TYPE_CHECKING:
    from ...broker.config import Config
    from ...client import Client
    from ...client.types.users import RoleInfo, TokenInfo, UserInfo

USER_COLUMNS = ("name", "roles", "disabled")
ROLE_COLUMNS = ("name", "grants", "built_in")
TOKEN_COLUMNS = ("user", "name", "scope", "created", "expires", "issuer", "fingerprint")
FIRST_TOKEN = "first"  # The name of a new user's token when passwords are disabled.
POLL_INTERVAL_S = 0.05  # Seconds between checks whether a new cluster has formed.

name_argument = click.argument("name")
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
owner_option = click.option(
    "--of", "owner", metavar="USER", help="Owner of the token. Only admins can name another user.  [default: you]"
)


@click.group(cls=CommandGroup)
def user() -> None:
    """Add and manage users.

    Only admins can use these commands, except that every user can change their own password.
    """


@user.command()
@name_argument
@click.option("--role", "roles", multiple=True, metavar="ROLE", help="Role of the user. May be repeated.")
@click.option("--no-password", is_flag=True, help="Create a service user, which connects only with tokens.")
@stdin_option
@click.pass_obj
def add(options: Options, name: str, roles: tuple[str, ...], no_password: bool, from_stdin: bool) -> None:
    """Add a user.

    You choose the initial password, and the user can change it with `penstock user password`. If passwords are
    disabled, the user gets a token instead, which is printed only once.

    The built-in roles are admin, manager (push and pull everywhere), monitor (see everything) and other (no rights).
    Create more roles with `penstock role set`.

    Give unattended services, such as pools and CI, their own user, so that they keep working when a person leaves.

    \b
    Examples:
      penstock user add ana --role manager
      penstock user add ci --role manager --no-password
    """
    with options.connect() as client:
        if no_password:
            output.print_item(_make_user_row(client.users.add(name, roles=roles)), options.json)
            return
        if from_stdin or client.users.has_passwords():
            password = ask_password(f"Password for {name}", from_stdin, is_new=True)
            output.print_item(_make_user_row(client.users.add(name, password, roles)), options.json)
            return
        # Passwords are disabled, so give the user a token instead.
        added = _make_user_row(client.users.add(name, roles=roles))
        output.print_item(added | {"token": client.users.add_token(FIRST_TOKEN, user=name)}, options.json)
        output.print_note(f"Passwords are switched off: {name} logs in with this token, penstock login -")


@user.command(name="list")
@click.pass_obj
def list_users(options: Options) -> None:
    """List all users.

    Columns: name, roles, disabled.
    """
    with options.connect() as client:
        output.print_rows(map(_make_user_row, client.users.list()), USER_COLUMNS, options.json)


@user.command()
@name_argument
@click.pass_obj
def show(options: Options, name: str) -> None:
    """Show a user's roles, permissions and tokens."""
    with options.connect() as client:
        user_info = client.users.get(name)
        roles = client.users.roles()
        grants = [grant for role in roles if role.name in user_info.roles for grant in role.grants]
        tokens = [token.name for token in client.users.tokens(name)]
        output.print_item(_make_user_row(user_info) | {"grants": grants, "tokens": tokens}, options.json)


@user.command()
@name_argument
@click.argument("roles", nargs=-1, required=True)
@click.pass_obj
def roles(options: Options, name: str, roles: tuple[str, ...]) -> None:
    """Replace a user's roles.

    \b
    Example:
      penstock user roles ana manager forecasters
    """
    with options.connect() as client:
        _print_change(client.users.set_roles(name, roles), options)


@user.command()
@click.argument("name", required=False)
@config_option
@data_option
@stdin_option
@click.pass_obj
def password(options: Options, name: str | None, config: str | None, data: str | None, from_stdin: bool) -> None:
    """Change a password and end all of the user's logins.

    Without NAME, changes your own password. You must enter the current password, and log in again afterwards. Admins
    can set any user's password by NAME, without knowing the current one.

    If no admin can log in, run this command on a node's machine, as the owner of the data directory, with the node's
    --config or --data. The command then authenticates with the node's key.

    \b
    Examples:
      penstock user password
      penstock user password admin --config /etc/penstock/daemon.toml
    """
    uses_node_key = config is not None or data is not None
    # Both branches return the names of the user's tokens, which a new password does not revoke.
    if name is None or (not uses_node_key and needs_current_password(options, name)):
        name, tokens = change_own_password(options, from_stdin)
        output.print_note("Log in again with the new password: penstock login")
    else:
        with ExitStack() as stack:
            client = stack.enter_context(
                _connect_as_node(options, config, data) if uses_node_key else options.connect()
            )
            new_password = ask_password(f"New password for {name}", from_stdin, is_new=True)
            tokens = client.users.set_password(name, new_password)
    output.print_item({"changed": name, "tokens": tokens}, options.json)
    if tokens:
        output.print_note("These tokens remain valid; `penstock token delete` ends them")


@user.command()
@click.argument("state", type=click.Choice(["on", "off"]), required=False)
@yes_option
@click.pass_obj
def passwords(options: Options, state: str | None, yes: bool) -> None:
    """Turn password logins on or off for all users.

    Without an argument, shows the current setting.

    `off` deletes all passwords on all nodes. Users then log in with tokens from `penstock token add NAME --of USER`.
    Existing logins and tokens stay valid. Before you turn passwords off, an admin must have a token that is valid for
    at least a week. After `on`, users need new passwords.
    """
    with options.connect() as client:
        if state == "off":
            confirm("Forget the passwords of all users?", yes)
        if state is not None:
            client.users.allow_passwords(state == "on")
        output.print_item({"passwords": "on" if client.users.has_passwords() else "off"}, options.json)


def _connect_as_node(options: Options, config: str | None, data: str | None) -> Any:
    """Connect with the key of the node on this machine. Raise NotFound if the node has no users."""
    from ...broker.config import key_path
    from ...client import connect

    source, settings = load_existing_config(config, data)
    _wait_for_first_user(options, settings)
    token = node_token(find_data_directory(settings), key_path(settings, source))
    if token is None:
        raise _explain_missing_users(settings)
    return connect([*token.address.nodes], token=str(token), retry_for=options.connect_timeout_s)


def _wait_for_first_user(options: Options, settings: Config) -> None:
    """Wait until a new cluster has its first user, at most for the connection timeout.

    A new cluster first elects a primary, which creates that user. The node then writes ADDRESS_FILE.
    """
    directory = Path(settings.node.data)
    if (directory / ADDRESS_FILE).exists():
        return
    # Without --timeout, a node that does not run gets its error at once.
    may_start_soon = settings.has_users and options.timeout is not None
    if may_start_soon or _runs_with_logins(settings):
        deadline_s = time.monotonic() + options.connect_timeout_s
        while not (directory / ADDRESS_FILE).exists() and time.monotonic() < deadline_s:
            time.sleep(POLL_INTERVAL_S)


def _runs_with_logins(settings: Config) -> bool:
    """Return whether the node is running and requires logins.

    If only --data was given, the running node may have other settings than `settings`, so its endpoints are asked too.
    """
    from ...client.connection.credentials import query_mechanism  # Imported late to keep startup fast.

    directory = Path(settings.node.data)
    if not has_daemon(directory):
        return False
    try:
        endpoints = (directory / ENDPOINT_FILE).read_text().split()
    except FileNotFoundError:  # The node does not listen yet.
        return settings.has_users
    # CURVE is ZeroMQ's mechanism for encryption and authentication, which only a broker with users offers.
    return settings.has_users or "CURVE" in map(query_mechanism, endpoints)


def _explain_missing_users(settings: Config) -> NotFound:
    """Return the error for a node that has no users: its cluster has not formed yet, or logins are not enabled."""
    directory = Path(settings.node.data)
    is_in_cluster = settings.has_users and len(settings.cluster.peers) > 1
    if is_in_cluster or _runs_with_logins(settings):
        return NotFound(
            f"the cluster has not formed yet, so the node of {directory} has no users",
            "start all nodes and try again, or wait for them with --timeout 1m; "
            "if they all run, their logs say why they cannot connect",
        )
    return NotFound(f"the node of {directory} has no users", "start it first, with [security] auth = true")


@user.command()
@name_argument
@click.pass_obj
def logout(options: Options, name: str) -> None:
    """End a user's logins on all machines.

    The user's password and tokens stay valid.
    """
    with options.connect() as client:
        client.users.log_out(name)
    output.print_item({"logged_out": name}, options.json)


@user.command()
@name_argument
@click.pass_obj
def disable(options: Options, name: str) -> None:
    """Lock a user out immediately.

    The user's connections are closed and their leases are released.
    """
    with options.connect() as client:
        _print_change(client.users.disable(name), options)


@user.command()
@name_argument
@click.pass_obj
def enable(options: Options, name: str) -> None:
    """Enable a disabled user again."""
    with options.connect() as client:
        _print_change(client.users.enable(name), options)


@user.command(name="delete")
@name_argument
@click.option(
    "--hand-over-to", "heir", metavar="USER", help="User who takes over the schedules and gets replacement tokens."
)
@yes_option
@click.pass_obj
def delete_user(options: Options, name: str, heir: str | None, yes: bool) -> None:
    """Delete a user and revoke their logins and tokens.

    Schedules, pools and programs that run as this user stop. The user's unfinished jobs still run, and their watches
    still send notices. All of these are listed before you confirm.

    With --hand-over-to USER, the schedules are transferred to USER, who also gets a new token for each old one. The new
    tokens are printed only once. The old tokens work until you confirm, so first give the new tokens to your pools and
    programs, or answer no and delete the user later. With --yes, the old tokens are revoked immediately.

    \b
    Examples:
      penstock user delete ana
      penstock user delete admin --hand-over-to maria
    """
    with options.connect() as client:
        client.users.get(name)  # Fail early if there is no such user.
        # "Belongings" are what ends with the user, such as schedules and tokens. With --hand-over-to, `heir` gets them.
        belongings = Belongings.fetch(client, name)
        if heir is not None:
            heir_token_names = {heir_token.name for heir_token in client.users.tokens(heir)}
            tokens = hand_over(client, belongings, name, heir)
            if duplicate_names := sorted(heir_token_names & tokens.keys()):
                output.print_note(
                    f"{heir} had tokens named {', '.join(duplicate_names)} already, perhaps of an earlier handover. "
                    f"They stay valid beside the new ones: penstock token list {heir}"
                )
            output.print_item(
                {"from": name, "to": heir, "schedules": belongings.names().get("schedules", []), "tokens": tokens},
                options.json,
            )
            belongings = belongings._replace(schedules=())

        # Before asking for confirmation, list what ends with the user and what goes on without the user.
        if not yes and (lines := [*belongings.format_lines()]):
            output.print_note("\n  ".join([f"With {name} end:", *lines]))
            if heir is None:
                output.print_note(f"To keep them: penstock user delete {name} --hand-over-to USER")

        leftovers = _find_leftovers(client, name)
        if leftovers and not yes:
            lines = [f"{kind.replace('_', ' ')}: {' '.join(ids)}" for kind, ids in leftovers.items()]
            output.print_note(
                "\n  ".join([f"These go on without {name} (`penstock job cancel ID` stops jobs):", *lines])
            )

        # A script cannot confirm, so it stops after the handover.
        if heir is not None and not yes and not sys.stdin.isatty():
            output.print_note(
                f"{name} is still there. When nothing needs the old tokens any more: penstock user delete {name}"
            )
            return

        confirm(f"Delete the user {name} with all tokens?", yes)
        client.users.remove(name)
        output.print_item({"removed": name, **belongings.names(), **leftovers}, options.json)


def _find_leftovers(client: Client, name: str) -> dict[str, list[str]]:
    """Return the ids of a user's unfinished jobs, and of the jobs that the user watches.

    The keys are "unfinished_jobs" and "watches", and a key without ids is omitted. A watch is a request to be notified
    about a job.
    """
    # Imported late to keep startup fast.
    from ...client.alerts import count_unfinished
    from ...client.types.job_ids import array_id, spans_of
    from ..notify.listing import list_pending_notices

    array_ids = []
    for queue in client.overview().queues.values():
        offsets: list[int] = []
        # `after` is the cursor of the search: -1 at the start, and None when there is nothing more to read.
        after = -1 if queue.kind == QUEUE and count_unfinished(queue) else None
        while after is not None:
            page = client.search_jobs(queue.name, status="unfinished", submitter=name, limit=1000, after=after)
            # The search also finds submitters whose names merely contain this name. Ignore any suffix in parentheses.
            user_jobs = (job for job in page.jobs if (job.submitter or "").partition(" (")[0] == name)
            offsets += (int(job.id.rpartition("/")[2]) for job in user_jobs)
            after = page.next
        # Combine the offsets into one job array id for the queue.
        array_ids += [array_id(queue.name, spans_of(sorted(offsets)))] if offsets else []

    watches = [f"{row['about']} (to {row['to']})" for row in list_pending_notices(client) if row["user"] == name]
    return {kind: ids for kind, ids in (("unfinished_jobs", array_ids), ("watches", watches)) if ids}


def _make_user_row(info: UserInfo | RoleInfo) -> dict[str, Any]:
    """Return a user or role for output, without `stopped_schedules`, which is only set in the reply to a change."""
    row: dict[str, Any] = output.jsonable(info)
    del row["stopped_schedules"]
    return row


def _print_change(info: UserInfo | RoleInfo, options: Options) -> None:
    """Print a user or role after a change, and name the schedules that have lost the right to push because of it."""
    output.print_item(_make_user_row(info), options.json)
    _report_stopped_schedules(info.stopped_schedules)


def _report_stopped_schedules(schedules: Sequence[str]) -> None:
    if schedules:
        output.print_note(
            f"These schedules have stopped, because their owners have lost the right to push: {', '.join(schedules)}. "
            "They resume when the right is restored, or when you transfer them: penstock schedule give NAME USER"
        )


@click.group(cls=CommandGroup)
def role() -> None:
    """Manage roles, which define what users can do.

    A role is a list of grants of the form RIGHT:PATTERN. PATTERN is the name of a queue or topic, PREFIX.* for all
    names with that prefix, or * for all names.

    \b
    Rights:
      see     see names and statistics
      read    read all jobs and messages
      push    publish, and handle your own jobs
      pull    receive messages; includes read
      manage  create, configure and delete; handle other users' jobs
    """


@role.command(name="set")
@name_argument
@click.argument("grants", nargs=-1, required=True)
@click.pass_obj
def set_role(options: Options, name: str, grants: tuple[str, ...]) -> None:
    """Create a role or replace its grants.

    The change applies immediately to all users who have the role.

    \b
    Example:
      penstock role set forecasters push:forecast 'push:lab.*' 'pull:lab.*' 'manage:lab.*'
    """
    with options.connect() as client:
        _print_change(client.users.set_role(name, grants), options)


@role.command(name="list")
@click.pass_obj
def list_roles(options: Options) -> None:
    """List all roles.

    Columns: name, grants, built_in.
    """
    with options.connect() as client:
        output.print_rows(map(_make_user_row, client.users.roles()), ROLE_COLUMNS, options.json)


@role.command(name="delete")
@name_argument
@yes_option
@click.pass_obj
def delete_role(options: Options, name: str, yes: bool) -> None:
    """Delete a role and remove it from all users."""
    with options.connect() as client:
        users = [user.name for user in client.users.list() if name in user.roles]
        confirm(f"Delete the role {name}, which {len(users)} users have?", yes)
        stopped = client.users.remove_role(name)
        output.print_item({"removed": name, "users": users}, options.json)
        _report_stopped_schedules(stopped)


@click.group(cls=CommandGroup)
def token() -> None:
    """Manage tokens, which pools and programs use to connect.

    Keep tokens secret: anyone who has a token can do everything it allows. Use a token with `penstock login -`, with
    `penstock.connect(token=...)`, or through the variable PENSTOCK_TOKEN or PENSTOCK_TOKEN_FILE.
    """


@token.command(name="add")
@name_argument
@click.option(
    "--scope",
    multiple=True,
    metavar="GRANT",
    help="Limit the token to this grant, such as push:forecast. May be repeated.  [default: all of the owner's rights]",
)
@click.option("--ttl", type=duration, help="Lifetime of the token, such as 90d.  [default: unlimited]")
@owner_option
@config_option
@data_option
@click.pass_obj
def add_token(
    options: Options,
    name: str,
    scope: tuple[str, ...],
    ttl: float | None,
    owner: str | None,
    config: str | None,
    data: str | None,
) -> None:
    """Create a token and print it.

    The token is printed only once. It can do only what both its owner and --scope allow.

    With `issue` in its scope, a token can create further tokens, such as short-lived tokens for jobs. Those tokens
    cannot have more rights or a longer lifetime than the issuing token, and are revoked with it.

    If no admin can log in, run this command on a node's machine, as the owner of the data directory, with the node's
    --config or --data. The command then authenticates with the node's key. If a new cluster has not formed yet, the
    command waits for 5 seconds, or for --timeout.

    \b
    Examples:
      penstock token add pool --scope pull:forecast --ttl 90d
      penstock token add scheduler --scope push:forecast --scope issue
      penstock token add rescue --of admin --config /etc/penstock/daemon.toml
    """
    with _connect_for_tokens(options, owner, config, data) as client:
        token_text = client.users.add_token(name, scope or None, ttl, owner)

    if config is not None or data is not None:
        # Put the broker's advertised address in the token. The address that this command connected to, such as 0.0.0.0,
        # may not work from other machines.
        # `load_existing_config` returns the file's path and the settings.
        advertised_address = (find_data_directory(load_existing_config(config, data)[1]) / ADDRESS_FILE).read_text()
        token_text = str(Token.parse(token_text)._replace(address=Address.parse(advertised_address)))

    if options.json:
        output.print_json({"name": name, "token": token_text})
    else:
        output.print_line(token_text)


def _connect_for_tokens(options: Options, owner: str | None, config: str | None, data: str | None) -> Any:
    """Connect as usual, or with the local node's key if --config or --data is given."""
    if config is None and data is None:
        return options.connect()
    if owner is None:
        raise InvalidArgument("--of is missing", "a node's key has no user, so name the token's owner with --of USER")
    return _connect_as_node(options, config, data)


@token.command(name="list")
@click.argument("owner", metavar="[USER]", required=False)
@click.pass_obj
def list_tokens(options: Options, owner: str | None) -> None:
    """List tokens.

    Lists your own tokens. For admins, lists the tokens of USER, or of all users.

    Columns: user, name, scope, created, expires, issuer (the token that created this token), fingerprint (distinguishes
    tokens with the same name in `penstock audit list`).
    """
    with options.connect() as client:
        output.print_rows(map(_make_token_row, client.users.tokens(owner)), TOKEN_COLUMNS, options.json)


@token.command(name="delete")
@name_argument
@owner_option
@config_option
@data_option
@click.pass_obj
def delete_token(options: Options, name: str, owner: str | None, config: str | None, data: str | None) -> None:
    """Revoke a token and all tokens created with it.

    Their connections are closed immediately, and their leases are released. With --config or --data, the command
    authenticates with the key of the node on this machine, as `penstock token add` does.
    """
    with _connect_for_tokens(options, owner, config, data) as client:
        admin_keeps_access = client.users.revoke_token(name, owner)
        output.print_item({"revoked": name}, options.json)
    if not admin_keeps_access:
        output.print_note(
            "Passwords are switched off, and no admin has a token left that lasts for a week. Create one before your "
            "login expires: penstock token add NAME"
        )


def _make_token_row(info: TokenInfo) -> dict[str, Any]:
    row: dict[str, Any] = output.jsonable(info)
    return row | {"created": output.time_of(info.created_ms), "expires": output.time_of(info.expires_ms)}
