"""The `Rerun` command, which appends copies of finished jobs and links each old job to its copy.

A job that is done or cancelled keeps its outcome, and its copy starts without saved values. A dead job loses its dead
letter, and its copy continues as after an ordinary retry.
"""

from ...common.errors import InvalidArgument, NotFound
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.job_status import UNFINISHED, JobStatus
from ..queues.job_records import with_retry, with_saved
from ..queues.message_ranges import SavedValues
from ..queues.queue import Queue
from ..state.headers import headers_of_retried
from ..state.job_status import Jobs, job_queue
from ..state.sessions import Body
from ..state.state import State
from . import publish
from .endings import check_room
from .redrive import DeadLetters, letter_of, remove_letters


def rerun(state: State, entry: Entry, command: cmd.Rerun) -> Body:
    """Append copies of the finished jobs from `command.offset` on. The reply has their offset and number."""
    batch = cmd.AppendMessages(*command.append)
    first = command.offset
    queue = job_queue(state, batch.queue)
    dead_letter = check_rerun(state, queue, first, batch.count)
    if dead_letter is not None and dead_letter.queue is queue:
        queue.check_room(batch.count, batch.size)  # Making room could drop the dead letter itself.
    check_room(queue, batch.count, batch.size)

    # Append the copies in the name of the original submitter. None means that their bodies are in this log entry.
    headers = None
    if dead_letter is not None:
        extent = dead_letter.queue.extents.at(dead_letter.first)
        # The copy of a dead job gets the same headers as after an ordinary retry.
        headers = (
            headers_of_retried(extent.extra_headers or {}, dead_letter.first - extent.first, command.fresh) or None
        )
    # `run_at(...)[0]` is the record of who submitted the first old job.
    submitter = queue.submitters.run_at(first)[0].submitter
    new_offset = publish.append(state, entry, batch, None, headers, submitter)["offset"]

    # Link the old jobs to their copies, and add the copies to the old jobs' arrays. If `inherited` is a dictionary,
    # `with_retry` moves the dead job's saved values into it. The link names the queue only for a dead job.
    inherited: dict[int, SavedValues] | None = None if dead_letter is None or command.fresh else {}
    queue.job_records.change(
        first, first + batch.count, with_retry(dead_letter and queue.name, new_offset - first, inherited)
    )
    queue.arrays.add_retries(
        first, first + batch.count, new_offset - first, state.stamp_ms, queue.groups[""].count_unfinished_between
    )
    for saved in (inherited or {}).values():
        queue.job_records.change(new_offset, new_offset + 1, with_saved(saved))

    if dead_letter is not None:
        remove_letters(state, dead_letter)
        state.drop_unneeded(dead_letter.queue)
    state.touched_queues.add(queue.id)
    return {"offset": new_offset, "count": batch.count}


def check_rerun(state: State, queue: Queue, first: int, count: int) -> DeadLetters | None:
    """Raise InvalidArgument or NotFound unless these jobs can run again.

    For a single dead job, return its dead letter. Otherwise return None.
    """
    info = Jobs(state, queue, state.stamp_ms).describe(first)
    job = f"job {queue.name}/{first}"
    if count == 1 and info["status"] in (JobStatus.DEAD, JobStatus.UNKNOWN):
        return letter_of(state, queue, first)
    if "retried_as" in info:
        raise NotFound(f"{job} was retried already", f"it is {info['retried_as']} now")
    if info["status"] in UNFINISHED:
        raise InvalidArgument(f"{job} is {info['status']}", "wait until it has finished, or cancel it")

    # Every job must have a stored outcome that is done or cancelled, and must not have been retried (`again`).
    outcomes = queue.outcomes.between(first, first + count)
    records = queue.job_records.along(first, first + count)
    rerunnable_count = sum(
        [outcome.count for outcome in outcomes if outcome.status in (JobStatus.DONE, JobStatus.CANCELLED)]
    )
    if rerunnable_count < count or any(record is not None and record.again is not None for _, _, record in records):
        raise NotFound(f"{job} cannot run again, because its arguments are no longer kept", "submit it again")
    return None
