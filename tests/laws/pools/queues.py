"""A model of the broker's queues, and of the source and the prefetcher through which a pool uses them."""

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import groupby
from math import ceil
from random import Random

from penstock.compute.dispatch.job_source import Backlog, JobSpec
from penstock.compute.dispatch.leasing import FEW_JOBS, TAKE_MAX
from penstock.compute.pool.prefetch import WAIT_S
from penstock.compute.protocol.frames import unpack
from penstock.compute.tasks.job_metadata import BatchMetadata
from penstock.protocol.refusal_texts import SHARED_CALL

from ..jobs.history import History, Outcome
from .events import Events

REQUEST_S = 0.001  # The time that a request takes to reach the broker. A lease takes two to four times as long in all.


@dataclass(eq=False)
class Job:
    """A job, whose number is also its offset. `seconds` is the run time of a job that is not of the main task."""

    number: int
    spec: JobSpec
    max_failures: int = 5
    retry_delay: float = 0
    seconds: float = 0
    priority: int = 0
    key: int | None = None
    attempt: int = 0
    failures: int = 0
    has_shared: bool = False
    lease: Lease | None = None


@dataclass(eq=False)
class Lease:
    """One delivery of a job."""

    job: Job
    source: Source
    attempt: int
    failures: int
    backlog: Backlog = Backlog()  # noqa: RUF009
    has_run_record: bool = False
    body = b"job"


class Queues:
    """The broker. In a fair queue, a job's priority stands for the turn of its tenant."""

    def __init__(self, events: Events, history: History) -> None:
        self.jobs: dict[int, Job] = {}
        self.sources: list[Source] = []
        self.is_fair = history.plan.sharing == "tenant"
        self._events, self._history = events, history
        self._ready = defaultdict(list)
        self._by_key = defaultdict(list)

    def submit(self, job: Job) -> None:
        self.jobs[job.number] = job
        if job.key is not None:
            self._by_key[job.key].append(job)
        if job.key is None or self._by_key[job.key] == [job]:
            self._make_ready(job)

    def cancel(self, job: Job) -> None:
        if job.lease is not None:
            job.lease.source.report_cancelled(job.lease)
        self.finish(job, "cancelled")

    def lease(self, source: Source, queues: list[str], count: int) -> list[Lease]:
        for queue in queues:
            ready, leases = self._ready[queue], []
            while ready and len(leases) < count:
                job = self.jobs[heapq.heappop(ready)[1]]
                if job.number not in self._history.outcomes:
                    job.attempt += 1
                    job.lease = Lease(job, source, job.attempt, job.failures)
                    leases.append(job.lease)
            if leases:
                elsewhere = sum(other.held[queue] for other in self.sources if other is not source)
                for lease in leases:
                    lease.backlog = Backlog(len(ready), elsewhere) if ready else Backlog()
                return leases
        return []

    def finish(self, job: Job, status: str, value: object = None, error: str = "") -> None:
        assert job.number not in self._history.outcomes, f"job {job.number} has finished twice"
        self._history.outcomes[job.number], job.lease = Outcome(self._events.now, status, value, error), None
        if job.key is not None:
            line = self._by_key[job.key]
            was_first = line[0] is job
            line.remove(job)
            if was_first and line:
                self._make_ready(line[0])

    def fail(self, job: Job, error: bytes, is_final: bool) -> None:
        message = "{type}: {message}".format(**unpack(error))
        job.failures += 1
        job.has_shared |= message.endswith(SHARED_CALL)
        if is_final or job.failures >= job.max_failures:
            self.finish(job, "dead", error=message)
        else:
            self.release(job, job.retry_delay)

    def release(self, job: Job, delay_s: float) -> None:
        job.lease = None
        self._events.after(delay_s, self._make_ready, job)

    def _make_ready(self, job: Job) -> None:
        heapq.heappush(self._ready[job.spec.queue], (-job.priority, job.number))
        for source in self.sources:
            source.answer_soon()


