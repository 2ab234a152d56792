"""A queue whose entries are records in a table.

The table says what exists, and the queue has the ids in the order in which they came. Each change of one is a change of
the other, in the same transaction, so they always agree. The rows of the table are

    waiting/ID              a record that nobody has pulled
    pulled/USER/REQUEST     what this request has got, for an hour
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from typing import Any

from shared.errors import in_words

import penstock

WAITING = "waiting/"
KEPT = "1h"  # how long a request to pull can be repeated
LEASE = "5s"  # if a service dies while it pulls, the entry is back in the queue after this time
LISTED_MAX = 1000


class RecordQueue:
    """A queue of one kind ("jobs" or "results"), with the rights of this client. `user`: who asks, if it is somebody
    else. All methods raise Refused, such as for a queue that does not exist."""

    def __init__(self, client: penstock.Client, kind: str, name: str, user: str | None = None) -> None:
        self._client, self._name, self._user = client, name, user
        self._table = f"{kind}.{name}"
        self._ids = f"{kind}.{name}.ids"

    def create(self, limit: int) -> None:
        """The queue exists as soon as its table does."""
        self._client.create_queue(self._ids, exist_ok=True, max_messages=limit, max_failures=None)
        with in_words(AlreadyExists=f"there is a queue {self._name} already"):
            self._client.create_table(self._table)

    def delete(self) -> None:
        """Delete the queue with its records. Whoever got no answer can ask again."""
        with suppress(penstock.NotFound):  # an earlier attempt came this far
            self._client.delete(self._table)
        with in_words(NotFound=self._missing):
            self._client.delete(self._ids)

    def waiting(self) -> tuple[int, list[Any]]:
        """How many records nobody has pulled, and the first thousand, in the order in which they will be."""
        with in_words(NotFound=self._missing):
            count = self._client.describe(self._ids).ready
            ids = [entry.body.decode() for entry in self._client.peek(self._ids, LISTED_MAX)]
            records = {row.key: row.value for row in self._client.table(self._table).scan(WAITING)}
        return count, [records[WAITING + id] for id in ids if WAITING + id in records]

    def push(self, id: str, record: Any, request: str) -> None:
        """Add a record. If a `request` is repeated, this does nothing. With another id, or for another queue, it is
        another request."""
        words = {"NotFound": self._missing, "QueueFull": f"queue {self._name} is full: wait until somebody has pulled"}
        words["Conflict"] = f"{id!r} is in queue {self._name} already: each job needs an id of its own"
        asked = "/".join((self._table, id, self._asked(request)))
        once = sha256(asked.encode()).hexdigest()  # it fits, however long the names are
        with in_words(**words), self._client.transaction(once=once) as t:
            t.put(self._table, WAITING + id, record, version=0)
            t.send(self._ids, id.encode())

    def pull(self, request: str) -> Any:
        """Remove the oldest record, and return it. If a `request` is repeated within an hour, this returns the same
        record again.

        None: there is none yet. That is no final answer, for an earlier attempt of the same request may still be under
        way, and have the last record. So ask again with the same `request`, until it has got one.
        """
        rows, answer = self._client.table(self._table), f"pulled/{self._asked(request)}"
        with (
            in_words(NotFound=self._missing),
            self._client.consumer(self._ids, prefetch=0, lease=LEASE) as consumer,
        ):
            while (given := rows.get(answer)) is None:
                entry = consumer.receive(timeout=0)
                if entry is None:
                    return None
                record = rows.get(WAITING + entry.body.decode())
                try:
                    with self._client.transaction() as t:
                        t.ack(entry)
                        if record is not None:  # None: the entry is left from a queue whose deletion was interrupted
                            t.delete(self._table, record.key, record.version)
                            t.put(self._table, answer, record.value, version=0, ttl=KEPT)
                except penstock.Conflict:  # the same request has come twice, and the other one was quicker
                    entry.release()
            return given.value

    @property
    def _missing(self) -> str:
        return f"there is no queue {self._name}"

    def _asked(self, request: str) -> str:
        """Two users may give their requests the same id."""
        return f"{self._user or self._client.whoami().user}/{request}"


def list_queues(client: penstock.Client, kind: str) -> list[str]:
    return [table.name.removeprefix(f"{kind}.") for table in client.list_tables() if table.name.startswith(f"{kind}.")]
