"""The state machine, which applies log entries to the replicated state in order.

Each entry contains a command (`peers/commands.py`), and `HANDLERS` maps it to a function in one of the other modules of
this package. The handlers are deterministic: the same entries produce the same state on every node and after every
restart. So they use the entry's timestamp instead of the clock, and do no I/O other than reading rows of the last
checkpoint.

The primary applies an entry as soon as it appends the entry to the log, and holds back the reply until a majority has
the entry. Replicas apply only committed entries.
"""

from collections.abc import Callable
from typing import Any

from ...common.errors import InternalError, PenstockError, SessionExpired
from ...peers import commands as cmd
from ...peers.entry import Entry
from ..rows.row_store import CheckpointReader
from ..state.once import find_repeated_answer, keep_answer
from ..state.sessions import Answer, Body, refusal
from ..state.state import State
from . import (
    access,
    admin,
    cancel,
    cluster,
    complete,
    delivery,
    dependencies,
    endings,
    job_arrays,
    job_updates,
    measure,
    move,
    pools,
    publish,
    reclaim,
    redrive,
    replace,
    rerun,
    restore,
    schedules,
    sessions,
    task_options,
    topics,
    transact,
    values,
)

# A handler takes the state, the entry and its command, and returns the body of the reply. A handler that raises an
# exception must not have changed anything.
Handler = Callable[[State, Entry, Any], Body]

HANDLERS: dict[type[Any], Handler] = {
    # Commands for publishing and consuming messages.
    cmd.AppendMessages: publish.append,
    cmd.Pull: delivery.pull,
    cmd.Reclaim: reclaim.reclaim,
    cmd.Ack: delivery.ack,
    cmd.Complete: complete.complete,
    cmd.Nack: delivery.nack,
    cmd.Reject: delivery.reject,
    cmd.Release: delivery.release,
    cmd.Extend: delivery.extend,
    # Commands for jobs.
    cmd.Call: job_updates.call,
    cmd.Replace: replace.replace,
    cmd.Rerun: rerun.rerun,
    cmd.DeclareTasks: task_options.declare,
    cmd.Progress: job_updates.progress,
    cmd.StartJobs: job_updates.start_jobs,
    cmd.LogLines: job_updates.log,
    cmd.SaveValue: job_updates.save,
    cmd.SetWatch: job_updates.set_watch,
    cmd.ForgetJobs: job_updates.forget_jobs,
    cmd.KeepArray: job_arrays.keep_array,
    cmd.Cancel: cancel.cancel,
    cmd.Retry: redrive.retry,
    cmd.RetryDead: redrive.retry_dead,
    cmd.Move: move.move,
    # Commands for large values.
    cmd.PutValue: values.put,
    cmd.ReleaseValues: values.release,
    cmd.FreeValue: values.free,
    # Commands for queues and topics.
    cmd.Create: admin.create,
    cmd.Configure: admin.configure,
    cmd.Delete: admin.delete,
    cmd.Purge: admin.purge,
    cmd.Pause: admin.pause,
    cmd.CreateGroup: topics.create_group,
    cmd.DeleteGroup: topics.delete_group,
    cmd.SeekGroup: topics.seek_group,
    cmd.RetryGroup: redrive.retry_group,
    # Commands for tables.
    cmd.Transact: transact.transact,
    cmd.ExpireRows: transact.expire_rows,
    # Commands for holds (leases without messages).
    cmd.Hold: admin.hold,
    cmd.CreateBound: admin.create_bound,
    # Commands that import data from another broker.
    cmd.Restore: restore.restore,
    cmd.RestorePool: restore.restore_pool,
    cmd.RestoreAnswers: restore.restore_answers,
    # Commands for schedules.
    cmd.AddSchedule: schedules.add,
    cmd.RemoveSchedule: schedules.remove,
    cmd.PauseSchedule: schedules.pause,
    cmd.FireSchedule: schedules.fire,
    cmd.RunSchedule: schedules.run,
    cmd.RestoreFinishedTimes: schedules.restore_finished,
    # Commands for client sessions.
    cmd.OpenSession: sessions.open_session,
    cmd.EndSession: sessions.end_session,
    cmd.UseSequence: sessions.use_sequence,
    cmd.RecordRefusal: sessions.record_refusal,
    # Commands for the history of pools.
    cmd.NotePool: pools.record_pool,
    cmd.DrainPools: pools.drain_pools,
    cmd.LosePool: pools.lose_pool,
    # Commands for users, roles and keys.
    cmd.Secure: access.secure,
    cmd.SetUser: access.set_user,
    cmd.RemoveUser: access.remove_user,
    cmd.SetRole: access.set_role,
    cmd.RemoveRole: access.remove_role,
    cmd.AddKey: access.add_key,
    cmd.RemoveKey: access.remove_key,
    cmd.AllowPasswords: access.allow_passwords,
    cmd.GiveSchedule: access.give_schedule,
    cmd.AddRecord: access.add_record,
    # Commands that concern the whole replicated broker.
    cmd.Noop: cluster.begin_term,
    cmd.SetMembers: cluster.set_members,
    cmd.SetClock: cluster.set_clock,
    cmd.SkipEntries: cluster.skip_entries,
    cmd.SetProtocol: cluster.set_protocol,
    # Housekeeping commands, which the primary proposes without a client request.
    cmd.ExpireLease: sessions.expire_lease,
    cmd.EndLeases: sessions.end_leases,
    cmd.ExpireMessages: endings.expire_messages,
    cmd.ResolveDependencies: dependencies.resolve,
    cmd.EndOrphans: dependencies.end_orphans,
    cmd.ForgetOutcomes: admin.forget_outcomes,
    cmd.DropResults: admin.drop_results,
    cmd.ForgetArrays: job_arrays.forget_arrays,
    cmd.ForgetIds: publish.forget_ids,
    cmd.TrimTopic: topics.trim,
    cmd.Measure: measure.measure,
    cmd.Sweep: admin.sweep,
    cmd.DiscardEntries: cluster.discard_entries,
}


