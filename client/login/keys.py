"""Choosing the key with which a client connects, and creating a key from a password.

The key comes from the arguments, or from the environment: PENSTOCK_TOKEN, PENSTOCK_TOKEN_FILE, or PENSTOCK_CONTEXT (the
name of a login in contexts.toml). Otherwise the current context is used. These keys apply only to the nodes that they
list, so a program can still connect to a private broker without users.

A password is used only to log in. The client then creates a fresh key, which the broker accepts for some hours.
"""

__lazy_modules__ = ["penstock.client.login.far_address", "penstock.protocol.users.passwords"]

import contextlib
import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from ...common.errors import Closed, InvalidArgument, NotFound, Unauthenticated
from ...common.sockets.curve import new_keys, raw
from ...common.text.decoding import read_text
from ...common.text.endpoints import EXAMPLE, read_all
from ...common.text.ssh_addresses import is_ssh, to_reach
from ...protocol import wire
from ...protocol.access import LOGIN, PASSWORD
from ...protocol.users.addresses import Address, Token
from ...protocol.users.passwords import check_password, password_keys
from ..connection.base_connection import BaseConnection
from ..connection.connection import Connection
from ..connection.credentials import Credentials, diagnose_handshake, query_mechanism
from ..session.request import Request
from . import contexts
from .coming_daemon import refuse_unstarted_broker
from .discovery import address_in, find_nodes_at, read_published
from .far_address import address_of, fetch_address_over_ssh

DEFAULT_ENDPOINT = EXAMPLE
KEY_FILE = "run-key:"  # Between the processes of `Executor.cluster`, this prefix and a path stand for an endpoint.
LOG_IN_HINT = "log in again: penstock login"
RENEW_BEFORE_MS = 6 * 3_600_000  # renew a login this long before it expires, which is half of its lifetime
RENEW_AGAIN_MS = 60_000
# An address's `members_index` is the version of its list of nodes. This one is older than any list of the broker.
OUTDATED_MEMBERS_INDEX = -1
REFUSED_PASSWORD_HINT = (
    "check both; if passwords are switched off, or you have none, ask an admin for a token, and log in with that: "
    "penstock login -"
)
NO_KEY_HINT = "give an address with a user and a password, or a token"


def log_in(address: str | Address, user: str, password: str, retry_for_ms: int = 25_000) -> Token:
    """Log in with a password, and return a token with a new key that is valid for some hours.

    This takes half a second. Raises Unauthenticated for a wrong password or an unknown user, and Timeout or NoQuorum.
    """
    new_pair = new_keys()
    with _with_password(address, user, password, retry_for_ms) as connection:
        reply = connection.call("key_add", {"public": raw(new_pair.public), "kind": LOGIN})
        return Token(get_known_address(connection), new_pair.secret, user, reply.body["expires_ms"], is_login=True)


def login(address: str, user: str, password: str) -> str:
    """Log in with a password, and return a token for `connect(token=...)`. This takes half a second.

    The token is valid for 12 hours, and clients that use it renew it.

    Args:
        address: The broker's address (`"penstock1:..."`), as `penstock address` prints it.
        user: The name of the user.
        password: The user's password.

    Raises:
        Unauthenticated: The user is unknown, or the password is wrong.
        Timeout: No node answered.
        NoQuorum: Nodes answer, but there is no primary.
        InvalidArgument: The address is invalid.
    """
    return str(log_in(address, user, password))


def change_password(
    address: str | Address, user: str, password: str, new: str, retry_for_ms: int = 25_000
) -> tuple[str, ...]:
    """Change your own password, which ends all your logins.

    Args:
        address: The broker's address (`"penstock1:..."`), as `penstock address` prints it.
        user: Your user name.
        password: Your current password.
        new: The new password, of at least 12 characters.
        retry_for_ms: How long to keep looking for a node, in milliseconds.

    Returns:
        The names of your tokens, which remain valid.

    Raises:
        Unauthenticated: The user is unknown, or the current password is wrong.
        InvalidArgument: The new password is too short, or the address is invalid.
        Timeout: No node answered.
        NoQuorum: Nodes answer, but there is no primary.
    """
    check_password(new)
    with _with_password(address, user, password, retry_for_ms) as connection:
        realm = get_known_address(connection).realm
        public = raw(password_keys(realm, user, new).public)
        tokens: tuple[str, ...] = connection.call("key_add", {"public": public, "kind": PASSWORD}).body["tokens"]
        return tokens


