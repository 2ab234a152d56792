"""Makes a consistent copy of a node's data, even while the broker is running, and verifies the copy's checksums.

A *study* is a directory in which an `Executor` keeps the results of a script, with the data of its private broker.
*Large values* are arguments or results that are too large for a message. A study keeps them in files beside that data.
"""

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import lmdb

from ...common.durable_file import make_folder, sync_folder, writing_durably
from ...protocol.large_values import DIRECTORY
from ...protocol.users.addresses import ADDRESS_FILE
from ..config import CLUSTER_FILE
from ..daemon.node_keys import BACKUP_ADDRESS
from ..storage.data_file import RefusedBySystem, Unreadable, run_in_child
from ..storage.data_folder import StartError, check_data, list_damage_hint, refuse_other_host
from ..storage.journal import JOURNAL_BYTES
from ..storage.journal_file import (
    JournalMissing,
    content_of,
    missing_journal_error,
    read_journal,
    take_over,
    warn_if_given_up,
)
from ..storage.rows import put_new_disk_number
from ..storage.value_files import ValueFiles
from .check import Damaged, Report, check_directory

ATTEMPTS = 10
# How much larger than its file the backup's LMDB map is made, so that the journal's entries can be added.
MAP_SLACK_BYTES = 8 * JOURNAL_BYTES


class Backup(NamedTuple):
    """A summary of a backup. Anything listed in `damaged` is also damaged in the original."""

    entries: int
    rows: int
    bytes: int
    damaged: list[Damaged]


def back_up(data: Path, target: Path, with_files: bool = False, key: Path | None = None) -> Backup:
    """Copy the data directory `data` to the new directory `target`. Raises StartError.

    A broker may keep using `data`. Its data file then grows by everything that it writes until the copy is complete.
    The copy gets a new disk identity, so that the other nodes of a cluster refuse it, because it lacks the votes and
    acknowledgements that the node gives after the backup. `with_files` also copies the large values of a study,
    and `key` is the file with the node's secret key, if the backup should have it.
    """
    check_data(data)
    refuse_other_host(data)  # LMDB's locks protect a reader only on the broker's own machine.
    if target.exists():
        raise StartError(f"{target} exists already", "name a new directory")

    try:
        with _stage_directory(target) as partial_directory:
            report = _copy_data_and_values(data, partial_directory, with_files)
            _copy_node_files(data, partial_directory, key)
    except Unreadable as error:
        raise StartError(
            f"{data} cannot be copied to {target}: {error}",
            f"see whether the disk is full; {list_damage_hint(data)}",
        ) from error
    except OSError as error:
        raise StartError(f"{data} cannot be copied to {target}: {error.strerror}", "name another directory") from error

    size = sum(path.stat().st_size for path in (target / "data.mdb", *target.glob(f"{DIRECTORY}/*")))
    return Backup(report.entries, report.rows, size, report.damaged)


@contextmanager
def _stage_directory(target: Path) -> Iterator[Path]:
    """Provide an empty directory to fill. Durably rename it to `target` on success, and delete it on failure."""
    partial_directory = target.with_name(f"{target.name}.part")
    shutil.rmtree(partial_directory, ignore_errors=True)  # A backup that was killed may have left this behind.
    make_folder(partial_directory)
    try:
        yield partial_directory
        sync_folder(partial_directory)
        partial_directory.replace(target)
    except BaseException:
        shutil.rmtree(partial_directory, ignore_errors=True)
        raise
    sync_folder(target.parent)


def _copy_data_and_values(data: Path, target: Path, with_files: bool) -> Report:
    """Copy the data and, if `with_files` is true, any files of large values. Return the result of checking the copy."""
    value_files = ValueFiles.of(data) if with_files else None
    if value_files is None:
        return _copy_and_check(data, target)

    # Copy the large values both before and after the data, because a running study may add or delete files.
    value_files.copy_to(target)
    report = _copy_and_check(data, target)
    value_files.copy_to(target)
    return report


def _copy_node_files(data: Path, target: Path, key: Path | None) -> None:
    """Copy the node's address file and cluster file, if it has them, and the file `key`, if it is given."""
    optional_sources = {BACKUP_ADDRESS: data / ADDRESS_FILE, CLUSTER_FILE: data / CLUSTER_FILE}
    sources_by_name = {name: source for name, source in optional_sources.items() if source.exists()}
    if key is not None:
        sources_by_name[key.name] = key

    for name, source in sources_by_name.items():
        with writing_durably(target / name) as file:
            file.write(source.read_bytes())


def _copy_and_check(data: Path, target: Path) -> Report:
    """Copy the data file and the journal's entries to `target`, and return the result of checking the copy."""
    for _ in range(2):  # Try again if a broker started during the copy and created its journal.
        # Read the journal before copying the data file. Any entry that leaves the journal in between is then in the
        # data file.
        journal = content_of(data)
        # Warn about a discarded journal in this process, because the log of the child that makes the copy is not shown.
        warn_if_given_up(data, journal)
        _copy_in_child(data, target, journal)
        with suppress(JournalMissing):
            return check_directory(target, in_cluster=False)
        (target / "data.mdb").unlink()
    raise missing_journal_error(data)


def _copy_in_child(data: Path, target: Path, journal: bytes | None) -> None:
    """Copy the data in a child process. Raises Unreadable.

    LMDB identifies readers by PID, and refuses a reader with the same PID as the broker. That can happen if the broker
    runs in another container. A retry gets a new PID.
    """
    for attempts_left in reversed(range(ATTEMPTS)):
        try:
            run_in_child(lambda: _copy(data, target, journal))
            break
        except RefusedBySystem as error:
            if not attempts_left or os.strerror(errno.EAGAIN) not in str(error):
                raise


def _copy(data: Path, target: Path, journal: bytes | None) -> None:
    """Copy the data file to `target`, add the entries of the `journal`, and give the copy a new disk identity."""
    for attempts_left in reversed(range(ATTEMPTS)):
        # Use LMDB's locks, so that a running broker does not reuse the pages being copied. map_size=0 adopts the
        # broker's map size, because the file may grow before the copy starts.
        with lmdb.open(str(data), readonly=True, max_dbs=16, map_size=0) as env:
            try:
                env.copy(str(target), compact=True)
                break
            except lmdb.MapResizedError:  # The running broker has just enlarged its LMDB memory map, so try again.
                if not attempts_left:
                    raise
                (target / "data.mdb").unlink(missing_ok=True)

    size = (target / "data.mdb").stat().st_size
    with lmdb.open(str(target), map_size=size + MAP_SLACK_BYTES, max_dbs=16, mode=0o600) as env:
        state = env.open_db(b"state")
        log = env.open_db(b"log")
        with env.begin(write=True) as txn:
            # If the journal is missing, the copy still refers to it, and the caller's check of the copy reports that.
            with suppress(JournalMissing):
                take_over(txn, state, log, read_journal(txn, state, data, journal))
            put_new_disk_number(txn, state)
    (target / "lock.mdb").unlink(missing_ok=True)
    os.chmod(target / "data.mdb", 0o600)
