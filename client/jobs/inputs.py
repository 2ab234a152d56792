"""Replaces the futures, jobs and job arrays in a call's arguments by references to its parents.

A reference counts from the end of the job's list of parents. So it stays right if other parents are put in front, and
if a retry replaces each parent by that parent's latest retry.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from copy import copy
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ...common.errors import InvalidArgument
from ...protocol.incarnations import deleted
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
    if type(value) in _PLAIN and not gc.is_tracked(value):
        return False
    level = [value]
    for _ in range(4):  # The arguments of most calls are so small and flat that they need no guard against cycles.
        if len(level) > 16 or not _PLAIN.issuperset(map(type, level)):
            break
        if not (level := gc.get_referents(*filter(gc.is_tracked, level))):
            return False
    seen = set[int]()
    while types := {*map(type, level)} - _LEAVES:
        if any(issubclass(each, kind) for each in types):
            return True
        types = {each for each in types if issubclass(each, _CONTAINERS)}
        # The garbage collector does not track a tuple or dictionary that holds only numbers and strings.
        found = {id(it): it for it in filter(gc.is_tracked, level) if type(it) in types and id(it) not in seen}
        seen.update(found)
        level = gc.get_referents(*found.values())
    return False


def replaced(value: Any, kind: type, new: Callable[[Any], Any], whole: Callable[[Any], Any] | None = None) -> Any:
    """Return `value` with `new(item)` in place of each instance of `kind`. Only containers that change are copied.

    `whole` may return a replacement for a list that consists of such instances, or None.
    """
    done: dict[int, Any] = {}

    def walk(item: Any) -> Any:
        if isinstance(item, kind):
            return new(item)
        if not isinstance(item, _CONTAINERS) or id(item) in done:
            return done.get(id(item), item)
        done[id(item)] = item
        is_whole = whole is not None and type(item) is list and item and all(isinstance(it, kind) for it in item)
        if whole is not None and is_whole and (made := whole(item)) is not None:
            done[id(item)] = made
            return made
        pairs = item.items() if isinstance(item, dict) else enumerate(item)
        if changes := {key: it for key, old in pairs if type(old) not in _LEAVES and (it := walk(old)) is not old}:
            done[id(item)] = _changed(item, changes)
        return done[id(item)]

    try:
        return walk(value)
    finally:
        walk = None  # type: ignore[assignment]  # Its cycle would keep futures alive until a garbage collection.


def _changed(container: Any, changes: Mapping[Any, Any]) -> Any:
    made = [*container] if isinstance(container, tuple) else copy(container)
    for key, item in changes.items():
        made[key] = item
    return getattr(container, "_make", type(container))(made) if isinstance(container, tuple) else made


def repeats_in(value: Any) -> bytes:
    """Describe which places in `value` hold the same handle, whose result is one object. Return b"" if none do."""
    seen: list[int] = []
    if contains(value, Handle):
        replaced(value, Handle, lambda handle: seen.append(id(handle)))
    numbers = {key: number for number, key in enumerate(dict.fromkeys(seen))}
    return b"" if len(numbers) == len(seen) else repr([numbers[key] for key in seen]).encode()


def with_references(value: Any, is_pickled: bool = False) -> tuple[Any, Inputs]:
    """Return `value` with references in place of its handles, and the parents that they refer to.

    Raises InvalidArgument. `is_pickled` says whether the call may unpickle the results of its parents.
    """
    handles = dict[int, Handle]()
    uses = Counter[int]()

    def note(handle: Handle) -> Handle:
        uses[id(handle)] += 1
        return handles.setdefault(id(handle), handle)

    replaced(value, Handle, note)
    sources = {key: handle._source() for key, handle in handles.items()}
    if not is_pickled and any(source.is_pickled for source in sources.values()):
        raise InvalidArgument(
            "an argument is a future with a pickled result, but this call is not pickled",
            "submit it to the future's own executor, or pass future.result()",
        )
    incarnations: dict[str, str] = {}
    for it in sources.values():
        if it.incarnation is not None and incarnations.setdefault(it.queue, it.incarnation) != it.incarnation:
            raise deleted(it.queue, is_replaced=True)
    singles = sorted({(it.queue, it.spans[0][0]) for it in sources.values() if not it.is_array})
    places = {job: place - len(singles) for place, job in enumerate(singles)}
    queues: dict[str, list[int]] = {}
    for queue, offset in singles:
        queues.setdefault(queue, []).append(offset)
    parents = [(name, spans_of(some)) for name, some in queues.items()]
    place = -len(singles)
    references = {}
    for key, source in sources.items():
        count = sum(count for _, count in source.spans) if source.is_array else None
        if count is not None:
            place = place - count
            parents = [(source.queue, [*source.spans]), *parents]
        start = place if count is not None else places[source.queue, source.spans[0][0]]
        references[key] = ParentValue.of(array_id(source.queue, source.spans), start, count, source.is_pickled)
    if (ranges := sum(len(spans) for _, spans in parents)) > PARENTS_MAX:
        raise InvalidArgument(
            f"the arguments have {ranges:,} separate ranges of jobs, and a call may have {PARENTS_MAX:,}",
            "submit the jobs of one stage one after the other, or combine them in groups first",
        )

    def whole(items: list[Handle]) -> ParentValue | None:
        """Return one reference for a list of consecutive jobs, which keeps the body of a wide call small."""
        some = [sources[id(item)] for item in items]
        kinds = {(it.queue, it.is_array, it.is_pickled) for it in some}
        if kinds != {(some[0].queue, False, some[0].is_pickled)} or any(uses[id(item)] > 1 for item in items):
            return None
        if any(one.spans[0][0] + 1 != other.spans[0][0] for one, other in pairwise(some)):
            return None
        queue = some[0].queue
        first = some[0].spans[0][0]
        jobs = array_id(queue, [(first, len(some))])
        return ParentValue.of(jobs, places[queue, first], len(some), some[0].is_pickled)

    after = [Parent(array_id(queue, spans), incarnations.get(queue)) for queue, spans in parents if spans]
    inputs = Inputs(after, [*sources.values()], [*handles.values()])
    return replaced(value, Handle, lambda handle: references[id(handle)], whole), inputs


def is_same_broker(one: BaseConnection, other: BaseConnection) -> bool:
    """Return whether two connections may lead to the same broker. They do if they know a common address."""
    if one is other or not (one.session.nodes and other.session.nodes):
        return True
    return not {*one._endpoints, *one.session.nodes}.isdisjoint({*other._endpoints, *other.session.nodes})


def check_broker(connection: BaseConnection, sources: Iterable[Source]) -> None:
    """Raise InvalidArgument if one of these parents belongs to another broker, where its id means another job."""
    for other, source in {source.connection: source for source in sources}.items():
        if other is None:
            raise InvalidArgument("an argument is a job that is still in the outbox", "use enqueue for this job, too")
        if not is_same_broker(connection, other):
            raise InvalidArgument(
                f"the argument {array_id(source.queue, source.spans)} belongs to another executor or broker",
                "submit both calls to the same one, or pass the result instead",
            )


def check_parents(connection: BaseConnection, sources: Sequence[Source]) -> Steps[None]:
    """Do what `check_broker` does, and raise NotFound if a restore has lost one of these parents."""
    check_broker(connection, sources)
    for it in sources:
        if it.holder is not None and it.connection is connection and it.holder._terms != connection.session.terms.count:
            yield from it.holder._check_kept()


def origins(queue: str, sources: Sequence[Source]) -> Steps[bytes]:
    """Return what tells these parents from the jobs with the same ids in a queue that was deleted and created again.

    Parents in `queue` itself need nothing, because the results of their children are deleted with them. Raises
    NotFound if a parent's queue is gone, because the lookup would find the child of another job.
    """
    firsts = {it.queue: it for it in sources if it.queue != queue and it.spans}
    found = []
    for incarnation in {it.incarnation for it in sources if it.queue == queue and it.is_shared} - {None}:
        yield from QueueRef(queue, incarnation).ask()
    for name, it in firsts.items():
        args = {"queue": name, "offset": it.spans[0][0], **QueueRef(name, it.incarnation).args}
        found.append((yield Request("job_info", args)).body["submitted_ms"])
    return repr(found).encode() if found else b""
