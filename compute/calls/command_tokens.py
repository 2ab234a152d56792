"""The tokens that a worker process with a node's key gives to confined commands.

Each token costs the broker two log entries, so commands that follow each other closely share one.
"""

import atexit
import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from secrets import token_hex
from typing import TYPE_CHECKING, Final, NamedTuple

from ...common.errors import NotFound, PenstockError

if TYPE_CHECKING:
    from ...client import Client

log = logging.getLogger("penstock")

PREFIX: Final = "confined commands "
IDLE_S: Final = 10.0  # A token is revoked once no command has used it for this long.
REUSE_S: Final = 3600.0  # An older token is not given to further commands.
TTL: Final = "7d"  # This ends the token of a worker process that was killed.


class _Token(NamedTuple):
    client: Client
    name: str
    text: str
    created_s: float
    timer: threading.Timer | None = None  # While the token is idle, this timer will revoke it.


type _Owner = tuple[str, tuple[str, ...]]  # A user and a scope.

_idle: dict[_Owner, _Token] = {}  # Whoever pops a token from here may use or revoke it.


@contextmanager
def lend_token(client: Client, user: str, scope: tuple[str, ...]) -> Iterator[str]:
    """Yield a token of `user` with this scope. Raises PenstockError if the broker refuses to create it."""
    owner = user, scope
    token = _idle.pop(owner, None)
    if token is None:
        token = _create(client, user, scope)
    elif token.timer is not None:
        token.timer.cancel()

    try:
        yield token.text
    finally:
        is_reusable = time.monotonic() < token.created_s + REUSE_S
        if is_reusable:
            timer = threading.Timer(IDLE_S, _revoke_idle, [owner])
            timer.daemon = True
            _idle[owner] = token._replace(timer=timer)
            timer.start()
        else:
            _revoke(client, token.name, user)


def _create(client: Client, user: str, scope: tuple[str, ...]) -> _Token:
    """Create a token, and remove the expired ones that killed worker processes have left."""
    for old_token in client.users.tokens(user):
        if old_token.name.startswith(PREFIX) and 0 < (old_token.expires_ms or 0) < 1000 * time.time():
            _revoke(client, old_token.name, user)
    name = PREFIX + token_hex(4)
    return _Token(client, name, client.users.add_token(name, scope, TTL, user), time.monotonic())


def _revoke(client: Client, name: str, user: str) -> None:
    try:
        with suppress(NotFound):  # The token or its user has been removed.
            client.users.revoke_token(name, user)
    except PenstockError as error:
        log.warning("the token %r of %s was not revoked: %s", name, user, error)


def _revoke_idle(owner: _Owner) -> None:
    if (token := _idle.pop(owner, None)) is not None:
        _revoke(token.client, token.name, owner[0])


@atexit.register
def _revoke_all() -> None:
    for owner in [*_idle]:
        _revoke_idle(owner)
