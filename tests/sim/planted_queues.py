"""Bugs in queues, topics and jobs: each breaks a promise that one of the features in `features/` checks."""

from unittest.mock import patch

from penstock.broker.queues.consumer_group import Group
from penstock.broker.queues.message_ranges import NEVER, READY, PendingRange
from penstock.broker.queues.queue import Queue

from .planting import plant

COMMANDS = "penstock.broker.commands"
QUEUES = "penstock.broker.queues"


# -- dead letters ------------------------------------------------------------------------------------------------------


@plant(
    "a dead letter stays ready in the queue where it died",
    29,
    "penstock.broker.state.state.State.finish",
    feature="jobs",
)
def _(right, state, queue, group, first, end, status="done"):
    if status == "dead":
        group.pending.put(PendingRange(first, end, 1, 0, 0, READY, NEVER))
    else:
        right(state, queue, group, first, end, status)


@plant(
    "a message that dies does not reach the dead letters",
    29,
    f"{COMMANDS}.dead_letters.append_shared",
    feature="dead letters",
)
def _(right, state, queue, *args):
    return queue.next if queue.name.endswith(".dead") else right(state, queue, *args)


@plant("a redriven dead letter comes back twice", 29, f"{COMMANDS}.dead_letters.append_shared", feature="dead letters")
def _(right, state, queue, *args):
    if not queue.name.endswith(".dead"):
        right(state, queue, *args)
    return right(state, queue, *args)


@plant(
    "a redriven dead letter of a group is not removed",
    29,
    f"{COMMANDS}.redrive.remove_letters",
    feature="dead letters of groups",
)
def _(right, *args):
    pass


@plant(
    "the dead letters of one group come back to another",
    29,
    f"{COMMANDS}.redrive._letters_of_group",
    feature="dead letters of groups",
)
def _(right, state, topic, command):
    return [letter for name in topic.groups for letter in right(state, topic, command._replace(group=name))]


@plant(
    "a redriven dead letter of a group loses its attempts",
    28,
    f"{COMMANDS}.redrive._letters_of_group",
    feature="dead letters of groups",
)
def _(right, *args):
    return [(letters, 0) for letters, _ in right(*args)]


# -- deduplication ids -------------------------------------------------------------------------------------------------


@plant("an id is free as soon as its job has ended", 31, f"{QUEUES}.message_ids.MessageIds.find", feature="unique ids")
def _(right, ids, id):
    known = right(ids, id)
    return known and known._replace(until_ms=0)


@plant("an id is free as soon as its time is over", 31, f"{COMMANDS}.publish.check", feature="unique ids")
def _(right, *args):
    with patch.object(Group, "has_ended", lambda group, offset: True):
        right(*args)


# -- schedules ---------------------------------------------------------------------------------------------------------


@plant("a resumed schedule repeats its last due time", 10, f"{COMMANDS}.schedules.pause", feature="schedules")
def _(right, state, entry, command):
    schedule = state.schedules.by_name.get(command.name)
    was_paused = schedule is not None and schedule.paused
    body = right(state, entry, command)
    if schedule is not None and was_paused and not schedule.paused and schedule.last is not None:
        schedule.next_ms = schedule.last.due_ms
        state.schedules.arm(schedule)
    return body


# -- jobs and their parents --------------------------------------------------------------------------------------------


@plant("a cancelled job keeps its lease", 28, f"{COMMANDS}.cancel._take_leased", feature="jobs")
def _(right, *args):
    return []


@plant(
    "a job starts when the first of its parents ends",
    28,
    f"{QUEUES}.dependents.Dependents.record_ended",
    feature="jobs",
)
def _(right, dependents, *args):
    return [end._replace(ended=1 << 30) for end in right(dependents, *args)]


@plant("a failed parent counts as one that is done", 28, f"{QUEUES}.dependents.Dependents.record_ended", feature="jobs")
def _(right, dependents, *args):
    return [end._replace(failed=False) for end in right(dependents, *args)]


