"""The in-memory view of the Raft log: its bounds, the terms of its entries, and what is written and committed.

`RaftLog` holds the indexes that Raft compares, and a cache of the latest entries. The entries themselves are on disk:
`take_unwritten` gives new entries to the caller, and `source` reads old entries back. The indexes always satisfy:

    floor <= applied <= commit <= last, and stable <= written <= last

Entries up to `floor` are deleted because a checkpoint of the state replaces them. A replica that needs them gets a
snapshot. Entries up to `written` have been handed to this node's disk, and entries up to `stable` are flushed. Entries
up to `commit` are on the disks of a majority, which need not include this node. They must never be truncated:
`truncate` raises SafetyViolation, which stops the node before it loses acknowledged messages.
Entries up to `applied` are in the state machine, so the cache may drop them once they are also on disk.
"""

from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence

from ..commands import SetMembers
from ..entry import Entry

ENTRY_BYTES = 400  # The estimated memory of an entry, excluding its payload.
LOGGED_BYTES = 64  # The estimated size of an entry on disk, excluding its payload.
Source = Callable[[int, int, int], Sequence[Entry]]  # Reads entries from disk, given (first, last, bytes_max).


class SafetyViolation(Exception):
    """A safety rule of Raft is about to be broken. The node stops, because acknowledged messages could be lost."""


