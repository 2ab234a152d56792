"""Commands that concern the whole cluster: a new primary, membership changes, clock changes and skipped log entries."""

from collections.abc import Collection, Iterator

from ...peers import commands as cmd
from ...peers.entry import Entry
from ...peers.node_address import Address
from ...protocol.queue_options import QUEUE
from ...protocol.version import KEEPING_PROTOCOL, PROTOCOLS, STEPS_PROTOCOL
from ..queues.queue import Queue
from ..state.sessions import Body
from ..state.state import State
from ..state.submitter_rights import record_schedule_rights
from .cancel import cancel_range
from .schedules import remove

# The most log entries that are kept on disk after they were skipped because they could not be applied.
SKIPPED_MAX = 100
DAMAGED = "its data was damaged, and given up"


def begin_term(state: State, entry: Entry, command: cmd.Noop) -> Body:
    """Apply the first log entry of a Raft term by emitting an event that announces the new primary."""
    state.emit("node.primary", node=command.node, term=entry.term)
    return {}


def set_protocol(state: State, entry: Entry, command: cmd.SetProtocol) -> Body:
    """Raise the protocol version of the cluster.

    The version never decreases, because the state may already contain data that earlier releases do not understand. A
    node of an earlier release that joins later stops applying entries here; see `broker/node/applier.py`.
    """
    if command.protocol not in PROTOCOLS:
        raise RuntimeError(f"the cluster speaks protocol {command.protocol}: install a newer version on this node")
    state.protocol = max(state.protocol, command.protocol)
    if state.protocol >= KEEPING_PROTOCOL:
        state.schedules.start_records(state.clock.at(state.stamp_ms))
        record_schedule_rights(state.access, state.schedules)
    # Newer protocol versions count `max_bytes` per message, so the primary may have to measure stored messages.
    state.request_measurement(*state.queues.loaded.values())
    return {}


def skip_entries(state: State, entry: Entry, command: cmd.SkipEntries) -> Body:
    """Confirm that the listed log entries were skipped.

    The entries precede this command, so normally the node has already skipped them. If it has applied them instead, the
    RuntimeError makes the node rebuild its state without them; see `broker/node/applier.py`.
    """
    applied_indexes = [index for index in command.entries if index not in state.skipped]
    if applied_indexes:
        raise RuntimeError(f"the cluster gave up log entries {applied_indexes}, which this node has applied")
    # Keep only the newest SKIPPED_MAX skipped entries, and let the others be deleted from the log.
    for index in sorted(state.skipped)[:-SKIPPED_MAX]:
        del state.skipped[index]
        state.references.unused.add(index)
    return {}


def set_members(state: State, entry: Entry, command: cmd.SetMembers) -> Body:
    """Store the network addresses of the cluster's nodes and the ids of their data directories.

    Raft itself switches to the new members as soon as the entry is in the log.

    The command lists every node that has ever been a member. This list replaces the addresses that a new node read from
    its configuration file. The file may name nodes that have not joined yet, which would otherwise look like removed
    nodes.
    """
    state.addresses = {node: Address(*address) for node, *address in command.addresses}
    state.disks = dict(command.disks)
    state.emit("member.changed", voters=command.voters, learners=command.learners)
    return {}


def set_clock(state: State, entry: Entry, command: cmd.SetClock) -> Body:
    """Record that the wall clock was changed, and recompute the timers for due times given as wall-clock times."""
    # `offset_ms` is the difference between the wall clock and log time, which is the broker's steady clock.
    shift_ms = command.offset_ms - state.clock.offset_ms
    state.clock.offset_ms = command.offset_ms
    state.schedules.set_clock(shift_ms, command.next_times, state.protocol >= STEPS_PROTOCOL)
    # Queues that are not loaded from disk have no delayed messages, so they have no timers to update.
    for queue in state.queues.loaded.values():
        group = queue.groups.get("")  # This is the only consumer group of a queue. A topic has no such group.
        # `has_moments` is true if messages may be waiting for a wall-clock time.
        if group is not None and group.pending.has_moments:
            group.timer_ms = None
            state.set_group_timer(queue, group, state.stamp_ms)
            state.wake_group(queue.name, group.name)
    return {}


# -- damaged log entries -----------------------------------------------------------------------------------------------


def discard_entries(state: State, entry: Entry, command: cmd.DiscardEntries) -> Body:
    """Cancel the jobs, forget the results and remove the schedules that are stored in damaged log entries.

    Messages of topics are kept, because groups rely on their offsets; consumers receive an empty message instead. All
    queues are searched, because jobs may have been moved since the damage was found.
    """
    entry_indexes = {*command.entries}
    state.values.discard(entry_indexes)
    damaged_schedules = [
        schedule for schedule in state.schedules.by_name.values() if schedule.entry_index in entry_indexes
    ]
    for schedule in damaged_schedules:
        remove(state, entry, cmd.RemoveSchedule(schedule.name))

    job_queues = [queue for queue in state.queues.load_all().values() if queue.kind == QUEUE and not queue.deleted]
    for queue in job_queues:
        _forget_results(state, queue, entry_indexes)
        for first, end in list(_find_ranges_in_entries(queue, entry_indexes)):
            cancel_range(state, queue, first, end, DAMAGED)
    return {}


def _find_ranges_in_entries(queue: Queue, entry_indexes: Collection[int]) -> Iterator[tuple[int, int]]:
    """Yield the (first, end) ranges of the queue's messages that are stored in the given log entries."""
    # Messages below `queue.dropped` and in `queue.holes` are no longer stored.
    offset = queue.dropped
    while offset < queue.next:
        if queue.holes and (end := queue.holes.end_at(offset)) is not None:
            offset = end
            continue
        extent = queue.extents.at(offset)  # Consecutive messages that are stored in one log entry.
        if extent.entry_index in entry_indexes:
            yield extent.first, extent.end
        offset = extent.end


def _forget_results(state: State, queue: Queue, entry_indexes: Collection[int]) -> None:
    for step in [step for entry_index, step in queue.outcomes.after(0) if entry_index in entry_indexes]:
        state.forget_outcomes(queue, step)
