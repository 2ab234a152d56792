"""All that the laws can see: the calls, the outcomes, and what the run itself has done. Times are monotonic seconds."""

from collections import defaultdict
from dataclasses import dataclass, field
from math import inf

from .plan import NEWCOMER, Plan


@dataclass
class Call:
    """One call of a task's function, on one rank."""

    start: float
    jobs: list[int]
    shared: list[int]  # The jobs of all ranks that take part.
    attempts: list[int]  # For each job, the number of its delivery.
    work_s: float  # How long the call takes on an idle machine.
    pool: str
    pid: int
    end: float | None = None
    vanished: float = inf  # When the run noticed that the process had exited during the call.
    raised: str = ""
    done: list[int] = field(default_factory=list)  # The jobs for which it has returned the right result.
    beats: list[float] = field(default_factory=list)  # When its child process was working.

    @property
    def over(self) -> float:
        """The time from which the call was certainly not running."""
        return self.vanished if self.end is None else self.end

    @property
    def is_running(self) -> bool:
        return self.over == inf

    @property
    def has_failed(self) -> bool:
        return not self.is_running and (bool(self.raised) or self.done != self.jobs)


@dataclass
class Outcome:
    at: float  # When the client learned of it.
    status: str
    value: object = None
    error: str = ""  # This is empty if no pool has reported an error, as when a lease has expired.


@dataclass
class Pool:
    host: str
    state: str = "serving"  # Otherwise, this is the event that has hit it: "kill", "stop" or "drain".


class History:
    """What has happened until `now`. It contains all calls that have led to its outcomes."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.calls: dict[str, Call] = {}
        self.calls_of: dict[int, list[Call]] = defaultdict(list)
        self.outcomes: dict[int, Outcome] = {}
        self.pools: dict[str, Pool] = {}
        self.cancelled: set[int] = set()
        self.newcomer_at = inf
        self.now = 0.0
        self.changed = 0.0  # When a call last started or ended, or the run last did something.
        self.patience_s = inf

    def add(self, call: str, **fields) -> None:
        """Add a line of the tasks' log."""
        if "beat" in fields:
            self.calls[call].beats.append(fields["beat"])
            return
        if "start" in fields:
            self.calls[call] = Call(**fields)
            for job in fields["jobs"]:
                self.calls_of[job].append(self.calls[call])
        else:
            vars(self.calls[call]).update(fields)
        self.changed = max(self.changed, self.calls[call].end or self.calls[call].start)

    def running(self) -> list[Call]:
        return [call for call in self.calls.values() if call.is_running]

    def in_process(self, pid: int) -> list[Call]:
        return [call for call in self.calls.values() if call.pid == pid]

    def is_of_main_task(self, call: Call) -> bool:
        first = call.shared[0] if call.shared else 0
        return first >= 0 or (first == NEWCOMER and self.plan.sharing != "queue")

    def of_main_task(self) -> list[Call]:
        return [*filter(self.is_of_main_task, self.calls.values())]

    def in_pool(self, pool: str) -> list[Call]:
        """Return a pool's calls of the main task."""
        return [call for call in self.of_main_task() if call.pool == pool]

    def has_finished(self) -> bool:
        """Return whether all jobs have an outcome. If most jobs are bad, one of them is enough."""
        plan = self.plan
        left = {*range(0 if plan.sharing == "keys" else NEWCOMER, plan.count), *plan.slow_jobs} - self.outcomes.keys()
        return not left or (plan.spread in ("all", "tail") and left < plan.bad_set)

    def is_newcomer_due(self) -> bool:
        """Return whether the newcomer should be submitted now, because the trouble has begun."""
        is_pending = self.plan.sharing != "keys" and self.newcomer_at == inf
        return is_pending and any(self.calls_of[job] or job in self.outcomes for job in self.plan.bad)

    def last_call(self, job: int) -> list[Call]:
        """Return each rank's part of a job's latest call."""
        parts = [call for call in self.calls.values() if job in call.shared]
        return parts[-self.plan.ranks :] if self.plan.is_mpi else parts[-1:]

    def failures_of(self, job: int) -> int:
        """Return how many attempts of a job had a call that failed it. The log does not show if each has counted."""
        failed = (call for call in self.calls_of[job] if job not in call.done and call.raised != "RetryLater")
        return len({call.attempts[call.jobs.index(job)] for call in failed})

    @property
    def kills(self) -> int:
        """The number of killed pools. Each may have cost a job an attempt without calling it."""
        return sum(pool.state == "kill" for pool in self.pools.values())

    def waiting(self) -> list[int]:
        """Return the unfinished jobs that are in no call, and are the first of their key."""
        first_of_key = {}
        for job in range(self.plan.count):
            if job not in self.outcomes:
                first_of_key.setdefault(job % self.plan.keys, job)
        jobs = {*first_of_key.values()}
        if self.newcomer_at < inf and NEWCOMER not in self.outcomes:
            jobs.add(NEWCOMER)
        return sorted(jobs - {job for call in self.running() for job in call.shared})
