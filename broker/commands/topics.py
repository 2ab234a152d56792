"""Commands for topics: consumer groups, their start positions, and retention.

A topic has the messages from offset `trimmed` up to `next`. An extent is a range of messages that were published in one
log entry. A group has finished all messages below its `floor`. Log time is the broker's steady clock.
"""

from typing import NamedTuple

from ...common.errors import AlreadyExists, InvalidArgument
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.operations import EARLIEST, LATEST, TIME
from ...protocol.queue_options import TOPIC
from ..queues.consumer_group import Group
from ..queues.queue import Queue
from ..state.queue_info import group_info
from ..state.sessions import Body
from ..state.state import State

# The most published batches that are examined for one `TrimTopic` command. The next loop iteration examines more.
TRIM_MAX = 1_000


def topic_of(state: State, name: str) -> Queue:
    """Return the topic with the given name. Raises NotFound, or InvalidArgument if the name belongs to a queue."""
    topic = state.queue(name)
    if topic.kind != TOPIC:
        raise InvalidArgument(f"{topic.name} is a queue, not a topic", "only a topic has groups and can be replayed")
    return topic


# -- start positions -------------------------------------------------------------------------------------------------


def start_offset(topic: Queue, start: str, at: int) -> int:
    """Return the offset of the first message to read. Raises InvalidArgument if the offset is beyond the end.

    `at` is an offset or a time in milliseconds since 1970, depending on `start`. If that message has been deleted,
    reading starts at the oldest remaining message.
    """
    if start == EARLIEST:
        return topic.trimmed
    if start == LATEST:
        return topic.next
    if start == TIME:
        return find_first_since(topic, at - topic.clock.offset_ms)  # The offset converts wall-clock time to log time.
    if at > topic.next:
        raise InvalidArgument(
            f"offset {at} is beyond the end of topic {topic.name}, whose next message will be {topic.next}",
            f'give an offset from {topic.trimmed} to {topic.next}, or start "latest"',
        )
    return max(at, topic.trimmed)


def find_first_since(topic: Queue, at_ms: int) -> int:
    """Return the offset of the first message published at or after log time `at_ms`, or else `topic.next`."""
    # Binary search works because messages with higher offsets never have earlier timestamps.
    low = topic.trimmed
    high = topic.next
    while low < high:
        extent = topic.extents.at((low + high) // 2)
        if extent.stamp_ms < at_ms:
            low = extent.end
        else:
            high = max(low, extent.first)
    return low


# -- groups ------------------------------------------------------------------------------------------------------------


def create_group(state: State, entry: Entry, command: cmd.CreateGroup) -> Body:
    """Create a consumer group of a topic at the requested start position, and return its description."""
    topic = topic_of(state, command.topic)
    if command.group in topic.groups:
        raise AlreadyExists(
            f"group {command.group} of topic {topic.name} exists already",
            "use the existing group, or choose another name",
        )

    group = topic.new_group(command.group, start_offset(topic, command.start, command.at))
    group.user = state.user_in(entry.session)
    state.touched_queues.add(topic.id)
    state.emit("group.created", topic.name, group=group.name)
    return group_info(group, topic, state.stamp_ms)


def delete_group(state: State, entry: Entry, command: cmd.DeleteGroup) -> Body:
    topic = topic_of(state, command.topic)
    _end_leases(state, topic, state.group(topic, command.group))
    topic.remove_group(command.group)
    state.wake_group(topic.name, command.group)
    state.touched_queues.add(topic.id)
    state.emit("group.deleted", topic.name, group=command.group)
    return {}


def seek_group(state: State, entry: Entry, command: cmd.SeekGroup) -> Body:
    """Move a consumer group to another position. Its leases end, and it forgets which messages it has finished."""
    topic = topic_of(state, command.topic)
    old_group = state.group(topic, command.group)
    first = start_offset(topic, command.start, command.at)

    _end_leases(state, topic, old_group)
    topic.remove_group(old_group.name)
    group = topic.new_group(old_group.name, first)
    # Keep the counts of done and dead messages, which cover the group's whole lifetime.
    group.done = old_group.done
    group.dead = old_group.dead
    group.user = old_group.user

    state.wake_group(topic.name, command.group)
    state.touched_queues.add(topic.id)
    state.emit("group.sought", topic.name, group=group.name, floor=group.floor)
    return group_info(group, topic, state.stamp_ms)


def _end_leases(state: State, topic: Queue, group: Group) -> None:
    if group.leased:
        for lease in state.leases_of(topic):
            if lease.group is group:
                state.end_lease(lease)


# -- retention ---------------------------------------------------------------------------------------------------------


class PastRetention(NamedTuple):
    """The result of a retention check.

    Messages below offset `before` can be deleted. If `has_more` is true, the check stopped early and may find more.
    """

    before: int
    has_more: bool


def find_past_retention(topic: Queue, now_ms: int) -> PastRetention:
    """Find the messages of a topic that are past their retention, examining at most TRIM_MAX published batches.

    `retention_bytes` never deletes the newest batch.
    """
    options = topic.options
    before = topic.trimmed
    if options.retention_messages is not None:
        before = max(before, topic.next - options.retention_messages)
    if options.retention_ms is None and options.retention_bytes is None:
        return PastRetention(before, False)

    oldest_ms = -1 if options.retention_ms is None else now_ms - options.retention_ms
    excess_bytes = 0 if options.retention_bytes is None else topic.bytes - options.retention_bytes
    offset = topic.dropped  # `topic.bytes` is the size of all messages from this offset on.
    # Advance past each batch that is too old, or that must go because the topic is too large.
    for _ in range(TRIM_MAX):
        if offset >= topic.next:
            return PastRetention(max(before, offset), False)
        extent = topic.extents.at(offset)
        is_retained = extent.stamp_ms > oldest_ms and (excess_bytes <= 0 or extent.end == topic.next)
        if is_retained:
            return PastRetention(max(before, offset), False)
        excess_bytes -= extent.size
        offset = extent.end
    return PastRetention(max(before, offset), True)


def trim(state: State, entry: Entry, command: cmd.TrimTopic) -> Body:
    """Delete the messages of a topic below offset `command.before`, even if some groups have not read them.

    The reply has the number of deleted messages.
    """
    topic = topic_of(state, command.topic)
    before = command.before
    if before > topic.next:
        raise InvalidArgument(
            f"before is {before}, and the next message of topic {topic.name} will be {topic.next}",
            f"give an offset from {topic.trimmed} to {topic.next}",
        )

    count = before - topic.trimmed
    if count <= 0:
        return {"trimmed": 0}
    if any(group.leased and group.floor < before for group in topic.groups.values()):
        _cut_leases(state, topic, before)
    for group in topic.groups.values():
        group.raise_floor(before)
    topic.trimmed = before
    state.drop_unneeded(topic)
    return {"trimmed": count}


def _cut_leases(state: State, topic: Queue, before: int) -> None:
    """Remove the messages below offset `before` from all leases of a topic, and remove leases that become empty."""
    for lease in state.leases_of(topic):
        remaining = [span._replace(first=max(span.first, before)) for span in lease.spans if span.end > before]
        trimmed = [span._replace(end=min(span.end, before)) for span in lease.spans if span.first < before]
        if trimmed:
            state.count_returned(lease, trimmed)
            lease.spans = remaining
            state.wake_group(topic.name, lease.group.name)  # The group may be able to lease more messages.
            if not remaining:
                state.remove_lease(lease)
