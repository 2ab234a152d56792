"""The commands in the replicated log. Each change to the replicated state is one of these values.

On disk, a command is stored as the code of its class, followed by its fields in order. Never reuse a code, and never
reorder fields. A new field must come last and have a default, because older entries lack it.

During an upgrade, nodes of the previous release also read the log. So a new command, a new field, or a new effect of an
existing command needs a new protocol version, which all nodes must support first. See
docs/internals/decisions/0039-upgrades.md.
"""

from typing import Any, NamedTuple

from ..protocol.limits import OFFSET_MAX
from ..protocol.runs import RunFields

Ranges = tuple[tuple[int, int], ...]  # Ranges of offsets, each as (first, count).
# The job kinds of a batch of messages. A job kind is a task with its resource needs, written as a `JobKind.text`. That
# is usually just the task name, or None for a message without a task. A single value applies to all messages, and a
# tuple has one value per message. () means that the kinds are unknown, as in entries written by earlier versions.
type JobKinds = str | tuple[str | None, ...] | None
# The run records of jobs (`protocol/runs.py`), sorted by offset. From protocol 4 on.
type Runs = tuple[RunFields, ...]


class Noop(NamedTuple):
    """The empty entry that a new primary appends at the start of its term."""

    node: int = 0  # The id of the new primary.


class OpenSession(NamedTuple):
    secret: str
    client: str
    sequence: int  # The sequence number of the `hello` request, or 0 if it had no positive number.
    user: int = 0  # The user's id, or 0 if the broker has no users or the client uses a node's key.
    rights: str = ""  # OF_SCOPE if the user's key is narrow, and otherwise OF_USER. From protocol 8 on.


class EndSession(NamedTuple):
    session: int
    expired: bool  # True if the client timed out, in which case one of its leased messages may have crashed it.


class RecordRefusal(NamedTuple):
    """Record that a state-changing request was refused, so that repeating the request gives the same error."""

    code: str
    message: str
    hint: str


class UseSequence(NamedTuple):
    """Use up the sequence number of a request that was numbered like a write, but changes nothing."""


class Create(NamedTuple):
    name: str
    kind: str
    options: dict[str, Any]
    explicit: bool = False  # Whether a user has chosen `max_failures`, and not a task. From protocol 6 on.


class CreateBound(NamedTuple):
    """Create a queue that is deleted when `lease` (a lease without messages) ends.

    If the queue already exists and is bound to another lease, it is bound to this lease instead.
    """

    name: str
    options: dict[str, Any]
    lease: int
    explicit: bool = False  # As in `Create`.


class Configure(NamedTuple):
    name: str
    options: dict[str, Any]
    unset: tuple[str, ...] = ()  # The `options` that have their default and do not count as set. From protocol 6 on.


class Delete(NamedTuple):
    name: str


class Purge(NamedTuple):
    name: str


class Pause(NamedTuple):
    name: str
    paused: bool


class CreateGroup(NamedTuple):
    topic: str
    group: str
    start: str
    at: int = 0  # An offset if `start` is "offset", or a Unix time in ms if `start` is "time".


class DeleteGroup(NamedTuple):
    topic: str
    group: str


class SeekGroup(NamedTuple):
    topic: str
    group: str
    start: str
    at: int


class RetryGroup(NamedTuple):
    """Redeliver the oldest `limit` dead letters of a consumer group to that group."""

    topic: str
    group: str
    limit: int
    offsets: Ranges = ()  # If not empty, only these messages of the topic are redelivered. From protocol 8 on.


class AppendMessages(NamedTuple):
    queue: str
    count: int  # type: ignore[assignment]  # hides tuple.count, which nobody calls
    size: int  # The size of the payload in bytes.
    plain: bool  # Whether the payload has no headers.
    # The batch's options, such as priority and delay. See protocol/message_options.py.
    properties: dict[str, Any] | None = None
    keys: tuple[str | None, ...] | None = None  # The key of each message, if the queue or topic is ordered by key.
    kinds: JobKinds = ()


class Pull(NamedTuple):
    queue: str
    group: str
    pull: int  # The request's sequence number, by which a retried pull finds its lease.
    messages: int
    size_max: int
    lease_ms: int
    # The maximum number of offset ranges in the lease. A message that is picked out of order counts as its own range.
    ranges_max: int = OFFSET_MAX
    # The kinds of job (task and resource needs) to accept, numbered as in broker/queues/kind_index.py, or None for all.
    kinds: tuple[int, ...] | None = None
    shared: bool = False  # Whether the lease belongs to all of the user's sessions, and outlives this session.
    only: Ranges = ()  # The messages that the primary has chosen, if any, in order. From protocol 4 on.