@plant("parents that end together count as one", 28, f"{QUEUES}.dependents.Dependents.record_ended", feature="gathers")
def _(right, dependents, *args):
    return [end._replace(ended=1) for end in right(dependents, *args)]


@plant(
    "a job that waited for its parents ignores its delay", 28, f"{COMMANDS}.dependencies._release", feature="gathers"
)
def _(right, state, queue, first, batch):
    right(state, queue, first, batch._replace(due_ms=0))


@plant("a failure deletes the log lines of earlier attempts", 28, f"{QUEUES}.job_records.with_failure", feature="jobs")
def _(right, *args):
    change = right(*args)
    return lambda record: change(record)._replace(lines=())


@plant("a job that has not ended is forgotten", 31, f"{COMMANDS}.job_updates.forget_jobs", feature="calls")
def _(right, *args):
    with patch.object(Group, "has_ended", lambda group, offset: True):
        return right(*args)


# -- topics ------------------------------------------------------------------------------------------------------------


@plant("a lease outlives the seek of its group", 28, f"{COMMANDS}.topics._end_leases", feature="seeks")
def _(right, *args):
    pass


@plant("a group cannot seek back behind what is done", 28, f"{COMMANDS}.topics.seek_group", feature="seeks")
def _(right, state, entry, command):
    topic = state.queue(command.topic)
    floor = state.group(topic, command.group).floor
    new_group = topic.new_group
    with patch.object(Queue, "new_group", lambda _, name, first: new_group(name, max(first, floor))):
        return right(state, entry, command)


# -- messages that wait ------------------------------------------------------------------------------------------------


@plant("a due time does not follow the wall clock", 33, f"{QUEUES}.wall_clock.WallClock.moment", feature="moments")
def _(right, clock, stamp_ms):
    return right(clock, stamp_ms) - clock.offset_ms


@plant("a released message loses its ttl", 29, f"{COMMANDS}.retries._put_back", feature="times to live")
def _(right, state, queue, group, span, properties, delay_ms):
    right(state, queue, group, span, {**properties, "expires_ms": NEVER}, delay_ms)


@plant("a released message loses its priority", 28, f"{COMMANDS}.retries._put_back", feature="priorities")
def _(right, state, queue, group, span, properties, delay_ms):
    right(state, queue, group, span, {**properties, "priority": 0}, delay_ms)


@plant(
    "a message is delivered after its ttl", 29, f"{QUEUES}.message_ranges.PendingRange.is_over", feature="times to live"
)
def _(right, *args):
    return False


@plant("the lowest priority goes first", 28, f"{QUEUES}.pending.PendingMessages.priorities", feature="priorities")
def _(right, pending):
    return list(reversed(right(pending)))


# -- order by key ------------------------------------------------------------------------------------------------------


@plant("two messages of a key are leased at once", 28, f"{QUEUES}.key_order.KeyOrder.claim", feature="order by key")
def _(right, keys, key, offset):
    return keys._owner.get(key or "", offset) < offset or bool(right(keys, key, offset))


@plant(
    "a message that waits for its retry does not block its key",
    28,
    f"{COMMANDS}.retries._put_back",
    feature="order by key",
)
def _(right, state, queue, group, span, *args):
    right(state, queue, group, span, *args)
    if group.keys is not None:
        group._unblock(group.keys, span.first, span.end)


@plant(
    "a message that waits for its key blocks other keys",
    28,
    f"{QUEUES}.consumer_group.Group._candidates",
    feature="order by key",
)
def _(right, group, *args):
    for candidate in right(group, *args):
        blocked = group.pending.blocked
        yield candidate
        if group.pending.blocked > blocked:
            return


# -- shared leases -----------------------------------------------------------------------------------------------------


