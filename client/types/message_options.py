"""The options of messages and jobs: when they are delivered, how they are retried, and which jobs they wait for.

`PROPERTIES` declares these options. The TypedDicts here repeat them for type checkers, and a test compares the two.
"""

__lazy_modules__ = ["penstock.client.types.moments"]

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, TypedDict

from ...common.errors import InvalidArgument, shown
from ...common.units import Duration, Moment
from ...protocol.incarnations import INCARNATIONS
from ...protocol.message_options import PROPERTIES
from .checks import check_list
from .guesses import refuse_option
from .job_ids import Parent, parse_array_id
from .moments import read_due

# These imports are slow. The annotations that name them are strings, so that `__annotations__` can list the options.
if TYPE_CHECKING:
    from uuid import UUID

    from .queues import QueueOptions

OnFailure = Literal["cancel", "release"]
Backoff = Literal["constant", "exponential"]
IfExists = Literal["error", "return", "join", "replace"]


class Jobs(Protocol):
    """A job or a job array, meaning any object whose `id` names jobs."""

    @property
    def id(self) -> str: ...


type After = Jobs | str | Iterable[Jobs | str]


class OwnRetryOptions(TypedDict, total=False):
    """The retry options of one message. An option that you omit is inherited from the queue.

    Attributes:
        max_failures: The number of failures after which the message becomes a dead letter. `None` means no limit.
        retry_delay: The delay before a retry.
        retry_backoff: `"constant"`, or `"exponential"` to double the delay after each failure.
        retry_delay_max: The longest delay with exponential backoff.
        retry_jitter: Shorten each delay by up to this many percent.
    """

    max_failures: int | None
    retry_delay: Duration | None
    retry_backoff: Backoff | None
    retry_delay_max: Duration | None
    retry_jitter: int | None


class RepeatableOptions(OwnRetryOptions, total=False):
    """The message options that the jobs of a schedule can also have.

    Attributes:
        priority: A number from 0 (the default) to 9. Higher priorities are delivered first.
        ttl: The duration after which a waiting message expires.
        tenant: The customer or group that the message belongs to: a string of 1 to 200 characters, an integer or a
            UUID. Tenants take turns in a queue with `fair_by="tenant"`.
    """

    priority: int
    ttl: Duration | None
    tenant: "str | int | UUID | None"  # noqa: UP037


class CommonOptions(RepeatableOptions, total=False):
    """The options that all messages of a batch share. Topics support only the retry options.

    Attributes:
        delay: The duration before the message can be delivered.
        due: The time before which the message is not delivered. It cannot be combined with `delay`.
        after: The jobs, job arrays or job ids that must finish first.
        on_failure: If one of those jobs does not succeed, `"cancel"` cancels this job, and `"release"` runs it anyway.
    """

    delay: Duration | None
    due: Moment | None
    after: After | None
    on_failure: OnFailure


class SendOptions(CommonOptions, total=False):
    """The options of one message. Topics support only the retry options.

    Attributes:
        priority: A number from 0 (the default) to 9. Higher priorities are delivered first, and messages of equal
            priority keep their order.
        delay: The duration before the message can be delivered.
        due: The time before which the message is not delivered. It cannot be combined with `delay`.
        ttl: The duration after which a waiting message expires. An expired message is never delivered.
        tenant: The customer or group that the message belongs to: a string of 1 to 200 characters, an integer or a
            UUID. Tenants take turns in a queue with `fair_by="tenant"`.
        id: A deduplication id of 1 to 200 characters. Another message with this id is refused with `AlreadyExists`
            while this message is unfinished, and for the queue's `unique` period after it was published.
        after: The jobs, job arrays or job ids that must finish first.
        on_failure: If one of those jobs does not succeed, `"cancel"` (the default) cancels this message, and
            `"release"` delivers it anyway.
        max_failures: The number of failures after which the message becomes a dead letter. `None` means no limit. All
            retry options default to the queue's values.
        retry_delay: The delay before a retry.
        retry_backoff: `"constant"`, or `"exponential"` to double the delay after each failure.
        retry_delay_max: The longest delay with exponential backoff.
        retry_jitter: Shorten each delay by up to this many percent.
    """

    id: str | None


