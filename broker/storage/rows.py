"""The LMDB tables and their row format. Each row has a checksum, because LMDB has none."""

import secrets
import struct
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from ...peers.entry import HardState, verify
from ...peers.transport.messages import DiskReport
from ...protocol.version import PROTOCOL, PROTOCOLS
from ..earlier_rows import full_meta
from .data_folder import StartError

# The newest disk format. A broker refuses formats that it does not know. tests/broker/test_disk_format.py fails when a
# change needs a new format, which also needs a new protocol. While the cluster uses an older protocol, checkpoints use
# that protocol's format.
FORMAT = PROTOCOLS[PROTOCOL].disk_format
# All readable formats, which every later release must also read (see broker/earlier_rows.py). Previews of 0.1.0 wrote
# format 5.
FORMATS = (5, *(protocol.disk_format for protocol in PROTOCOLS.values()))
TABLES = (b"log", b"extents", b"outcomes", b"steps", b"state", b"pins", b"notes", b"cells")
RUN = b"journal"  # The key of the row in the table `state` that holds the id of the journal's current records.
# The keys of the rows in the table `state` that are local to this node and never part of a snapshot. In order, they
# hold the disk format, the term and vote, this data directory's id, the other nodes' directory ids, their latest disk
# reports, the count of writes that LMDB's transaction id leaves out, and the journal's id.
LOCAL_ROWS = (b"format", b"hard", b"disk", b"disks", b"reports", b"writes", RUN)
INDEX = struct.Struct(">Q")  # Packs a log index as the key of its entry.
READ_BYTES = 4 << 20  # The most bytes of rows read at a time. A single table row can be megabytes.
Raw = Any  # A key or value as LMDB returns it, either bytes or a memoryview.


class CorruptRow(Exception):
    """A row on disk differs from what was written. The node stops and reports the row."""


class Tables(NamedTuple):
    """The handles of the open LMDB tables, in the order of `TABLES`."""

    log: Any  # Log entries, keyed by index.
    extents: Any  # Maps ranges of offsets to the log entries that hold their messages.
    outcomes: Any  # An index of finished jobs by offset, with values (first offset, count, log index).
    steps: Any  # The outcomes of the jobs that each log entry finished, keyed by log index.
    state: Any  # One row per queue ("q...") and session ("s..."), plus "meta", "consensus" and LOCAL_ROWS.
    # The indexes of log entries that hold messages or results, and so must be kept when old entries are deleted.
    pins: Any
    job_records: Any  # The progress, log lines and failures of jobs, keyed by offset.
    cells: Any  # Pending messages, deduplication ids and other small rows, distinguished by key prefix.


class SavedState(NamedTuple):
    """The contents of the LMDB table `state`, as read at startup."""

    hard: HardState
    consensus: bytes | None
    meta: bytes | None
    queues: list[bytes]
    sessions: list[bytes]
    disk: int  # The random number that identifies this data directory.
    disks: dict[int, int]  # The ids of the other nodes' data directories, as far as they are known.
    reports: dict[int, DiskReport]  # The latest disk report from each other node.


def build_saved_state(rows: Mapping[bytes, bytes]) -> SavedState:
    """Build a `SavedState` from the rows of the table `state`, whose checksums have been stripped.

    Keys that start with "q" belong to queues, and keys that start with "s" to sessions. A missing row gives an empty
    value.
    """
    hard, disk, disks, reports = (rows.get(key) for key in (b"hard", b"disk", b"disks", b"reports"))
    return SavedState(
        HardState(0, 0) if hard is None else HardState(*msgpack.unpackb(hard)),
        rows.get(b"consensus"),
        rows.get(b"meta"),
        [row for key, row in sorted(rows.items()) if key[:1] == b"q"],
        [row for key, row in sorted(rows.items()) if key[:1] == b"s"],
        0 if disk is None else msgpack.unpackb(disk),
        {} if disks is None else dict(msgpack.unpackb(disks)),
        {} if reports is None else {node: DiskReport(*report) for node, report in msgpack.unpackb(reports)},
    )


