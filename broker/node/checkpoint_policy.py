"""Decides when a node writes a checkpoint, and how much of the log it deletes afterwards.

A checkpoint is due in any of these cases:

- The log has grown by `limits.checkpoint_entries` or `checkpoint_bytes` since the last checkpoint.
- Writing the checkpoint would take as long as writing ROWS_MAX rows. All clients wait while it is written.
- The log has not grown for a while. A checkpoint then makes the next start fast.
- The storage is almost full.
- A client has asked for one (`penstock cluster snapshot`).

Part of the log is kept for lagging replicas, because a replica whose next entry has been deleted needs a full snapshot.
"""

from bisect import bisect_left
from typing import NamedTuple

from ...peers.raft.log import RaftLog
from .checkpoint import Checkpoint

RETAIN_ENTRIES = 50_000  # The most log entries kept for lagging replicas. `Limits.retain_bytes` also limits their size.
RETAIN_ENTRIES_ON_REQUEST = 1_000  # The number of log entries kept when a client asks for a checkpoint.
ROWS_MAX = 640  # A checkpoint is due when it would write or delete this many rows, which takes about 4 ms.
# For estimating how long a checkpoint takes: deleting this many log entries takes as long as writing one row.
ENTRIES_PER_ROW = 4
# For estimating how long a checkpoint takes: packing this many bytes of sessions, schedules and leases takes as long as
# writing one row.
STATE_BYTES_PER_ROW = 100
# The interval between checkpoints while storage is full. Each one frees the space of consumed messages.
FULL_MS = 1_000
IDLE_MS = 5_000  # A checkpoint is due after this long without a new log entry.
RETRY_MS = 60_000  # The delay before retrying a checkpoint that failed because of a bug.


class CheckpointRequest(NamedTuple):
    """A client's request for a checkpoint.

    `used_bytes` (the disk usage) and `floor` (the last deleted log index) are as they were when the request arrived.
    """

    route: bytes
    sequence: int
    requested_ms: int
    used_bytes: int
    floor: int


class CheckpointPolicy:
    """Tracks when the next checkpoint is due.

    `covered` is the last log index included in the latest checkpoint. Setting `is_overdue` forces a checkpoint soon. No
    automatic checkpoint is made before the time `retry_ms`.
    """

    def __init__(self, log: RaftLog, covered: int, now_ms: int) -> None:
        self.log = log
        self.requested: list[CheckpointRequest] = []
        # Client requests for a checkpoint that has now been made. They are answered in the next loop iteration.
        self.finished: list[CheckpointRequest] = []
        self.restart(covered, now_ms)

    def restart(self, covered: int, now_ms: int) -> None:
        """Reset the policy after the state was loaded from a checkpoint."""
        self.covered = covered
        self.is_overdue = False
        self.retry_ms = 0
        self._rows_max = ROWS_MAX  # A checkpoint is due when it would write this many rows.
        self._applied = covered
        self._applied_ms = now_ms  # The time at which the latest entry was applied.
        self._last_checkpoint_ms = now_ms - FULL_MS

    def is_due(self, applied: int, rows: int, now_ms: int, entries_max: int, bytes_max: int, room_bytes: int) -> bool:
        """Return whether a checkpoint is due. This is called in every iteration of the main loop.

        `applied` is the index of the last applied log entry. `rows` is the number of changed rows, and `room_bytes` is
        the space left for new messages. The module's docstring lists the conditions.
        """
        if applied != self._applied:
            self._applied = applied
            self._applied_ms = now_ms

        # `entries` is the number of log entries since the last checkpoint.
        entries = applied - self.covered
        if not entries:
            return self.is_overdue
        if self.is_overdue or rows + entries // ENTRIES_PER_ROW >= self._rows_max:
            return True

        logged_bytes = self.log.bytes_after(self.covered)
        if entries >= entries_max or logged_bytes >= bytes_max or now_ms - self._applied_ms >= IDLE_MS:
            return True
        # The storage is almost full, and a checkpoint lets the node delete log entries.
        return room_bytes <= logged_bytes and now_ms - self._last_checkpoint_ms >= FULL_MS

    def add_request(self, request: CheckpointRequest) -> None:
        """Register a request to answer after the next checkpoint. A repeated request replaces the original."""
        self.requested = [
            other for other in self.requested if (other.route, other.sequence) != (request.route, request.sequence)
        ]
        self.requested.append(request)

    def choose_floor(self, applied: int, is_alone: bool, retain_bytes: int) -> int:
        """Return the index up to which the log may be deleted after a checkpoint at `applied`."""
        if is_alone:
            return applied
        lowest = max(self.log.floor, applied - (RETAIN_ENTRIES_ON_REQUEST if self.requested else RETAIN_ENTRIES))
        indexes = range(lowest, applied)
        return lowest + bisect_left(indexes, True, key=lambda index: self.log.bytes_after(index) <= retain_bytes)

    def record_checkpoint(self, checkpoint: Checkpoint, is_alone: bool, floor_max: int, now_ms: int) -> None:
        """Record that a checkpoint was made.

        Clients that asked for a checkpoint keep waiting if the log could not be trimmed far enough yet. `is_alone` is
        true if there are no replicas for which entries must be kept. `floor_max` is the highest index that may be
        deleted.
        """
        applied = checkpoint.applied
        # If every checkpoint has a large fixed cost, let more rows accumulate before the next one.
        self._rows_max = max(ROWS_MAX, _estimate_repacked_bytes(checkpoint) // STATE_BYTES_PER_ROW)
        self.covered = applied
        self._last_checkpoint_ms = now_ms
        self.is_overdue = False
        is_log_trimmed = self.log.floor >= min(applied if is_alone else applied - RETAIN_ENTRIES_ON_REQUEST, floor_max)
        if is_log_trimmed:
            self.finished += self.requested
            self.requested = []

    def record_failure(self, now_ms: int) -> list[CheckpointRequest]:
        """Record that a checkpoint failed, and return the requests that were waiting for it."""
        self.retry_ms = now_ms + RETRY_MS
        requests = self.requested
        self.requested = []
        return requests


def _estimate_repacked_bytes(checkpoint: Checkpoint) -> int:
    """Estimate the bytes that every checkpoint repacks, however little has changed.

    These are all schedules, the active sessions, and the leases of a busy queue. If they are large, more frequent
    checkpoints would hardly be any shorter.
    """
    sizes = {key: len(row) for key, row in checkpoint.rows["state"].items() if row is not None}
    queue_sizes = [size for key, size in sizes.items() if key[:1] == b"q"]
    return sum(sizes.values()) - sum(queue_sizes) + max(queue_sizes, default=0)
