"""Commands that create, configure, purge and delete queues, topics and tables, and that pause queues and topics.

This module also handles holds (leases without messages), because a queue can be bound to a hold.

A `Queue` object represents a queue or a topic. A queue has a single consumer group, `groups[""]`. Queues that are added
to `state.touched_queues` are written at the next checkpoint. `state.protocol` is the cluster's protocol version.
"""

from collections.abc import Sequence
from typing import Any

from ...common.errors import AlreadyExists, InvalidArgument, LeaseLost, LimitReached
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.access import DEAD_SUFFIX
from ...protocol.queue_options import (
    BY_USER,
    OPTIONS,
    QUEUE,
    RETRY_OPTIONS,
    TABLE,
    Options,
    change_options,
    check_fairness,
    check_options,
    check_result_queue,
    imply_keep_results,
)
from ...protocol.version import KEEPING_PROTOCOL, LONG_LIFE_PROTOCOL
from ..queues.outcomes import Dropped
from ..queues.queue import Queue
from ..state.queue_info import queue_info, table_info
from ..state.sessions import Body
from ..state.state import Hold, State, Timer
from ..tables.table import ONCE
from . import dependencies
from .cancel import waiting_ranges
from .schedules import pause_without_queue

HOLDS_MAX = 1_000  # The most holds (leases without messages) that one session can have.
# The most rows and queues that can be bound to one session's leases. A single command may have to delete them all.
BOUND_MAX = 1_000
# What `configure` says about data that keeps an old time. Applying the new time instead could delete data.
OLD_TTL_NOTE = "existing rows keep their old expiry, or lack of one; the new ttl applies when a row is put again"
OLD_DELAY_NOTE = (
    "messages that already wait for a retry keep their old time; the new delay applies from their next failure"
)
OLD_UNIQUE_NOTE = "existing deduplication ids keep their old time; the new value of unique applies to new messages"


def create(state: State, entry: Entry, command: cmd.Create) -> Body:
    """Create a queue, topic or table, and return its description."""
    if command.name == ONCE:
        raise InvalidArgument(f"{ONCE} is reserved for one of the broker's own tables", "choose another name")
    if command.name in state.queues or command.name in state.tables:
        kind = state.queues.named[command.name].kind if command.name in state.queues else TABLE
        raise AlreadyExists(f"{kind} {command.name} exists already", "choose another name, or use the existing one")

    options = _change_options(state, Options(), check_options(command.options, command.kind))
    user = state.user_in(entry.session)
    if command.kind == TABLE:
        if command.name.endswith(DEAD_SUFFIX):
            raise InvalidArgument(f"{command.name} is a name for dead letters", f"leave {DEAD_SUFFIX} out")
        state.emit("table.created", command.name)
        return table_info(state.new_table(command.name, options, user), state.clock)

    _check_result_queue(state, command.name, options)
    _check_fairness(state, options, options.fair_by)
    queue = state.new_queue(command.name, command.kind, options, user)
    if state.protocol >= LONG_LIFE_PROTOCOL and queue.kind == QUEUE:
        # Record which retry options were given, because they override the options of tasks. The value is false for a
        # `max_failures` that a task may have supplied instead of a user.
        retry_options = [name for name in RETRY_OPTIONS if name in command.options]
        queue.set_options = {name: command.explicit or name != "max_failures" for name in retry_options}
    return queue_info(state, queue, state.stamp_ms)


def configure(state: State, entry: Entry, command: cmd.Configure) -> Body:
    """Change the options of a queue, topic or table, and return its description.

    The reply has `notes` if existing rows or messages keep an expiry time or delay that the old options gave them.
    """
    if (table := state.tables.get(command.name)) is not None:
        old_ttl_ms = table.options.ttl_ms
        table.options = table.options._replace(**check_options(command.options, TABLE))
        state.touched_tables.add(table.id)
        state.emit("table.configured", table.name, options=command.options)
        has_rows_with_old_ttl = (
            table.rows and table.options.ttl_ms != old_ttl_ms and state.protocol >= LONG_LIFE_PROTOCOL
        )
        return table_info(table, state.clock) | ({"notes": [OLD_TTL_NOTE]} if has_rows_with_old_ttl else {})

    queue = state.queue(command.name)
    changes = check_options(command.options, queue.kind)
    for name, value in changes.items():
        if OPTIONS[name].fixed and value != getattr(queue.options, name):
            raise InvalidArgument(f"{name} of {queue.name} cannot be changed", "set it when you create the queue")
    options = _change_options(state, queue.options, changes, command.unset)
    _check_result_queue(state, queue.name, options)
    _check_fairness(state, options, changes.get("fair_by"))

    if options.fair_by != queue.options.fair_by:
        # Discard the index for fair delivery. It is rebuilt when it is needed.
        queue.groups[""].pending.shares = None
    notes = _switch_options(state, queue, options, command)
    state.wake(queue)  # A limit of the queue may have been raised, so blocked requests may be able to proceed.
    state.touched_queues.add(queue.id)
    state.emit(f"{queue.kind}.configured", queue.name, options=command.options)
    return queue_info(state, queue, state.stamp_ms) | ({"notes": notes} if notes else {})