class Ack(NamedTuple):
    lease: int
    ranges: Ranges


type Keys = tuple[str | None, ...] | None
# A batch of messages that a completion publishes: (queue, count, bytes, keys, job kinds). Entries from older versions
# have no job kinds.
type Output = tuple[str, int, int, Keys, JobKinds]


class Complete(NamedTuple):
    lease: int
    ranges: Ranges
    outputs: tuple[Output, ...] = ()  # New messages to publish. Their bodies follow the results in the payload.
    total: int = 0  # The number of bodies in the payload, counting both results and outputs.
    size: int = 0  # The total size of the results in bytes.
    plain: bool = True  # Whether the payload has no headers.
    runs: Runs = ()


class Nack(NamedTuple):
    lease: int
    ranges: Ranges
    delay_ms: int | None
    has_error: bool
    reason: str = ""
    runs: Runs = ()


class Reject(NamedTuple):
    lease: int
    ranges: Ranges
    reason: str
    has_error: bool
    error_text: str = ""
    runs: Runs = ()


class Release(NamedTuple):
    lease: int
    ranges: Ranges | None = None  # None means all messages of the lease.
    delay_ms: int = 0
    interrupted: str = ""  # The reason why work on the messages was aborted, or "" if it had not started.
    runs: Runs = ()


class Extend(NamedTuple):
    leases: tuple[int, ...]
    lease_ms: int
    # The offsets of the messages that the lease must still hold. Used only if `leases` has one item.
    ranges: Ranges | None = None


class Reclaim(NamedTuple):
    """Give an ended lease back to its consumer, with the jobs that no other consumer has had since."""

    queue: str
    lease: int
    jobs: tuple[tuple[int, int, int, int], ...]  # Each item is (first offset, count, attempt, failures), as delivered.
    lease_ms: int


class ExpireLease(NamedTuple):
    """End an expired lease, unless it was extended after the primary saw `ends_ms` as its deadline."""

    lease: int
    ends_ms: int


class EndLeases(NamedTuple):
    """End the leases of a client that lost its connection and did not reconnect. Its session stays open."""

    session: int


class ExpireMessages(NamedTuple):
    """Expire messages that have waited in a queue for longer than their TTL."""

    queue_id: int


class ForgetIds(NamedTuple):
    """Forget these deduplication ids of a queue, so that they can be used again."""

    queue_id: int
    ids: tuple[str, ...]


class Cancel(NamedTuple):
    queue: str
    offset: int
    count: int = 1  # type: ignore[assignment]


class Retry(NamedTuple):
    queue: str
    offset: int
    count: int = 1  # type: ignore[assignment]
    fresh: bool = False  # Whether to discard the values that the jobs have saved.


class TrimTopic(NamedTuple):
    """Delete a topic's messages before offset `before`, because of its retention limits or a client's request."""

    topic: str
    before: int


class ForgetOutcomes(NamedTuple):
    """Delete a queue's expired job outcomes that were recorded up to the log entry `entry_index`."""

    queue: str
    entry_index: int


class Sweep(NamedTuple):
    """Delete the next portion of the stored data of a queue that was purged or deleted.

    The queue is identified by its id, because a new queue may already have taken its name.
    """

    queue_id: int


class Measure(NamedTuple):
    """Record the size of each message in the extents that start at `offsets`. A finished message has the size 0."""

    queue_id: int
    offsets: tuple[int, ...]
    sizes: tuple[tuple[int, ...], ...] = ()


class ResolveDependencies(NamedTuple):
    """Release or cancel the next few batches of waiting jobs whose parent jobs have finished."""


class Progress(NamedTuple):
    """Record that a job has started, and its progress from 0 to 1 unless `progress` is None."""

    lease: int
    offset: int
    progress: float | None
    text: str
    runs: Runs = ()  # The job's run so far.


class StartJobs(NamedTuple):
    """Record that the jobs of these runs have started, as far as the lease holds them. From protocol 7 on."""

    lease: int
    runs: Runs


class LogLines(NamedTuple):
    """Append lines to a job's log. The lines are the bodies in the payload."""

    lease: int
    offset: int