class Source:
    """The `JobSource` and the `Prefetcher` of one pool. It leases as `QueueSource.take` and `JobPrefetcher` do."""

    def __init__(self, events: Events, broker: Queues, queues: list[str], wake: Callable[..., None], random: Random):
        self.taken = 0
        self.held = Counter()
        self._events, self._broker, self._queues, self._wake, self._random = events, broker, queues, wake, random
        self._limit, self._step, self._together, self._wait_s = 0, 1, 1, WAIT_S[0]
        self._batches, self._cancelled = [], []
        self._pull = None  # The queues, the count and the deadline of the request that waits in the broker.
        self._is_asking = self._is_interrupted = self._is_answering = False
        broker.sources.append(self)

    def allow(self, limit, step=1):
        if self._is_asking and self._wait_s > WAIT_S[0] and limit != self._limit:
            self.interrupt()
        self._limit, self._step = limit, step
        self._ask()

    def take_batches(self):
        found, self._batches = self._batches, []
        return found

    def interrupt(self):
        self._is_interrupted = True
        self.answer_soon()

    def prefer(self, queues, together=1):
        self._queues, self._together = [*queues], together

    def answer_soon(self):
        if self._pull is not None and not self._is_answering:
            self._is_answering = True
            self._events.after(REQUEST_S, self._answer)

    def _ask(self):
        if not self._is_asking and self._limit - self.taken >= self._step:
            room = min(TAKE_MAX, self._limit - self.taken)
            count = max(ceil(room / len(self._queues)), min(room, self._together))
            self._is_asking, self._pull = True, (self._queues, count, self._events.now + self._wait_s)
            self._events.after(self._wait_s, self.answer_soon)
            self.answer_soon()

    def _answer(self):
        (queues, count, until), self._is_answering = self._pull, False
        leases = self._broker.lease(self, queues, count)
        if leases or self._is_interrupted or self._events.now >= until:
            self._pull, self._is_interrupted = None, False
            self._events.after(self._random.uniform(REQUEST_S, 3 * REQUEST_S), self._deliver, leases)

    def _deliver(self, leases):
        self._is_asking, self.taken = False, self.taken + len(leases)
        self._wait_s = WAIT_S[0] if leases else min(2 * self._wait_s, WAIT_S[1])
        if leases:
            self.held[queue := leases[0].job.spec.queue] += len(leases)
            self._queues = sorted(self._queues, key=queue.__eq__)
        if len(leases) <= FEW_JOBS:
            self._limit = 0
        self._batches.append(leases)
        self._ask()  # The prefetcher's thread goes on before the supervisor has seen these jobs.
        self._wake()

    def report_cancelled(self, lease):
        def arrive():
            self._cancelled.append(lease)
            self._wake()

        self._events.after(4 * REQUEST_S, arrive)

    def take_cancelled(self):
        found, self._cancelled = self._cancelled, []
        return found

    def spec_of(self, lease):
        return lease.job.spec

    def group_by_spec(self, leases):
        return groupby(leases, self.spec_of)

    def backlog_of(self, lease):
        return lease.backlog

    def find_last_retries(self, leases):
        return {it.job.number: it.job.has_shared for it in leases if 0 < it.failures == it.job.max_failures - 1}

    def find_only_attempts(self, leases):
        return {lease.job.number for lease in leases if lease.job.max_failures == 1}

    def priority_of(self, leases):
        return None if self._broker.is_fair else max(lease.job.priority for lease in leases)

    def metadata_of(self, leases):
        spans = [(it.job.number, 1, it.attempt, 1, 0, it.failures) for it in leases]
        return BatchMetadata(leases[0].job.spec.queue, spans)

    def record(self, leases, run):
        assert run.count == len(leases)
        for lease in leases:
            assert not lease.has_run_record, f"job {lease.job.number} has two run records in one lease"
            lease.has_run_record = True

    def complete(self, leases, results):
        for lease, result in zip(leases, results, strict=True):
            assert lease.has_run_record, f"job {lease.job.number} has a result without a run record"
            self._settle(lease, self._broker.finish, "done", unpack(result))

    def fail(self, leases, errors):
        for lease, error in zip(leases, errors, strict=True):
            assert lease.has_run_record, f"job {lease.job.number} has a failure without a run record"
            self._settle(lease, self._broker.fail, error, False)

    def reject(self, lease, reason, error):
        self._settle(lease, self._broker.fail, error, True)

    def release(self, leases, delay_s=0.0, interrupted=""):
        for lease in leases:
            self._settle(lease, self._broker.release, delay_s)

    def _settle(self, lease, action, *arguments):
        def arrive():
            if lease.job.lease is lease:  # Otherwise the job was cancelled.
                action(lease.job, *arguments)

        self.held[lease.job.spec.queue] -= 1
        self._events.after(REQUEST_S, arrive)

    def ignore(self, *arguments):
        """No law depends on these requests."""

    gather = take_only = report_start = send_report = ignore
