"""Reading and verification of the audit log."""

from collections.abc import Iterable
from typing import Any

from ..common.units import Moment
from ..protocol.limits import ITEMS_MAX, OFFSET_MAX
from ..protocol.users.audit import Report, Verifier
from .connection.steps import Steps
from .session.request import Request
from .types.audit import AuditRecord
from .types.checks import check_count, check_list
from .types.moments import past_ms


class AuditReading:
    """A cursor that reads the audit log page by page. `over` is true once everything has been read."""

    def __init__(
        self,
        user: str | None = None,
        ops: Iterable[str] | None = None,
        since: Moment | None = None,
        limit: int | None = None,
        key: str | None = None,
    ) -> None:
        """Prepare to read the records that match all given filters, or only the newest `limit` of them."""
        self.over = False
        # The arguments of the "audit" request that select records.
        self._filters: dict[str, Any] = {} if user is None else {"user": user}
        self._filters |= {} if key is None else {"key": key}
        self._filters |= {} if ops is None else {"ops": check_list(ops, "ops", "operations")}
        self._since = {} if since is None else {"since_ms": past_ms(since, "since")}
        # If this is not None, read only this many of the newest records.
        self._limit = None if limit is None else check_count(limit, "limit")
        # the numbers of the first record, of the next record to read, and of the last record plus one
        self.first = self._next = self._end = 0
        self.newest = ""  # the hash of the newest record

    def more(self) -> Steps[list[AuditRecord]]:
        """Return the next page of records, which may be empty, and set `over` after the last page.

        With a limit, all records are returned as one page.
        """
        if not self._end:
            # On the first call, ask for a page beyond the end, to learn only the range of the record numbers.
            bounds = (yield Request("audit", {"first": OFFSET_MAX, **self._since})).body
            self.first = bounds["first"]
            self._end = bounds["end"]
            self.newest = bounds["newest"]
            self._next = self.first

        if self._limit is not None:
            return (yield from self._read_newest(self._limit))

        first = self._next
        self._next = min(self._next + ITEMS_MAX, self._end)
        self.over = self._next == self._end
        return (yield from self._read_range(first, self._next))

    def _read_newest(self, limit: int) -> Steps[list[AuditRecord]]:
        """Return the newest `limit` matching records, reading the log backwards."""
        records: list[AuditRecord] = []
        end = self._end
        while end > self._next and len(records) < limit:
            first = max(self._next, end - ITEMS_MAX)
            records = (yield from self._read_range(first, end)) + records
            end = first
        self.over = True
        return records[max(0, len(records) - limit) :]

    def _read_range(self, first: int, end: int) -> Steps[list[AuditRecord]]:
        if first == end:
            return []
        reply = yield Request("audit", {"first": first, "limit": end - first, **self._filters})
        return [*map(AuditRecord.from_line, reply.body["lines"])]


def verify(expected: Iterable[str]) -> Steps[Report]:
    """Read the whole audit log, and return a report on whether its records are unmodified.

    `expected` has hashes that records of the log must have.
    """
    reading = AuditReading()
    hashes = check_list(expected, "expected", "hashes")
    verifier: Verifier | None = None
    while not reading.over:
        records = yield from reading.more()
        # The number of the first record is known only after the first page has been read.
        verifier = verifier or Verifier(reading.first)
        for record in records:
            verifier.add(record.line)
    return (verifier or Verifier()).end(reading.newest, hashes)
