"""What the agent learns from past allocations: failures, the size of a node, and jobs that no pool takes."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from math import inf
from typing import Any, Final, NamedTuple

from ..client.types.demand import KindDemand
from ..client.types.info import PoolInfo
from ..common.units import moment_text
from .allocation import (
    CANCELLED,
    FAILED,
    FAILED_START,
    IDLE,
    NODE_LOST,
    REFUSED,
    TIME,
    WORKING,
    Allocation,
    Listed,
)
from .allocator import Allocator
from .demand import explain_misfit, longest_s, shares_of

# The first and the longest pause before submitting again after an allocation fails. The pause doubles with each
# failure.
PAUSE_MS = 30_000
PAUSE_MAX_MS = 3_600_000
# Jobs that idle pools do not take are ignored when counting the nodes needed. These are the first and the longest time
# for which they are ignored; it doubles each time.
IGNORE_MS = 600_000
IGNORE_MAX_MS = 43_200_000
GUESS_MIN_S: Final = 20.0  # A shorter guess of a run time says too little to act on.
IDLE_POOL_MS: Final = 10_000  # A pool that has been idle for this long has taken every job that it can run.


class Observation(NamedTuple):
    """What the agent observed in one check of an allocator.

    `listing` is the batch manager's job list by allocation tag, or None if it did not answer. `pools` are the running
    pools by allocation tag. `demand` describes the jobs in the allocator's queues.
    """

    now_ms: int
    listing: Mapping[str, Listed] | None
    pools: Mapping[str, Sequence[PoolInfo]]
    demand: Sequence[KindDemand]


@dataclass(frozen=True)
class Learned:
    """What the agent has learned about one allocator. A "kind of job" is a queue, a task and its resource needs.

    - `failures` counts consecutive failed allocations. The last one, `tag`, failed at `failed_ms` with `reason`.
      Nothing is submitted before `next_ms`.
    - `node_ranks` is the observed number of ranks per node, or 0 if unknown.
    - `untaken` holds the kinds of jobs that are waiting although a pool is idle, each with the time since when.
    - `untouched` holds the kinds of jobs that are waiting and that no pool has leased. Each has the time since when,
      and how many jobs of that kind had finished by then.
    - `running` holds the kinds of jobs that pools have leased, in the same way. None has finished since that time.
    - `ignored` holds the kinds of jobs for which no nodes are requested because no pool takes them. Each has the time
      until which it is ignored, and the length of that pause.
    - `spare_ms` is the time since which more allocations have been pending than needed, or 0.
    - `resumed_ms` is when the user last reset this state with `penstock alloc resume`.
    """

    failures: int = 0
    failed_ms: int = 0
    next_ms: int = 0
    reason: str = ""
    tag: str = ""
    node_ranks: int = 0
    untaken: Mapping[str, int] = field(default_factory=dict)
    untouched: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    ignored: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    running: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    spare_ms: int = 0
    resumed_ms: int = 0

    def to_row(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> Learned:
        return cls(**{row_field.name: row[row_field.name] for row_field in fields(cls) if row_field.name in row})


class AllocatorRecords(NamedTuple):
    """Everything that is stored about one allocator."""

    name: str
    settings: Allocator
    learned: Learned
    allocations: tuple[Allocation, ...]


def find_obstacle(kind: KindDemand, allocator: Allocator, learned: Learned, now_ms: int) -> tuple[str, str]:
    """Return a code and a sentence on why these jobs do not justify an allocation, or ("", "") if they do."""
    if text := explain_misfit(kind, allocator, shares_of(allocator, learned.node_ranks)):
        return "no_fit", text
    until_ms, _ = learned.ignored.get(_key_of(kind), (0, 0))
    if until_ms > now_ms:
        retry_text = f"the next try is at {moment_text(until_ms)}"
        advice = "while a pool runs, `penstock job explain` says more"
        if allocator.is_world:
            advice = "pools of the layout world run only tasks for several ranks, so add an allocator for the others"
        return "no_taker", f"were taken by no pool, although one was free; {retry_text}: {advice}"
    return "", ""


def learn(
    allocator: Allocator, learned: Learned, before: Sequence[Allocation], after: Sequence[Allocation], seen: Observation
) -> Learned:
    """Return `learned`, updated from one check. `before` and `after` hold the same allocations, in the same order.

    This counts failures, notes the ranks per node, and finds the kinds of jobs that pools do not take.
    """
    learned = _count_failures(learned, before, after, seen.now_ms)
    # Learn the ranks per node from the ready pools. With the layout "world", one pool spans all nodes of an allocation.
    ready_ranks = [
        pool.ranks for allocation in after for pool in seen.pools.get(allocation.tag, ()) if pool.phase == "ready"
    ]
    if ready_ranks:
        ranks = max(ready_ranks) // (allocator.nodes if allocator.is_world else 1)
        learned = replace(learned, node_ranks=max(1, ranks))

    # Update the three records of how long each kind of job has been waiting or running. See `Learned`.
    waiting = [kind for kind in seen.demand if kind.ready and not kind.leased]
    learned = replace(
        learned,
        untaken=_find_untaken(allocator, learned, after, seen),
        untouched=_track_since(learned.untouched, waiting, seen.now_ms),
    )
    learned = with_running(learned, seen)

    # A kind of job counts as refused if it has waited beside an idle pool for IDLE_POOL_MS, or if it has been waiting
    # since before the submission of an allocation that ended without any job. Refused kinds are ignored for a while.
    refused_keys = {key for key, since_ms in learned.untaken.items() if seen.now_ms - since_ms >= IDLE_POOL_MS}
    unused_submitted_ms = [new.made_ms for old, new in zip(before, after, strict=True) if _has_ended_unused(old, new)]
    refused_keys |= {
        key for key, (since_ms, _) in learned.untouched.items() if since_ms <= max(unused_submitted_ms, default=-1)
    }
    return replace(learned, ignored=_update_ignored(learned, refused_keys, seen))


def _count_failures(
    learned: Learned, before: Sequence[Allocation], after: Sequence[Allocation], now_ms: int
) -> Learned:
    """Count the allocations that have just failed, and set the pause before the next submission.

    A pre-emption is not a failure, and neither is anything the batch manager does to a working allocation. An
    allocation that is ended from outside before any pool was ready does count, because the next one may fare no better:
    a failing prolog takes down one node after another.
    """
    has_recovered = False
    # Look at the allocations that have changed. One that gets its first job resets the count of failures.
    for old, new in ((old, new) for old, new in zip(before, after, strict=True) if old is not new):
        has_recovered |= new.was_busy and not old.was_busy
        # Only an allocation that has just ended can be a new failure.
        if not old.is_alive or new.is_alive:
            continue
        # An old `reason` would mean that the agent has cancelled the allocation itself.
        is_ended_from_outside = new.reason in (CANCELLED, NODE_LOST, TIME) and not old.reason and not new.was_ready
        if (
            is_ended_from_outside
            or new.reason in (REFUSED, FAILED_START)
            or (new.reason == FAILED and not new.was_busy)
        ):
            # The pause doubles with each consecutive failure.
            next_ms = now_ms + min(PAUSE_MAX_MS, PAUSE_MS << min(learned.failures, 10))
            learned = replace(learned, failures=learned.failures + 1, failed_ms=now_ms, next_ms=next_ms)
            learned = replace(learned, reason=new.reason, tag=new.tag)
    return replace(learned, failures=0, next_ms=0) if has_recovered and learned.failures else learned


def _find_untaken(
    allocator: Allocator, learned: Learned, allocations: Iterable[Allocation], seen: Observation
) -> dict[str, int]:
    """Return the kinds of jobs (queue, task and needs) that are waiting although a pool is idle, and since when.

    A single observation is not enough, because the pools' reports lag slightly behind the broker's counts.
    """
    # The usable time that is left in each working allocation whose pools are all idle.
    remaining_s = [
        (allocation.remaining_ms(seen.now_ms) - allocator.save_ms) / 1000
        for allocation in allocations
        if allocation.state == WORKING
        and (pools := seen.pools.get(allocation.tag))
        and all(pool.phase == "ready" and not pool.busy and not pool.in_hand for pool in pools)
    ]
    # Only jobs that would fit into that time count. Without an idle allocation, none does.
    waiting = [
        kind for kind in seen.demand if kind.ready and longest_s(kind, allocator) <= max(remaining_s, default=-1.0)
    ]
    return {key: learned.untaken.get(key, seen.now_ms) for key in sorted(map(_key_of, waiting))}


def _track_since(
    previous: Mapping[str, tuple[int, int]], kinds: Iterable[KindDemand], now_ms: int
) -> dict[str, tuple[int, int]]:
    """Map each of these kinds of jobs to the time since which none has finished, and to how many had by then."""
    tracked = {}
    for kind in sorted(kinds, key=_key_of):
        since_ms, settled = previous.get(_key_of(kind), (now_ms, kind.settled))
        tracked[_key_of(kind)] = (since_ms if settled == kind.settled else now_ms, kind.settled)
    return tracked


def with_running(learned: Learned, seen: Observation) -> Learned:
    """Note since when the leased jobs of each kind have been running."""
    return replace(
        learned, running=_track_since(learned.running, (kind for kind in seen.demand if kind.leased), seen.now_ms)
    )


def estimate_run_time(kind: KindDemand, learned: Learned, now_ms: int) -> KindDemand:
    """Return `kind` with the best guess of its run time, which matters most before its first job has finished.

    Until then, a job is assumed to use half of its time limit, and a running job to be halfway through.
    """
    # `age_s` is how long jobs of this kind have been running without any of them finishing.
    since_ms, settled = learned.running.get(_key_of(kind), (now_ms, kind.settled))
    age_s = (now_ms - since_ms) / 1000 if settled == kind.settled else 0.0
    if kind.seconds_each is not None:
        return kind._replace(seconds_each=max(kind.seconds_each, age_s))
    # `time_s` is the job's time limit, or 0 if it has none. The guess never exceeds that limit.
    guess_s = min(max(kind.time_s / 2, 2 * age_s), kind.time_s or inf)
    return kind._replace(seconds_each=guess_s) if guess_s >= GUESS_MIN_S else kind


def _has_ended_unused(old: Allocation, new: Allocation) -> bool:
    """Return whether an allocation has just exited as idle without ever having had a job.

    Pools with a short idle timeout are gone before `_find_untaken` can notice that they are idle.
    """
    return old.is_alive and not new.is_alive and new.reason == IDLE and not new.was_busy


def _update_ignored(learned: Learned, refused_keys: Iterable[str], seen: Observation) -> dict[str, tuple[int, int]]:
    """Return the kinds of jobs (queue, task and needs) for which no nodes should be requested for now.

    `refused_keys` are the kinds that an idle pool has just failed to take.
    """
    # Each entry is (time until which the kind is ignored, length of that pause). Drop the kinds that have no jobs any
    # more, and double the pause of a kind that is refused again after its pause has ended.
    ignored = {key: entry for key in sorted(map(_key_of, seen.demand)) if (entry := learned.ignored.get(key))}
    for key in sorted(refused_keys):
        until_ms, pause_ms = ignored.get(key, (0, 0))
        if until_ms <= seen.now_ms:
            pause_ms = min(IGNORE_MAX_MS, 2 * pause_ms or IGNORE_MS)
            ignored[key] = seen.now_ms + pause_ms, pause_ms
    return ignored


def _key_of(kind: KindDemand) -> str:
    return repr((kind.queue, kind.task, *kind[2:7]))  # The slice holds ranks, cores, GPUs, memory and time.