class SaveValue(NamedTuple):
    """Save a value for a running job's next attempt. The value is in the payload."""

    queue: str
    offset: int
    lease: int
    name: str


class RetryDead(NamedTuple):
    """Resubmit the oldest `limit` dead letters of a queue as new jobs."""

    queue: str
    limit: int
    fresh: bool = False


class Move(NamedTuple):
    """Move the oldest `limit` ready messages of a queue to another queue."""

    queue: str
    target: str
    limit: int


class Call(NamedTuple):
    """Append one message whose client waits for the outcome. `append` holds the fields of AppendMessages."""

    append: tuple[Any, ...]


class Replace(NamedTuple):
    """Append one job that takes its deduplication id away from any existing job that has it.

    `append` holds the fields of AppendMessages.
    """

    append: tuple[Any, ...]


class Rerun(NamedTuple):
    """Append copies of the finished jobs from `offset` on. `append` holds the fields of AppendMessages.

    If `fresh` is true, the copy of a dead job does not inherit its saved values.
    """

    append: tuple[Any, ...]
    offset: int
    fresh: bool


class DeclareTasks(NamedTuple):
    """Store the default job options of a queue's tasks, as (task name, options) pairs.

    The task name "" applies to jobs that name no task.
    """

    queue: str
    tasks: tuple[tuple[str, dict[str, Any]], ...]


class NotePool(NamedTuple):
    """Record that the pool of this session has started, or now has another number of ranks or other default tasks."""

    session: int
    name: str
    host: str
    pid: int
    queues: tuple[str, ...]
    ranks: int
    defaults: tuple[tuple[int, str | None], ...] = ()  # See `Period`. It is empty before protocol 5.


class DrainPools(NamedTuple):
    """Stop or resume leasing jobs to some pools. From protocol 7 on."""

    drains: tuple[tuple[str, ...], ...]  # Each is (queue, host, name of the pool or "" for all pools of the host).
    is_drained: bool


class LosePool(NamedTuple):
    """Record that the pool of this session has disappeared without saying goodbye. It was last heard at `heard_ms`."""

    session: int
    heard_ms: int


class SetWatch(NamedTuple):
    """Add a request for notices (`protocol/notices.py`) unless it exists, or remove it. The payload holds its value."""

    key: str
    is_on: bool


class ForgetJobs(NamedTuple):
    """Delete the outcomes of `count` jobs, starting at `offset`, without waiting for them to expire."""

    queue: str
    offset: int
    count: int = 1  # type: ignore[assignment]
    held: Ranges = ()  # The jobs that unfinished children need, which are only marked. From protocol 6 on.


class EndOrphans(NamedTuple):
    """Cancel these waiting jobs of the batch at `first`, whose arguments are results from the deleted queue `parent`.

    The other jobs of the batch stop waiting for that queue. If a new queue has replaced it before protocol 6, the
    batch is also marked, because both queues have the empty incarnation.
    """

    queue: str
    first: int
    jobs: Ranges
    parent: str


class KeepArray(NamedTuple):
    """Add jobs to the array with the id `array`, or to a new array, so that their outcomes expire together.

    `ended_ms` is given only for an imported array. It is the wall-clock time of its end, or 0 if it is unfinished.
    Once `max_dead` jobs of the array are dead, its other jobs are cancelled. 0 means that there is no such limit.
    """

    queue: str
    jobs: Ranges
    array: int = 0
    ended_ms: int | None = None
    max_dead: int = 0


class ForgetArrays(NamedTuple):
    """Forget the next portion of these expired arrays, and count the next portion of purged jobs as finished."""

    queue_id: int
    ids: tuple[int, ...]


class DropResults(NamedTuple):
    """Stop keeping the results up to the log time `until_ms` beyond their TTL. From protocol 8 on."""

    queue_id: int
    until_ms: int
    cause: str  # BY_SIZE or BY_DISK.


class DiscardEntries(NamedTuple):
    """Give up the messages and results in these log entries, which are damaged on all nodes."""

    entries: tuple[int, ...]


class SkipEntries(NamedTuple):
    """Make all nodes skip these log entries, which no voting node could apply."""

    entries: tuple[int, ...]


class SetProtocol(NamedTuple):
    """Switch to this protocol version (see `protocol/version.py`), which all nodes support."""

    protocol: int


