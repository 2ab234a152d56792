"""Tracks which rows changed most recently, so that a client watching a table can find out what is new.

Each node keeps this list itself, and it is not part of the replicated state. All nodes apply the same changes, so a
client can continue on any of them. A row that changes again moves to the end of the list, and readers get its current
value. So a slow client may miss intermediate values, but never the latest one.
"""

from collections import OrderedDict
from typing import Final

CHANGES_KEPT: Final = 50_000  # The most changed rows that are remembered, for all tables together.


class _TableChanges:
    """The recent changes of one table. Changes up to log index `floor` have been forgotten."""

    __slots__ = ("floor", "rows")

    def __init__(self, floor: int) -> None:
        self.floor = floor
        # Maps each row key to the log index of the row's last change, oldest first.
        self.rows: OrderedDict[str, int] = OrderedDict()


class RowChanges:
    """The recent changes of all tables. Changes up to log index `start`, where the state was loaded, are unknown."""

    def __init__(self, start: int = 0) -> None:
        self._start = start
        self._tables: dict[int, _TableChanges] = {}
        self._count = 0

    def add(self, table_id: int, key: str, entry_index: int) -> None:
        """Record that log entry `entry_index` wrote or deleted a row. Forget old changes if there are too many."""
        table = self._tables.get(table_id)
        if table is None:
            table = self._tables[table_id] = _TableChanges(self._start)
        if key in table.rows:
            table.rows.move_to_end(key)
        else:
            self._count += 1
        table.rows[key] = entry_index
        if self._count > CHANGES_KEPT:
            self._forget_half()

    def _forget_half(self) -> None:
        """Forget the older half of the changes of each table that has many. Tables with few changes keep theirs."""
        threshold = self._count // len(self._tables) // 2
        for table in self._tables.values():
            if len(table.rows) > threshold:
                for _ in range((len(table.rows) + 1) // 2):
                    table.floor = table.rows.popitem(last=False)[1]
                    self._count -= 1

    def drop(self, table_id: int) -> None:
        """Forget the changes of a deleted table."""
        table = self._tables.pop(table_id, None)
        self._count -= 0 if table is None else len(table.rows)

    def floor(self, table_id: int) -> int:
        """Return the log index up to which a table's changes are no longer known."""
        table = self._tables.get(table_id)
        return self._start if table is None else table.floor

    def after(self, table_id: int, entry_index: int) -> list[tuple[str, int]]:
        """Return (key, log index) for the rows changed after `entry_index`, oldest change first."""
        changes: list[tuple[str, int]] = []
        table = self._tables.get(table_id)
        if table is not None:
            for key, index in reversed(table.rows.items()):
                if index <= entry_index:
                    break
                changes.append((key, index))
        changes.reverse()
        return changes
