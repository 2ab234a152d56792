"""Passes the users' public keys to the `ConnectionGate`, which admits clients, and creates a new broker's first user.

The first primary creates the user `admin`. The random password is kept in the file `admin.login` in the data directory
until the password is changed. To choose the password yourself, for example in a container, set
PENSTOCK_ADMIN_PASSWORD_FILE to a file that contains it.

The file `address` in the data directory contains the string that clients use to find and authenticate the nodes.

The realm is a random string that the cluster gets with its first user, so `access.realm` is empty if there are no
users.
"""

import logging
import os
import secrets

from ...common.errors import InvalidArgument
from ...common.sockets.curve import raw
from ...common.text.decoding import read_text
from ...peers import commands as cmd
from ...protocol.access import PASSWORD
from ...protocol.users.addresses import ADDRESS_FILE, LOGIN_FILE, Address
from ...protocol.users.passwords import check_password, password_keys
from ..node.client_connections import nodes_for_clients
from ..node.node import Node
from ..state.access import AccessTable
from ..storage.data_folder import StartError
from ..storage.late_files import LateFiles
from .client_socket import ClientSocket

# The name and id of the first user.
ADMIN = "admin"
ADMIN_ID = 1
PASSWORD_VARIABLE = "PENSTOCK_ADMIN_PASSWORD_FILE"
PASSWORD_BYTES = 15  # This many random bytes give a password of 20 characters.
logger = logging.getLogger("penstock.clients")


class ClientAccess:
    """Keeps the set of accepted client keys in sync with the replicated state.

    Call `sync` in every iteration of the main loop, and before any reply. `public_key` is this node's public key.
    """

    def __init__(self, node: Node, client_socket: ClientSocket, public_key: str, files: LateFiles) -> None:
        """Derive the initial admin user's credentials if there are no users yet. This takes about half a second.

        Raises StartError if the password file is unreadable or invalid.
        """
        self._node = node
        self._client_socket = client_socket
        self._public_key = node.surroundings.node_info["key"] = public_key
        self._files = files
        self._synced_state: tuple[object, ...] = ()  # The inputs of the last `sync`, to detect changes.
        self._passwords: set[bytes] = set()  # The public keys derived from the first user's password.
        self._knows_all_keys = False  # Whether this node's state is recent enough to refuse unknown keys.
        self._first_user_command: cmd.Secure | None = None
        self._password = ""  # The first user's generated password, until that user exists.
        self._has_proposed = False  # Whether this node has proposed the command that creates the initial admin user.
        if not node.context.state.access.realm:
            self._first_user_command, self._password = _make_first_user()

    def sync(self) -> None:
        """Update the accepted client keys and the `address` file, and propose the initial admin user if needed."""
        node = self._node
        raft = self._node.raft
        state = self._node.context.state

        if not self._knows_all_keys:
            # The keys are complete enough once this node has committed an entry as the primary, or knows that another
            # node is the primary (`raft.primary` is 0 while that is unknown). A replica may still lack the newest keys
            # and refuse a client. That is harmless, because clients try all nodes and the primary has the keys.
            self._knows_all_keys = raft.has_committed or raft.primary not in (0, raft.node)

        needs_first_user = not state.access.realm and self._first_user_command is not None and raft.has_committed
        # Write the password file before proposing the user, so that a crash cannot lose the password.
        if needs_first_user and node.first_user is None and self._ensure_password_file():
            node.first_user = self._first_user_command
            self._has_proposed = True

        # The rest is necessary only if the users or the cluster's members have changed. The last item of
        # `member_history` is (log index, members) for the latest membership change.
        current_state = state.access, self._knows_all_keys, raft.member_history[-1]
        if current_state == self._synced_state:
            return
        self._synced_state = current_state

        # Write the address file. `nodes` maps each node's endpoint to its public key.
        nodes = nodes_for_clients(raft, state, node.surroundings.node_info)
        if state.access.realm:
            self._on_users_changed(state.access)
            self._files.write(ADDRESS_FILE, f"{Address(state.access.realm, nodes, raft.member_history[-1][0])}\n")

        # Update the set of the nodes' own keys.
        old_node_keys = {*node.surroundings.node_keys}
        node_keys = {raw(key) for key in (self._public_key, *nodes.values()) if key}
        node.surroundings.node_keys.clear()
        # Update the set in place, because other objects hold a reference to it.
        node.surroundings.node_keys.update(node_keys)

        # Give the gate the new keys, and close the connections that use the key of a removed node.
        gate = self._client_socket.gate
        # Node keys come last, so that a user cannot override one by adding the same key.
        gate.keys = node.collect_accepted_keys() | dict.fromkeys(node_keys)
        gate.caller_of = lambda public: None if public in node_keys else state.access.caller(public)
        gate.knows_all_keys = self._knows_all_keys and bool(state.access.realm)
        self._client_socket.cut(
            name for name, key in node.surroundings.keys.items() if key in old_node_keys - node_keys
        )

    def _ensure_password_file(self) -> bool:
        return not self._password or self._files.write(LOGIN_FILE, f"{self._password}\n")

    def _on_users_changed(self, access: AccessTable) -> None:
        """Handle a change of users, and discard what was kept for creating the first user.

        The file with the initial password is deleted once that password is no longer valid. If this node has just
        created the first user, log where the password is.
        """
        passwords = {public for public, key in access.keys.items() if (key.kind, key.user) == (PASSWORD, ADMIN_ID)}
        command = self._first_user_command
        self._first_user_command = None
        had_proposed = self._has_proposed
        self._node.first_user = None

        # The password is obsolete if one of its keys is gone, or if another node has created the first user before this
        # one, with a different realm and password.
        is_password_obsolete = self._passwords - passwords or (
            had_proposed and command is not None and access.realm != command.realm
        )
        if is_password_obsolete:
            self._files.remove(LOGIN_FILE)
        elif had_proposed and self._password:
            logger.info("the first user is %s, with the password in %s", ADMIN, self._files.directory / LOGIN_FILE)

        self._passwords = passwords
        self._password = ""
        self._has_proposed = False


def _make_first_user() -> tuple[cmd.Secure, str]:
    """Return the command that creates the admin user, and the generated password ("" if it came from a file)."""
    path = os.environ.get(PASSWORD_VARIABLE)
    password = secrets.token_urlsafe(PASSWORD_BYTES)
    if path is not None:
        try:
            password = read_text(path).rstrip("\r\n")
            check_password(password)
        except (OSError, InvalidArgument) as error:
            raise StartError(f"{PASSWORD_VARIABLE} is {path}: {error}", "give a file with a password") from error
    realm = secrets.token_hex(16)
    command = cmd.Secure(realm, ADMIN, raw(password_keys(realm, ADMIN, password).public))
    return command, "" if path else password
