"""What the task of a plan does with its jobs. Real and simulated processes share this code."""

from collections.abc import Callable

import penstock

from .plan import LATER_S, Plan


class BrokenProcess(Exception):
    """An earlier call has made this process unusable."""


class Program:
    """The task in one process.

    `mark_seen` remembers jobs for all processes, and returns whether any of them was new. `is_away` returns whether the
    database is away. Its argument begins the outage, which happens only once.
    """

    def __init__(self, plan: Plan, mark_seen: Callable[[list[int]], bool], is_away: Callable[[bool], bool]) -> None:
        self.plan, self._mark_seen, self._is_away = plan, mark_seen, is_away
        self.is_broken = False

    def check_process(self) -> None:
        if self.is_broken:
            raise BrokenProcess

    def meets(self, trouble: str, jobs: list[int]) -> bool:
        return self.plan.trouble == trouble and not self.plan.bad_set.isdisjoint(jobs)

    def cost_of(self, jobs: list[int]) -> float:
        if self.plan.cost == "quick":
            return 0.002 * len(jobs)
        return sum(0.06 if job % 7 == 0 else 0.004 for job in jobs) if self.plan.cost == "uneven" else 0.06

    def work_of(self, jobs: list[int]) -> float:
        return self.plan.time_limit if self.meets("hang", jobs) else self.cost_of(jobs)

    def results_of(self, jobs: list[int]) -> list[object]:
        """Return the results of a call, or cause the plan's trouble. The caller causes crashes and hangs."""
        plan = self.plan
        bad, is_large = [job for job in jobs if job in plan.bad_set], len(jobs) > plan.size_max
        match plan.trouble:
            case "raise" if bad:
                raise ValueError("a bad job")
            case "break" if bad:
                self.is_broken = True
                raise ValueError("a bad job has broken the process")
            case "passing" if self._mark_seen(bad):
                raise ValueError("a passing error")
            case "later" if self._mark_seen(bad):
                raise penstock.RetryLater(LATER_S)
            case "outage" if jobs and self._is_away(bool(bad)):
                if not plan.is_batch:
                    raise ConnectionError("the database is away")
                return [ConnectionError("the database is away")] * len(jobs)
            case "return_error":
                return [ValueError(job) if job in plan.bad_set else 2 * job for job in jobs]
            case "fail_list" if bad:
                return [ValueError("a bad job is in the list")] * len(jobs)
            case "size_list" if is_large:
                return [ValueError("too many jobs")] * len(jobs)
            case "size_raise" if is_large:
                raise ValueError("too many jobs")
            case "size_page":
                return [2 * job for job in jobs[: plan.size_max]]
        return [2 * job for job in jobs]
