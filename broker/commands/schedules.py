"""Commands that add, pause, remove and fire schedules.

The state machine knows when a schedule is next due, but it cannot evaluate cron expressions. The primary evaluates
them, and its `FireSchedule` command carries the current due time and the next one. The command takes effect only if the
schedule is waiting for that due time. So each due time fires once, even if a new primary proposes it again.
"""

from ...common.errors import AlreadyExists, InvalidArgument, NotFound, QueueFull
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.access import OF_SCOPE, PUSH, rights_on
from ...protocol.finished_times import FinishedTimes
from ...protocol.headers import DUE, SCHEDULE
from ...protocol.queue_options import QUEUE
from ...protocol.refusal_texts import describe_missing
from ...protocol.scheduled import SUBMITTER_PREFIX
from ...protocol.version import KEEPING_PROTOCOL, LONG_LIFE_PROTOCOL, RIGHTS_PROTOCOL
from ..queues.submitters import rights_of, submitter_of
from ..state.access import AccessTable
from ..state.schedules import STOPPED_LISTED_MAX, Run, Schedule, Timing
from ..state.sessions import Body
from ..state.state import State
from . import publish

SCHEDULES_MAX = 10_000


def schedule_of(state: State, name: str) -> Schedule:
    """Return the schedule with the given name, or raise NotFound."""
    schedule = state.schedules.by_name.get(name)
    if schedule is None:
        raise NotFound(describe_missing("schedule", name), "look at the list of schedules for its name")
    return schedule


def add(state: State, entry: Entry, command: cmd.AddSchedule) -> Body:
    """Add or replace a schedule. The entry's payload is the body of the jobs that the schedule creates."""
    schedules = state.schedules
    job = command.job
    check(state, job)
    replaced = schedules.by_name.get(command.name)
    if replaced is not None and not command.replace:
        raise AlreadyExists(
            f"schedule {command.name} exists already", "choose another name, or replace the existing schedule"
        )
    if replaced is None and len(schedules.by_name) >= SCHEDULES_MAX:
        raise InvalidArgument(f"there are {SCHEDULES_MAX} schedules already", "remove those that are no longer needed")

    rights = OF_SCOPE if command.is_narrow else rights_of(state.submitter_of(entry.session))
    if replaced is not None:
        schedules.remove(replaced)
        state.references.drop(replaced.entry_index)  # The log entry with the old job body is no longer needed.

    timing = Timing(command.cron, command.tz, command.every_ms, command.first_ms)
    schedule = Schedule(command.name, job, timing, command.missed, command.overlap, entry.index)
    schedule.created_ms = entry.stamp_ms
    schedule.user = state.user_in(entry.session)
    schedule.rights = rights
    if state.protocol >= KEEPING_PROTOCOL:
        schedule.finished = FinishedTimes() if replaced is None else replaced.finished
        schedule.recent = [] if replaced is None else replaced.recent
    if replaced is not None and state.protocol >= LONG_LIFE_PROTOCOL:
        # Keep a user's pause, but not the broker's, which has a reason. The change may have fixed that reason.
        schedule.paused = replaced.paused and not replaced.reason
        # Remember the last job, so that the next job does not overlap it. `former` is for a job in another queue.
        last_run = replaced.last or replaced.former
        if last_run is not None and last_run.queue_id == state.queue(job.queue).id:
            schedule.last = last_run
        else:
            schedule.former = last_run

    schedules.put(schedule)
    state.references.add(entry.index, entry.index)  # Keep this log entry, because it holds the body of the jobs.
    state.emit("schedule.added", schedule.queue, schedule=schedule.name)
    return schedule.info(state.clock, state.access)


def restore_finished(state: State, entry: Entry, command: cmd.RestoreFinishedTimes) -> Body:
    """Give an imported schedule the record of finished times from its export."""
    schedule_of(state, command.name).finished = FinishedTimes(command.started_ms, command.dropped_ms, command.runs)
    return {}


def check(state: State, job: cmd.AppendMessages) -> None:
    """Raise NotFound if the job's queue does not exist, or InvalidArgument if the queue does not accept the job."""
    queue = state.queue(job.queue)
    if queue.kind != QUEUE:
        raise InvalidArgument(f"queue is {job.queue}, which is a topic", "jobs live in queues")
    publish.check(state, queue, job.properties or {})


def may_run(access: AccessTable, schedule: Schedule) -> bool:
    """Return whether the owner of a schedule still has the right to push to its queue."""
    return not access.realm or not schedule.user or PUSH in rights_on(schedule.queue, access.grants_of(schedule.user))


def format_lost_right(schedule: Schedule) -> str:
    """Return the pause reason for a schedule whose owner has lost the right to push."""
    return f"its owner may no longer push to {schedule.queue}"


def follow_rights(state: State) -> Body:
    """Update schedules after users or roles have changed.

    Pause each schedule whose owner has lost the right to push, and resume each schedule whose owner has regained it.
    Returns the reply fields that list the newly paused schedules.
    """
    # With an older protocol version, the primary instead checks the owner's right to push each time a schedule is due.
    if state.protocol < RIGHTS_PROTOCOL:
        return {}

    paused: list[str] = []
    for schedule in state.schedules.by_name.values():
        if may_run(state.access, schedule):
            resume_allowed(state, schedule)
        elif not schedule.paused:
            _pause(state, schedule, format_lost_right(schedule))
            paused.append(schedule.name)
    return {"stopped_schedules": paused[:STOPPED_LISTED_MAX]} if paused else {}


