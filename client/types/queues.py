"""The options and descriptions of queues, topics and tables.

`OPTIONS` declares the options. This module repeats them for type checkers, as keys of TypedDicts and as attributes of
the info classes, and a test compares the two.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypedDict

from ...common.units import Duration
from ...protocol.queue_options import OPTIONS, REJECT, TABLE
from .histogram import Histogram
from .older_pickles import load_older_pickles

Size = int | str


class RetryOptions(TypedDict, total=False):
    """The retry options of a queue or topic. `QueueOptions` describes them."""

    max_failures: int | None
    retry_delay: Duration
    retry_backoff: Literal["constant", "exponential"]
    retry_delay_max: Duration
    retry_jitter: int


class CommonOptions(RetryOptions, total=False):
    """The changeable options that queues and topics share. `QueueOptions` describes them."""

    max_message: Size | None


class ChangeableQueueOptions(CommonOptions, total=False):
    """The `QueueOptions` that `Client.configure` can change, which are all except `ordered_by`."""

    max_messages: int | None
    max_bytes: Size | None
    overflow: Literal["reject", "drop_oldest"]
    rate: str | None
    max_leased: int | None
    result_ttl: Duration
    keep_results: Size | None
    unique: Duration
    max_kept_arguments: int | str
    result_queue: str | None
    fair_by: Literal["user", "tenant"] | None
    max_leased_per_tenant: int | None


class ChangeableTopicOptions(CommonOptions, total=False):
    """The `TopicOptions` that `Client.configure` can change, which are all except `ordered_by`."""

    retention: Duration | None
    retention_bytes: Size | None
    retention_messages: int | None


class QueueOptions(ChangeableQueueOptions, total=False):
    """The options of a queue. A limit of `None` means no limit, which is the default unless stated otherwise.

    Attributes:
        max_failures: The number of failures after which a message moves to the queue `NAME.dead`. The default is 5.
        retry_delay: The delay before a retry. The default is 0.
        retry_backoff: `"constant"` (the default), or `"exponential"` to double the delay after each failure.
            Exponential backoff starts at `retry_delay`, or at 1 second if that is 0.
        retry_delay_max: The longest delay with exponential backoff. The default is 1 hour.
        retry_jitter: Shorten each delay by up to this many percent, to spread out the retries. The default is 0.
        rate: The rate limit for deliveries, such as `"100/s"` or `"10/m"`. Deliveries are spread evenly.
        max_leased: The maximum number of messages that all consumers together may hold at once.
        max_messages: The maximum number of unfinished messages.
        max_bytes: The maximum total size of the unfinished messages, such as `"1GiB"`.
        overflow: What happens at those two limits. `"reject"` (the default) refuses the whole batch with `QueueFull`.
            `"drop_oldest"` expires the messages that have waited longest.
        max_message: The maximum size of one message body.
        result_ttl: How long the outcomes of jobs are kept at least. The default is 1 day. If you set it without
            `keep_results`, they are deleted at that age. A dead job is kept as long as its dead letter, and a result as
            long as an unfinished job depends on it. For the jobs of an array, the time counts from the end of its last
            job.
        keep_results: The size up to which the queue keeps its newest outcomes beyond `result_ttl`, or `None` to keep
            none. The default is 1 GiB, and `None` if you set `result_ttl`. A job counts as 1 KiB at least. Arrays are
            dropped whole. If the broker's disk runs short, the queue keeps less.
        unique: How long a deduplication id stays taken after publishing. The default is 1 day. An id is always taken
            while its message is unfinished.
        max_kept_arguments: The largest arguments that a job keeps after it is done or cancelled, up to 16 MiB. The
            default is 1 KiB. Of larger arguments, only the small values appear in a CSV file, and the job cannot run
            again. Those small values may have 2 KiB together.
        result_queue: A queue to which each result is also appended, with the job's id in the header `penstock-job`.
            Give that queue no limits, because completions are refused while it is full.
        fair_by: `"tenant"` or `"user"`, to share the workers' time equally among tenants or submitters. Tenants are
            named by the jobs' `tenant` option, and `"user"` needs a broker with users. Priorities then order only the
            jobs of one user or tenant. It cannot be combined with `ordered_by`.
        max_leased_per_tenant: Like `max_leased`, but for each user or tenant. It needs `fair_by`.
        ordered_by: With `"key"`, only one message of each key is leased at a time, oldest first. A failed message
            blocks its key until it is done or dead. The queue then has no priorities. This option cannot be changed
            later.
    """

    ordered_by: Literal["key"] | None


class TopicOptions(ChangeableTopicOptions, total=False):
    """The options of a topic. A limit of `None` means no limit, which is the default unless stated otherwise.

    The first retention limit that is reached applies. Retention does not wait for consumers, so a group that falls
    behind misses the deleted messages.

    Attributes:
        retention: Delete messages that are older than this duration, such as `"7d"`.
        retention_bytes: Delete the oldest messages beyond this total size, such as `"1GiB"`.
        retention_messages: Delete the oldest messages beyond this number.
        max_message: The maximum size of one message body.
        max_failures: The number of failures in a group after which a message becomes a dead letter. The default is 5.
        retry_delay: The delay before a retry. The default is 0.
        retry_backoff: `"constant"` (the default), or `"exponential"` to double the delay after each failure.
        retry_delay_max: The longest delay with exponential backoff. The default is 1 hour.
        retry_jitter: Shorten each delay by up to this many percent. The default is 0.
        ordered_by: With `"key"`, each group works on one message of each key at a time. This option cannot be changed
            later.
    """

    ordered_by: Literal["key"] | None


class TableOptions(TypedDict, total=False):
    """The options of a table. A limit of `None` means no limit, which is the default unless stated otherwise.

    Attributes:
        max_rows: The maximum number of rows. Changes beyond it are refused with `QueueFull`.
        max_bytes: The maximum total size of the rows, such as `"1GiB"`. Changes beyond it are refused with `QueueFull`.
        max_value: The maximum size of one value, up to 16 MiB. The default is 1 MiB.
        ttl: Delete each row that has not been written for this duration.
    """

    max_rows: int | None
    max_bytes: Size | None
    max_value: Size
    ttl: Duration | None


class AnyOptions(ChangeableQueueOptions, ChangeableTopicOptions, TableOptions, total=False):
    """All options that `Client.configure` can change on a queue, topic or table."""


@load_older_pickles
@dataclass(frozen=True, slots=True)
class GroupInfo:
    """The message counts of one consumer group of a topic.

    Attributes:
        name: The name of the group.
        ready: The number of messages that can be delivered now.
        delayed: The number of messages whose time has not come.
        waiting: The number of messages that wait for their parent jobs.
        leased: The number of messages that consumers hold.
        done: The number of acked messages.
        dead: The number of times that a message became a dead letter. A retry does not lower it.
        floor: The offset below which all messages are done.
        lag: The number of unfinished messages: ready, delayed, waiting or leased.
        oldest_ms: The age in milliseconds of the oldest unfinished message, or `None` if there is none.
        dead_letters: The number of the group's dead letters that are in the queue `NAME.dead` now. It is `None` in the
            result of a call that changes the topic or the group, and if the broker is older than 0.11.0.
    """

    name: str
    ready: int
    delayed: int
    waiting: int
    leased: int
    done: int
    dead: int
    floor: int
    lag: int
    oldest_ms: int | None
    dead_letters: int | None = field(default=None, compare=False)

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> GroupInfo:
        """Build an instance from the broker's reply. For internal use."""
        return cls(**{name: body[name] for name in cls.__slots__ if name in body})


