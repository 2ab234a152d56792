"""Benchmark an allocator that works through a million jobs on a simulated Slurm cluster of 1,000 nodes.

Run it with `make bench-allocations`. The batch manager, the pools and the broker are simulated in virtual time, but the
agent's real code makes the decisions. The benchmark prints how long the decisions took. It also prints how long the
jobs took, compared with an ideal cluster whose nodes are available from the start and always busy. It fails if the
allocator ever exceeds its node limit.
"""

import argparse
import random
import statistics
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from itertools import count
from typing import NamedTuple

import click

from penstock.alloc.allocation import ENDED, REFUSED, STARTING, WAITING, Allocation, Listed
from penstock.alloc.allocator import Allocator
from penstock.alloc.decisions import decide
from penstock.alloc.learned import AllocatorRecords, Learned, Observation
from penstock.client.types.demand import KindDemand
from penstock.client.types.info import PoolInfo

START_S = 20.0  # Seconds until a new pool is ready.
TURN_S = 10.0
LISTED_S = 300.0  # Seconds for which Slurm still lists a job after it has finished.
MEDIAN_MAX_MS = 10.0


@dataclass
class Work:
    """A group of similar jobs. Each job occupies `width` ranks for about `seconds`."""

    task: str
    ready: int
    seconds: float
    width: int = 1
    limit_s: float = 0.0
    leased: int = 0
    done: int = 0
    done_s: float = 0.0

    @property
    def demand(self) -> KindDemand:
        each_s = self.done_s / self.done if self.done else None
        return KindDemand("q", self.task, self.width, 0, 0, 0, self.limit_s, self.ready, self.leased, each_s, self.done)


@dataclass
class Pool:
    """A simulated pool on one node."""

    tag: str
    ready_s: float
    ends_s: float  # The time after which the pool accepts no more jobs.
    free: int
    idle_s: float  # The time at which the pool became idle.
    done: int = 0