def resume_allowed(state: State, schedule: Schedule) -> None:
    """Resume a schedule if it was paused because its owner lost the right to push. The caller has checked the right."""
    if schedule.paused and schedule.reason == format_lost_right(schedule) and schedule.queue in state.queues:
        state.schedules.resume(schedule)
        state.emit("schedule.resumed", schedule.queue, schedule=schedule.name)


def remove(state: State, entry: Entry, command: cmd.RemoveSchedule) -> Body:
    """Remove a schedule. Jobs that it has already created are kept."""
    schedule = schedule_of(state, command.name)
    state.schedules.remove(schedule)
    state.references.drop(schedule.entry_index)
    state.emit("schedule.removed", schedule.queue, schedule=schedule.name)
    return {}


def pause(state: State, entry: Entry, command: cmd.PauseSchedule) -> Body:
    """Pause or resume a schedule.

    Its `missed` option decides what happens to due times that pass while it is paused.
    """
    schedule = schedule_of(state, command.name)
    if command.paused:
        _pause(state, schedule, command.reason)
    else:
        check(state, schedule.job)
        if schedule.paused:
            state.schedules.resume(schedule)
            state.emit("schedule.resumed", schedule.queue, schedule=schedule.name)
    return schedule.info(state.clock, state.access)


def _pause(state: State, schedule: Schedule, reason: str) -> None:
    # A user's pause replaces the broker's pause, which may be lifted without the user.
    if not schedule.paused or (schedule.reason and not reason and state.protocol >= LONG_LIFE_PROTOCOL):
        state.schedules.pause(schedule, reason)
        state.emit("schedule.paused", schedule.queue, schedule=schedule.name, reason=reason)


def pause_without_queue(state: State, queue: str) -> None:
    """Pause the schedules of a queue that was deleted."""
    for schedule in state.schedules.by_name.values():
        if schedule.queue == queue:
            _pause(state, schedule, "its queue was deleted")


def fire(state: State, entry: Entry, command: cmd.FireSchedule) -> Body:
    """Handle a schedule's due time by creating a job, and set the next due time.

    The run is skipped if `run_ms` is None, if the previous job must finish first, or if the queue refuses the job. A
    command for another due time than the one that the schedule is waiting for is ignored.
    """
    schedule = state.schedules.by_name.get(command.name)
    if schedule is None or schedule.paused or schedule.next_ms != command.due_ms:
        return {}

    schedule.next_ms = command.next_ms
    # `arrears` counts the missed due times that are caught up in a row.
    schedule.arrears = schedule.arrears + 1 if command.next_ms <= state.clock.at(state.stamp_ms) else 0
    state.schedules.arm(schedule)  # Set the timer for the next due time.

    if command.run_ms is None:
        return _skip(state, schedule, command.due_ms, "its time was missed")
    if _overlaps(state, schedule):
        return _skip(state, schedule, command.due_ms, "its last job has not ended")
    try:
        return _make_job(state, entry, schedule, command.run_ms)
    except (QueueFull, InvalidArgument) as error:
        return _skip(state, schedule, command.due_ms, error.message)


def _skip(state: State, schedule: Schedule, due_ms: int, reason: str) -> Body:
    schedule.skipped += 1
    state.emit("schedule.skipped", schedule.queue, schedule=schedule.name, due_ms=due_ms, reason=reason)
    return {}


def run(state: State, entry: Entry, command: cmd.RunSchedule) -> Body:
    """Create a job from a schedule immediately, in addition to its regular runs."""
    schedule = schedule_of(state, command.name)
    if _overlaps(state, schedule):
        raise InvalidArgument(
            f"the last job of schedule {schedule.name} has not ended, and the schedule does not allow overlapping jobs",
            "wait for that job to finish, or cancel it",
        )
    return _make_job(state, entry, schedule, state.clock.at(state.stamp_ms))


def _overlaps(state: State, schedule: Schedule) -> bool:
    last_run = schedule.last or schedule.former
    if schedule.overlap or last_run is None or (queue := state.queues.with_id(last_run.queue_id)) is None:
        return False
    return not queue.deleted and not queue.groups[""].has_ended(last_run.offset)


def _make_job(state: State, entry: Entry, schedule: Schedule, due_ms: int) -> Body:
    """Append a schedule's job, record it as the schedule's last run, and reply with its queue and offset.

    The job's body is in the log entry that added the schedule. Raises NotFound, QueueFull or InvalidArgument.
    """
    headers = {SCHEDULE: schedule.name, DUE: due_ms}
    submitter = submitter_of(SUBMITTER_PREFIX + schedule.name, schedule.user, schedule.rights)
    offset = publish.append(state, entry, schedule.job, schedule.entry_index, headers, submitter)["offset"]
    schedule.fired += 1
    new_run = Run(due_ms, state.stamp_ms, state.queue(schedule.queue).id, offset)
    schedule.record_run(new_run)
    schedule.last = new_run
    state.emit("schedule.fired", schedule.queue, offset, 1, schedule=schedule.name, due_ms=due_ms)
    return publish.with_incarnation({"queue": schedule.queue, "offset": offset}, state.queue(schedule.queue))
