"""Reads and writes a queue's code table, which has the records of runs.

Jobs that were stored before 0.5.0 also have their bundles and large values there, which `fetch` reads.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final

from ...common.errors import AlreadyExists, InvalidArgument, NotFound
from ...protocol.bundles import TABLE_OPTIONS, Reference
from ...protocol.limits import CHANGES_MAX, DELAY_MAX_MS
from ...protocol.queue_options import TABLE
from ..connection.steps import Steps
from ..session.request import Request

if TYPE_CHECKING:
    from ..connection.base_connection import BaseConnection

KEPT_DAYS: Final = 30
KEPT_S: Final = KEPT_DAYS * 86_400


def put(connection: BaseConnection, table: str, key: str, value: Any, ttl_s: float) -> Steps[None]:
    """Write one row, and create the table if it is missing."""
    from ..tables.transaction import BaseTransaction

    def write() -> Steps[None]:
        transaction = BaseTransaction(connection)
        transaction.put(table, key, value, ttl=min(ttl_s, DELAY_MAX_MS / 1000))
        return transaction._commit()

    try:
        yield from write()
    except NotFound:
        with suppress(AlreadyExists):
            yield Request("create", {"name": table, "kind": TABLE, "options": TABLE_OPTIONS})
        yield from write()


def get(connection: BaseConnection, table: str, key: str) -> Steps[Any]:
    """Return the value of one row, or None if the row or the table is missing."""
    from ..tables.rows import Scan

    with suppress(NotFound):
        for row in (yield from Scan(connection, table, key, "", False, 1).read_page()):
            return row.value
    return None


def remove(connection: BaseConnection, table: str, keys: Sequence[str]) -> Steps[None]:
    """Delete the rows with these keys."""
    from ..tables.transaction import BaseTransaction

    for start in range(0, len(keys), CHANGES_MAX):
        transaction = BaseTransaction(connection)
        for key in keys[start : start + CHANGES_MAX]:
            transaction.delete(table, key)
        yield from transaction._commit()


def fetch(
    connection: BaseConnection, reference: Reference, digest: str, write: Callable[[bytes], object]
) -> Steps[None]:
    """Read the stored value with the hash `digest`, and pass it to `write` row by row.

    Raises InvalidArgument if the value is gone or does not match the hash.
    """
    from ..tables.rows import Scan

    # Read all rows whose keys have this prefix. The last arguments mean: from the start, in ascending order, no limit.
    scan = Scan(connection, reference.table, reference.prefix(digest), "", False, None)
    hasher = sha256()
    size = 0
    with suppress(NotFound):  # A missing table is reported below, like missing rows.
        while not scan.is_over:
            for row in (yield from scan.read_page()):
                # A row that does not hold bytes has been overwritten. The placeholder makes the hash check fail.
                part = row.value if isinstance(row.value, bytes) else b"?"
                hasher.update(part)
                write(part)
                size += len(part)

    if not size:
        raise InvalidArgument(
            f"the code or data of this job is no longer in the table {reference.table}",
            f"it is kept for {KEPT_DAYS} days, or until its executor shuts down without a failure: submit it again",
        )
    if not hasher.hexdigest().startswith(digest):
        raise InvalidArgument(
            f"the code or data of this job in the table {reference.table} does not match its digest",
            "submit the job again",
        )
