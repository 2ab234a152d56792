"""Proposes the commands that follow when a child finishes, or when the queue of its parents is deleted.

A *child* is a job that waits for other jobs, its parents. If a user forgets a parent, its result is *retained* until no
child needs it. `children.released` has the retained jobs that have just lost a child. An *orphan* is an unfinished job
with a parent in a deleted queue. An *incarnation* is a string that tells a queue from an earlier queue with the same
name. It is empty for queues that were created before protocol 6.
"""

from collections.abc import Iterator
from typing import Final

from ...peers import commands as cmd
from ...peers.entry import decode
from ...protocol.access import DEAD_SUFFIX
from ...protocol.headers import FROM_PARENTS
from ...protocol.limits import CANCEL_MAX
from ...protocol.values import ParentValue
from ..commands.cancel import waiting_ranges
from ..queues.message_ranges import Extent, parents_in
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..requests.payload_reader import BYTES_OF_WORK, PayloadReader
from ..state.state import State
from .turn_context import TurnContext

COMMANDS_MAX: Final = 32  # The most commands of each kind in one turn.
WORK_MAX: Final = 2_000  # A turn takes no further batch of orphans after this many units of `State.work`.


def has_work(state: State) -> bool:
    children = state.children
    return bool(not children.is_complete or children.released or children.orphans)


def due_commands(context: TurnContext) -> Iterator[cmd.Command]:
    """Yield a bounded number of commands that forget released parents and end orphans.

    The caller must apply each command before taking the next one.
    """
    state = context.state
    children = context.state.children
    # Only a complete index of children shows that no child needs a job.
    if children.continue_indexing():
        yield from _forget_released(state)

    work_max = state.work + WORK_MAX
    # Handle orphans until the work budget is used up. Pending notices to dependent jobs (`parent_ends`) go first.
    while children.orphans and state.work < work_max and not state.parent_ends:
        (queue_id, first), _ = children.orphans.popitem()
        # Charge a fixed amount for each batch, so that a turn handles at most COMMANDS_MAX batches.
        state.work += WORK_MAX // COMMANDS_MAX
        queue = state.queues.with_id(queue_id)
        if queue is not None and not queue.deleted:
            yield from _end_orphans(context, queue, queue.extents.at(first))


def _forget_released(state: State) -> Iterator[cmd.Command]:
    """Yield commands that forget the jobs which a user has forgotten, and which no child needs any more."""
    released = state.children.released
    for _ in range(COMMANDS_MAX):
        if not released:
            return
        # Take the first range of released jobs from the first queue.
        queue_id = next(iter(released))
        jobs = released[queue_id]
        first, end = jobs.pop_first()

        queue = state.queues.with_id(queue_id)
        if queue and not queue.deleted:
            yield from _forget_first_retained(state, queue, first, end, jobs)
        if not jobs:
            del released[queue_id]


def _forget_first_retained(
    state: State, queue: Queue, first: int, end: int, released: RangeSet
) -> Iterator[cmd.Command]:
    """Yield a command for the first retained range within [first, end), unless children need all of its jobs.

    The range is limited to CANCEL_MAX jobs. The jobs behind it are put back into `released` for later.
    """
    retained_range = next(queue.outcomes.retained.within(first, end), None)
    if retained_range is None:
        return

    start, stop = retained_range
    stop = min(stop, start + CANCEL_MAX)
    released.include(stop, end)

    needed = state.children.find_needed(queue, start, stop)
    if needed.total < stop - start:
        yield cmd.ForgetJobs(queue.name, start, stop - start, needed.to_count_pairs())


def _end_orphans(context: TurnContext, queue: Queue, batch: Extent) -> Iterator[cmd.Command]:
    """Yield a command for each deleted queue among the parents of a batch, if the command would change anything."""
    state = context.state
    for name, incarnation in parents_in(batch.properties):
        parent_queue = state.queues.get(name)
        has_same_incarnation = parent_queue is not None and parent_queue.incarnation == incarnation
        if parent_queue is not None and has_same_incarnation:
            # The parents' queue still exists, unless its incarnation is empty and it is younger than the batch. Then it
            # has replaced the deleted queue, and the command must record that in the batch.
            if incarnation or parent_queue.created_ms <= _read_submission_ms(context, batch):
                continue
        elif parent_queue is not None and parent_queue.paused and not parent_queue.next:
            continue  # An import creates all queues first, and each gets its incarnation together with its jobs.

        # A dead letter stays for people to look at. Its job is ended if it is retried.
        jobs_to_cancel = (
            () if queue.name.endswith(DEAD_SUFFIX) else _find_jobs_using_results(context.payload, queue, batch, name)
        )
        # The command has an effect if it cancels jobs, records the replaced queue, or ends the batch's wait for its
        # parents.
        is_needed = jobs_to_cancel or has_same_incarnation or (batch.first,) in queue.waiting_batches.values
        if is_needed and queue.groups[""].count_unfinished_between(batch.first, batch.end):
            yield cmd.EndOrphans(queue.name, batch.first, jobs_to_cancel, name)


def _read_submission_ms(context: TurnContext, batch: Extent) -> int:
    """Return when a batch was submitted or imported. All queues of its parents existed then. Raises CorruptEntry."""
    index = batch.entry_index
    entry = context.raft.log.recent(index) or decode(index, context.disk.raw_entry(index) or b"")
    context.state.work += len(entry.payload) // BYTES_OF_WORK
    return entry.stamp_ms


def _find_jobs_using_results(payloads: PayloadReader, queue: Queue, batch: Extent, parent: str) -> cmd.Ranges:
    """Return the waiting jobs of a batch whose arguments are results from the queue `parent`."""
    jobs = RangeSet()
    for first, end in waiting_ranges(payloads.state, queue, batch.first, batch.end):
        bodies, headers = payloads.messages(batch.entry_index, batch.start + first - batch.first, end - first)
        payloads.state.work += end - first
        # A batch without headers has no such jobs, so the loop is empty.
        for offset, body, header in zip(range(first, end), bodies, headers or (), strict=False):
            if header and FROM_PARENTS in header and ParentValue.is_in(body, parent):
                jobs.add(offset, offset + 1)
    return jobs.to_count_pairs()
