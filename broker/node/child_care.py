"""Proposes the commands that follow when a child finishes, or when the queue of its parents is deleted."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from ...peers import commands as cmd
from ...peers.access import DEAD_SUFFIX
from ...peers.headers import FROM_PARENTS
from ...peers.limits import CANCEL_MAX
from ...peers.values import ParentValue
from ...peers.version import LONG_LIFE_PROTOCOL
from ..commands.cancel import waiting_ranges
from ..queues.message_ranges import Extent
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..requests.payload_reader import PayloadReader
from ..state.state import State

COMMANDS_MAX: Final = 32  # The most commands of each kind in one turn.
WORK_MAX: Final = 2_000  # A turn takes no further batch of orphans after this many units of `State.work`.


def has_work(state: State) -> bool:
    children = state.children
    return bool(
        not children.is_complete or children.released or (children.orphans and state.protocol >= LONG_LIFE_PROTOCOL)
    )


def due(state: State, payloads: PayloadReader) -> Iterator[cmd.Command]:
    """Yield a bounded number of commands. The caller must apply each command before taking the next one."""
    children = state.children
    if children.look():
        yield from _forget_released(state)
    work_max = state.work + WORK_MAX
    while children.orphans and state.protocol >= LONG_LIFE_PROTOCOL and state.work < work_max:
        (queue_id, first), _ = children.orphans.popitem()
        state.work += WORK_MAX // COMMANDS_MAX
        queue = state.queues.with_id(queue_id)
        # A dead letter stays for people to look at. Its job is ended if it is retried.
        if queue is not None and not queue.deleted and not queue.name.endswith(DEAD_SUFFIX):
            yield from _end_orphans(state, queue, queue.extents.at(first), payloads)


def _forget_released(state: State) -> Iterator[cmd.Command]:
    """Yield commands that forget the jobs which a user has forgotten, and which no child needs any more."""
    released = state.children.released
    for _ in range(COMMANDS_MAX):
        if not released:
            return
        jobs = released[queue_id := next(iter(released))]
        (first, end), queue = jobs.pop_first(), state.queues.with_id(queue_id)
        for start, stop in [*islice(queue.outcomes.held.within(first, end), 1)] if queue and not queue.deleted else ():
            assert queue is not None
            jobs.include(stop := min(stop, start + CANCEL_MAX), end)
            if (needed := state.children.needed(queue, start, stop)).total < stop - start:
                yield cmd.ForgetJobs(queue.name, start, stop - start, needed.counted())
        if not jobs:
            del released[queue_id]


def _end_orphans(state: State, queue: Queue, batch: Extent, payloads: PayloadReader) -> Iterator[cmd.Command]:
    """Yield commands that end the waiting jobs of a batch whose arguments are results from a deleted queue."""
    for name in state.queues.deleted_parents(batch.properties):
        if (other := state.queues.get(name)) is not None and other.paused and not other.next:
            continue  # An import creates all queues first, and each gets its incarnation together with its jobs.
        jobs = RangeSet()
        for first, end in waiting_ranges(state, queue, batch.first, batch.end):
            bodies, headers = payloads.messages(batch.entry_index, batch.start + first - batch.first, end - first)
            state.work += end - first
            for offset, body, header in zip(range(first, end), bodies, headers or (), strict=False):
                if header and FROM_PARENTS in header and ParentValue.is_in(body, name):
                    jobs.add(offset, offset + 1)
        if jobs or (batch.first,) in queue.waiting_batches.values:
            yield cmd.EndOrphans(queue.name, batch.first, jobs.counted(), name)