class StateMachine:
    """Holds the replicated state and applies log entries to it."""

    def __init__(self, disk: CheckpointReader) -> None:
        self.state = State(disk)

    def apply(self, entry: Entry) -> Answer:
        """Apply the next entry and return its reply. A refused command changes only the session's sequence number.

        A session numbers its requests 1, 2, 3 and so on, and stores the replies, so that a repeated request gets its
        original reply and is not executed again. The idempotency key `entry.once` does the same across sessions.
        """
        state = self.state
        sequence = entry.sequence
        assert entry.index == state.applied + 1, (entry.index, state.applied)
        state.applied = entry.index
        state.uncounted_bytes = len(entry.payload)
        if entry.values:
            state.uncounted_bytes += state.values.measure_unheld(entry.values)
        # The state's timestamp must never decrease, and the first entry of a Raft term has no timestamp.
        if entry.stamp_ms > state.stamp_ms:
            state.stamp_ms = entry.stamp_ms

        # Check the session and its sequence number. An entry that the node itself proposed has no session.
        session = None
        if entry.session:
            session = state.sessions.get(entry.session)
            if session is None:
                return refusal(SessionExpired("the session has ended", "open a new one: send hello without a session"))
            state.touched_sessions.add(session.id)
            is_out_of_sequence = sequence > 0 and sequence != session.last + 1
            if is_out_of_sequence and (stored_answer := session.recall(sequence)) is not None:
                return stored_answer
            session.is_silent = False  # The flag was set if the client had let a lease expire.

        # Run the command. `parent_ends` lists the finished jobs whose dependent jobs have yet to be released or
        # cancelled.
        had_parent_ends = bool(state.parent_ends)
        try:
            answer = find_repeated_answer(state, entry) if entry.once else None
            if answer is None:
                answer = Answer("ok", HANDLERS[type(entry.command)](state, entry, entry.command))
                if state.stopping:  # The command has brought job arrays to their limit of dead jobs.
                    job_arrays.stop_arrays(state)
                # The entry may also carry large values, an idempotency key or an audit record (`act`).
                if entry.values or entry.once or entry.act is not None:
                    _store_extras(state, entry, answer)
            # If dependent jobs were already waiting to be released or cancelled, leave them all to later
            # `ResolveDependencies` commands.
            if state.parent_ends and not had_parent_ends:
                dependencies.resolve_dependencies(state)
        except PenstockError as error:  # This is the only place that turns a command's exception into a reply.
            answer = refusal(error)

        # Release the large values of the log entries that this command has left without a reference.
        if state.references.dropped:
            state.values.release_dropped()
        if session is not None and sequence > 0:
            session.remember(sequence, answer, entry.request_crc)
        return answer

    def skip(self, entry: Entry) -> Answer:
        """Skip the next entry because it cannot be applied, and treat it as a refused request."""
        message = f"log entry {entry.index} could not be applied and was given up"
        refusal_command = cmd.RecordRefusal(InternalError.__name__, message, "the log of the broker says why")
        answer = self.apply(entry._replace(command=refusal_command, payload=b"", act=None, values=()))
        self.state.skipped[entry.index] = title_of(entry)
        return answer


def _store_extras(state: State, entry: Entry, answer: Answer) -> None:
    """Store the large values, the `once` key and the audit record of an entry whose command has taken effect."""
    if entry.values:
        values.hold(state, entry)
    if entry.once:
        keep_answer(state, entry, answer.body)
    # Only a command that took effect is added to the audit log here. Refused and repeated requests are not.
    if entry.act is not None and state.access.realm:
        state.audit.add(entry.act, entry.index, state.stamp_ms, state.clock.at(state.stamp_ms))


def title_of(entry: Entry) -> str:
    """Return a human-readable label for an entry: its command, and the name of the queue or other object it changes."""
    command = entry.command
    fields = command.append[:1] if isinstance(command, cmd.Call | cmd.Replace | cmd.Rerun) else command
    suffix = f" of {fields[0]}" if fields and isinstance(fields[0], str) else ""
    return type(command).__name__ + suffix
