"""The client of this process for a URL such as penstock://[USER[:TOKEN]@]HOST[:PORT][/PREFIX].

Celery opens many connections: for its consumer, for events, and for each thread that publishes. They share one client,
which reconnects by itself. After a fork, as in Celery's worker processes, the child makes its own.
"""

from __future__ import annotations

import hashlib
import re
import select
import socket
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kombu.utils.url import parse_url

from ...client import Client, Producer, connect
from ...client.connection.forks import after_fork_in_child
from ...peers.errors import InvalidArgument
from .sent import SentTasks

PORT: Final = 7470
CONNECT_S: Final = 5.0
NAME_MAX: Final = 180  # characters: a name has at most 200, and the dead letters of a queue need some of them


class Target(NamedTuple):
    """What a URL says. Without a host, the client finds endpoint and key as `penstock.connect()` does."""

    host: str | None
    port: int = PORT
    user: str | None = None
    token: str | None = None
    path: str = ""

    @classmethod
    def parse(cls, url: str) -> Target:
        parts = parse_url(url)
        return cls.of(parts["hostname"], parts["port"], parts["userid"], parts["password"], parts["virtual_host"])

    @classmethod
    def of(cls, host: str | None, port: Any, user: str | None, token: str | None, path: str | None) -> Target:
        return cls(host or None, int(port or PORT), user or None, token or None, (path or "").strip("/"))

    @property
    def endpoint(self) -> str:
        host = f"[{self.host}]" if ":" in (self.host or "") else self.host
        return f"tcp://{host}:{self.port}"

    def name(self, name: str) -> str:
        """The name in Penstock for a queue or table of Celery, which may have any characters there."""
        full = f"{self.path}.{name}" if self.path else name
        plain = re.sub(r"[^A-Za-z0-9._-]", "-", full).lstrip("-")
        if plain == full and len(full) <= NAME_MAX:
            return full
        # Two names must not become one.
        return f"{plain[: NAME_MAX - 9]}.{hashlib.sha256(full.encode()).hexdigest()[:8]}"


_clients: dict[Target, Client] = {}
_producers: dict[tuple[Client, str], Producer] = {}
_sent: dict[Client, SentTasks] = {}
_lock = threading.Lock()


def client_of(target: Target, others: Iterable[Target] = (), patience_s: float | None = CONNECT_S) -> Client:
    """The client of this process for this node. `others`: further nodes of the same cluster.

    Raises OSError if nobody listens there, and what `connect` raises.
    """
    if not hasattr(select, "poll"):
        raise InvalidArgument(
            "eventlet has removed select.poll from this process, and the client of Penstock needs it",
            "start the worker with -P gevent or -P threads",
        )
    key = target._replace(path="")
    with _lock:
        if key not in _clients:
            if target.host is not None:
                # ZeroMQ would try for a long time. kombu wants to know at once, since it tries the next URL then.
                socket.create_connection((target.host, target.port), patience_s).close()
            endpoints = [*dict.fromkeys(each.endpoint for each in (target, *others))]
            _clients[key] = connect(endpoints if target.host else None, target.user, token=target.token)
        return _clients[key]


def client_of_any(targets: Sequence[Target]) -> Client:
    """The same for the first of these nodes at which somebody listens, or for which there is a client already."""
    *first, last = sorted(targets, key=lambda each: each._replace(path="") not in _clients)
    for target in first:
        with suppress(OSError):
            return client_of(target, targets)
    return client_of(last, targets)


def producer_of(client: Client, queue: str) -> Producer:
    """The producer of this process for a queue: tasks that threads send at the same time share a batch."""
    with _lock:
        if (client, queue) not in _producers:
            _producers[client, queue] = client.producer(queue)
        return _producers[client, queue]


def sent_by(client: Client) -> SentTasks:
    """The tasks that this process has sent with a client."""
    with _lock:
        return _sent.setdefault(client, SentTasks(client))


def all_sent() -> list[SentTasks]:
    """The tasks that this process has sent, with all its clients."""
    with _lock:
        return [*_sent.values()]


def close_clients() -> None:
    """Close the clients of this process. Whoever needs one again gets a new one."""
    with _lock:
        clients = [*_clients.values()]
        _clients.clear()
        _producers.clear()
        _sent.clear()
    for client in clients:
        client.close()


def _forked() -> None:
    """The threads of the parent's clients do not exist in the child, and one of them may have held the lock."""
    global _lock
    _lock = threading.Lock()
    _clients.clear()
    _producers.clear()
    _sent.clear()


after_fork_in_child(_forked)