@contextlib.contextmanager
def _with_password(address: str | Address, user: str, password: str, retry_for_ms: int) -> Iterator[Connection]:
    """Provide a connection that uses the key derived from a password."""
    if isinstance(address, str):
        address = address_of(address)
    secret = password_keys(address.realm, user, password).secret
    credentials = Credentials.of(Token(address, secret, user), "this user and password", REFUSED_PASSWORD_HINT)
    hello = {"version": wire.VERSION, "client": f"login of {user}"}
    connection = Connection([*address.nodes], hello, retry_for_ms, credentials)
    try:
        connection.run(connection.reach())
        yield connection
    finally:
        connection.close()


def get_known_address(connection: BaseConnection) -> Address:
    """Return the broker's address as this connection knows it. Raises Unauthenticated if the broker has no users."""
    if connection.credentials is None:
        raise Unauthenticated("this broker has no users, so it has no address", "clients need only its endpoint")
    nodes = connection.session.known_nodes
    return Address(connection.credentials.token.address.realm, dict(nodes.keys), nodes.members_index)


def get_published_address(connection: BaseConnection) -> Address:
    """Return the broker's address with the endpoints that its nodes advertise.

    This client may reach the nodes at other endpoints, such as tunnels. Raises Unauthenticated if the broker has no
    users.
    """
    address = get_known_address(connection)
    return address._replace(nodes=connection.session.known_nodes.listed or address.nodes)


def resolve(
    endpoint: str | Sequence[str] | None, user: str | None, password: str | None, token: str | None, retry_for_ms: int
) -> tuple[list[str], Credentials | None]:
    """Return the endpoints to connect to, and the credentials, or None if the broker needs none.

    This function takes the arguments of `connect`. `endpoint` gives either plain endpoints or an address, which lists a
    broker's nodes with their public keys. It defaults to PENSTOCK_ENDPOINT, then to the nodes that the credentials
    list, and then to DEFAULT_ENDPOINT. The credentials come from the first of these sources that applies:

    1. The key file of `Executor.cluster`, if the endpoint names one.
    2. A new login with `user` and `password`.
    3. `token`, or the stored login of `user`.
    4. PENSTOCK_TOKEN, then PENSTOCK_TOKEN_FILE, then a stored login.

    Raises InvalidArgument, and the errors of `log_in`.
    """
    if (key_file := _find_key_file(endpoint)) is not None:
        return _read_key_file(key_file)

    # At most one of `endpoints` and `address` is set.
    endpoints, address = _parse_endpoints(endpoint, "endpoint")
    if endpoint is None and (text := os.environ.get("PENSTOCK_ENDPOINT", "").strip()):
        endpoints, address = _parse_endpoints(text, "PENSTOCK_ENDPOINT")

    if password is None:
        return _resolve_with_existing_key(endpoints, address, user, token)

    if token is not None or not user:
        raise InvalidArgument("a password needs a user, and a token needs neither", NO_KEY_HINT)
    login = log_in(address or _find_address(endpoints), user, password, retry_for_ms)
    credentials = Credentials.of(login, "this login", LOG_IN_HINT)
    # The new key is for this client alone. `is_own` makes the client revoke it when it closes.
    return [*login.address.nodes], replace(credentials, is_own=True)


def _resolve_with_existing_key(
    endpoints: list[str], address: Address | None, user: str | None, token: str | None
) -> tuple[list[str], Credentials | None]:
    """Return the result of `resolve` for a caller without a password, who may have a token or a stored login."""
    credentials = _choose_credentials(user, token, endpoints, address)
    # Only a broker with users has an address. The realm identifies the broker that a key belongs to.
    if address is not None and (credentials is None or credentials.token.address.realm != address.realm):
        raise InvalidArgument("this address needs a user", f"{NO_KEY_HINT}; or log in first: penstock login ADDRESS")
    if credentials is None:
        endpoints = endpoints or [DEFAULT_ENDPOINT]
        refuse_unstarted_broker(endpoints)
        return endpoints, None

    # Decide which of the broker's nodes to connect to.
    if endpoints:
        target_address = _restrict_address(credentials, endpoints, is_token_explicit=token is not None)
        if not target_address.nodes:  # the key is not meant for these endpoints
            return endpoints, None
    elif address is not None:
        target_address = address
    else:
        target_address = _find_default_address(credentials)

    has_unlisted_nodes = not target_address.nodes.keys() <= credentials.token.address.nodes.keys()
    if has_unlisted_nodes:  # The token's list may be out of date, so let `remember` replace it with the broker's.
        target_address = target_address._replace(members_index=OUTDATED_MEMBERS_INDEX)
    return [*target_address.nodes], credentials.at(target_address)


