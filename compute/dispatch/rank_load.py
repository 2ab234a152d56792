"""Tracks which chunks of jobs each rank holds."""

from dataclasses import dataclass
from math import ceil
from typing import NamedTuple

from .waiting_jobs import Waiting

CHUNKS_IN_FLIGHT = 2  # The maximum number of chunks that one rank holds at a time.


class Assignment(NamedTuple):
    """A chunk (jobs that are sent to a rank together) and the ranks that run it.

    The chunk consists of the `size` jobs that start at index `first` of the batch of leased jobs with the number
    `batch`. `single` is true if even a batch task is called once for each of these jobs. `ranks_per_process` is the
    number of ranks that one process occupies.
    """

    chunk: int
    ranks: tuple[int, ...]
    batch: int
    first: int
    size: int
    single: bool = False
    ranks_per_process: int = 1

    @property
    def processes(self) -> tuple[int, ...]:
        """Return the ranks whose processes call the task."""
        return self.ranks[:: self.ranks_per_process]

    @property
    def is_alone(self) -> bool:
        """Return whether each job has a call of its own, even in a batch task."""
        return self.single or self.size == 1

    @property
    def jobs_per_process(self) -> int:
        """Return the most jobs that one process gets."""
        return ceil(self.size / len(self.processes))


@dataclass(slots=True, eq=False)
class RunningChunk:
    assignment: Assignment
    waiting: Waiting  # The entry of the scheduler's list of waiting jobs from which this chunk was taken.
    unfinished_count: int
    since_ms: int
    weight: int  # A rank holds up to CHUNKS_IN_FLIGHT chunks. This chunk counts as `weight` of them.
    finished_count: int = 0
    seconds: float = 0.0
    is_long: bool = False


class RankLoad:
    """The chunks on a pool's `count` ranks. The lists also cover removed ranks, which may be finishing their jobs."""

    def __init__(self, count: int) -> None:
        self.running: dict[int, RunningChunk] = {}  # All chunks, by their number.
        self.mpi_chunks: dict[int, RunningChunk] = {}  # The chunks that run on MPI processes.
        self.worker_chunks: list[list[RunningChunk]] = []  # The chunks of each worker process, oldest first.
        # For each rank, how many chunks it holds. A chunk that needs its rank to itself counts as CHUNKS_IN_FLIGHT.
        self.load: list[int] = []
        self.busy_ms: list[float] = []  # The time until which each rank is expected to be busy.
        self.resize(count)

    def resize(self, count: int) -> None:
        self.count = count
        for _ in range(len(self.load), count):
            self.worker_chunks.append([])
            self.load.append(0)
            self.busy_ms.append(0.0)

    def add(self, running: RunningChunk, work_ms: float) -> None:
        """Put a chunk on its ranks, which it is expected to keep busy for `work_ms`."""
        chunk, ranks, *_ = running.assignment
        self.running[chunk] = running
        if running.waiting.shape.is_collective:
            self.mpi_chunks[chunk] = running
        else:
            self.worker_chunks[ranks[0]].append(running)
        for rank in ranks:
            # The work starts now on an idle rank, and after the earlier chunks on a busy rank.
            self.busy_ms[rank] = max(running.since_ms, self.busy_ms[rank] if self.load[rank] else 0.0) + work_ms
            self.load[rank] += running.weight

    def remove(self, running: RunningChunk) -> None:
        chunk, ranks, *_ = running.assignment
        del self.running[chunk]
        if self.mpi_chunks.pop(chunk, None) is None:
            self.worker_chunks[ranks[0]].remove(running)
        for rank in ranks:
            self.load[rank] -= running.weight
