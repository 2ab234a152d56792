"""The system users who may use a broker without a key: its owner, root, and those that its configuration lists."""

import logging
import os
import pwd
from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

from ..system import system
from .kernel_socket import KernelSocket

ROOT = 0

logger = logging.getLogger("penstock.daemon")


class Stranger(NamedTuple):
    """The other end of a connection that needs a key. `user` is the id of its system user, or None if it is unknown."""

    user: int | None


class SystemUsers:
    """Decides which connections need no key. Only one thread may call `find_stranger`.

    `listed` has the names or ids of the users who are admitted besides this process's user and root.
    """

    def __init__(self, listed: Sequence[str | int]) -> None:
        self._admitted = {os.geteuid(), ROOT, *map(_find_id, listed)} - {None}
        self._peer_users = system.PeerUsers()

    def find_stranger(self, connection: KernelSocket | None) -> Stranger | None:
        """Return who is at the other end, or None if that user is admitted. `connection` is None if it has closed."""
        user = None if connection is None else connection.find_user(self._peer_users)
        return None if user in self._admitted else Stranger(user)

    def close(self) -> None:
        self._peer_users.close()


@cache
def _find_id(user: str | int) -> int | None:
    """Return the id of a listed user. A name without an account admits nobody, and must not keep the broker down."""
    if isinstance(user, int):
        return user
    try:
        return pwd.getpwnam(user).pw_uid
    except KeyError:
        if user.isdecimal():
            return int(user)
        logger.warning("security.system_users lists %r, but this machine has no such account", user)
        return None


@cache  # A directory service may be slow, and a refused client may try again and again.
def name_system_user(user: int) -> str:
    """Return the name of a system user, or the id if it has no account."""
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)
