"""Commands that report a job's progress and log lines, save its values, watch it, or forget its outcome.

A run is a consumer's measurement of one attempt, and starts with the (first offset, count) of its jobs. `lease.split`
takes (first offset, count) ranges, and returns the leased messages inside and outside of them as two lists. It returns
None if the lease lacks any of these messages. A queue has a single consumer group, `groups[""]`.
"""

from itertools import groupby

from ...common.errors import InvalidArgument, LeaseLost, LimitReached, NotFound
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.limits import SAVED_MAX
from ...protocol.notices import NOTICES
from ...protocol.queue_options import QUEUE, Options
from ...protocol.reuse import SAVED_VALUES
from ...protocol.runs import Run, slice_runs
from ...protocol.version import RESULTS_PROTOCOL
from ...protocol.wire import unpack_payload
from ..queues import job_records
from ..queues.leases import Lease
from ..queues.message_ranges import SavedValues
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..state.job_status import job_queue
from ..state.sessions import Answer, Body
from ..state.state import State
from ..tables.table import Row
from . import publish
from .endings import holder_of, record_runs


def progress(state: State, entry: Entry, command: cmd.Progress) -> Body:
    """Mark a leased job as running, and record its run so far and its progress, if the command has them."""
    queue = _mark_running(state, entry, command.lease, command.offset)
    # `split` returns the leased messages inside and outside of the range, so `parts[0]` holds just this job.
    if command.runs and (parts := (lease := state.leases[command.lease]).split(((command.offset, 1),))):
        record_runs(queue, parts[0], command.runs, holder_of(state, lease), state.stamp_ms)
    if command.progress is None:
        return {}

    change = job_records.with_progress((command.progress, command.text, entry.stamp_ms))
    queue.job_records.change(command.offset, command.offset + 1, change)
    event_fields = {"progress": command.progress} | ({"text": command.text} if command.text else {})
    state.emit("job.progress", queue.name, command.offset, 1, **event_fields)
    return {}


def start_jobs(state: State, entry: Entry, command: cmd.StartJobs) -> Body:
    """Mark jobs as running. Jobs that the lease lacks are skipped, because a user may just have cancelled them."""
    lease = state.leases.get(command.lease)
    if lease is None or not state.is_held_by(lease, entry.session):
        raise LeaseLost(f"lease {command.lease} is not held", "it has ended, or is another session's")
    queue = _touch_queue(state, lease)

    started: list[int] = []
    for span in lease.spans:
        runs = slice_runs(command.runs, span.first, span.end)
        offsets = [
            offset for first, count, *_ in runs for offset in range(first, first + count) if offset not in lease.running
        ]
        # Record each series of adjacent offsets at once. Within a series, the offset minus its index is constant.
        for _, adjacent in groupby(enumerate(offsets), lambda pair: pair[1] - pair[0]):
            pairs = [*adjacent]  # Each item is (index, offset).
            _record_start(state, queue, pairs[0][1], len(pairs), span.attempt)
        started += offsets

    lease.running = lease.running.union(started)
    record_runs(queue, lease.spans, command.runs, holder_of(state, lease), state.stamp_ms)
    return {}


def log(state: State, entry: Entry, command: cmd.LogLines) -> Body:
    queue = _mark_running(state, entry, command.lease, command.offset)
    lines = [line.decode() for line in unpack_payload(entry.payload)[0]]
    queue.job_records.change(command.offset, command.offset + 1, job_records.with_lines(lines))
    return {}


def _mark_running(state: State, entry: Entry, lease_id: int, offset: int) -> Queue:
    """Check that the session holds the job under this lease, and return the job's queue.

    The first report about a job also marks the job as running. Raises LeaseLost or InvalidArgument.
    """
    lease = state.leases.get(lease_id)
    parts = None if lease is None or not state.is_held_by(lease, entry.session) else lease.split(((offset, 1),))
    if lease is None or parts is None:
        raise LeaseLost(
            f"lease {lease_id} does not hold message {offset}",
            "it has ended, or is another session's, or the message was settled or cancelled",
        )

    queue = _touch_queue(state, lease)
    if offset not in lease.running:
        lease.running |= {offset}
        ((job,), _) = parts  # The first list has exactly one item, which is this job.
        _record_start(state, queue, offset, 1, job.attempt)
    return queue


def _touch_queue(state: State, lease: Lease) -> Queue:
    """Return a lease's queue, and mark it for the next checkpoint. Raises InvalidArgument for a topic."""
    queue = state.queues.of(lease)
    if queue.kind != QUEUE:
        raise InvalidArgument(f"{queue.name} is a topic and has no jobs", "jobs live in queues")
    state.touched_queues.add(queue.id)
    return queue


def _record_start(state: State, queue: Queue, first: int, count: int, attempt: int) -> None:
    queue.job_records.change(first, first + count, job_records.with_start((attempt, state.stamp_ms)))
    state.emit("job.running", queue.name, first, count, **({"attempt": attempt} if attempt > 1 else {}))


