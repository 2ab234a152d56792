"""Which log entries are still needed.

Messages, results and schedules lie in the log entries that brought them. So an entry stays on disk as long as an
extent, an outcome or a schedule refers to it.
"""

from __future__ import annotations


class EntryReferences:
    """`shared`: by entry index, how many references there are beside the first one, because nearly all entries have a
    single one. For the next checkpoint: `used` has the entries that got a reference, `unused` those that have none any
    more."""

    __slots__ = ("_latest", "shared", "unused", "used")

    def __init__(self) -> None:
        self.shared: dict[int, int] = {}
        self.used: dict[int, None] = {}  # a set that costs each publish no call
        self.unused: set[int] = set()
        self._latest = 0  # the last entry that got its first reference

    def add(self, entry_index: int, applied: int) -> None:
        """Something new refers to an entry. `applied`: the entry in progress, which may have no reference yet."""
        self.used[entry_index] = None
        if entry_index == applied and self._latest != entry_index:
            self._latest = entry_index
        else:
            self.shared[entry_index] = self.shared.get(entry_index, 0) + 1

    def drop(self, entry_index: int) -> None:
        """Something that refers to an entry is gone."""
        if entry_index not in self.shared:
            self.unused.add(entry_index)
            self.used.pop(entry_index, None)
        elif self.shared[entry_index] == 1:
            del self.shared[entry_index]
        else:
            self.shared[entry_index] -= 1

    def take(self) -> tuple[set[int], set[int]]:
        """Hand over `used` and `unused` to a checkpoint."""
        taken, self.used, self.unused = ({*self.used}, self.unused), {}, set()
        return taken
