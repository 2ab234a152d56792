"""Replaces the futures, jobs and job arrays in a call's arguments by references to its parents.

A reference counts from the end of the job's list of parents. So it stays right if other parents are put in front, and
if a retry replaces each parent by that parent's latest retry.
"""

import gc
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from copy import copy
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ...common.errors import InvalidArgument
from ...protocol.incarnations import make_deleted_error
from ...protocol.limits import PARENTS_MAX
from ...protocol.markers import BaseHandle
from ...protocol.values import ParentValue
from ..connection.queue_ref import Holder, QueueRef
from ..connection.steps import Steps
from ..session.request import Request
from ..types.job_ids import Parent, Span, array_id, spans_of

if TYPE_CHECKING:  # Worker processes must not import ZeroMQ before they need it.
    from ..connection.base_connection import BaseConnection

# The keyword argument of a pickled call that brings along the classes in its parents' results. The worker removes it.
CLASSES: Final = "penstock.classes"
_CONTAINERS: Final = (list, tuple, dict)
_LEAVES: Final = frozenset({type(None), bool, int, float, str, bytes})
_PLAIN: Final = _LEAVES | {*_CONTAINERS}


class Source(NamedTuple):
    """The jobs behind an argument. `classes` are those of the script that their pickled results may refer to.

    `versioned` has the functions and classes whose code a `version` has left out of the keys of these jobs.
    `connection` is None for a job that is still in an outbox.
    """

    connection: BaseConnection | None
    queue: str
    spans: Sequence[Span]
    is_array: bool = False
    is_pickled: bool = False
    classes: Collection[type] = ()
    versioned: Collection[Any] = ()
    incarnation: str | None = None  # See `QueueRef`.
    holder: Holder | None = None

    @property
    def is_shared(self) -> bool:
        """Whether other programs use the broker, and may delete the queue."""
        return self.connection is not None and self.connection.session.files is None


class Handle(BaseHandle):
    """The base class of futures, jobs and job arrays, which stand for their results in the arguments of a call."""

    __slots__ = ()

    def _source(self) -> Source:
        raise NotImplementedError

    def _as_parent(self) -> Parent:
        source = self._source()
        return Parent(array_id(source.queue, source.spans), source.incarnation)


class Inputs(NamedTuple):
    """The parents whose results a call takes. `after` has their ids, and `handles` the objects that named them."""

    after: list[Parent]
    sources: list[Source]
    handles: list[Handle]

    @property
    def classes(self) -> dict[type, None]:
        return {cls: None for source in self.sources for cls in source.classes}

    @property
    def versioned(self) -> list[Any]:
        return [*{id(code): code for source in self.sources for code in source.versioned}.values()]


def contains(value: Any, kind: type) -> bool:
    """Return whether `value` is an instance of `kind`, or has one inside its lists, tuples and dictionaries.

    Every call is searched, so this works on a whole level of nesting at a time, without a loop in Python.
    """
    # The garbage collector tracks only objects that can contain others, so an untracked built-in value contains no
    # such instance. Below, `gc.get_referents` lists the items of many containers in one call.
    if type(value) in _PLAIN and not gc.is_tracked(value):
        return False

    # The fast path: look at up to 4 levels of up to 16 items that have only built-in types. The arguments of most calls
    # end within these limits, which also make a guard against cycles unnecessary.
    level = [value]
    for _ in range(4):
        if len(level) > 16 or not _PLAIN.issuperset(map(type, level)):
            break
        if not (level := gc.get_referents(*filter(gc.is_tracked, level))):
            return False

    # The general case: visit each container once, until only simple values such as numbers and strings are left.
    seen = set[int]()
    while types := {*map(type, level)} - _LEAVES:
        if any(issubclass(item_type, kind) for item_type in types):
            return True
        # Go on with the items of this level's containers that have not been visited yet.
        types = {item_type for item_type in types if issubclass(item_type, _CONTAINERS)}
        # The garbage collector does not track a tuple or dictionary that holds only numbers and strings.
        containers = {
            id(item): item for item in filter(gc.is_tracked, level) if type(item) in types and id(item) not in seen
        }
        seen.update(containers)
        level = gc.get_referents(*containers.values())
    return False


