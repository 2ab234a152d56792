"""The agent's decisions, as pure functions of what it has observed. They use no clock and run no processes."""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from .allocation import CANCELLED, ENDED, SUBMITTING, WAITING, Allocation, update_allocation
from .allocator import ACTIVE, ENDING, REMOVED, Allocator
from .demand import longest_s, nodes_for, shares_of
from .learned import AllocatorRecords, Learned, Observation, estimate_run_time, find_obstacle, learn

# Allocations that are still waiting for nodes are cancelled once they have not been needed for this long.
SPARE_MS: Final = 60_000
RETAINED_RECORDS: Final = 20  # The number of ended allocations whose records are kept.
# An allocation that seemed to have ended may reappear for this long, so its record is kept.
RETENTION_MS: Final = 3_600_000


@dataclass(frozen=True)
class Decision:
    """What the agent should do for one allocator, after one check.

    `allocations` holds all updated records, and `cancel` the allocations to cancel. `submit` has one entry per new
    allocation, which says whether its pools keep running without work. `forget` lists the ended allocations whose
    records can be deleted.
    """

    learned: Learned
    allocations: tuple[Allocation, ...]
    cancel: tuple[Allocation, ...]
    submit: tuple[bool, ...]
    forget: tuple[Allocation, ...]


def decide(records: AllocatorRecords, seen: Observation) -> Decision:
    """Decide which allocations to submit and cancel for one allocator.

    If Slurm or PBS could not list its jobs, nothing is submitted, because it is unknown what is running. A live
    allocation with a `reason` is being cancelled.
    """
    _, allocator, learned, previous = records
    allocations = [
        update_allocation(allocation, seen.listing, seen.pools.get(allocation.tag, ()), seen.now_ms)
        for allocation in previous
    ]
    learned = learn(allocator, learned, previous, allocations, seen)

    # A pending allocation with outdated settings may wait forever, and would block new submissions.
    allocations = [
        _mark_cancelled(allocation) if _is_outdated(allocation, allocator) else allocation for allocation in allocations
    ]

    missing_count = missing_nodes(allocator, learned, allocations, seen)  # This is negative if there are too many.
    learned, allocations = _cancel_unneeded(learned, allocations, -missing_count, seen.now_ms)
    allocations = _cancel_above_limit(allocator, allocations)
    allocations = _cancel_if_removed(allocator, allocations)

    submit_count = 0
    if seen.listing is not None:
        submit_count = count_submissions(allocator, learned, allocations, seen.now_ms, missing_count)
    return Decision(
        learned,
        allocations=tuple(allocations),
        cancel=tuple(
            allocation for allocation in allocations if allocation.is_alive and allocation.reason and allocation.job
        ),
        submit=_choose_lasting(allocator, allocations, submit_count),
        forget=_select_expired(allocations, seen.now_ms),
    )


def _cancel_unneeded(
    learned: Learned, allocations: list[Allocation], spare_nodes: int, now_ms: int
) -> tuple[Learned, list[Allocation]]:
    """Cancel pending allocations for up to `spare_nodes` nodes, once they have not been needed for SPARE_MS.

    Return `learned`, whose `spare_ms` is the time since which they have not been needed or 0, and the updated records.
    """
    has_pending = any(allocation.state == WAITING and not allocation.reason for allocation in allocations)
    if spare_nodes <= 0 or not has_pending:
        return replace(learned, spare_ms=0), allocations

    since_ms = learned.spare_ms or now_ms
    if now_ms - since_ms >= SPARE_MS:
        allocations = _cancel_spare(allocations, spare_nodes)
    return replace(learned, spare_ms=since_ms), allocations


def _cancel_above_limit(allocator: Allocator, allocations: list[Allocation]) -> list[Allocation]:
    """Return the records, with pending allocations cancelled if there are more than `max_nodes` nodes."""
    # There can be too many nodes if an allocation that seemed ended has reappeared, or if the user lowered the limit.
    surplus = sum(allocation.nodes for allocation in allocations if allocation.is_useful) - allocator.max_nodes
    if surplus <= 0:
        return allocations
    # Only whole allocations can be cancelled, so the added term rounds the surplus up to a whole allocation.
    return _cancel_spare(allocations, surplus + allocator.nodes - 1)


def _cancel_if_removed(allocator: Allocator, allocations: list[Allocation]) -> list[Allocation]:
    """Return the records, with the pending ones cancelled if the allocator is REMOVED, and all if it is ENDING."""
    if allocator.state == ENDING:
        return [_mark_cancelled(allocation) for allocation in allocations]
    if allocator.state == REMOVED:
        return [
            _mark_cancelled(allocation) if allocation.state in (SUBMITTING, WAITING) else allocation
            for allocation in allocations
        ]
    return allocations


def _choose_lasting(allocator: Allocator, allocations: Sequence[Allocation], submit_count: int) -> tuple[bool, ...]:
    """Return for each new allocation whether it must keep running without work, in order to reach `min_nodes`."""
    lasting_nodes = sum(
        allocation.nodes for allocation in allocations if allocation.is_useful and allocation.is_lasting
    )
    return tuple(lasting_nodes + index * allocator.nodes < allocator.min_nodes for index in range(submit_count))


