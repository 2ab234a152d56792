"""Value types that describe ranges of adjacent messages in a queue or topic.

Each type records something different about a range of offsets:

- `Extent` says which log entry holds the messages. It is deleted when the messages are no longer needed.
- `Span` says how often the messages were delivered and have failed. A lease consists of spans.
- `PendingRange` is a span that waits for its due time, its parents, its key or a consumer.
- `Outcome` says how jobs finished. It outlives their messages.
- `JobRecord` holds the progress, log lines and failures of jobs.

Checkpoints store these values by position. Never reorder the fields, and add new fields at the end, with a default.
"""

from typing import Any, Final, NamedTuple

from ...protocol.incarnations import INCARNATIONS
from ...protocol.runs import RunFields


class Extent(NamedTuple):
    """The location of `count` messages, starting at offset `first`, in the log.

    Log entry `entry_index` holds `total` bodies, and these messages are the bodies from index `start` on.
    """

    first: int
    count: int  # type: ignore[assignment]
    entry_index: int
    start: int
    total: int
    size: int  # The total size of these messages in bytes.
    stamp_ms: int
    plain: bool  # Whether the log entry's payload has only message bodies and no headers.
    extra_headers: dict[str, Any] | None = None  # Headers that the broker adds, for example to dead letters.
    properties: dict[str, Any] | None = None  # The producer's options that are still needed after publishing.
    keys: tuple[str | None, ...] | None = None  # The key of each message, if the queue or topic is ordered by key.

    @property
    def end(self) -> int:
        return self.first + self.count

    def key_of(self, offset: int) -> str | None:
        """Return the key of the message at `offset`."""
        return None if self.keys is None else self.keys[offset - self.first]


class Span(NamedTuple):
    """The messages [first, end), which all have the same delivery history.

    `attempt` is the number of deliveries, including the current one; consumers use it as a fencing token. `failures` is
    how many of those deliveries failed.
    """

    first: int
    end: int
    attempt: int
    failures: int


READY: Final = 0  # The `due_ms` value for messages that can be delivered now.
AWAITING_PARENTS: Final = -1  # The `due_ms` value for jobs that wait for their parents to finish.
BLOCKED: Final = -2  # The `due_ms` value for messages that wait for an earlier message with the same key.
NEVER: Final = 0  # The `expires_ms` value for messages without a TTL.


class PendingRange(NamedTuple):
    """A range of messages that are waiting to be delivered, with their delivery counts, priority and times.

    `due_ms` is the time at which they may be delivered, either as log time or as a wall-clock time (see
    `wall_clock.py`). It can also be READY, AWAITING_PARENTS or BLOCKED.
    """

    first: int
    end: int
    attempt: int
    failures: int
    priority: int
    due_ms: int
    expires_ms: int

    @property
    def span(self) -> Span:
        return Span(*self[:4])

    def is_over(self, now_ms: int) -> bool:
        """Return whether the messages' TTL has passed."""
        return 0 < self.expires_ms <= now_ms


def select_lasting_properties(extent: Extent, keeps_parents: bool = False) -> dict[str, Any] | None:
    """Return the properties that messages keep when they become dead letters or are submitted again.

    With `keeps_parents`, the property `after` stays, so that the results of the parents are kept for a retry.
    """
    dropped = ("expires_ms", "ids") if keeps_parents else ("expires_ms", "ids", "after")
    return {name: value for name, value in (extent.properties or {}).items() if name not in dropped} or None


def parents_in(properties: dict[str, Any] | None) -> dict[tuple[str, str], list[tuple[int, int]]]:
    """Return the parents of a batch as (first, end) ranges, by the name and the incarnation of their queue."""
    parents: dict[tuple[str, str], list[tuple[int, int]]] = {}
    if properties is not None and "after" in properties:
        incarnations = dict(properties.get(INCARNATIONS, ()))
        for name, first, count in properties["after"]:
            parents.setdefault((name, incarnations.get(name, "")), []).append((first, first + count))
    return parents


