"""The per-process client for a URL of the form penstock://[USER[:TOKEN]@]HOST[:PORT][/PREFIX].

Celery opens many connections: for its consumer, for events, and for each thread that publishes. They all share one
client, which reconnects automatically. A forked child, such as a Celery worker process, creates its own client.
"""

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
from ...client.connection.operations import ask
from ...common.errors import InvalidArgument
from .patience import get_remaining_s, limit_wait, obey_limits
from .sent import SentTasks

PORT: Final = 7470
CONNECT_S: Final = 5.0
RETRY_FOR_MS: Final = 25_000  # How long a request without a limit waits for the broker.
NAME_MAX: Final = 180  # Penstock allows 200 characters in a name, but the dead-letter queue needs room for its suffix.


class Target(NamedTuple):
    """A parsed penstock:// URL. Without a host, the endpoint and key are found as in `penstock.connect()`."""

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
        """Return a valid Penstock name for a Celery queue or table, whose name may contain any characters."""
        full_name = f"{self.path}.{name}" if self.path else name
        cleaned = re.sub(r"[^A-Za-z0-9._-]", "-", full_name).lstrip("-")
        if cleaned == full_name and len(full_name) <= NAME_MAX:
            return full_name
        # Append a hash, so that different names stay different after cleaning.
        return f"{cleaned[: NAME_MAX - 9]}.{hashlib.sha256(full_name.encode()).hexdigest()[:8]}"


_clients: dict[Target, Client] = {}
_producers: dict[tuple[Client, str], Producer] = {}
_sent: dict[Client, SentTasks] = {}
_lock = threading.Lock()


def client_of(target: Target, other_nodes: Iterable[Target] = (), timeout_s: float | None = CONNECT_S) -> Client:
    """Return this process's client for the node `target`, and connect on first use.

    `other_nodes` are further nodes of the same broker. Raise OSError if nothing listens at `target` within `timeout_s`.
    Errors from `connect` are passed on.
    """
    if not hasattr(select, "poll"):
        raise InvalidArgument(
            "eventlet has removed select.poll from this process, and the client of Penstock needs it",
            "start the worker with -P gevent or -P threads",
        )

    key = target._replace(path="")  # The path is only a prefix for names, so all paths share one client.
    with _lock:
        if key not in _clients:
            # Connect within the time that the caller's `limit_wait` leaves. Without a host, there is no such limit,
            # because the endpoint may be an SSH login, which needs time for its prompts.
            limit_s = None if target.host is None else get_remaining_s()
            retry_for_s = RETRY_FOR_MS / 1000 if limit_s is None else max(limit_s, 1)
            probe([target], timeout_s)
            endpoints = [*dict.fromkeys(node.endpoint for node in (target, *other_nodes))]
            client = connect(endpoints if target.host else None, target.user, token=target.token, retry_for=retry_for_s)
            # From now on, requests wait for the default time, unless their thread sets a shorter limit.
            client._connection.retry_for(RETRY_FOR_MS)
            obey_limits(client)
            _clients[key] = client
        return _clients[key]


def probe(targets: Sequence[Target], timeout_s: float | None) -> None:
    """Raise OSError if none of the nodes listens. ZeroMQ would keep retrying, but kombu needs a quick failure."""
    for target in targets:
        try:
            if target.host is not None:  # A target without a host cannot be probed, and counts as listening.
                socket.create_connection((target.host, target.port), timeout_s).close()
            return
        except OSError as error:
            if target is targets[-1]:
                raise ConnectionError(f"no broker at {target.endpoint}: {error}") from error


def await_broker(client: Client, seconds: float | None) -> None:
    """Wait until a client that has lost its connection has a new one. Raise Timeout after `seconds`."""
    if seconds is not None and not client._connection.stands:
        with limit_wait(seconds):
            client._run(ask("ping"))


def client_of_any(targets: Sequence[Target]) -> Client:
    """Return a client for one of `targets`, preferring an existing client and then the first node that is listening."""
    *first, last = sorted(targets, key=lambda candidate: candidate._replace(path="") not in _clients)
    for target in first:
        with suppress(OSError):
            return client_of(target, targets)
    return client_of(last, targets)


def producer_of(client: Client, queue: str) -> Producer:
    """Return this process's shared producer for a queue, so that tasks sent by different threads share batches."""
    with _lock:
        if (client, queue) not in _producers:
            _producers[client, queue] = client.producer(queue)
        return _producers[client, queue]


def get_sent_tasks(client: Client) -> SentTasks:
    """Return the record of the tasks that this process has sent through `client`."""
    with _lock:
        return _sent.setdefault(client, SentTasks(client))


def list_sent_tasks() -> list[SentTasks]:
    """Return the records of sent tasks for all clients of this process."""
    with _lock:
        return [*_sent.values()]


def close_clients() -> None:
    """Close all clients of this process. A later request creates a new client."""
    with _lock:
        clients = [*_clients.values()]
        _clients.clear()
        _producers.clear()
        _sent.clear()
    for client in clients:
        client.close()


def _reset_after_fork() -> None:
    """Reset the module after a fork. The parent's client threads are gone, and one of them may have held the lock."""
    global _lock
    _lock = threading.Lock()
    _clients.clear()
    _producers.clear()
    _sent.clear()


after_fork_in_child(_reset_after_fork)