def _change_options(state: State, options: Options, changes: dict[str, Any], unset: Sequence[str] = ()) -> Options:
    """Return the options with these changes. Earlier protocols cannot store that the default TTL was set."""
    options = change_options(options, changes, unset)
    if state.protocol < KEEPING_PROTOCOL:
        return options._replace(keep_results=imply_keep_results(options.result_ttl_ms))
    return options


def _switch_options(state: State, queue: Queue, options: Options, command: cmd.Configure) -> list[str]:
    """Give a queue its new options, which the caller has checked, and return notes for the user.

    The notes say which existing data is not affected by a new retry delay or a new deduplication period.
    """
    old_options = queue.options
    old_overrides = queue.overrides()
    queue.options = options
    if state.protocol < LONG_LIFE_PROTOCOL:
        return []

    # Record which retry options the user has set, because they override the options of tasks.
    if queue.kind == QUEUE:
        for name in RETRY_OPTIONS:
            if name in command.unset:
                queue.set_options.pop(name, None)
            elif name in command.options:
                queue.set_options[name] = True
    # A new `max_bytes` needs the size of each stored message.
    state.request_measurement(queue)
    if options.rate is not None:
        queue.rate_limiter.change(old_options.rate, options.rate, state.stamp_ms)

    # Find the retry options that were set, unset or changed. All of them except `max_failures` affect the delay.
    changed_names = {name for name, _ in old_overrides.items() ^ queue.overrides().items()}
    notes = []
    if changed_names - {"max_failures"} and any(group.pending.delayed for group in queue.groups.values()):
        notes.append(OLD_DELAY_NOTE)
    if options.unique_ms != old_options.unique_ms and queue.message_ids.count:
        notes.append(OLD_UNIQUE_NOTE)
    return notes


def _check_fairness(state: State, options: Options, new_fair_by: str | None) -> None:
    if new_fair_by == BY_USER and not state.access.realm:
        raise InvalidArgument(
            "fair_by is user, but this broker has no users",
            "give the jobs a tenant and set fair_by to tenant, or turn users on with `auth = true` under [security]",
        )
    check_fairness(options)


def _check_result_queue(state: State, name: str, options: Options) -> None:
    check_result_queue(name, options)
    if options.result_queue in state.tables or options.result_queue == ONCE:
        raise InvalidArgument(f"result_queue is {options.result_queue}, a table", "give the name of a queue")


def delete(state: State, entry: Entry, command: cmd.Delete) -> Body:
    if command.name in state.tables:
        state.drop_table(state.tables[command.name])
        state.emit("table.deleted", command.name)
        return {}
    queue = state.queue(command.name)
    delete_queue(state, queue)
    state.drop_unneeded(queue)
    return {}


def delete_queue(state: State, queue: Queue) -> None:
    """Hide a queue or topic from clients. The caller must then call `drop_unneeded` to drop its messages.

    This also ends the queue's leases, pauses its schedules, and fails the dependencies on its jobs.
    """
    if any(group.leased for group in queue.groups.values()):
        for lease in state.leases_of(queue):
            state.end_lease(lease)

    state.unbind_queue(queue)
    state.queues.delete(queue)
    for group in queue.groups.values():
        group.pending.clear()
    dependencies.forget_queue(state, queue)
    queue.job_records.drop(0, queue.next)

    state.emit(f"{queue.kind}.deleted", queue.name)
    pause_without_queue(state, queue.name)
    # Wake the requests that wait for the queue or its jobs, so that they notice the deletion.
    state.queues_with_ended_jobs[queue.name] = None
    state.wake(queue)
    state.touched_queues.add(queue.id)


def purge(state: State, entry: Entry, command: cmd.Purge) -> Body:
    """Delete all rows of a table, or all messages of a queue that are not leased. The reply has their number."""
    if (table := state.tables.get(command.name)) is not None:
        # Replace the table with an empty table that has the same name, options and owner.
        state.drop_table(table)
        state.new_table(table.name, table.options, table.user)
        state.emit("table.cleared", table.name, rows=table.rows)
        return {"purged": table.rows}

    queue = state.queue(command.name)
    if queue.kind != QUEUE:
        raise InvalidArgument(f"{queue.name} is a topic and cannot be purged", "trim it, or set its retention")

    leased = sorted(span for lease in state.leases_of(queue) for span in lease.spans)
    # Update the job records, dependent jobs and job arrays that refer to the purged jobs.
    if queue.job_records.rows or queue.dependents:
        for first, end in waiting_ranges(state, queue, 0, queue.next):
            queue.job_records.drop(first, end)
            # Jobs that depend on a purged job treat it as failed.
            state.parent_ends += queue.dependents.record_ended(first, end, "purged")
    if queue.arrays.unfinished:
        for first, end in waiting_ranges(state, queue, 0, queue.next):
            queue.arrays.purged.add(first, end)
    queue.arrays.finish_purged(state.stamp_ms)

    # Remove the messages. Only the leased messages still count towards the queue's size.
    queue.waiting_batches.clear()
    if queue.sizes.bytes:
        queue.release_bytes(queue.sizes.bytes - sum([queue.sizes.between(span.first, span.end) for span in leased]))
    count = queue.groups[""].take_all_waiting(queue.next, leased)

    state.queues_with_ended_jobs[queue.name] = None
    state.drop_unneeded(queue)
    state.emit("queue.purged", queue.name, messages=count)
    return {"purged": count}


