"""Declares the options of queues, topics and tables, as the fields of `Options`.

To add an option:

1. Add a field to `Options`, with its stored type and default, the object types that have it, its validator and its help
   text. The name of a duration ends in `_ms`; users see the name without that suffix.
2. Add it to `client/types/queues.py` for type checkers, both as an argument and as an attribute of the info class.
3. Use it where it takes effect, as `queue.options.NAME`.

Everything else is derived: validation, packing, command-line flags, the tests' invalid requests, and the table in
docs/reference/protocol.md (a test prints the new table).
"""

import re
from collections.abc import Collection, Mapping
from functools import partial
from types import NoneType
from typing import Annotated, Any, NamedTuple, get_args, get_type_hints

from ..common.errors import InvalidArgument, shown
from ..common.units import duration_text
from .access import PUSH
from .kinds import Bytes, Integer, Kind, Milliseconds, Nullable, OneOf, QueueName, Rate
from .limits import DELAY_MAX_MS, KEPT_ARGUMENTS_MAX, VALUE_MAX
from .refusal_texts import describe_unknown

QUEUE = "queue"
TOPIC = "topic"
TABLE = "table"
INTERNAL_PREFIX = "penstock."  # The names of the broker's own tables start with this string.
# Who takes turns in a fair queue.
BY_USER = "user"
BY_TENANT = "tenant"
# What a queue can do when it is full.
REJECT = "reject"
DROP_OLDEST = "drop_oldest"
KEEP_RESULTS = "keep_results"
# Why a queue has dropped results that it had kept beyond their TTL.
BY_SIZE = "size"
BY_DISK = "disk"


class Option(NamedTuple):
    """The declaration of one option.

    `of` lists which of queue, topic and table have the option. `fixed` is true if it cannot be changed after creation.
    `on_messages` is true if a message can override it.
    """

    of: tuple[str, ...]
    kind: Kind
    help: str
    fixed: bool = False
    on_messages: bool = False
    # `name` and `default` are filled in from the field of `Options` that declares the option.
    name: str = ""  # The option's name on the wire.
    default: Any = None

    @property
    def user_name(self) -> str:
        return self.name.removesuffix("_ms")


_queue, _topic, _table = (partial(Option, (of,)) for of in (QUEUE, TOPIC, TABLE))
_both = partial(Option, (QUEUE, TOPIC))
_bounded = partial(Option, (QUEUE, TABLE))
_retry = partial(_both, on_messages=True)


class Options(NamedTuple):
    """The options of a queue, topic or table, as the broker stores them. Sizes are in bytes, and times in ms."""

    max_messages: Annotated[int | None, _queue(Integer(1), "Maximum number of messages.")] = None
    max_bytes: Annotated[int | None, _bounded(Bytes(1), "Maximum size of all unfinished messages or rows.")] = None
    overflow: Annotated[str, _queue(OneOf(REJECT, DROP_OLDEST), "What happens when the queue is full.")] = REJECT
    max_message: Annotated[int | None, _both(Bytes(1), "Maximum size of a message body.")] = None
    rate: Annotated[tuple[int, int] | None, _queue(Rate(), "Maximum delivery rate, such as 100/s.")] = None
    max_leased: Annotated[int | None, _queue(Integer(1), "Maximum number of messages leased at a time.")] = None
    ordered_by: Annotated[
        str | None, _both(OneOf("key"), "Deliver messages with the same key one at a time, in order.", fixed=True)
    ] = None
    max_failures: Annotated[
        int | None, _retry(Integer(1), "Number of failures after which a message becomes a dead letter.")
    ] = 5
    retry_delay_ms: Annotated[
        int, _retry(Milliseconds(0, DELAY_MAX_MS), "Delay before a failed message is retried.")
    ] = 0
    retry_backoff: Annotated[
        str, _retry(OneOf("constant", "exponential"), "Whether the retry delay is constant or grows.")
    ] = "constant"
    retry_delay_max_ms: Annotated[int, _retry(Milliseconds(0, DELAY_MAX_MS), "Upper limit for the retry delay.")] = (
        3_600_000
    )
    retry_jitter: Annotated[int, _retry(Integer(0, 100), "Random part of the retry delay, in percent.")] = 0
    result_ttl_ms: Annotated[int, _queue(Milliseconds(0), "How long outcomes of jobs are kept at least.")] = 86_400_000
    keep_results: Annotated[
        int | None, _queue(Bytes(1), "Size up to which older outcomes stay too. Setting result_ttl turns it off.")
    ] = 1 << 30
    unique_ms: Annotated[int, _queue(Milliseconds(0), "How long a deduplication id is remembered.")] = 86_400_000
    result_queue: Annotated[str | None, _queue(QueueName(PUSH), "Queue to which job results are also published.")] = (
        None
    )
    max_kept_arguments: Annotated[
        int, _queue(Bytes(0, KEPT_ARGUMENTS_MAX), "Maximum size of the arguments that a finished job keeps.")
    ] = 1 << 10
    fair_by: Annotated[
        str | None, _queue(OneOf(BY_USER, BY_TENANT), "Share the workers' time equally among users or tenants.")
    ] = None
    max_leased_per_tenant: Annotated[
        int | None, _queue(Integer(1), "Maximum number of leased messages of one user or tenant in a fair queue.")
    ] = None
    retention_ms: Annotated[int | None, _topic(Milliseconds(1), "Age at which messages are deleted.")] = None
    retention_bytes: Annotated[
        int | None, _topic(Bytes(1), "Total size above which the oldest messages are deleted.")
    ] = None
    retention_messages: Annotated[
        int | None, _topic(Integer(1), "Number of messages above which the oldest are deleted.")
    ] = None
    max_rows: Annotated[int | None, _table(Integer(1), "Maximum number of rows.")] = None
    max_value: Annotated[int, _table(Bytes(1, VALUE_MAX), "Maximum size of a row's value.")] = 1 << 20
    ttl_ms: Annotated[int | None, _table(Milliseconds(1, DELAY_MAX_MS), "Time after which rows expire.")] = None


