"""A model of the worker processes. It follows `WorkerProcess`, `TaskCaller` and `ConcurrentRunner`."""

from collections import deque
from typing import TYPE_CHECKING

from penstock.compute.dispatch.processes import Death
from penstock.compute.protocol.frames import EndedJob, Fault, Frame, Jobs, Kind, pack, pack_ended, unpack_jobs
from penstock.compute.protocol.job_errors import make_cancelled_fault, pack_error
from penstock.compute.protocol.running_slots import CONCURRENT, Running
from penstock.compute.rank.task_caller import pack_outcomes
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.protocol.runs import Run

from .calls import Process
from .events import HOP_S, Steps

if TYPE_CHECKING:
    from .pool import Pool

START_S = 0.3
KILL_S = 0.01


class Workers:
    """The `WorkerProcesses` and the `RunningSlots` of a pool."""

    def __init__(self, pool: Pool) -> None:
        self._pool, self._events = pool, pool.run.events
        self._workers = [Worker(pool, self, rank, 0) for rank in range(pool.ranks)]

    def send(self, frame):
        self._events.after(HOP_S, self._workers[frame.rank].receive, frame)

    def read(self, rank):
        return self._workers[rank].running

    def stop_before(self, rank, chunk, place, last):
        self._workers[rank].skipped = (chunk, place), last
        return self.read(rank)

    def kill(self, rank, running, kind, message):
        def end(worker):
            if worker.running == running:
                worker.exit(running, kind)

        self._events.after(KILL_S, end, self._workers[rank])

    def restart(self, rank):
        self._events.after(KILL_S, self._workers[rank].exit)

    def use(self, rank, kind):
        """All simulated processes are alike."""

    def replace(self, death: Death) -> None:
        self._workers[death.rank] = Worker(self._pool, self, death.rank, START_S)
        self._pool.dispatcher.handle_worker_death(death)
        self._pool.wake()


