"""A node's storage: an LMDB file that holds the log and the last checkpoint of the state.

`commit` atomically writes everything that one iteration of the main loop (a *turn*) has produced: a log truncation, new
entries, Raft's term and vote, and a checkpoint if one is due. So a crash leaves the disk as it was either before or
after a turn. Replies and votes that depend on a write leave only once it is durable. Every guarantee rests on that.

A small write is made durable through the journal (`journal.py`), while the LMDB transaction stays open for the
following turns. With `storage.durability = "interval"`, the transaction stays open without a journal, and `flush`
commits it every `storage.interval_ms`. A power failure can then lose acknowledged changes.

On a slow disk, the primary of a cluster may let the `Flusher` flush a journal record in the background. Every other
write first waits for that flush.

The state machine keeps only recent changes in memory, so it reads rows of the last checkpoint as it works (`row`,
`rows`).

LMDB never modifies a page that a reader might see, but copies it instead. That has two consequences. First, the file
needs enough free pages for a whole turn (HEADROOM_BYTES), so `grow` enlarges it between turns. Second, an open reader
stops LMDB from reusing pages, so read transactions end with each turn, and `grow` closes a snapshot that is being sent.
"""

import logging
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import lmdb
import msgpack

from ...common.durable_file import sync_folder
from ...peers.commands import SaveValue, SetProtocol, Transact
from ...peers.entry import CorruptEntry, Entry, decode, encode, payload_of
from ...peers.raft.log import LOGGED_BYTES
from ...peers.transport.messages import DiskReport
from ..node.checkpoint import Writes, has_only_entries
from ..node.turn_context import Counters
from . import rows
from .checkpoint_writer import log_floor, save
from .commit_stats import CommitStats
from .data_file import cannot_open, check_readable
from .data_folder import DATA, FolderLock, StartError
from .disk_reserve import DiskReserve
from .journal import Journal
from .journal_file import JournalFile, content_of, read_journal, take_over
from .owning_host import HOST
from .rows import INDEX, LOCAL_ROWS, RUN, TABLES, CorruptRow, SavedState, Tables, put, seal, unseal
from .snapshot_export import SnapshotExport
from .snapshot_import import SnapshotImport, clear
from .space_ahead import SpaceAhead

if TYPE_CHECKING:
    from .flusher import Flusher

# How much larger than the configured limit the LMDB map is made, for the pages that LMDB copies during one write.
HEADROOM_BYTES = 64 << 20
FULL_FRACTION = (
    0.9  # Publishing is refused when this fraction of `storage.map_size` is used. The rest is for acks and deletes.
)
FULL_BELOW_BYTES = 8192  # With less free space than this, the storage is reported as full.
DISK_RESERVE_BYTES = 1 << 30  # The space to leave free on the disk, unless a tenth of the disk is less.
SMALL_BYTES = 48 << 20  # A data file below this size is smaller than the space that is reserved for it.

logger = logging.getLogger("penstock.store")