class Outcome(NamedTuple):
    """The outcome of `count` jobs, starting at offset `first`, that log entry `entry_index` finished."""

    first: int
    count: int  # type: ignore[assignment]
    entry_index: int
    start: int  # The index of the first job's result or error in the log entry's payload, or -1 if there is none.
    is_per_job: (
        bool  # True if each job has its own result in the log entry, and False if all share one result or error.
    )
    status: str
    reason: str
    attempt: int
    failures: int
    stamp_ms: int
    dead_offset: int  # The offset of the first job in the dead-letter queue, or -1 if it is not there.
    submitted_ms: int = 0  # The time at which the first job was published.
    leased_ms: int = 0  # The time at which the jobs' last lease was granted, or 0 if they were not leased.
    owner: str = ""  # The name of the client that held that lease.
    # Where the messages of cancelled jobs are, as (log index, index of the first body, properties). From format 9 on.
    message: tuple[int, int, dict[str, Any] | None] | None = None
    # The runs that completed the jobs, sorted by offset. A `part` may also have the runs of other jobs. From format 9.
    runs: tuple[RunFields, ...] = ()
    # The bytes that the outcome keeps on disk. The first outcome of a log entry counts the whole entry, and a `part`
    # has the size of its whole outcome. From format 13 on.
    size: int = 0

    def part(self, first: int, end: int) -> Outcome:
        """Return the part of this outcome that covers the jobs [first, end)."""
        # Everything that points at the first job moves by `shift`: its result, its dead letter, and the index of its
        # body, which is the second field of `message`.
        shift = first - self.first
        return self._replace(
            first=first,
            count=end - first,
            start=self.start + shift if self.is_per_job else self.start,
            dead_offset=self.dead_offset + shift if self.dead_offset >= 0 else -1,
            message=self.message and (self.message[0], self.message[1] + shift, self.message[2]),
        )


class Failure(NamedTuple):
    """An attempt that failed or was interrupted. `how` is "nacked", "rejected", "expired" or "interrupted"."""

    at_ms: int
    leased_ms: int
    attempt: int
    how: str
    owner: str  # The name of the client that held the message.
    reason: str


class StoredRun(NamedTuple):
    """The run of an attempt that has not completed its job.

    If the pool reported the run before it had ended, `open_ms` is the time of that report. Otherwise it is 0.
    """

    attempt: int
    owner: str
    run: RunFields
    open_ms: int
    saved_us: int = 0  # How long the attempt had run when it last saved its work. From disk format 10 on.


class SavedValues(NamedTuple):
    """The names of the values that a job has saved.

    The values are stored in a table under `first`, the job's offset when it saved its first value. The job's own offset
    changes if it dies and is retried.
    """

    first: int
    names: tuple[str, ...]
    stamp_ms: int = 0  # For the call of a study, when it last saved a value. From disk format 10 on.


class JobRecord(NamedTuple):
    """The failures, progress, log lines and saved values of the jobs [first, end)."""

    first: int
    end: int
    failures: tuple[Failure, ...] = ()
    error: bytes = b""  # The error of the last failure, in msgpack, as the consumer sent it.
    # The job's last progress report, as (fraction done, message, time of the report).
    progress: tuple[float, str, int] | None = None
    lines: tuple[str, ...] = ()  # The most recent log lines.
    dropped: int = 0  # The number of earlier log lines that were dropped.
    # For a job that was retried: (new queue, new offset minus old offset). The queue is None if the job was not dead.
    again: tuple[str | None, int] | None = None
    start: tuple[int, int] | None = None  # The (attempt, time) at which a consumer last reported starting the job.
    saved: SavedValues | None = None  # The values that the job has saved for its next attempt.
    interruptions: int = 0  # The number of interruptions since the job last saved a value.
    runs: tuple[StoredRun, ...] = ()  # From format 9 on.
