"""The journal file in a data directory, and the row in the data file that says which journal records are current.

Both exist while a broker is running, and after a crash. Startup and a clean stop move everything into the data file.

Lost records look the same as records that were never written. So the file has a random number before and after the
space for records, in blocks that are written only once. A file that lacks the number in either position is incomplete,
or is a different file. The records between two LMDB commits (a *run*) share an id that starts with this number. The row
stores the current run's id and the two positions.
"""

import errno
import logging
import os
import secrets
import struct
from pathlib import Path
from shlex import quote
from typing import Any, Final

from ...common.durable_file import sync_folder
from ...common.system import system
from .data_folder import DATA, JOURNAL, StartError
from .journal import BLOCK_BYTES, JOURNAL_BYTES, RUN_BYTES, Journal, Journaled, read
from .rows import INDEX, RUN, put, unseal

# The first disk format with a journal. Releases that read only earlier formats would miss its entries.
FIRST_FORMAT: Final = 8
NO_SPACE_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
NUMBER_BYTES: Final = 8
NUMBER_POSITIONS: Final = (0, BLOCK_BYTES + JOURNAL_BYTES)
FILE_BYTES: Final = NUMBER_POSITIONS[-1] + NUMBER_BYTES
_POSITION: Final = struct.Struct(">I")
# An operator writes this word into the journal file to say that its contents are lost for good. An empty file could
# just mean a full disk.
GIVEN_UP: Final = "lost"

logger = logging.getLogger("penstock.store")


class JournalMissing(StartError):
    """The data file refers to a journal that is missing or incomplete."""


