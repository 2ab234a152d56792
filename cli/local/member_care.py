"""Keeps the login and the invitation of a node from `--host` or `--join` in step with the cluster's members."""

import logging
import os
import re
import sys
import threading
import time
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from ...broker.config import Config
from ...client import Client
from ...client.login import contexts
from ...client.login.keys import get_published_address
from ...client.types.cluster_info import MemberInfo
from ...common.durable_file import write_durably
from ...common.errors import InvalidArgument, NotFound, PenstockError, Unauthenticated
from ...common.text.endpoints import parse
from ...protocol.users.addresses import Token
from ..common import output
from .node_folder import connect_with, node_token
from .pool_token import NAME as POOL_USER
from .port_checks import first_unreachable

log = logging.getLogger("penstock")

NODES: Final = 3
ADMIN: Final = "admin"  # The name of the first user, and of the role.
INVITATION: Final = "invitation"  # The name of the token, and of its file in the data directory.
LOGIN_TOKEN_NAME: Final = "penstock-node-{}"  # The name of the token for the person who runs a node.
CONNECT_TIMEOUT_S: Final = 15.0
POLL_INTERVAL_S: Final = 1.0


def host_of(config: Config) -> str:
    """Return the name by which the other nodes know this node's host."""
    return parse(config.cluster.listen).host


class MemberCare:
    """A thread that acts at the node's start, and then sets `has_greeted`. It acts again when the members change."""

    def __init__(self, config: Config, key_file: Path, is_founding: bool) -> None:
        self._config = config
        self._key_file = key_file
        self._is_founding = is_founding
        self.is_founding = is_founding  # Unlike `_is_founding`, this stays true.
        self._data = Path(config.node.data)
        self._is_complete = False  # Whether the cluster had all its voters at the last update.
        self.has_greeted = threading.Event()  # This is set after the first update, even if that has failed for good.
        threading.Thread(target=self._run, name="penstock-members", daemon=True).start()

    def _run(self) -> None:
        """Call `_update_tokens` once the broker is ready, and again whenever the cluster's nodes change.

        The node's token contains the addresses of all nodes, so a changed token shows that the nodes have changed.
        """
        handled_token = None
        quiet_until_s = time.monotonic() + CONNECT_TIMEOUT_S
        while True:
            time.sleep(POLL_INTERVAL_S if self.has_greeted.is_set() else POLL_INTERVAL_S / 10)
            token = None
            try:
                token = node_token(self._data, self._key_file)
                if token is not None and token != handled_token:
                    with connect_with(token, 2 * POLL_INTERVAL_S) as client:
                        self._update_tokens(client)
                    handled_token = token
            except (PenstockError, OSError) as error:
                # Retry silently after a temporary error, or if the key is rejected just after the start. Report other
                # errors once.
                is_early = isinstance(error, Unauthenticated) and time.monotonic() < quiet_until_s
                if not (is_early or getattr(error, "retryable", False)):
                    log.warning("the login and the invitation of this node cannot be updated: %s", error)
                    handled_token = token
                    self.has_greeted.set()

    def _update_tokens(self, client: Client) -> None:
        """Save this node's login, and create or revoke invitations to match the size of the cluster.

        When the cluster gets its third voter, revoke all invitations and check that the other nodes are reachable.
        Before that, the first node creates an invitation, and a restarted voter prints how to get another one.
        """
        members = client.cluster().members
        node = self._config.node.id
        save_login(client, node, host_of(self._config), self._is_founding)

        admins = _list_admins(client)
        tokens = [token for token in client.users.tokens() if token.user in admins]
        names = {token.name for token in tokens}

        is_complete = sum(member.voter for member in members) >= NODES
        if is_complete and not self._is_complete:
            for token in tokens:
                if re.fullmatch(rf"{INVITATION}(-\d+)?", token.name):
                    _revoke(client, token.name, token.user)
            (self._data / INVITATION).unlink(missing_ok=True)
            log.info("the cluster has three voting nodes")
            other_members = [member for member in members if member.connected and member.node != node]
            if problem := first_unreachable(
                endpoint for member in other_members for endpoint in (member.endpoint, member.listen, member.publish)
            ):
                log.warning("%s, so the cluster may not survive a failure", problem)
        elif self._is_founding:
            self._invite(client)
        elif (
            len(members) < NODES
            and any(member.voter for member in members if member.node == node)
            and not self.has_greeted.is_set()
        ):
            free_name = next(name for number in count(2) if (name := f"{INVITATION}-{number}") not in names)
            output.print_note(
                f"If you need another invitation for --join, run: penstock token add {free_name} --ttl 1h"
            )

        # These are set last, so that all steps are repeated if a request has failed.
        self._is_complete = is_complete
        self._is_founding = False
        self.has_greeted.set()

    def _invite(self, client: Client) -> None:
        """Create an invitation that is valid for an hour, save it in a file, and tell the user how to use it."""
        token = _replace_token(client, INVITATION, "1h")
        file = self._data / INVITATION
        write_durably(file, f"{token}\n".encode())
        output.print_note(
            "On two more hosts, run this command with `--join -` in place of `--host`, and paste the invitation."
        )
        output.print_note(f"It gives all rights for one hour, so keep it secret. It is in the file {file}.")
        if sys.stderr.isatty():
            sys.stderr.write(f"\n{token}\n\n")


