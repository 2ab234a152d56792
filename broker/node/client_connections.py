"""Maps client connections to sessions. `hello` opens or resumes a session, and `bye` ends it.

A session is replicated, and survives lost connections and failovers. A connection is known only to this node, which
identifies it by its route.

If authentication is enabled, the broker knows the key of each connection, and `caller` returns the key's owner. The key
is checked on every request, so a revoked or expired key stops working on open connections too. `access.realm` is set if
authentication is enabled.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from random import Random
from typing import Any

from ...common.errors import NotFound, ProtocolError, SessionExpired, Unauthenticated, shown
from ...common.sockets.curve import raw
from ...peers import commands as cmd
from ...peers.raft.core import Raft
from ...protocol import wire
from ...protocol.access import ANYONE, OF_SCOPE, TOKEN, Rule
from ...protocol.operations import OPERATIONS
from ...protocol.version import KEEPING_PROTOCOL, PROTOCOLS, VERSION
from ..state.access import NODE_CALLER, NODE_USER, AccessTable, Caller, Key
from ..state.sessions import WINDOW, Session
from ..state.state import State
from ..state.submitter_rights import classify_key
from .housekeeping import Housekeeping
from .limit_checks import check_sessions
from .turn_context import TurnContext

SESSION_TOKEN = re.compile(r"([0-9a-f]{1,16})-([0-9a-f]{16})")


@dataclass
class Connection:
    """A client connection whose hello was accepted at the time `since_ms`."""

    session: int
    since_ms: int


def check_hello(request: wire.Request, has_users: bool) -> dict[str, Any]:
    """Check and return the arguments of a hello request. Raises ProtocolError, InvalidArgument or Unauthenticated."""
    version = request.args.get("version")
    if version != wire.VERSION:
        raise ProtocolError(
            f"version is {shown(version)}; this broker speaks {wire.VERSION}", "use a client of a matching version"
        )
    args = OPERATIONS["hello"].check(request.args)
    if "user" in args or "password" in args:
        if has_users:
            raise Unauthenticated("hello has a user or a password", "passwords are not sent: connect with a key")
        raise Unauthenticated("this broker has no users", "leave out the user and the password")
    return args


class ClientConnections:
    """The client connections of this node.

    `keys` maps each connection to its public key. `node_keys` holds the public keys of the nodes, which have every
    right. The broker's loop keeps both up to date.
    """

    def __init__(
        self,
        context: TurnContext,
        housekeeping: Housekeeping,
        random: Random,
        node_info: dict[str, Any],
        keys: Mapping[bytes, bytes],
        node_keys: AbstractSet[bytes],
    ) -> None:
        self.context = context
        self.housekeeping = housekeeping
        self.random = random
        self.node_info = node_info
        self.keys = keys
        self.node_keys = node_keys
        self._connections: dict[bytes, Connection] = {}

    def caller(self, route: bytes, rule: Rule) -> Caller | None:
        """Return the user and rights of this connection, or None if authentication is disabled. Raises Unauthenticated.

        `rule` is the operation's permission rule, which says whether a recently expired key is still accepted.
        """
        access = self.context.state.access
        if not access.realm:
            return None

        caller = self._find_caller(access, route)
        if caller is None:
            raise Unauthenticated("this connection was not made with a known key", "log in: penstock login ADDRESS")
        if caller.expires_ms is not None and caller.expires_ms <= self.context.wall_ms:
            # Some operations accept an expired key for as long as a lease can last, so that the client can finish its
            # work.
            grace_ms = self.context.limits.lease_max_ms if rule.expired else 0
            if caller.expires_ms + grace_ms <= self.context.wall_ms:
                name = key.name if (key := access.keys.get(caller.public)) and key.kind == TOKEN else ""
                hint = f"make a new token in place of {name!r}" if name else "log in again, or make a new token"
                raise Unauthenticated(f"the key of {caller.name} has expired", hint)
        return caller

    def _find_caller(self, access: AccessTable, route: bytes) -> Caller | None:
        public = self.keys.get(route)
        if public is None:
            return None
        return NODE_CALLER if public in self.node_keys else access.caller(public)

    def key_of(self, route: bytes) -> Key | None:
        """Return the user key that a connection was made with, or None for a node's key or if there are no users."""
        public = self.keys.get(route, b"")
        return None if public in self.node_keys else self.context.state.access.keys.get(public)

    def is_node_key(self, public: bytes) -> bool:
        """Return whether this is a node's key. Removed nodes count too, because their pools still try to connect."""
        if public in self.node_keys:
            return True
        return any(address.key and raw(address.key) == public for address in self.context.state.addresses.values())

    def payer_of(self, route: bytes) -> int | bytes:
        """Return whom a connection's requests are charged to when the node shares its time fairly.

        This is the user's id, or the connection itself if it has no user.
        """
        key = self.key_of(route)
        return route if key is None else key.user

    def find_affected(self, old_access: AccessTable, access: AccessTable) -> tuple[list[bytes], list[bytes]]:
        """Compare two access tables. Return the connections whose key was revoked, and those whose rights changed."""
        revoked: list[bytes] = []
        changed: list[bytes] = []
        has_only_new_keys = (old_access.users, old_access.roles) == (
            access.users,
            access.roles,
        ) and old_access.keys.keys() <= access.keys.keys()
        if has_only_new_keys:
            return revoked, changed  # Keys were only added, typically by a login, so no connection is affected.

        for route in self.keys:
            caller = self._find_caller(access, route)
            old_caller = self._find_caller(old_access, route)
            if caller is None:
                revoked.append(route)
            elif old_caller is None or old_caller.grants != caller.grants:
                changed.append(route)
        return revoked, changed

    def sessions_of(self, routes: Sequence[bytes]) -> list[int]:
        """Return the live sessions of these connections, except sessions that another connection has taken over."""
        known_routes = {*routes} & self._connections.keys()
        if not known_routes:
            return []
        other_sessions = {
            connection.session for route, connection in self._connections.items() if route not in known_routes
        }
        session_ids = {self._connections[route].session for route in known_routes}
        return sorted((session_ids - other_sessions) & self.context.state.sessions.keys())

    def routes_of(self, session_id: int) -> list[bytes]:
        """Return the connections of a session.

        An old connection may still be listed after the client has reconnected.
        """
        return [route for route, connection in self._connections.items() if connection.session == session_id]

    def list_clients(
        self, args: dict[str, Any], address_of: Callable[[bytes], str | None], waiting_of: Callable[[int], int]
    ) -> dict[str, Any]:
        """Return one page of the connected clients, one item per session.

        `waiting_of` returns the number of waiting requests of a session. Everything is computed on demand, so ordinary
        requests pay nothing for this list.
        """
        self.context.state.work += len(self._connections)
        latest_routes = {connection.session: route for route, connection in self._connections.items()}
        ids = sorted(id for id in latest_routes.keys() & self.context.state.sessions.keys() if id > args["after"])
        items = [
            self._describe_client(latest_routes[id])
            | {"address": address_of(latest_routes[id]), "waiting": waiting_of(id)}
            for id in ids[: args["limit"]]
        ]
        return {"items": items, "more": len(ids) > len(items)}

    def _describe_client(self, route: bytes) -> dict[str, Any]:
        """Return the item of the client list that describes one connection and its session."""
        connection = self._connections[route]
        access = self.context.state.access
        session = self.context.state.sessions[connection.session]
        key = self.key_of(route)
        caller = self._find_caller(access, route) if access.realm else None
        return {
            "session": session.id, "client": session.client,
            "user": None if caller is None else caller.user_name,
            "kind": None if caller is None else caller.kind,
            "token": key.name if key is not None and key.kind == TOKEN else None,
            # Convert the time of the hello to wall-clock time.
            "since_ms": self.context.wall_ms - self.context.now_ms + connection.since_ms, "leased": session.leased,
        }  # fmt: skip

    def kick(self, session_id: int) -> cmd.EndSession:
        """Return the command that ends a session as if its client had closed it. Raises NotFound."""
        # `EndSession` would raise SessionExpired for an unknown id, which would suggest that the caller's own session
        # has ended.
        if session_id not in self.context.state.sessions:
            raise NotFound(f"there is no client {session_id}", "look at the list of clients for its id")
        return cmd.EndSession(session_id, False)

    def find_ended_sessions(self) -> list[int]:
        """Return the ids of sessions that have ended, for example with their user, but are still tracked here."""
        return [id for id in self.housekeeping.last_request_ms if id not in self.context.state.sessions]

    def session_of(self, route: bytes, op: str) -> Session:
        """Return a connection's session, and record that the session has just sent a request.

        Raises ProtocolError before hello, and SessionExpired if the session has ended.
        """
        connection = self._connections.get(route)
        if connection is None:
            raise ProtocolError(f"{shown(op)} before hello", wire.HELLO_FIRST)
        session = self.context.state.sessions.get(connection.session)
        if session is None:
            raise SessionExpired("the session has ended", "send hello without a session to open a new one")
        self.housekeeping.last_request_ms[session.id] = self.context.now_ms
        return session

    def hello(self, route: bytes, request: wire.Request, request_crc: int) -> Session:
        """Open a session, or resume the session whose token is in the request. Send the reply and return the session.

        A client with an expired key can only resume, so that it can finish its leased messages. `request_crc` is the
        request's checksum, with which a repeated request is recognized.
        """
        sequence = request.sequence
        context = self.context
        args = check_hello(request, bool(context.state.access.realm))
        token = args.get("session")
        # To resume, the rule for `hello` applies, which accepts a recently expired key. The rule ANYONE does not.
        caller = self.caller(route, ANYONE if token is None else OPERATIONS["hello"].rule)
        user = NODE_USER if caller is None else caller.user

        if token is None:
            check_sessions(context.state, context.limits, caller)
            secret = f"{self.random.getrandbits(64):016x}"
            rights = classify_key(caller) if context.state.protocol >= KEEPING_PROTOCOL else ""
            # The command has no session or sequence number yet. The new session's id is the index of its log entry.
            context.propose(0, 0, cmd.OpenSession(secret, args["client"], max(0, sequence), user, rights))
            session = context.state.sessions[context.state.applied]
        else:
            session = self._resume(token, user, classify_key(caller))
            # Use up the request's sequence number, unless the request is a repeat.
            if sequence > 0 and session.recall(sequence) is None:
                # The command has an empty payload.
                context.propose(session.id, sequence, cmd.UseSequence(), b"", request_crc)

        # Attach the connection to the session, which no longer counts as disconnected.
        self._connections[route] = Connection(session.id, context.now_ms)
        self.housekeeping.disconnected.pop(session.id, None)
        self.greet(route, args)
        self.housekeeping.last_request_ms[session.id] = context.now_ms
        context.reply(route, sequence, self.make_hello_reply(session))
        return session

    def greet(self, route: bytes, args: Mapping[str, Any]) -> None:
        """Record that a connection's hello was accepted."""
        self.context.greeted.append(route)
        if args["progress"]:
            self.context.surroundings.listeners.add(route)

    def make_hello_reply(self, session: Session | None) -> dict[str, Any]:
        """Build the reply to a hello. `session` is None for a read-only connection."""
        limits = self.context.limits
        return {
            "session": None if session is None else session.token, "last": 0 if session is None else session.last,
            "node": self.node_info["node"], "cluster": self.node_info["cluster"], "primary": self.node_info["primary"],
            "release": VERSION, "revision": self.revision, **self.describe_nodes(), **self._describe_term(session),
            "limits": {
                "max_message": limits.max_message, "max_batch": limits.max_batch, "window": WINDOW,
                "session_timeout_ms": limits.session_timeout_ms, "parked": limits.parked,
                "max_value": limits.max_value, "max_body": limits.max_body,
            },
            **({"files": files} if (files := self.context.surroundings.files) else {}),
        }  # fmt: skip

    def _describe_term(self, session: Session | None) -> dict[str, Any]:
        """Return where the primary's term began. A read-only connection to a cluster outlasts terms, and gets none."""
        raft = self.context.raft
        is_primary = raft.is_primary and self.context.state.term_ms < math.inf
        if not is_primary or (session is None and len(raft.members.everyone) > 1):
            return {}
        is_forced = raft.member_history[-1][0] == raft.term_start - 1 > 0  # `force-new` has added one entry.
        return {"term": [raft.term_start - is_forced, self.context.state.term_ms]}

    @property
    def revision(self) -> int:
        """The client protocol revision that all nodes support, since the client may be served by another node next."""
        return PROTOCOLS[self.context.state.protocol].revision

    def describe_nodes(self) -> dict[str, Any]:
        """Return the reply fields that list the client endpoints of all cluster members.

        If authentication is enabled, the fields include the members' public keys and the log index of the last
        membership change.
        """
        raft = self.context.raft
        state = self.context.state
        nodes = nodes_for_clients(raft, state, self.node_info)
        if not state.access.realm:
            return {"nodes": [*nodes]}
        return {"nodes": [*nodes], "keys": [*nodes.values()], "members_index": raft.member_history[-1][0]}

    def _resume(self, token: str, user: int, rights: str) -> Session:
        match = SESSION_TOKEN.fullmatch(token)
        session = self.context.state.sessions.get(int(match[1], 16)) if match else None
        # A narrow token must not take over the session of a key with more rights.
        is_of_caller = session is not None and session.user == user and session.rights in ("", OF_SCOPE, rights)
        if session is None or match is None or session.secret != match[2] or not is_of_caller:
            raise SessionExpired("there is no such session, or it has ended", "send hello without a session")
        return session

    def bye(self, route: bytes, session: Session, sequence: int, request_crc: int) -> bool:
        """End the session. Return False if the request is a repeat, in which case it gets the original reply."""
        if sequence <= 0:
            raise ProtocolError(
                f"bye needs a positive sequence number, not {sequence}", "number the changes of a session 1, 2, 3 ..."
            )

        answer = session.recall(sequence, request_crc)
        is_new = answer is None
        if answer is None:
            # False means that the session was closed and has not expired.
            answer = self.context.propose(session.id, sequence, cmd.EndSession(session.id, False))
        self.context.answer(route, sequence, answer)
        return is_new

    def end_session(self, session_id: int) -> None:
        """Stop tracking a session that has ended. Its connection may open a new session."""
        self.housekeeping.last_request_ms.pop(session_id, None)
        self.housekeeping.disconnected.pop(session_id, None)

    def forget(self, routes: Sequence[bytes], now_ms: int) -> None:
        """Forget closed connections.

        Their sessions remain, but a client that does not reconnect soon loses its leases.
        """
        self.context.surroundings.listeners.difference_update(routes)
        ended = {self._connections.pop(route).session for route in routes if route in self._connections}
        without_bye = ended & self.context.state.sessions.keys()
        if without_bye:
            # Start the reconnect timeout for the sessions that have no other connection.
            connected = {connection.session for connection in self._connections.values()}
            until_ms = now_ms + self.context.limits.reconnect_timeout_ms
            self.housekeeping.disconnected.update(dict.fromkeys(sorted(without_bye - connected), until_ms))


def nodes_for_clients(raft: Raft, state: State, node_info: dict[str, Any]) -> dict[str, str]:
    """Return a dictionary that maps each member's client endpoint to its public key."""
    addresses = state.addresses | raft.addresses
    member_addresses = [addresses[node] for node in raft.members.everyone if node in addresses]
    return {address.client: address.key for address in member_addresses} or {
        node_info["primary"]: node_info.get("key", "")
    }