class BatchOptions(CommonOptions, total=False):
    """The options of a batch of messages: the `SendOptions` except `id`, and the following keys.

    Attributes:
        ids: A deduplication id for each message. One id that is taken refuses the whole batch.
        delays: A delay for each message. It cannot be combined with `after`.
        dues: A due time for each message. It cannot be combined with `after`.
    """

    ids: Sequence[str] | None
    delays: Sequence[Duration] | None
    dues: Sequence[Moment] | None


class PoolOptions(TypedDict, total=False):
    """What a job needs from the pool that runs it. The job waits until a pool has enough resources.

    Attributes:
        ranks: The number of MPI ranks, for a collective task.
        cores: The cores for each rank.
        gpus: The GPUs for each rank.
        memory: The memory for each rank, in bytes or as a string such as `"4GiB"`. It is not enforced.
        time_limit: How long an attempt may run before it is killed and fails. It overrides the task's `time_limit`.
    """

    ranks: int | None
    cores: int | None
    gpus: int | None
    memory: int | str | None
    time_limit: Duration | None


class WorkOptions(PoolOptions, total=False):
    """The options that jobs have in addition to the options of messages. `JobOptions` describes them."""

    key: str | None
    headers: Mapping[str, Any] | None
    if_exists: IfExists
    create: "bool | QueueOptions"  # noqa: UP037


class JobOptions(SendOptions, WorkOptions, total=False):
    """The options of one job. They override the options of the task and of the queue.

    Attributes:
        priority: A number from 0 (the default) to 9. Higher priorities run first, and jobs of equal priority keep their
            order.
        delay: The duration before the job may start, such as `"10m"`.
        due: The time before which the job does not start: a `datetime`, seconds since 1970, or a string such as
            `"2030-01-31 18:00"`. A time in the past means now. It cannot be combined with `delay`.
        ttl: The duration after which a waiting job expires, even if it waits for other jobs. A running job goes on.
        tenant: The customer or group that the job belongs to: a string of 1 to 200 characters, an integer or a
            UUID. Tenants take turns in a queue with `fair_by="tenant"`.
        after: The parent jobs that must finish first, as jobs, job arrays or ids. They may be in other queues, and may
            have finished already.
        on_failure: If a parent does not succeed, `"cancel"` (the default) cancels this job, and `"release"` runs it
            anyway.
        id: A deduplication id of 1 to 200 characters. It stays taken while the job is unfinished, and for the queue's
            `unique` period.
        if_exists: What happens if the `id` is taken. `"error"` (the default) raises `AlreadyExists`. `"return"` returns
            the existing job. `"join"` returns it if it is unfinished, and otherwise submits a new job. `"replace"`
            cancels it if it is waiting; if it is leased or running, the new job runs after it. `"replace"` cannot be
            combined with `after`, and raises `AlreadyExists` for another user's unfinished job. If the id's job has
            another tenant, or only one of the two jobs has a tenant, every value raises `AlreadyExists`. They also
            raise it instead of returning or replacing a job of another task.
        max_failures: The number of failures after which the job is dead. `None` means no limit. The default of a queue
            is 5.
        retry_delay: The delay before a retry.
        retry_backoff: `"constant"`, or `"exponential"` to double the delay after each failure.
        retry_delay_max: The longest delay with exponential backoff.
        retry_jitter: Shorten each delay by up to this many percent, so that jobs that failed together do not return
            together.
        time_limit: How long an attempt may run before the pool kills it. This counts as a failure.
        ranks: The number of MPI ranks, for a collective task.
        cores: The cores for each rank. The job's numerical libraries use this many threads.
        gpus: The GPUs for each rank.
        memory: The memory for each rank, in bytes or as a string such as `"4GiB"`. Pools use it to place jobs, but do
            not enforce it.
        key: The ordering key. A queue with `ordered_by="key"` runs one job of each key at a time.
        headers: A dictionary of your own metadata, with string keys.
        create: If true, create the queue if it is missing. A dictionary gives its `QueueOptions`. Tasks always create
            their queue.
    """


