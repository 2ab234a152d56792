"""Lets the primary of a cluster keep working while its disk flushes (rule 1, decision 3).

If the primary waited for each flush of a slow disk, new requests and the replicas' answers would wait too. So a turn
that only appends log entries may leave its flush to the background. The following turns broadcast their entries at
once, but keep them in memory until that flush has ended, because only the journal's last record may be incomplete (rule
38). The primary counts itself towards the majority, and replies, only once its own flush of an entry has ended.

Any other turn, such as one with a vote, a truncation or a checkpoint, waits for the running flush. It then writes the
collected entries together with its own changes.
"""

from collections.abc import Sequence
from typing import Final

from ...peers.entry import Entry
from ...peers.raft.core import Raft
from .checkpoint import Writes, has_only_entries

# With more waiting data, the primary waits for its disk. A record holds no more.
COLLECTED_BYTES_MAX: Final = 128 << 10
LONE_WRITES_MAX: Final = 4  # After this many writes in a row without an overlap, flushes return to the main thread.
NO_WRITES: Final = Writes(None, [], None, None)


class FlushOverlap:
    """Decides what a primary writes in a turn, and whether the next turn may start before the flush has ended."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self.is_flushing = False  # Whether a flush in the background has yet to be counted.
        self._lone_writes = LONE_WRITES_MAX  # How many of the latest writes had one request, with none before it.

    def plan(self, writes: Writes) -> tuple[Writes, bool]:
        """Return what to write in this turn, and whether the turn may end while the disk is flushing."""
        # Votes, truncations and checkpoints are always written at once, and the turn waits for them.
        if not has_only_entries(writes):
            return writes, False
        if not self.is_flushing:
            return writes, bool(writes.entries) and self._do_requests_overlap(writes.entries)

        # A flush is running. Keep the new entries in memory for a later turn, unless too many bytes have accumulated.
        log = self._raft.log
        if log.bytes_after(log.last - len(writes.entries)) > COLLECTED_BYTES_MAX:
            return writes, False
        log.put_back(writes.entries)
        return NO_WRITES, True

    def _do_requests_overlap(self, entries: Sequence[Entry]) -> bool:
        """Return whether requests have overlapped lately. A single sender would only pay for the second thread."""
        uncommitted_count = entries[-1].index - self._raft.log.commit
        if uncommitted_count > 1:
            self._lone_writes = 0
        else:
            self._lone_writes += 1
        return self._lone_writes < LONE_WRITES_MAX

    def mark_flushing(self) -> None:
        """Record that a turn has ended while the disk was flushing."""
        self.is_flushing = True

    def count_flush(self) -> None:
        """Record that all entries that were handed to the disk are durable, so that they count towards a majority."""
        self.is_flushing = False
        self._raft.entries_durable(self._raft.log.written)
