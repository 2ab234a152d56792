"""Recognizes the jobs that fill a schedule's gaps or repeat its jobs, so that the schedule learns when they finish.

Such a job has its due time only in its own header SCHEDULED, which is in the payload. The state machine sees a payload
only once, so it gives the job the same stored headers as a job that the schedule has created itself.
"""

from typing import Any

from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.headers import DUE, SCHEDULE, SCHEDULED, ZONE
from ...protocol.scheduled import SUBMITTER_PREFIX, parse_header
from ...protocol.version import KEEPING_PROTOCOL
from ...protocol.wire import unpack_payload
from ..queues.submitters import NAME_MAX, Submitter, name_of, user_of
from ..state.access import NODE_USER
from ..state.schedules import Run
from ..state.state import State

Job = tuple[cmd.AppendMessages, dict[str, Any] | None]  # A batch of one job, and the headers that the broker adds.
ZONE_MAX = 100  # The longest time zone that a schedule can have.


def split_scheduled(state: State, entry: Entry, batch: cmd.AppendMessages, submitter: Submitter) -> list[Job]:
    """Return the single jobs of a batch that a schedule's owner has submitted for due times, and otherwise []."""
    if state.protocol < KEEPING_PROTOCOL or not name_of(submitter).startswith(SUBMITTER_PREFIX):
        return []
    # The jobs of a schedule never have ids or parents, which belong to a batch as a whole.
    if not {"ids", "after"}.isdisjoint(batch.properties or ()):
        return []

    _, own_headers = unpack_payload(entry.payload)
    added_headers = [_derive_headers(state, batch.queue, submitter, headers) for headers in own_headers or ()]
    if not any(added_headers):
        return []
    state.work += batch.count
    return [(_select_job(batch, index), headers) for index, headers in enumerate(added_headers)]


def record_backfill(state: State, headers: dict[str, Any], queue_id: int, offset: int) -> None:
    """Make a job from `split_scheduled` the schedule's run for its due time."""
    run = Run(headers[DUE], state.stamp_ms, queue_id, offset)
    state.schedules.by_name[headers[SCHEDULE]].record_run(run, replaces=True)


def _derive_headers(
    state: State, queue: str, submitter: Submitter, own_headers: dict[str, Any] | None
) -> dict[str, Any] | None:
    """Return the headers to store for a job, or None unless it is a job of the schedule that it names."""
    scheduled = parse_header((own_headers or {}).get(SCHEDULED))
    if scheduled is None or scheduled.due_ms is None or len(scheduled.zone) > ZONE_MAX:
        return None
    schedule = state.schedules.by_name.get(scheduled.name)
    if schedule is None or schedule.queue != queue:
        return None

    # Anybody who may push can set the header, but must not keep the owner's backfill from running a time.
    is_of_owner = user_of(submitter) in (schedule.user, NODE_USER)
    if not is_of_owner or name_of(submitter) != f"{SUBMITTER_PREFIX}{schedule.name}"[:NAME_MAX]:
        return None
    return {SCHEDULE: schedule.name, DUE: scheduled.due_ms, ZONE: scheduled.zone}


def _select_job(batch: cmd.AppendMessages, index: int) -> cmd.AppendMessages:
    """Return a batch with only the job at `index`, which gets an equal share of the size."""
    size = batch.size * (index + 1) // batch.count - batch.size * index // batch.count
    keys = batch.keys and batch.keys[index : index + 1]
    kinds = batch.kinds[index] if isinstance(batch.kinds, tuple) and batch.kinds else batch.kinds
    return batch._replace(count=1, size=size, keys=keys, kinds=kinds)
