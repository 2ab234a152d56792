"""Checks the audit log in the data directory of a stopped node."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

import lmdb
import msgpack

from ...peers.entry import CorruptEntry, decode
from ...protocol.users.audit import Report, Verifier
from ..rows.cells import AUDIT
from ..rows.row_store import END, READ_MAX
from ..state.audit import Record
from ..storage.data_file import cannot_open, check_readable
from ..storage.data_folder import FolderLock, StartError, check_data, list_damage_hint
from ..storage.journal_file import read_journal_entries
from ..storage.rows import INDEX, CorruptRow, read, unseal


class Verification(NamedTuple):
    """The result of verifying a stored audit log.

    `unwritten` is the number of audited changes after the last checkpoint. Their records are added when the node next
    starts. There are none after a clean stop with SIGTERM.
    """

    report: Report
    unwritten: int


def verify_directory(directory: Path, expected: Iterable[str]) -> Verification:
    """Verify the audit log in a data directory. `expected` has record hashes that the log must contain.

    Raises StartError if there is no data, if a broker is using the directory, or if a checksum is wrong.
    """
    check_data(directory)
    with FolderLock(directory):
        check_readable(directory, everything=True)
        try:
            with lmdb.open(str(directory), readonly=True, lock=False, max_dbs=8) as env:
                dbs = {table: env.open_db(table, create=False) for table in (b"state", b"cells", b"log")}
                with env.begin() as txn:
                    return _verify(txn, dbs, read_journal_entries(txn, dbs[b"state"], directory), expected)
        except lmdb.Error as error:
            raise cannot_open(directory, error) from error
        except (CorruptRow, CorruptEntry) as error:
            raise StartError(f"{directory}: {error}", list_damage_hint(directory)) from error


def _verify(txn: Any, dbs: dict[bytes, Any], journaled: dict[int, bytes], expected: Iterable[str]) -> Verification:
    """Verify the audit records in the checkpoint, and count the audited log entries that came after it.

    `journaled` has the newest log entries, which are still in the journal file, by index.
    """
    raw = txn.get(b"meta", db=dbs[b"state"])
    meta = {} if raw is None else msgpack.unpackb(unseal(b"meta", raw, "state"))
    # The checkpoint stores the audit log's state as a tuple. Only the first record's number and the newest record's
    # hash matter here.
    first, _, _, newest, *_ = meta.get("audit", (None, None, None, ""))

    # Read the records in batches. Appending a zero byte to a key gives the next possible key.
    verifier = Verifier(first)
    records = txn.cursor(dbs[b"cells"])
    start = AUDIT
    # The final False is `is_reverse`.
    while rows := read(records, "cells", start, AUDIT + END, READ_MAX, False):
        for _, packed in rows:
            verifier.add(Record(*msgpack.unpackb(packed)).line)
        start = rows[-1][0] + b"\0"

    # Count the audited entries, which have an `act`: first in the journal, then in the log after the checkpoint.
    unwritten = sum(decode(index, raw).act is not None for index, raw in journaled.items())
    cursor = txn.cursor(dbs[b"log"])
    if cursor.set_range(INDEX.pack(meta.get("applied", 0) + 1)):
        unwritten += sum(decode(INDEX.unpack(key)[0], bytes(raw)).act is not None for key, raw in cursor)
    return Verification(verifier.end(newest, expected), unwritten)
