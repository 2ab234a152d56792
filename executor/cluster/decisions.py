"""The decisions of `Executor.cluster`, as pure functions: which allocations it needs, and how each uses its nodes.

A call is **wide** if it needs several nodes. An allocation runs one pool on each of its nodes, except on those that it
has joined into a pool for wide calls. So no core is used twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import ceil
from typing import Final, NamedTuple

from ...alloc.allocation import SUBMITTING, WAITING, Allocation
from ...alloc.allocator import Allocator
from ...alloc.decisions import missing_nodes
from ...alloc.demand import EAGER_HORIZON_S, longest_s
from ...alloc.learned import Learned, Seen, estimated
from ...client.types.demand import KindDemand
from ...protocol.job_needs import Needs
from ..cluster_settings import Nodes

UNUSED_MS: Final = 5_000  # An allocation that stays idle for this long while calls are waiting cannot run these calls.


def needs_of(kind: KindDemand) -> Needs:
    return Needs(kind.ranks, kind.cores, kind.gpus, kind.memory_bytes)


def fitting(demand: Sequence[KindDemand], nodes: Nodes) -> list[tuple[KindDemand, int]]:
    """Return the kinds of calls that can run on these nodes, each with its width in nodes, the widest first."""
    kinds = (kind for kind in demand if nodes.misfit(needs_of(kind), round(1000 * kind.time_s)) is None)
    return sorted(((kind, nodes.needed_for(needs_of(kind))) for kind in kinds), key=lambda each: -each[1])


class Wanted(NamedTuple):
    """The sizes of the allocations to submit, the pending ones that are in the way, and those that are not needed."""

    submit: list[int]
    in_the_way: list[Allocation]
    spare: list[Allocation]


def wanted(settings: Allocator, nodes: Nodes, learned: Learned, alive: Sequence[Allocation], seen: Seen) -> Wanted:
    """Compare the allocations of a program with its calls. Wide calls come first, or they might wait forever."""
    kinds = fitting(seen.demand, nodes)
    now_ms = seen.now_ms
    # All pools of a larger allocation may be stopping only because it is about to join its nodes in another way.
    free = {each: each.nodes for each in alive if each.is_useful or (each.nodes > 1 and not each.reason)}
    budget = settings.max_nodes - sum(each.nodes for each in alive)
    submit = list[int]()
    is_blocked = False
    for kind, width in (each for each in kinds if each[1] > 1):
        calls = kind.ready + kind.leased
        seconds = estimated(kind, learned, now_ms).seconds_each
        calls = calls if seconds is None else min(calls, ceil(calls * seconds / EAGER_HORIZON_S) or 1)
        for number in range(min(calls, settings.max_nodes // width)):
            needed_ms = settings.save_ms + (0 if number < kind.leased else 1000 * longest_s(kind, settings))
            able = [each for each, count in free.items() if count >= width and each.left_ms(now_ms) >= needed_ms]
            if able:
                free[min(able, key=free.__getitem__)] -= width
            elif width <= budget:
                submit.append(width)
                budget -= width
            else:
                is_blocked |= number == 0 and not any(each.nodes >= width for each in (*free,))
    pending = [each for each in reversed(free) if each.state == WAITING and free[each] == each.nodes]
    if is_blocked and not submit:
        return Wanted([], pending, [])
    narrow = seen._replace(demand=[kind for kind, width in kinds if width == 1])
    rest = [replace(each, nodes=count, was_busy=False) for each, count in free.items()]
    least = max(0, settings.min_nodes - sum(each.nodes - count for each, count in free.items()) - sum(submit))
    missing = missing_nodes(replace(settings, min_nodes=least), learned, rest, narrow, is_eager=True)
    submit += [settings.nodes] * min(-(-missing // settings.nodes), budget // settings.nodes)
    spare = [each for each in pending if (missing := missing + each.nodes) <= 0]
    queued = sum(each.state in (SUBMITTING, WAITING) for each in alive)
    return Wanted(submit[: max(0, settings.waiting - queued)], [], spare)


def released(
    settings: Allocator, nodes: Nodes, alive: Sequence[Allocation], idle_ms: Mapping[str, int], unused_ms: int,
    demand: Sequence[KindDemand],
) -> list[Allocation]:  # fmt: skip
    """Return the idle allocations to give back.

    `idle_ms` says for how long each allocation has been idle, and `unused_ms` for how long calls have been waiting.
    """
    widths = [width for kind, width in fitting(demand, nodes) if kind.ready]
    is_quiet = not any(kind.leased for kind in demand)  # This is certain, whereas the reports of pools are a bit old.
    found = []
    kept = sum(each.nodes for each in alive if not each.reason)
    for each in (it for it in alive if it.tag in idle_ms and not it.reason):
        is_in_the_way = widths and (
            (is_quiet and min(widths) > each.nodes) or min(idle_ms[each.tag], unused_ms) >= UNUSED_MS
        )
        is_over = idle_ms[each.tag] >= max(settings.idle_ms, 0 if is_quiet else UNUSED_MS)
        if is_in_the_way or (is_over and kept - each.nodes >= settings.min_nodes):
            found.append(each)
            kept -= each.nodes
    return found


class Pool(NamedTuple):
    """A pool of one allocation, with the numbers of its nodes."""

    nodes: tuple[int, ...]
    is_busy: bool = False
    is_leaving: bool = False


def arranged(
    usable: Sequence[int], pools: Sequence[Pool], kinds: Sequence[tuple[KindDemand, int]]
) -> tuple[list[tuple[int, ...]], list[Pool]]:
    """Return the nodes of each pool that an allocation should start, and the pools that should finish and exit."""
    staying = sorted((each for each in pools if not each.is_leaving), key=lambda each: not each.is_busy)
    sizes = Counter(len(each.nodes) for each in staying)
    missing = list[int]()
    room = len(usable)
    ready = Counter[int]()
    leased = Counter[int]()
    for kind, width in kinds:
        ready[width] += kind.ready
        leased[width] += kind.leased
    # Running wide calls keep their pools. Other allocations may hold some of the leased calls.
    for width, count in [*((it, min(leased[it], sizes[it])) for it in leased), *ready.items()]:
        for _ in range(min(count, room // width) if width > 1 else 0):
            room -= width
            if (own := next((each for each in staying if len(each.nodes) == width), None)) is None:
                missing.append(width)
            else:
                staying.remove(own)
    free = [node for node in usable if not any(node in each.nodes for each in pools)]
    retire = [each for each in staying if len(each.nodes) > 1 and ready[1]]
    coming = len(free) + sum(len(each.nodes) for each in pools if each.is_leaving or each in retire)
    # A node that has become idle replaces a node whose pool was told to leave, but still runs a long call.
    if len(free) + sum(len(it.nodes) for it in pools if not it.is_busy and (it.is_leaving or it in staying)) >= sum(
        missing
    ):
        coming -= sum(len(each.nodes) for each in pools if each.is_busy and (each.is_leaving or each in retire))
    for each in reversed(staying):
        if coming < sum(missing) and each not in retire:
            retire.append(each)
            coming += len(each.nodes)
    start = []
    for width in [*missing]:
        if width <= len(free):
            start.append(tuple(free[:width]))
            free = free[width:]
            missing.remove(width)
    return [*start, *((node,) for node in free[sum(missing) :])], retire
