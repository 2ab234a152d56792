"""Decides which rank gets which jobs next.

`ChunkScheduler` works only with numbers: how many jobs are waiting, how long recent jobs of each task took, and how
busy each rank is. It receives the time as an argument and does no I/O, so tests can drive it.

Independent jobs are sent in chunks. Sending one job at a time would cost more than running it, and would reach 6,000
jobs a second instead of 200,000. But chunks that are too large leave ranks idle at the end of a run. So each chunk is a
fraction of the waiting jobs, within limits on time and size, and chunks shrink towards the end. When jobs are short,
each rank holds two chunks, so that it can start the second without delay. If a job takes much longer than earlier jobs,
the rest of its chunk is moved to other ranks (`cut`), and nothing is queued on its rank until it finishes
(`found_long`).

Jobs of concurrent tasks mostly wait for the network, so they all start as soon as a rank receives them.
`concurrent_load.py` decides how many each rank gets.

A **wide** job needs several free ranks at once: it is a collective job, or it needs more resources than one rank has.
Wide jobs wait in a separate list, widest first. Other jobs may overtake them for `AGEING_MS`. After that, ranks are
reserved ("held") for the next wide job, because otherwise enough ranks might never be free at once. Until the last
reserved rank is free, the other reserved ranks still run jobs that are likely to finish in time.

The jobs of an MPI batch task are also wide, but many of them start together. While a short batch runs, the next batch
is already sent to the same ranks. A steady stream of batches would never leave a rank free, so a batch waits while
there are older jobs of another kind.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import ceil, inf
from typing import NamedTuple

from .concurrent_load import ConcurrentLoad
from .job_times import CHUNK_SECONDS, FIRST_CHUNK, JobTimes, chunk_size, most_by_size, mpi_batch_size
from .placement import ONE_RANK, OWN_CODE, ProcessKind, Shape
from .waiting_jobs import Span, Waiting, WaitingJobs

CHUNKS_IN_FLIGHT = 2  # The maximum number of chunks that one rank holds at a time.
AGEING_MS = 500  # A multi-rank job that has waited this long gets the next free ranks.
PATIENCE_MS = 60_000  # A multi-rank job that has waited this long goes ahead of newer jobs that need more ranks.


class Assignment(NamedTuple):
    """A chunk (jobs that are sent to a rank together) and the ranks that run it.

    The chunk consists of the `size` jobs that start at index `first` of the batch of leased jobs with the number
    `batch`. `single` is true if one of the jobs may have crashed a process. The jobs are then not mixed with other
    jobs, and a worker process calls the task once per job. `each` is the number of ranks that one process occupies.
    """

    chunk: int
    ranks: tuple[int, ...]
    batch: int
    first: int
    size: int
    single: bool = False
    each: int = 1

    @property
    def processes(self) -> tuple[int, ...]:
        """Return the ranks whose processes call the task."""
        return self.ranks[:: self.each]


class _Held(NamedTuple):
    """The ranks that are reserved for a multi-rank job, which is expected to start at `until_ms`.

    `has_aged` is true once the job has waited so long that single-rank jobs are also kept off these ranks.
    """

    ranks: frozenset[int] = frozenset()
    until_ms: float = 0.0
    has_aged: bool = False


_NONE_HELD = _Held()


@dataclass(slots=True)
class _Running:
    assignment: Assignment
    waiting: Waiting  # The entry of the scheduler's list of waiting jobs from which this chunk was taken.
    left: int
    since_ms: int
    weight: int  # A rank holds up to CHUNKS_IN_FLIGHT chunks. This chunk counts as `weight` of them.
    ended: int = 0
    seconds: float = 0.0
    is_long: bool = False


@dataclass(slots=True)
class ChunkScheduler:
    """Tracks the waiting jobs, the chunks that run on each rank, and how long jobs take.

    Jobs have the same `kind` if they have the same task and resource needs. `concurrency` maps each concurrent kind to
    the number of its jobs that one rank may run at once.
    """

    ranks: int
    concurrency: Mapping[str, int] = field(default_factory=dict)
    _waiting: WaitingJobs = field(default_factory=WaitingJobs)
    _held: _Held = _NONE_HELD
    _running: dict[int, _Running] = field(default_factory=dict)
    # For each rank, how many chunks it holds. A chunk that needs its rank to itself counts as CHUNKS_IN_FLIGHT.
    _load: list[int] = field(default_factory=list)
    _busy_ms: list[float] = field(default_factory=list)  # The time until which each rank is expected to be busy.
    # The type of worker process (code bundle and thread count) that each rank needed for its latest jobs.
    _processes: dict[int, ProcessKind] = field(default_factory=dict)
    _times: JobTimes = field(default_factory=JobTimes)
    _chunks: int = 0
    _concurrent: ConcurrentLoad = field(init=False)

    def __post_init__(self) -> None:
        self._load = [0] * self.ranks
        self._busy_ms = [0.0] * self.ranks
        self._concurrent = ConcurrentLoad(self.concurrency)

    def add(
        self,
        batch: int,
        kind: str,
        count: int,
        size_bytes: int,
        now_ms: int,
        shape: Shape = ONE_RANK,
        limit_s: float | None = None,
        process: ProcessKind = OWN_CODE,
    ) -> None:
        """Add `count` jobs, with a total size of `size_bytes`, to the waiting list. `limit_s` is their time limit."""
        each_s = inf if limit_s is None else limit_s
        self._waiting.add(Waiting(batch, kind, 0, count, size_bytes / count, now_ms, shape, each_s, process=process))

    def put_ahead(self, was_returned: Callable[[Span], bool]) -> None:
        """Let waiting single-rank jobs that have been returned to the queue before start ahead of newer wide jobs.

        Otherwise such a job would be leased and returned again for as long as wide jobs keep coming.
        """
        for each in self._waiting.narrow if self._waiting.wide else ():
            each.was_returned = was_returned(Span(each.batch, each.first, each.count))

    def take_joinable(self, kind: str, limit_s: float | None) -> Waiting | None:
        """Remove and return the newest waiting jobs, if new jobs of this `kind` may join them in one MPI batch.

        `kind` identifies a task and its resource needs. `WaitingJobs.take_joinable` lists the conditions.
        """
        return self._waiting.take_joinable(kind, inf if limit_s is None else limit_s)

    @property
    def waiting(self) -> int:
        """Return the number of waiting jobs."""
        return sum(each.count for each in self._waiting)

    def resize(self, ranks: int, shape_of: Callable[[int], Shape]) -> None:
        """Change the number of ranks. Removed ranks get no new jobs, but may finish the jobs that they have.

        `shape_of` takes a batch number and returns the `Shape` that its jobs have after the change.
        """
        self.ranks = ranks
        self._load += [0] * (ranks - len(self._load))
        self._busy_ms += [0.0] * (ranks - len(self._busy_ms))
        for each in self._waiting.take_all():
            each.shape = shape_of(each.batch)
            self._waiting.add(each)

    def take_too_wide(self) -> list[Span]:
        """Remove and return the waiting jobs that need more ranks than are left after `resize`."""
        return self._waiting.take_wider(self.ranks)

    @property
    def places(self) -> range:
        """Return all ranks that may have jobs, including removed ranks that are still finishing their jobs."""
        return range(len(self._load))

    def is_free(self, rank: int) -> bool:
        return self._load[rank] == 0

    @property
    def free_ranks(self) -> int:
        """Return the number of idle ranks."""
        return self._load[: self.ranks].count(0)

    @property
    def held_ranks(self) -> int:
        """Return the number of ranks that are idle because they are reserved for a multi-rank job."""
        return sum(not self._load[rank] for rank in self._held.ranks) if self._held.has_aged else 0

    def open_ranks(self, kind: str, limit_s: float | None, now_ms: int) -> int:
        """Return how many idle ranks may start a single-rank job with this `kind` (task and needs) and time limit."""
        held = self._held_against(kind, inf if limit_s is None else limit_s, now_ms)
        return sum(not self._load[rank] and rank not in held for rank in range(self.ranks))

    def room(self, kind: str, now_ms: int) -> int:
        """Return how many more jobs of this concurrent task could start now."""
        ranks = self._ranks_for_concurrent(self._held_against(kind, inf, now_ms))
        return sum(self._concurrent.room(kind, 0, ranks).values())

    @property
    def has_wide(self) -> bool:
        """Return whether a multi-rank job is waiting."""
        return bool(self._waiting.wide)

    def assign(self, now_ms: int, collective: bool = True) -> list[Assignment]:
        """Return the chunks to start now, and mark them as running.

        `collective` is whether the MPI ranks are available for collective jobs.
        """
        self._held = _NONE_HELD
        assigned = self._assign_wide(now_ms, collective) if self._waiting.wide else []
        while self._waiting.narrow:
            jobs = self._waiting.narrow[0]
            held_ranks = self._held_against(jobs.kind, jobs.limit_s, now_ms)
            concurrent = jobs.kind in self.concurrency
            rank, size = self._next_share(held_ranks) if concurrent else (self._next_rank(held_ranks), 0)
            if rank is None:
                break
            assigned.append(self._start(jobs, size or self._chunk_size(), (rank,), now_ms))
        return assigned

    def _assign_wide(self, now_ms: int, collective: bool) -> list[Assignment]:
        """Start the jobs that need their ranks to themselves, and reserve ranks for the first job that cannot start."""
        assigned = []
        one_collective = self._has_collective_suspects()
        # Jobs that need the most ranks go first, because gathering that many free ranks leaves some of them idle each
        # time.
        wide = sorted(self._waiting.wide, key=lambda each: (now_ms - each.since_ms < PATIENCE_MS, -each.shape.ranks))
        for jobs in wide:
            if (jobs.shape.is_batch and self._waiting.has_older(jobs)) or self._waiting.has_passed_over(jobs):
                continue
            while jobs.count and self._may_begin(jobs, collective, one_collective):
                held = self._held.ranks if self._ends_late(jobs.kind, jobs.limit_s, now_ms) else ()
                free = [rank for rank in range(self.ranks) if self._load[rank] == 0 and rank not in held]
                ranks = tuple(free[: jobs.shape.ranks]) if len(free) >= jobs.shape.ranks else self._behind(jobs)
                if not ranks:
                    if not self._held.ranks:
                        self._hold(jobs, now_ms)
                    break
                assigned.append(self._start(jobs, self._batch_size(jobs) if jobs.shape.is_batch else 1, ranks, now_ms))
        return assigned

    def _behind(self, jobs: Waiting) -> tuple[int, ...]:
        """Return the ranks of a short, running MPI batch, so that `jobs` can be queued there as the next batch.

        Return () if no running batch is suitable.
        """
        seconds_each, shape = self._times.lately_s(jobs.kind), jobs.shape
        if not shape.is_batch or self._held.ranks or seconds_each is None:
            return ()
        if seconds_each * shape.jobs >= CHUNK_SECONDS or self._waiting.count_of(jobs.kind) < shape.jobs:
            return ()
        for running in self._running_collective():
            ranks = running.assignment.ranks
            is_alike = (running.waiting.kind, running.waiting.shape) == (jobs.kind, shape)
            if is_alike and not running.is_long and self._load[ranks[0]] == running.weight and ranks[-1] < self.ranks:
                return ranks
        return ()

    def _batch_size(self, jobs: Waiting) -> int:
        shape = jobs.shape
        # Leave a fair share of the jobs for other sets of ranks that can run a batch at the same time.
        fair = ceil(self._waiting.count_of(jobs.kind) / (self.ranks // shape.ranks * shape.jobs)) * shape.jobs
        seconds_each = self._times.lately_s(jobs.kind)
        return mpi_batch_size(min(jobs.count, fair), shape.jobs, seconds_each, jobs.bytes_each, jobs.limit_s)

    def _may_begin(self, jobs: Waiting, collective: bool, one_collective: bool) -> bool:
        return not jobs.shape.is_collective or (collective and not (one_collective and any(self._running_collective())))

    def _has_collective_suspects(self) -> bool:
        """Return whether a collective job is suspected of having crashed the MPI ranks.

        If so, collective jobs run one at a time, to identify the job that causes the crash.
        """
        return any(each.suspects and each.shape.is_collective for each in self._waiting.wide) or any(
            running.waiting.suspects for running in self._running_collective()
        )

    def _running_collective(self) -> Iterator[_Running]:
        return (running for running in self._running.values() if running.waiting.shape.is_collective)

    def _hold(self, jobs: Waiting, now_ms: int) -> None:
        """Reserve the ranks that will be free soonest for the first job in `jobs`."""

        def free_ms(rank: int) -> float:
            return max(now_ms, self._busy_ms[rank]) if self._load[rank] else now_ms

        chosen = sorted(range(self.ranks), key=lambda rank: (free_ms(rank), self._load[rank], -rank))
        chosen = chosen[: jobs.shape.ranks]
        self._held = _Held(frozenset(chosen), max(map(free_ms, chosen)), now_ms - jobs.since_ms >= AGEING_MS)

    def _held_against(self, kind: str, limit_s: float, now_ms: int) -> frozenset[int]:
        """Return the ranks that a single-rank job must not use because they are reserved for a multi-rank job."""
        free = not self._held.has_aged or not self._ends_late(kind, limit_s, now_ms)
        return frozenset() if free else self._held.ranks

    def _ends_late(self, kind: str, limit_s: float, now_ms: int) -> bool:
        """Return whether a job that starts now might still run when the reserved ranks are due for a multi-rank job."""
        longest_s = self._times.longest_s(kind)
        each_s = FIRST_CHUNK * limit_s if longest_s is None else min(limit_s, longest_s)
        return now_ms + 1000 * max(each_s, CHUNKS_IN_FLIGHT * CHUNK_SECONDS) > self._held.until_ms

    def ended(self, chunk: int, count: int, seconds: float) -> int:
        """Record that `count` jobs of a chunk finished after `seconds` of work. Return the chunk's number of ranks."""
        running = self._running[chunk]
        running.left -= count
        running.ended += count
        running.seconds += seconds
        assert running.left >= 0, running
        kind = running.waiting.kind
        self._times.ended(kind, count, seconds)
        if kind in self.concurrency:
            self._concurrent.remove(running.assignment.ranks[0], kind, count)
        if not running.left:
            self._remove(running)
        return len(running.assignment.ranks)

    @property
    def waiting_s(self) -> float:
        """Return the estimated number of seconds that one rank would need for all waiting jobs."""
        return sum(each.count * self._work_s(each) for each in self._waiting)

    def take_waiting(self) -> list[Span]:
        """Remove and return all waiting jobs."""
        return [Span(each.batch, each.first, each.count) for each in self._waiting.take_all()]

    def take_surplus(self, keep_s: float) -> list[Span]:
        """Keep the first `keep_s` seconds of waiting work, and remove and return the remaining jobs."""
        # The ranks of a running MPI batch all become free at once. So the next MPI batch does not have to stay in this
        # pool just to have ranks reserved for it.
        holds_batch = self.free_ranks > 0 or not any(each.waiting.shape.is_batch for each in self._running.values())
        return self._waiting.take_surplus(keep_s, self._work_s, holds_batch)

    def chunks_of(self, rank: int) -> list[Assignment]:
        """Return the chunks that this rank's worker process holds, in the order in which it runs them."""
        every = [running for running in self._running.values() if not running.waiting.shape.is_collective]
        return [each.assignment for each in every if each.assignment.ranks[0] == rank]

    def assignment(self, chunk: int) -> Assignment:
        return self._running[chunk].assignment

    def began_ms(self, chunk: int) -> int:
        """Return the time at which this chunk was assigned."""
        return self._running[chunk].since_ms

    def requeue(
        self, chunk: int, left: Iterable[tuple[int, int]], single: bool = False, is_suspect: bool = False
    ) -> None:
        """Remove an aborted chunk, and put its unfinished jobs at the front of the waiting list.

        `left` lists the unfinished jobs as (first, size) ranges. `is_suspect` is true if the MPI ranks crashed while
        this collective job and others were running, so that it may be the cause.
        """
        running = self._running[chunk]
        suspects = chunk if is_suspect else running.waiting.suspects
        for first, size in sorted(left, reverse=True):
            again = replace(running.waiting, first=first, count=size, single=single, suspects=suspects)
            self._waiting.put_first(again)
        self._remove(running)

    def requeue_halves(self, left: Sequence[tuple[int, int, int]]) -> None:
        """Requeue jobs that were running together in a worker process when it died.

        `left` lists the jobs as (chunk, first, size). They go to the front of the waiting list as two halves that run
        separately, which narrows down the job that caused the crash.
        """
        end = sum(size for _, _, size in left)
        half = (end + 1) // 2
        # Each half needs a unique id. A chunk is aborted only once, so its number and the negated number serve as ids.
        number = left[0][0]
        for chunk, first, size in reversed(left):
            end -= size
            in_first = min(max(half - end, 0), size)
            for start, count, suspects in ((first + in_first, size - in_first, -number), (first, in_first, number)):
                if count:
                    waiting = self._running[chunk].waiting
                    self._waiting.put_first(replace(waiting, first=start, count=count, suspects=suspects))
        for chunk in {chunk for chunk, _, _ in left}:
            self._remove(self._running[chunk])

    def cut(self, chunk: int, place: int) -> None:
        """Move the chunk's jobs from index `place` onwards back to the front of the waiting list."""
        running = self._running.get(chunk)
        end = 0 if running is None else running.assignment.first + running.assignment.size
        if running is None or place >= end:
            return
        assignment = running.assignment
        if place == assignment.first:
            self.requeue(chunk, [(place, end - place)], running.waiting.single)
            return
        self._waiting.put_first(running.waiting.part(place, end - place))
        running.assignment = assignment._replace(size=place - assignment.first)
        running.left -= end - place
        if not running.left:
            self._remove(running)

    def expected_s(self, chunk: int) -> float | None:
        """Return a chunk's expected run time in seconds, or None until a job with the same task and needs finishes."""
        running = self._running[chunk]
        seconds_each = self._times.lately_s(running.waiting.kind)
        jobs = max(running.assignment.size, running.waiting.shape.jobs)
        return None if seconds_each is None else seconds_each * jobs

    def seconds_of(self, chunk: int) -> float:
        """Return the total run time of the chunk's finished jobs."""
        return self._running[chunk].seconds

    def found_long(self, chunk: int, seconds_each: float) -> None:
        """Mark a chunk as slow, so that no other chunk is queued behind it on its ranks.

        `seconds_each` is a lower bound for the run time of one of its jobs.
        """
        running = self._running[chunk]
        self._times.found_long(running.waiting.kind, max(seconds_each, running.seconds / max(1, running.ended)))
        for rank in running.assignment.ranks:
            self._load[rank] += CHUNKS_IN_FLIGHT - running.weight
        running.weight, running.is_long = CHUNKS_IN_FLIGHT, True

    def _remove(self, running: _Running) -> None:
        assignment = running.assignment
        del self._running[assignment.chunk]
        for rank in assignment.ranks:
            self._load[rank] -= running.weight
        if running.left and running.waiting.kind in self.concurrency:
            self._concurrent.remove(assignment.ranks[0], running.waiting.kind, running.left)
        if running.ended:
            self._times.chunk_ended(running.waiting.kind, running.seconds / running.ended)

    def _work_s(self, jobs: Waiting) -> float:
        """Return the estimated cost of one of these jobs: its run time in seconds, multiplied by the ranks it uses."""
        seconds = self._times.lately_s(jobs.kind) or 0.0
        return max(1e-9, seconds * jobs.shape.ranks / self.concurrency.get(jobs.kind, 1))

    def _start(self, jobs: Waiting, count: int, ranks: tuple[int, ...], now_ms: int) -> Assignment:
        self._chunks += 1
        shape, is_concurrent = jobs.shape, jobs.kind in self.concurrency
        assignment = Assignment(self._chunks, ranks, jobs.batch, jobs.first, count, jobs.single, shape.each)
        # Multi-rank and concurrent jobs count as a full load for their ranks, so that no other job is sent there.
        weight = CHUNKS_IN_FLIGHT if shape.is_wide or is_concurrent else 1
        self._running[self._chunks] = _Running(assignment, jobs, count, now_ms, weight)
        work_ms = 1000 * self._times.expected_s(jobs.kind, jobs.limit_s) * (1 if is_concurrent else count)
        for rank in ranks:
            self._busy_ms[rank] = max(now_ms, self._busy_ms[rank] if self._load[rank] else 0.0) + work_ms
            self._load[rank] += weight
        if not shape.is_collective:
            self._processes[ranks[0]] = jobs.process
        if is_concurrent:
            self._concurrent.add(ranks[0], jobs.kind, count, jobs.suspects)
        jobs.first += count
        jobs.count -= count
        if not jobs.count:
            self._waiting.remove(jobs)
        return assignment

    def _next_share(self, held: Container[int]) -> tuple[int | None, int]:
        """Return the rank that gets the next jobs of a concurrent task, and the number of jobs that it gets."""
        jobs = self._waiting.narrow[0]
        room = self._concurrent.room(jobs.kind, jobs.suspects, self._ranks_for_concurrent(held))
        if not room:
            return None, 0
        rank, size = self._concurrent.share(jobs.kind, jobs.count, room)
        return rank, max(1, min(size, most_by_size(jobs.bytes_each)))

    def _ranks_for_concurrent(self, held: Container[int]) -> list[int]:
        ranks = (rank for rank in range(self.ranks) if rank not in held)
        return [rank for rank in ranks if self._load[rank] == 0 or rank in self._concurrent]

    def _next_rank(self, held: Container[int]) -> int | None:
        """Return the rank that gets the next chunk, or None if no rank can take it.

        Long jobs are not queued on a busy rank, because another rank may be free sooner. A rank switches to another
        type of worker process only when it is idle, and only if no equally loaded rank already has the right type.
        """
        jobs = self._waiting.narrow[0]
        seconds_each = self._times.lately_s(jobs.kind)
        depth = CHUNKS_IN_FLIGHT if seconds_each is not None and seconds_each < CHUNK_SECONDS else 1
        choices = [
            (self._load[rank], self._processes.get(rank, OWN_CODE) != jobs.process, -rank)
            for rank in range(self.ranks)
            if rank not in held and self._load[rank] < depth
        ]
        best = min((choice for choice in choices if not (choice[0] and choice[1])), default=None)
        return None if best is None else -best[2]

    def _chunk_size(self) -> int:
        jobs = self._waiting.narrow[0]
        waiting = sum(each.count for each in self._waiting.narrow if each.kind == jobs.kind)
        return min(jobs.count, chunk_size(waiting, self.ranks, self._times.lately_s(jobs.kind), jobs.bytes_each))