def _collect_options() -> dict[str, Option]:
    options = {}
    for name, hint in get_type_hints(Options, include_extras=True).items():
        type_, option = get_args(hint)
        kind = Nullable(option.kind) if NoneType in get_args(type_) else option.kind
        options[name] = option._replace(name=name, kind=kind, default=Options._field_defaults[name])
    return options


OPTIONS = _collect_options()
BY_USER_NAME = {option.user_name: option for option in OPTIONS.values()}
RETRY_OPTIONS = tuple(name for name, option in OPTIONS.items() if option.on_messages)
# The options that a stored queue row leaves out if they are unused.
NEW_OPTIONS = ("max_kept_arguments", "fair_by", "max_leased_per_tenant")
_WRONG_KIND_HINTS = {
    QUEUE: "a queue keeps a message until it is done",
    TOPIC: "a topic is limited by its retention, and each group reads at its own pace",
    TABLE: "a table has rows, and no messages",
}


def pack_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Convert options from the user's form to their wire format. Raises InvalidArgument for an invalid option."""
    packed: dict[str, Any] = {}
    for name, user_value in options.items():
        option = get_option(name)
        packed[option.name] = option.kind.pack(user_value, name)
    return packed


def get_option(name: object) -> Option:
    """Return the option that users know by this name. Raises InvalidArgument."""
    if not isinstance(name, str) or name not in BY_USER_NAME:
        from .option_hints import explain_option  # Only errors need this table.

        raise InvalidArgument(f"there is no option {shown(name)}", explain_option(str(name), "", BY_USER_NAME))
    return BY_USER_NAME[name]


def get_changeable_options(kind: str) -> dict[str, Option]:
    """Return the options of a queue, topic or table that `configure` can change, by their wire names."""
    return {name: option for name, option in OPTIONS.items() if kind in option.of and not option.fixed}


def has_all_options(options: Mapping[str, Any]) -> bool:
    """Return whether these are all the options of a queue that can be changed. `keep_results` may be missing."""
    return options.keys() >= get_changeable_options(QUEUE).keys() - {KEEP_RESULTS}


def option_text(name: str, value: Any) -> str:
    """Return a packed option as users write it, such as `rate=30/m` or `retry_delay=10m`."""
    if value is not None and name.endswith("_ms"):
        value = duration_text(value)
    elif value is not None and name == "rate":
        value = f"{value[0]}/{re.sub('^1(?=[a-z]+$)', '', duration_text(value[1]))}"
    return f"{OPTIONS[name].user_name}={value}"


def is_same(name: str, first: Any, second: Any) -> bool:
    """Return whether two packed values of an option mean the same."""
    if name == "rate" and first is not None and second is not None:
        return bool(first[0] * second[1] == second[0] * first[1])
    return bool(first == second)