class Worker:
    def __init__(self, pool: Pool, workers: Workers, rank: int, start_s: float) -> None:
        self.running: Running | None = None
        self.skipped = (0, 0), 0
        self._pool, self._workers, self._rank, self._events = pool, workers, rank, pool.run.events
        self._process = Process(pool, lambda: self.exit(self.running))
        self._failures = self._process.failures
        self._frames: deque[Frame] = deque()
        self._is_busy, self._is_renewing = True, False
        self._concurrent = 0  # The number of concurrent jobs that are running.
        self._refused = 0
        self._spawn(self._serve(start_s))

    def receive(self, frame: Frame) -> None:
        self._frames.append(frame)
        if not self._is_busy:
            self._is_busy = True
            self._spawn(self._serve(0))

    def exit(self, running: Running | None = None, kind: str = "WorkerDied") -> None:
        if self._process.is_alive:
            self._process.die()
            death = Death(self._rank, running, pack_error(kind, "the process has ended", self._rank, host=""))
            self._events.after(2 * HOP_S, self._workers.replace, death)

    def _spawn(self, steps: Steps) -> None:
        self._events.spawn(steps, lambda: self._process.is_alive)

    def _send(self, frame: Frame, kind: Kind, **fields: object) -> None:
        self._pool.receive(frame._replace(kind=kind, **{"payload": b""} | fields))

    def _mark(self, batch: int, first: int, size: int) -> None:
        self.running = Running(batch, first, size, int(1e9 * self._events.now))

    def _serve(self, start_s: float) -> Steps:
        yield start_s
        while self._frames and not self._is_renewing:
            frame = self._frames.popleft()
            if frame.kind is Kind.RENEW:
                assert not self._concurrent
                self._is_renewing = True
                continue
            jobs = unpack_jobs(frame.payload)
            self._failures.learn(jobs.metadata.harmless)
            if frame.kind is Kind.CONCURRENT:
                self._begin_concurrent(frame, jobs)
            else:
                yield from self._run_in_turn(frame, jobs)
                self.running = None
        self._is_busy = False
        if self._is_renewing:
            self.exit()

    def _renew_if_needed(self, frame: Frame, place: int, jobs: Jobs, job: JobMetadata) -> bool:
        if job.offset in jobs.metadata.last and self._failures.may_harm(jobs.task, job.queue, job.offset):
            self._is_renewing = True
            self._send(frame, Kind.RENEWING, first=place)
        return self._is_renewing

    def _run_in_turn(self, frame: Frame, jobs: Jobs) -> Steps:
        every, is_batch = [*jobs.metadata.iter_jobs()], self._pool.tasks[jobs.task].batch
        is_together, first = is_batch and frame.kind is Kind.JOBS, frame.first
        if is_together:
            any(self._renew_if_needed(frame, first, jobs, job) for job in every)
        while first < frame.first + frame.size:
            rest = range(first, frame.first + frame.size if is_together else first + 1)
            count = next((at - first for at in rest if self._pool.flags.holds(frame.batch, at)), len(rest))
            some, size, began = every[first - frame.first :][:count], max(1, count), self._events.now
            if some and not is_together:
                self._renew_if_needed(frame, first, jobs, some[0])
            self._mark(frame.batch, first, size)
            start, last = self.skipped
            if self._is_renewing or (start <= (frame.chunk, first + size - 1) and frame.chunk <= last):
                self._send(frame, Kind.STOPPED, first=first)
                return
            outcomes = (
                (yield from self._call(first, jobs.task, some)) if some else [make_cancelled_fault(first, self._rank)]
            )
            part = frame._replace(first=first, size=size, seconds=self._events.now - began)
            if isinstance(outcomes, Fault):
                if size > 1 and not outcomes.interrupted:
                    self._send(part, Kind.RAISED, payload=pack(outcomes))
                    return
                fault = outcomes._replace(is_culprit=is_together and outcomes.is_of_task)
                outcomes = [fault._replace(job_index=first + at) for at in range(size)]
            self._send(part, Kind.RESULTS, payload=pack_outcomes(outcomes, [Run(first, size, 0, 0)]))
            first += size

    def _call(self, first: int, task: str, jobs: list[JobMetadata], is_stopped=lambda: False) -> Steps:
        before = self._failures.count
        outcomes = yield from self._process.call(first, jobs, [job.offset for job in jobs], is_stopped)
        if self._failures.record_call(task, jobs, [outcomes] if isinstance(outcomes, Fault) else outcomes, before):
            self._pool.receive(Frame(Kind.HARMLESS, payload=pack(self._failures.take_harmless())))
        return outcomes

    def _begin_concurrent(self, frame: Frame, jobs: Jobs) -> None:
        if not self._concurrent:
            self._mark(CONCURRENT, 0, 0)
        for place, job in enumerate(jobs.metadata.iter_jobs(), frame.first):
            self._concurrent += 1
            self._spawn(self._run_concurrent(frame, place, jobs, job))

    def _run_concurrent(self, frame: Frame, place: int, jobs: Jobs, job: JobMetadata) -> Steps:
        if self._may_begin(frame, place, jobs, job):
            yield from self._measure(frame, place, jobs.task, job)
        if self._failures.doubts and self._failures.end_doubts():
            self._send(frame, Kind.DOUBTS, chunk=0, payload=pack([*self._failures.doubts]))
        self._concurrent -= 1
        if not self._concurrent:
            self.running = None

    def _may_begin(self, frame: Frame, place: int, jobs: Jobs, job: JobMetadata) -> bool:
        if frame.chunk == self._refused:
            return False
        if job.offset in jobs.metadata.last and self._failures.refuse_concurrent(jobs.task, job):
            self._refused = frame.chunk
            self._send(frame, Kind.DOUBTS, first=place, payload=pack([*self._failures.doubts]))
            return False
        return True

    def _measure(self, frame: Frame, place: int, task: str, job: JobMetadata) -> Steps:
        began, is_thread = self._events.now, self._pool.run.plan.kind == "threads"

        def is_late() -> bool:
            return 0 < frame.seconds < self._events.now - began

        def is_cancelled() -> bool:
            return self._pool.flags.holds(frame.batch, place)

        if is_cancelled():
            outcome = make_cancelled_fault(0, self._rank)
        else:
            outcome = yield from self._call(0, task, [job], lambda: is_late() or (is_cancelled() and not is_thread))
        took_s, has_failed = self._events.now - began, isinstance(outcome, Fault)
        stuck_s = took_s if is_thread and is_late() else 0.0
        ended = [EndedJob(frame.chunk, frame.batch, place, took_s / self._pool.tasks[task].concurrency, stuck_s)]
        results, faults = ([None], [outcome]) if has_failed else (outcome, [])
        self._send(frame, Kind.ENDED, payload=pack_ended(ended, results, faults, [(frame.batch, Run(place, 1, 0, 0))]))
