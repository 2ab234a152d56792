"""Emulates AMQP exchanges, which kombu expects and Penstock does not have.

Each binding of a queue to an exchange is a row in a table, so that all processes see it. A queue that only one
connection uses, such as a worker's mailbox, is *temporary*. Temporary queues and their bindings are tied to a lease (a
hold) of that connection. The broker deletes them when the connection is closed, or soon after its process dies.
"""

from __future__ import annotations

import hashlib
import threading
from contextlib import suppress
from typing import Final, NamedTuple

from ...client import Client, Hold, QueueInfo
from ...common.errors import NotFound
from .clients import Target

BINDINGS: Final = "kombu.bindings"  # The name of the table that holds the bindings.
LEASE: Final = "30s"  # The duration of the lease on temporary queues. It is much longer than a fail-over takes.


class Binding(NamedTuple):
    """A binding of a queue to an exchange. `kind` is the exchange's type: "direct", "topic" or "fanout"."""

    exchange: str
    kind: str
    queue: str
    routing_key: str


class Routes:
    """Manages the bindings that all processes share, and one connection's temporary queues. Thread-safe."""

    def __init__(self, client: Client, target: Target) -> None:
        self._client = client
        self._target = target
        self._table = client.table(target.name(BINDINGS))
        self._hold: Hold | None = None
        self._own: dict[str, set[Binding]] = {}  # The bindings of each of this connection's temporary queues.
        self._lock = threading.RLock()

    # -- exchanges -------------------------------------------------------------------------------------------------

    def of(self, exchange: str | None = None) -> list[Binding]:
        """Return the bindings of `exchange`, or of all exchanges if it is None."""
        try:
            rows = [*self._table.scan("" if exchange is None else self._prefix(exchange))]
        except NotFound:  # The table does not exist until the first binding is made.
            return []
        return [Binding(*row.value) for row in rows]

    def bind(self, binding: Binding) -> None:
        with self._lock:
            is_own = binding.queue in self._own
            if is_own:
                self._own[binding.queue].add(binding)
            lease = self._hold if is_own else None
            try:
                self._table.put(self._key(binding), [*binding], lease=lease)
            except NotFound:
                self._client.create_table(self._table.name, exist_ok=True)
                self._table.put(self._key(binding), [*binding], lease=lease)

    def unbind(self, binding: Binding) -> None:
        with self._lock, suppress(NotFound):
            self._own.get(binding.queue, set()).discard(binding)
            self._table.delete(self._key(binding))

    def _prefix(self, exchange: str) -> str:
        return f"{self._target.name(exchange)}/"

    def _key(self, binding: Binding) -> str:
        digest = hashlib.sha256(repr((binding.queue, binding.routing_key)).encode()).hexdigest()
        return f"{self._prefix(binding.exchange)}{digest[:32]}"

    # -- queues ----------------------------------------------------------------------------------------------------

    def is_temporary(self, queue: str) -> bool:
        """Return whether `queue` is deleted when this connection closes."""
        return queue in self._own

    def delete_queue(self, queue: str) -> None:
        """Delete a queue with its bindings."""
        with self._lock:
            bindings = self._own.pop(queue, None)
            for binding in self.of() if bindings is None else bindings:
                if binding.queue == queue:
                    self.unbind(binding)
            with suppress(NotFound):
                self._client.delete(self._target.name(queue))

    def create_temporary(self, queue: str) -> QueueInfo:
        """Create a queue that is deleted with the connection, or take over the queue from a dead process."""
        with self._lock:
            if self._hold is None:
                self._hold = self._client.hold(LEASE)
            info = self._client.create_queue(self._target.name(queue), exist_ok=True, lease=self._hold)
            self._own.setdefault(queue, set())
            return info

    def keep(self) -> None:
        """Recreate the temporary queues if their lease expired while this process was disconnected."""
        with self._lock:
            if self._hold is None or not self._hold.lost:
                return
            self._hold.abandon()
            self._hold, lost, self._own = None, self._own, {}
            for queue, bindings in lost.items():
                self.create_temporary(queue)
                for binding in bindings:
                    self.bind(binding)

    def close(self) -> None:
        """Delete the temporary queues."""
        with self._lock:
            if self._hold is not None:
                self._hold.release()
            self._hold = None
            self._own.clear()

    def abandon(self) -> None:
        """Give up the temporary queues without waiting for the broker."""
        with self._lock:
            if self._hold is not None:
                self._hold.abandon()
            self._hold = None
            self._own.clear()
