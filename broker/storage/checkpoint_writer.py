"""Writes a checkpoint to the LMDB tables, and deletes the rows and log entries that it makes obsolete."""

from __future__ import annotations

from typing import Any

from ..node.checkpoint import Checkpoint, unpack_consensus
from .rows import INDEX, Tables, put, raise_format, unseal


def log_floor(txn: Any, state: Any) -> int:
    """Return the index up to which the last checkpoint deleted the log. Raises CorruptRow."""
    raw = txn.get(b"consensus", db=state)
    return 0 if raw is None else unpack_consensus(unseal(b"consensus", raw, "state")).floor


def save(txn: Any, db: Tables, checkpoint: Checkpoint) -> None:
    """Write a checkpoint's rows and delete the obsolete log entries, within the LMDB transaction `txn`."""
    floor = log_floor(txn, db.state)
    for name, rows in checkpoint.rows.items():
        table = getattr(db, name)
        for key, packed in rows.items():
            if packed is None:
                txn.delete(key, db=table)
            else:
                put(txn, table, key, packed)

    raise_format(txn, db.state, checkpoint.disk_format)
    _delete_entries(txn, db, floor, checkpoint)


def _delete_entries(txn: Any, db: Tables, floor: int, checkpoint: Checkpoint) -> None:
    """Delete the log entries after `floor` up to `checkpoint.floor`, except entries that hold messages or results.

    Later entries are kept for now. If one of them holds messages or results, it is listed in the table `pins`, so that
    a later checkpoint keeps it too.
    """
    for index in sorted(checkpoint.used):
        if index > checkpoint.floor:
            txn.put(INDEX.pack(index), b"", db=db.pins)

    for index in sorted(checkpoint.unused):
        if index <= floor:
            txn.delete(INDEX.pack(index), db=db.log)
        else:
            txn.delete(INDEX.pack(index), db=db.pins)

    for index in range(floor + 1, checkpoint.floor + 1):
        key = INDEX.pack(index)
        if not txn.delete(key, db=db.pins) and index not in checkpoint.used:
            txn.delete(key, db=db.log)
