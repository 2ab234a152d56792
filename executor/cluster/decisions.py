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
from ...alloc.learned import Learned, Observation, estimate_run_time
from ...client.types.demand import KindDemand
from ...protocol.job_needs import Needs
from ..cluster_settings import Nodes

UNUSED_MS: Final = 5_000  # An allocation that stays idle for this long while calls are waiting cannot run these calls.


def needs_of(kind: KindDemand) -> Needs:
    return Needs(kind.ranks, kind.cores, kind.gpus, kind.memory_bytes)


def select_fitting_kinds(demand: Sequence[KindDemand], nodes: Nodes) -> list[tuple[KindDemand, int]]:
    """Return the kinds of calls that can run on these nodes, each with its width in nodes, the widest first."""
    kinds = (kind for kind in demand if nodes.find_misfit(needs_of(kind), round(1000 * kind.time_s)) is None)
    return sorted(((kind, nodes.count_nodes_for(needs_of(kind))) for kind in kinds), key=lambda entry: -entry[1])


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
    is the number of nodes that one call occupies.
    """
    kinds = select_fitting_kinds(seen.demand, nodes)
    now_ms = seen.now_ms
    # All pools of a larger allocation may be stopping only because it is about to join its nodes in another way.
    free_nodes = {
        allocation: allocation.nodes
        for allocation in alive
        if allocation.is_useful or (allocation.nodes > 1 and not allocation.reason)
    }
    node_budget = settings.max_nodes - sum(allocation.nodes for allocation in alive)

    # Place each wide call in the fullest allocation that has room and time for it, or else plan a new allocation. Short
    # calls can run one after another, so only as many count as are needed to finish within EAGER_HORIZON_S.
    new_sizes = list[int]()
    is_blocked = False
    for kind, width in (entry for entry in kinds if entry[1] > 1):
        call_count = kind.ready + kind.leased
        seconds = estimate_run_time(kind, learned, now_ms).seconds_each
        call_count = (
            call_count if seconds is None else min(call_count, ceil(call_count * seconds / EAGER_HORIZON_S) or 1)
        )

        for number in range(min(call_count, settings.max_nodes // width)):
            needed_ms = settings.save_ms + (0 if number < kind.leased else 1000 * longest_s(kind, settings))
            candidates = [
                allocation
                for allocation, count in free_nodes.items()
                if count >= width and allocation.remaining_ms(now_ms) >= needed_ms
            ]
            if candidates:
                free_nodes[min(candidates, key=free_nodes.__getitem__)] -= width
            elif width <= node_budget:
                new_sizes.append(width)
                node_budget -= width
            else:
                is_blocked |= number == 0 and not any(allocation.nodes >= width for allocation in (*free_nodes,))

    # Pending allocations that got no wide call must make way if they keep such a call from getting nodes.
    pending = [
        allocation
        for allocation in reversed(free_nodes)
        if allocation.state == WAITING and free_nodes[allocation] == allocation.nodes
    ]
    if is_blocked and not new_sizes:
        return AllocationPlan([], pending, [])

    # The calls that need a single node use the remaining nodes. Plan more allocations if those are too few.
    narrow = seen._replace(demand=[kind for kind, width in kinds if width == 1])
    leftovers = [replace(allocation, nodes=count, was_busy=False) for allocation, count in free_nodes.items()]
    min_nodes = max(
        0,
        settings.min_nodes - sum(allocation.nodes - count for allocation, count in free_nodes.items()) - sum(new_sizes),
    )
    missing_count = missing_nodes(replace(settings, min_nodes=min_nodes), learned, leftovers, narrow, is_eager=True)
    new_sizes += [settings.nodes] * min(-(-missing_count // settings.nodes), node_budget // settings.nodes)

    # A negative `missing_count` is a surplus. Pending allocations are spare as long as it covers their nodes.
    spare = [allocation for allocation in pending if (missing_count := missing_count + allocation.nodes) <= 0]
    queued = sum(allocation.state in (SUBMITTING, WAITING) for allocation in alive)
    return AllocationPlan(new_sizes[: max(0, settings.waiting - queued)], [], spare)


def select_releasable(
    settings: Allocator, nodes: Nodes, alive: Sequence[Allocation], idle_ms: Mapping[str, int], unused_ms: int,
    demand: Sequence[KindDemand],
) -> list[Allocation]:  # fmt: skip
    """Return the idle allocations to give back.

    `idle_ms` says for how long each allocation has been idle, and `unused_ms` for how long calls have been waiting.
    """
    waiting_widths = [
        width for kind, width in select_fitting_kinds(demand, nodes) if kind.ready
    ]  # of the waiting calls
    is_nothing_running = not any(
        kind.leased for kind in demand
    )  # This is certain, whereas the reports of pools are a bit old.

    releasable = []
    retained_nodes = sum(allocation.nodes for allocation in alive if not allocation.reason)
    for allocation in (candidate for candidate in alive if candidate.tag in idle_ms and not candidate.reason):
        # An idle allocation is in the way if calls are waiting that it is too small for, or that it has not taken for
        # UNUSED_MS. An allocation with a `reason` is already being cancelled.
        is_blocking = waiting_widths and (
            (is_nothing_running and min(waiting_widths) > allocation.nodes)
            or min(idle_ms[allocation.tag], unused_ms) >= UNUSED_MS
        )
        # While calls are running, an allocation that seems idle may just have got one, so wait at least UNUSED_MS.
        is_idle_too_long = idle_ms[allocation.tag] >= max(settings.idle_ms, 0 if is_nothing_running else UNUSED_MS)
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
    # `unassigned` holds the pools that no wide call has claimed yet, with the busy ones first.
    unassigned = sorted((pool for pool in pools if not pool.is_leaving), key=lambda pool: not pool.is_busy)
    sizes = Counter(len(pool.nodes) for pool in unassigned)
    missing_widths = list[int]()
    capacity = len(usable_nodes)

    ready = Counter[int]()
    leased = Counter[int]()
    for kind, width in kinds:
        ready[width] += kind.ready
        leased[width] += kind.leased

    # Running wide calls keep their pools. Other allocations may hold some of the leased calls.
    for width, count in [*((size, min(leased[size], sizes[size])) for size in leased), *ready.items()]:
        for _ in range(min(count, capacity // width) if width > 1 else 0):
            capacity -= width
            if (existing_pool := next((pool for pool in unassigned if len(pool.nodes) == width), None)) is None:
                missing_widths.append(width)
            else:
                unassigned.remove(existing_pool)

    # Unclaimed wide pools exit if single-node calls are waiting. Count the nodes that will then be free.
    free_nodes = [node for node in usable_nodes if not any(node in pool.nodes for pool in pools)]
    to_retire = [pool for pool in unassigned if len(pool.nodes) > 1 and ready[1]]
    available_soon = len(free_nodes) + sum(len(pool.nodes) for pool in pools if pool.is_leaving or pool in to_retire)
    # A node that has become idle replaces a node whose pool was told to leave, but still runs a long call.
    if len(free_nodes) + sum(
        len(pool.nodes) for pool in pools if not pool.is_busy and (pool.is_leaving or pool in unassigned)
    ) >= sum(missing_widths):
        available_soon -= sum(
            len(pool.nodes) for pool in pools if pool.is_busy and (pool.is_leaving or pool in to_retire)
        )

    # Retire more pools, idle ones first, until there will be enough nodes for the missing wide pools.
    for pool in reversed(unassigned):
        if available_soon < sum(missing_widths) and pool not in to_retire:
            to_retire.append(pool)
            available_soon += len(pool.nodes)

    # Start the wide pools that already have their nodes.
    to_start = []
    for width in [*missing_widths]:
        if width <= len(free_nodes):
            to_start.append(tuple(free_nodes[:width]))
            free_nodes = free_nodes[width:]
            missing_widths.remove(width)
    # Keep nodes free for the wide pools that are still missing, and start a pool on each of the other nodes.
    return [*to_start, *((node,) for node in free_nodes[sum(missing_widths) :])], to_retire