def replace_instances(
    value: Any, kind: type, replace_item: Callable[[Any], Any], replace_list: Callable[[Any], Any] | None = None
) -> Any:
    """Return `value` with `replace_item(item)` in place of each instance of `kind`.

    Only containers that change are copied. `replace_list` may return a replacement for a list that consists of such
    instances, or None.
    """
    replacements: dict[int, Any] = {}  # what each visited container becomes, by its id

    def walk(item: Any) -> Any:
        """Return the replacement for `item`, or `item` itself if nothing in it changes."""
        if isinstance(item, kind):
            return replace_item(item)
        if not isinstance(item, _CONTAINERS) or id(item) in replacements:
            # A plain value stays as it is, and a container that was visited before gets the same replacement.
            return replacements.get(id(item), item)
        replacements[id(item)] = item  # This ends the recursion if the container contains itself.

        # Let `replace_list` replace a whole list if all its elements are instances of `kind`.
        is_uniform_list = (
            replace_list is not None
            and type(item) is list
            and item
            and all(isinstance(element, kind) for element in item)
        )
        if replace_list is not None and is_uniform_list and (replacement := replace_list(item)) is not None:
            replacements[id(item)] = replacement
            return replacement

        # Replace the elements one by one.
        pairs = item.items() if isinstance(item, dict) else enumerate(item)
        changes = {
            key: new_value
            for key, old_value in pairs
            if type(old_value) not in _LEAVES and (new_value := walk(old_value)) is not old_value
        }
        if changes:
            replacements[id(item)] = _copy_with_changes(item, changes)
        return replacements[id(item)]

    try:
        return walk(value)
    finally:
        walk = None  # type: ignore[assignment]  # Its cycle would keep futures alive until a garbage collection.


def _copy_with_changes(container: Any, changes: Mapping[Any, Any]) -> Any:
    new_container = [*container] if isinstance(container, tuple) else copy(container)
    for key, item in changes.items():
        new_container[key] = item
    return (
        getattr(container, "_make", type(container))(new_container) if isinstance(container, tuple) else new_container
    )


def describe_repeats(value: Any) -> bytes:
    """Describe which places in `value` hold the same handle, whose result is one object. Return b"" if none do."""
    seen: list[int] = []
    if contains(value, Handle):
        replace_instances(value, Handle, lambda handle: seen.append(id(handle)))
    numbers = {key: number for number, key in enumerate(dict.fromkeys(seen))}
    return b"" if len(numbers) == len(seen) else repr([numbers[key] for key in seen]).encode()


def with_references(value: Any, is_pickled: bool = False) -> tuple[Any, Inputs]:
    """Return `value` with references in place of its handles, and the parents that they refer to.

    A handle is a future, job or job array. Its reference has a negative index into the job's list of parents, in which
    the arrays come first and the single jobs last. Raises InvalidArgument. `is_pickled` says whether the call may
    unpickle the results of its parents.
    """
    handles = dict[int, Handle]()  # The distinct handles, by their `id`.
    uses = Counter[int]()  # How often each of them occurs.

    def record_use(handle: Handle) -> Handle:
        uses[id(handle)] += 1
        return handles.setdefault(id(handle), handle)

    # Collect the handles in `value`, without replacing them yet.
    replace_instances(value, Handle, record_use)
    sources = {key: handle._source() for key, handle in handles.items()}
    if not is_pickled and any(source.is_pickled for source in sources.values()):
        raise InvalidArgument(
            "an argument is a future with a pickled result, but this call is not pickled",
            "submit it to the future's own executor, or pass future.result()",
        )

    # An incarnation tells a queue from an earlier one of the same name. The parents in a queue must agree on it.
    incarnations: dict[str, str] = {}
    for parent in sources.values():
        if (
            parent.incarnation is not None
            and incarnations.setdefault(parent.queue, parent.incarnation) != parent.incarnation
        ):
            raise make_deleted_error(parent.queue, is_replaced=True)

    # The single jobs are at the end of the list of parents, sorted. So their indexes run up to -1. Each is a pair
    # (queue, offset), and its offset is the start of its only span.
    single_jobs = sorted({(source.queue, source.spans[0][0]) for source in sources.values() if not source.is_array})
    index_by_job = {job: index - len(single_jobs) for index, job in enumerate(single_jobs)}
    offsets_by_queue: dict[str, list[int]] = {}
    for queue, offset in single_jobs:
        offsets_by_queue.setdefault(queue, []).append(offset)
    parents = [(name, spans_of(offsets)) for name, offsets in offsets_by_queue.items()]

    # Put each array in front of the parents so far, and create a reference for each handle.
    index = -len(single_jobs)
    references = {}
    for key, source in sources.items():
        count = sum(count for _, count in source.spans) if source.is_array else None  # None means a single job.
        if count is not None:
            index = index - count
            parents = [(source.queue, [*source.spans]), *parents]
        start = index if count is not None else index_by_job[source.queue, source.spans[0][0]]
        references[key] = ParentValue.of(array_id(source.queue, source.spans), start, count, source.is_pickled)

    if (range_count := sum(len(spans) for _, spans in parents)) > PARENTS_MAX:
        raise InvalidArgument(
            f"the arguments have {range_count:,} separate ranges of jobs, and a call may have {PARENTS_MAX:,}",
            "submit the jobs of one stage one after the other, or combine them in groups first",
        )

    def reference_for_list(items: list[Handle]) -> ParentValue | None:
        """Return one reference for a list of consecutive jobs, or None if each job needs its own reference.

        One reference keeps the body of a call with many parents small.
        """
        item_sources = [sources[id(item)] for item in items]
        # All items must be single jobs (`is_array` is False) of the same queue and format, and each may be used
        # only once in the whole call.
        kinds = {(source.queue, source.is_array, source.is_pickled) for source in item_sources}
        if kinds != {(item_sources[0].queue, False, item_sources[0].is_pickled)} or any(
            uses[id(item)] > 1 for item in items
        ):
            return None

        # The offsets must be consecutive. `spans[0][0]` is the offset of a single job.
        if any(previous.spans[0][0] + 1 != following.spans[0][0] for previous, following in pairwise(item_sources)):
            return None

        queue = item_sources[0].queue
        first = item_sources[0].spans[0][0]
        jobs = array_id(queue, [(first, len(item_sources))])
        return ParentValue.of(jobs, index_by_job[queue, first], len(item_sources), item_sources[0].is_pickled)

    after = [Parent(array_id(queue, spans), incarnations.get(queue)) for queue, spans in parents if spans]
    inputs = Inputs(after, [*sources.values()], [*handles.values()])
    return replace_instances(value, Handle, lambda handle: references[id(handle)], reference_for_list), inputs


