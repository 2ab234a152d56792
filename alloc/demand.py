"""Works out which jobs fit into an allocator's allocations, and how many nodes they justify.

A pool divides its node into equal shares, one per rank. See `ranks_for`.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from ..client.types.demand import KindDemand
from ..common.units import duration_text, size_text
from ..protocol.job_needs import Needs, Room, ranks_for
from .allocator import Allocator

HORIZON_S: Final = 600.0  # Request enough nodes to finish all waiting jobs within this many seconds.
EAGER_HORIZON_S: Final = 20.0  # The same for the calls of a program that is waiting.
STARTUP_MS: Final = 60_000  # The time to allow for a pool to become ready.
RUN_TIME_FACTOR: Final = 1.2  # A job is assumed to take up to this multiple of the mean run time.


class Shares(NamedTuple):
    """The resources of one node, which are divided among `ranks` ranks. None means unknown, so any job fits."""

    ranks: int | None
    cores: int | None
    gpus: int
    memory_bytes: int | None


def shares_of(allocator: Allocator, seen_ranks: int) -> Shares:
    """Return the resources of an allocator's nodes. `seen_ranks` is the observed number of ranks per node, or 0."""
    ranks = allocator.node_ranks or seen_ranks or None
    cores = allocator.cpus or (None if allocator.ranks else ranks)
    # Round down, because a GPU that several ranks share is not available to a job that requests one.
    gpus = allocator.gpus // ranks * ranks if ranks else allocator.gpus
    return Shares(ranks, cores, gpus, allocator.memory_bytes)


def explain_misfit(kind: KindDemand, allocator: Allocator, node: Shares) -> str:
    """Return why jobs with the needs in `kind` cannot fit into the allocator's allocations, or "" if they fit."""
    # Jobs cannot use the time in which the pool starts, nor `save_ms`, which is reserved for the end of the allocation.
    usable_s = (allocator.time_ms - allocator.save_ms - STARTUP_MS) / 1000
    if kind.time_s > usable_s:
        total_text, usable_text = (duration_text(round(ms)) for ms in (allocator.time_ms, usable_s * 1000))
        return (
            f"may take {duration_text(round(kind.time_s * 1000))}, "
            f"and an allocation of {total_text} has {usable_text} for them"
        )

    # If the node's cores or memory are unknown (None), the need is compared with itself, so the job fits.
    if kind.cores > (node.cores or kind.cores):
        return f"need {kind.cores} cores for a rank, and a node has {node.cores}"
    if kind.gpus > node.gpus:
        return f"need {kind.gpus} GPUs for a rank, and the ranks of a node have {node.gpus}"
    if kind.memory_bytes > (node.memory_bytes or kind.memory_bytes):
        assert node.memory_bytes is not None
        return f"need {size_text(kind.memory_bytes)} for a rank, and a node has {size_text(node.memory_bytes)}"

    # Count the ranks of one pool. With the layout "world", a pool spans all nodes of an allocation.
    ranks = (node.ranks or math.inf) * (allocator.nodes if allocator.is_world else 1)
    if (width := width_of(kind, node)) > ranks:
        remedy = (
            "allocations with more --nodes" if allocator.is_world else "an allocator with --layout world and --nodes"
        )
        # We cannot tell whether the task is an MPI task, because `penstock job submit` accepts --ranks for any task.
        single_rank_hint = "if their task is for a single rank, submit them without --ranks"
        return f"need {width} ranks, and a pool has {ranks}: {remedy} would have more; {single_rank_hint}"
    return ""


def width_of(kind: KindDemand, node: Shares) -> int:
    """Return the number of ranks that one job with the needs in `kind` occupies."""
    needs = Needs(kind.ranks, kind.cores, kind.gpus, kind.memory_bytes)
    return max(1, kind.ranks) * (ranks_for(needs, node.ranks, Room(*node)) if node.ranks else 1)


def longest_s(kind: KindDemand, allocator: Allocator) -> float:
    """Return the seconds that an allocation must have left for one of these jobs to start.

    A new pool does not know how long jobs without a time limit take, and starts them until half of its time is used.
    """
    half_s = (allocator.time_ms - allocator.save_ms) / 2000
    return kind.time_s or min(half_s, RUN_TIME_FACTOR * (kind.seconds_each or 0.0))


def nodes_for(kinds: Sequence[KindDemand], node: Shares, is_eager: bool = False) -> int:
    """Return the number of nodes that these jobs need, but never more than they can fill.

    Each item of `kinds` describes the jobs with one task and the same resource needs. If their run time is still
    unknown, they count as one node. With `is_eager`, somebody is waiting for the results, and such jobs count in full.
    """
    if not kinds:
        return 0
    if node.ranks is None:
        return 1

    total_ranks = 0  # The ranks that all jobs would occupy if they ran at once.
    load_s = 0.0  # The total work, in seconds of one rank.
    unknown_count = 0  # The kinds of jobs whose run time is unknown.
    horizon_s = EAGER_HORIZON_S if is_eager else HORIZON_S
    for kind in kinds:
        kind_ranks = (kind.ready + kind.leased) * width_of(kind, node)
        total_ranks += kind_ranks
        if kind.seconds_each is None and not is_eager:
            unknown_count += 1
        else:
            # With `is_eager`, a job of unknown length is assumed to take the whole horizon.
            load_s += kind_ranks * (horizon_s if kind.seconds_each is None else kind.seconds_each)

    # Request enough nodes to finish the work within the horizon.
    justified_nodes = math.ceil(load_s / (node.ranks * horizon_s)) + unknown_count
    return max(1, min(justified_nodes, math.ceil(total_ranks / node.ranks)))
