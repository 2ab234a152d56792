"""Commands that declare, stop and forget job arrays.

An array is a set of jobs whose outcomes expire together. Its `jobs` are sorted (first, end) ranges of offsets, and its
id is the index of the log entry that created it. `arrays.along` splits a range of jobs into parts that belong to the
same arrays. A queue has a single consumer group, `groups[""]`, which knows which jobs have finished.
"""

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
    jobs = _merge_ranges(command.jobs)
    is_imported = command.ended_ms is not None
    _check_jobs(queue, jobs, is_imported)

    # Start a new array unless the command names an array of this user. With a very short `result_ttl`, that array may
    # have expired between two requests.
    existing = queue.arrays.get(command.array)
    is_new = existing is None or existing.user != user
    id = entry.index if is_new else command.array

    # An imported array is taken as it is. The exporting broker has enforced the limits already.
    if not is_imported:
        if is_new and (equal_id := _find_equal_array(queue, user, jobs)) is not None:
            _set_dead_limit(state, queue, equal_id, command.max_dead)
            return {"array": equal_id}
        _check_overlaps(queue, jobs)

    if command.ended_ms:
        # Convert the wall-clock time to the broker's log time. An array that has ended has no unfinished jobs.
        # The time must be at least 1 and must not be in the future.
        ended_ms = min(state.stamp_ms, max(1, command.ended_ms - state.clock.offset_ms))
        queue.arrays.add(id, user, jobs, ended_ms, lambda first, end: 0)
    else:
        queue.arrays.add(id, user, jobs, state.stamp_ms, queue.groups[""].count_unfinished_between)
    _set_dead_limit(state, queue, id, command.max_dead)
    state.touched_queues.add(queue.id)
    return {"array": id}


def _merge_ranges(ranges: cmd.Ranges) -> tuple[Range, ...]:
    """Convert (first, count) pairs, which may overlap, to sorted (first, end) ranges."""
    offsets = RangeSet()
    for first, count in ranges:
        offsets.include(first, first + count)
    return tuple(offsets)


def _check_jobs(queue: Queue, jobs: tuple[Range, ...], is_imported: bool) -> None:
    """Check that an array is declared after its jobs were submitted, or imported before the queue has any jobs."""
    if is_imported:
        if queue.next:
            raise InvalidArgument(f"ended_ms is given, but {queue.name} has jobs", "import arrays before their jobs")
        return

    _, end = jobs[-1]
    if end > queue.next:
        raise NotFound(f"there is no job {queue.name}/{end - 1}", "submit the jobs first")


def _find_equal_array(queue: Queue, user: int, jobs: tuple[Range, ...]) -> int | None:
    """Return the id of the user's array with exactly these jobs, or None. It is among the arrays of the first job."""
    first_part = next(queue.arrays.along(*jobs[0]))
    for id in first_part.ids:
        array = queue.arrays[id]
        if array.user == user and array.jobs == jobs:
            return id
    return None


def _check_overlaps(queue: Queue, jobs: tuple[Range, ...]) -> None:
    """Raise LimitReached if other arrays split the jobs into too many parts, or if a job is in too many arrays."""
    arrays = queue.arrays
    parts = [*islice((part for job_range in jobs for part in arrays.along(*job_range)), RANGES_MAX + 1)]
    # Find the parts that are already in the maximum number of arrays. At least one of those arrays must have finished.
    crowded_ids = {part.ids for part in parts if len(part.ids) >= ARRAYS_OF_JOB_MAX}
    if len(parts) > RANGES_MAX or any(all(arrays[id].unfinished for id in ids) for ids in crowded_ids):
        raise LimitReached("these jobs belong to too many other arrays", "raise the queue's result_ttl instead")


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
