"""Checks all checksums in the data directory of a stopped node, and reports which messages or results are damaged."""

import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import lmdb
import msgpack

from ...peers.entry import CorruptEntry
from ..queues.message_ranges import Extent, Outcome
from ..storage import damaged_entries
from ..storage.data_file import cannot_open, check_readable
from ..storage.data_folder import FolderLock, check_data
from ..storage.journal_file import read_journal_entries
from ..storage.rows import INDEX, TABLES, CorruptRow, check, unseal

_ROW = struct.Struct(">IQ")  # The key of a row of extents or outcomes. It starts with the queue's id.


class Damaged(NamedTuple):
    """A damaged log entry or row, and what it contains. The fields are also the columns of `penstock check`."""

    table: str
    entry: int | None  # The index of the log entry, or None for a row of another table.
    # What the damaged entry holds: "messages" or "results", or None if that is unknown or no longer needed.
    holds: str | None
    queue: str | None
    first: int | None  # The offset of the first message or job in the damaged entry.
    count: int | None  # type: ignore[assignment]
    why: str


class Report(NamedTuple):
    """The numbers of log entries, rows and bytes that were checked, and the damage that was found."""

    entries: int
    rows: int
    bytes: int
    damaged: list[Damaged]


def check_directory(directory: Path, in_cluster: bool) -> Report:
    """Verify the checksum of every row and log entry in a data directory.

    If `in_cluster` is true, damaged entries are recorded so that the node repairs them when it next starts. Raises
    StartError if there is no data, if a broker is using the directory, or if LMDB cannot read the file.
    """
    check_data(directory)
    with FolderLock(directory):
        check_readable(directory, everything=True)
        try:
            with lmdb.open(str(directory), readonly=True, lock=False, max_dbs=8) as env:
                report = _Scan(env).report(directory)
        except lmdb.Error as error:
            raise cannot_open(directory, error) from error
        indexes = sorted({damage.entry for damage in report.damaged if damage.entry is not None})
        if in_cluster and indexes:
            damaged_entries.record_damage(directory, indexes)
    return report


class _Scan:
    """Verifies the checksums of all LMDB tables in one transaction.

    The log comes last, because the other tables say what its entries contain.
    """

    def __init__(self, env: Any) -> None:
        self._dbs = {table: env.open_db(table, create=False) for table in TABLES}
        self._env = env
        self._names: dict[int, str] = {}  # The name of each queue, by id.
        # Maps each log index to its contents, as ("messages" or "results", queue id, first offset, count).
        self._contents: dict[int, list[tuple[str, int, int, int]]] = {}

    def report(self, directory: Path) -> Report:
        """Check all rows and then all log entries, including the journal's. Return their counts and the damage."""
        with self._env.begin() as txn:
            rows = size = 0
            damaged: list[Damaged] = []
            for table in [table for table in TABLES if table != b"log"]:
                for key, raw in txn.cursor(self._dbs[table]):
                    rows = rows + 1
                    size = size + len(key) + len(raw)
                    try:
                        self._check_row(table, key, raw)
                    except CorruptRow as error:
                        # A damaged row has no log entry, contents, queue or offsets to report.
                        damaged.append(Damaged(table.decode(), None, None, None, None, None, str(error)))

            entries = 0
            for key, raw in chain(txn.cursor(self._dbs[b"log"]), self._read_journal(txn, directory)):
                entries = entries + 1
                size = size + len(key) + len(raw)
                try:
                    check(b"log", key, raw)
                except CorruptEntry as error:
                    damaged += self._explain(error)
        return Report(entries, rows, size, damaged)

    def _read_journal(self, txn: Any, directory: Path) -> Iterator[tuple[bytes, bytes]]:
        with suppress(CorruptRow):  # If the row that identifies the journal is damaged, it has already been reported.
            yield from (
                (INDEX.pack(index), raw)
                for index, raw in read_journal_entries(txn, self._dbs[b"state"], directory).items()
            )

    def _check_row(self, table: bytes, key: bytes, raw: bytes) -> None:
        """Verify a row's checksum. If the row says which log entry holds some messages or results, remember that."""
        if table == b"state" and key == b"format":  # This row has no checksum.
            return
        check(table, key, raw)
        if table == b"state" and key.startswith(b"q"):  # This is a queue's row.
            queue_id, name, *_ = msgpack.unpackb(unseal(key, raw, "state"))
            self._names[queue_id] = name
        elif table == b"extents":  # An extent says which log entry holds a range of messages.
            extent = Extent(*msgpack.unpackb(unseal(key, raw, "extents"), use_list=False))
            self._add_content(extent.entry_index, "messages", key, extent.first, extent.count)
        elif table == b"steps":  # A step has the outcomes of the jobs that one log entry finished.
            for fields in msgpack.unpackb(unseal(key, raw, "steps"), use_list=False):
                outcome = Outcome(*fields)
                self._add_content(outcome.entry_index, "results", key, outcome.first, outcome.count)

    def _add_content(self, entry_index: int, kind: str, key: bytes, first: int, count: int) -> None:
        self._contents.setdefault(entry_index, []).append((kind, _ROW.unpack(key)[0], first, count))

    def _explain(self, error: CorruptEntry) -> Iterator[Damaged]:
        for kind, queue, first, count in self._contents.get(error.index, ()):
            yield Damaged("log", error.index, kind, self._names.get(queue), first, count, str(error))
        if error.index not in self._contents:
            yield Damaged("log", error.index, None, None, None, None, str(error))