def save_login(client: Client, node: int, host: str, is_new: bool) -> None:
    """Save an admin's login for this node in the local user's login file, and update the cluster's other logins.

    A token is created if `is_new` says that the node is new, or if no login exists yet. The login becomes the current
    one unless another is usable. A realm is the random string that identifies a cluster. If the file cannot be written,
    only log a warning.
    """
    name = _name_login(host)
    address = get_published_address(client._connection)
    try:
        with contexts.changing() as logins:
            # Choose the login's name. `realm_name` is the alternative that includes the start of the realm.
            realm_name = _name_login(f"{address.realm[:6]}-{host}")
            if realm_name in logins.tokens or (
                name in logins.tokens and logins.tokens[name].address.realm != address.realm
            ):
                name = realm_name  # The usual name belongs to an earlier cluster, whose login is never overwritten.

            token = logins.tokens.get(name)
            if is_new or token is None:
                token = _replace_token(client, LOGIN_TOKEN_NAME.format(node))

            current_address = logins.tokens.get(logins.current, token).address
            # Switch to this login if there is no current one, or if the current one is obsolete: it belongs to another
            # cluster, but all its endpoints are now used by this cluster.
            if not logins.current or (
                current_address.realm != address.realm and current_address.nodes.keys() <= address.nodes.keys()
            ):
                logins.current = name

            logins.tokens[name] = token

            # Give all logins of this cluster the current addresses of its nodes.
            cluster_logins = {
                login_name: login for login_name, login in logins.tokens.items() if login.address.realm == address.realm
            }
            logins.tokens |= {
                login_name: login._replace(address=address) for login_name, login in cluster_logins.items()
            }

            # Tell the user of a new node if their commands would still go to another broker.
            if is_new and logins.tokens.get(logins.current, token).address.realm != address.realm:
                output.print_note(
                    f"You are logged in to another broker. To use this one, run: penstock context use {name}"
                )

        if (env_endpoint := os.environ.get("PENSTOCK_ENDPOINT")) and is_new and env_endpoint not in address.nodes:
            output.print_note(
                "Your commands follow PENSTOCK_ENDPOINT. To use this cluster, run: unset PENSTOCK_ENDPOINT"
            )
    except (OSError, InvalidArgument) as error:  # For example, the account of a service has no home directory.
        log.warning("no login was saved, so use `penstock login`: %s", error)


def rename_login(old_host: str, host: str, public_key: str) -> None:
    """Move the login of a node whose host gets a new name, so that `save_login` replaces it."""
    old_name = _name_login(old_host)
    new_name = _name_login(host)
    with suppress(OSError, InvalidArgument), contexts.changing() as logins:  # `save_login` reports these errors.
        if (
            old_name in logins.tokens
            and new_name not in logins.tokens
            and public_key in logins.tokens[old_name].address.nodes.values()
        ):
            logins.tokens[new_name] = logins.tokens.pop(old_name)
            logins.current = new_name if logins.current == old_name else logins.current


def _name_login(host: str) -> str:
    return re.sub(r"[^\w.-]", "-", f"{ADMIN}-on-{host}")[:100]


def revoke_tokens_of(client: Client, member: MemberInfo) -> None:
    """Revoke the tokens that were created for a node that has been removed."""
    if client._connection.credentials is not None:
        # If the node had several confined pools, a number follows the key in the names of the further tokens.
        for token in client.users.tokens():
            if token.user == POOL_USER and token.name.split()[:2] == [POOL_USER, (member.public_key or "")[:16]]:
                _revoke(client, token.name, POOL_USER)
        _revoke_from_owners(client, LOGIN_TOKEN_NAME.format(member.node))


def _replace_token(client: Client, name: str, ttl: str | None = None) -> Token:
    _revoke_from_owners(client, name)
    token = Token.parse(client.users.add_token(name, ttl=ttl, user=_list_admins(client)[0]))
    return token._replace(address=get_published_address(client._connection))


def _list_admins(client: Client) -> list[str]:
    """Return the names of the enabled admins, with the first user first. The broker always keeps one of them."""
    names = (user.name for user in client.users.list() if ADMIN in user.roles and not user.disabled)
    return sorted(names, key=lambda name: (name != ADMIN, name))


def _revoke_from_owners(client: Client, name: str) -> None:
    for token in client.users.tokens():
        if token.name == name and (name != INVITATION or token.user in _list_admins(client)):
            _revoke(client, name, token.user)


def _revoke(client: Client, name: str, user: str) -> None:
    with suppress(NotFound):
        client.users.revoke_token(name, user)
