"""All that the laws for deploys can see. Times are monotonic seconds."""

from collections import defaultdict
from dataclasses import dataclass
from math import inf

from ..history import Outcome
from .plan import OLD, DeployPlan


@dataclass
class Job:
    submitted: float
    names: tuple[str, ...]  # These are its arguments in addition to `n`.
    key: str | None = None
    is_by_name: bool = False


@dataclass
class Call:
    start: float
    jobs: list[int]
    attempts: list[int]  # For each job, this is the number of its delivery.
    release: str
    pool: str
    end: float = inf
    raised: str = ""


@dataclass
class Pool:
    release: str = OLD  # The broker lists the pool with this release.
    since: float = 0.0  # The run first saw the pool ready with that release at this time.
    has_exited: bool = False


@dataclass
class Command:
    """A run of `penstock pool restart`."""

    start: float
    end: float = inf
    exit_code: int | None = None
    output: str = ""


class History:
    """What has happened until `now`. It contains all calls that have led to its outcomes."""

    def __init__(self, plan: DeployPlan) -> None:
        self.plan = plan
        self.jobs: dict[int, Job] = {}
        self.calls: dict[str, Call] = {}
        self.calls_of: dict[int, list[Call]] = defaultdict(list)
        self.outcomes: dict[int, Outcome] = {}
        self.pools: dict[str, Pool] = {}
        self.command: Command | None = None
        self.broker_started = 0.0
        self.now = 0.0
        self.patience_s = inf

    def add(self, call: str, **fields) -> None:
        """Add a line of the task's log."""
        if "start" in fields:
            self.calls[call] = Call(**fields)
            for job in fields["jobs"]:
                self.calls_of[job].append(self.calls[call])
        else:
            vars(self.calls[call]).update(fields)

    def is_runnable(self, number: int) -> bool:
        """Return whether a release that outlasts the deploy accepts a job."""
        return any(self.plan.accepts(release, self.jobs[number].names) for release in self.plan.final_releases)

    def list_unfinished(self) -> list[int]:
        return [number for number in self.jobs if number not in self.outcomes]

    def find_last_activity(self, pool: str | None = None) -> float:
        """Return when the last call of a pool, or of all pools, has ended. This is infinite while a call is running."""
        return max((call.end for call in self.calls.values() if pool in (None, call.pool)), default=0.0)
