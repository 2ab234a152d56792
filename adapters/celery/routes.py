"""Emulates AMQP exchanges, which kombu expects and Penstock does not have.

Each binding of a queue to an exchange is a row in a table, so that all processes see it. A queue that only one
connection uses, such as a worker's mailbox, is *temporary*. Temporary queues and their bindings are tied to a lease (a
hold) of that connection. The broker deletes them when the connection is closed, or soon after its process dies.

Any other queue with `auto_delete` is an ordinary queue, which its last consumer deletes. Each consumer is recorded as a
binding to the exchange `CONSUMERS`, tied to its connection's lease.
"""

import hashlib
import logging
import re
import threading
import time
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import uuid4

from ...client import Client, Hold, QueueInfo
from ...common.errors import NotFound, PermissionDenied
from .clients import Target

BINDINGS: Final = "kombu.bindings"  # The name of the table that holds the bindings.
LEASE: Final = "30s"  # The duration of the lease on temporary queues. It is much longer than a fail-over takes.
CONSUMERS: Final = "kombu.consumers"
SWEEP_INTERVAL_S: Final = 30.0  # Seconds between searches for the queues of dead consumers.
UUID: Final = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"
# The names of the mailboxes and the event, broadcast and reply queues that Celery makes for a single process.
PRIVATE: Final = re.compile(rf"\.pidbox$|^celeryev\.|^(bcast\.|amq\.gen-)?{UUID}")

log = logging.getLogger("penstock")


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
        self._hold: Hold | None = None  # The lease to which the temporary queues are tied. It is taken on first use.
        # The bindings of each of this connection's temporary queues.
        self._temporary_bindings: dict[str, set[Binding]] = {}
        self.auto_deleted: set[str] = set()  # The other queues that this connection has declared with `auto_delete`.
        self._consumers: set[Binding] = set()  # This connection's consumers of those queues.
        self._sweep_at = 0.0  # The monotonic time of the next search for the queues of dead consumers.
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
        """Store a binding in the shared table, and create the table if it is missing.

        The binding of a temporary queue, or the record of a consumer, is tied to this connection's lease.
        """
        with self._lock:
            is_temporary = binding.queue in self._temporary_bindings
            if is_temporary:
                self._temporary_bindings[binding.queue].add(binding)
            lease = self._ensure_lease() if is_temporary or binding in self._consumers else None
            try:
                self._table.put(self._key(binding), [*binding], lease=lease)
            except NotFound:
                self._client.create_table(self._table.name, exist_ok=True)
                self._table.put(self._key(binding), [*binding], lease=lease)

    def unbind(self, binding: Binding) -> None:
        with self._lock, suppress(NotFound):
            self._temporary_bindings.get(binding.queue, set()).discard(binding)
            self._table.delete(self._key(binding))

    def _prefix(self, exchange: str) -> str:
        return f"{self._target.name(exchange)}/"

    def _key(self, binding: Binding) -> str:
        digest = hashlib.sha256(repr((binding.queue, binding.routing_key)).encode()).hexdigest()
        return f"{self._prefix(binding.exchange)}{digest[:32]}"

    # -- queues ----------------------------------------------------------------------------------------------------

    def is_temporary(self, queue: str) -> bool:
        """Return whether `queue` is deleted when this connection closes."""
        return queue in self._temporary_bindings

    def delete_queue(self, queue: str) -> None:
        """Delete a queue with its bindings."""
        with self._lock:
            with suppress(NotFound):
                self._client.delete(self._target.name(queue))
            bindings = self._temporary_bindings.pop(queue, None)
            for binding in self.of() if bindings is None else bindings:
                if binding.queue == queue:
                    self.unbind(binding)

    def _ensure_lease(self) -> Hold:
        if self._hold is None:
            self._hold = self._client.hold(LEASE)
        return self._hold

    def join(self, queue: str) -> Binding:
        """Record a consumer of a queue with `auto_delete`, and return the record to pass to `leave`."""
        consumer = Binding(CONSUMERS, "direct", queue, uuid4().hex)
        with self._lock:
            self._consumers.add(consumer)
            self.bind(consumer)
            if re.search(UUID, queue):  # No successor will use this name, so leave a lasting row for `keep` to find.
                self.bind(consumer._replace(routing_key=""))
        return consumer

    def leave(self, consumer: Binding) -> None:
        """Remove the record of a consumer, and delete its queue if no other consumer is left."""
        with self._lock:
            self._consumers.discard(consumer)
            self.unbind(consumer)
            self._delete_unused(consumer.queue)

    def _delete_unused(self, *queues: str) -> None:
        rows = self.of(CONSUMERS)
        for queue in {*queues, *(row.queue for row in rows)} - {row.queue for row in rows if row.routing_key}:
            try:
                self.delete_queue(queue)
            except PermissionDenied as error:
                log.warning("the queue %s stays despite auto_delete: %s", queue, error)

    def create_temporary(self, queue: str) -> QueueInfo:
        """Create a queue that is deleted with the connection, or take over the queue from a dead process."""
        with self._lock:
            info = self._client.create_queue(self._target.name(queue), exist_ok=True, lease=self._ensure_lease())
            self._temporary_bindings.setdefault(queue, set())
            return info

    def keep(self) -> None:
        """Recreate this connection's temporary queues and bindings if their lease was lost. Call this periodically.

        Every `SWEEP_INTERVAL_S`, also delete the `auto_delete` queues that are left over from dead consumers.
        """
        with self._lock:
            if self._hold is not None and self._hold.lost:
                lost_hold = self._hold
                self._hold = self._client.hold(LEASE)
                try:
                    for queue in self._temporary_bindings:
                        self.create_temporary(queue)
                    all_bindings = self._consumers.union(*self._temporary_bindings.values())
                    for binding in all_bindings:
                        self.bind(binding)
                except BaseException:
                    self._hold.abandon()  # The next call starts again.
                    raise
                finally:
                    lost_hold.abandon()  # This comes last, because the lease may have survived a restart of the broker.

            if self._consumers and time.monotonic() >= self._sweep_at:
                self._sweep_at = time.monotonic() + SWEEP_INTERVAL_S
                self._delete_unused()

    def close(self) -> None:
        """Delete the temporary queues."""
        with self._lock:
            if self._hold is not None:
                self._hold.release()
            self._hold = None
            self._temporary_bindings.clear()

    def abandon(self) -> None:
        """Give up the temporary queues without waiting for the broker."""
        with self._lock:
            if self._hold is not None:
                self._hold.abandon()
            self._hold = None
            self._temporary_bindings.clear()
