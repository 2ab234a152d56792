"""Reference counting for log entries.

Messages, results and schedules are stored in the log entries that added them. So an entry stays on disk as long as an
extent, an outcome or a schedule refers to it.
"""


class EntryReferences:
    """The reference counts of log entries.

    Almost all entries have a single reference, so `shared` stores only the additional references, by log index. For the
    next checkpoint, `used` holds the entries that have gained a reference, and `unused` the entries that have none
    left.
    """

    __slots__ = ("_latest", "dropped", "shared", "unused", "used")

    def __init__(self) -> None:
        self.shared: dict[int, int] = {}
        # A dictionary used as a set, because item assignment saves a method call per publish.
        self.used: dict[int, None] = {}
        self.unused: set[int] = set()
        self.dropped: list[int] = []  # The entries that have lost their last reference in the current command.
        self._latest = 0  # The index of the most recent log entry that got its first reference.

    def add(self, entry_index: int, applied: int) -> None:
        """Add a reference to log entry `entry_index`, so that it stays on disk.

        `applied` is the index of the entry being applied. Only that entry can get its first reference.
        """
        self.used[entry_index] = None
        if entry_index == applied and self._latest != entry_index:
            self._latest = entry_index
        else:
            self.shared[entry_index] = self.shared.get(entry_index, 0) + 1

    def drop(self, entry_index: int) -> None:
        """Remove a reference to a log entry. If it was the last one, record that the entry is no longer needed."""
        # An entry that is not in `shared` has only one reference.
        if entry_index not in self.shared:
            self.unused.add(entry_index)
            self.dropped.append(entry_index)
            self.used.pop(entry_index, None)
        elif self.shared[entry_index] == 1:
            del self.shared[entry_index]
        else:
            self.shared[entry_index] -= 1

    def take(self) -> tuple[set[int], set[int]]:
        """Return the sets of log entries that gained a reference and that lost their last one, and reset both."""
        changes, self.used, self.unused = ({*self.used}, self.unused), {}, set()
        return changes
