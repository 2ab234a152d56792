"""Commands that declare, stop and forget job arrays.

An array is a set of jobs whose outcomes expire together. Its `jobs` are sorted (first, end) ranges of offsets, and its
id is the index of the log entry that created it. `arrays.along` splits a range of jobs into parts that belong to the
same arrays. A queue has a single consumer group, `groups[""]`, which knows which jobs have finished.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from ...common.errors import InvalidArgument, LimitReached, NotFound
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.job_status import JobStatus
from ...protocol.limits import ARRAYS_OF_JOB_MAX, RANGES_MAX
from ...protocol.queue_options import QUEUE
from ...protocol.version import RESULTS_PROTOCOL
from ..queues.job_arrays import Range
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..state.job_status import job_queue
from ..state.sessions import Body
from ..state.state import State
from .cancel import cancel_range

TOO_MANY_DEAD = "too many jobs of its array have died"


def keep_array(state: State, entry: Entry, command: cmd.KeepArray) -> Body:
    """Declare jobs as an array, or add them to an array of the same user. The reply has the array's id.

    `command.ended_ms` is None unless the array is imported from another broker. It is then the wall-clock time at which
    the array ended, or 0 if it is unfinished.
    """
    queue = job_queue(state, command.queue)
    user = state.user_in(entry.session)
    offsets = RangeSet()
    for first, count in command.jobs:
        offsets.include(first, first + count)

    arrays = queue.arrays
    jobs = tuple(offsets)
    id = command.array
    # `jobs[-1][1]` is the end of the last range. An imported array arrives before its jobs.
    if command.ended_ms is None and jobs[-1][1] > queue.next:
        raise NotFound(f"there is no job {queue.name}/{jobs[-1][1] - 1}", "submit the jobs first")
    if command.ended_ms is not None and queue.next:
        raise InvalidArgument(f"ended_ms is given, but {queue.name} has jobs", "import arrays before their jobs")

    # Start a new array unless `id` names an array of this user. With a very short `result_ttl`, that array may have
    # expired between two requests.
    if (existing := arrays.get(id)) is None or existing.user != user:
        id = entry.index
        if command.ended_ms is None:
            # If the user already has an array with exactly these jobs, reuse it. It must be among the arrays of the
            # first job. `[:2]` selects an array's user and jobs.
            for other_id in next(arrays.along(*jobs[0])).ids:
                if arrays[other_id][:2] == (user, jobs):
                    _set_dead_limit(state, queue, other_id, command.max_dead)
                    return {"array": other_id}

    # Enforce the limits on overlapping arrays. For an imported array, the exporting broker has done that already.
    if command.ended_ms is None:
        parts = [*islice((part for job_range in jobs for part in arrays.along(*job_range)), RANGES_MAX + 1)]
        # Find the parts that are already in the maximum number of arrays. At least one of those arrays must have
        # finished.
        crowded_ids = {part.ids for part in parts if len(part.ids) >= ARRAYS_OF_JOB_MAX}
        if len(parts) > RANGES_MAX or any(all(arrays[other_id].unfinished for other_id in ids) for ids in crowded_ids):
            raise LimitReached("these jobs belong to too many other arrays", "raise the queue's result_ttl instead")

    if command.ended_ms:
        # Convert the wall-clock time to the broker's log time. An array that has ended has no unfinished jobs.
        # The time must be at least 1 and must not be in the future.
        ended_ms = min(state.stamp_ms, max(1, command.ended_ms - state.clock.offset_ms))
        arrays.add(id, user, jobs, ended_ms, lambda first, end: 0)
    else:
        arrays.add(id, user, jobs, state.stamp_ms, queue.groups[""].count_unfinished_between)
    _set_dead_limit(state, queue, id, command.max_dead)
    state.touched_queues.add(queue.id)
    return {"array": id}


def _set_dead_limit(state: State, queue: Queue, id: int, max_dead: int) -> None:
    """Let an array stop at `max_dead` dead jobs, including those that have died already."""
    if max_dead:
        outcomes = (outcome for job_range in queue.arrays[id].jobs for outcome in queue.outcomes.between(*job_range))
        lives = max_dead - sum([outcome.count for outcome in outcomes if outcome.status == JobStatus.DEAD])
        queue.arrays.set_lives(id, max(0, lives))
        state.stopping += [(queue, id)] * (lives <= 0)
        state.touched_queues.add(queue.id)


def stop_arrays(state: State) -> None:
    """Cancel the unfinished jobs of the arrays that have reached their limit of dead jobs.

    An array may also have other users' jobs, which stay.
    """
    while state.stopping:
        queue, id = state.stopping.pop()
        array = queue.arrays[id]
        parts = [part for job_range in array.jobs for part in queue.submitters.users(*job_range)]
        for first, end, user in parts:
            if user == array.user and first < queue.next:
                cancel_range(state, queue, first, min(end, queue.next), TOO_MANY_DEAD, keeps_messages=True)


def keep_batches_as_arrays(
    state: State, entry: Entry, batches: Sequence[cmd.AppendMessages], offsets: Sequence[int]
) -> None:
    """Declare the jobs that this entry has just appended at `offsets` as one array for each queue.

    Topics, and queues that have received only one job, get no array. Older protocol versions have no arrays at all.
    """
    jobs_by_queue: dict[str, list[Range]] = {}
    if state.protocol >= RESULTS_PROTOCOL:
        for batch, first in zip(batches, offsets, strict=True):
            jobs_by_queue.setdefault(batch.queue, []).append((first, first + batch.count))
    for name, jobs in jobs_by_queue.items():
        job_count = jobs[-1][1] - jobs[0][0]  # The ranges are adjacent.
        if job_count > 1 and (queue := state.queue(name)).kind == QUEUE:
            count_unfinished = queue.groups[""].count_unfinished_between
            queue.arrays.add(entry.index, state.user_in(entry.session), jobs, state.stamp_ms, count_unfinished)


def forget_arrays(state: State, entry: Entry, command: cmd.ForgetArrays) -> Body:
    """Forget expired arrays, and continue to end the arrays whose jobs were purged."""
    queue = state.queues.with_id(command.queue_id)
    if queue is not None and not queue.deleted:
        queue.arrays.finish_purged(state.stamp_ms)
        queue.arrays.forget(command.ids)
        state.touched_queues.add(queue.id)
    return {}
