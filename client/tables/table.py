"""The handle of a table, which `Client.table` and `Client.create_table` return."""

__lazy_modules__ = ["penstock.client.tables.transaction", "penstock.client.types.queues"]

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from ...common.units import Duration
from ...protocol.queue_options import TABLE
from ..connection import operations
from ..connection.base_connection import BaseConnection, Consistency
from ..connection.steps import Steps
from ..connection.sync_methods import SyncMethods
from ..types.queues import TableInfo
from .locks import Lock, acquire
from .mirror import Mirror, open_mirror
from .rows import Leased, Row, Scan, check_table, get_rows
from .transaction import BaseTransaction
from .watch import RowStream, RowWatch


class BaseTable:
    """The base class of `Table` and `AsyncTable`. The class attributes are the classes that its methods return."""

    WATCH: type[Any]
    MIRROR: type[Any]
    LOCK: type[Any]

    def __init__(self, connection: BaseConnection, name: str) -> None:
        self.name = check_table(name)
        self._connection: Any = connection

    def _get(self, key: str) -> Steps[Row | None]:
        return (yield from get_rows(self._connection, self.name, [key]))[0]

    def _put(self, key: str, value: Any, version: int | None, ttl: Duration | None, lease: Leased | None) -> Steps[int]:
        transaction = BaseTransaction(self._connection)
        transaction.put(self.name, key, value, version, ttl=ttl, lease=lease)
        return (yield from self._commit_for_version(transaction))

    def _add(self, key: str, amount: int, low: int | None, high: int | None) -> Steps[int]:
        transaction = BaseTransaction(self._connection)
        transaction.add(self.name, key, amount, low=low, high=high)
        yield from transaction._commit()
        return transaction.sums[0]

    def _delete(self, key: str, version: int | None) -> Steps[int]:
        transaction = BaseTransaction(self._connection)
        transaction.delete(self.name, key, version)
        return (yield from self._commit_for_version(transaction))

    def _commit_for_version(self, transaction: BaseTransaction) -> Steps[int]:
        yield from transaction._commit()
        assert transaction.version is not None
        return transaction.version

    def _scan(self, prefix: str, after: str, reverse: bool, limit: int | None) -> Scan:
        return Scan(self._connection, self.name, prefix, after, reverse, limit)


def create_table[T: "BaseTable"](
    connection: BaseConnection, name: str, options: Mapping[str, Any], exist_ok: bool, cls: type[T]
) -> Steps[T]:
    """Create a table, and return its handle as an instance of `cls`."""
    yield from operations.create(name, TABLE, options, exist_ok)
    return cls(connection, name)


