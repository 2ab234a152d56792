"""Job dependencies: jobs that wait until other jobs, their parents, have finished.

`publish.append` registers a batch with `wait_for_parents`. When jobs finish, `State.finish` adds a `ParentEnd` to
`state.parent_ends` for each batch that waits for them. `resolve_dependencies` then makes those batches ready or cancels
them.

Cancelling a batch can affect its own dependents in turn. One command resolves only a limited number of batches, and the
primary proposes `ResolveDependencies` for the rest.

A batch is identified by (queue id, first offset). A queue has a single consumer group, `groups[""]`, whose `pending`
set holds the jobs that wait for their parents.
"""

from collections.abc import Sequence
from typing import Any

from ...common.errors import InvalidArgument, NotFound
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.incarnations import INCARNATIONS
from ...protocol.job_status import PARENT_FAILED, JobStatus
from ...protocol.queue_options import QUEUE
from ...protocol.refusal_texts import describe_cause
from ...protocol.version import LONG_LIFE_PROTOCOL
from ..queues.consumer_group import Group
from ..queues.dependents import ParentEnd, WaitingBatch
from ..queues.message_ranges import AWAITING_PARENTS, READY, Extent, Outcome, PendingRange, parents_in
from ..queues.queue import Queue
from ..state.sessions import Body
from ..state.state import State
from .cancel import cancel_range
from .endings import TTL_OVER, end_messages, record_cancelled

# The values of `on_failure`, which decides what happens to a job when one of its parents fails.
CANCEL = "cancel"
RELEASE = "release"
RESOLVED_MAX = 250  # The most batches that one command resolves; see `State.step_limit`.
Parents = Sequence[tuple[str, int, int]]  # Each item is a range of jobs: (queue name, first offset, count).


def check_parents(state: State, after: Parents) -> None:
    """Check the jobs that a batch is to wait for.

    Raises NotFound for a missing job, and InvalidArgument for a topic.
    """
    for name, first, count in after:
        queue = state.queue(name)
        if queue.kind != QUEUE:
            raise InvalidArgument(f"{name} is a topic and has no jobs", "a job waits for jobs of queues")
        if first + count > queue.next:
            raise NotFound(f"there is no job {name}/{max(first, queue.next)} to wait for", "submit the parents first")


def wait_for_parents(
    state: State, queue: Queue, first: int, count: int, after: Parents, properties: dict[str, Any], due_ms: int
) -> bool:
    """Make a batch of jobs wait for its parent jobs, which are listed in `after`.

    Return False if the parents have all finished and the batch can run right away. Otherwise return True. If a parent
    has already failed and `on_failure` is CANCEL, the batch is registered to be cancelled. `due_ms` is the batch's own
    due time, which applies once the parents have finished.
    """
    total_unfinished = 0
    has_failed = False
    cause = ""
    child = (queue.id, first)
    on_failure = properties.get("on_failure", CANCEL)

    # Register the batch with its unfinished parents, and look for the first parent that has failed.
    for name, start, parent_count in after:
        parent_queue = state.queue(name)
        stop = start + parent_count
        unfinished = parent_queue.groups[""].count_unfinished_between(start, stop)
        total_unfinished += unfinished
        if (
            not has_failed
            and on_failure == CANCEL
            and (outcome := _find_first_failure(parent_queue, start, stop)) is not None
        ):
            has_failed = True
            cause = describe_cause(state.name_for_parent_end(parent_queue), outcome.first, outcome.status)
        if unfinished:
            parent_queue.dependents.add(start, stop, child, unfinished)
            state.touched_queues.add(parent_queue.id)

    if not total_unfinished and not has_failed:
        return False
    queue.waiting_batches.put((first,), WaitingBatch(first + count, total_unfinished, on_failure, due_ms))
    if has_failed:
        # Have `resolve_dependencies` cancel the batch. The arguments mean: 0 more parents have finished, and one
        # failed.
        state.parent_ends.append(ParentEnd(*child, 0, True, cause))
    return True


def _find_first_failure(queue: Queue, start: int, stop: int) -> Outcome | None:
    if not any(count for status, count in queue.outcomes.counts.totals.items() if status != JobStatus.DONE):
        return None  # No job of this queue has failed, so there is no need to scan what may be a million outcomes.
    return next((outcome for outcome in queue.outcomes.between(start, stop) if outcome.status != JobStatus.DONE), None)


def resolve(state: State, entry: Entry, command: cmd.ResolveDependencies) -> Body:
    resolve_dependencies(state)
    return {}


def resolve_dependencies(state: State) -> None:
    """Process up to RESOLVED_MAX batches whose parents have finished, making each batch ready or cancelling it."""
    for _ in range(state.step_limit(RESOLVED_MAX)):
        if not state.parent_ends:
            return
        queue_id, first, ended_count, has_failed, cause = state.parent_ends.popleft()
        queue = state.queues.with_id(queue_id)
        # The batch is gone if it has already been resolved, or its queue was purged or deleted.
        batch = None if queue is None else queue.waiting_batches.pop((first,))
        if queue is None or batch is None:
            continue

        state.touched_queues.add(queue_id)
        batch = batch._replace(unfinished=batch.unfinished - ended_count)
        if has_failed and batch.on_failure == CANCEL:
            _cancel(state, queue, first, batch.end, f"{PARENT_FAILED}: {cause}" if cause else PARENT_FAILED)
        elif batch.unfinished <= 0:
            _release(state, queue, first, batch)
        else:
            queue.waiting_batches.put((first,), batch)


