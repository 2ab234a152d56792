"""The scheduling rules that apply only to collective jobs and MPI batches.

Many jobs of an MPI batch task start together. While a short batch runs, the next batch is already sent to the same
ranks. A steady stream of batches would never leave a rank free, so a batch waits while there are older jobs of another
kind.
"""

from collections.abc import Sequence
from math import ceil

from .job_times import CHUNK_SECONDS, JobTimes, compute_mpi_batch_size
from .placement import Shape
from .rank_load import RankLoad
from .waiting_jobs import Waiting, WaitingJobs


class MpiRules:
    def __init__(self, ranks: RankLoad, waiting: WaitingJobs, times: JobTimes) -> None:
        self._ranks = ranks
        self._waiting = waiting
        self._times = times
        # The sets of ranks that were chosen recently, by their size.
        self._recent_rank_sets: dict[int, list[tuple[int, ...]]] = {}

    def choose_ranks(self, free_ranks: Sequence[int], shape: Shape) -> tuple[int, ...]:
        """Choose `shape.ranks` of the free ranks for an MPI call, preferring a set that was chosen recently.

        The pool keeps the MPI processes of a finished call, and reuses them for a call whose ranks have the same hosts,
        cores and GPUs. So choosing the same ranks again can save starting new processes.
        """
        recent_sets = self._recent_rank_sets.setdefault(shape.ranks, [])
        free_set = set(free_ranks)
        reusable_sets = [ranks for ranks in recent_sets if free_set.issuperset(ranks)]
        if reusable_sets:
            return min(reusable_sets)  # The set with the lowest ranks.

        new_set = tuple(free_ranks[: shape.ranks])
        # Remember the new set, and keep only as many older sets as fit into the pool side by side.
        older_sets_max = self._ranks.count // shape.ranks
        recent_sets[:] = [new_set, *recent_sets[:older_sets_max]]
        return new_set

    def must_yield(self, jobs: Waiting) -> bool:
        """Return whether these jobs form a batch that must let older jobs go first."""
        return jobs.shape.is_batch and self._waiting.has_older(jobs)

    def find_ranks_to_queue_on(self, jobs: Waiting) -> tuple[int, ...]:
        """Return the ranks of a short, running MPI batch, so that `jobs` can be queued there as the next batch.

        Return () if no running batch is suitable.
        """
        per_job_s = self._times.recent_average_s(jobs.kind)
        shape = jobs.shape
        if not shape.is_batch or per_job_s is None:
            return ()
        # Queue a batch only if it is short and there is a job for each of its processes.
        if per_job_s * shape.jobs >= CHUNK_SECONDS or self._waiting.count_of(jobs.kind) < shape.jobs:
            return ()

        for running in self._ranks.mpi_chunks.values():
            ranks = running.assignment.ranks
            is_alike = (running.waiting.kind, running.waiting.shape) == (jobs.kind, shape)
            is_alone = self._ranks.load[ranks[0]] == running.weight  # Nothing is queued behind it yet.
            # Ranks from `count` onwards have been removed from the pool, and are only finishing their jobs.
            if is_alike and is_alone and not running.is_long and ranks[-1] < self._ranks.count:
                return ranks
        return ()

    def compute_batch_size(self, jobs: Waiting) -> int:
        """Return how many of these waiting jobs to put into the next MPI batch."""
        shape = jobs.shape
        # Leave a fair share of the jobs for other sets of ranks that can run a batch at the same time. The share is
        # rounded up to a multiple of `shape.jobs`, which is the number of processes in a batch.
        fair_size = (
            ceil(self._waiting.count_of(jobs.kind) / (self._ranks.count // shape.ranks * shape.jobs)) * shape.jobs
        )
        per_job_s = self._times.recent_average_s(jobs.kind)
        return compute_mpi_batch_size(
            min(jobs.count, fair_size), shape.jobs, per_job_s, jobs.bytes_per_job, jobs.limit_s
        )

    def has_suspects(self) -> bool:
        """Return whether a job is suspected of having crashed an MPI world that it shared with other jobs.

        If so, MPI jobs run one at a time, to identify the job that causes the crash.
        """
        return any(jobs.suspects and jobs.shape.is_collective for jobs in self._waiting.wide) or any(
            running.waiting.suspects for running in self._ranks.mpi_chunks.values()
        )