class Table(SyncMethods, BaseTable):
    """A durable key-value table, sorted by key. `Client.table` and `Client.create_table` return one.

    A key is a string of at most 400 bytes, and `/` separates its parts by convention. Keys are sorted by their bytes,
    so pad numbers with zeros. A value is anything that a job can have as an argument, by default up to 1 MiB. Each row
    has a version, which rises with every change.

    The handle is thread-safe. Its methods raise `NotFound` if the table does not exist. Reading needs the right `read`
    or `pull`, and writing needs `push`.

    With `consistency="local"`, any node answers a read from its own copy, and `Client.staleness` tells you how old it
    was. The answer is never older than what this client has already read or written. If the node does not catch up
    within 1 second, the read raises `Timeout`.

    Attributes:
        name: The name of the table.
    """

    WATCH: type[RowWatch] = RowWatch
    MIRROR: type[Mirror] = Mirror
    LOCK: type[Lock] = Lock

    def describe(self, *, consistency: Consistency = "primary") -> TableInfo:
        """Return the table's options and size. With `consistency="local"`, any node answers from its own copy."""
        return self._run(operations.describe_table(self.name), consistency)

    # -- reading ---------------------------------------------------------------------------------------------------

    def get(self, key: str, *, consistency: Consistency = "primary") -> Row | None:
        """Return the row with this key, or `None` if there is none. With `consistency="local"`, any node answers."""
        return self._run(self._get(key), consistency)

    def get_many(self, keys: Iterable[str], *, consistency: Consistency = "primary") -> list[Row | None]:
        """Read up to 1,000 rows atomically, and return them in the order of `keys`, with `None` for missing rows.

        With `consistency="local"`, any node answers from its own copy.
        """
        return self._run(get_rows(self._connection, self.name, keys), consistency)

    def scan(
        self,
        prefix: str = "",
        after: str = "",
        *,
        reverse: bool = False,
        limit: int | None = None,
        consistency: Consistency = "primary",
    ) -> Iterator[Row]:
        """Iterate over rows in the order of their keys.

        Rows are fetched in pages of up to 1,000, so the scan may or may not see concurrent changes. Use `watch` for a
        consistent copy.

        Args:
            prefix: Yield only rows whose keys start with this string.
            after: Start after this key.
            reverse: If true, go from the highest key to the lowest.
            limit: The maximum number of rows.
            consistency: With `"local"`, any node answers from its own copy.
        """
        return self._iterate_rows(self._scan(prefix, after, reverse, limit), consistency)

    def _iterate_rows(self, scan: Scan, consistency: Consistency) -> Iterator[Row]:
        while not scan.is_over:
            yield from self._run(scan.read_page(), consistency)

    def watch(self, prefix: str = "", *, key: str | None = None) -> RowWatch:
        """Return a `RowWatch`, which yields the existing rows, then a `"current"` marker, and then each change.

        Args:
            prefix: Watch only rows whose keys start with this string.
            key: Watch only the row with this key.
        """
        return self.WATCH(self._connection, RowStream(self._connection, self.name, prefix, key))

    def mirror(self, prefix: str = "") -> Mirror:
        """Return a `Mirror`, an in-memory mapping that follows the rows whose keys start with `prefix`.

        The call returns once the mirror is complete.
        """
        return self._run(open_mirror(self._connection, self.name, prefix, self.MIRROR))

    # -- changing --------------------------------------------------------------------------------------------------

    def put(
        self,
        key: str,
        value: Any,
        version: int | None = None,
        *,
        ttl: Duration | None = None,
        lease: Leased | None = None,
    ) -> int:
        """Write a row, and return its new version.

        Args:
            key: The key of the row.
            value: The new value. It keeps its classes, except that a NumPy integer becomes an `int`, as `add` needs.
            version: Write only if the row currently has this version. With 0, write only if the row does not exist.
            ttl: The duration after which the row is deleted. The default is the table's `ttl`.
            lease: A hold, a lock or a received message. The row is deleted when its lease ends.

        Raises:
            Conflict: The row has another version, which the error's `version` shows. Nothing is changed.
            QueueFull: The table has reached `max_rows` or `max_bytes`.
            TooLarge: The value exceeds the table's `max_value`.
            LeaseLost: The lease has ended.
            InvalidArgument: The key is invalid, or the value cannot be sent.
        """
        return self._run(self._put(key, value, version, ttl, lease))

    def add(self, key: str, amount: int = 1, *, low: int | None = None, high: int | None = None) -> int:
        """Atomically add to the integer in a row, and return the sum. A missing row counts as 0.

        Args:
            key: The key of the row.
            amount: The integer to add, which may be negative.
            low: The lowest allowed sum.
            high: The highest allowed sum.

        Raises:
            Conflict: The sum would be out of bounds. Nothing is changed.
        """
        return self._run(self._add(key, amount, low, high))

    def delete(self, key: str, version: int | None = None) -> int:
        """Delete a row if it exists, and return the version of this change.

        If you pass `version` and the row has another version, `Conflict` is raised, and nothing is deleted.
        """
        return self._run(self._delete(key, version))

    # -- locks -----------------------------------------------------------------------------------------------------

    def lock(self, key: str, *, lease: Duration = "5s", permits: int = 1, timeout: Duration | None = None) -> Lock:
        """Acquire a distributed lock, and return it, as in `with locks.lock("db/master") as lock:`.

        Waiting clients get the lock in the order in which they asked. The lock is not reentrant: an owner that asks
        again waits too. Use a separate table for locks. You need the rights `pull` and `push`.

        Args:
            key: The name of the lock.
            lease: How long after this process dies the next client gets the lock.
            permits: How many owners may hold the lock at once, as with a semaphore. All clients must give the same
                number.
            timeout: How long to wait. `None` waits forever, and 0 does not wait.

        Raises:
            Timeout: The lock did not become free in time.
        """
        return self._run(acquire(self._connection, self.name, key, lease, permits, timeout, self.LOCK))
