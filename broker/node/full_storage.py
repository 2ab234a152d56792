"""Decides which of the commands that are no publishes may still store something when the storage is full.

Publishing stops while a reserve is left on the disk. Acks and deletions need that reserve, and so does the next start.
But consumers should be able to work off a backlog, so:

- small results, errors, log lines and retries may use the first quarter of the reserve (`Disk.spare_bytes`);
- a result that is much smaller than its job is accepted if the disk can take it, because it frees space;
- everything else waits for room, like a publish.

The remaining commands either free space, or create objects whose number is limited, such as sessions and queues.
"""

from typing import Final

from ...common.errors import StorageFull
from ...common.units import size_text
from ...peers import commands as cmd
from ..state.state import State
from .turn_context import ACK_ROOM_BYTES, TurnContext

OUTCOME_OPERATIONS: Final = frozenset({"complete", "nack", "reject", "transact"})
GROWING_OPERATIONS: Final = OUTCOME_OPERATIONS | {
    "job_keep", "job_log", "job_progress", "job_start", "job_retry", "job_retry_dead", "group_retry", "move",
    "schedule_run",
}  # fmt: skip
SMALL_BYTES: Final = 8 << 10  # A command is small if it stores at most this much for each job.
RECORD_BYTES: Final = 256  # An estimate of the rows that a job's outcome or failure adds.
FREEING_RATIO: Final = 8  # A result frees space if its job is this many times as large.
# Other nodes do not report their reserve. This much may be stored while one of them has no room.
OVERDRAFT_BYTES: Final = 4 << 20


def check_growth(context: TurnContext, op: str, command: cmd.Command, size: int) -> None:
    """Reserve space for one of GROWING_OPERATIONS, whose payload has `size` bytes. Raises StorageFull.

    If the storage is full, the command is still accepted if it frees space, or if it is small and fits into the
    reserve.
    """
    # A transaction that completes no jobs stores no results, so it is not checked here.
    if type(command) is cmd.Transact and not command.completes:
        return
    try:
        context.reserve_bytes(size)
    except StorageFull as error:
        count, freed_bytes = _measure_settled_jobs(context.state, command)
        needed_bytes = size + RECORD_BYTES * count
        # The command frees space if the completed jobs are much larger than what it stores. Otherwise it may use the
        # reserve (`_take_spare`) if it is small.
        is_freeing = FREEING_RATIO * needed_bytes <= freed_bytes and context.disk.can_write(
            needed_bytes + _unwritten_bytes(context)
        )
        if is_freeing or (size <= SMALL_BYTES * count and _take_spare(context, needed_bytes)):
            return

        # Refuse the command. For a job's outcome, replace the error with one that explains it in terms of results.
        if op not in OUTCOME_OPERATIONS:
            raise
        context.result_refused_ms = context.now_ms
        # Keep the part of the original message before the colon. If some room is left, say how much instead.
        message = f"{error.message.partition(':')[0]}: no results are stored until there is room again"
        if (free_bytes := context.room_bytes - ACK_ROOM_BYTES) > 0:
            node_suffix = f" of node {context.full_node}" if context.raft.peers else ""
            subject = "this result needs" if count == 1 else f"these {count} results need"
            message = (
                f"{subject} {size_text(size)}, but the storage{node_suffix} has room for only {size_text(free_bytes)}"
            )
        raise StorageFull(
            message,
            "delete results with `penstock job forget`, free some of its disk, or give a larger [storage] map_size",
        ) from None
    context.overdrawn_bytes = 0  # There is room again, so reset the count of bytes accepted beyond the limit.


def _unwritten_bytes(context: TurnContext) -> int:
    return sum([len(entry.payload) for entry in context.raft.log.unwritten])


def _take_spare(context: TurnContext, size: int) -> bool:
    if size + _unwritten_bytes(context) > context.disk.spare_bytes():
        return False
    if context.full_node != context.raft.node:
        if context.overdrawn_bytes + size > OVERDRAFT_BYTES:
            return False
        context.overdrawn_bytes += size
    return True


def _measure_settled_jobs(state: State, command: cmd.Command) -> tuple[int, int]:
    """Return how many jobs a command settles (at least 1), and the bytes of the jobs that it completes.

    To settle a job means to complete, fail or reject it. Only completing frees the job's space.
    """
    # Each part is (lease id, ranges of offsets).
    if isinstance(command, cmd.Transact):
        parts = [completion[:2] for completion in command.completes]
    elif isinstance(command, (cmd.Complete, cmd.Nack, cmd.Reject)):
        parts = [(command.lease, command.ranges)]
    else:
        return 1, 0

    count = size = 0
    for lease_id, ranges in parts:
        if (lease := state.leases.get(lease_id)) is not None and (spans := lease.split(ranges)) is not None:
            for span in spans[0]:  # These are the leased messages within `ranges`.
                for extent, first, end in state.queues.of(lease).extents.between(span.first, span.end):
                    count += end - first
                    # An extent is a batch of messages. Assume that they all have the same size.
                    size += extent.size * (end - first) // extent.count
    freed_bytes = 0 if isinstance(command, (cmd.Nack, cmd.Reject)) else size
    return max(1, count), freed_bytes