@dataclass
class Cluster:
    """A simulated cluster with its nodes, its batch manager and its jobs.

    `faults` is the probability that a request to the batch manager fails. `most` records the peak number of nodes that
    were allocated or requested at the same time.
    """

    nodes: int
    ranks: int
    work: Sequence[Work]
    settings: Allocator
    seed: int = 0
    faults: float = 0.0
    now_s: float = 0.0
    most: int = 0
    _waiting: deque[str] = field(default_factory=deque)
    _pools: dict[str, Pool] = field(default_factory=dict)
    _ended: dict[str, tuple[float, Listed]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._events: list[tuple[float, int, Pool, Work | None, float]] = []
        self._number = count()
        self._random = random.Random(self.seed)

    # -- the manager -----------------------------------------------------------------------------------------------

    def submit(self, made: Allocation) -> Allocation:
        """Submit an allocation and return its updated record, or the unchanged record if the agent "dies" first."""
        is_faulty = self._random.random() < self.faults
        how = self._random.choice(["refused", "died before", "died after"]) if is_faulty else ""
        if how in ("", "died after"):
            self._waiting.append(made.tag)
            self.most = max(self.most, len(self._waiting) + len(self._pools))
            self._start_waiting()
        if how == "refused":
            return replace(made, reason=REFUSED)
        return made if how else replace(made, state=WAITING, job=made.tag)

    def cancel(self, tag: str) -> None:
        if tag in self._waiting:
            self._waiting.remove(tag)
            self._ended[tag] = self.now_s, Listed(tag, ENDED, end_reason="cancelled")

    def listing(self) -> dict[str, Listed] | None:
        if self._random.random() < self.faults:
            return None
        self._ended = {tag: each for tag, each in self._ended.items() if self.now_s - each[0] < LISTED_S}
        found = {tag: listed for tag, (_, listed) in self._ended.items()}
        found |= {tag: Listed(tag, WAITING, "others are before it") for tag in self._waiting}
        return found | {tag: Listed(tag, STARTING) for tag in self._pools}

    def _start_waiting(self) -> None:
        while self._waiting and len(self._pools) < self.nodes:
            tag, ready_s = self._waiting.popleft(), self.now_s + START_S
            ends_s = self.now_s + (self.settings.time_ms - self.settings.save_ms) / 1000
            self._pools[tag] = pool = Pool(tag, ready_s, ends_s, self.ranks, ready_s)
            heappush(self._events, (ready_s, next(self._number), pool, None, 0.0))

    # -- the pools -------------------------------------------------------------------------------------------------

    def pools(self) -> dict[str, list[PoolInfo]]:
        return {tag: [self._info(pool)] for tag, pool in self._pools.items()}

    def _info(self, pool: Pool) -> PoolInfo:
        phase = "ready" if self.now_s >= pool.ready_s else "starting"
        busy = self.ranks - pool.free
        return PoolInfo("n", 1, pool.tag, phase, ("q",), self.ranks, busy, busy, pool.done, 0, "", 0)

    def run_until(self, now_s: float) -> None:
        while self._events and self._events[0][0] <= now_s:
            self.now_s, _, pool, work, seconds = heappop(self._events)
            if work is not None:
                pool.free += work.width
                pool.done += 1
                work.leased, work.done, work.done_s = work.leased - 1, work.done + 1, work.done_s + seconds
            self._fill(pool)
        self.now_s = now_s
        idle_s = self.settings.idle_ms / 1000
        for tag, pool in [*self._pools.items()]:
            if pool.free == self.ranks and (now_s - pool.idle_s >= idle_s or now_s >= pool.ends_s):
                del self._pools[tag]
                self._ended[tag] = now_s, Listed(tag, ENDED)
        self._start_waiting()

    def _fill(self, pool: Pool) -> None:
        """Start as many jobs as fit in the pool, beginning with the jobs that need the most ranks."""
        for work in self.work:
            while work.ready and work.width <= pool.free:
                seconds = work.seconds * self._random.uniform(0.5, 1.5)
                if self.now_s + max(work.limit_s, seconds) > pool.ends_s:
                    break
                pool.free -= work.width
                work.ready, work.leased = work.ready - 1, work.leased + 1
                heappush(self._events, (self.now_s + seconds, next(self._number), pool, work, seconds))
        if pool.free == self.ranks:
            pool.idle_s = self.now_s


class Result(NamedTuple):
    took_s: float
    ideal_s: float
    decisions_ms: list[float]
    allocations: int
    most: int


def play(cluster: Cluster) -> Result:
    """Simulate until all jobs are done. Raises AssertionError if the allocator exceeds its node limit."""
    settings = cluster.settings
    load_s = sum(work.ready * work.width * work.seconds for work in cluster.work)
    records, decisions_ms, tags = AllocatorRecords("sim", settings, Learned(), ()), [], count()
    while any(work.ready or work.leased for work in cluster.work):
        cluster.run_until(cluster.now_s + TURN_S)
        now_ms = round(cluster.now_s * 1000)
        seen = Observation(now_ms, cluster.listing(), cluster.pools(), [work.demand for work in cluster.work])
        began_s = time.process_time()
        decision = decide(records, seen)
        decisions_ms.append(1000 * (time.process_time() - began_s))
        for each in decision.cancel:
            cluster.cancel(each.tag)
        new = [Allocation(f"{next(tags):06x}", 1, settings.time_ms, now_ms, since_ms=now_ms) for _ in decision.submit]
        submitted = [cluster.submit(each) for each in new]
        assert cluster.most <= settings.max_nodes, f"{cluster.most} nodes, and {settings.max_nodes} are allowed"
        kept = [each for each in decision.allocations if each not in decision.forget]
        records = records._replace(learned=decision.learned, allocations=(*kept, *submitted))
    ideal_s = load_s / (settings.max_nodes * cluster.ranks)
    return Result(cluster.now_s, ideal_s, decisions_ms, next(tags), cluster.most)


def mixed_work(jobs: int) -> list[Work]:
    """Return a mix of short jobs, long jobs with a time limit, and jobs that need several ranks."""
    return [
        Work("wide", jobs // 100, 300, width=8),
        Work("long", jobs // 100, 1500, limit_s=3600),
        Work("some", jobs * 8 // 100, 120, width=2),
        Work("short", jobs * 90 // 100, 30),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    given = parser.parse_args()
    settings = Allocator(manager="slurm", queues=("q",), time_ms=7_200_000, cpus=8, max_nodes=given.nodes, waiting=50)
    result = play(Cluster(given.nodes, 8, mixed_work(given.jobs), settings))
    median_ms, worst_ms = statistics.median(result.decisions_ms), max(result.decisions_ms)
    took_min, ideal_min = result.took_s / 60, result.ideal_s / 60
    click.echo(f"{len(result.decisions_ms):,} decisions: median {median_ms:.1f} ms, worst {worst_ms:.1f} ms")
    click.echo(f"{given.jobs:,} jobs in {took_min:.0f} min of virtual time, ideal {ideal_min:.0f} min")
    click.echo(f"{result.allocations:,} allocations, at most {result.most:,} nodes of {given.nodes:,}")
    if median_ms > MEDIAN_MAX_MS:
        raise SystemExit(f"a decision may take {MEDIAN_MAX_MS:g} ms")


if __name__ == "__main__":
    main()
