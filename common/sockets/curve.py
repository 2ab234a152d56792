"""Handles CurveZMQ keys and their files, and checks that a connecting node has a known public key.

libzmq asks a ZAP handler in the same process (RFC 27) whether a public key may connect. `ZapAuthenticator` answers, and
knows which node each key belongs to. peers/transport/message_filter.py then ignores messages that claim to come from a
different node.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import zmq
from zmq.utils import z85

from ..durable_file import write_durably
from ..errors import AlreadyExists, InvalidArgument
from ..text.decoding import text_of
from ..text.secret_files import mode_if_open

# ZAP status codes (RFC 27), which libzmq passes to the refused node.
UNLISTED = 400
REMOVED = 500

DOMAIN = b"penstock"
ZAP_ENDPOINT = "inproc://zeromq.zap.01"  # RFC 27 prescribes this address.
NO_ROOM = 500  # The ZAP status that tells a client that its user may not open another connection now.
NO_KEY = (
    "a new node gets one from `penstock init`. A node that has been a member needs the old file: put it back, or let "
    "the node join again under a new id"
)
Socket = zmq.Socket[bytes]


class KeyPair(NamedTuple):
    """A public and a secret key, each as a 40-character Z85 string."""

    public: str
    secret: str

    def __repr__(self) -> str:  # Keeps the secret out of tracebacks and logs.
        return f"KeyPair(public={self.public!r})"


def new_keys() -> KeyPair:
    public, secret = zmq.curve_keypair()
    return KeyPair(public.decode(), secret.decode())


def pair_of(secret: str) -> KeyPair:
    """Return the key pair for a secret key. Raises ValueError or zmq.ZMQError if the key is invalid."""
    return KeyPair(zmq.curve_public(secret.encode()).decode(), secret)


def raw(key: str) -> bytes:
    """Decode a Z85 key into its 32 bytes."""
    decoded: bytes = z85.decode(key)
    return decoded


def make_keys(path: Path) -> KeyPair:
    """Generate a key pair and write the secret key to a new private file. Raises AlreadyExists if the file exists."""
    keys = new_keys()
    try:
        write_durably(path, f"{keys.secret}\n".encode(), replace=False)
    except FileExistsError as error:
        raise AlreadyExists(f"{path} already has a key", "keep it, or move the file away to get a new one") from error
    return keys


def read_keys(path: Path) -> KeyPair:
    """Read a key pair from a secret key file.

    Raises InvalidArgument if the file is unreadable or invalid, or if other users can access it.
    """
    try:
        with path.open("rb") as file:
            # `mode` is the file's permissions if they give other users access.
            if mode := mode_if_open(os.fstat(file.fileno())):
                raise InvalidArgument(
                    f"other users can read the secret key {path} (mode {mode})",
                    f"run: chmod 600 {path}; if somebody may have read it, give the node a new key",
                )
            secret = text_of(file.read(), str(path)).strip()
        return pair_of(secret)
    except OSError as error:
        raise InvalidArgument(f"cannot read the secret key {path}: {error.strerror}", NO_KEY) from error
    except (ValueError, zmq.ZMQError) as error:
        raise InvalidArgument(f"{path} contains no secret key", NO_KEY) from error


class ZapAuthenticator:
    """Tells libzmq whether a public key may connect, and tracks which node each key belongs to.

    A ZeroMQ context can have only one authenticator.
    """

    def __init__(self, socket: Socket, on_refused: Callable[[str, str, int], None]) -> None:
        """Bind the ZAP handler. Do this before binding other sockets, because libzmq accepts every key without it.

        `socket` is a new REP socket. `on_refused` is called for each refused connection with its address, its key, and
        the id of the removed node that had this key (or 0).
        """
        self._nodes: dict[str, int] = {}  # Maps each allowed public key to its node.
        self._removed: dict[str, int] = {}  # Maps the keys of removed nodes to those nodes.
        self._refused = on_refused
        self.denied = 0  # The number of refused connections.
        self.socket = socket
        self.socket.bind(ZAP_ENDPOINT)

    def allow(self, node: int, key: str) -> None:
        """Accept connections from `node` with this key only. The key may be one that a removed node had before."""
        self._nodes = {known_key: owner for known_key, owner in self._nodes.items() if owner != node}
        self._nodes[key] = node
        self._removed.pop(key, None)

    def revoke(self, node: int, is_removed: bool) -> None:
        """Refuse new connections from a node. If `is_removed` is true, the node is told that it was removed."""
        if is_removed:
            self._removed |= {key: owner for key, owner in self._nodes.items() if owner == node}
        self._nodes = {key: owner for key, owner in self._nodes.items() if owner != node}

    def owner(self, key: str) -> int:
        """Return the node that this key belongs to, or 0. The answer may change while a connection is open."""
        return self._nodes.get(key, 0)

    def answer(self, frames: list[bytes]) -> None:
        """Answer one ZAP request: accept the key of a known node, and refuse and report any other key.

        The request's frames are version, id, domain, address, identity, mechanism and key. The reply's frames are
        version, id, status code, status text, user id and metadata.
        """
        version, request_id, domain, address, _, mechanism = frames[:6]
        is_curve = len(frames) == 7 and (domain, mechanism) == (DOMAIN, b"CURVE")
        key = z85.encode(frames[6]).decode() if is_curve else ""

        if key in self._nodes:
            reply = [version, request_id, b"200", b"", key.encode(), b""]
        else:
            # libzmq passes the status to the other node, which then knows why it was refused.
            self.denied += 1
            status = REMOVED if key in self._removed else UNLISTED
            reply = [version, request_id, b"%d" % status, b"this key is not accepted", b"", b""]
            self._refused(address.decode(), key, self._removed.get(key, 0))

        self.socket.send_multipart(reply, zmq.NOBLOCK)
