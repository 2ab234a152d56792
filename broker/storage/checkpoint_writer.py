"""Writes a checkpoint to the LMDB tables, and deletes the rows and log entries that it makes obsolete."""

from typing import Any

from ..node.checkpoint import Checkpoint, unpack_consensus
from .rows import INDEX, Tables, put, raise_format, unseal


def log_floor(txn: Any, state: Any) -> int:
    """Return the index up to which the last checkpoint deleted the log. Raises CorruptRow."""
    raw = txn.get(b"consensus", db=state)
    return 0 if raw is None else unpack_consensus(unseal(b"consensus", raw, "state")).floor


def save(txn: Any, db: Tables, checkpoint: Checkpoint) -> None:
    """Write a checkpoint's rows and delete the obsolete log entries, within the LMDB transaction `txn`.

    A row whose value is None is deleted. The stored format version is raised to the checkpoint's, if that is newer.
    """
    previous_floor = log_floor(txn, db.state)
    for name, rows in checkpoint.rows.items():
        table = getattr(db, name)
        for key, packed in rows.items():
            if packed is None:
                txn.delete(key, db=table)
            else:
                put(txn, table, key, packed)

    raise_format(txn, db.state, checkpoint.disk_format)
    _delete_entries(txn, db, previous_floor, checkpoint)


def _delete_entries(txn: Any, db: Tables, floor: int, checkpoint: Checkpoint) -> None:
    """Delete the log entries after `floor` up to `checkpoint.floor`, except entries that hold messages or results.

    `floor` is the index up to which the previous checkpoint deleted the log. Entries after `checkpoint.floor` are kept
    for now. If one of them holds messages or results, it is listed in the table `pins`, so that a later checkpoint
    keeps it too.
    """
    # Pin the entries that have gained a reference since the previous checkpoint.
    for index in sorted(checkpoint.used):
        if index > checkpoint.floor:
            txn.put(INDEX.pack(index), b"", db=db.pins)

    # Delete or unpin the entries that have lost their last reference.
    for index in sorted(checkpoint.unused):
        if index <= floor:
            txn.delete(INDEX.pack(index), db=db.log)
        else:
            txn.delete(INDEX.pack(index), db=db.pins)

    # Delete the entries between the two floors, unless they are pinned or have just gained a reference.
    for index in range(floor + 1, checkpoint.floor + 1):
        key = INDEX.pack(index)
        was_pinned = txn.delete(key, db=db.pins)
        if not was_pinned and index not in checkpoint.used:
            txn.delete(key, db=db.log)
