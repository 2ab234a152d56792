"""When a node writes a checkpoint of its state, and how much of the log is deleted afterwards.

A checkpoint is due when the log has grown by `limits.checkpoint_entries` or `checkpoint_bytes` since the last one, when
it would take as long as ROWS_MAX rows do (all clients wait while it is written), when the log has not grown for a while
(so that the next start is quick), when the storage runs full, or when a client asks for one (`penstock cluster
snapshot`). Part of the log stays, for replicas that lag behind: a replica whose next entry is deleted needs a snapshot
of everything.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from ...peers.raft.log import RaftLog
from .checkpoint import Checkpoint

RETAIN_ENTRIES = 50_000  # of the log are kept for replicas that lag behind, or `Limits.retain_bytes`
KEPT_ENTRIES = 1_000  # as few are kept if a client asks for a checkpoint
ROWS_MAX = 640  # rows that a checkpoint writes and deletes, about 4 ms
ENTRIES_EACH = 4  # to delete so many log entries takes as long as to write one row
STATE_BYTES_EACH = 100  # the same for packing so many bytes of sessions, schedules and leases
FULL_MS = 1_000  # between two checkpoints while the storage is full: each frees the space of consumed messages
IDLE_MS = 5_000  # without a new entry
RETRY_MS = 60_000  # after a checkpoint that could not be made because of a bug


class CheckpointRequest(NamedTuple):
    """A client waits for a checkpoint. `used_bytes`, `floor`: as they were when it asked."""

    route: bytes
    sequence: int
    asked_ms: int
    used_bytes: int
    floor: int


class CheckpointPolicy:
    """`covered`: the latest checkpoint contains the log up to this index. `is_overdue`: make the next one soon.
    `retry_ms`: make none before that."""

    def __init__(self, log: RaftLog, covered: int, now_ms: int) -> None:
        self.log = log
        self.requested: list[CheckpointRequest] = []
        self.finished: list[CheckpointRequest] = []  # to be answered in the next turn
        self.restart(covered, now_ms)

    def restart(self, covered: int, now_ms: int) -> None:
        """The state was loaded from a checkpoint."""
        self.covered = covered
        self.is_overdue = False
        self.retry_ms = 0
        self._rows_max = ROWS_MAX
        self._kept_from = deque([self.log.floor])  # the log behind these checkpoints is still there
        self._applied = covered
        self._applied_ms = now_ms  # when the latest entry was applied
        self._made_ms = now_ms - FULL_MS

    def is_due(self, applied: int, rows: int, now_ms: int, entries_max: int, bytes_max: int, room_bytes: int) -> bool:
        """Called in each turn. `rows`: how many have changed. `room_bytes`: how much may still be published."""
        if applied != self._applied:
            self._applied, self._applied_ms = applied, now_ms
        entries = applied - self.covered
        if not entries:
            return False
        if self.is_overdue or rows + entries // ENTRIES_EACH >= self._rows_max:
            return True
        logged_bytes = self.log.bytes_after(self.covered)
        if entries >= entries_max or logged_bytes >= bytes_max or now_ms - self._applied_ms >= IDLE_MS:
            return True
        return room_bytes <= logged_bytes and now_ms - self._made_ms >= FULL_MS

    def ask(self, request: CheckpointRequest) -> None:
        """Answer this request after the next checkpoint. A repeated request replaces the first one."""
        self.requested = [it for it in self.requested if (it.route, it.sequence) != (request.route, request.sequence)]
        self.requested.append(request)

    def floor(self, applied: int, is_alone: bool, retain_bytes: int) -> int:
        """The log may be deleted up to this index after a checkpoint at `applied`."""
        if is_alone:
            return applied
        kept_from = self._kept_from
        kept_from.append(applied)
        while len(kept_from) > 1 and (
            applied - kept_from[0] > RETAIN_ENTRIES or self.log.bytes_after(kept_from[0]) > retain_bytes
        ):
            kept_from.popleft()
        return max(kept_from[0], applied - KEPT_ENTRIES) if self.requested else kept_from[0]

    def made(self, taken: Checkpoint, is_alone: bool, floor_max: int, now_ms: int) -> None:
        """The requests wait for more checkpoints if the log could not be cut far enough yet."""
        applied = taken.applied
        self._rows_max = max(ROWS_MAX, _repeated_bytes(taken) // STATE_BYTES_EACH)
        self.covered, self._made_ms, self.is_overdue = applied, now_ms, False
        if self.log.floor >= min(applied if is_alone else applied - KEPT_ENTRIES, floor_max):
            self.finished += self.requested
            self.requested = []

    def failed(self, now_ms: int) -> list[CheckpointRequest]:
        """A checkpoint could not be made. Returns the requests that waited for it."""
        self.retry_ms = now_ms + RETRY_MS
        asked, self.requested = self.requested, []
        return asked


def _repeated_bytes(taken: Checkpoint) -> int:
    """About what each checkpoint packs again, however little of it has changed: all schedules, the sessions that are in
    use, and the leases of a busy queue. With much of that, smaller checkpoints would be more, but hardly shorter."""
    sizes = {key: len(row) for key, row in taken.rows["state"].items() if row is not None}
    of_queues = [size for key, size in sizes.items() if key[:1] == b"q"]
    return sum(sizes.values()) - sum(of_queues) + max(of_queues, default=0)
