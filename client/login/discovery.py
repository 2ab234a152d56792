"""Finding a broker whose nodes have moved since the user logged in.

A client connects only to nodes whose keys it knows, so it cannot trust just any source for the new location. It either
reads an address that the administrator publishes, or recognizes a known node by its key at an endpoint that the user
gives.
"""

from typing import Final

import zmq

from ...common.errors import InvalidArgument, NotFound
from ...common.sockets.monitor import socket_event
from ...common.text.endpoints import parse
from ...common.text.ssh_addresses import is_ssh
from ...protocol.users.addresses import ADDRESS_PREFIX, Address
from ..connection.credentials import Credentials, query_mechanism

# the URL schemes for a published address; with http://, an attacker could redirect clients
URLS: Final = ("https://", "file://")
READ_TIMEOUT_S: Final = 10.0
SIZE_MAX: Final = 1 << 20
PROBE_MS: Final = 2_000
# Handshake events that prove that the node has the expected key. FAILED_AUTH counts, because the node must decrypt the
# handshake before it can refuse the user.
KEY_PROVEN_EVENTS: Final = (zmq.EVENT_HANDSHAKE_SUCCEEDED, zmq.EVENT_HANDSHAKE_FAILED_AUTH)
HANDSHAKE_FAILED_EVENTS: Final = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL,
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL,
    zmq.EVENT_DISCONNECTED,
    zmq.EVENT_CLOSED,
)


def is_published(text: str) -> bool:
    """Return whether `text` is a URL from which a broker's address can be downloaded."""
    return text.strip().startswith(URLS)


def address_in(text: str) -> Address | None:
    """Parse `text` as a broker's address ("penstock1:..."), or download the address if `text` is a URL.

    Returns None if `text` is neither. Raises InvalidArgument or NotFound.
    """
    if text.strip().startswith(ADDRESS_PREFIX):
        return Address.parse(text)
    return read_published(text.strip()) if is_published(text) else None


def read_published(url: str) -> Address:
    """Download a broker's address from a URL.

    Raises NotFound if the download fails, and InvalidArgument if the content is not an address.
    """
    from http.client import HTTPException  # imported here because these modules are slow to import
    from urllib.request import urlopen

    try:
        with urlopen(url, timeout=READ_TIMEOUT_S) as response:
            text = response.read(SIZE_MAX).decode("ascii", "replace").strip()
    except (OSError, ValueError, HTTPException) as error:
        raise NotFound(f"cannot read the address at {url}: {error}", "ask the person who publishes it") from error
    if not text.startswith(ADDRESS_PREFIX):
        raise InvalidArgument(
            f"{url} has no address",
            "it must contain the output of `penstock address`, run on a node's machine",
        )
    return Address.parse(text)


def find_nodes_at(endpoints: list[str], credentials: Credentials) -> dict[str, str]:
    """Return {endpoint: node key} for the endpoints at which a node answers whose key is in `credentials`.

    This takes milliseconds.
    """
    node_keys: dict[str, str] = {}
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    try:
        for endpoint in endpoints:
            # Skip nodes without encryption. Also skip SSH endpoints, because a login through SSH already has the node's
            # key.
            if is_ssh(endpoint) or query_mechanism(endpoint) != "CURVE":
                continue
            for key in dict.fromkeys(credentials.token.address.nodes.values()):
                if _has_key(context, endpoint, key, credentials):
                    node_keys[endpoint] = key
                    break
    finally:
        context.destroy(linger=0)
    return node_keys


def _has_key(context: zmq.Context[zmq.Socket[bytes]], endpoint: str, key: str, credentials: Credentials) -> bool:
    """Return whether the node at `endpoint` has this public key. A node with another key fails the handshake."""
    socket = context.socket(zmq.DEALER)
    socket.set(zmq.CURVE_PUBLICKEY, credentials.keys.public.encode())
    socket.set(zmq.CURVE_SECRETKEY, credentials.keys.secret.encode())
    socket.set(zmq.CURVE_SERVERKEY, key.encode())
    socket.set(zmq.IPV6, int(":" in parse(endpoint).host))

    # Each event is one bit, so the sums form a bit mask.
    events = socket.get_monitor_socket(sum(KEY_PROVEN_EVENTS) | sum(HANDSHAKE_FAILED_EVENTS))
    socket.connect(endpoint)
    try:
        while events.poll(PROBE_MS):
            event = socket_event(events.recv_multipart())
            if event.event in (*KEY_PROVEN_EVENTS, *HANDSHAKE_FAILED_EVENTS):
                return event.event in KEY_PROVEN_EVENTS
        return False
    finally:
        socket.disable_monitor()
        socket.close(linger=0)