def _cancel(state: State, queue: Queue, first: int, end: int, reason: str) -> None:
    """Cancel the waiting jobs in [first, end) because a job that they depend on has failed.

    A job whose own TTL has passed becomes `expired` instead of `cancelled`. Otherwise its status would depend on
    whether the broker happened to process the expiry or the failure first.
    """
    group = queue.groups[""]
    for item in _waiting_ranges(group, first, end):
        group.pending.remove(item)
        if item.is_over(state.stamp_ms):
            end_messages(state, queue, group, item.span, JobStatus.EXPIRED, TTL_OVER)
        else:
            record_cancelled(state, queue, item.span, reason, is_stalled=True)
            state.emit("job.cancelled", queue.name, item.first, item.end - item.first, reason=reason)
            state.finish(queue, group, item.first, item.end, JobStatus.CANCELLED)
    state.drop_unneeded(queue)


def _release(state: State, queue: Queue, first: int, batch: WaitingBatch) -> None:
    """Release a batch whose parents have all finished. The batch may still have to wait for its own due time."""
    group = queue.groups[""]
    due_ms = batch.due_ms if state.clock.stamp_ms(batch.due_ms) > state.stamp_ms else READY
    for item in _waiting_ranges(group, first, batch.end):
        group.pending.remove(item)
        group.pending.put(item._replace(due_ms=due_ms))
    state.set_group_timer(queue, group, state.stamp_ms)
    state.wake_group(queue.name, group.name)


def _waiting_ranges(group: Group, first: int, end: int) -> list[PendingRange]:
    ranges = []
    while first < end:
        item = group.pending.at(first)
        if item is not None and item.due_ms == AWAITING_PARENTS:
            ranges.append(item)
        first = first + 1 if item is None else item.end
    return ranges


def forget_queue(state: State, queue: Queue) -> None:
    """Handle the deletion of a queue: batches that wait for its jobs treat those jobs as failed."""
    cause = state.name_for_parent_end(queue) and f"the queue {queue.name} was deleted"
    is_counted = state.protocol >= LONG_LIFE_PROTOCOL
    for child, unfinished in queue.dependents.take_all():
        state.parent_ends.append(ParentEnd(*child, unfinished if is_counted else 0, True, cause))
    queue.waiting_batches.clear()
    state.children.on_queue_deleted(queue)


def end_orphans(state: State, entry: Entry, command: cmd.EndOrphans) -> Body:
    """Resolve a batch that has parents in the deleted queue `command.parent`.

    The jobs in `command.jobs` need results from that queue, so they are cancelled. The other jobs of the batch stop
    waiting for that queue.
    """
    queue = state.queue(command.queue)
    reason = f"{PARENT_FAILED}: the queue {command.parent} was deleted"
    batch = queue.waiting_batches.values.get((command.first,))
    child = (queue.id, command.first)
    extent = queue.extents.at(command.first)
    _mark_parent_deleted(state, queue, extent, command.parent)

    # If the queue was deleted before protocol 6, the batch still counts its jobs as unfinished parents. The count can
    # be corrected only when no finished parents are waiting in `parent_ends` to be subtracted from it.
    if batch is not None and not state.parent_ends:
        # Report all parents as finished, except those that the batch still waits for in existing queues.
        still_awaited = _count_awaited_parents(state, child, extent)
        state.parent_ends.append(ParentEnd(*child, batch.unfinished - still_awaited, False))

    for first, count in command.jobs:
        cancel_range(state, queue, first, first + count, reason, keeps_messages=True)
    return {}


def _mark_parent_deleted(state: State, queue: Queue, extent: Extent, parent: str) -> None:
    """Make sure that the queue `parent` counts as deleted for a batch, even if a new queue looks like it.

    An incarnation is a string that tells a queue from an earlier queue with the same name. The batch gets one that no
    queue has.
    """
    properties = extent.properties or {}
    if parent in state.queues.find_deleted_parents(properties):
        return

    incarnations = (*properties.get(INCARNATIONS, ()), (parent, "deleted"))
    new_extent = extent._replace(properties=properties | {INCARNATIONS: incarnations})
    queue.extents.replace(extent, new_extent)
    state.children.remove(queue, extent)
    state.children.add(queue, new_extent)


def _count_awaited_parents(state: State, child: tuple[int, int], extent: Extent) -> int:
    """Count the unfinished parents of the batch `child` in existing queues, as often as the batch has listed each."""
    count = 0
    for (name, _), ranges in parents_in(extent.properties).items():
        parent = state.queues.get(name)
        # `awaited` is keyed by a range of parent jobs and a waiting batch.
        awaited = parent.dependents.awaited.values if parent else {}
        for jobs in ranges:
            if awaited_range := awaited.get((*jobs, *child)):
                count += awaited_range.unfinished * awaited_range.times
    return count
