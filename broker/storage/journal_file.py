"""The journal in a data folder: its file, and the row by which the data file names the present run.

Both exist while a daemon runs, and after a crash. A start and a clean stop leave everything in the data file.

Records that are absent look like records that were never written. So the file has its full size from the start, and
ends with a random number, with which the numbers of all its runs begin. The row has the run and that size.
"""

from __future__ import annotations

import errno
import logging
import os
import secrets
from pathlib import Path
from shlex import quote
from typing import Any, Final

from ...peers.durable_file import sync_folder
from .data_folder import DATA, JOURNAL, StartError
from .journal import BLOCK_BYTES, JOURNAL_BYTES, RUN_BYTES, Journal, Journaled, read
from .rows import INDEX, RUN, put, unseal

FIRST_FORMAT: Final = 8  # versions that read only earlier disk formats would miss what is in the journal
NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
NUMBER_BYTES: Final = 8
FILE_BYTES: Final = JOURNAL_BYTES + NUMBER_BYTES
GIVEN_UP: Final = "lost"  # an operator writes it into the file; an empty one may be the work of a full disk

logger = logging.getLogger("penstock.store")


class JournalMissing(StartError):
    """The data file names a run, and its journal is not there, or not whole."""


class JournalFile:
    """The file of one folder. It is made for the first run, and takes room on the disk as it is used."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / JOURNAL
        self._descriptor = -1
        self._number = b""

    def begin_run(self, txn: Any, state: Any) -> Journal | None:
        """A new run, from the commit of this transaction on. None: there is none, and LMDB commits each turn."""
        if int(txn.get(b"format", db=state)) < FIRST_FORMAT or (self._descriptor < 0 and not self._make()):
            return None
        run = self._number + secrets.token_bytes(RUN_BYTES - NUMBER_BYTES)
        put(txn, state, RUN, run + FILE_BYTES.to_bytes(4))
        return Journal(self, run)

    def _make(self) -> bool:
        try:
            self._descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600)
        except OSError as fault:
            if fault.errno not in (*NO_ROOM, errno.EMFILE, errno.ENFILE):
                raise
            return False
        self._number = secrets.token_bytes(NUMBER_BYTES)
        if not self.write(self._number, JOURNAL_BYTES):
            self.path.unlink(missing_ok=True)
            self.close()
            return False
        self.sync()
        sync_folder(self.path.parent)
        return True

    def write(self, data: bytes, at: int) -> bool:
        try:
            return os.pwrite(self._descriptor, data, at) == len(data)
        except OSError as fault:
            if fault.errno not in NO_ROOM:
                raise
            return False

    def sync(self) -> None:
        os.fdatasync(self._descriptor)

    def is_in_place(self) -> bool:
        """False: the file that is written has no name any more, or another one, or somebody has changed its size."""
        if self._descriptor < 0:
            return True
        try:
            named = self.path.stat()
        except FileNotFoundError:
            return False
        return (named.st_ino, named.st_size) == (os.fstat(self._descriptor).st_ino, FILE_BYTES)

    def remove(self) -> None:
        """The data file names no run any more."""
        if self.is_in_place():  # else the name may be that of another daemon's journal
            self.path.unlink(missing_ok=True)
        self.close()

    def set_aside(self) -> None:
        """The data file names no run. If there is a journal, it may be that of a file which somebody will put back."""
        if (content_of(self.path.parent) or b"")[:JOURNAL_BYTES].strip(b"\0"):
            unused = self.path.replace(self.path.with_name(f"{JOURNAL}.unused"))
            logger.warning("%s does not belong to this %s: it is %s now", self.path, DATA, unused.name)

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def content_of(folder: Path) -> bytes | None:
    """None: there is no journal.

    A daemon may be writing it. So it is read from its end: whoever finds a record then also finds those before it."""
    try:
        with (folder / JOURNAL).open("rb", buffering=0) as file:
            starts = range(0, os.fstat(file.fileno()).st_size, BLOCK_BYTES)
            blocks = [os.pread(file.fileno(), BLOCK_BYTES, at).ljust(BLOCK_BYTES, b"\0") for at in reversed(starts)]
    except FileNotFoundError:
        return None
    return b"".join(reversed(blocks))


def missing(folder: Path) -> JournalMissing:
    path = folder / JOURNAL
    fault, way = "is missing", "put it back"
    if path.exists():
        fault = "was cut short or overwritten, or is that of another daemon or of another start"
        way = f"move this file away, and put back the one that was beside this {DATA}, whole"
    return JournalMissing(
        f"{path} {fault}. The daemon was not stopped cleanly, or its data was copied while it ran, "
        "so the latest changes are in its journal only",
        f"{way}. If it is lost, a single daemon goes on without these changes after: "
        f"echo {GIVEN_UP} > {quote(str(path))}",
    )


def journaled(txn: Any, state: Any, folder: Path, content: bytes | None) -> Journaled:
    """What belongs behind the log of this transaction, by the `content` of the journal in `folder`. Raises StartError,
    CorruptRow."""
    row = txn.get(RUN, db=state)
    if row is None:
        return Journaled(0, {})
    named = bytes(unseal(RUN, row, "state"))
    run, size_bytes = named[:RUN_BYTES], int.from_bytes(named[RUN_BYTES:])
    if content is not None and content.rstrip(b"\0").strip() == GIVEN_UP.encode():
        logger.warning("%s was given up: the changes that only it had are lost", folder / JOURNAL)
        return Journaled(0, {})
    if content is None or len(content) < size_bytes or _is_foreign(content, run[:NUMBER_BYTES]):
        raise missing(folder)
    return read(content, run)


def _is_foreign(content: bytes, number: bytes) -> bool:
    """A record with the number will do, too, so that damage to the end of the file costs nothing."""
    return bool(content) and not any(content.startswith(number, at) for at in range(0, len(content), BLOCK_BYTES))


def entries_behind(txn: Any, state: Any, folder: Path) -> dict[int, bytes]:
    """For those who only read the data of a stopped node: the log entries that only its journal has, by index. Raises
    StartError, CorruptRow."""
    return journaled(txn, state, folder, content_of(folder)).entries


def take_over(txn: Any, state: Any, log: Any, found: Journaled) -> None:
    """Put the entries of a journal into the data file, which needs no journal afterwards."""
    for index, raw in found.entries.items():
        txn.put(INDEX.pack(index), raw, db=log)
    txn.delete(RUN, db=state)