def check_format(txn: Any, state: Any, directory: Path) -> None:
    """Raise StartError for an unknown disk format. In a new directory, set the format and the disk identity."""
    refuse_unknown(txn, state, directory)
    raise_format(txn, state, PROTOCOLS[1].disk_format)
    if txn.get(b"disk", db=state) is None:
        put_new_disk_number(txn, state)


def refuse_unknown(txn: Any, state: Any, directory: Path) -> None:
    """Raise StartError if a later release has written the data."""
    disk_format = txn.get(b"format", db=state)
    if disk_format is not None and bytes(disk_format) not in [b"%d" % supported for supported in FORMATS]:
        raise StartError(
            f"{directory} has disk format {bytes(disk_format).decode(errors='replace')}, "
            f"and this version reads up to {FORMAT}",
            "start the version that wrote it, or give another data directory",
        )


def raise_format(txn: Any, state: Any, disk_format: int) -> None:
    """Increase the directory's disk format, so that releases that cannot read it refuse the directory.

    The format never decreases, because even the log after the checkpoint may contain commands that an earlier release
    does not know.
    """
    if int(txn.get(b"format", db=state) or 0) < disk_format:
        txn.put(b"format", b"%d" % disk_format, db=state)


def raise_protocol(txn: Any, state: Any, protocol: int) -> None:
    """Increase the disk format together with the log entry that raises the protocol.

    This cannot wait for the next checkpoint, because an earlier release would mistake that entry for a damaged one.
    """
    # Leave the format alone for a protocol version that this release does not know, because the node applies none of
    # its entries.
    if protocol in PROTOCOLS:
        raise_format(txn, state, PROTOCOLS[protocol].disk_format)


def format_of(meta: bytes) -> int:
    """Return the disk format of a checkpoint, given its `meta` row."""
    return PROTOCOLS[full_meta(msgpack.unpackb(meta))["protocol"]].disk_format


def put_new_disk_number(txn: Any, state: Any) -> None:
    """Give this data directory a new random identity; see peers/transport/node_identity.py."""
    put(txn, state, b"disk", msgpack.packb(1 + secrets.randbelow(2**63 - 1)))


def put(txn: Any, db: Any, key: bytes, packed: bytes) -> None:
    """Write a row with its checksum."""
    txn.put(key, seal(key, packed), db=db)


def seal(key: bytes, packed: bytes) -> bytes:
    """Return the row with its checksum prepended."""
    return zlib.crc32(packed, zlib.crc32(key)).to_bytes(4, "big") + packed


def unseal(key: Raw, raw: Raw, table: str) -> Raw:
    """Verify a row's checksum and return the row without it. Raises CorruptRow."""
    packed = raw[4:]
    if zlib.crc32(packed, zlib.crc32(key)) != int.from_bytes(raw[:4], "big"):
        raise CorruptRow(f"the {table} row {bytes(key).hex()} is corrupt: the checksum does not match")
    return packed


def check(table: bytes, key: Raw, raw: Raw) -> None:
    """Verify a row of any table. Raises CorruptEntry or CorruptRow if even one bit has changed."""
    if table == b"log":
        verify(int.from_bytes(key, "big"), raw)
    elif table != b"pins":
        unseal(key, raw, table.decode())
    elif len(raw):
        raise CorruptRow(f"the pin {bytes(key).hex()} is corrupt: it is not empty")


def read(cursor: Any, table: str, start: bytes, end: bytes, limit: int, is_reverse: bool) -> list[tuple[bytes, bytes]]:
    """Return up to `limit` (key, value) pairs with keys in [start, end), in descending order if `is_reverse`.

    Reading stops early after READ_BYTES. The checksums are verified and stripped. Raises CorruptRow.
    """
    if is_reverse:
        step = cursor.prev
        # `set_range` moves to the first key at or after `end`, so the last row in the range is the one before it.
        has_row = cursor.prev() if cursor.set_range(end) else cursor.last()
    else:
        step = cursor.next
        has_row = cursor.set_range(start)

    rows: list[tuple[bytes, bytes]] = []
    size = 0
    while has_row and len(rows) < limit and size < READ_BYTES and start <= (key := bytes(cursor.key())) < end:
        value = bytes(unseal(key, cursor.value(), table))
        rows.append((key, value))
        size += len(value)
        has_row = step()
    return rows
