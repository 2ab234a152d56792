"""Derives a key pair from a password.

The client derives the keys, so neither the password nor an equivalent secret is ever sent, and the broker stores only
the public key. An attacker who reads that key can test guesses, but each guess costs half a second and 128 MiB.
"""

import hashlib
import unicodedata

from zmq.utils import z85

from ...common.errors import InvalidArgument
from ...common.sockets.curve import KeyPair, pair_of

LENGTH_MIN = 12  # The minimum number of characters in a password.
N = 2**17
R = 8
P = 1
MEMORY_MAX = 2**28  # Twice the memory that scrypt needs. OpenSSL's default limit is too low.


def password_keys(realm: str, user: str, password: str) -> KeyPair:
    """Derive a user's key pair from a password, which takes about half a second.

    The salt makes guesses useless against other users and other installations.
    """
    salt = f"penstock/1/{realm}/{user}".encode()
    text = unicodedata.normalize("NFKC", password).encode()
    return pair_of(z85.encode(hashlib.scrypt(text, salt=salt, n=N, r=R, p=P, maxmem=MEMORY_MAX, dklen=32)).decode())


def check_password(password: str) -> None:
    """Raise InvalidArgument unless this string is acceptable as a new password."""
    if len(password.splitlines()) > 1:
        raise InvalidArgument(
            "the password has several lines", "give a single line, so that it can be typed at a prompt"
        )
    if len(password) < LENGTH_MIN:
        raise InvalidArgument(
            f"the password has {len(password)} characters", f"use at least {LENGTH_MIN}, such as four random words"
        )
