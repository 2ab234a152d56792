"""Publishing, which appends messages to a queue or topic and applies their priority, delay and dependencies.

A batch is the messages of one request, and its `properties` are options such as the priority. Its `kinds` say which
task and resources each job needs. A queue has a single consumer group, `groups[""]`. An incarnation is a string that
tells a queue from an earlier queue with the same name.
"""

from collections.abc import Mapping
from itertools import groupby
from typing import Any, NamedTuple

from ...common.errors import AlreadyExists, InvalidArgument
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.incarnations import INCARNATION, INCARNATIONS
from ...protocol.message_options import NO_TENANT
from ...protocol.queue_options import DROP_OLDEST, QUEUE
from ...protocol.reuse import SAVED_VALUES
from ...protocol.version import KEEPING_PROTOCOL, RESULTS_PROTOCOL
from ..queues.message_ids import KnownId
from ..queues.message_ranges import AWAITING_PARENTS, NEVER, READY, Extent, PendingRange, Span
from ..queues.queue import Queue
from ..queues.submitters import Submitter, user_of
from ..queues.wall_clock import MOMENT
from ..state.sessions import Body
from ..state.state import State
from ..state.tenant_claims import is_foreign_id, make_foreign_id_error
from .continued_calls import take_over_saved_values
from .dependencies import CANCEL, check_parents, wait_for_parents
from .endings import check_room, drop_oldest, make_room
from .job_arrays import keep_batches_as_arrays
from .measure import sizes_in
from .scheduled_batches import record_backfill, split_scheduled
from .task_options import with_priority

RECHECK_MS = 60_000  # How long to wait before checking a deduplication id again if its job has not finished.
QUEUE_ONLY_PROPERTIES = ("priority", "delay_ms", "due_ms", "ttl_ms", "ids", "after", "tenant", "array", SAVED_VALUES)
STORED_PROPERTIES = (
    "tenant",
    "priority",
    "max_failures",
    "retry_delay_ms",
    "retry_backoff",
    "retry_delay_max_ms",
    "retry_jitter",
    "ids",
    SAVED_VALUES,
)


class Bodies(NamedTuple):
    """The location of a batch's message bodies: they start at index `start` of the `total` bodies in a log entry."""

    entry_index: int
    start: int
    total: int


def append(
    state: State,
    entry: Entry,
    command: cmd.AppendMessages,
    entry_index: int | None = None,
    headers: dict[str, Any] | None = None,
    submitter: Submitter | None = None,
) -> Body:
    """Check a batch and append it to its queue or topic. The reply has the offset and the number of its messages.

    `entry_index`, `headers` and `submitter` are given for a job that a schedule creates. The body of that job is in the
    log entry that added the schedule, and `headers` are added to the job's own headers.
    """
    queue = state.queue(command.queue)
    if command.properties is not None:
        check(state, queue, command.properties)
    # Enforce the limit on different kinds of jobs. Skip the check in the usual case, in which all jobs of the queue and
    # of the batch are of the same kind.
    if queue.kind == QUEUE and queue.groups[""].kinds.names != [command.kinds]:
        user = user_of(submitter or state.submitter_of(entry.session))
        queue.groups[""].check_kinds(queue.next, command.kinds, user, state.protocol)

    bodies = Bodies(entry_index or entry.index, 0, command.count)
    may_be_backfill = state.schedules.by_name and entry_index is None and not command.plain and queue.kind == QUEUE
    if may_be_backfill and (
        jobs := split_scheduled(state, entry, command, submitter or state.submitter_of(entry.session))
    ):
        first = queue.next
        check_room(queue, command.count, command.size, may_exceed=True)  # Refuse the batch before any job is added.
        for index, (job, due_headers) in enumerate(jobs):
            job_headers = {**(due_headers or {}), **(headers or {})} or None
            offset = add(state, entry, queue, job, bodies._replace(start=index), job_headers, submitter)
            if due_headers:
                record_backfill(state, due_headers, queue.id, offset)
    else:
        first = add(state, entry, queue, command, bodies, headers, submitter)
    if command.properties is not None and "array" in command.properties:
        keep_batches_as_arrays(state, entry, [command], [first])
    return with_incarnation({"offset": first, "count": command.count, "index": entry.index}, queue)


def with_incarnation(body: Body, queue: Queue) -> Body:
    """Add to a reply that names new jobs which queue they are in. A repeated request gets the same reply."""
    if queue.incarnation:
        body[INCARNATION] = queue.incarnation
    return body