class SetMembers(NamedTuple):
    """Set the nodes that have a vote (`voters`) and the nodes that only copy the log (`learners`).

    The change takes effect as soon as the entry is appended, not when it is committed.
    """

    voters: tuple[int, ...]
    learners: tuple[int, ...]
    addresses: tuple[tuple[Any, ...], ...] = ()  # (node, *Address) for every node that has ever been a member.
    disks: tuple[tuple[int, int], ...] = ()  # (node, disk id) for each member whose disk id is known.


class AddSchedule(NamedTuple):
    """Add a schedule. The payload is the job that the schedule creates.

    If `every_ms` is 0, the `cron` expression determines the due times, in the time zone `tz`.
    """

    name: str
    queue: str
    cron: str | None
    tz: str
    every_ms: int
    first_ms: int  # The first due time.
    missed: str
    overlap: bool
    replace: bool
    size: int  # The size of the payload in bytes.
    plain: bool  # Whether the payload has no headers.
    properties: dict[str, Any] | None  # The job's options, such as its priority, as in AppendMessages.
    keys: tuple[str | None, ...] | None = None
    kinds: JobKinds = ()
    is_narrow: bool = False  # Whether the jobs get only the rights of a narrow token. From protocol 8 on.

    @property
    def job(self) -> AppendMessages:
        """Return the command that appends the schedule's job at each due time."""
        return AppendMessages(self.queue, 1, self.size, self.plain, self.properties, self.keys, self.kinds)


class RemoveSchedule(NamedTuple):
    name: str


class PauseSchedule(NamedTuple):
    name: str
    paused: bool
    reason: str


class FireSchedule(NamedTuple):
    """Create a schedule's job for the due time `due_ms`, and set the next due time to `next_ms`.

    Nothing happens if the schedule's due time is no longer `due_ms`. `run_ms` is the due time that the job is given,
    which is later than `due_ms` if several runs were missed. If `run_ms` is None, the missed runs are skipped without a
    job.
    """

    name: str
    due_ms: int
    run_ms: int | None
    next_ms: int


class RunSchedule(NamedTuple):
    name: str


class GiveSchedule(NamedTuple):
    """Transfer a schedule, and the jobs that it creates from now on, to this user."""

    name: str
    user: str


class SetClock(NamedTuple):
    """Record that the primary's wall clock is `offset_ms` ahead of the log's timestamps, which never jump.

    `next_times` lists (schedule, next due time) for cron schedules that would wait too long because the clock was set
    back.
    """

    offset_ms: int
    next_times: tuple[tuple[str, int], ...] = ()


class Secure(NamedTuple):
    """Enable user accounts, and add the first user with the role `admin`.

    `public` is the user's public key, which is derived from a password.
    """

    realm: str  # 32 random hexadecimal digits that are part of the salt of every password.
    name: str
    public: bytes


class SetUser(NamedTuple):
    """Add a user if `create` is true, or else change a user. Fields that are None stay unchanged."""

    name: str
    roles: tuple[str, ...] | None = None
    disabled: bool | None = None
    create: bool = False


class RemoveUser(NamedTuple):
    name: str


class SetRole(NamedTuple):
    name: str
    grants: tuple[str, ...]  # Grants such as "push:forecast".


class RemoveRole(NamedTuple):
    name: str


class AddKey(NamedTuple):
    """Authorize a public key for the user named `user`, or for the session's user if `user` is None."""

    public: bytes
    kind: str
    user: str | None = None
    name: str = ""  # A human-readable label for the key.
    scope: tuple[str, ...] | None = None  # The grants to which the key is restricted, or None for no restriction.
    expires_ms: int | None = None  # The expiry time, by the wall clock.
    issuer: bytes | None = None  # The token that created this token. Revoking the issuer also revokes this token.


class RemoveKey(NamedTuple):
    """Revoke keys, together with the tokens that they have issued.

    The command selects one key by `public`, a user's keys by `name`, or with `logins` all of a user's logins.
    """

    public: bytes | None = None
    user: str | None = None  # None means the session's user.
    name: str | None = None
    logins: bool = False


class AllowPasswords(NamedTuple):
    """Allow or forbid logging in with a password. Forbidding it deletes all stored password keys."""

    allowed: bool


class Expect(NamedTuple):
    """A transaction's condition that a row has this version.

    A `version` of 0 means that the row must not exist, and -1 that it must exist.
    """

    table: str
    key: str
    version: int


