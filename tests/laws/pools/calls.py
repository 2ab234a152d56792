"""A simulated process, which calls the task and logs each call in the history."""

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING

import penstock
from penstock.compute.protocol.frames import Fault, pack
from penstock.compute.protocol.job_errors import as_shared, pack_error
from penstock.compute.rank.recent_failures import RecentFailures
from penstock.compute.tasks.job_metadata import JobMetadata

from ..jobs.plan import BEAT_S, LATER_S
from .events import Steps

if TYPE_CHECKING:
    from .pool import Pool


CALL_S = 0.0001  # Even a call that raises at once takes this long.


class Stopped(Exception):
    """A coroutine was cancelled, or has exceeded its time limit."""


def make_fault(place: int, error: Exception) -> Fault:
    fault = Fault(place, pack_error(type(error).__name__, str(error), 0, host=""), is_logged=True)
    return fault._replace(interrupted=True, delay_s=LATER_S) if isinstance(error, penstock.RetryLater) else fault


class Process:
    """`crash` is called if a job ends the process."""

    def __init__(self, pool: Pool, crash: Callable[[], None]) -> None:
        self.failures = RecentFailures()
        self.is_alive = True
        self._pool, self._run, self._crash = pool, pool.run, crash
        self._pid, self._program = next(pool.run.pids), pool.run.make_program()
        self._calls = {}

    def die(self) -> None:
        self.is_alive = False
        for call in self._calls.values():
            call.vanished = self._run.history.changed = self._run.events.now

    def call(self, first: int, jobs: list[JobMetadata], shared: list[int], is_stopped=lambda: False) -> Steps:
        """Call the task, and return the outcome of each job, or the fault of the whole call."""
        history, events, numbers = self._run.history, self._run.events, [job.offset for job in jobs]
        name, job = str(len(history.calls)), self._run.broker.jobs[shared[0]]
        is_main = job.spec.task == "work"
        history.add(
            name,
            start=events.now,
            jobs=numbers,
            shared=shared,
            attempts=[each.attempt for each in jobs],
            work_s=self._program.work_of(numbers) if is_main else job.seconds,
            pool=self._pool.name,
            pid=self._pid,
        )
        self._calls[name] = history.calls[name]
        try:
            if is_main:
                results = yield from self._work(numbers, is_stopped)
            else:
                yield job.seconds
                results = [2 * job.number]
        except Exception as error:
            history.add(name, end=events.now, raised=type(error).__name__)
            del self._calls[name]
            return make_fault(first, error)
        history.add(name, end=events.now, done=[n for n, it in zip(numbers, results, strict=False) if it == 2 * n])
        del self._calls[name]
        return _pack_outcomes(first, results, len(jobs))

    def _work(self, jobs: list[int], is_stopped: Callable[[], bool]) -> Steps:
        program, plan = self._program, self._program.plan
        yield CALL_S
        program.check_process()
        yield program.cost_of(jobs) * self._run.random.uniform(0.97, 1.03)
        while program.meets("hang", jobs) or (plan.straggler in jobs and not self._run.is_released):
            if is_stopped():
                raise Stopped
            yield BEAT_S
        if program.meets("crash", jobs):
            self._crash()
            yield inf
        if plan.trouble == "memory" and len(jobs) > plan.size_max:
            raise RuntimeError("the device is out of memory")
        return program.results_of(jobs)


def _pack_outcomes(first: int, results: list[object], count: int) -> list[bytes | Fault] | Fault:
    if len(results) != count:
        return make_fault(first, ValueError("too few results"))._replace(final=True, has_returned=True)
    outcomes = [make_fault(at, it) if isinstance(it, Exception) else pack(it) for at, it in enumerate(results, first)]
    if count > 1 and all(isinstance(each, Fault) for each in outcomes):
        return [*map(as_shared, outcomes)]
    return outcomes
