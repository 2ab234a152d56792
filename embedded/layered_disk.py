"""A writable in-memory disk layered over a node's read-only data directory.

A node that starts on this disk sees all the directory's data, but runs as a single node because the other members are
removed from the log. Everything it writes stays in memory.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter

from ..broker.node.checkpoint import Checkpoint, Consensus, pack_consensus, unpack_consensus
from ..broker.offline.stored_data import StoredData
from ..broker.storage.rows import LOCAL_ROWS, build_saved_state
from ..peers.commands import SetMembers
from ..peers.entry import Entry
from ..peers.raft.messages import Members
from .memory_disk import MemoryDisk

NODE = 1
ALONE = SetMembers((NODE,), (), (), ())
NO_LIMIT = 1 << 62


class LayeredDisk(MemoryDisk):
    """An in-memory disk for a single node. It reads existing data from `below`, and never writes to it."""

    def __init__(self, below: StoredData) -> None:
        """Start with the Raft state and the state table of `below`, changed so that this node is the only member."""
        super().__init__()
        self._below = below
        # The keys that were deleted in memory, by table. They hide the rows in `below`.
        self._deleted: dict[str, set[bytes]] = {table: set() for table in self.tables}
        self.hard = build_saved_state(below.state).hard  # Raft's current term and vote.
        self.floor = below.floor  # The index up to which the log has been deleted.

        # Copy the state table, without the rows that describe only the original node's disk.
        state = {key: row for key, row in below.state.items() if key not in LOCAL_ROWS}
        if (raw := state.get(b"consensus")) is not None:
            # Keep the first two fields (floor and term), and replace the membership history with this single node.
            state[b"consensus"] = pack_consensus(Consensus(*unpack_consensus(raw)[:2], history=[(0, Members((NODE,)))]))
        self.tables["state"] = state

    def save(self, checkpoint: Checkpoint) -> None:
        for table, rows in checkpoint.rows.items():
            self._deleted[table] |= {key for key, packed in rows.items() if packed is None}
        super().save(checkpoint)

    def row(self, table: str, key: bytes) -> bytes | None:
        packed = super().row(table, key)
        return packed if packed is not None or key in self._deleted[table] else self._below.row(table, key)

    def rows(
        self, table: str, start: bytes, end: bytes, limit: int, is_reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        above = super().rows(table, start, end, NO_LIMIT, is_reverse)
        hidden = self._deleted[table] | {key for key, _ in above}
        below = (item for item in self._below.rows(table, start, end, is_reverse) if item[0] not in hidden)
        return [*islice(merge(above, below, key=itemgetter(0), reverse=is_reverse), limit)]

    def replay(self, after: int | None = None) -> Iterator[Entry]:
        """Yield the stored log entries. This is valid only at startup, before anything has been written."""
        yield from map(_drop_other_members, self._below.replay(self.floor if after is None else after))

    def raw_entry(self, index: int) -> bytes | None:
        return self.log.get(index) or self._below.raw_entry(index)

    def _entry(self, index: int) -> Entry:
        return _drop_other_members(super()._entry(index))


def _drop_other_members(entry: Entry) -> Entry:
    return entry._replace(command=ALONE) if type(entry.command) is SetMembers else entry