@dataclass(frozen=True, slots=True)
class TenantInfo:
    """The unfinished jobs of one user or tenant in a fair queue.

    Attributes:
        name: The name of the user or tenant. It is empty for the jobs that have none.
        waiting: The number of jobs that are ready, delayed, or waiting for their parents.
        leased: The number of jobs that consumers hold.
    """

    name: str
    waiting: int
    leased: int


class _OptionAttribute[T]:
    """A descriptor that exposes one entry of `options` as an attribute of the same name."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name
        self.__doc__ = OPTIONS[name].help

    def __get__(self, info: Any, owner: type) -> T:
        # An old pickle may lack the option. A broker that lacks `keep_results` keeps no older results.
        default = None if self._name == "keep_results" else OPTIONS[self._name].default
        value: T = info.options.get(self._name, default)
        return value


@load_older_pickles
@dataclass(frozen=True, slots=True)
class Info:
    """The fields that `QueueInfo` and `TopicInfo` share. The docstrings of those two classes describe each field."""

    name: str
    kind: str
    options: dict[str, Any]
    paused: bool
    created_ms: int
    ready: int
    delayed: int
    waiting: int
    leased: int
    done: int
    dead: int
    bytes: int
    oldest_ms: int | None
    next: int
    first: int
    groups: tuple[GroupInfo, ...]
    dead_letters: int = 0
    consumers: int | None = field(default=None, compare=False)
    wait_seconds: Histogram | None = field(default=None, compare=False)
    run_seconds: Histogram | None = field(default=None, compare=False)
    outcomes: dict[str, int] | None = field(default=None, compare=False)
    tenants: tuple[TenantInfo, ...] | None = field(default=None, compare=False)
    tenant_count: int | None = field(default=None, compare=False)
    blocking_key: str | None = field(default=None, compare=False)
    overrides: tuple[str, ...] = field(default=(), compare=False)
    notes: tuple[str, ...] = field(default=(), compare=False)

    max_message = _OptionAttribute[int | None]()
    ordered_by = _OptionAttribute[str | None]()
    max_failures = _OptionAttribute[int | None]()
    retry_delay_ms = _OptionAttribute[int]()
    retry_backoff = _OptionAttribute[str]()
    retry_delay_max_ms = _OptionAttribute[int]()
    retry_jitter = _OptionAttribute[int]()

    @property
    def unfinished(self) -> int:
        """The number of messages that are ready, delayed, waiting for their parents, or leased."""
        return self.ready + self.delayed + self.waiting + self.leased


class QueueInfo(Info):
    """The description of a queue: its options, and counts such as `ready`, `leased`, `done` and `dead`.

    Each of the `QueueOptions` is an attribute. Durations are in milliseconds, and their names end in `_ms`.
    `wait_seconds`, `run_seconds` and `outcomes` count from the start of the answering node, and only `Client.describe`
    fills them in.

    `tenants`, `tenant_count` and `blocking_key` also come only from `Client.describe`, and need the right `read`.

    Attributes:
        name: The name of the queue.
        kind: Always `"queue"`.
        options: The options, with sizes in bytes, durations in milliseconds, and `None` for no limit. Each option is
            also an attribute.
        paused: Whether delivery is paused.
        created_ms: The creation time, in milliseconds since 1970.
        ready: The number of messages that can be delivered now.
        delayed: The number of messages whose time has not come.
        waiting: The number of messages that wait for their parent jobs.
        leased: The number of messages that consumers hold.
        done: The number of messages that were ever done.
        dead: The number of messages that ever became dead letters.
        bytes: The total size of the unfinished messages. It is an estimate unless the queue has `max_bytes`.
        oldest_ms: The age in milliseconds of the oldest unfinished message, or `None` if there is none.
        next: The offset that the next message will get.
        first: The offset of the oldest stored message.
        dead_letters: The number of dead letters currently in the queue `NAME.dead`.
        consumers: The number of clients that hold or wait for messages. Only `Client.describe` on the primary fills it
            in.
        wait_seconds: A histogram of how long jobs were ready before a consumer got them.
        run_seconds: A histogram of how long consumers held jobs before settling them.
        outcomes: How many jobs ended as `"done"`, `"dead"`, `"cancelled"` and `"expired"`.
        tenants: In a fair queue, the 100 users or tenants with the most unfinished jobs, as `TenantInfo` objects. It is
            `None` for other queues, and while the broker is still counting a very long backlog after a restart.
        tenant_count: The number of users or tenants with unfinished jobs, or `None` if `tenants` is `None`.
        blocking_key: If so many messages wait for their keys that no new messages are delivered, the key that most of
            them wait for. Otherwise `None`.
        overrides: The retry options that are set on the queue and override the options of tasks, as keys of `options`.
        notes: In the result of `Client.configure`, sentences that say which existing data keeps an old time.
    """

    __slots__ = ()

    max_messages = _OptionAttribute[int | None]()
    max_bytes = _OptionAttribute[int | None]()
    overflow = _OptionAttribute[str]()
    rate = _OptionAttribute[tuple[int, int] | None]()
    max_leased = _OptionAttribute[int | None]()
    result_ttl_ms = _OptionAttribute[int]()
    keep_results = _OptionAttribute[int | None]()
    unique_ms = _OptionAttribute[int]()
    max_kept_arguments = _OptionAttribute[int]()
    result_queue = _OptionAttribute[str | None]()
    fair_by = _OptionAttribute[str | None]()
    max_leased_per_tenant = _OptionAttribute[int | None]()

    @property
    def fullness(self) -> float | None:
        """The used fraction of the queue's size limits, from 0 to 1, or `None` if the queue never refuses messages."""
        if self.overflow != REJECT:
            return None
        limits = ((self.unfinished, self.max_messages), (self.bytes, self.max_bytes))
        return max((used / limit for used, limit in limits if limit is not None), default=None)


