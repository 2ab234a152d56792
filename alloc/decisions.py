"""The agent's decisions, as pure functions of what it has observed. They use no clock and run no processes."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from .allocation import CANCELLED, ENDED, SUBMITTING, WAITING, Allocation, followed
from .allocator import ACTIVE, ENDING, REMOVED, Allocator
from .demand import longest_s, nodes_for, shares_of
from .learned import AllocatorRecords, Learned, Seen, estimated, learn, misfit

# Allocations that are still waiting for nodes are cancelled once they have not been needed for this long.
SPARE_MS: Final = 60_000
KEPT: Final = 20  # The number of ended allocations whose records are kept.
KEPT_MS: Final = 3_600_000  # An allocation that seemed to have ended may reappear for this long, so its record is kept.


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


def decide(records: AllocatorRecords, seen: Seen) -> Decision:
    """Decide which allocations to submit and cancel for one allocator.

    If Slurm or PBS could not list its jobs, nothing is submitted, because it is unknown what is running.
    """
    _, allocator, learned, before = records
    after = [followed(each, seen.listing, seen.pools.get(each.tag, ()), seen.now_ms) for each in before]
    learned = learn(allocator, learned, before, after, seen)
    # A pending allocation with outdated settings may wait forever, and would block new submissions.
    after = [_cancelled(each) if _is_outdated(each, allocator) else each for each in after]
    missing = missing_nodes(allocator, learned, after, seen)
    is_spare = missing < 0 and any(each.state == WAITING and not each.reason for each in after)
    learned = replace(learned, spare_ms=(learned.spare_ms or seen.now_ms) if is_spare else 0)
    if is_spare and seen.now_ms - learned.spare_ms >= SPARE_MS:
        after = _without_spare(after, -missing)
    # There can be too many nodes if an allocation that seemed ended has reappeared, or if the user lowered the limit.
    surplus = sum(each.nodes for each in after if each.is_useful) - allocator.max_nodes
    if surplus > 0:
        after = _without_spare(after, surplus + allocator.nodes - 1)
    if allocator.state in (REMOVED, ENDING):
        doomed = [each.state in (SUBMITTING, WAITING) or allocator.state == ENDING for each in after]
        after = [_cancelled(each) if ends else each for each, ends in zip(after, doomed, strict=True)]
    number = how_many_more(allocator, learned, after, seen.now_ms, missing) if seen.listing is not None else 0
    lasting = sum(each.nodes for each in after if each.is_useful and each.is_lasting)
    return Decision(
        learned,
        allocations=tuple(after),
        cancel=tuple(each for each in after if each.is_alive and each.reason and each.job),
        submit=tuple(lasting + index * allocator.nodes < allocator.min_nodes for index in range(number)),
        forget=_old(after, seen.now_ms),
    )


def missing_nodes(
    allocator: Allocator, learned: Learned, allocations: Sequence[Allocation], seen: Seen, is_eager: bool = False
) -> int:
    """Return how many more nodes are needed for the jobs in the queues. A negative result means surplus nodes.

    An allocation counts only for the jobs that can still finish in it. So two-hour jobs get new nodes even if the
    existing nodes have one hour left. `is_eager` means that the jobs are the calls of one waiting program.
    """
    node = shares_of(allocator, learned.node_ranks)
    held = _held(seen)
    leased = sum(kind.leased for kind in seen.demand)
    # The fraction of the leased jobs that our pools hold. Other pools hold the rest.
    if is_eager:
        share = 1.0
    elif leased:
        share = min(1.0, held / leased)
    else:
        share = 0.0
    kinds = [kind._replace(leased=round(kind.leased * share)) for kind in seen.demand]
    kinds = [estimated(kind, learned, seen.now_ms) for kind in kinds if kind.ready + kind.leased]
    kinds = [kind for kind in kinds if misfit(kind, allocator, learned, seen.now_ms) == ("", "")]
    useful = [each for each in allocations if each.is_useful]
    left_s = sorted(
        (each.left_ms(seen.now_ms) - allocator.save_ms) / 1000 for each in useful for _ in range(each.nodes)
    )
    missing = max(allocator.min_nodes, nodes_for(kinds, node, is_eager)) - len(left_s)
    waiting = [kind._replace(leased=0) for kind in kinds if kind.ready]
    for time_s in {longest_s(kind, allocator) for kind in waiting}:
        long = [kind for kind in waiting if longest_s(kind, allocator) >= time_s]
        missing = max(missing, nodes_for(long, node, is_eager) - (len(left_s) - bisect_left(left_s, time_s)))
    return missing


def _held(seen: Seen) -> int:
    """Return the number of jobs that the allocator's pools have leased."""
    return sum(pool.in_hand for pools in seen.pools.values() for pool in pools)


def how_many_more(
    allocator: Allocator, learned: Learned, allocations: Sequence[Allocation], now_ms: int, missing: int
) -> int:
    """Return how many allocations to submit when `missing` nodes are needed."""
    if allocator.state != ACTIVE or now_ms < learned.next_ms:
        return 0
    alive = [each for each in allocations if each.is_alive]
    free = allocator.max_nodes - sum(each.nodes for each in alive)
    queued = sum(each.state in (SUBMITTING, WAITING) for each in alive)
    # Submit only one allocation at first, to see whether the batch manager accepts it. Do the same after a failure, to
    # see whether the problem is gone.
    is_trial = learned.failures or not any(each.state != SUBMITTING for each in alive)
    most = 1 if is_trial else allocator.waiting
    return max(0, min(-(-missing // allocator.nodes), free // allocator.nodes, most - queued))


def _without_spare(allocations: Sequence[Allocation], spare: int) -> list[Allocation]:
    """Cancel pending allocations for up to `spare` nodes, newest first. Running allocations exit when they are idle."""
    kept = []
    for each in sorted(allocations, key=lambda each: each.made_ms, reverse=True):
        if each.state == WAITING and not each.reason and each.nodes <= spare:
            spare -= each.nodes
            each = _cancelled(each)
        kept.append(each)
    return kept


def _is_outdated(each: Allocation, allocator: Allocator) -> bool:
    return each.state == WAITING and each.request not in ("", allocator.request)


def _cancelled(each: Allocation) -> Allocation:
    return replace(each, reason=CANCELLED) if each.is_alive and not each.reason else each


def _old(allocations: Sequence[Allocation], now_ms: int) -> tuple[Allocation, ...]:
    ended = sorted((each for each in allocations if each.state == ENDED), key=lambda each: each.since_ms, reverse=True)
    return tuple(each for each in ended[KEPT:] if now_ms - each.since_ms > KEPT_MS)
