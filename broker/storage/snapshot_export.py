"""Reads a snapshot from disk in pieces. A snapshot is the last checkpoint and the log entries up to it.

The first piece is the msgpack pair (disk format, size in bytes). The last piece is (number of records, digest of all
earlier pieces). The pieces in between contain whole records, each made of the table, the key length, the value length,
the key and the value. A record is a row exactly as stored, including its checksum. Records are ordered by table and
key.
"""

import hashlib
import struct
from typing import Any, NamedTuple

import msgpack

from ...peers.entry import decode
from ..node.checkpoint import unpack_consensus
from .rows import INDEX, LOCAL_ROWS, TABLES, check, format_of, unseal

PIECE_BYTES = 1 << 20  # The approximate size of one piece of a snapshot. A larger record gets a piece to itself.
# The most records per snapshot piece. Many small records are slow to read, and the main loop must not block for long.
PIECE_RECORDS = 2000
RECORD = struct.Struct(">BHI")  # A record's header: table number, key length and value length.

_LOG = TABLES.index(b"log")
_STATE = TABLES.index(b"state")


def chain(digest: bytes, payload: bytes) -> bytes:
    """Return the digest of all snapshot pieces up to `payload`, given the `digest` of the earlier pieces."""
    return hashlib.blake2b(payload, digest_size=16, key=digest).digest()


class _Position(NamedTuple):
    """The position at which a piece starts, with the record count and the digest of everything before it."""

    table: int
    key: bytes
    records: int
    digest: bytes


class SnapshotExport:
    """A snapshot that is read within one LMDB transaction, so that it does not change while it is being sent.

    Close it promptly. LMDB cannot reuse pages that an open transaction can see, so the file grows.
    """

    def __init__(self, env: Any, dbs: tuple[Any, ...], used_bytes: int) -> None:
        """Open the snapshot. `dbs` holds the tables in the order of TABLES. Raises CorruptRow or CorruptEntry."""
        self._txn = env.begin()
        self._dbs = dbs
        try:
            # The snapshot ends with the last entry that the checkpoint covers. Find that entry's index and term.
            meta = self._read_state_row(b"meta")
            self.index = msgpack.unpackb(meta)["applied"]
            consensus = unpack_consensus(self._read_state_row(b"consensus"))
            self.index_term = consensus.term
            self._last_key = INDEX.pack(self.index)
            # `consensus.term` is the term of the last deleted entry (`floor`). A later entry is still in the log.
            if self.index > consensus.floor:
                raw = self._txn.get(self._last_key, db=dbs[_LOG])
                self.index_term = decode(self.index, raw or b"").term
        except BaseException:
            self.close()
            raise

        self._first_piece: bytes = msgpack.packb((format_of(meta), used_bytes))
        # Where each piece starts, from piece 1 on. Reading a piece adds the position of the next one.
        self._positions = [_Position(0, b"", 0, chain(b"", self._first_piece))]

    def _read_state_row(self, key: bytes) -> bytes:
        raw = self._txn.get(key, db=self._dbs[_STATE])
        assert raw is not None, "without a checkpoint no log entry is deleted, so no node needs a snapshot"
        return bytes(unseal(key, raw, "state"))

    @property
    def is_open(self) -> bool:
        return self._txn is not None

    def close(self) -> None:
        """Close the snapshot by ending its LMDB read transaction."""
        if self._txn is not None:
            self._txn.abort()
            self._txn = None

    @property
    def highest_piece(self) -> int:
        """The highest piece number that can be passed to `piece` so far.

        Reading that piece makes the next one available.
        """
        return len(self._positions)

    def piece(self, number: int) -> tuple[bytes, bool]:
        """Return the piece's payload and whether it is the last piece. Repeated calls return the same result.

        Raises CorruptRow or CorruptEntry.
        """
        if number == 0:
            return self._first_piece, False

        position = self._positions[number - 1]
        # Once all tables have been read, the last piece holds the record count and the digest.
        if position.table == len(TABLES):
            return msgpack.packb((position.records, position.digest)), True

        payload, next_position = self._read_piece(position)
        if number == len(self._positions):
            self._positions.append(next_position)
        return payload, False

    def _read_piece(self, position: _Position) -> tuple[bytes, _Position]:
        """Read and verify the records of the piece that starts at `position`.

        Returns the piece's payload and the position of the next piece.
        """
        parts: list[bytes] = []
        size = count = 0
        table, start, records, digest = position

        while table < len(TABLES):
            cursor = self._txn.cursor(self._dbs[table])
            if cursor.set_range(start):
                for key, value in cursor:
                    if table == _STATE and key in LOCAL_ROWS:
                        continue
                    if table == _LOG and key > self._last_key:
                        break  # Entries after the checkpoint may be uncommitted.

                    size += RECORD.size + len(key) + len(value)
                    # If the piece is full, the next piece starts with this record. A piece always has at least one
                    # record.
                    if count and (size > PIECE_BYTES or count == PIECE_RECORDS):
                        payload = b"".join(parts)
                        return payload, _Position(table, key, records + count, chain(digest, payload))
                    check(TABLES[table], key, value)
                    parts += (RECORD.pack(table, len(key), len(value)), key, value)
                    count += 1
            table = table + 1
            start = b""

        payload = b"".join(parts)
        return payload, _Position(table, b"", records + count, chain(digest, payload))