class JournalFile:
    """The journal file of one data directory. It is created on first use, and takes disk space only as needed."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / JOURNAL
        self._descriptor = -1
        self._number = b""

    def begin_run(self, txn: Any, state: Any) -> Journal | None:
        """Start writing the journal from its beginning, under a new id that becomes valid when `txn` is committed.

        The file is created on first use. Returns None if that fails, or if the disk format is too old for a journal.
        Every write is then committed with LMDB.
        """
        if int(txn.get(b"format", db=state)) < FIRST_FORMAT or (self._descriptor < 0 and not self._create()):
            return None

        run = self._number + secrets.token_bytes(RUN_BYTES - NUMBER_BYTES)
        put(txn, state, RUN, run + b"".join(map(_POSITION.pack, NUMBER_POSITIONS)))
        return Journal(self, run)

    def _create(self) -> bool:
        """Durably create the journal file, with a new random number before and after the space for records.

        Returns False if there is no disk space or no free file descriptor, and True on success.
        """
        try:
            self._descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            if error.errno not in (*NO_SPACE_ERRNOS, errno.EMFILE, errno.ENFILE):
                raise
            return False

        self._number = secrets.token_bytes(NUMBER_BYTES)
        if not all(self._write(self._number, position) for position in NUMBER_POSITIONS):
            self.remove()
            return False
        self.sync()
        sync_folder(self.path.parent)
        return True

    def write(self, data: bytes, position: int) -> bool:
        return self._write(data, BLOCK_BYTES + position)

    def _write(self, data: bytes, position: int) -> bool:
        try:
            return os.pwrite(self._descriptor, data, position) == len(data)
        except OSError as error:
            if error.errno not in NO_SPACE_ERRNOS:
                raise
            return False

    def sync(self) -> None:
        system.sync_data(self._descriptor)

    def is_in_place(self) -> bool:
        """Return False if the open file has been deleted, renamed or resized by someone else."""
        return self._descriptor < 0 or (self._has_its_name() and os.fstat(self._descriptor).st_size == FILE_BYTES)

    def _has_its_name(self) -> bool:
        try:
            return self.path.stat().st_ino == os.fstat(self._descriptor).st_ino
        except FileNotFoundError:
            return False

    def remove(self) -> None:
        """Delete the journal file. Call this once the data file no longer refers to the journal."""
        # If the open file was moved or deleted, the path may now be another broker's journal, so leave it alone.
        if self._descriptor < 0 or self._has_its_name():
            self.path.unlink(missing_ok=True)
        self.close()

    def set_aside(self) -> None:
        """Rename a journal that the data file does not refer to. It may belong to a data file that will be put back."""
        if (content_of(self.path.parent) or b"")[BLOCK_BYTES : NUMBER_POSITIONS[-1]].strip(b"\0"):
            unused = self.path.replace(self.path.with_name(f"{JOURNAL}.unused"))
            logger.warning("%s does not belong to this %s: it was renamed to %s", self.path, DATA, unused.name)

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def content_of(directory: Path) -> bytes | None:
    """Return the contents of the journal file, or None if there is none.

    A broker may be appending to the file, so its blocks are read from last to first. That way, if the result has a
    record, it also has all earlier records.
    """
    try:
        with (directory / JOURNAL).open("rb", buffering=0) as file:
            starts = range(0, os.fstat(file.fileno()).st_size, BLOCK_BYTES)
            blocks = [
                os.pread(file.fileno(), BLOCK_BYTES, position).ljust(BLOCK_BYTES, b"\0")
                for position in reversed(starts)
            ]
    except FileNotFoundError:
        return None
    return b"".join(reversed(blocks))


def missing_journal_error(directory: Path) -> JournalMissing:
    """Build the error for a journal file that is missing, or that does not match the data file."""
    path = directory / JOURNAL
    problem = "is missing"
    remedy = "put it back"
    if path.exists():
        problem = "was cut short or overwritten, or belongs to another broker or another start"
        remedy = f"move this file away, and put back the complete journal that belongs to this {DATA}"
    return JournalMissing(
        f"{path} {problem}. The broker was not stopped cleanly, or its data was copied while it ran, "
        "so the latest changes are in its journal only",
        f"{remedy}. If it is lost, a single broker discards these changes permanently at its next start if you run: "
        f"echo {GIVEN_UP} > {quote(str(path))}",
    )


def read_journal(txn: Any, state: Any, directory: Path, content: bytes | None) -> Journaled:
    """Return the entries from the journal `content` that follow the log in `txn`. Raises StartError or CorruptRow."""
    # The row RUN exists only while the data file refers to a journal.
    row = txn.get(RUN, db=state)
    if row is None:
        return Journaled(0, {})
    if warn_if_given_up(directory, content):
        return Journaled(0, {})

    # The row holds the run's id, followed by the positions at which the file must have the id's first bytes.
    reference = bytes(unseal(RUN, row, "state"))
    run = reference[:RUN_BYTES]
    positions = _POSITION.iter_unpack(reference[RUN_BYTES:])
    if content is None or not all(content.startswith(run[:NUMBER_BYTES], position) for (position,) in positions):
        raise missing_journal_error(directory)
    return read(content, run)


def warn_if_given_up(directory: Path, content: bytes | None) -> bool:
    """Return whether an operator has marked the journal as lost, and log a warning if so."""
    is_given_up = content is not None and content.rstrip(b"\0").strip() == GIVEN_UP.encode()
    if is_given_up:
        logger.warning("%s was given up: the changes that were only in this journal are lost", directory / JOURNAL)
    return is_given_up


def read_journal_entries(txn: Any, state: Any, directory: Path) -> dict[int, bytes]:
    """Return the log entries that exist only in a stopped node's journal, by index, without changing anything.

    Raises StartError or CorruptRow.
    """
    return read_journal(txn, state, directory, content_of(directory)).entries


def take_over(txn: Any, state: Any, log: Any, journaled: Journaled) -> None:
    """Copy a journal's entries into the data file, and remove the data file's reference to the journal."""
    for index, raw in journaled.entries.items():
        txn.put(INDEX.pack(index), raw, db=log)
    txn.delete(RUN, db=state)
