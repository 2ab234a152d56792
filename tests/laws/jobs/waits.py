"""Works out from a history when each waiting job could start. The law `busy` states these rules."""

from collections import Counter
from collections.abc import Iterable
from math import inf

from .history import History
from .plan import LATER_S, NEWCOMER

HOST_WAITS_S = (5, 20, 80)
BAD_HOST_JOBS = 10
QUIET_S = 0.3
DOUBTED_CALLS = 3


def start_times(history: History) -> dict[int, float]:
    """Return for each waiting job the time from which a pool that has room now has no excuse to leave it waiting."""
    plan, jobs = history.plan, history.waiting()
    if plan.sharing == "queue" and history.running():  # Another task needs a whole rank, so `turn` judges it.
        if NEWCOMER in jobs and plan.ranks == 1:
            return {}
        jobs = [job for job in jobs if job != NEWCOMER]
    retries = {job for job in jobs if history.failures_of(job)}
    last = {job for job in retries if history.failures_of(job) >= plan.max_failures - 1}
    groups = ([job for job in jobs if job not in retries], inf), (retries - last, DOUBTED_CALLS), (last, 1)
    return {job: at for group, failures in groups for job, at in _find_times(history, group, failures).items()}


def is_quiet(history: History) -> bool:
    """Return whether nothing has happened for a moment, and no job has to start soon."""
    soon = history.now + history.plan.retry_delay + HOST_WAITS_S[0]
    return history.now - history.changed >= QUIET_S and all(at >= soon for at in start_times(history).values())


def _find_times(history: History, jobs: Iterable[int], failures: float) -> dict[int, float]:
    """A concurrent worker may refuse these jobs after this many `failures` without a success."""
    serving = (name for name, pool in history.pools.items() if pool.state == "serving")
    free = [name for name in serving if _has_room(history, name, failures)]
    if not free:
        return {}
    hosts = {pool.host for pool in history.pools.values() if pool.state != "stop"}
    has_busy_host = bool(hosts - {history.pools[name].host for name in free})
    pauses = {name: _pause_end(history, name) for name in free}

    def start_time(job: int, pool: str) -> float:
        wait_s = _host_wait_s(history, job, history.pools[pool].host) if has_busy_host else 0
        return max(pauses[pool], _due_time(history, job) + wait_s)

    return {job: min(start_time(job, pool) for pool in free) for job in jobs}


def _has_room(history: History, pool: str, failures: float) -> bool:
    loads = Counter(call.pid for call in history.running() if call.pool == pool)
    if history.plan.is_mpi:
        return not loads
    return len(loads) < history.plan.ranks or any(
        load < history.plan.concurrency and _accepts(history, pid, failures) for pid, load in loads.items()
    )


def _accepts(history: History, pid: int, failures: float) -> bool:
    plan, calls = history.plan, history.in_process(pid)
    failed = [call for call in calls if call.has_failed]
    if plan.hang_in in ("thread", "executor") and any(plan.must_die(call.jobs[0]) for call in failed):
        return False
    running = [call.jobs[0] for call in calls if call.is_running]
    if any(call.end is None and not call.is_running for job in running for call in history.calls_of[job]):
        return False
    success = max((call.start for call in calls if call.done), default=0)
    return sum(call.over > success for call in failed) < failures


def _due_time(history: History, job: int) -> float:
    if not history.calls_of[job]:
        return 0
    call = history.calls_of[job][-1]
    if call.raised == "RetryLater":
        return call.over + LATER_S
    return call.over + (0 if job in call.done else history.plan.retry_delay)


def _host_wait_s(history: History, job: int, host: str) -> float:
    failures = history.failures_of(job)
    if not failures or all(history.pools[call.pool].host != host for call in history.calls_of[job]):
        return 0
    failures += history.kills
    return inf if failures >= history.plan.max_failures - 1 else HOST_WAITS_S[:failures][-1]


def _pause_end(history: History, pool: str) -> float:
    calls, host = history.in_pool(pool), history.pools[pool].host
    running = [call.jobs[0] for call in calls if call.is_running]
    if any(call.end is None and not call.is_running for job in running for call in history.calls_of[job]):
        return False
    success = max((call.start for call in calls if call.done), default=0)
    streak = [call for call in calls if call.has_failed and call.over > success]
    if len({job for call in streak for job in call.jobs}) < BAD_HOST_JOBS:
        return 0
    first, last = min(call.over for call in streak), max(call.over for call in streak)
    elsewhere = (call for call in history.calls.values() if history.pools[call.pool].host != host)
    return last + (last - first) if any(call.done and call.over > first for call in elsewhere) else 0