class Put(NamedTuple):
    """A row that a transaction writes. Its value is one of the bodies in the payload.

    `version` is the required current version, as in `Expect`, or None to write unconditionally.
    """

    table: str
    key: str
    version: int | None = None
    ttl_ms: int | None = None  # None means the table's default TTL.
    lease: int | None = None  # The row is deleted when this lease ends.


class Remove(NamedTuple):
    """A row that a transaction deletes. `version` is as in `Expect`. With None, the row need not even exist."""

    table: str
    key: str
    version: int | None = None


class Add(NamedTuple):
    """A transaction's addition of `amount` to the integer in a row. A missing row counts as 0.

    The sum must not be below `low` or above `high`.
    """

    table: str
    key: str
    amount: int
    low: int | None = None
    high: int | None = None


class Transact(NamedTuple):
    """Atomically change rows, settle messages and publish new messages.

    The payload holds the values of `puts`, the results of `completes` and the bodies of `sends`, in that order.
    """

    expects: tuple[Expect, ...] = ()
    puts: tuple[Put, ...] = ()
    removes: tuple[Remove, ...] = ()
    adds: tuple[Add, ...] = ()
    acks: tuple[tuple[int, Ranges], ...] = ()  # Each item is (lease, ranges).
    completes: tuple[tuple[int, Ranges, int], ...] = ()  # Each item is (lease, ranges, size of the results in bytes).
    sends: tuple[AppendMessages, ...] = ()
    plain: bool = True  # Whether the payload has no headers.


class ExpireRows(NamedTuple):
    """Delete these rows of a table if their TTL has expired."""

    table_id: int
    keys: tuple[str, ...]


class Hold(NamedTuple):
    """Grant a lease without messages. Rows and queues can be bound to it."""

    lease_ms: int


class StoredMessages(NamedTuple):
    """Messages imported from another broker, starting at offset `first`. All times are wall clock times.

    `user` is the name of the user who published them. `headers` are the headers that the other broker had added.
    `properties` are as in AppendMessages, but without delays and TTL.
    """

    first: int
    count: int  # type: ignore[assignment]
    at_ms: int
    submitter: str
    user: str | None
    attempt: int
    failures: int
    expires_ms: int  # 0 means that the messages never expire.
    headers: dict[str, Any]
    properties: dict[str, Any] | None
    size: int
    keys: tuple[str | None, ...] | None
    kinds: JobKinds


class EndedJobs(NamedTuple):
    """The outcomes of jobs imported from another broker, starting at offset `first`.

    The fields are as in `Outcome`, but with wall clock times. `status` is None if only the submitter is known. `bodies`
    is the number of results or errors in the payload that belong to these jobs.
    """

    first: int
    count: int  # type: ignore[assignment]
    submitter: str
    user: str | None
    task: str | None
    status: str | None
    reason: str
    attempt: int
    failures: int
    submitted_ms: int
    leased_ms: int
    ended_ms: int
    owner: str
    dead_offset: int
    bodies: int


class StoredGroup(NamedTuple):
    """A consumer group of a topic, imported from another broker. `next` is the offset that it has reached.

    `done` lists the messages after that offset that the group has finished. `tried` lists the messages that it has
    attempted, as (first, count, attempt, failures, due_ms).
    """

    name: str
    user: str | None
    next: int
    done: Ranges
    tried: tuple[tuple[int, int, int, int, int], ...]


class Restore(NamedTuple):
    """Import the offsets from `first` up to `end` of a queue or topic from another broker.

    `first` is the next offset of the queue or topic here. Offsets that are not in `messages` have already finished.
    `records` holds the fields of each `JobRecord`, with a count and wall clock times. `saved` holds (offset, name)
    pairs, and `ids` holds (id, offset, until_ms), followed by the tenant if protocol 8 has recorded it. The payload
    holds the bodies of `messages`, `ended` and `saved`.
    """

    queue: str
    first: int
    end: int
    messages: tuple[StoredMessages, ...]
    ended: tuple[EndedJobs, ...]
    records: tuple[tuple[Any, ...], ...]
    saved: tuple[tuple[int, str], ...]
    ids: tuple[tuple[Any, ...], ...]
    groups: tuple[StoredGroup, ...]
    total: int  # The number of bodies in the payload.
    plain: bool  # Whether the payload has no headers.
    # The arguments `runs`, `attempts`, `kept` and `acked` of the operation. This is empty before protocol 5.
    # From protocol 6 on, the queue's incarnation may follow, and from protocol 8 on the argument `admins` after it.
    details: tuple[Any, ...] = ()


