"""The key with which a client connects to a broker with users, and the errors for a refused key."""

import contextlib
import shlex
import time
from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import datetime

from ...common.errors import Unauthenticated
from ...common.sockets.curve import KeyPair, pair_of
from ...common.text.ssh_addresses import is_ssh
from ...protocol.users.addresses import Address, Token
from .plain_socket import open_raw_socket
from .ssh_link import GREETING_BYTES

# Report a wrong node key only after this many broken handshakes in a row, because a node that shuts down also breaks
# handshakes.
BROKEN_MAX = 3
# The start of a ZMTP 3.1 greeting (RFC 37): the signature and the version. The security mechanism is omitted, because a
# node that receives the wrong mechanism hangs up before it reveals its own mechanism.
GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x01"


@dataclass(frozen=True)
class Credentials:
    """A client's key, with what error messages need to describe it.

    Attributes:
        name: A description for errors, such as "the key of context lab".
        remedy: How to get another key.
        context: The name of the context in contexts.toml that the key comes from, if any.
        is_own: Whether the client created the key itself, and revokes it when it closes.
        broken: For each endpoint, the number of consecutive handshakes that ended without a reason.
    """

    token: Token
    keys: KeyPair
    name: str
    remedy: str
    context: str = ""
    is_own: bool = False
    broken: Counter[str] = field(default_factory=Counter)

    @classmethod
    def of(
        cls, token: Token, name: str = "this token", remedy: str = "ask for a new token", context: str = ""
    ) -> Credentials:
        return cls(token, pair_of(token.secret), name, remedy, context)

    def at(self, address: Address) -> Credentials:
        """Return the same credentials for another address."""
        return replace(self, token=self.token._replace(address=address))

    def refused(self, endpoint: str) -> Unauthenticated:
        """Return the error for a node that does not accept this key."""
        expires_ms = self.token.expires_ms
        if expires_ms is not None and time.time() * 1000 > expires_ms:
            date = datetime.fromtimestamp(expires_ms / 1000).isoformat(" ", "minutes")
            return Unauthenticated(f"{endpoint} refused {self.name}: it expired on {date}", self.remedy)
        return Unauthenticated(f"{endpoint} refused {self.name}", self.remedy)


def diagnose_handshake(
    endpoint: str, credentials: Credentials | None, greeting: bytes | None = None
) -> Unauthenticated | None:
    """Return the error for a handshake that failed because of the wrong key or security mechanism, or None.

    libzmq gives no reason, so this asks the node for its mechanism, unless its `greeting` is already known. That blocks
    for at most half a second. The mechanism is "CURVE" if the node has users, and "NULL" otherwise.
    """
    mechanism = query_mechanism(endpoint) if greeting is None else _parse_mechanism(greeting)
    # First look for a mismatch, in which only one side uses keys.
    if credentials is None and mechanism == "CURVE":
        login_command = (
            f"penstock login {shlex.quote(endpoint)} --user NAME"
            if is_ssh(endpoint)
            else "penstock login ADDRESS --user NAME (`penstock address` shows the address on that machine)"
        )
        return Unauthenticated(
            f"the node at {endpoint} takes encrypted connections only",
            f"log in: {login_command}, or give a token that is newer than this node: PENSTOCK_TOKEN_FILE",
        )

    if credentials is not None and mechanism == "NULL":
        return Unauthenticated(f"the node at {endpoint} has no users", "connect without a token")
    if credentials is None or mechanism != "CURVE":
        return None  # Neither side uses keys, or the node has not answered.

    # Both sides use CURVE, so the node's key may be wrong. Report that only after several failures in a row.
    credentials.broken[endpoint] += 1
    if credentials.broken[endpoint] >= BROKEN_MAX:
        key_owner = credentials.name.removeprefix("the key of ")
        return Unauthenticated(
            f"{endpoint} answers, but does not have the key that {key_owner} expects",
            "compare with `penstock address` on that machine; do not continue if nobody changed it",
        )
    return None


def query_mechanism(endpoint: str) -> str:
    """Return the name of a node's security mechanism, or "" if the node does not answer."""
    greeting = b""
    with contextlib.suppress(OSError), open_raw_socket(endpoint) as node:
        node.sendall(GREETING)
        while len(greeting) < GREETING_BYTES and (part := node.recv(GREETING_BYTES - len(greeting))):
            greeting += part
    return _parse_mechanism(greeting)


def _parse_mechanism(greeting: bytes) -> str:
    return greeting[len(GREETING) : GREETING_BYTES].rstrip(b"\0").decode("ascii", "replace")
