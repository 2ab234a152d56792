"""Writes a received snapshot to a new LMDB file, with which `Store.install_snapshot` replaces the current file."""

import os
import shutil
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import lmdb
import msgpack

from ...peers.entry import CorruptEntry
from ...peers.raft.messages import Members
from ..node.checkpoint import unpack_consensus
from .data_file import engines
from .data_folder import DATA, INCOMING
from .rows import LOCAL_ROWS, TABLES, CorruptRow, check, format_of, raise_format, unseal
from .snapshot_export import RECORD
from .space_ahead import SpaceAhead

# The initial LMDB map size of the file that receives a snapshot, and the minimum by which the map grows.
MAP_BYTES = 64 << 20


class BadSnapshot(Exception):
    """The snapshot must not be installed, because it was damaged in transit or has an unknown format."""


class NoRoom(Exception):
    """The disk has no space for the snapshot."""


class SnapshotImport:
    """A snapshot that is being received. It has no effect before it is installed."""

    def __init__(self, data_directory: Path, used_bytes: int) -> None:
        """Prepare to receive about `used_bytes` into the data directory `data_directory`. Raises NoRoom."""
        clear(data_directory)
        disk = os.statvfs(data_directory)
        free_bytes = disk.f_bavail * disk.f_frsize
        if used_bytes > free_bytes:
            raise NoRoom(f"it needs {used_bytes} bytes, and {free_bytes} are free in {data_directory}")

        self.directory = data_directory / INCOMING
        self.directory.mkdir(0o700)
        # Always use LMDB 0.9, whatever this environment prefers, because all releases of Penstock can read it.
        engine: dict[str, Any] = {"lib_version": 0} if engines() == (0, 1) else {}
        self._env = lmdb.open(
            str(self.directory), map_size=MAP_BYTES, max_dbs=16, sync=True, metasync=True, writemap=False, mode=0o600,
            **engine,
        )  # fmt: skip

        self._dbs = [self._env.open_db(table) for table in TABLES]
        self._state = self._dbs[TABLES.index(b"state")]
        self._page_bytes = int(self._env.stat()["psize"])
        self._ahead: SpaceAhead | None = None  # Preallocated space, which is set up when the first piece arrives.

    @property
    def file(self) -> Path:
        return self.directory / DATA

    def write(self, payload: bytes) -> int:
        """Write one piece's records in one transaction, and return their count. Raises BadSnapshot or NoRoom."""
        self._reserve_space(len(payload))
        view = memoryview(payload)
        position = records = 0
        with self._env.begin(write=True) as txn:
            try:
                while position < len(view):
                    table, key_length, value_length = RECORD.unpack_from(view, position)
                    value_start = position + RECORD.size + key_length
                    key = bytes(view[position + RECORD.size : value_start])
                    position = value_start + value_length
                    value = view[value_start:position]

                    # Reject a record that is cut short, and rows that belong to one node only, such as its vote.
                    if position > len(view) or (TABLES[table] == b"state" and key in LOCAL_ROWS):
                        raise BadSnapshot(f"record {key.hex()} must not be in a snapshot")
                    check(TABLES[table], key, value)
                    # With `append=True`, LMDB refuses a key that does not come after all existing keys.
                    if not txn.put(key, value, db=self._dbs[table], append=True):
                        raise BadSnapshot(f"record {key.hex()} is out of order")
                    records += 1
            except (CorruptEntry, CorruptRow, struct.error, IndexError, lmdb.BadValsizeError) as error:
                raise BadSnapshot(str(error)) from error
        return records

    def _reserve_space(self, size: int) -> None:
        """Preallocate disk space for writing `size` bytes, and enlarge LMDB's memory map if needed. Raises NoRoom."""
        info = self._env.info()
        file_bytes = (info["last_pgno"] + 1) * self._page_bytes
        # Reserve twice the size, because writes take whole pages and LMDB reuses freed pages only after the next
        # commit.
        self._ahead = self._ahead or SpaceAhead(self.file, file_bytes)
        if not self._ahead.preallocate(file_bytes, 2 * size):
            raise NoRoom(f"the disk of {self.directory.parent} has filled up meanwhile")

        needed = file_bytes + 2 * size + MAP_BYTES // 2
        if needed > info["map_size"]:
            self._env.set_mapsize(needed + max(MAP_BYTES, info["map_size"] // 4))

    def members(self, index: int) -> Members:
        """Return the members as of the snapshot's last entry. Raises BadSnapshot unless that entry is `index`."""
        with self._env.begin() as txn:
            rows: dict[bytes, Any] = {key: txn.get(key, db=self._state) for key in (b"meta", b"consensus")}
        if None in rows.values():
            raise BadSnapshot("it has no checkpoint")

        meta, consensus = (unseal(key, raw, "state") for key, raw in rows.items())
        applied = msgpack.unpackb(meta)["applied"]
        if applied != index:
            raise BadSnapshot(f"it ends with entry {applied}, not with {index} as announced")
        # `history` has a (log index, members) pair for each membership, oldest first.
        return unpack_consensus(consensus).history[-1][1]

    def seal(self, local_rows: Mapping[bytes, bytes]) -> None:
        """Add this node's local rows, such as its vote, and close the file, which is then ready to be installed."""
        with self._env.begin(write=True) as txn:
            for key, row in local_rows.items():
                txn.put(key, row, db=self._state)
            if (meta := txn.get(b"meta", db=self._state)) is not None:
                raise_format(txn, self._state, format_of(unseal(b"meta", meta, "state")))
        self._close()

    def discard(self) -> None:
        """Delete the partly received snapshot."""
        self._close()
        clear(self.directory.parent)

    def _close(self) -> None:
        if self._ahead is not None:
            self._ahead.close()
            self._ahead = None
        self._env.close()


def clear(data_directory: Path) -> None:
    """Delete an unfinished snapshot from the data directory, if there is one."""
    if (data_directory / INCOMING).exists():
        shutil.rmtree(data_directory / INCOMING)
