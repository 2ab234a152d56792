"""Remembers which client connections come from system users whom a broker without logins does not serve.

libzmq's request to admit a connection does not say which connection it is. So the gate examines each file descriptor
when libzmq reports it, which is before the connection can deliver a message. The broker's loop looks up the result when
it reads the first message. By then, the connection may have closed, and another one may have its descriptor.
"""

import math
import os
from collections.abc import Sequence

from ...common.errors import PermissionDenied
from ...common.sockets.kernel_socket import KernelSocket
from ...common.sockets.system_users import Stranger, SystemUsers, name_system_user

LOGINS = "set auth = true under [security] in its daemon.toml, and add users with logins"


class Strangers:
    """The latest stranger on each file descriptor. The gate's thread calls `examine`, and the loop `find_refusal`."""

    def __init__(self, system_users: Sequence[str | int]) -> None:
        self._system_users = SystemUsers(system_users)
        # For each descriptor, its latest stranger, and the number from which on its connections are admitted again.
        self._latest: dict[int, tuple[Stranger, float]] = {}

    def examine(self, fd: int, number: int, connection: KernelSocket | None) -> None:
        """Record whether a new connection is a stranger's. `connection` is None if it has already closed.

        `number` is higher than the numbers of all earlier connections, and lower than the number that this one gets.
        """
        stranger = self._system_users.find_stranger(connection)
        if stranger is not None:
            self._latest[fd] = stranger, math.inf
        elif fd in self._latest:
            earlier_stranger, admitted_from = self._latest[fd]
            self._latest[fd] = earlier_stranger, min(admitted_from, number)

    def find_refusal(self, fd: int, number: int) -> PermissionDenied | None:
        """Return the error for the connection with this descriptor and number, or None if it is to be served.

        A closed connection is also refused if a stranger has got its descriptor since. Its client has had no reply.
        """
        stranger, admitted_from = self._latest.get(fd, (None, 0))
        return None if stranger is None or number > admitted_from else _make_refusal(stranger)

    def close(self) -> None:
        self._system_users.close()


def _make_refusal(stranger: Stranger) -> PermissionDenied:
    if stranger.user is None:
        return PermissionDenied(
            "this broker has no logins, and the kernel does not tell which system user has made the connection",
            f"let the broker listen on a socket file, as with --listen ipc://penstock-data/socket; or {LOGINS}",
        )

    name = name_system_user(stranger.user)
    return PermissionDenied(
        f"this broker has no logins, so it serves the system user {name_system_user(os.geteuid())}, but not {name}",
        f'its owner can {LOGINS}; or set system_users = ["{name}"] there, which allows everything. '
        "For a broker of your own, choose another port with --listen",
    )
