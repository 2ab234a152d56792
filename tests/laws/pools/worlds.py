"""A model of the MPI ranks. It follows `WorldMember`, `BatchMember` and `CollectiveMember`."""

from collections import deque
from dataclasses import astuple
from typing import TYPE_CHECKING

from kit.shares import read_shares

from penstock.compute.dispatch.processes import Team
from penstock.compute.protocol.frames import Fault, Frame, Jobs, Kind, pack, pack_results, unpack
from penstock.compute.protocol.job_errors import make_cancelled_fault
from penstock.compute.protocol.leftovers import Leftovers
from penstock.compute.protocol.shares import CommUse, join_with_size, share_of
from penstock.compute.rank.task_caller import pack_outcomes
from penstock.compute.tasks.job_metadata import BatchMetadata

from .calls import Process
from .events import HOP_S, Steps

if TYPE_CHECKING:
    from .pool import Pool

START_S = 0.5


class Worlds:
    """The `Worlds` of a pool whose MPI tasks use all its ranks."""

    is_available = True

    def __init__(self, pool: Pool) -> None:
        self._pool, self._events = pool, pool.run.events
        self._world: World | None = World(pool, self)

    def take(self, ranks, bundle):
        return None if self._world is None else Team(self._world, dict(enumerate(ranks)))

    def kill_overdue(self) -> None:
        if self._world is not None and self._pool.dispatcher.mpi.overdue_ranks(self._world):
            self._world.end(on_purpose=True)

    def replace(self) -> None:
        def start() -> None:
            self._world = World(self._pool, self)
            self._pool.wake()

        self._world = None
        self._events.after(START_S, start)


class World:
    def __init__(self, pool: Pool, worlds: Worlds) -> None:
        self._pool, self._worlds, self._events = pool, worlds, pool.run.events
        self._ranks = [Process(pool, self.end) for _ in range(pool.ranks)]
        self._frames: deque[Frame] = deque()
        self._outcomes: dict[int, list[bytes | Fault] | Fault] | None = None  # This is None while no call runs.
        self._is_alive = True

    def send(self, frame: Frame) -> None:
        if frame.rank == 0:  # The frames for the other ranks only wake them.
            self._events.after(HOP_S, self._receive, frame)

    def end(self, on_purpose: bool = False) -> None:
        def report() -> None:
            self._pool.dispatcher.mpi.handle_world_exit(self, 0, "a rank has died", {}, on_purpose=on_purpose)
            self._pool.wake()

        if self._is_alive:
            self._is_alive = False
            for process in self._ranks:
                process.die()
            self._worlds.replace()
            self._events.after(2 * HOP_S, report)

    def _receive(self, frame: Frame) -> None:
        if frame.kind is Kind.TAKE_BACK:
            for queued in [each for each in self._frames if each.chunk == frame.chunk and self._is_alive]:
                self._frames.remove(queued)
                self._pool.receive(frame)
        elif frame.kind is not Kind.PROBE:  # No simulated rank is ever blocked in MPI.
            self._frames.append(frame)
            self._begin_next()

    def _begin_next(self) -> None:
        if self._outcomes is not None or not self._frames or not self._is_alive:
            return
        frame = self._frames.popleft()
        if frame.kind is Kind.MPI_BATCH:
            shares = read_shares(frame)
        else:
            task, bodies, metadata, _ = unpack(frame.payload)
            shares = [Jobs(task, bodies, BatchMetadata(*metadata))] * len(self._ranks)
        task, _, jobs = shares[0]
        for process in self._ranks:
            process.failures.learn(jobs.harmless)
        if any(process.failures.may_harm(task, jobs.queue, offset) for process in self._ranks for offset in jobs.last):
            self._pool.receive(frame._replace(kind=Kind.CHECKED, size=Leftovers.FAILURES))
            self.end(on_purpose=True)
            return
        self._outcomes = {}
        places = [share_of(frame.first, frame.size, rank, len(shares)) for rank in range(len(shares))]
        jobs = [
            dict(zip(its, share.metadata.iter_jobs(), strict=False)) for its, share in zip(places, shares, strict=True)
        ]
        shared = [job.offset for own in jobs for job in own.values()]
        for rank, own in enumerate(jobs):
            steps = self._run_share(frame._replace(rank=rank), shares[rank], own, shared)
            self._events.spawn(steps, lambda: self._is_alive)

    def _run_share(self, frame: Frame, share: Jobs, own: dict, shared: list[int]) -> Steps:
        began, process, first = self._events.now, self._ranks[frame.rank], min(own, default=frame.first)
        is_batch = frame.kind is Kind.MPI_BATCH
        chosen = {at: job for at, job in own.items() if not (is_batch and self._pool.flags.holds(frame.batch, at))}
        outcomes = yield from process.call(first, [*chosen.values()], shared)
        faults = [outcomes._replace(job_index=frame.first)] if isinstance(outcomes, Fault) else []
        if not faults:
            called = dict(zip(chosen, outcomes, strict=True))
            outcomes = [called.get(at) or make_cancelled_fault(at, frame.rank) for at in own]
            outcomes = [
                it._replace(job_index=at) if isinstance(it, Fault) else it for at, it in enumerate(outcomes, first)
            ]
        process.failures.record_share(share, frame.size, faults[0] if faults else outcomes if is_batch else [b""])
        if is_batch:
            reply = frame._replace(kind=Kind.SHARE_ENDED, payload=pack([faults, astuple(CommUse()), [None, None]]))
        else:
            results = [None] if faults or not own else outcomes
            reply = frame._replace(kind=Kind.MEMBER_RESULT, payload=pack_results(results, faults))
        self._pool.receive(reply._replace(seconds=self._events.now - began))
        self._outcomes[frame.rank] = faults[0] if faults else outcomes
        if len(self._outcomes) == len(self._ranks):
            yield 3 * HOP_S
            self._end_call(frame)

    def _end_call(self, frame: Frame) -> None:
        shares, self._outcomes = [each for _, each in sorted(self._outcomes.items())], None
        if not any(process.failures.has_call_failed for process in self._ranks):
            harmless = [each for process in self._ranks for each in process.failures.take_harmless()]
            self._pool.receive(Frame(Kind.HARMLESS, payload=pack(harmless)))
        self._pool.receive(frame._replace(kind=Kind.CHECKED, size=Leftovers.NONE))
        if frame.kind is Kind.MPI_BATCH and not any(isinstance(each, Fault) for each in shares):
            self._pool.receive(
                frame._replace(kind=Kind.GATHERED, payload=b"".join(map(join_with_size, map(pack_outcomes, shares))))
            )
        self._begin_next()