def is_same_broker(first: BaseConnection, second: BaseConnection) -> bool:
    """Return whether two connections may lead to the same broker. They do if they know a common address."""
    if first is second or not (first.session.nodes and second.session.nodes):
        return True
    return not {*first._endpoints, *first.session.nodes}.isdisjoint({*second._endpoints, *second.session.nodes})


def check_broker(connection: BaseConnection, sources: Iterable[Source]) -> None:
    """Raise InvalidArgument if one of these parents belongs to another broker, where its id means another job."""
    # One source of each connection is enough.
    for parent_connection, source in {source.connection: source for source in sources}.items():
        if parent_connection is None:
            raise InvalidArgument("an argument is a job that is still in the outbox", "use enqueue for this job, too")
        if not is_same_broker(connection, parent_connection):
            raise InvalidArgument(
                f"the argument {array_id(source.queue, source.spans)} belongs to another executor or broker",
                "submit both calls to the same one, or pass the result instead",
            )


def check_parents(connection: BaseConnection, sources: Sequence[Source]) -> Steps[None]:
    """Raise InvalidArgument if a parent belongs to another broker, and NotFound if a restore has lost a parent."""
    check_broker(connection, sources)
    for source in sources:
        # `holder` is the parent's handle. A restore from a backup changes the broker's Raft term, so check the handle
        # if the term has changed since its last check.
        if (
            source.holder is not None
            and source.connection is connection
            and source.holder._terms != connection.session.terms.count
        ):
            yield from source.holder._check_kept()


def identify_parents(queue: str, sources: Sequence[Source]) -> Steps[bytes]:
    """Return bytes that tell these parents from jobs with the same ids in a queue that was created again.

    The bytes go into the lookup of a stored result. They consist of the submission time of one parent from each other
    queue. Parents in `queue` itself need nothing, because the results of their children are deleted with them.

    Raises NotFound if a parent's queue is gone, because the lookup would find the child of another job.
    """
    source_by_queue = {source.queue: source for source in sources if source.queue != queue and source.spans}
    submitted_times = []

    # For the parents in `queue`, check only that it is still the same queue. The incarnation, if it is known,
    # identifies it, and `ask` raises NotFound otherwise. Only a broker that other programs share needs this check.
    for incarnation in {source.incarnation for source in sources if source.queue == queue and source.is_shared} - {
        None
    }:
        yield from QueueRef(queue, incarnation).ask()

    for name, source in source_by_queue.items():
        # `spans[0][0]` is the offset of the source's first job.
        args = {"queue": name, "offset": source.spans[0][0], **QueueRef(name, source.incarnation).args}
        submitted_times.append((yield Request("job_info", args)).body["submitted_ms"])
    return repr(submitted_times).encode() if submitted_times else b""