def _choose_credentials(
    user: str | None, token: str | None, endpoints: list[str], address: Address | None
) -> Credentials | None:
    """Return the credentials of the token, else of the user's stored login, else the default ones, if any."""
    if token is not None:
        if user is not None:
            raise InvalidArgument("user and token are both given", "a token belongs to a user: give one of them")
        return Credentials.of(Token.parse(token))
    if user is not None:
        return _find_user_login(user, endpoints, address)
    return _find_credentials(endpoints, address)


def _restrict_address(credentials: Credentials, endpoints: list[str], is_token_explicit: bool) -> Address:
    """Return the address of the credentials' broker with only the nodes that the caller named."""
    token_address = credentials.token.address
    if is_token_explicit:
        return token_address._replace(nodes=_find_node_keys(endpoints, credentials))

    keys = token_address.nodes
    listed_nodes = {endpoint: keys[endpoint] for endpoint in endpoints if endpoint in keys}
    return token_address._replace(nodes=listed_nodes or find_nodes_at(endpoints, credentials))


def _find_default_address(credentials: Credentials) -> Address:
    """Return the address to connect to if the caller has named no broker."""
    if credentials.context:
        return find_current_address(contexts.load(), credentials.context)
    return credentials.token.address


def _find_key_file(endpoint: str | Sequence[str] | None) -> str | None:
    """Return the path of the key file that stands for the endpoint, or None for any other endpoint."""
    if endpoint is None:
        endpoint = os.environ.get("PENSTOCK_ENDPOINT", "")
    if isinstance(endpoint, list | tuple) and len(endpoint) == 1:
        endpoint = endpoint[0]
    if isinstance(endpoint, str) and endpoint.startswith(KEY_FILE):
        return endpoint.removeprefix(KEY_FILE)
    return None


def _read_key_file(path: str) -> tuple[list[str], Credentials]:
    """Return the endpoints and credentials for the broker of `Executor.cluster`.

    The key comes from a file, so the calls can still use the user's own tokens and logins.
    """
    try:
        with open(path) as file:
            token = Token.parse(file.read())
    except OSError as error:
        raise Closed(f"{path} cannot be read: {error.strerror}", "the program of this study has ended") from error
    return [*token.address.nodes], Credentials.of(token, "the key of this run", "its program has ended")


def default_endpoints(user: str | None = None) -> list[str]:
    """Return the endpoints that `connect` uses by default. Raises InvalidArgument, NotFound or Unauthenticated."""
    return resolve(None, user, None, None, 0)[0]


def _parse_endpoints(endpoint: str | Sequence[str] | None, name: str) -> tuple[list[str], Address | None]:
    """Parse the `endpoint` argument of `connect`.

    Returns (endpoints, None) for one or more endpoints, ([], address) for a broker's address or its URL, and ([], None)
    for None. `name` is what error messages call the argument.
    """
    if endpoint is None:
        return [], None
    texts = [endpoint] if isinstance(endpoint, str) or not isinstance(endpoint, Sequence) else list(endpoint)
    if len(texts) == 1 and isinstance(texts[0], str) and (address := address_in(texts[0])) is not None:
        return [], address
    if not texts:
        raise InvalidArgument(f"{name} is {endpoint!r}", f'give one or more such as "{EXAMPLE}"')
    endpoints = read_all(texts, name, to_reach)  # This validates and normalizes each endpoint.
    return [*dict.fromkeys(endpoints)], None  # without duplicates


def _find_node_keys(endpoints: list[str], credentials: Credentials) -> dict[str, str]:
    """Return the public key of the node at each endpoint.

    Nodes that joined after the token was created are left out, because the client learns their keys from the others.
    If the token has a single node, an endpoint given in its place gets its key, since the endpoint may be a tunnel.
    """
    nodes = credentials.token.address.nodes
    # The key for a tunnel is known only if the token has exactly one node.
    only_key = next(iter(nodes.values())) if len(nodes) == 1 else None
    # An endpoint may be a tunnel if it uses SSH, or if the token lists none of the endpoints.
    tunnels = {endpoint: only_key for endpoint in endpoints if is_ssh(endpoint) or nodes.keys().isdisjoint(endpoints)}
    # Prefer the key that the token lists for the endpoint, and leave out the endpoints that have no key yet.
    keys = {endpoint: key for endpoint in endpoints if (key := nodes.get(endpoint, tunnels.get(endpoint))) is not None}

    # Check whether the remaining endpoints are the token's nodes under other names.
    if unknown := [endpoint for endpoint in endpoints if endpoint not in keys]:
        keys |= find_nodes_at(unknown, credentials)

    if not keys:
        raise InvalidArgument(f"the token has no key for {unknown[0]}", f"add one of its nodes: {', '.join(nodes)}")
    return keys