class ArrayOptions(BatchOptions, WorkOptions, total=False):
    """The options of many jobs: the `JobOptions` except `id`, which apply to all jobs, and the following keys.

    Attributes:
        ids: A deduplication id for each job. With `if_exists="return"` or `"join"`, only the missing jobs are
            submitted.
        delays: A delay for each job.
        dues: A due time for each job.
        afters: The parents of each job, in the form of `after`, or `None` for a job without parents.
        needs: A dictionary or `None` for each job, with any of `ranks`, `cores`, `gpus`, `memory` and `time_limit`.
            Missing keys fall back to the options for all jobs.
        labels: A dictionary or a data frame's row for each job. Tables of results show these values, but the task does
            not get them.
        once: An idempotency key of up to 90 characters. If the same user repeats the call with this key within 24
            hours, only the missing jobs are submitted. It cannot be combined with `ids`.
    """

    afters: Sequence[After | None] | None
    needs: Sequence[PoolOptions | None] | None
    labels: Any
    once: str | None


class Shape(NamedTuple):
    """The send options that the messages of one batch share.

    `args` has the options as request arguments. If each message has its own delay or due time, `clock` names that
    argument: "delay_ms" or "due_ms". Otherwise `clock` is "".
    """

    args: Mapping[str, Any]
    clock: str = ""


class Properties(NamedTuple):
    """The packed options of one message: the options shared with its batch, its own delay or due time, and its id."""

    shape: Shape
    time_ms: int
    id: str | None


CLOCKS = ("delay_ms", "due_ms")
# maps each option that takes one value per message to the option for a single message
SINGULAR_OPTIONS = {"ids": "id", "delays": "delay", "dues": "due"}
# The options that the producer's methods accept, for the errors that list them.
SEND_OPTIONS = ("headers", "key", *PROPERTIES, "once")
SEND_MANY_OPTIONS = ("headers", "key", *(name for name in PROPERTIES if name != "id"), *SINGULAR_OPTIONS)
SEND_ALL_OPTIONS = ("headers", "key", *(name for name in PROPERTIES if name != "id"), "once", "timeout")


def pack_properties(options: Mapping[str, Any]) -> Properties | None:
    """Pack the options of one message, or return None if all have their defaults. Raises InvalidArgument."""
    args = _pack(read_due(options), SEND_OPTIONS)
    id = args.pop("ids", None)
    # Messages that differ only in their delay or due time can share a batch. The exception is messages with parent
    # jobs, whose batch can have only one delay or due time.
    clock = "" if "after" in args else next((name for name in CLOCKS if name in args), "")
    time_ms = args.pop(clock, 0)
    return Properties(Shape(args, clock), time_ms, id) if args or clock or id is not None else None


def pack_batch(options: Mapping[str, Any], count: int, accepted: Collection[str] = SEND_MANY_OPTIONS) -> dict[str, Any]:
    """Pack the options of a batch of `count` messages into request arguments. Raises InvalidArgument.

    `accepted` has the names of the options that the calling method allows.
    """
    args: dict[str, Any] = {}
    options = read_due(options)  # This parses due times that are strings.
    # Pack the options that have one value per message, such as `ids`, with the rules of their singular forms.
    for name, singular in SINGULAR_OPTIONS.items():
        if options.get(name) is not None:
            values = check_list(options[name], name, "one for each")
            if len(values) != count:
                raise InvalidArgument(f"{len(values)} {name} for {count} bodies", "give one for each body")
            args[PROPERTIES[singular].name] = [PROPERTIES[singular].item_kind.pack(value, singular) for value in values]

    time_options = [name for name in ("delay", "due", "delays", "dues") if options.get(name) is not None]
    if len(time_options) > 1:
        raise InvalidArgument(f"{time_options[0]} and {time_options[1]} are both given", "give one of them")

    # The other options apply to the whole batch.
    shared = {name: value for name, value in options.items() if name not in SINGULAR_OPTIONS}
    return args | _pack(shared, accepted)


