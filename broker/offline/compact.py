"""Shrinks the data file of a stopped node. LMDB reuses freed pages, but never returns them to the disk."""

import os
from pathlib import Path

import lmdb
import msgpack

from ...common.durable_file import sync_folder
from ..storage.data_file import SPARE_BYTES, Unreadable, check_readable, run_in_child
from ..storage.data_folder import DATA, INCOMING, FolderLock, StartError, check_data, list_damage_hint
from ..storage.disk_reserve import DiskReserve
from ..storage.rows import put, refuse_unknown, unseal
from ..storage.snapshot_import import clear
from ..storage.value_files import ValueFiles


def compact(data: Path) -> tuple[int, int]:
    """Replace the data file by a copy without free pages, and return the bytes that it occupied before and after.

    The node keeps its identity, its vote and its journal. A crash leaves either the old file or the new one, and the
    next start deletes an unfinished copy. Raises StartError, for example if a broker is using the directory.
    """
    check_data(data)
    file = data / DATA
    copy = data / INCOMING
    is_study = ValueFiles.of(data) is not None  # Only a study keeps its large values in files.
    with FolderLock(data):
        # Refuse data that is unreadable or has an unknown format.
        check_readable(data)
        with lmdb.open(str(data), readonly=True, lock=False, max_dbs=16) as env:
            state = env.open_db(b"state", create=False)
            with env.begin() as txn:
                refuse_unknown(txn, state, data)

        # Write the copy into a subdirectory, check it, and then move it over the data file.
        old_size = _measure_file(file)
        try:
            clear(data)
            copy.mkdir(0o700)
            run_in_child(lambda: _copy(data, copy))
            check_readable(copy, everything=True)
            (copy / DATA).replace(file)
            sync_folder(data)
            (data / "lock.mdb").unlink(missing_ok=True)  # It has the transaction id of the old file.
            if is_study:
                run_in_child(lambda: _create_lock_file(data))
        except (Unreadable, OSError) as error:
            raise StartError(
                f"{file} cannot be compacted: {error}",
                "nothing is lost. The disk needs room for a copy of the live data: free some space, or move the whole "
                f"directory to a larger disk. If there is room, {list_damage_hint(data)}",
            ) from error
        finally:
            clear(data)

        if is_study:  # The reserve of a closed study follows the size of its data file.
            DiskReserve(data).shrink(file.stat().st_size)
        return old_size, _measure_file(file)


def _create_lock_file(data: Path) -> None:
    """Create LMDB's lock file now, because a reader of a closed study needs it and cannot create it on a full disk."""
    lmdb.open(str(data), readonly=True, max_dbs=16, mode=0o600).close()


def _measure_file(file: Path) -> int:
    """Return a file's size, including the space that is preallocated after its end."""
    stat = file.stat()
    return max(stat.st_size, stat.st_blocks * 512)


def _copy(data: Path, target: Path) -> None:
    """Copy the data file to `target` without its free pages, keeping the count of writes to this disk."""
    with lmdb.open(str(data), readonly=True, lock=False, max_dbs=16) as env:
        env.copy(str(target), compact=True)
        transactions = env.info()["last_txnid"]
    os.chmod(target / DATA, 0o600)
    with lmdb.open(str(target), map_size=(target / DATA).stat().st_size + SPARE_BYTES, lock=False, max_dbs=16) as env:
        state = env.open_db(b"state")
        # The copy counts its transactions from the start, but `Store.write_number` must stay the same (rule 7). This
        # commit also flushes the copy to disk.
        with env.begin(write=True) as txn:
            row = txn.get(b"writes", db=state)
            earlier_writes = 0 if row is None else msgpack.unpackb(unseal(b"writes", row, "state"))
            put(txn, state, b"writes", msgpack.packb(earlier_writes + transactions - txn.id()))