def find_current_address(stored: contexts.Contexts, name: str) -> Address:
    """Return the current address of the broker that the stored login `name` belongs to.

    If none of the stored nodes answers, the address is downloaded from the URL at which it is published. Raises
    NotFound.
    """
    address = stored.token(name).address
    url = stored.published.get(name)
    # `query_mechanism` returns a node's security mechanism if the node answers.
    if url is None or any(map(query_mechanism, address.nodes)):
        return address
    published = read_published(url)
    return published if published.realm == address.realm else address


def _find_address(endpoints: list[str]) -> Address:
    """Return the address of the broker at these endpoints, from a stored login or through SSH.

    Raises an error if the address cannot be found.
    """
    # Use the first stored login that lists one of the endpoints. Without endpoints, any login will do.
    for token in contexts.load().tokens.values():
        if not endpoints or token.address.nodes.keys() & {*endpoints}:
            return token.address

    endpoint = endpoints[0] if endpoints else DEFAULT_ENDPOINT
    if is_ssh(endpoint):
        return fetch_address_over_ssh(endpoint)
    # Without the node's key, the login could go to an impostor. So do not log in, and probe the node only to choose the
    # error message.
    probe = Credentials.of(Token(Address("", {}), new_keys().secret))
    raise diagnose_handshake(endpoint, probe) or InvalidArgument(
        f"{endpoint} does not say which key the broker has",
        "give its address (penstock1:...), which `penstock address` shows on that machine",
    )


def _find_user_login(user: str, endpoints: list[str], address: Address | None) -> Credentials:
    """Return this user's stored login for the broker, preferring the current context.

    Raises Unauthenticated if there is none.
    """
    stored = contexts.load()
    # False sorts before True, so the current context comes first.
    for name, token in sorted(stored.tokens.items(), key=lambda item: item[0] != stored.current):
        nodes = token.address.nodes
        realm = token.address.realm
        has_endpoint = not endpoints or not nodes.keys().isdisjoint(endpoints)
        if token.user == user and has_endpoint and (address is None or address.realm == realm):
            return _credentials_of_context(stored, name)

    location = f" at {endpoints[0]}" if endpoints else ""
    raise Unauthenticated(
        f"{user} has not logged in{location}",
        f"penstock login ADDRESS --user {user}; a broker without users needs no user",
    )


def _find_credentials(endpoints: list[str], address: Address | None) -> Credentials | None:
    """Return the credentials from the environment or from contexts.toml, or None if there are none."""
    text = os.environ.get("PENSTOCK_TOKEN")
    source = "the token in PENSTOCK_TOKEN"
    if not text and (file := os.environ.get("PENSTOCK_TOKEN_FILE")):
        source = f"the token in {file}"
        try:
            text = read_text(file)
        except OSError as error:
            raise InvalidArgument(
                f"cannot read PENSTOCK_TOKEN_FILE {file}: {error}", "give a file with a token"
            ) from error

    if text:
        return Credentials.of(Token.parse(text), source)

    try:
        return _find_stored_login(address)
    except (InvalidArgument, NotFound) as error:
        # An unusable stored login is an error only if the user has asked for it, or the broker needs it.
        is_context_misspelt = isinstance(error, NotFound) and bool(os.environ.get("PENSTOCK_CONTEXT"))
        if is_context_misspelt or address is not None or _needs_stored_login(endpoints):
            raise
        return None


def _needs_stored_login(endpoints: list[str]) -> bool:
    """Return whether a connection to `endpoints` needs the stored login. Call this if that login is unusable.

    The login is needed if it lists one of the endpoints, or if a node asks for a key, which means that its security
    mechanism is CURVE.
    """
    try:
        login_endpoints = contexts.read_endpoints()
    except InvalidArgument, NotFound:
        if not endpoints:  # Only the login could say which broker is meant.
            return True
        login_endpoints = []
    # A node that the login lists must prove its identity, even if it claims to have no users.
    is_broker_of_login = any(not endpoints or endpoint in endpoints for endpoint in login_endpoints)
    return is_broker_of_login or "CURVE" in map(query_mechanism, endpoints or [DEFAULT_ENDPOINT])


