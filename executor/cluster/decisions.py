"""The decisions of `Executor.cluster`, as pure functions: which allocations it needs, and how each uses its nodes.

A call is **wide** if it needs several nodes. An allocation runs one pool on each of its nodes, except on those that it
has joined into a pool for wide calls. So no core is used twice.

An **allocation** is a batch job, and has a `reason` once it is being cancelled. A **kind** is the calls with the same
needs. Its `ready` calls are waiting, and its `leased` calls are running.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import ceil
from typing import Final, NamedTuple

from ...alloc.allocation import SUBMITTING, WAITING, Allocation
from ...alloc.allocator import Allocator
from ...alloc.decisions import missing_nodes
from ...alloc.demand import EAGER_HORIZON_S, longest_s
from ...alloc.learned import Learned, Observation, estimate_run_time
from ...client.types.demand import KindDemand
from ...protocol.job_needs import Needs
from ..cluster_settings import Nodes

UNUSED_MS: Final = 5_000  # An allocation that stays idle for this long while calls are waiting cannot run these calls.


def needs_of(kind: KindDemand) -> Needs:
    return Needs(kind.ranks, kind.cores, kind.gpus, kind.memory_bytes)


def select_fitting_kinds(demand: Sequence[KindDemand], nodes: Nodes) -> list[tuple[KindDemand, int]]:
    """Return the kinds of calls that can run on these nodes, each with its width in nodes, the widest first."""
    kinds = [kind for kind in demand if nodes.find_misfit(needs_of(kind), round(1000 * kind.time_s)) is None]
    kinds_with_widths = [(kind, nodes.count_nodes_for(needs_of(kind))) for kind in kinds]
    return sorted(kinds_with_widths, key=lambda entry: -entry[1])


class AllocationPlan(NamedTuple):
    """The sizes of the allocations to submit, the pending ones that are in the way, and those that are not needed."""

    submit: list[int]
    blocking: list[Allocation]
    spare: list[Allocation]


def plan_allocations(
    settings: Allocator, nodes: Nodes, learned: Learned, alive: Sequence[Allocation], seen: Observation
) -> AllocationPlan:
    """Return which allocations to submit, and which pending ones are in the way or not needed.

    Wide calls get their nodes first, or they might wait forever. A kind is the calls with the same needs, and its width
    is the number of nodes that one call occupies. An allocation with a `reason` is being cancelled.
    """
    kinds = select_fitting_kinds(seen.demand, nodes)
    # All pools of a larger allocation may be stopping only because it is about to join its nodes in another way.
    free_nodes = {
        allocation: allocation.nodes
        for allocation in alive
        if allocation.is_useful or (allocation.nodes > 1 and not allocation.reason)
    }
    node_budget = settings.max_nodes - sum(allocation.nodes for allocation in alive)
    wide_sizes, is_blocked = _place_wide_calls(settings, kinds, learned, free_nodes, node_budget, seen.now_ms)

    # Pending allocations that got no wide call must make way if they keep such a call from getting nodes.
    pending = [
        allocation
        for allocation in reversed(free_nodes)
        if allocation.state == WAITING and free_nodes[allocation] == allocation.nodes
    ]
    if is_blocked and not wide_sizes:
        return AllocationPlan(submit=[], blocking=pending, spare=[])

    # The calls that need a single node use the remaining nodes. Plan more allocations if those are too few.
    narrow = seen._replace(demand=[kind for kind, width in kinds if width == 1])
    missing_count = _count_missing_narrow_nodes(settings, learned, narrow, free_nodes, sum(wide_sizes))
    narrow_count = min(ceil(missing_count / settings.nodes), (node_budget - sum(wide_sizes)) // settings.nodes)
    new_sizes = wide_sizes + [settings.nodes] * narrow_count

    # A negative `missing_count` is a surplus. Pending allocations are spare as long as it covers their nodes.
    spare = []
    for allocation in pending:
        missing_count += allocation.nodes
        if missing_count <= 0:
            spare.append(allocation)

    # `settings.waiting` limits how many allocations may be queued at once.
    queued = sum(allocation.state in (SUBMITTING, WAITING) for allocation in alive)
    return AllocationPlan(submit=new_sizes[: max(0, settings.waiting - queued)], blocking=[], spare=spare)


def _place_wide_calls(
    settings: Allocator,
    kinds: Sequence[tuple[KindDemand, int]],
    learned: Learned,
    free_nodes: dict[Allocation, int],
    node_budget: int,
    now_ms: int,
) -> tuple[list[int], bool]:
    """Place each wide call in the fullest allocation that has room and time for it, or else plan a new allocation.

    The nodes that the calls take are subtracted from `free_nodes`. Return the sizes of the new allocations, which have
    at most `node_budget` nodes in total, and whether some kind is blocked: no allocation is large enough for it, and
    the budget allows no new one.
    """
    new_sizes = list[int]()
    is_blocked = False
    for kind, width in kinds:
        if width <= 1:
            continue
        call_count = min(_count_concurrent_calls(kind, learned, now_ms), settings.max_nodes // width)
        for number in range(call_count):
            # The leased calls come first. They are already running, so they need no time to run from the start.
            run_ms = 0 if number < kind.leased else 1000 * longest_s(kind, settings)
            needed_ms = settings.save_ms + run_ms
            candidates = [
                allocation
                for allocation, count in free_nodes.items()
                if count >= width and allocation.remaining_ms(now_ms) >= needed_ms
            ]
            if candidates:
                fullest = min(candidates, key=free_nodes.__getitem__)
                free_nodes[fullest] -= width
            elif width <= node_budget:
                new_sizes.append(width)
                node_budget -= width
            elif number == 0 and not any(allocation.nodes >= width for allocation in free_nodes):
                is_blocked = True
    return new_sizes, is_blocked


def _count_concurrent_calls(kind: KindDemand, learned: Learned, now_ms: int) -> int:
    """Return how many of these calls have to run at once, so that all of them finish within EAGER_HORIZON_S."""
    call_count = kind.ready + kind.leased
    seconds_each = estimate_run_time(kind, learned, now_ms).seconds_each
    if seconds_each is None:
        return call_count
    return min(call_count, ceil(call_count * seconds_each / EAGER_HORIZON_S) or 1)


def _count_missing_narrow_nodes(
    settings: Allocator, learned: Learned, narrow: Observation, free_nodes: Mapping[Allocation, int], planned_nodes: int
) -> int:
    """Return how many nodes the single-node calls in `narrow` need besides `free_nodes`, or a negative surplus.

    The nodes that wide calls have taken, and the `planned_nodes` of their new allocations, count towards `min_nodes`.
    """
    # Resetting `was_busy` makes `missing_nodes` count an allocation even if its pools are stopping.
    leftovers = [replace(allocation, nodes=count, was_busy=False) for allocation, count in free_nodes.items()]
    taken_nodes = sum(allocation.nodes - count for allocation, count in free_nodes.items())
    min_nodes = max(0, settings.min_nodes - taken_nodes - planned_nodes)
    return missing_nodes(replace(settings, min_nodes=min_nodes), learned, leftovers, narrow, is_eager=True)


def select_releasable(
    settings: Allocator, nodes: Nodes, alive: Sequence[Allocation], idle_ms: Mapping[str, int], unused_ms: int,
    demand: Sequence[KindDemand],
) -> list[Allocation]:  # fmt: skip
    """Return the idle allocations to give back.

    `idle_ms` says for how long each allocation has been idle, and `unused_ms` for how long calls have been waiting.
    """
    waiting_widths = [width for kind, width in select_fitting_kinds(demand, nodes) if kind.ready]
    # This is certain, whereas the reports of pools are a bit old.
    is_nothing_running = not any(kind.leased for kind in demand)
    # While calls are running, an allocation that seems idle may just have got one, so wait at least UNUSED_MS.
    idle_limit_ms = max(settings.idle_ms, 0 if is_nothing_running else UNUSED_MS)

    releasable = []
    retained_nodes = sum(allocation.nodes for allocation in alive if not allocation.reason)
    for allocation in alive:
        if allocation.tag not in idle_ms or allocation.reason:
            continue

        # An idle allocation is in the way if calls are waiting that it is too small for, or that it does not take.
        is_blocking = False
        if waiting_widths:
            is_too_small = is_nothing_running and min(waiting_widths) > allocation.nodes
            is_blocking = is_too_small or min(idle_ms[allocation.tag], unused_ms) >= UNUSED_MS

        is_idle_too_long = idle_ms[allocation.tag] >= idle_limit_ms
        if is_blocking or (is_idle_too_long and retained_nodes - allocation.nodes >= settings.min_nodes):
            releasable.append(allocation)
            retained_nodes -= allocation.nodes
    return releasable


class Pool(NamedTuple):
    """A pool of one allocation, with the numbers of its nodes."""

    nodes: tuple[int, ...]
    is_busy: bool = False
    is_leaving: bool = False


def plan_pools(
    usable_nodes: Sequence[int], pools: Sequence[Pool], kinds: Sequence[tuple[KindDemand, int]]
) -> tuple[list[tuple[int, ...]], list[Pool]]:
    """Return the nodes of each pool that an allocation should start, and the pools that should finish and exit.

    `kinds` pairs each kind of calls with its width in nodes. Each wide call needs a pool of exactly that width, and
    every other node gets a pool of its own.
    """
    ready = Counter[int]()  # the number of waiting calls, by their width
    leased = Counter[int]()  # the same for the running calls
    for kind, width in kinds:
        ready[width] += kind.ready
        leased[width] += kind.leased

    unassigned, missing_widths = _assign_wide_calls(pools, ready, leased, len(usable_nodes))
    free_nodes = [node for node in usable_nodes if not any(node in pool.nodes for pool in pools)]
    to_retire = _select_pools_to_retire(
        pools, unassigned, len(free_nodes), sum(missing_widths), are_narrow_calls_waiting=bool(ready[1])
    )
    return _divide_free_nodes(free_nodes, missing_widths), to_retire


def _assign_wide_calls(
    pools: Sequence[Pool], ready: Counter[int], leased: Counter[int], node_count: int
) -> tuple[list[Pool], list[int]]:
    """Give each wide call a pool of its width, as far as `node_count` nodes allow.

    `ready` and `leased` count the waiting and the running calls by their width. Return the pools that got no call, with
    the busy ones first, and the widths of the calls that got no pool.
    """
    unassigned = sorted((pool for pool in pools if not pool.is_leaving), key=lambda pool: not pool.is_busy)
    # Running calls come first, and keep their pools. Leased calls without a pool here are in other allocations.
    pool_counts = Counter(len(pool.nodes) for pool in unassigned)
    running_here = [(width, min(count, pool_counts[width])) for width, count in leased.items()]

    missing_widths = list[int]()
    remaining_nodes = node_count
    for width, count in [*running_here, *ready.items()]:
        if width <= 1:
            continue
        for _ in range(min(count, remaining_nodes // width)):
            remaining_nodes -= width
            existing_pool = next((pool for pool in unassigned if len(pool.nodes) == width), None)
            if existing_pool is None:
                missing_widths.append(width)
            else:
                unassigned.remove(existing_pool)
    return unassigned, missing_widths


def _select_pools_to_retire(
    pools: Sequence[Pool],
    unassigned: Sequence[Pool],
    free_count: int,
    needed_count: int,
    are_narrow_calls_waiting: bool,
) -> list[Pool]:
    """Return the pools that should exit, so that `needed_count` nodes become free for new wide pools.

    `unassigned` has the pools without a wide call, with the busy ones first, and `free_count` nodes have no pool. The
    wide pools among `unassigned` exit in any case if calls for single nodes are waiting.
    """
    to_retire = [pool for pool in unassigned if len(pool.nodes) > 1 and are_narrow_calls_waiting]
    exiting = [pool for pool in pools if pool.is_leaving or pool in to_retire]

    # If the idle pools have enough nodes, do not count on a pool that is exiting but still runs a long call.
    idle = [pool for pool in pools if not pool.is_busy and (pool.is_leaving or pool in unassigned)]
    if free_count + sum(len(pool.nodes) for pool in idle) >= needed_count:
        exiting = [pool for pool in exiting if not pool.is_busy]

    # Retire more pools, idle ones first, until there will be enough nodes.
    available_soon = free_count + sum(len(pool.nodes) for pool in exiting)
    for pool in reversed(unassigned):
        if available_soon < needed_count and pool not in to_retire:
            to_retire.append(pool)
            available_soon += len(pool.nodes)
    return to_retire


def _divide_free_nodes(free_nodes: Sequence[int], missing_widths: Sequence[int]) -> list[tuple[int, ...]]:
    """Return the nodes of each new pool: first the wide pools that fit, and then a pool for each remaining node."""
    to_start = []
    reserved_count = 0  # the nodes that stay free for the wide pools that do not fit yet
    for width in missing_widths:
        if width <= len(free_nodes):
            to_start.append(tuple(free_nodes[:width]))
            free_nodes = free_nodes[width:]
        else:
            reserved_count += width
    return [*to_start, *((node,) for node in free_nodes[reserved_count:])]