def missing_nodes(
    allocator: Allocator, learned: Learned, allocations: Sequence[Allocation], seen: Observation, is_eager: bool = False
) -> int:
    """Return how many more nodes are needed for the jobs in the queues. A negative result means surplus nodes.

    An allocation counts only for the jobs that can still finish in it. So two-hour jobs get new nodes even if the
    existing nodes have one hour left. `is_eager` means that the jobs are the calls of one waiting program.
    """
    # `shares_of` returns the ranks, cores, GPUs and memory of one node.
    node_resources = shares_of(allocator, learned.node_ranks)
    our_leased = _count_leased(seen)
    leased = sum(kind.leased for kind in seen.demand)

    # The fraction of the leased jobs that our pools hold. Other pools hold the rest, which needs no nodes of ours.
    if is_eager:
        our_fraction = 1.0
    elif leased:
        our_fraction = min(1.0, our_leased / leased)
    else:
        our_fraction = 0.0

    # A kind is the jobs of one task with the same needs. Keep the kinds that have jobs and that nothing prevents from
    # running in these allocations.
    kinds = [kind._replace(leased=round(kind.leased * our_fraction)) for kind in seen.demand]
    kinds = [estimate_run_time(kind, learned, seen.now_ms) for kind in kinds if kind.ready + kind.leased]
    # `find_obstacle` returns a code and a sentence, which are both empty if there is no obstacle.
    kinds = [kind for kind in kinds if find_obstacle(kind, allocator, learned, seen.now_ms) == ("", "")]

    # List the usable time that each of our nodes has left, and compare the number of nodes with the total need.
    # `save_ms` is reserved for the end of an allocation. `nodes_for` returns how many nodes some jobs need.
    useful = [allocation for allocation in allocations if allocation.is_useful]
    remaining_s_by_node = sorted(
        (allocation.remaining_ms(seen.now_ms) - allocator.save_ms) / 1000
        for allocation in useful
        for _ in range(allocation.nodes)
    )
    missing = max(allocator.min_nodes, nodes_for(kinds, node_resources, is_eager)) - len(remaining_s_by_node)

    # For each run time, the waiting jobs that take at least that long need nodes with that much time left.
    waiting = [kind._replace(leased=0) for kind in kinds if kind.ready]
    for run_time_s in {longest_s(kind, allocator) for kind in waiting}:
        long_kinds = [kind for kind in waiting if longest_s(kind, allocator) >= run_time_s]
        # `bisect_left` counts the nodes that have too little time left.
        missing = max(
            missing,
            nodes_for(long_kinds, node_resources, is_eager)
            - (len(remaining_s_by_node) - bisect_left(remaining_s_by_node, run_time_s)),
        )
    return missing


def _count_leased(seen: Observation) -> int:
    """Return the number of jobs that the allocator's pools have leased."""
    return sum(pool.in_hand for pools in seen.pools.values() for pool in pools)


def count_submissions(
    allocator: Allocator, learned: Learned, allocations: Sequence[Allocation], now_ms: int, missing: int
) -> int:
    """Return how many allocations to submit when `missing` nodes are needed."""
    if allocator.state != ACTIVE or now_ms < learned.next_ms:
        return 0
    alive = [allocation for allocation in allocations if allocation.is_alive]
    free_nodes = allocator.max_nodes - sum(allocation.nodes for allocation in alive)
    queued = sum(allocation.state in (SUBMITTING, WAITING) for allocation in alive)

    # Submit only one allocation at first, to see whether the batch manager accepts it. Do the same after a failure, to
    # see whether the problem is gone.
    is_trial = learned.failures or not any(allocation.state != SUBMITTING for allocation in alive)
    # `allocator.waiting` is the most allocations that may be queued at once.
    queued_max = 1 if is_trial else allocator.waiting
    needed_count = -(-missing // allocator.nodes)  # This division rounds up.
    return max(0, min(needed_count, free_nodes // allocator.nodes, queued_max - queued))


def _cancel_spare(allocations: Sequence[Allocation], spare_nodes: int) -> list[Allocation]:
    """Cancel pending allocations for up to `spare_nodes` nodes, newest first. Running ones exit when idle."""
    updated = []
    for allocation in sorted(allocations, key=lambda allocation: allocation.made_ms, reverse=True):
        if allocation.state == WAITING and not allocation.reason and allocation.nodes <= spare_nodes:
            spare_nodes -= allocation.nodes
            allocation = _mark_cancelled(allocation)
        updated.append(allocation)
    return updated


def _is_outdated(allocation: Allocation, allocator: Allocator) -> bool:
    return allocation.state == WAITING and allocation.request not in ("", allocator.request)


def _mark_cancelled(allocation: Allocation) -> Allocation:
    return replace(allocation, reason=CANCELLED) if allocation.is_alive and not allocation.reason else allocation


def _select_expired(allocations: Sequence[Allocation], now_ms: int) -> tuple[Allocation, ...]:
    ended = sorted(
        (allocation for allocation in allocations if allocation.state == ENDED),
        key=lambda allocation: allocation.since_ms,
        reverse=True,
    )
    return tuple(allocation for allocation in ended[RETAINED_RECORDS:] if now_ms - allocation.since_ms > RETENTION_MS)
