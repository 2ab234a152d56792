"""The journal, which makes a small write of log entries durable with one fsync. An LMDB commit takes two.

The entries also go into an LMDB transaction that stays open. Once that transaction is committed, the journal is no
longer needed, and its file is reused from the start. The period between two LMDB commits is a **run**. The data file
identifies the current run by a random number, and only records with that number are valid. So the commit that makes a
run's entries durable also invalidates its records, and no message can contain data that passes for a record.

A record holds the entries of one iteration of the main loop, and those that the primary has collected during the
previous flush. It starts on a new block, so a later write cannot tear it.
"""

import struct
import zlib
from collections.abc import Iterator
from typing import Final, NamedTuple, Protocol

from msgpack import Packer, unpackb

BLOCK_BYTES: Final = 4096
JOURNAL_BYTES: Final = 1 << 20  # The size of the journal. LMDB commits this much data in about a millisecond.
# The most bytes of log entries in one journal record. Larger writes go straight to LMDB, because writing them twice
# takes longer than a second fsync.
RECORD_BYTES: Final = 128 << 10
RUN_BYTES: Final = 16
# The header of a journal record: the random id that marks it as current, and the checksum and length of the body.
_HEADER: Final = struct.Struct(f">{RUN_BYTES}sII")


class File(Protocol):
    def write(self, data: bytes, position: int) -> bool:
        """Write `data` at position `position`. Return False if the disk has no space for all of it."""

    def sync(self) -> None:
        """Make everything that was written durable."""


class Journaled(NamedTuple):
    """The journal's contents since the last LMDB commit: the number of records, and the entries by log index.

    The entries of a damaged record are empty, so they fail their checksums like any other damaged entry.
    """

    records: int
    entries: dict[int, bytes]


class Journal:
    """Writes the journal's records between two LMDB commits. `records` is the number written so far."""

    def __init__(self, file: File, run: bytes, size_bytes: int = JOURNAL_BYTES) -> None:
        self.records = 0
        self._file = file
        self._run = run
        self._size_bytes = size_bytes
        self._position = 0
        self._first = 0  # The index of the first log entry in the journal since the last LMDB commit.

    def add(self, index: int, entries: list[bytes]) -> bool:
        """Write a journal record with the encoded log entries from `index` on.

        Returns True on success, and False if they do not fit. The caller must then commit them with LMDB instead.
        """
        if sum(map(len, entries)) > RECORD_BYTES:
            return False

        if not self.records:
            self._first = index
        # The body is (record number, first log index of the run, first log index of this record, entries).
        body = Packer().pack((self.records + 1, self._first, index, entries))
        size = len(body)
        end = self._position + _HEADER.size + size
        record = _HEADER.pack(self._run, zlib.crc32(body), size) + body
        if end > self._size_bytes or not self._file.write(record, self._position):
            return False

        self.records = self.records + 1
        # Round up, so that the next record starts on a new block.
        self._position = end + -end % BLOCK_BYTES
        return True

    def commit(self) -> None:
        """Make the latest record durable. Call this before adding another record."""
        self._file.sync()


def read(content: bytes, run: bytes) -> Journaled:
    """Read the records that carry the id `run` from the contents of a journal file.

    Records with another id are left over from before the last LMDB commit. An incomplete last record is a torn write,
    and was never confirmed to anyone. An incomplete record before others is damaged.
    """
    records = 0
    entries = dict[int, bytes]()
    bodies = (body for record_run, body in _iter_intact_records(content) if _is_same_run(run, record_run))
    for body in bodies:
        # `records` is this record's number. `first` is the first log index of the run, and `index` of this record.
        records, first, index, record_entries = unpackb(body)
        # A gap before `index` means that a record was damaged. Fill the gap with empty entries.
        entries |= dict.fromkeys(range(first + len(entries), index), b"")
        entries.update(enumerate(record_entries, index))
    return Journaled(records, entries)


def _iter_intact_records(content: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield (random id from the header, body) for each journal record whose checksum matches."""
    for position in range(0, len(content) - _HEADER.size, BLOCK_BYTES):
        run, checksum, size = _HEADER.unpack_from(content, position)
        start = position + _HEADER.size
        if start + size <= len(content) and _is_intact(body := content[start : start + size], checksum):
            yield run, body


def _is_same_run(run: bytes, record_run: bytes) -> bool:
    return record_run == run


def _is_intact(body: bytes, checksum: int) -> bool:
    # Reject an empty body, because a block of zeros would look like one.
    return bool(body) and zlib.crc32(body) == checksum