def add(
    state: State,
    entry: Entry,
    queue: Queue,
    batch: cmd.AppendMessages,
    bodies: Bodies,
    headers: dict[str, Any] | None = None,
    submitter: Submitter | None = None,
    may_exceed: bool = True,
) -> int:
    """Append an already checked batch to its queue or topic, and return the offset of its first message.

    If `may_exceed` is true, a queue that drops old messages accepts a batch that is larger than `max_messages`. Raises
    QueueFull without changing anything.
    """
    options = queue.options
    count = batch.count
    size = batch.size
    properties = batch.properties
    is_limited = options.max_messages is not None or options.max_bytes is not None
    if is_limited:
        make_room(state, queue, count, size, may_exceed)

    # Decide which properties and headers are stored with the batch.
    if queue.task_options:
        properties = with_priority(queue, batch.kinds, properties)
    stored_properties = None if properties is None else select_stored_properties(properties, state) or None
    if stored_properties is not None and "after" in stored_properties:
        # Store the incarnations of the parents' queues, so that a new queue with the same name is not mistaken for one.
        parents = {
            name: incarnation
            for name, _, _ in stored_properties["after"]
            if (incarnation := state.queue(name).incarnation)
        }
        if parents:
            stored_properties[INCARNATIONS] = tuple(parents.items())
    if properties is not None and SAVED_VALUES in properties:
        # The new job may continue with the values that an earlier job with the same deduplication id has saved.
        headers = take_over_saved_values(state, queue, properties, state.user_in(entry.session)) or headers

    # Append the batch as an extent, which records where in the log its bodies are.
    keys = batch.keys if options.ordered_by else None
    first = queue.next
    (index, start, total) = bodies
    extent = Extent(
        first, count, index, start, total, size, entry.stamp_ms, batch.plain, headers, stored_properties, keys
    )
    state.append(queue, extent, submitter or state.submitter_of(entry.session), batch.kinds)
    if is_limited and state.counts_sizes(queue):
        queue.measure(extent, sizes_in(state, entry, start, count, size))

    if queue.kind == QUEUE:
        state.emit("job.queued", queue.name, first, count)
        if properties is not None:
            # Reserve the deduplication ids, and apply the priority, delay, TTL and dependencies.
            if "ids" in properties:
                _reserve_ids(state, queue, first, properties)
            add_to_pending(
                state,
                queue,
                Span(first, first + count, 0, 0),
                properties,
                (stored_properties or {}).get("expires_ms", NEVER),
            )

    if is_limited and options.overflow == DROP_OLDEST:
        # If the batch is larger than the queue's limit, only its last messages are kept.
        drop_oldest(state, queue, 0, None)
    return first


def _reserve_ids(state: State, queue: Queue, first: int, properties: Mapping[str, Any]) -> None:
    """Store the deduplication ids of a batch whose first message has the offset `first`."""
    until_ms = state.stamp_ms + queue.options.unique_ms
    tenant = properties.get("tenant", NO_TENANT) if state.protocol >= KEEPING_PROTOCOL else None
    for offset, id in enumerate(properties["ids"], first):
        queue.message_ids.put(id, KnownId(offset, until_ms, until_ms, tenant))


def add_all(state: State, entry: Entry, batches: list[cmd.AppendMessages], bodies: Bodies) -> list[int]:
    """Append the batches of a `Complete` or `Transact` command, and return the first offset of each batch.

    The caller must have checked that the batches fit. Their bodies are consecutive in the log entry.
    """
    offsets = []
    for batch in batches:
        offsets.append(add(state, entry, state.queue(batch.queue), batch, bodies, may_exceed=False))
        bodies = bodies._replace(start=bodies.start + batch.count)
    return offsets


def check(state: State, queue: Queue, properties: dict[str, Any]) -> None:
    """Check that the queue or topic accepts messages with these properties.

    Raises InvalidArgument, AlreadyExists or NotFound.
    """
    if queue.kind != QUEUE:
        for name in QUEUE_ONLY_PROPERTIES:
            if name in properties:
                raise InvalidArgument(f"{name} is for queues", f"{queue.name} is a topic: leave it out")
    if queue.options.ordered_by and properties.get("priority"):
        raise InvalidArgument(
            f"queue {queue.name} is ordered by key, a priority would break the order", "leave priority out"
        )
    # A deduplication id must not be in use by another job.
    for id in properties.get("ids", ()):
        if (known_id := find_held_id(state, queue, id)) is not None:
            # A client takes the refusal below for a duplicate, so a foreign id anywhere in the batch comes first.
            check_id_tenants(state, queue, properties)
            job = f"{queue.name}/{known_id.offset}"
            raise AlreadyExists(f"the id {id!r} belongs to job {job}", "use that job, or choose another id", job)
    check_parents(state, properties.get("after", ()))