@plant("a shared lease ends with its session", 28, f"{COMMANDS}.sessions._leases_of", feature="shared leases")
def _(right, state, session):
    shared = [lease for lease in state.leases.values() if lease.shared_by is not None and lease.session == session.id]
    return right(state, session) + shared


# -- limits of queues --------------------------------------------------------------------------------------------------


@plant("a full queue accepts one batch more", 25, f"{QUEUES}.queue.Queue.check_room", feature="full queues")
def _(right, queue, count, size):
    right(queue, 0, size)


@plant(
    "a full queue drops the newest messages", 25, f"{QUEUES}.consumer_group.Group.lowest_waiting", feature="full queues"
)
def _(right, group, next_offset):
    fresh = next(group.fresh(next_offset), None)
    return max([at for at in (group.pending.lowest(), fresh and fresh[0]) if at is not None], default=None)


@plant(
    "leased messages count against the limit of a queue that drops",
    25,
    f"{COMMANDS}.endings.drop_oldest",
    feature="full queues",
)
def _(right, state, queue, count, size):
    right(state, queue, count + queue.groups[""].leased, size)


@plant("a rate counts deliveries instead of messages", 28, f"{QUEUES}.queue.RateLimiter.take", feature="throttles")
def _(right, limiter, rate, now_ms, count):
    right(limiter, rate, now_ms, 1)


@plant(
    "max_leased holds for each pull instead of all together",
    28,
    "penstock.broker.node.leasing.Leasing._allowance_of_group",
    feature="throttles",
)
def _(right, leasing, queue, group):
    with patch.object(group, "leased", 0):
        return right(leasing, queue, group)


# -- tasks -------------------------------------------------------------------------------------------------------------


@plant(
    "a pull gets jobs of other tasks, too", 28, f"{QUEUES}.kind_index.KindIndex.numbers_of", feature="pulls for tasks"
)
def _(right, tasks, wanted):
    return None


@plant(
    "a pull gets jobs for which it has no room",
    28,
    "penstock.protocol.job_needs.JobKind.fits",
    feature="pulls for tasks",
)
def _(right, kind, room):
    return True


@plant(
    "a pull for tasks overlooks jobs that came back",
    28,
    f"{QUEUES}.pending.PendingMessages.next_undelayed",
    feature="pulls for tasks",
)
def _(right, pending, priority, numbers):
    return right(pending, priority, numbers) if len(numbers) == len(pending.kinds.names) else None


# -- large values ------------------------------------------------------------------------------------------------------


@plant("an entry does not hold the values that it names", 39, f"{COMMANDS}.values.hold", feature="large values")
def _(right, state, entry):
    pass


@plant(
    "a value is deleted while it is claimed",
    39,
    "penstock.broker.node.value_scan.ValueScan._is_claimed",
    feature="large values",
)
def _(right, scan, value, now_ms):
    return value.stored < value.size or value.job is not None


@plant(
    "a deleted entry keeps its values",
    39,
    "penstock.broker.state.values.Values.release_dropped",
    feature="large values",
)
def _(right, values):
    values._references.dropped = []


# -- hosts -------------------------------------------------------------------------------------------------------------


@plant("a drained pool gets jobs", 42, "penstock.broker.node.leasing.Leasing._must_wait", feature="hosts")
def _(right, leasing, session, queue):
    return False


@plant(
    "a retry waits for all hosts", 42, "penstock.broker.node.bad_hosts.BadHosts._find_awaited_hosts", feature="hosts"
)
def _(right, hosts, session, queue, item, offset):
    return ({"another host"}, 1) if item.failures > 2 else right(hosts, session, queue, item, offset)


@plant("each retry waits like the last", 42, "penstock.broker.commands.retries.find_last_attempts", feature="hosts")
def _(right, queue, span):
    return iter([span])


@plant("a withheld retry holds up all keys", 42, "penstock.broker.node.job_choice._iterate_first_jobs", feature="hosts")
def _(right, spans, judge):
    return right(spans[:1], judge)
