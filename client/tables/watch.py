"""Watching a table: first its existing rows, then its changes.

`RowStream` scans the table page by page. Between pages, it fetches the changes since the first page, so it can finish
even a large table under load. Once it has reported everything up to the last page, it reports "current".

A node remembers only recent changes. If it lacks some that the client needs, after a long absence or a restart of all
nodes, it answers with `reset`. The stream then scans the table again, compares the versions with those it has reported,
and reports the differences, including deleted rows.
"""

from typing import Any, NamedTuple

from ...protocol import values
from ...protocol.limits import ROWS_MAX
from ..connection.async_methods import make_async
from ..connection.base_connection import BaseConnection
from ..connection.steps import Steps, Wait
from ..connection.streams import AsyncReader, BaseReader, Reader, Stream
from ..session.request import Request
from .rows import PackedRow, Row, Scan, check_key, check_prefix, read_rows, rows_of

PUT = "put"
DELETE = "delete"
CURRENT = "current"
POLL_MS = 100  # the polling interval for a replica, which cannot hold requests open


class RowChange(NamedTuple):
    """One item of a `RowWatch`: a written row, a deleted row, or the marker that the watch has caught up.

    Attributes:
        kind: `"put"`, `"delete"`, or `"current"` once all rows that existed at the start have been reported.
        key: The key of the row, or `""` for `"current"`.
        version: The index of the log entry that made the change.
        packed: The encoded row. Use `row` or `value` to decode it.
    """

    kind: str
    key: str
    version: int
    packed: PackedRow | None = None

    @property
    def row(self) -> Row | None:
        """The new row, or `None` unless `kind` is `"put"`."""
        return None if self.packed is None else self.packed.unpacked()

    @property
    def value(self) -> Any:
        """The new value, or `None` unless `kind` is `"put"`."""
        return None if self.packed is None else values.unpack(self.packed.data)

    def __repr__(self) -> str:
        return f"RowChange(kind={self.kind!r}, key={self.key!r}, value={self.value!r}, version={self.version})"