def endpoints_despite_login(endpoint: Sequence[str]) -> list[str] | None:
    """Return the endpoints for a command that needs no login, if the stored login cannot be used.

    Returns None if the stored login is fine, or if a token takes its place. Raises InvalidArgument or NotFound if
    `endpoint` is invalid, or if it is empty and the stored login does not reveal its broker.
    """
    if os.environ.get("PENSTOCK_TOKEN") or os.environ.get("PENSTOCK_TOKEN_FILE"):
        return None
    endpoints, address = _parse_endpoints(endpoint or None, "endpoint")
    try:
        _find_stored_login(address)
    except InvalidArgument, NotFound:
        if address is not None:
            return [*address.nodes]
        return endpoints or contexts.read_endpoints() or [DEFAULT_ENDPOINT]
    return None


def _find_stored_login(address: Address | None) -> Credentials | None:
    """Return the current login, or the login for `address`. Raises InvalidArgument or NotFound."""
    stored = contexts.load()
    name = os.environ.get("PENSTOCK_CONTEXT") or stored.current
    if address is not None and (name not in stored.tokens or stored.tokens[name].address.realm != address.realm):
        name = next((name for name, token in stored.tokens.items() if token.address.realm == address.realm), "")
    return _credentials_of_context(stored, name) if name else None


def _credentials_of_context(stored: contexts.Contexts, name: str) -> Credentials:
    token = stored.token(name)
    kind, remedy = ("key", LOG_IN_HINT) if token.is_login else ("token", "ask for a new token")
    return Credentials.of(token, f"the {kind} of context {name}", remedy, name)


def remember(connection: BaseConnection) -> None:
    """After connecting, save newly learned nodes to contexts.toml, and schedule the renewal of a login.

    A login is a key that expires after some hours unless it is renewed. `members_index` is the version of a list of
    nodes, and grows when nodes join or leave.
    """
    credentials = connection.credentials
    session = connection.session
    if credentials is None:
        return

    known_nodes = session.known_nodes
    token_address = credentials.token.address
    # Save the nodes if their list is newer than the token's. A negative index is OUTDATED_MEMBERS_INDEX: the client has
    # connected through an endpoint that the token does not list. That may be a one-time tunnel, which must not be
    # saved, so the broker has to list the endpoint.
    if known_nodes.members_index > token_address.members_index and (
        token_address.members_index >= 0 or session.endpoint in known_nodes.listed
    ):
        with contextlib.suppress(OSError):  # If the file is read-only, the next connection learns the nodes again.
            _update_stored_token(credentials, address=get_known_address(connection))

    if credentials.token.is_login and not session.read_only:
        connection.timers.append(Renewal(connection, credentials))
        with connection.lock:
            connection.hurry(connection.timers[-1].due_ms)  # Make the connection wake up in time for the new timer.


class Renewal:
    """A connection timer that renews a login before it expires."""

    def __init__(self, connection: BaseConnection, credentials: Credentials) -> None:
        self._connection = connection
        self._credentials = credentials
        self._schedule(credentials.token.expires_ms or 0)

    def _schedule(self, expires_ms: int) -> None:
        remaining_ms = expires_ms - round(time.time() * 1000)
        self.due_ms = self._connection.now_ms() + max(0, remaining_ms - RENEW_BEFORE_MS)

    def tick(self, now_ms: int) -> None:
        self.due_ms = now_ms + RENEW_AGAIN_MS  # the time of the next attempt, in case this renewal fails
        public = raw(self._credentials.keys.public)
        self._connection.ask(Request("key_add", {"public": public, "kind": LOGIN}, then=self._on_renewed))

    def _on_renewed(self, request: Request) -> None:
        if request.error is None:
            self._schedule(request.body["expires_ms"])
            _update_stored_token(self._credentials, expires_ms=request.body["expires_ms"])


def _update_stored_token(credentials: Credentials, **changes: Any) -> None:
    """Apply `changes` to the token of these credentials in contexts.toml, unless it has since been replaced."""
    name = credentials.context
    if name and contexts.load().tokens.get(name, credentials.token).secret == credentials.token.secret:
        with contexts.changing() as stored:
            if name in stored.tokens:
                stored.tokens[name] = stored.tokens[name]._replace(**changes)
