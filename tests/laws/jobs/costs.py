"""The laws about what failures may cost. Each yields its violations, and holds at the end of a run.

`busy` in `laws.py` is the law about free slots beside waiting jobs.
"""

from collections import defaultdict
from collections.abc import Iterator
from math import inf

from .history import Call, History

SEARCH_CALLS = 20  # These calls may be spent on halving the last attempts.


def starts(history: History) -> Iterator[str]:
    """Unless it crashes or hangs, a process is replaced only after a failure that was not known to be harmless.

    A failure is known to be harmless in a pool soon after the same job has failed in the same way there, and a call
    that began afterwards has succeeded in the same process. An exception of a call with several jobs never is.
    """
    plan = history.plan
    if plan.trouble in ("crash", "hang") or plan.event != "none":
        return
    processes = defaultdict(list)
    for call in history.of_main_task():
        processes[call.pid].append(call)
    spoiled = {(*call.shared,) for call in history.of_main_task() if plan.is_mpi and _has_only_failed(call)}
    proven, unproven = defaultdict(lambda: inf), []
    for calls in processes.values():
        successes = [call for call in calls if call.done and (*call.shared,) not in spoiled]
        unproven.append([])
        for call in (call for call in calls if call.has_failed and call.raised != "RetryLater"):
            at = min((each.end for each in successes if each.start >= call.over), default=inf)
            if at == inf and not call.done:
                unproven[-1].append(call)
            for key in _name_failures(call):
                proven[key] = min(proven[key], at)

    def is_harmless(call: Call) -> bool:
        keys = _name_failures(call)
        return bool(keys) and all(proven[key] < call.start - history.patience_s / 4 for key in keys)

    suspects = sum(not all(map(is_harmless, calls)) for calls in unproven)
    replaced = len(processes) - plan.pools * plan.ranks
    if replaced > suspects * (plan.ranks if plan.is_mpi else 1):
        yield f"{replaced} processes were replaced, but only {suspects} had a failure that may have broken them"


def _has_only_failed(call: Call) -> bool:
    return call.has_failed and not call.done


def _name_failures(call: Call) -> list[tuple[str, int, str]]:
    if call.raised and len(call.shared) > 1:
        return []
    return [(call.pool, job, call.raised) for job in {*call.jobs} - {*call.done}]


def calls(history: History) -> Iterator[str]:
    """If calls have a fixed cost, the retries after returned errors or an outage share calls.

    Each round of retries needs at most twice as many calls as the first attempts. A bad job costs one more call,
    since only a call of its own can prove that no other job is the cause of its error.
    """
    plan = history.plan
    is_simple = (plan.cost, plan.event, plan.pools) == ("fixed", "none", 1) and plan.sharing != "keys"
    if not (is_simple and plan.is_batch and plan.trouble in ("return_error", "outage")):
        return
    parts = history.of_main_task()
    whole = [call for call in parts if call.jobs and call.jobs[0] == call.shared[0]]
    first = sum(any(history.calls_of[job][0].start >= call.start for job in call.jobs) for call in whole)
    most = 2 * (plan.max_failures - 1) * first + sum(map(plan.must_die, plan.bad)) + SEARCH_CALLS
    if len(whole) - first > most:
        yield f"the retries took {len(whole) - first} calls, and the first attempts {first}"


def runs(history: History) -> Iterator[str]:
    """A job that has returned its result does not run again, unless its process or another rank has failed."""
    plan = history.plan
    if plan.trouble in ("crash", "hang", "size_page") or plan.event != "none":
        return
    spoiled = {(*call.shared,) for call in history.calls.values() if call.raised or call.end is None}
    for job, its in history.calls_of.items():
        if any(job in call.done and not (plan.is_mpi and (*call.shared,) in spoiled) for call in its[:-1]):
            yield f"job {job} ran again after it had returned its result"


def leases(history: History) -> Iterator[str]:
    """Beside a fast queue, three quarters of a slow queue's jobs are returned at most twice by each pool.

    A pool cannot foresee when jobs arrive in the slow queue, or when another pool empties the fast queue.
    """
    plan = history.plan
    returns = [its[0].attempts[0] - 1 for job in plan.slow_jobs if (its := history.calls_of[job])]
    often = sum(count > 2 * plan.pools for count in returns)
    if plan.event == "none" and often > plan.slow / 4:
        yield f"{often} of {plan.slow} slow jobs were returned too often, and up to {max(returns)} times"


COST_LAWS = (starts, calls, runs, leases)