class RestorePool(NamedTuple):
    """Add a finished period from another broker to the history of pools. `period` has the fields of a `Period`."""

    period: tuple[Any, ...]


class RestoreFinishedTimes(NamedTuple):
    """Import the record of a schedule's finished times. The other fields are the arguments of `FinishedTimes`."""

    name: str
    started_ms: int
    dropped_ms: int
    runs: tuple[tuple[int, int, int], ...]


class RestoreAnswers(NamedTuple):
    """Import another broker's stored replies to requests with a `once` id, so that they are not executed again.

    Each item of `answers` is (user name, id, expiry time). The replies are in the payload.
    """

    answers: tuple[tuple[str | None, str, int], ...]


class PutValue(NamedTuple):
    """Claim a large value, and add the bytes from `start` up to `end`, which are in the payload or in a file.

    `job` is the (queue id, offset, lease) of the attempt that claims the value, or None if the session claims it.
    `queue` is unused, but stored entries have this field.
    """

    id: str
    size: int
    start: int
    end: int
    queue: str
    is_code: bool
    job: tuple[int, int, int] | None


class ReleaseValues(NamedTuple):
    """End the session's claims on these large values."""

    ids: tuple[str, ...]


class FreeValue(NamedTuple):
    """Delete the next portion of a large value whose claims have ended, unless a log entry holds it."""

    id: str


class AddRecord(NamedTuple):
    """Add a record to the audit log, from the log entry's `act` field, and change nothing else.

    The broker uses this for refused requests, and for a key's first connection.
    """


type Command = tuple[Any, ...]  # An instance of one of the command classes in this module.

KINDS: dict[int, type[Any]] = {
    1: Noop,
    2: OpenSession,
    3: EndSession,
    4: RecordRefusal,
    5: UseSequence,
    6: Create,
    7: Configure,
    8: Delete,
    9: Purge,
    10: Pause,
    57: DiscardEntries,
    58: ResolveDependencies,
    61: SkipEntries,
    63: SetProtocol,
    11: CreateGroup,
    12: DeleteGroup,
    13: AppendMessages,
    14: Pull,
    15: Ack,
    16: Complete,
    17: Nack,
    18: Reject,
    19: Release,
    20: Extend,
    21: ExpireLease,
    22: Cancel,
    23: Retry,
    24: TrimTopic,
    25: ForgetOutcomes,
    26: Sweep,
    108: Measure,
    27: SetMembers,
    28: ExpireMessages,
    29: ForgetIds,
    40: AddSchedule,
    41: RemoveSchedule,
    42: PauseSchedule,
    43: FireSchedule,
    44: RunSchedule,
    45: Progress,
    46: LogLines,
    47: RetryDead,
    48: Move,
    49: Call,
    50: ForgetJobs,
    51: SetClock,
    52: GiveSchedule,
    53: Replace,
    54: DeclareTasks,
    55: SeekGroup,
    56: RetryGroup,
    62: EndLeases,
    70: Secure,
    71: SetUser,
    72: RemoveUser,
    73: SetRole,
    74: RemoveRole,
    75: AddKey,
    76: RemoveKey,
    90: Transact,
    91: ExpireRows,
    92: Hold,
    93: SaveValue,
    94: CreateBound,
    95: Restore,
    96: RestoreAnswers,
    97: Rerun,
    98: NotePool,
    99: LosePool,
    100: SetWatch,
    101: Reclaim,
    77: AllowPasswords,
    102: KeepArray,
    103: ForgetArrays,
    104: PutValue,
    105: ReleaseValues,
    106: FreeValue,
    107: RestorePool,
    80: AddRecord,
    120: EndOrphans,
    121: StartJobs,
    122: DrainPools,
    125: RestoreFinishedTimes,
    130: DropResults,
}
CODES: dict[type[Any], int] = {kind: code for code, kind in KINDS.items()}
# The commands whose last field is not stored if it is empty. Nodes of all releases must store the same bytes.
WITH_LATE_FIELD = frozenset(
    CODES[kind]
    for kind in (
        Complete, Nack, Reject, Release, Progress, Pull, NotePool, Restore, Create, CreateBound, Configure, ForgetJobs,
        OpenSession, AddSchedule, RetryGroup,
    )
)  # fmt: skip
