"""The loop of a simulated supervisor, around the real dispatcher."""

from math import inf
from typing import TYPE_CHECKING

from penstock.compute.dispatch.chunks import ChunkScheduler
from penstock.compute.dispatch.job_dispatcher import JobDispatcher
from penstock.compute.dispatch.leasing import QueueShares
from penstock.compute.pool.supervisor import CHECK_S
from penstock.compute.process.resources import Resources
from penstock.compute.protocol.frames import Frame

from .events import HOP_S
from .queues import Source
from .workers import Workers
from .worlds import Worlds

if TYPE_CHECKING:
    from .run import Run

CANCEL_GRACE_S = 1.0


class Flags(set):
    """The `CancelFlags` of a pool."""

    def add(self, batch, place):
        super().add((batch, place))

    def holds(self, batch, place):
        return (batch, place) in self


class Pool:
    def __init__(self, run: Run, name: str) -> None:
        self.run, self.name, self.ranks, self.tasks, self.flags = run, name, run.plan.ranks, run.tasks, Flags()
        self._events, self._turn_at = run.events, inf
        source = Source(run.events, run.broker, [*self.tasks], self.wake, run.random)
        concurrency = {name: task.concurrency for name, task in self.tasks.items() if task.concurrency > 1}
        self.scheduler, workers = ChunkScheduler(self.ranks, concurrency), Workers(self)
        self.dispatcher = JobDispatcher(
            run.events.clock,
            source,
            source,
            {name: {name: task} for name, task in self.tasks.items()},
            QueueShares(dict.fromkeys(self.tasks, 1.0)),
            self.scheduler,
            Resources(self.ranks, self.ranks << 30, ()),
            workers,
            self.flags,
            CANCEL_GRACE_S,
        )
        self.dispatcher.begin(workers)
        self.dispatcher.mpi.worlds = Worlds(self) if run.plan.is_mpi else None
        self._check()

    def receive(self, frame: Frame) -> None:
        """Pass a frame from a process to the dispatcher."""

        def arrive() -> None:
            self.dispatcher.handle(frame)
            self.wake()

        self._events.after(HOP_S, arrive)

    def wake(self, seconds: float = HOP_S) -> None:
        if self._events.now + seconds < self._turn_at:
            self._turn_at = self._events.now + seconds
            self._events.after(seconds, self._turn)

    def _turn(self) -> None:
        if self._events.now < self._turn_at:  # An earlier turn has taken the place of this one.
            return
        self._turn_at, dispatcher = inf, self.dispatcher
        dispatcher.take_prefetched()
        dispatcher.handle_cancelled()
        if dispatcher.mpi.worlds is not None:
            dispatcher.mpi.worlds.kill_overdue()
        dispatcher.dispatch()
        self.wake(min(CHECK_S, max(HOP_S, dispatcher.wait_s())))

    def _check(self) -> None:
        free = max((pool.scheduler.free_ranks for pool in self.run.pools if pool is not self), default=0)
        self.dispatcher.hand_over(lambda queue, task: free)
        self.wake()
        self._events.after(CHECK_S, self._check)
