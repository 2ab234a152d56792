"""Finds and records log entries whose checksums do not match.

In a cluster, damage does not lose data: other nodes have the same committed entries, and replication/entry_repair.py
fetches them. The file "damaged" in the data directory lists the indexes, so that the next start knows what the previous
process found, even if the damage made that process crash.
"""

import contextlib
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Protocol

from ...common.durable_file import write_durably
from ...peers.entry import CorruptEntry, Entry, decode, verify
from ...peers.raft.log import RaftLog

FILE = "damaged"


class Log(Protocol):
    """The encoded log entries on disk."""

    def raw_entry(self, index: int) -> bytes | None:
        """Return the raw bytes of an entry, even if it is damaged, or None if it has been deleted."""

    def replace_entry(self, index: int, raw: bytes) -> None:
        """Overwrite an entry, durably."""


class DamagedEntries:
    """The damaged entries of one data directory, which are listed in a file with one index per line."""

    def __init__(self, directory: Path, log: Log) -> None:
        self.replace_entry = log.replace_entry
        self._log = log
        self._directory = directory

    def list_damaged(self) -> list[int]:
        """Return the listed entries that still exist and are still damaged."""
        listed = _read_indexes(self._directory)
        indexes = [
            index for index in listed if self._log.raw_entry(index) is not None and self.read_if_sound(index) is None
        ]
        if indexes != listed:
            _write_indexes(self._directory, indexes)
        return indexes

    def read_if_sound(self, index: int) -> bytes | None:
        """Return the raw bytes of an entry, or None if it is deleted or damaged."""
        raw = self._log.raw_entry(index)
        return raw if raw is not None and is_sound(index, raw) else None

    def load_log(self, log: RaftLog, replay: Callable[[int], Iterable[Entry]], applied: int) -> RaftLog:
        """Load the entries after `log.floor` from `replay`, skipping damaged entries where that is safe.

        Entries up to `applied` are covered by the checkpoint, so the node can start without them. The loaded log then
        starts after the damaged entry, which is repaired later. An entry after `applied` may be uncommitted, so no
        other node need have it. If one of those entries is damaged, CorruptEntry is raised.
        """
        while True:
            try:
                log.load(replay(log.floor))
            except CorruptEntry as error:
                # Start again with an empty log whose floor is the next intact entry.
                intact = self._next_intact_entry(error, applied)
                log = RaftLog(intact.index, intact.term, log.source, log.cache_bytes)
            else:
                return log

    def _next_intact_entry(self, error: CorruptEntry, applied: int) -> Entry:
        """Return the first intact log entry after the damaged one, and record the damaged entries before it.

        Raises `error` if there is no intact entry up to index `applied`.
        """
        if self._log.raw_entry(error.index) is None:
            raise error  # The entry is missing although nothing deleted it, so others may be missing too.
        for index in range(error.index, applied + 1):
            if (raw := self.read_if_sound(index)) is not None:
                record_damage(self._directory, range(error.index, index))
                return decode(index, raw)
        raise error


def is_sound(index: int, raw: bytes) -> bool:
    """Return whether an entry's raw bytes match their checksum."""
    try:
        verify(index, raw)
    except CorruptEntry:
        return False
    return True


def record_damage(directory: Path, indexes: Iterable[int]) -> None:
    """Add these log indexes to the data directory's list of damaged entries."""
    _write_indexes(directory, sorted({*_read_indexes(directory), *indexes}))


def _read_indexes(directory: Path) -> list[int]:
    with contextlib.suppress(FileNotFoundError):
        # Versions up to 0.1.0 did not sync this file, so a power cut could fill it with zero bytes.
        lines = (directory / FILE).read_text(encoding="ascii", errors="replace").split()
        return sorted({int(line) for line in lines if line.isdecimal()})
    return []


def _write_indexes(directory: Path, indexes: list[int]) -> None:
    path = directory / FILE
    if not indexes:
        path.unlink(missing_ok=True)
        return
    write_durably(path, "".join(f"{index}\n" for index in indexes).encode())