def options_of(options: Options, kind: str) -> dict[str, Any]:
    """Return the options that apply to this type of object (queue, topic or table), as a dictionary."""
    return {name: value for name, value in options._asdict().items() if kind in OPTIONS[name].of}


def change_options(options: Options, changes: Mapping[str, Any], unset: Collection[str] = ()) -> Options:
    """Return the options with these changes. `unset` names the changes that restore a default.

    A user who sets `result_ttl` wants results to be deleted then. So that turns `keep_results` off, unless it is given
    too. Unsetting `result_ttl` turns it on again.
    """
    options = options._replace(**changes)
    is_size_given = KEEP_RESULTS in changes and KEEP_RESULTS not in unset
    if is_size_given or changes.keys().isdisjoint((KEEP_RESULTS, "result_ttl_ms")):
        return options
    if "result_ttl_ms" not in changes:  # Only `keep_results` is unset.
        return options._replace(keep_results=imply_keep_results(options.result_ttl_ms))
    if "result_ttl_ms" in unset:
        return options._replace(keep_results=options.keep_results or OPTIONS[KEEP_RESULTS].default)
    return options._replace(keep_results=None)


def imply_keep_results(result_ttl_ms: int | None) -> int | None:
    """Return the `keep_results` of a queue that was stored without it. Only the default TTL counts as not set."""
    size: int = OPTIONS[KEEP_RESULTS].default
    return size if result_ttl_ms in (None, OPTIONS["result_ttl_ms"].default) else None


def lacks_declared_ttl(stored: Mapping[str, Any], declared: Mapping[str, Any]) -> bool:
    """Return whether a declaration asks for deletion after the default TTL, but the queue treats that TTL as not set.

    Until 0.10.0, a queue did not store the difference. The declaration must be applied, or results would stay.
    """
    defaults = {name: OPTIONS[name].default for name in ("result_ttl_ms", KEEP_RESULTS)}
    is_declared = declared.get("result_ttl_ms") == defaults["result_ttl_ms"] and KEEP_RESULTS not in declared
    return is_declared and all(stored.get(name) == value for name, value in defaults.items())


def omit_implied(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options to store, without `keep_results` if `result_ttl_ms` implies it."""
    implied_size = imply_keep_results(options.get("result_ttl_ms"))
    return {name: value for name, value in options.items() if name != KEEP_RESULTS or value != implied_size}


def read_options(stored: Mapping[str, Any]) -> Options:
    """Return the options of a queue from the result of `omit_implied`."""
    return Options(**{KEEP_RESULTS: imply_keep_results(stored.get("result_ttl_ms")), **stored})


def check_options(options: Mapping[str, Any], kind: str | None = None) -> dict[str, Any]:
    """Validate options from a request, and return a copy. Raises InvalidArgument for an invalid option.

    `kind` is "queue", "topic" or "table", if that is known.
    """
    for name, value in options.items():
        option = OPTIONS.get(name)
        if option is None:
            raise InvalidArgument(describe_unknown("option", name), f"options are {', '.join(OPTIONS)}")
        if kind is not None and kind not in option.of and value is not None:
            raise InvalidArgument(f"option {name} is for {option.of[0]}s", _WRONG_KIND_HINTS[kind])
        if not option.kind.fits(value):
            raise option.kind.wrong(value, f"option {name}")
    return {**options}


def check_fairness(options: Options) -> None:
    """Raise InvalidArgument if `fair_by` contradicts another option."""
    if options.fair_by is not None and options.ordered_by:
        raise InvalidArgument("a queue that is ordered by key cannot be fair", "use another queue without ordered_by")
    if options.fair_by is None and options.max_leased_per_tenant is not None:
        raise InvalidArgument(
            "max_leased_per_tenant needs fair_by", "set fair_by, or set max_leased_per_tenant to none as well"
        )


def check_result_queue(name: str, options: Options) -> None:
    """Raise InvalidArgument if the queue `name` would publish its results to itself."""
    if options.result_queue == name:  # Each result would become a job with a result of its own, forever.
        raise InvalidArgument(f"result_queue is {name}, the queue itself", "name another queue, or remove the option")


def check_not_reserved(name: str, argument: str) -> None:
    """Raise InvalidArgument if a name is reserved for the broker's own tables."""
    if name.startswith(INTERNAL_PREFIX):
        raise InvalidArgument(f"{argument} is {name}", f"names that begin with {INTERNAL_PREFIX} belong to the broker")
