"""Reads a node's data directory without writing anything, not even a lock file, so it works on a read-only disk."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import lmdb
import msgpack

from ...peers.entry import CorruptEntry, Entry, decode
from ..earlier_rows import full_meta
from ..storage.checkpoint_writer import log_floor
from ..storage.data_file import cannot_open, check_readable
from ..storage.data_folder import LOCK, InUse, StartError, check_data, list_damage_hint, refuse_other_host
from ..storage.journal_file import read_journal_entries
from ..storage.rows import INDEX, TABLES, CorruptRow, Tables, read, refuse_unknown, unseal
from .backup import back_up

ROWS_PER_READ = 100  # The number of rows read at a time.


class StoredData:
    """Read-only access to a checkpoint and the log after it. No broker can use the directory until `close` is called.

    `state` holds the rows of the LMDB table `state`, without their checksums. `floor` is the index up to which the log
    has been deleted. `moment_ms` is the wall-clock time at which the last entry was written.
    """

    def __init__(self, directory: Path) -> None:
        """Open the directory. Raises InUse if a broker is using it, and StartError for other problems."""
        self.directory = directory
        check_data(directory)
        refuse_other_host(directory)
        with ExitStack() as stack:
            _lock_out_brokers(directory, stack)
            check_readable(directory)
            try:
                env = stack.enter_context(lmdb.open(str(directory), readonly=True, lock=False, max_dbs=16))
                self._dbs = {name: _open_table(env, table) for name, table in zip(Tables._fields, TABLES, strict=True)}
                self._txn: Any = stack.enter_context(env.begin())
            except lmdb.Error as error:
                raise cannot_open(directory, error) from error

            if self._dbs["state"] is None or self._dbs["log"] is None:
                raise StartError(
                    f"the data in {directory} was never used", "give the data directory of a node, or a backup"
                )
            refuse_unknown(self._txn, self._dbs["state"], directory)
            try:
                self._read_state()
            except (CorruptRow, CorruptEntry) as error:
                raise StartError(f"{directory}: {error}", list_damage_hint(directory)) from error
            # Opening has succeeded, so keep the locks and the transaction until `close` is called.
            self.close = stack.pop_all().close

    def _read_state(self) -> None:
        """Set `state`, `floor` and `moment_ms`, and read the journal. Raises CorruptRow or CorruptEntry."""
        self.state = {
            bytes(key): bytes(unseal(key, raw, "state"))
            for key, raw in self._txn.cursor(self._dbs["state"])
            if key not in (b"format", b"writes")  # These rows describe the file, not the state.
        }
        self.floor = log_floor(self._txn, self._dbs["state"])
        # b"\x80" is an empty dictionary in msgpack.
        meta = full_meta(msgpack.unpackb(self.state.get(b"meta", b"\x80")))
        self._journaled = read_journal_entries(self._txn, self._dbs["state"], self.directory)

        # Find the time of the last log entry.
        stamp_ms = meta.get("stamp_ms", 0)
        cursor = self._txn.cursor(self._dbs["log"])
        # That entry is in the journal if the journal has any entries, and otherwise in the data file. The index 0 means
        # that there is no entry.
        last_index = max(self._journaled, default=INDEX.unpack(cursor.key())[0] if cursor.last() else 0)
        if last_index:
            stamp_ms = max(stamp_ms, decode(last_index, self.raw_entry(last_index) or b"").stamp_ms)
        # Read the log once now, so that damage is reported with a helpful hint.
        for _ in self.replay(meta.get("applied", 0)):
            pass
        self.moment_ms = stamp_ms + meta["clock_offset_ms"]

    def row(self, table: str, key: bytes) -> bytes | None:
        db = self._dbs[table]
        raw = None if db is None else self._txn.get(key, db=db)
        return None if raw is None else bytes(unseal(key, raw, table))

    def rows(self, table: str, start: bytes, end: bytes, is_reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        """Yield all rows with keys in [start, end), in descending order if `is_reverse` is true."""
        if (db := self._dbs[table]) is None:
            return
        while part := read(self._txn.cursor(db), table, start, end, ROWS_PER_READ, is_reverse):
            yield from part
            start, end = (start, part[-1][0]) if is_reverse else (part[-1][0] + b"\0", end)

    def raw_entry(self, index: int) -> bytes | None:
        raw = self._txn.get(INDEX.pack(index), db=self._dbs["log"])
        return self._journaled.get(index) if raw is None else bytes(raw)

    def replay(self, after: int) -> Iterator[Entry]:
        """Yield the log entries after index `after`, in order. Raises CorruptEntry."""
        cursor = self._txn.cursor(self._dbs["log"])
        # The older entries are in the data file, and the newest are in the journal. `set_range` is false if the data
        # file has no entry after `after`.
        stored = (
            (INDEX.unpack(key)[0], raw) for key, raw in (cursor if cursor.set_range(INDEX.pack(after + 1)) else ())
        )
        journaled = ((index, raw) for index, raw in self._journaled.items() if index > after)
        for expected, (index, raw) in enumerate(chain(stored, journaled), after + 1):
            if index != expected:
                raise CorruptEntry(expected, "it is missing")
            yield decode(expected, bytes(raw))


@contextmanager
def open_data(directory: Path) -> Iterator[StoredData]:
    """Open the data in a directory, or a temporary copy if a broker is using it. Raises StartError."""
    with ExitStack() as stack:
        try:
            data = StoredData(directory)
        except InUse:
            copy = Path(stack.enter_context(TemporaryDirectory(prefix="penstock-copy-")), "data")
            back_up(directory, copy)
            data = StoredData(copy)
        stack.callback(data.close)
        yield data


def _lock_out_brokers(directory: Path, stack: ExitStack) -> None:
    """Lock the directory so that no broker can start, or raise InUse if one is running.

    File systems without locks are ignored, because no broker can run safely on them anyway.
    """
    for path in (directory, directory / LOCK):
        with suppress(FileNotFoundError):
            descriptor = os.open(path, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise InUse(f"a broker uses {directory}", "make a copy: penstock backup") from error
            except OSError:
                continue


def _open_table(env: Any, name: bytes) -> Any:
    """Open an LMDB table. Return None if the release that wrote the data did not have this table."""
    try:
        return env.open_db(name, create=False)
    except lmdb.NotFoundError:
        return None