def save(state: State, entry: Entry, command: cmd.SaveValue) -> Body:
    """Save a value for the next attempt of a job.

    A pool holds the job's lease, but the process that runs the job saves values through its own session. So any session
    that may pull from the queue can save a value if it knows the lease id. A process that has lost the job does not
    know the id of the new lease.
    """
    queue = job_queue(state, command.queue)
    lease = state.leases.get(command.lease)
    offset = command.offset
    if lease is None or lease.queue_id != queue.id or lease.split(((offset, 1),)) is None:
        raise LeaseLost(
            f"lease {command.lease} does not hold job {queue.name}/{offset}",
            "the lease has ended and another consumer may have the job, or the job was cancelled",
        )

    # Add the name to the job's record. This also resets the job's count of interruptions.
    record = queue.job_records.at(offset)
    name = command.name
    saved = SavedValues(offset, ()) if record is None or record.saved is None else record.saved
    if name not in saved.names:
        if len(saved.names) >= SAVED_MAX:
            raise LimitReached(
                f"job {queue.name}/{offset} has saved {SAVED_MAX} values", "combine several values into one"
            )
        saved = saved._replace(names=(*saved.names, name))

    # For a job whose values a later job may take over (a call of a study), also record when it last saved one.
    if queue.has_properties and SAVED_VALUES in (queue.extents.at(offset).properties or ()):
        saved = saved._replace(stamp_ms=state.stamp_ms)
    if record is None or record.saved != saved or record.interruptions:
        queue.job_records.change(offset, offset + 1, job_records.with_saved(saved))
        state.touched_queues.add(queue.id)

    # If the current attempt has reported a run, record how long it had run when it saved its work. `open_ms` is the
    # time of that report. Names that start with "penstock." are Penstock's own values.
    run = record.runs[-1] if record is not None and record.runs and state.protocol >= RESULTS_PROTOCOL else None
    if run is not None and run.open_ms >= lease.since_ms and not name.startswith("penstock."):
        saved_us = Run._make(run.run).took_us + 1000 * (state.stamp_ms - run.open_ms)
        queue.job_records.change(offset, offset + 1, job_records.with_run(run._replace(saved_us=saved_us)))
        state.touched_queues.add(queue.id)

    # The value is the first body in the entry's payload.
    state.save_value(queue, saved, name, unpack_payload(entry.payload)[0][0])
    return {}


def set_watch(state: State, entry: Entry, command: cmd.SetWatch) -> Body:
    table = state.tables.get(NOTICES) or state.new_table(NOTICES, Options())
    old_row = table.get_stored(command.key)
    if not command.is_on:
        state.replace_row(table, command.key, old_row, None)
    elif old_row is None:
        state.replace_row(table, command.key, None, Row(unpack_payload(entry.payload)[0][0], entry.index, entry.index))
    return {}


def call(state: State, entry: Entry, command: cmd.Call) -> Body:
    """Append a job whose outcome the client waits for.

    The client may repeat the request much later, so the session keeps the reply until the job is forgotten.
    """
    append = cmd.AppendMessages(*command.append)
    job_queue(state, append.queue)
    body = publish.append(state, entry, append)
    if entry.sequence > 0:
        state.sessions[entry.session].keep_call(entry.sequence, Answer("ok", body), append.queue, entry.request_crc)
    return body


def forget_jobs(state: State, entry: Entry, command: cmd.ForgetJobs) -> Body:
    """Forget the outcomes and records of the finished jobs in a range.

    If the range is a single job that has not finished, raise InvalidArgument.

    The jobs in `command.held` have unfinished children that still need their results. They are only added to
    `outcomes.retained`, and the primary repeats the command when the children have finished. The reply counts all
    outcomes in the range as `forgotten`, and the retained ones also as `held`.
    """
    queue = job_queue(state, command.queue)
    first = command.offset
    end = command.offset + command.count
    if not 0 <= first < end <= queue.next:
        first_missing = first if not 0 <= first < queue.next else queue.next
        raise NotFound(f"there is no job {queue.name}/{first_missing}", "look at the list of jobs for its number")
    has_ended = queue.groups[""].has_ended
    if command.count == 1 and not has_ended(first):
        raise InvalidArgument(f"job {queue.name}/{first} has not ended", "cancel it first")

    session = state.sessions.get(entry.session)
    if session is not None:
        # Drop the replies that the session has kept for `Call` commands that submitted these jobs.
        session.drop_calls(queue.name, lambda offset: first <= offset < end and has_ended(offset))

    # Jobs that were acked without a result, or are already forgotten, have no outcome.
    outcomes = list(queue.outcomes.between(first, end))
    retained_jobs = queue.outcomes.retained
    body = {"forgotten": sum([outcome.count for outcome in outcomes])}
    if command.held or retained_jobs.total:
        state.touched_queues.add(queue.id)
        needed = RangeSet((start, start + count) for start, count in command.held)
        # Within [first, end), replace the retained jobs with the needed jobs that have an outcome.
        for job_range in [*retained_jobs.within(first, end)]:
            retained_jobs.cut(*job_range)
        for job_range in (
            job_range
            for outcome in outcomes
            for job_range in needed.within(outcome.first, outcome.first + outcome.count)
        ):
            retained_jobs.add(*job_range)
        # Forget only the outcomes that are not needed.
        outcomes = [
            outcome.part(*job_range)
            for outcome in outcomes
            for job_range in needed.gaps(outcome.first, outcome.first + outcome.count)
        ]
        body["held"] = body["forgotten"] - sum([outcome.count for outcome in outcomes])

    if outcomes:
        state.forget_outcomes(queue, outcomes)
    return body