class RaftLog:
    """The Raft log after `floor`, which is the index of the last deleted entry.

    Terms rarely change, so they are run-length encoded (`_starts`, `_terms`). This lets logs be compared without
    reading the disk.
    """

    def __init__(self, floor: int, floor_term: int, source: Source, cache_bytes: int = 64 << 20) -> None:
        # The module's docstring explains the following indexes.
        self.floor = floor
        self.last = floor
        self.stable = floor
        self.commit = floor
        self.applied = floor
        self.unwritten: list[Entry] = []  # The entries that still have to be written to disk.
        self.changes: list[Entry] = []  # The membership changes among the entries that `load` read.
        # Entries on disk from this index onwards must be deleted before writing.
        self.truncated_from: int | None = None
        self.source = source
        # For each term in `_terms`, `_starts` has the index at which it starts.
        self._starts = [floor]
        self._terms = [floor_term]
        self._ends = array("Q")  # For each entry that has not been deleted, the total size of the log up to its end.
        self._floor_end = 0  # The total size of the log up to the end of the entry at `floor`.
        self._recent: dict[int, Entry] = {}  # The cache of the latest entries, by index.
        self._recent_first = floor + 1  # The index of the oldest cached entry.
        self._recent_bytes = 0  # The estimated memory of the cached entries.
        self.cache_bytes = cache_bytes

    @property
    def last_term(self) -> int:
        return self._terms[-1]

    @property
    def written(self) -> int:
        """The index of the last entry that has been handed to the disk. Its flush may still be running."""
        return self.last - len(self.unwritten)

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the index is below `floor` or past the end of the log."""
        if not self.floor <= index <= self.last:
            return None
        return self._terms[bisect_right(self._starts, index) - 1]

    def load(self, entries: Iterable[Entry]) -> None:
        """Add the entries that were read from disk at startup."""
        for entry in entries:
            self._add(entry)
            self._evict(entry.index)
            if type(entry.command) is SetMembers:
                self.changes.append(entry)
        self.stable = self.last

    def append(self, entries: Iterable[Entry]) -> None:
        """Append new entries, and queue them for writing to disk."""
        for entry in entries:
            self._add(entry)
            self.unwritten.append(entry)

    def _add(self, entry: Entry) -> None:
        """Record the next entry's term and size, and add it to the cache. It is not queued for writing."""
        index = entry.index
        term = entry.term
        size = len(entry.payload)
        last_term = self._terms[-1]
        assert index == self.last + 1, (index, self.last)
        assert term >= last_term, (term, last_term)

        if term != last_term:
            self._starts.append(index)
            self._terms.append(term)
        self.last = index
        self._ends.append((self._ends[-1] if self._ends else self._floor_end) + size + LOGGED_BYTES)
        self._recent[index] = entry
        self._recent_bytes += size + ENTRY_BYTES

    def truncate(self, index: int) -> None:
        """Remove the entries from `index` onwards, because they conflict with the primary's log."""
        if index <= self.commit:
            raise SafetyViolation(f"entry {index} is committed (up to {self.commit}) and was about to be truncated")

        # Remove the entries from the cache and from the running total of sizes.
        for removed_index in range(index, self.last + 1):
            entry = self._recent.pop(removed_index, None)
            if entry is not None:
                self._recent_bytes -= len(entry.payload) + ENTRY_BYTES
        del self._ends[index - self.floor - 1 :]
        self._recent_first = min(self._recent_first, index)

        # If some of the entries were already handed to the disk, the next write must delete them there.
        if index <= self.written:
            self.truncated_from = index if self.truncated_from is None else min(self.truncated_from, index)
        self.unwritten = [entry for entry in self.unwritten if entry.index < index]
        self.stable = min(self.stable, index - 1)
        self.last = index - 1

        # Forget the terms that have no entries left.
        while len(self._starts) > 1 and self._starts[-1] > self.last:
            self._starts.pop()
            self._terms.pop()

    def take_unwritten(self) -> tuple[int | None, list[Entry]]:
        """Return and clear the pending disk work: the index to truncate from (or None), and the new entries."""
        work = self.truncated_from, self.unwritten
        self.truncated_from = None
        self.unwritten = []
        return work

    def put_back(self, entries: Sequence[Entry]) -> None:
        """Queue the entries that `take_unwritten` has just returned again, because the disk is still busy."""
        self.unwritten[:0] = entries

    def entries(self, first: int, bytes_max: int) -> list[Entry]:
        """Return about `bytes_max` bytes of entries starting at `first`, and at least one entry if there is any."""
        entries: list[Entry] = []
        index = first
        # Entries that are older than the cache come from disk.
        if index <= self.last and index not in self._recent:
            last_on_disk = min(self.last, self._recent_first - 1)
            entries = list(self.source(index, last_on_disk, bytes_max))
            bytes_max -= sum(len(entry.payload) + ENTRY_BYTES for entry in entries)
            index += len(entries)

        # Continue with cached entries, as far as `bytes_max` allows.
        while index <= self.last and (bytes_max > 0 or not entries) and (entry := self._recent.get(index)) is not None:
            entries.append(entry)
            bytes_max -= len(entry.payload) + ENTRY_BYTES
            index += 1
        return entries

    def bytes_after(self, index: int) -> int:
        """Return the approximate size of the entries after `index`, not counting deleted entries."""
        if index >= self.last or not self._ends:
            return 0
        return self._ends[-1] - (self._floor_end if index <= self.floor else self._ends[index - self.floor - 1])

    def recent(self, index: int) -> Entry | None:
        """Return the entry at `index` if it is cached, or else None."""
        return self._recent.get(index)

    def shrink_cache(self) -> None:
        """Evict old entries until the cache fits in `cache_bytes`, keeping unwritten and unapplied entries."""
        if self._recent_bytes > self.cache_bytes:
            self._evict(min(self.stable, self.applied))

    def _evict(self, last_index: int) -> None:
        while self._recent_bytes > self.cache_bytes and self._recent_first <= last_index:
            entry = self._recent.pop(self._recent_first, None)
            self._recent_first += 1
            if entry is not None:
                self._recent_bytes -= len(entry.payload) + ENTRY_BYTES

    def raise_floor(self, index: int) -> None:
        """Record that the entries up to `index` are deleted from disk. Replicas that need them get a snapshot."""
        if index <= self.floor:
            return
        assert index <= self.applied, (index, self.applied)
        term = self.term_at(index)
        assert term is not None

        # Forget the terms before the new floor.
        position = bisect_right(self._starts, index) - 1
        self._starts = [index, *self._starts[position + 1 :]]
        self._terms = [term, *self._terms[position + 1 :]]

        # Remove the deleted entries from the cache.
        for removed_index in range(self._recent_first, index + 1):
            entry = self._recent.pop(removed_index, None)
            if entry is not None:
                self._recent_bytes -= len(entry.payload) + ENTRY_BYTES
        self._recent_first = max(self._recent_first, index + 1)

        # Remove them from the running total of sizes.
        self._floor_end = self._ends[index - self.floor - 1]
        del self._ends[: index - self.floor]
        self.floor = index

    def restart(self, index: int, term: int) -> None:
        """Reset the log so that it continues after a received snapshot, which replaces all entries up to `index`."""
        self.__init__(index, term, self.source, self.cache_bytes)  # type: ignore[misc]