def _pack(options: Mapping[str, Any], accepted: Collection[str]) -> dict[str, Any]:
    """Pack options into request arguments, omitting default values. `accepted` has all options of the user's call."""
    args: dict[str, Any] = {}
    for name, value in options.items():
        if name not in PROPERTIES or name not in accepted:
            refuse_option(name, "Producer.send", accepted)
        # `option.name` is the name in the request, and `item_kind` validates and converts the value.
        option = PROPERTIES[name]
        if value is None and not option.item_kind.fits(None):
            continue  # None is the same as omitting the option, unless it is a valid value
        if name == "after":
            args |= after_args(value)
        elif (packed := option.item_kind.pack(value, name)) is None or packed != option.default:
            args[option.name] = packed  # an explicit None, such as "no limit", is always sent

    if options.get("delay") is not None and options.get("due") is not None:
        raise InvalidArgument("delay and due are both given", "give one of them")
    if "on_failure" in args and options.get("after") is None:
        raise InvalidArgument("on_failure is given, and after is not", "name the jobs that this one waits for")
    return args


def parents_of(value: After | None, name: str = "after") -> list[Parent]:
    """Return the jobs and arrays in the option `after` as `Parent` objects. Raises InvalidArgument.

    `value` is None, one parent, or an iterable of parents. A parent is an id, or an object with `job_id` (such as a
    future) or `id`. `name` is the option's name in errors.
    """
    # Look for `job_id` on the class, so that the test does not evaluate a property.
    is_single = isinstance(value, str) or hasattr(type(value), "job_id") or hasattr(value, "id")
    if is_single:
        parents: Any = [value]
    else:
        parents = () if value is None else value
    valid_parents: list[Parent] = []
    if not isinstance(parents, Iterable):
        raise InvalidArgument(f"{name} is {shown(value)}", "give jobs, or ids of jobs")

    for parent in parents:
        # An object with `_as_parent` also knows its queue's incarnation, which tells the queue from an earlier queue
        # with the same name.
        if hasattr(type(parent), "_as_parent"):
            parent = parent._as_parent()
        elif not isinstance(parent, Parent):
            attribute = "job_id" if hasattr(type(parent), "job_id") else "id"
            id = parent if isinstance(parent, str) else getattr(parent, attribute, None)
            if not isinstance(id, str):
                raise InvalidArgument(f"{name} has {shown(parent)}", "give jobs, or ids of jobs")
            parent = Parent(id, None)
        if parent.id:  # An empty job array has nothing to wait for.
            valid_parents.append(parent)
    return valid_parents


def after_args(value: After, what: str = "after") -> dict[str, Any]:
    """Return the request arguments that name these parents, or {} if there are none. Raises InvalidArgument.

    `what` is the option's name in errors. An incarnation is a string that tells a queue from an earlier queue with the
    same name.
    """
    packed: list[list[Any]] = []  # [queue, first offset, count] for each range of parents
    incarnations: dict[tuple[str, str], None] = {}  # an ordered set of (queue, incarnation)
    for id, incarnation in parents_of(value, what):
        queue, spans = parse_array_id(id)
        if incarnation is not None:
            incarnations[queue, incarnation] = None
        for first, count in spans:
            # Extend the previous range if this range continues it.
            if packed and packed[-1][0] == queue and packed[-1][1] + packed[-1][2] == first:
                packed[-1][2] += count
            else:
                packed.append([queue, first, count])

    # Leave out the arguments that are empty.
    return {name: items for name, items in (("after", packed), (INCARNATIONS, (*incarnations,))) if items}
