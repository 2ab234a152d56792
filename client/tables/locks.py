"""Distributed locks, which `Table.lock` returns.

Each candidate writes a row that is bound to a hold, and the candidate with the oldest row has the lock. Each other
candidate waits for the deletion of the row just before its own, so a release wakes only one of them. A dead process's
row is deleted when its lease ends.
"""

__lazy_modules__ = ["penstock.client.tables.transaction"]

from typing import Any

from ...common.errors import LeaseLost, PenstockError, make_overdue
from ...common.units import Duration
from ...protocol.kinds import Integer
from ...protocol.limits import OFFSET_MAX, ROWS_MAX
from ...protocol.operations import KEY
from ..connection.async_methods import AsyncClosing, AsyncMethods, make_async
from ..connection.base_connection import BaseConnection
from ..connection.closing import Closing
from ..connection.steps import Deadline, Steps
from ..connection.sync_methods import SyncMethods
from ..session.request import Request
from .holds import BaseHold, Hold, open_hold
from .rows import Row, Scan, get_rows
from .transaction import BaseTransaction

PARK_MS = 10_000  # a client that waits for the lock checks this often that its own row still exists
PERMITS = Integer(1, ROWS_MAX)


class BaseLock(BaseHold):
    """The base class of `Lock` and `AsyncLock`."""

    def __init__(self, connection: BaseConnection, lease: int, lease_ms: int, asked_ms: int) -> None:
        self.table = self.row = ""
        self.token = 0
        self._row_is_gone = False
        super().__init__(connection, lease, lease_ms, asked_ms)

    @property
    def lost(self) -> bool:
        """Whether the lock may be lost, because its lease has ended or its row was deleted or changed."""
        return self._row_is_gone or super().lost

    def _after_renewal(self) -> Steps[None]:
        if not self.token or self._row_is_gone:
            return
        try:
            (row,) = yield from get_rows(self._connection, self.table, [self.row])
        except PenstockError as error:
            self._row_is_gone = not error.retryable
        else:
            self._row_is_gone = row is None or row.version != self.token

    def _name(self) -> str:
        return f"the lock {self.row!r}"


def acquire[L: "BaseLock"](
    connection: Any, table: str, key: str, lease: Duration, permits: int, timeout: Duration | None, cls: type[L]
) -> Steps[L]:
    """Wait in line for a lock, and return the lock as an instance of `cls` once it is acquired. Raises Timeout.

    Up to `permits` clients may have the lock at the same time.
    """
    deadline = Deadline(timeout)
    # Validate the arguments. The key must leave room for the longest lease id, which is appended to it.
    PERMITS.pack(permits, "permits")
    KEY.pack(f"{key}/{OFFSET_MAX}" if key else key, "key")

    while True:
        # The lock object is a *hold*: a lease that is renewed in the background, and to which rows can be bound.
        lock = yield from open_hold(connection, lease, cls)
        try:
            lock.table, lock.row = table, f"{key}/{lock.lease}"
            # Join the line by creating a row (version 0: it must not exist yet) that is deleted when the lease ends.
            candidacy = BaseTransaction(connection)
            candidacy.put(table, lock.row, connection.name, 0, lease=lock)
            yield from candidacy._commit()
            lock.token = candidacy.version or 0  # The row's version is the place in the line.
            if (yield from _wait_for_turn(lock, key, permits, deadline)):
                return lock
        except LeaseLost:
            pass
        except BaseException:
            lock.abandon()
            raise
        lock.abandon()  # the lease was lost while waiting, so rejoin at the end of the line


def _wait_for_turn(lock: BaseLock, key: str, permits: int, deadline: Deadline) -> Steps[bool]:
    """Wait until this client's row is among the lock's oldest `permits` rows, and return True.

    Return False if the row is gone, and raise Timeout at the deadline. `lock.token` is the version of this client's
    row, and a row's value is its client's name.
    """
    prefix = f"{key}/"
    while True:
        rows, log_index = yield from _scan_rows(lock, prefix)
        # Skip the rows of other locks whose names start with "KEY/", since they have the same prefix.
        candidates = [row for row in rows if row.key.removeprefix(prefix).isdecimal()]
        if not any(row.version == lock.token for row in candidates):
            return False

        earlier = sorted((row for row in candidates if row.version < lock.token), key=lambda row: row.version)
        if len(earlier) < permits:
            return True
        if deadline.over:
            raise make_overdue(
                f"the lock {key!r} was not free within {deadline.timeout_s:g} s", f"{earlier[0].value} has it"
            )

        # Wait for a change. With one permit, only the row just before this client's row matters.
        filter_args = {"key": earlier[-1].key} if permits == 1 else {"prefix": prefix}
        wait_ms = deadline.wait_ms(PARK_MS)
        yield Request(
            "rows_changes",
            {"table": lock.table, "after": log_index, "wait_ms": wait_ms, **filter_args},
            wait_ms=wait_ms,
        )


def _scan_rows(lock: BaseLock, prefix: str) -> Steps[tuple[list[Row], int]]:
    """Return all rows with this prefix, and the log index at which the first page was read."""
    scan = Scan(lock._connection, lock.table, prefix, "", False, None)
    rows = yield from scan.read_page()
    log_index = scan.log_index
    while not scan.is_over:
        rows += yield from scan.read_page()
    return rows, log_index


class Lock(SyncMethods, BaseLock, Closing):
    """A distributed lock that this client holds until `release` or the end of its `with` block.

    `Table.lock` returns one. The lock is lost if the client cannot renew its lease in time, or if its row is deleted,
    so check `lost` during long work. The client notices a deleted row within a third of the lease.

    A process that was paused may not know yet that it has lost the lock. `Transaction.expect(lock)` makes the broker
    refuse the changes of such a process. Other systems can use `token` for the same purpose.

    Attributes:
        token: A fencing token, which is higher for each later owner. Another system can refuse a request whose token is
            lower than one it has seen.
        table: The table that stores the lock.
        row: The key of this owner's row.
    """

    release = Hold.release
    close = Hold.close


class AsyncLock(AsyncMethods, BaseLock, AsyncClosing):
    """The asyncio version of `Lock`, with the same attributes. Use it in `async with`, or await `release`."""

    release = make_async(Hold.release)
    close = make_async(Hold.close)
