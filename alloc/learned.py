"""What the agent learns about an allocator from the fate of its allocations: failures, after which it pauses, the size
of a node, and jobs that no pool takes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Final, NamedTuple

from ..client.types.demand import KindDemand
from ..client.types.info import PoolInfo
from ..peers.units import moment_text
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
from .demand import longest_s, shares_of, why_not

PAUSE_MS, PAUSE_MAX_MS = 30_000, 3_600_000  # after a failure; doubled after each further one
IGNORE_MS, IGNORE_MAX_MS = 600_000, 43_200_000  # the same for jobs that no pool takes
FREE_MS: Final = 10_000  # a pool that has been free for so long has taken what it can


class Seen(NamedTuple):
    """`listing`: what the manager lists, by tag; None: it did not answer. `pools`: those that run, by tag. `demand`: of
    the queues of the allocator."""

    now_ms: int
    listing: Mapping[str, Listed] | None
    pools: Mapping[str, Sequence[PoolInfo]]
    demand: Sequence[KindDemand]


@dataclass(frozen=True)
class Learned:
    """`failures`: in a row, the last at `failed_ms` with this `reason` and `tag`; `next_ms`: nothing is submitted
    before. `node_ranks`: how many ranks a node turned out to have; 0: not known. `untaken`: kinds of jobs that wait
    although a pool is free, and since when. `untouched`: kinds of jobs that wait and of which nobody has taken one:
    since when, and how many had been settled by then. `ignored`: those that no pool has taken: until when they do not
    count, and for how long that is. `spare_ms`: since when more allocations wait than are needed; 0: they are not.
    `resumed_ms`: when the user had all of this forgotten."""

    failures: int = 0
    failed_ms: int = 0
    next_ms: int = 0
    reason: str = ""
    tag: str = ""
    node_ranks: int = 0
    untaken: Mapping[str, int] = field(default_factory=dict)
    untouched: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    ignored: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    spare_ms: int = 0
    resumed_ms: int = 0

    def to_row(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> Learned:
        return cls(**{each.name: row[each.name] for each in fields(cls) if each.name in row})


class AllocatorRecords(NamedTuple):
    """All that is known about one allocator."""

    name: str
    settings: Allocator
    learned: Learned
    allocations: tuple[Allocation, ...]


def misfit(kind: KindDemand, allocator: Allocator, learned: Learned, now_ms: int) -> tuple[str, str]:
    """Why these jobs are no reason for an allocation, as a code and a text; "", "": they are one."""
    if text := why_not(kind, allocator, shares_of(allocator, learned.node_ranks)):
        return "no_fit", text
    until_ms, _ = learned.ignored.get(_key(kind), (0, 0))
    if until_ms > now_ms:
        again = f"the next try is at {moment_text(until_ms)}"
        more = "while a pool runs, `penstock job explain` says more"
        if allocator.is_world:
            more = "pools of the layout world run only tasks for several ranks, so add an allocator for the others"
        return "no_taker", f"were taken by no pool, although one was free; {again}: {more}"
    return "", ""


def learn(
    allocator: Allocator, learned: Learned, before: Sequence[Allocation], after: Sequence[Allocation], seen: Seen
) -> Learned:
    learned = _failures(learned, before, after, seen.now_ms)
    ready = [pool.ranks for each in after for pool in seen.pools.get(each.tag, ()) if pool.phase == "ready"]
    if ready:
        ranks = max(ready) // (allocator.nodes if allocator.is_world else 1)
        learned = replace(learned, node_ranks=max(1, ranks))
    learned = replace(
        learned, untaken=_untaken(allocator, learned, after, seen), untouched=_untouched(learned.untouched, seen)
    )
    refused = {key for key, since_ms in learned.untaken.items() if seen.now_ms - since_ms >= FREE_MS}
    unused_ms = [now.made_ms for was, now in zip(before, after, strict=True) if _ended_unused(was, now)]
    refused |= {key for key, (since_ms, _) in learned.untouched.items() if since_ms <= max(unused_ms, default=-1)}
    return replace(learned, ignored=_ignored(learned, refused, seen))


def _failures(learned: Learned, before: Sequence[Allocation], after: Sequence[Allocation], now_ms: int) -> Learned:
    """What the cluster does to an allocation that works is no failure, and neither is a pre-emption. But if somebody
    else ends it before a pool was ready, the next one may fare no better: a failing prolog takes node after node."""
    is_over = False
    for was, now in ((was, now) for was, now in zip(before, after, strict=True) if was is not now):
        is_over |= now.was_busy and not was.was_busy
        if not was.is_alive or now.is_alive:
            continue
        is_unasked = now.reason in (CANCELLED, NODE_LOST, TIME) and not was.reason and not now.was_ready
        if is_unasked or now.reason in (REFUSED, FAILED_START) or (now.reason == FAILED and not now.was_busy):
            next_ms = now_ms + min(PAUSE_MAX_MS, PAUSE_MS << min(learned.failures, 10))
            learned = replace(learned, failures=learned.failures + 1, failed_ms=now_ms, next_ms=next_ms)
            learned = replace(learned, reason=now.reason, tag=now.tag)
    return replace(learned, failures=0, next_ms=0) if is_over and learned.failures else learned


def _untaken(allocator: Allocator, learned: Learned, allocations: Iterable[Allocation], seen: Seen) -> dict[str, int]:
    """Jobs that wait although a pool is free, and since when. One look is not enough: pools tell what they do a little
    later than the broker."""
    left_s = [
        (each.left_ms(seen.now_ms) - allocator.save_ms) / 1000
        for each in allocations
        if each.state == WORKING
        and (pools := seen.pools.get(each.tag))
        and all(pool.phase == "ready" and not pool.busy and not pool.in_hand for pool in pools)
    ]
    waiting = [kind for kind in seen.demand if kind.ready and longest_s(kind, allocator) <= max(left_s, default=-1.0)]
    return {key: learned.untaken.get(key, seen.now_ms) for key in sorted(map(_key, waiting))}


def _untouched(before: Mapping[str, tuple[int, int]], seen: Seen) -> dict[str, tuple[int, int]]:
    """Jobs that wait and of which nobody has taken one, and since when."""
    found = {}
    for kind in sorted(seen.demand, key=_key):
        if kind.ready and not kind.leased:
            since_ms, settled = before.get(_key(kind), (seen.now_ms, kind.settled))
            found[_key(kind)] = (since_ms if settled == kind.settled else seen.now_ms, kind.settled)
    return found


def _ended_unused(was: Allocation, now: Allocation) -> bool:
    """Has it just ended by itself without having had a job? Pools that wait for jobs only shortly are gone before
    `_untaken` sees that they are free."""
    return was.is_alive and not now.is_alive and now.reason == IDLE and not now.was_busy


def _ignored(learned: Learned, refused: Iterable[str], seen: Seen) -> dict[str, tuple[int, int]]:
    """`refused`: kinds that a pool has just shown not to take."""
    ignored = {key: each for key in sorted(map(_key, seen.demand)) if (each := learned.ignored.get(key))}
    for key in sorted(refused):
        until_ms, pause_ms = ignored.get(key, (0, 0))
        if until_ms <= seen.now_ms:
            pause_ms = min(IGNORE_MAX_MS, 2 * pause_ms or IGNORE_MS)
            ignored[key] = seen.now_ms + pause_ms, pause_ms
    return ignored


def _key(kind: KindDemand) -> str:
    return repr((kind.queue, kind.task, *kind[2:7]))
