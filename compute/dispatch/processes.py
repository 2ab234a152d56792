"""The dispatcher's interfaces to the processes that run jobs. They are implemented in `pool/`."""

from typing import NamedTuple, Protocol

from ...protocol.job_needs import Needs
from ..process.job_meter import Used
from ..process.resources import Resources
from ..protocol.frames import Frame
from ..protocol.running_slots import Running
from .chunks import ChunkScheduler
from .placement import ProcessKind
from .rank_load import Assignment


class Processes(Protocol):
    def send(self, frame: Frame) -> None: ...


class WorkerProcesses(Processes, Protocol):
    def kill(self, rank: int, running: Running, kind: str, message: str) -> None:
        """Kill the rank's worker process, and fail its running job with the error type `kind` and this `message`."""

    def restart(self, rank: int) -> None:
        """Restart the rank's worker process without counting a failure for its jobs."""

    def show_gpus(self, rank: int, gpus: tuple[str, ...]) -> None:
        """Make these GPUs visible to the rank's process, which must be idle."""

    def use(self, rank: int, kind: ProcessKind) -> None:
        """Give this rank a worker process with the code bundle and thread count in `kind`.

        The rank must be idle, unless its current process already matches.
        """


class Team(NamedTuple):
    """The MPI processes that run one call. `ranks` maps their ranks in `world`, in order, to the pool's ranks."""

    world: Processes
    ranks: dict[int, int]


class Worlds(Protocol):
    @property
    def is_available(self) -> bool:
        """Return False while new calls would have to wait for calls on other ranks to finish."""

    def take(self, ranks: tuple[int, ...], bundle: str) -> Team | None:
        """Return the MPI processes for these ranks of the pool. If none are ready, start them and return None.

        `bundle` identifies their code, and is "" for the pool's own code. A repeated rank gets several processes.
        """


class Death(NamedTuple):
    """The death of a worker process.

    `running` identifies the jobs that it was running, or is None if no job is to blame. `error` is the packed error for
    those jobs, and `used` is what they had used shortly before.
    """

    rank: int
    running: Running | None
    error: bytes
    used: Used = Used()


class VisibleGpus:
    """Controls which GPUs each worker process sees.

    A process normally sees the GPUs of its own rank. While it runs a job that needs more GPUs, it also sees the GPUs of
    the other ranks that the job occupies.
    """

    def __init__(self, resources: Resources, scheduler: ChunkScheduler) -> None:
        self._resources = resources
        self._scheduler = scheduler
        self._borrowing_ranks: set[int] = set()  # The ranks whose worker processes also see other ranks' GPUs.

    def show(self, workers: WorkerProcesses, assignment: Assignment, needs: Needs) -> None:
        """Set the GPUs that a worker process sees, before it starts the jobs of `assignment`.

        Nothing changes if the process still holds earlier jobs, since those need the same GPUs.
        """
        ranks = assignment.ranks
        if self._resources.gpus and len(self._scheduler.chunks_of(ranks[0])) == 1:
            needs_more = needs.gpus > self._resources.gpus_per_rank(self._scheduler.ranks)
            self._show(workers, ranks if needs_more else ranks[:1])

    def take_back(self, workers: WorkerProcesses) -> None:
        """Hide other ranks' GPUs from the worker processes that have become idle."""
        for rank in [*self._borrowing_ranks]:
            if not self._scheduler.chunks_of(rank):
                self._show(workers, (rank,))

    def _show(self, workers: WorkerProcesses, ranks: tuple[int, ...]) -> None:
        workers.show_gpus(ranks[0], self._resources.gpus_of(ranks, self._scheduler.ranks))
        (self._borrowing_ranks.add if len(ranks) > 1 else self._borrowing_ranks.discard)(ranks[0])