def pause(state: State, entry: Entry, command: cmd.Pause) -> Body:
    queue = state.queue(command.name)
    queue.paused = command.paused
    if not queue.paused:
        state.wake(queue)
    state.touched_queues.add(queue.id)
    state.emit(f"{queue.kind}.{'paused' if command.paused else 'resumed'}", queue.name)
    return queue_info(state, queue, state.stamp_ms)


def sweep(state: State, entry: Entry, command: cmd.Sweep) -> Body:
    """Free the next portion of the messages or rows that a purged or deleted queue or table left in storage."""
    table = state.unswept_tables.get(command.queue_id)
    if table is not None:
        state.sweep_table(table)
    queue = state.queues.with_id(command.queue_id)
    if queue is not None:
        state.drop_unneeded(queue)
    return {}


def forget_outcomes(state: State, entry: Entry, command: cmd.ForgetOutcomes) -> Body:
    """Forget the oldest outcomes of a queue, which have expired."""
    state.forget(state.queue(command.queue), command.entry_index)
    return {}


def drop_results(state: State, entry: Entry, command: cmd.DropResults) -> Body:
    """Let the results up to a time expire. Later commands forget them."""
    queue = state.queues.with_id(command.queue_id)
    if queue is not None and command.until_ms > queue.outcomes.dropped.until_ms:
        queue.outcomes.dropped = Dropped(command.until_ms, command.cause)
        state.touched_queues.add(queue.id)
    return {}


# -- holds (leases without messages), and the rows and queues bound to them -----------------------------------------


def hold(state: State, entry: Entry, command: cmd.Hold) -> Body:
    """Grant a lease without messages, to which the session can bind rows and queues."""
    session = state.sessions[entry.session]
    ends_ms = entry.stamp_ms + command.lease_ms
    if len(session.holds) >= HOLDS_MAX:
        raise LimitReached(f"this session has {HOLDS_MAX} leases without messages, which is the limit", "release some")

    # The index of this log entry serves as the lease id.
    state.changes += 1
    state.holds.put((entry.index,), Hold(session.id, ends_ms))
    session.holds.append(entry.index)
    # Remind the primary to end the hold when it expires. The empty strings mean that it has no queue and no group.
    state.timers.append(Timer(ends_ms, entry.index, "", ""))
    return {"lease": entry.index}


def end_hold(state: State, lease_id: int) -> None:
    """End a hold (a lease without messages), and delete the rows and queues that are bound to it."""
    for queue in state.end_hold(lease_id):
        state.changes += 1
        delete_queue(state, queue)
        # A thousand queues may be deleted here at once, so freeing their messages is left to later `Sweep` commands.
        state.unswept[queue.id] = queue


def create_bound(state: State, entry: Entry, command: cmd.CreateBound) -> Body:
    """Create a queue that is deleted when the given hold (a lease without messages) of this session ends.

    If the queue exists and is bound to another hold, bind it to the given hold instead.
    """
    hold_row = state.holds.values.get((command.lease,))
    if hold_row is None or hold_row.session != entry.session:
        raise LeaseLost(f"lease {command.lease} has ended or is not yours", "bind queues to a hold that you have")
    check_bound(state, entry, 1)

    queue = state.queues.get(command.name)
    if queue is None or queue.id not in state.bound_queues:
        # This raises AlreadyExists if the name belongs to a queue that is not bound to any hold.
        create(state, entry, cmd.Create(command.name, QUEUE, command.options, command.explicit))
        queue = state.queues[command.name]
    state.bind_queue(queue, command.lease)
    return queue_info(state, queue, state.stamp_ms)


def check_bound(state: State, entry: Entry, new_count: int) -> None:
    """Raise LimitReached if binding `new_count` more rows or queues to this session's leases would exceed BOUND_MAX."""
    count = state.bound_count(state.sessions[entry.session])
    if count + new_count > BOUND_MAX:
        raise LimitReached(
            f"the leases of this session have {count} rows and queues: {new_count} more would exceed {BOUND_MAX}, "
            "the limit",
            "delete some; rows can have a ttl instead of a lease",
        )