def check_id_tenants(state: State, queue: Queue, properties: Mapping[str, Any]) -> None:
    """Raise AlreadyExists if a job of another tenant holds one of the deduplication ids of a batch."""
    if (id := find_foreign_id(state, queue, properties)) is not None:
        raise make_foreign_id_error(id)


def find_foreign_id(state: State, queue: Queue, properties: Mapping[str, Any]) -> str | None:
    """Return the first deduplication id of a batch that a job of another tenant holds, or None."""
    tenant = properties.get("tenant", NO_TENANT)
    for id in properties["ids"]:
        if (known_id := find_held_id(state, queue, id)) is not None and is_foreign_id(state, queue, known_id, tenant):
            return str(id)
    return None


def holder_of(state: State, queue: Queue, id: str) -> int | None:
    """Return the offset of the message that holds a deduplication id, or None if the id is free."""
    known_id = find_held_id(state, queue, id)
    return None if known_id is None else known_id.offset


def find_held_id(state: State, queue: Queue, id: str) -> KnownId | None:
    """Return the record of a deduplication id, or None if the id is free."""
    known_id = queue.message_ids.find(id)
    if known_id is None or (state.stamp_ms >= known_id.until_ms and queue.groups[""].has_ended(known_id.offset)):
        return None
    return known_id


def select_stored_properties(properties: dict[str, Any], state: State) -> dict[str, Any]:
    """Return the message properties that are still needed after publishing."""
    stored = {name: properties[name] for name in STORED_PROPERTIES if name in properties}
    if "ttl_ms" in properties:
        stored["expires_ms"] = state.stamp_ms + properties["ttl_ms"]
    if "after" in properties:
        stored["after"] = properties["after"]
    if ("after" in properties or "on_failure" in properties) and state.protocol >= RESULTS_PROTOCOL:
        stored["on_failure"] = properties.get("on_failure", CANCEL)  # A copy of the job needs it.
    return stored


def add_to_pending(state: State, queue: Queue, span: Span, properties: dict[str, Any], expires_ms: int) -> None:
    """Add new messages to the queue's pending set if they cannot simply be delivered in offset order.

    This applies to messages that have a priority, a delay, a TTL or parent jobs, or were delivered before.
    """
    first, end, attempt, failures = span
    priority = properties.get("priority", 0)
    after = properties.get("after")
    due_times = _compute_due_times(properties, state, end - first)
    # READY and NEVER are both 0, so they count as false.
    if not (priority or after or expires_ms or attempt or any(due_times)):
        return

    # A batch that has to wait for its parents gets its real due time when they have finished.
    if after is not None and wait_for_parents(state, queue, first, end - first, after, properties, due_times[0]):
        due_times = [AWAITING_PARENTS] * (end - first)
    group = queue.groups[""]
    for due_ms, adjacent in groupby(due_times):  # Adjacent messages with the same due time share one range.
        end = first + sum(1 for _ in adjacent)
        group.add_pending(PendingRange(first, end, attempt, failures, priority, due_ms, expires_ms))
        first = end
    state.set_group_timer(queue, group, state.stamp_ms)


def _compute_due_times(properties: dict[str, Any], state: State, count: int) -> list[int]:
    """Return the time at which each message may be delivered, or READY if it may be delivered immediately.

    Delays are measured in log time, which changes of the system clock do not affect. Absolute due times follow the wall
    clock.
    """
    stamp_ms = state.stamp_ms
    if "delay_ms" in properties:
        delays = properties["delay_ms"]
        if isinstance(delays, int):
            return [stamp_ms + delays if delays else READY] * count
        return [stamp_ms + delay if delay else READY for delay in delays]

    requested_ms = properties.get("due_ms", READY)
    due_times = [requested_ms] * count if isinstance(requested_ms, int) else requested_ms
    wall_ms = max(READY, state.clock.at(stamp_ms))  # The wall clock may be set to a date before 1970.
    # Adding the constant MOMENT marks a due time as a wall-clock time.
    return [MOMENT + due_ms if due_ms > wall_ms else READY for due_ms in due_times]


def forget_ids(state: State, entry: Entry, command: cmd.ForgetIds) -> Body:
    """Free expired deduplication ids for reuse, unless their jobs are unfinished."""
    queue = state.queues.with_id(command.queue_id)
    if queue is None or queue.deleted:
        return {}
    state.touched_queues.add(queue.id)
    for id in command.ids:
        known_id = queue.message_ids.find(id)
        if known_id is None or known_id.recheck_ms > state.stamp_ms:
            continue
        if queue.groups[""].has_ended(known_id.offset):
            queue.message_ids.remove(id)
        else:
            # The job is unfinished, so keep its id and check again later.
            queue.message_ids.put(id, known_id._replace(recheck_ms=state.stamp_ms + RECHECK_MS))
    return {}
