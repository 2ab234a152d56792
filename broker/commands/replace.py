"""Debouncing: a new job replaces the job with the same deduplication id, if that job is still waiting."""

from ...common.errors import AlreadyExists
from ...peers import commands as cmd
from ...peers.entry import Entry
from ..queues.queue import Queue
from ..queues.submitters import user_of
from ..state.job_status import job_queue
from ..state.sessions import Body
from ..state.state import State
from . import publish
from .cancel import cancel_range, waiting_ranges
from .dependencies import RELEASE
from .endings import check_room


def replace(state: State, entry: Entry, command: cmd.Replace) -> Body:
    """Add one job, and cancel the waiting job that has the same deduplication id, if there is one.

    If the job with that id is already leased, it is not cancelled, and the new job waits for it to finish.
    """
    job = cmd.AppendMessages(*command.append)
    queue = job_queue(state, job.queue)
    properties = dict(job.properties or {})
    (id,) = properties["ids"]  # The job has exactly one deduplication id.
    user = state.user_in(entry.session)

    # Run all checks before changing anything. The id is left out of `publish.check`, because it may be in use.
    publish.check_id_tenants(state, queue, properties)
    old_offset = _find_unfinished_holder(queue, id)
    # `run_at(...)[0]` is the record of who submitted the old job.
    if old_offset is not None and user_of(queue.submitters.run_at(old_offset)[0].submitter) != user:
        raise AlreadyExists(f"the id {id!r} belongs to a job of another user", "give another id")
    is_waiting = old_offset is not None and any(waiting_ranges(state, queue, old_offset, old_offset + 1))
    publish.check(state, queue, {**properties, "ids": ()})
    queue.groups[""].check_kinds(queue.next, job.kinds, user, state.protocol)
    # Replacing a waiting job does not increase the number of messages.
    check_room(queue, 0 if is_waiting else 1, job.size, may_exceed=True)

    # The new job waits for the leased job with the same id. If a waiting job is replaced, the new job waits for the job
    # that the replaced job was waiting for, if any.
    predecessor = old_offset
    if old_offset is not None and is_waiting:
        predecessor = _find_predecessor(queue, old_offset, id)
        cancel_range(state, queue, old_offset, old_offset + 1, f"it was replaced by {queue.name}/{queue.next}")
    if predecessor is not None:
        # RELEASE lets the new job run even if its predecessor fails.
        properties |= {"after": ((queue.name, predecessor, 1),), "on_failure": RELEASE}

    offset = publish.add(state, entry, queue, job._replace(properties=properties), publish.Bodies(entry.index, 0, 1))
    return publish.with_incarnation({"offset": offset, "count": 1, "index": entry.index}, queue)


def _find_unfinished_holder(queue: Queue, id: str) -> int | None:
    known_id = queue.message_ids.find(id)
    return None if known_id is None or queue.groups[""].has_ended(known_id.offset) else known_id.offset


def _find_predecessor(queue: Queue, offset: int, id: str) -> int | None:
    """Return the offset of the unfinished parent of the job at `offset` that has the deduplication id `id`, or None."""
    for name, parent, count in (queue.extents.at(offset).properties or {}).get("after", ()):
        if name == queue.name and count == 1 and not queue.groups[""].has_ended(parent):
            extent = queue.extents.at(parent)
            if id in (extent.properties or {}).get("ids", ()):
                return int(parent)
    return None