class RowStream(Stream[RowChange]):
    """The state of a table watch. All changes up to the log index `position` have been reported."""

    def __init__(self, connection: BaseConnection, table: str, prefix: str, key: str | None) -> None:
        super().__init__()
        self.position = 0
        self.is_current = False  # true once the first scan is complete
        self.is_behind = True  # true if more changes may be waiting at the broker
        self._connection: Any = connection
        self._table = table
        self._filter_args = {"prefix": check_prefix(prefix)} if key is None else {"key": check_key(key)}
        self._reported: dict[str, int] = {}  # the version last reported for each key
        # during a rescan: keys that were reported before, and have not been found again
        self._missing: set[str] = set()
        self._scan: Scan | None = self._new_scan()  # the scan in progress, if any
        self._is_page_next = True  # true if the next request reads a page of the scan, and not changes
        # how many changes of the primary the session had seen at the last check for a restore
        self._terms = connection.session.terms.count

    def _new_scan(self) -> Scan:
        key = self._filter_args.get("key")
        prefix = self._filter_args.get("prefix", key or "")
        return Scan(self._connection, self._table, prefix, "", False, None if key is None else 1)

    def more(self, wait_ms: int) -> Steps[list[RowChange]]:
        """Return the next changes. Each call sends only one request, so an error cannot lose fetched changes."""
        scan = self._scan
        # During a scan, requests for pages alternate with requests for changes, which then do not wait.
        if scan is not None and self._is_page_next:
            rows = yield from scan.read_packed_page()
            # After a restore from a backup, `_rewind` starts a new scan, and this page is dropped.
            changes = [] if self._rewind() else self._report_page(rows, scan.log_index)
        else:
            changes = yield from self._fetch_changes(0 if scan is not None else wait_ms)

        # The scan is complete if it was not restarted, has read all pages, and the changes have caught up with its last
        # page.
        if scan is not None and scan is self._scan and scan.is_over and self.position >= scan.log_index:
            changes += self._finish_scan()
        # A replica cannot hold a request open, so pause before polling it again.
        if not changes and self._scan is None and self._connection.session.read_only:
            yield Wait(lambda: self.stopped, min(wait_ms, POLL_MS) / 1000)
        return changes

    def _rewind(self) -> bool:
        """Start a new scan if a restore from a backup has undone reported changes, and return whether it has."""
        terms = self._connection.session.terms
        previous_count = self._terms
        if previous_count == terms.count:  # Only a new term, that is a new primary, can reveal a restore.
            return False
        self._terms = terms.count
        last_seen = max([self.position, *self._reported.values()])
        # `rewind` returns the highest log index up to `last_seen` that no restore has taken back.
        last_valid = terms.rewind(previous_count, last_seen)
        if last_valid == last_seen:
            return False

        # Later versions will be reused for other values. Replace them by -1, which no row has, so that the scan reports
        # these rows again.
        self._reported = {key: version if version <= last_valid else -1 for key, version in self._reported.items()}
        self._scan = self._new_scan()
        self._missing = {*self._reported}
        self.position = 0
        self._is_page_next = self.is_behind = True
        return True

    def _report_page(self, rows: list[PackedRow], log_index: int) -> list[RowChange]:
        self.position = self.position or log_index
        self._is_page_next = False
        key = self._filter_args.get("key")
        return [change for row in rows if key in (None, row.key) for change in self._report_put(row)]

    def _fetch_changes(self, wait_ms: int) -> Steps[list[RowChange]]:
        """Request the changes after `position`, waiting up to `wait_ms`, and return those that were not reported yet.

        The result is empty if the stream was stopped, or if a new scan must start.
        """
        args = {
            "table": self._table,
            "after": self.position,
            "limit": ROWS_MAX,
            "wait_ms": wait_ms,
            **self._filter_args,
        }
        request = Request("rows_changes", args, wait_ms=wait_ms)
        if not self.park(request):  # This lets `stop` end the request. It is false if the stream is already stopped.
            return []
        reply = yield from read_rows(self._connection, request)
        if self._rewind():
            return []

        self.position = reply.body["next"]
        self.is_behind = reply.body["more"] or self._scan is not None
        self._is_page_next = self._scan is not None and not self._scan.is_over
        # If the node has forgotten some of the changes, scan again. Keys that stay in `_missing` count as deleted.
        if reply.body["reset"]:
            self._scan = self._new_scan()
            self._is_page_next = True
            self._missing = {*self._reported}
            return []

        # Each item is (key, log index of the change, fields of the row), and the fields are None for a deletion.
        items = reply.body["changes"]
        rows = rows_of([None if row is None else (key, *row) for key, _, row in items], reply.data)
        changes: list[RowChange] = []
        for (key, log_index, _), row in zip(items, rows, strict=True):
            changes += self._report_delete(key, log_index) if row is None else self._report_put(row)
        return changes

    def _report_put(self, row: PackedRow) -> list[RowChange]:
        self._missing.discard(row.key)
        if self._reported.get(row.key) == row.version:
            return []
        self._reported[row.key] = row.version
        return [RowChange(PUT, row.key, row.version, row)]

    def _report_delete(self, key: str, entry: int) -> list[RowChange]:
        self._missing.discard(key)
        return [] if self._reported.pop(key, None) is None else [RowChange(DELETE, key, entry)]

    def _finish_scan(self) -> list[RowChange]:
        """End a scan of the table, and return the resulting changes.

        Known rows that the scan did not find are reported as deleted. The first scan also adds the "current" marker.
        """
        changes = [change for key in sorted(self._missing) for change in self._report_delete(key, self.position)]
        self._scan = None
        self.is_behind = True  # rows may have changed since the last page
        if not self.is_current:
            self.is_current = True
            changes.append(RowChange(CURRENT, "", self.position))
        return changes


class BaseRowWatch(BaseReader[RowChange]):
    """The base class of `RowWatch` and `AsyncRowWatch`."""

    _stream: RowStream

    def _catch_up(self) -> Steps[list[RowChange]]:
        self._stream.is_behind = True  # force at least one request
        while self._stream.is_behind and not self._stream.stopped:
            self._buffer += yield from self._stream.more(0)
        changes = [*self._buffer]
        self._buffer.clear()
        return changes


class RowWatch(BaseRowWatch, Reader[RowChange]):
    """An iterator over a table's existing rows, then a `"current"` marker, and then each change.

    `Table.watch` returns one. It runs until you call `stop` or its `with` block ends. Use it from one thread; any
    thread may call `stop`.

    The marker comes even for an empty table, and means that everything committed before the watch started has been
    reported. A row that changes often is reported with its latest value, and intermediate values may be skipped.

    A watch survives lost connections, fail-overs, restarts and restores, and misses no deletion. If the broker has
    forgotten the changes in between, the watch compares the whole table and reports the differences. For that purpose,
    it keeps all keys in memory.
    """

    def catch_up(self) -> list[RowChange]:
        """Return all changes up to now that you have not received yet, without waiting for new ones.

        After applying them, your copy is a consistent snapshot: it has everything committed before this call, and no
        partial transaction. If the call raises an error, you can repeat it without missing anything.
        """
        return self._run(self._catch_up())


class AsyncRowWatch(BaseRowWatch, AsyncReader[RowChange]):
    """The asyncio version of `RowWatch`. Read it with `async for`, from one asyncio task."""

    catch_up = make_async(RowWatch.catch_up)