class TopicInfo(Info):
    """The description of a topic: its options, its `groups`, and counts that are summed over the groups.

    Each of the `TopicOptions` is an attribute. Durations are in milliseconds, and their names end in `_ms`.

    Attributes:
        name: The name of the topic.
        kind: Always `"topic"`.
        options: The options, with sizes in bytes, durations in milliseconds, and `None` for no limit. Each option is
            also an attribute.
        paused: Whether delivery is paused.
        created_ms: The creation time, in milliseconds since 1970.
        ready: The number of messages that can be delivered now.
        delayed: The number of messages whose time has not come.
        waiting: The number of messages that wait for their parent jobs.
        leased: The number of messages that consumers hold.
        done: The number of messages that were ever done.
        dead: The number of messages that ever became dead letters.
        bytes: The total size of the stored messages.
        oldest_ms: The age in milliseconds of the oldest unfinished message, or `None` if there is none.
        next: The offset that the next message will get.
        first: The offset of the oldest stored message.
        groups: The consumer groups of a topic.
        dead_letters: The number of dead letters currently in the queue `NAME.dead`.
        consumers: The number of clients that hold or wait for messages. Only `Client.describe` on the primary fills it
            in.
        blocking_key: If so many messages wait for their keys that no new messages are delivered, the key that most of
            them wait for. Otherwise `None`.
        notes: In the result of `Client.configure`, sentences that say which existing data keeps an old time.
    """

    __slots__ = ()

    retention_ms = _OptionAttribute[int | None]()
    retention_bytes = _OptionAttribute[int | None]()
    retention_messages = _OptionAttribute[int | None]()

    @property
    def lag(self) -> int:
        """The number of unfinished messages in the group that is furthest behind."""
        return max((group.lag for group in self.groups), default=0)


