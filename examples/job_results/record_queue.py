"""A queue whose entries are stored as records in a table.

The table holds the records, and a Penstock queue holds their ids in order of arrival. Every transaction changes the
table and the queue together, so they always agree. The table has three kinds of rows:

    created                 an empty row, whose version says when the queue was created
    waiting/ID              a record that has not been pulled yet
    pulled/USER/REQUEST     the record that this request received, which is kept for an hour
"""

from contextlib import suppress
from hashlib import sha256
from typing import Any

from shared.errors import in_words

import penstock

WAITING, CREATED = "waiting/", "created"
KEPT = "1h"  # A pull can be repeated with the same request id for this long.
LEASE = "5s"  # If a service dies during a pull, the entry returns to the queue after this time.
LISTED_MAX = 1000


class RecordQueue:
    """A queue of one kind ("jobs" or "results"), accessed with the permissions of `client`.

    Pass `user` if the client acts on behalf of another user. All methods can raise Refused, for example if the queue
    does not exist.
    """

    def __init__(self, client: penstock.Client, kind: str, name: str, user: str | None = None) -> None:
        self._client, self._name, self._user = client, name, user
        self._table = f"{kind}.{name}"
        self._ids = f"{kind}.{name}.ids"

    def create(self, limit: int) -> None:
        """Create the queue. Its table is created last, because the queue counts as existing once the table exists."""
        self._client.create_queue(self._ids, exist_ok=True, max_messages=limit, max_failures=None)
        with in_words(AlreadyExists=f"there is a queue {self._name} already"):
            self._client.create_table(self._table)
        self._client.table(self._table).put(CREATED, None)

    def delete(self) -> None:
        """Delete the queue and its records. This is safe to retry if it was interrupted."""
        with suppress(penstock.NotFound):  # An earlier attempt may have deleted the table already.
            self._client.delete(self._table)
        with in_words(NotFound=self._missing):
            self._client.delete(self._ids)

    def waiting(self) -> tuple[int, list[Any]]:
        """Return the number of waiting records, and the first 1,000 of them, oldest first."""
        with in_words(NotFound=self._missing):
            count = self._client.describe(self._ids).ready
            ids = [entry.body.decode() for entry in self._client.peek(self._ids, LISTED_MAX)]
            records = {row.key: row.value for row in self._client.table(self._table).scan(WAITING)}
        return count, [records[WAITING + id] for id in ids if WAITING + id in records]

    def push(self, id: str, record: Any, request: str) -> None:
        """Add a record to the queue.

        Repeating a `request` has no effect. The same `request` with another `id`, or for another queue, counts as a
        different request. A queue that was deleted and created again is another queue.
        """
        words = {"NotFound": self._missing, "QueueFull": f"queue {self._name} is full: wait until somebody has pulled"}
        words["Conflict"] = f"{id!r} is in queue {self._name} already: each job needs an id of its own"
        asked = "/".join((self._table, id, self._asked(request)))
        once = sha256(asked.encode()).hexdigest()  # Hashing keeps the id short, however long the names are.
        with in_words(**words):
            first = self._store(id, record, once)
            created = self._client.table(self._table).get(CREATED) if first.repeated else None
            if created is not None and created.version > (first.version or 0):
                self._store(id, record, f"{once}/{created.version}")

    def _store(self, id: str, record: Any, once: str) -> penstock.Transaction:
        with self._client.transaction(once=once) as t:
            t.put(self._table, WAITING + id, record, version=0)
            t.send(self._ids, id.encode())
        return t

    def pull(self, request: str) -> Any:
        """Remove and return the oldest record. Repeating a `request` within an hour returns the same record again.

        Return None if there is no record yet. This result is not final, because an earlier attempt of the same request
        may still be running and may take the last record. Retry with the same `request` until you get a record.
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
                        if record is not None:  # An interrupted `delete` can leave entries that have no record.
                            t.delete(self._table, record.key, record.version)
                            t.put(self._table, answer, record.value, version=0, ttl=KEPT)
                except penstock.Conflict:  # The same request arrived twice, and the other attempt committed first.
                    entry.release()
            return given.value

    @property
    def _missing(self) -> str:
        return f"there is no queue {self._name}"

    def _asked(self, request: str) -> str:
        """Prefix a request id with the user's name, because two users may choose the same id."""
        return f"{self._user or self._client.whoami().user}/{request}"


def list_queues(client: penstock.Client, kind: str) -> list[str]:
    return [table.name.removeprefix(f"{kind}.") for table in client.list_tables() if table.name.startswith(f"{kind}.")]
