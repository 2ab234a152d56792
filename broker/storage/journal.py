"""The journal makes the log entries of small turns durable with one flush, where a commit of LMDB takes two.

These entries also go into a transaction of LMDB that stays open. When that is committed, the journal is not needed any
more, and its file is used again from the beginning. The time between two such commits is a **run**. The data file names
the present run by a random number, and only records with this number count. So the commit that makes the entries of a
run durable also makes its records old, and no message can contain something that looks like a record.

A record has the entries of one turn. It begins at a block of its own, so no later write can tear it.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from typing import Final, NamedTuple, Protocol

from msgpack import Packer, unpackb

from ..node.checkpoint import Writes

BLOCK_BYTES: Final = 4096
JOURNAL_BYTES: Final = 1 << 20  # LMDB takes a whole run in about a millisecond
RECORD_BYTES: Final = 128 << 10  # of entries; to write more of them twice takes longer than the second flush
RUN_BYTES: Final = 16
_FRONT: Final = struct.Struct(f">{RUN_BYTES}sII")  # the run; the checksum and the length of the body


class File(Protocol):
    def write(self, data: bytes, at: int) -> bool:
        """False: the disk has no room for all of it."""

    def sync(self) -> None:
        """Make all that was written durable."""


class Journaled(NamedTuple):
    """What the records of a run contain. `entries`: by index, encoded. Those of a damaged record are empty, and so are
    damaged like any other entry whose checksum is wrong."""

    records: int
    entries: dict[int, bytes]


def has_only_entries(writes: Writes) -> bool:
    """Votes, truncations and checkpoints are rare, and go to LMDB at once."""
    return writes.truncate_from is None and writes.hard is None and writes.checkpoint is None


class Journal:
    """Writes the records of a run. `records`: how many it has so far."""

    def __init__(self, file: File, run: bytes, size_bytes: int = JOURNAL_BYTES) -> None:
        self.records = 0
        self._file = file
        self._run = run
        self._size_bytes = size_bytes
        self._at = 0
        self._first = 0  # the index of the first entry of this run

    def add(self, index: int, entries: list[bytes]) -> bool:
        """Write a record with the entries from `index` on. False: they do not fit, and LMDB has to commit them."""
        if sum(map(len, entries)) > RECORD_BYTES:
            return False
        if not self.records:
            self._first = index
        body = Packer().pack((self.records + 1, self._first, index, entries))
        size = len(body)
        end = self._at + _FRONT.size + size
        record = _FRONT.pack(self._run, zlib.crc32(body), size) + body
        if end > self._size_bytes or not self._file.write(record, self._at):
            return False
        self.records, self._at = self.records + 1, end + -end % BLOCK_BYTES
        return True

    def commit(self) -> None:
        """Make the latest record durable. No other one may be added before."""
        self._file.sync()


def read(content: bytes, run: bytes) -> Journaled:
    """The records of this run in the content of a journal.

    A record that is not whole is torn, and was never confirmed, if it is the last one. Otherwise it is damaged.
    """
    records, entries = 0, dict[int, bytes]()
    for body in (body for its_run, body in _whole_records(content) if _is_of(run, its_run)):
        records, first, index, some = unpackb(body)
        entries |= dict.fromkeys(range(first + len(entries), index), b"")
        entries.update(enumerate(some, index))
    return Journaled(records, entries)


def _whole_records(content: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The run and the body of each."""
    for at in range(0, len(content) - _FRONT.size, BLOCK_BYTES):
        run, check, size = _FRONT.unpack_from(content, at)
        start = at + _FRONT.size
        if start + size <= len(content) and _is_whole(body := content[start : start + size], check):
            yield run, body


def _is_of(run: bytes, its_run: bytes) -> bool:
    return its_run == run


def _is_whole(body: bytes, check: int) -> bool:
    return bool(body) and zlib.crc32(body) == check  # zeros would pass for an empty one
