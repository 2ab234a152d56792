"""Addresses and tokens: the strings with which clients find and authenticate the nodes of a broker that has users.

With CURVE, a client must know a node's public key before it connects, so both strings contain the keys. An address is
not secret. A token is an address plus a user's secret key, so anyone who has the token can act as that user.
"""

import binascii
import re
import zlib
from base64 import b85decode, urlsafe_b64decode, urlsafe_b64encode
from typing import Any, NamedTuple

import msgpack

from ...common.errors import InvalidArgument
from ...common.units import MOMENT_MAX_MS
from ..limits import INTEGER_MAX

# The fixed token prefix lets secret scanners find tokens.
ADDRESS_PREFIX = "penstock1:"
TOKEN_PREFIX = "pstk1_"
CRC_BYTES = 4
ADDRESS_FILE = "address"  # The file that holds the address, in the data directory of a node with users.
LOGIN_FILE = "admin.login"  # The file in the data directory that holds the admin's initial password while it is valid.
KEY_DIGITS = 40
ENDPOINT = re.compile(r"tcp://\S+:\d{1,5}|ipc://.+|ssh://\S+")
# Python's base85 uses a different alphabet than ZeroMQ's Z85 (RFC 32).
_Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
_B85 = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz!#$%&()*+-;<=>?@^_`{|}~"
_AS_B85 = dict.fromkeys(map(ord, _B85), " ") | str.maketrans(_Z85, _B85)


class Address(NamedTuple):
    """The nodes of a broker, with their public keys.

    `realm` is a random string that identifies the broker, and is part of the salt of its passwords. `nodes` maps each
    endpoint to its node's public key. `members_index` is the index of the log entry that established this list of
    nodes, so a higher index means a newer list. -1 marks the list as outdated.
    """

    realm: str
    nodes: dict[str, str]
    members_index: int = 0

    def __str__(self) -> str:
        return ADDRESS_PREFIX + _pack([self.realm, [*self.nodes.items()], max(0, self.members_index)])

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse an address string. Raises InvalidArgument if it is invalid."""
        return _address(_unpack(text, ADDRESS_PREFIX, "address", 3), "address")


class Token(NamedTuple):
    """A broker's address together with a user's secret key.

    `user` is the key's owner, for display, or "" for a node's key. `expires_ms` is the expiry time by the wall clock,
    or None if it never expires. If `is_login` is true, the client renews the key before it expires.
    """

    address: Address
    secret: str
    user: str = ""
    expires_ms: int | None = None
    is_login: bool = False

    def __str__(self) -> str:
        realm, nodes, index = self.address
        return TOKEN_PREFIX + _pack([realm, [*nodes.items()], max(0, index), *self[1:]])

    def __repr__(self) -> str:  # Keeps the secret out of tracebacks and logs.
        return f"Token(user={self.user!r}, nodes={[*self.address.nodes]})"

    @classmethod
    def parse(cls, text: str) -> Token:
        """Parse a token string. Raises InvalidArgument if it is invalid."""
        fields = _unpack(text, TOKEN_PREFIX, "token", 7)
        secret, user, expires_ms, is_login = fields[3:]
        is_time = expires_ms is None or (type(expires_ms) is int and 0 <= expires_ms <= MOMENT_MAX_MS)
        if not (_is_key(secret) and type(user) is str and is_time and type(is_login) is bool):
            raise _foreign("token")
        return cls(_address(fields[:3], "token"), secret, user, expires_ms, is_login)


def _address(fields: list[Any], kind: str) -> Address:
    """Validate the decoded fields of an address or token, and return an Address.

    The checksum is not enough, because anyone can forge it. Raises InvalidArgument if a field is invalid.
    """
    realm, nodes, members_index = fields
    is_index = type(members_index) is int and 0 <= members_index <= INTEGER_MAX
    if not (type(realm) is str and type(nodes) is list and all(map(_is_node, nodes)) and is_index):
        raise _foreign(kind)
    return Address(realm, dict(nodes), members_index)


def _is_node(item: Any) -> bool:
    if type(item) is not list or len(item) != 2:
        return False
    endpoint, key = item
    return type(endpoint) is str and ENDPOINT.fullmatch(endpoint) is not None and _is_key(key)


def _is_key(text: Any) -> bool:
    """Return whether `text` is a key in ZeroMQ's Z85 format."""
    if type(text) is not str or len(text) != KEY_DIGITS:
        return False
    try:
        b85decode(text.translate(_AS_B85))
    except ValueError:
        return False
    return True


def _foreign(kind: str) -> InvalidArgument:
    """Return the error for an address or token whose checksum is right, but whose contents are invalid."""
    return InvalidArgument(f"this {kind} was not made by Penstock: its parts are wrong", f"ask for another {kind}")


def _pack(fields: list[Any]) -> str:
    packed: bytes = msgpack.packb(fields)
    return urlsafe_b64encode(packed + zlib.crc32(packed).to_bytes(CRC_BYTES)).rstrip(b"=").decode()


def _unpack(text: str, prefix: str, kind: str, count: int) -> list[Any]:
    """Check the prefix and the checksum of an address or token, and return its `count` decoded fields.

    `kind` is "address" or "token", for error messages. Raises InvalidArgument if the string is invalid. Errors never
    quote the string, because it may contain a secret.
    """
    text = text.strip() if isinstance(text, str) else ""
    if not text.startswith(prefix):
        raise InvalidArgument(f"this is no {kind}", f"give the whole string, which starts with {prefix}")

    digits = text.removeprefix(prefix)
    try:
        data = urlsafe_b64decode(digits + "=" * (-len(digits) % 4))  # Restore the padding that `_pack` removed.
    except binascii.Error, ValueError:
        data = b""  # Reported as damaged below.

    packed = data[:-CRC_BYTES]
    crc = data[-CRC_BYTES:]
    # b64decode ignores invalid characters and the unused bits of the last digit, so require an exact round trip.
    is_exact = urlsafe_b64encode(data).rstrip(b"=").decode() == digits
    if not packed or not is_exact or zlib.crc32(packed).to_bytes(CRC_BYTES) != crc:
        raise InvalidArgument(f"this {kind} is damaged: its checksum is wrong", "copy the whole string again")

    try:
        fields = msgpack.unpackb(packed)
    except Exception as error:  # msgpack raises a dozen exception types.
        raise _foreign(kind) from error
    if type(fields) is not list:
        raise _foreign(kind)
    if len(fields) != count:
        raise InvalidArgument(f"this {kind} is from another version of Penstock", "use the same version as the broker")
    return fields