@load_older_pickles
@dataclass(frozen=True, slots=True)
class TableInfo:
    """The description of a table.

    Attributes:
        name: The name of the table.
        kind: Always `"table"`.
        options: The options, with sizes in bytes, durations in milliseconds, and `None` for no limit. Each option is
            also an attribute.
        created_ms: The creation time, in milliseconds since 1970.
        rows: The number of rows.
        bytes: The total size of the keys and values.
        notes: In the result of `Client.configure`, sentences that say which existing data keeps an old time.
    """

    name: str
    kind: str
    options: dict[str, Any]
    created_ms: int
    rows: int
    bytes: int
    notes: tuple[str, ...] = field(default=(), compare=False)

    max_rows = _OptionAttribute[int | None]()
    max_bytes = _OptionAttribute[int | None]()
    max_value = _OptionAttribute[int]()
    ttl_ms = _OptionAttribute[int | None]()

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> TableInfo:
        """Build an instance from the broker's reply. For internal use."""
        fields = {name: body[name] for name in cls.__slots__ if name != "notes"}
        return cls(**{**fields, "options": dict(body["options"]), "notes": tuple(body.get("notes", ()))})


def info_from_body(body: Mapping[str, Any]) -> QueueInfo | TopicInfo | Any:
    """Build a QueueInfo, TopicInfo or TableInfo from a reply.

    The annotation has Any in place of TableInfo, so that callers can use queue attributes without narrowing the type.
    """
    if body["kind"] == TABLE:
        return TableInfo.from_body(body)
    # Copy the fields that the reply has, and then convert those that are not plain values.
    fields = {name: body[name] for name in Info.__slots__ if name in body and name != "groups"}
    fields["options"] = dict(body["options"])
    fields |= {name: Histogram.from_body(body[name]) for name in ("wait_seconds", "run_seconds") if name in body}
    fields |= {name: tuple(body.get(name, ())) for name in ("overrides", "notes")}
    if "tenants" in body:
        fields["tenants"] = tuple(TenantInfo(*row) for row in body["tenants"])

    groups = tuple(GroupInfo.from_body(group) for group in body["groups"])
    info_class = TopicInfo if body["kind"] == "topic" else QueueInfo
    return info_class(**fields, groups=groups)


def count_unfinished(body: Mapping[str, Any]) -> int:
    """Return the number of unfinished messages, given the reply to `describe`."""
    return sum(int(body[count]) for count in ("ready", "delayed", "waiting", "leased"))


def has_room(body: Mapping[str, Any], messages: int) -> bool:
    """Return whether the queue's limits allow this many more messages, given the reply to `describe`."""
    options = body["options"]
    fits = options.get("max_messages") is None or count_unfinished(body) + messages <= options["max_messages"]
    return fits and (options.get("max_bytes") is None or body["bytes"] < options["max_bytes"])