class Store:
    """The storage of one node. Only one thread may use it."""

    fatal: tuple[type[Exception], ...] = (lmdb.Error, OSError, CorruptEntry, CorruptRow)

    def __init__(
        self,
        directory: Path,
        map_size_bytes: int,
        durability: str = "fsync",
        turn_bytes_max: int = 0,
        counters: Counters | None = None,
    ) -> None:
        """Lock and open a data directory. Raises StartError.

        `turn_bytes_max` is the most bytes that one iteration of the main loop may write.
        """
        self.directory = directory
        self._data_file = directory / DATA
        self.limit_bytes = map_size_bytes
        self.durability = durability
        self.turn_bytes_max = turn_bytes_max
        self.commits = CommitStats(counters or Counters())
        # The function that encodes a log entry. In a cluster, it is replaced by an `EntryCache` that the network
        # transport shares.
        self.encoded: Callable[[Entry], bytes] = encode
        self._export: SnapshotExport | None = None
        self._journal_file = JournalFile(directory)
        # Writes the journal's records until the next LMDB commit. It is None while no journal is in use.
        self._journal: Journal | None = None
        self._flusher: Flusher | None = None  # Only the nodes of a cluster have one.
        self._is_flushing = False  # Whether the flusher has the journal's latest record.
        # Whether a write has failed. The open LMDB transaction is then lost, and only the journal has its entries.
        self._has_failed = False

        self._lock = FolderLock(directory)
        try:
            clear(directory)  # Delete any unfinished snapshot that the previous process left.
            # Versions up to 0.1.0 counted their starts in this file.
            (directory / "incarnation").unlink(missing_ok=True)
            if (directory / DATA).exists():
                check_readable(directory)
            else:
                # Create the file atomically. LMDB itself does not, so a power cut could leave a new file that it
                # refuses to open.
                self._put_in_place(SnapshotImport(directory, 0), {})
            self.reserve = DiskReserve(directory)
            self.reserve.maintain()
            self._open(map_size_bytes)
        except BaseException:
            self._lock.close()
            raise

        # Recover the entries that a crash has left in the journal.
        try:
            self._empty_journal()
        except BaseException:
            self._has_failed = True
            self.close()
            raise

        # The value of `write_number` at startup, before this process has written anything.
        self.opened = self.write_number

    def _open(self, map_size_bytes: int) -> None:
        """Open the LMDB file and its tables, check the disk format, and preallocate space. Raises StartError."""
        try:
            # Make the map larger than the configured limit: by a quarter, and by the pages that one write may copy. The
            # file is sparse, so it uses only as much disk space as has been written.
            self._env = lmdb.open(
                str(self.directory), map_size=map_size_bytes + map_size_bytes // 4 + self._headroom_bytes, max_dbs=16,
                max_readers=16, sync=True, metasync=True, writemap=False, mode=0o600,
            )  # fmt: skip
        except lmdb.Error as error:
            raise cannot_open(self.directory, error) from error

        self._inode = self._data_file.stat().st_ino  # `check_in_place` uses this to detect a replaced file.
        self._env.reader_check()  # Clear out the readers of processes that have died.
        self._dbs = Tables(*[self._env.open_db(table) for table in TABLES])
        self._log = self._dbs.log
        self._state = self._dbs.state
        self._page_bytes = int(self._env.stat()["psize"])

        self._read_txn: Any = None
        self._write_txn: Any = None  # The write transaction, which stays open between LMDB commits.
        self._open_bytes = 0  # The size of the entries in the open write transaction.
        self._owed_bytes = 0  # The size of the entries whose payloads the next checkpoint writes again, as rows.
        self._reports: dict[int, DiskReport] = {}  # The other nodes' disk reports, to be saved with the next commit.

        try:
            with self._env.begin(write=True) as txn:
                rows.check_format(txn, self._state, self.directory)
                row = txn.get(b"writes", db=self._state)
                # This is the correction that turns LMDB's transaction id into `write_number`; see `_count_writes`.
                self._earlier_writes: int = 0 if row is None else msgpack.unpackb(unseal(b"writes", row, "state"))
        except BaseException:
            self._env.close()
            raise

        self._ahead = SpaceAhead(self._data_file, self._file_bytes())
        self._keep_margin(self._file_bytes())

    def _keep_margin(self, file_bytes: int) -> None:
        """Preallocate the space for acks and deletes. If a quota leaves too little of it, use the reserve file's."""
        ahead = self._ahead
        is_short = not ahead.preallocate(file_bytes) and ahead.end_bytes - file_bytes < ahead.margin_bytes // 2
        if is_short and ahead.is_refused and self.reserve.release(for_good=True):
            ahead.preallocate(file_bytes - ahead.margin_bytes // 4)  # Leave some of the freed space for other files.

    def _empty_journal(self) -> None:
        """After a crash, copy the journal's entries into LMDB. Then remove the journal. Raises StartError."""
        self.grow()
        with self.transaction() as (txn, _):
            # The row RUN identifies the journal in use, and a clean shutdown deletes it.
            if txn.get(RUN, db=self._state) is not None:
                journal = read_journal(txn, self._state, self.directory, content_of(self.directory))
                take_over(txn, self._state, self._log, journal)
                # Each record was one write. Subtract 1, because LMDB counts this transaction, which adds nothing new.
                self._count_writes(txn, journal.records - 1)
                logger.info("the broker was not stopped cleanly: log entries in its journal: %d", len(journal.entries))
            else:
                # If there is a journal, it belongs to another data file, so rename it instead of deleting it.
                self._journal_file.set_aside()
        self._journal_file.remove()

    def _count_writes(self, txn: Any, count: int) -> None:
        """Add `count` to the stored correction that turns LMDB's transaction id into `write_number`.

        LMDB counts this transaction, but not the journal's records. A transaction that adds nothing new must not count,
        or an old copy of the directory would look newer with each start.
        """
        self._earlier_writes += count
        put(txn, self._state, b"writes", msgpack.packb(self._earlier_writes))

    @property
    def _headroom_bytes(self) -> int:
        return HEADROOM_BYTES + self.turn_bytes_max

    # -- start --------------------------------------------------------------------------------------------------------

    def read_saved_state(self) -> SavedState:
        """Read Raft's term and vote, and the rows of the last checkpoint. `replay` reads the log that follows."""
        state_rows = {
            bytes(key): bytes(unseal(key, raw, "state"))
            for key, raw in self._txn().cursor(self._state)
            if key not in (b"format", b"writes")
        }
        return rows.build_saved_state(state_rows)

    def keep_disks(self, disks: Mapping[int, int]) -> None:
        """Save the ids of all nodes' data directories. Do this before handling any message that relies on them."""
        with self.transaction() as (txn, _):
            put(txn, self._state, b"disks", msgpack.packb(sorted(disks.items())))

    def keep_members(self, consensus: bytes) -> None:
        """Save the initial members of the cluster; see `recover`."""
        with self.transaction() as (txn, _):
            put(txn, self._state, b"consensus", consensus)

    def keep_reports(self, reports: Mapping[int, DiskReport]) -> None:
        """Save the other nodes' latest disk reports with the next commit. They are not worth an fsync of their own."""
        self._reports = dict(reports)

    @property
    def write_number(self) -> int:
        """The number of writes to this disk. It never decreases, even after a crash."""
        records = 0 if self._journal is None else self._journal.records
        if self._is_flushing:  # A power cut may still lose the latest record.
            records -= 1
        return self._earlier_writes + int(self._env.info()["last_txnid"]) + records

    @contextmanager
    def transaction(self) -> Iterator[tuple[Any, Tables]]:
        """Open a separate write transaction.

        Use this only between iterations of the main loop, or when no node is running.
        """
        self.flush()
        self._end_read()
        with self._env.begin(write=True) as txn:
            yield txn, self._dbs

    def replay(self, after: int | None = None) -> Iterator[Entry]:
        """Yield the log entries after index `after`, by default after the last index that a checkpoint has deleted.

        Raises CorruptEntry if an entry is damaged or missing.
        """
        self.flush()
        with self._env.begin() as txn:
            cursor = txn.cursor(self._log)
            expected = (log_floor(txn, self._state) if after is None else after) + 1
            if not cursor.set_range(INDEX.pack(expected)):
                return
            for key, raw in cursor:
                (index,) = INDEX.unpack(key)
                if index != expected:
                    raise CorruptEntry(expected, f"it is missing, and the next one is {index}")
                yield decode(index, raw)
                expected += 1

    # -- writing -------------------------------------------------------------------------------------------------------

    def commit(self, writes: Writes, may_flush_later: bool = False) -> bool:
        """Write the changes of one loop iteration, and return whether everything that was written so far is durable.

        That is always the case, unless `may_flush_later` allows a flush in the background. `check_flush` then tells
        when it has ended. Any error stops the node, because the disk's contents are then unknown.
        """
        if self._read_txn is not None:
            self._end_read()
        # The journal can hold only log entries. Any other change needs an LMDB commit.
        may_journal = has_only_entries(writes)
        is_empty = may_journal and not writes.entries
        # Wait for a flush that is running in the background, unless there is nothing to write and it may continue.
        may_keep_flushing = is_empty and may_flush_later
        if self._is_flushing and not may_keep_flushing:
            self._await_flush()
        if is_empty:
            return not self._is_flushing

        # Add the changes to the open LMDB transaction.
        txn = self._write_txn = self._write_txn or self._env.begin(write=True)
        try:
            if writes.truncate_from is not None:
                self._truncate(txn, writes.truncate_from)
            encoded = [*map(self.encoded, writes.entries)]
            for entry, raw in zip(writes.entries, encoded, strict=True):
                # `append=True` refuses to overwrite an entry or to insert one before the last.
                if not txn.put(INDEX.pack(entry.index), raw, db=self._log, append=True):
                    raise AssertionError(f"log entry {entry.index} is not behind the last one")
                self._open_bytes += len(raw)
                command = entry.command
                # A new protocol may raise the disk format, which the journal cannot record.
                if type(command) is SetProtocol:
                    rows.raise_protocol(txn, self._state, command.protocol)
                    may_journal = False
                elif type(command) is SaveValue or (type(command) is Transact and command.puts):
                    self._owed_bytes += len(raw)  # The next checkpoint writes this payload again, as rows.

            if self._reports or not may_journal:
                self._put_rare_writes(txn, writes)
                may_journal = False

            # Make the changes durable: through the journal, in the background or right now, or else with an LMDB
            # commit. With durability "interval", that commit waits unless the transaction has grown large.
            journal = self._journal
            is_journaled = may_journal and journal is not None and journal.add(writes.entries[0].index, encoded)
            if is_journaled and may_flush_later and self._flusher is not None and self.commits.favours_overlap:
                assert journal is not None
                self._flusher.start(journal)
                self._is_flushing = True
            elif is_journaled:
                assert journal is not None
                started_s = time.perf_counter()  # This inlines `CommitStats.commit`, since every message waits.
                journal.commit()
                self.commits.count((time.perf_counter() - started_s) * 1000)
            elif self.durability != "interval" or self._open_bytes >= HEADROOM_BYTES // 2:
                self._commit_open(has_news=True)
        except BaseException:
            self._fail(txn)
            raise
        return not self._is_flushing

    def _put_rare_writes(self, txn: Any, writes: Writes) -> None:
        """Write Raft's term and vote, the disk reports, a checkpoint and thinned entries, if there are any.

        A thinned entry replaces an old log entry, and lacks the message bodies that are no longer needed.
        """
        if writes.hard is not None:
            put(txn, self._state, b"hard", msgpack.packb(writes.hard))
        if self._reports:
            put(txn, self._state, b"reports", msgpack.packb(sorted(self._reports.items())))
            self._reports = {}

        if writes.checkpoint is not None:
            save(txn, self._dbs, writes.checkpoint)
            self._open_bytes += self._owed_bytes
            self._owed_bytes = 0
            # Clear out dead readers, such as a killed backup, because they stop LMDB from reusing pages.
            self._env.reader_check()

        for index, raw in writes.thinned:
            # Overwriting alone would keep all pages of an entry that was written in the same transaction.
            if txn.delete(INDEX.pack(index), db=self._log):
                txn.put(INDEX.pack(index), raw, db=self._log)
                self._open_bytes += len(raw)

    def use_flusher(self, flusher: Flusher) -> None:
        """Allow flushes in the background. The store closes the flusher."""
        self._flusher = flusher

    def check_flush(self) -> bool:
        """Return whether no flush is running in the background any longer. Raises the error of a failed flush."""
        if self._is_flushing and self._flusher is not None and self._flusher.has_ended:
            self._await_flush()
        return not self._is_flushing

    def _await_flush(self) -> None:
        assert self._flusher is not None
        self._is_flushing = False
        try:
            self.commits.count(self._flusher.wait())
        except BaseException:
            self._fail(self._write_txn)
            raise

    def _commit_open(self, has_news: bool) -> None:
        """Commit the open LMDB transaction, which empties the journal.

        `has_news` says whether the transaction contains changes that are not in the journal.
        """
        txn = self._write_txn
        journal = self._journal
        if journal is not None and journal.records:
            # Count each journal record as a write. LMDB counts this commit too, so subtract 1 if it adds nothing new.
            self._count_writes(txn, journal.records - (not has_news))
            journal = None
        # Start the journal again from its beginning. This becomes valid with the commit.
        if journal is None and self.durability != "interval":
            journal = self._journal_file.begin_run(txn, self._state)
        self.commits.commit(txn)
        self._write_txn = None
        self._open_bytes = 0
        self._journal = journal

    def _fail(self, txn: Any) -> None:
        txn.abort()
        self._write_txn = None
        self._has_failed = True

    def flush(self) -> None:
        """Commit the open transaction. With durability "interval", acknowledged changes reach the disk only here."""
        if self._is_flushing:
            self._await_flush()
        if (txn := self._write_txn) is not None:
            try:
                self._commit_open(has_news=False)
            except BaseException:
                self._fail(txn)
                raise

    @property
    def dirty(self) -> bool:
        """Whether some acknowledged changes are not on disk yet."""
        return self._write_txn is not None and self._journal is None

    @property
    def is_over_quota(self) -> bool:
        """Whether the file system refuses more space, although the disk has some."""
        return self._ahead.is_refused

    def check_in_place(self) -> None:
        """Raise StartError if a data file was removed or replaced. Another broker might be using the directory."""
        if self._lock.host.is_lost():
            self._has_failed = True  # Closing must not write to files that another host may be using.
            raise StartError(
                f"{self.directory / HOST} was removed or replaced, so another host may be using the data directory",
                "make sure that only one broker uses the directory, and run `penstock check` before you start it again",
            )

        # The data file is still the same if its path leads to the inode that was opened.
        try:
            is_data_in_place = self._data_file.stat().st_ino == self._inode
        except FileNotFoundError:
            is_data_in_place = False
        if not is_data_in_place or not self._journal_file.is_in_place():
            problem = (
                f"{self._journal_file.path} was removed, cut short"
                if is_data_in_place
                else f"{self._data_file} was removed"
            )
            raise StartError(
                f"{problem} or replaced, or its directory was moved, while a broker used it",
                "the broker stops, because it would otherwise confirm changes that get lost; "
                + (
                    "start it again: it has saved the journal's contents"
                    if is_data_in_place
                    else "put the directory back, and start it again"
                ),
            )

    def _truncate(self, txn: Any, index: int) -> None:
        """Delete the entries from `index` on. They were never committed, and the new primary has different ones."""
        cursor = txn.cursor(self._log)
        while cursor.set_range(INDEX.pack(index)):
            cursor.delete()

    # -- reading ------------------------------------------------------------------------------------------------------

    def _txn(self) -> Any:
        if self._write_txn is not None:
            return self._write_txn
        if self._read_txn is None:
            self._read_txn = self._env.begin()
        return self._read_txn

    def _end_read(self) -> None:
        # LMDB cannot reuse pages freed after a reader started, so an open reader would make the file grow forever.
        if self._read_txn is not None:
            self._read_txn.abort()
            self._read_txn = None

    def entries(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        """Return about `bytes_max` bytes of the entries from `first` to `last`, at least one. Raises CorruptEntry."""
        entries: list[Entry] = []
        for index in range(first, last + 1):
            entries.append(decode(index, self._require_raw_entry(index)))
            bytes_max -= len(entries[-1].payload) + LOGGED_BYTES
            if bytes_max <= 0:
                break
        return entries

    def _require_raw_entry(self, index: int) -> bytes:
        raw = self.raw_entry(index)
        if raw is None:
            raise CorruptEntry(index, "it is missing")
        return raw

    def raw_entry(self, index: int) -> bytes | None:
        """Return the raw bytes of a log entry, even if it is damaged, or None if it has been deleted."""
        raw: bytes | None = self._txn().get(INDEX.pack(index), db=self._log)
        return raw

    def replace_entry(self, index: int, raw: bytes) -> None:
        """Overwrite a damaged log entry with an intact copy. Call this only between iterations of the main loop."""
        with self.transaction() as (txn, _):
            txn.put(INDEX.pack(index), raw, db=self._log)

    def payload(self, index: int) -> bytes:
        """Return the payload of a log entry. Raises CorruptEntry."""
        # The open write transaction may have a newer entry than a reader would see.
        if self._write_txn is None:
            # Check the entry in LMDB's map, and copy only the payload. The view must not outlive the transaction.
            with self._env.begin(buffers=True) as txn:
                if (view := txn.get(INDEX.pack(index), db=self._log)) is not None:
                    return payload_of(index, view)
        return payload_of(index, self._require_raw_entry(index))

    # `row` and `rows` implement `CheckpointReader`, through which the state machine reads the last checkpoint.

    def row(self, table: str, key: bytes) -> bytes | None:
        raw = self._txn().get(key, db=getattr(self._dbs, table))
        return None if raw is None else bytes(unseal(key, raw, table))

    def rows(
        self, table: str, start: bytes, end: bytes, limit: int, is_reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        cursor = self._txn().cursor(getattr(self._dbs, table))
        return rows.read(cursor, table, start, end, limit, is_reverse)

    # -- snapshots ----------------------------------------------------------------------------------------------------

    def export(self) -> SnapshotExport:
        """Open a snapshot for sending, closing any earlier one.

        `grow` may close it, so check `is_open` before each use.
        """
        self._end_export()
        self.flush()
        self._export = SnapshotExport(self._env, self._dbs, self.measure_used_bytes())
        return self._export

    def _end_export(self) -> None:
        if self._export is not None:
            self._export.close()
            self._export = None

    def open_import(self, size_bytes: int) -> SnapshotImport:
        """Prepare to receive a snapshot of about `size_bytes` from another node. Raises NoRoom."""
        return SnapshotImport(self.directory, size_bytes)

    def install_snapshot(self, snapshot_import: SnapshotImport) -> None:
        """Replace all data with a received snapshot, except the rows that are local to this node, such as its vote.

        Call this only between iterations of the main loop. After a crash, the disk has either the old data or all of
        the new data. After an error, the node must stop.
        """
        self.flush()
        self._end_read()
        self._end_export()

        # Carry over the local rows, and the count of writes, which must never decrease.
        with self._env.begin() as txn:
            local_rows = {key: row for key in LOCAL_ROWS if (row := txn.get(key, db=self._state)) is not None}
        local_rows[b"writes"] = seal(b"writes", msgpack.packb(self.write_number))

        self._ahead.close()
        self._env.close()
        self._put_in_place(snapshot_import, local_rows)
        self._open(self.limit_bytes)

    def _put_in_place(self, snapshot_import: SnapshotImport, local_rows: Mapping[bytes, bytes]) -> None:
        snapshot_import.seal(local_rows)
        sync_folder(snapshot_import.directory)
        # This rename switches atomically from the old data to the new. LMDB's other file holds only locks, which each
        # process recreates.
        snapshot_import.file.replace(self._data_file)
        sync_folder(self.directory)
        (self.directory / "lock.mdb").unlink(missing_ok=True)
        clear(self.directory)

    # -- disk space --------------------------------------------------------------------------------------------------

    def measure_used_bytes(self) -> int:
        """Return the size of all rows, in whole pages. The file itself never shrinks."""
        txn = self._txn()
        pages = 0
        for db in self._dbs:
            stat = txn.stat(db)
            pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return int(pages) * self._page_bytes

    def _file_bytes(self) -> int:
        """Return the size of the file up to the last page that has ever been used."""
        return (int(self._env.info()["last_pgno"]) + 1) * self._page_bytes

    def room_bytes(self, next_bytes: int = 0) -> int:
        """Return how many bytes can still be published, leaving a reserve for the acks and deletes that free space.

        Also preallocate `next_bytes`, if the disk has that much space.
        """
        is_preallocated = self._preallocate(next_bytes)
        free_bytes, end_bytes, reserve_bytes = self._measure_space()
        # A write may take only half of the last space at the end of the file, so that smaller writes can go on in the
        # free pages.
        in_one_piece = max(end_bytes - reserve_bytes, self._usable_bytes(end_bytes) // 2)
        # The room is the least of what the configured limit, the disk, and the space for a single write allow.
        available_bytes = max(
            0,
            min(
                int(self.limit_bytes * FULL_FRACTION) - self.measure_used_bytes(),
                free_bytes - reserve_bytes,
                in_one_piece,
            ),
        )
        # If not all of `next_bytes` could be preallocated, try again with only what is available.
        if not is_preallocated:
            self._preallocate(min(available_bytes, next_bytes))
        return available_bytes

    def _preallocate(self, size: int) -> bool:
        return self._ahead.preallocate(self._file_bytes(), self._open_bytes + self._owed_bytes + size)

    def _usable_bytes(self, end_bytes: int) -> int:
        """Return how much of the space at the end of the file entries may take. The rest is for checkpoints."""
        return end_bytes - self._ahead.margin_bytes // 4

    def can_write(self, size: int) -> bool:
        """Return whether `size` more bytes fit on the disk and into LMDB's map, even if no free page can be reused."""
        map_bytes = self._env.info()["map_size"] - self._file_bytes() - self._open_bytes - self._owed_bytes
        return size <= self._usable_bytes(map_bytes) and (
            self._preallocate(size) or size <= self._usable_bytes(self._measure_space()[1])
        )

    def spare_bytes(self) -> int:
        """Return how many bytes can be stored before a quarter of the reserve of `room_bytes` is used."""
        free_bytes, end_bytes, reserve_bytes = self._measure_space()
        map_bytes = int(self.limit_bytes * (FULL_FRACTION + (1 - FULL_FRACTION) / 4)) - self.measure_used_bytes()
        return max(0, min(map_bytes, free_bytes - reserve_bytes * 3 // 4, self._usable_bytes(end_bytes)))

    def has_room_for_log(self, size: int, had_room: bool) -> bool:
        """Return whether a replica has disk space for `size` more bytes of log.

        A replica may use up half of the space that is normally left free on the disk. Once it has stopped copying the
        log (`had_room` is false), three quarters of that space must be free before it resumes.
        """
        free_bytes, end_bytes, reserve_bytes = self._measure_space()
        min_free_bytes = reserve_bytes // 2 if had_room else reserve_bytes * 3 // 4
        return free_bytes - size > min_free_bytes and size <= self._usable_bytes(end_bytes)

    def _measure_space(self) -> tuple[int, int, int]:
        """Return the sizes of all free space, of the free space at the end of the file, and of the reserve for deletes.

        The end has the preallocated space and the free space on the disk. The first value adds the file's free pages.
        An entry needs adjacent pages, and LMDB does not tell whether it has any, so only the end is certain to take it.
        """
        file_bytes = self._file_bytes()
        end_bytes = max(self._ahead.end_bytes, file_bytes)  # Where the preallocated space ends.
        free_in_file = max(0, end_bytes - self.measure_used_bytes())
        # The open transaction and the next checkpoint will take some of the space at the end.
        free_at_end = end_bytes - file_bytes - self._open_bytes - self._owed_bytes

        if self._ahead.is_refused:  # The disk's free space is beyond the user's quota.
            return free_in_file, free_at_end, self._ahead.margin_bytes
        disk = os.statvfs(self.directory)
        free_bytes = disk.f_bavail * disk.f_frsize
        return (
            free_bytes + free_in_file,
            free_bytes + free_at_end,
            min(DISK_RESERVE_BYTES, disk.f_blocks * disk.f_frsize // 10),
        )

    def usage(self) -> dict[str, Any]:
        """Return the storage sizes for `penstock info`, and whether publishing is refused."""
        available_bytes = self.room_bytes()
        used_bytes = self.measure_used_bytes()
        sizes = {
            "used_bytes": used_bytes,
            "file_bytes": max(used_bytes, self._file_bytes()),
            "map_bytes": self.limit_bytes,
        }
        return {**sizes, "room_bytes": available_bytes, "full": available_bytes < FULL_BELOW_BYTES}

    def grow(self) -> None:
        """Enlarge LMDB's memory map if the next write might run out of free pages, and keep disk space preallocated.

        Call this between iterations of the main loop. The configured storage limit does not change.
        """
        # While a write transaction is open, the file does not grow and the map cannot be resized.
        if self._write_txn is not None:
            return

        info = self._env.info()
        file_bytes = (info["last_pgno"] + 1) * self._page_bytes
        if file_bytes > self._ahead.enough_bytes:
            self._keep_margin(file_bytes)
        if file_bytes + self._owed_bytes + HEADROOM_BYTES + self.turn_bytes_max > info["map_size"]:
            # LMDB can resize the map only while no transaction is open, so end the reads and the snapshot that is being
            # sent.
            self._end_read()
            self._end_export()
            self._env.set_mapsize(info["map_size"] + max(self._headroom_bytes, info["map_size"] // 4))

    def close(self) -> None:
        """Close the store, first moving the journal's entries into the data file unless a write has failed."""
        try:
            if not self._has_failed:
                self._end_journal()
        finally:
            if self._flusher is not None:
                self._flusher.close()
            self._end_read()
            self._end_export()
            self._journal_file.close()
            self._ahead.close()
            self._env.close()
            self._lock.close()

    def shrink_reserves(self) -> None:
        """Give most of the reserved disk space back if the data file is small. Call nothing but `close` afterwards.

        The next start reserves the space again. A large file keeps its reserves, because deleting its rows on a full
        disk needs them.
        """
        self._end_journal()
        file_bytes = self._file_bytes()
        if file_bytes < SMALL_BYTES:
            self._ahead.release()
            self.reserve.shrink(file_bytes)

    def _end_journal(self) -> None:
        """Commit the journal's entries to LMDB, and remove the journal."""
        self.flush()
        if self._journal is not None:
            self._journal = None
            with self.transaction() as (txn, _):
                txn.delete(RUN, db=self._state)
                self._count_writes(txn, -1)
            self._journal_file.remove()
