"""The laws for deploys. Each yields its violations, and holds at every moment of a run."""

from collections.abc import Iterator
from math import inf

from ..waits import HOST_WAITS_S
from .code import MISSING_MODULE
from .history import History
from .plan import NEW, OLD


def survives(history: History) -> Iterator[str]:
    """A job that a running pool can run ends with its result, however it was submitted."""
    for number, outcome in history.outcomes.items():
        has_result = (outcome.status, outcome.value) == ("done", 2 * number)
        if history.is_runnable(number) and not has_result:
            job = history.jobs[number]
            submitter = "by name" if job.is_by_name else "through the task"
            yield f"job {number}, submitted {submitter} with {job.names}, is {outcome.status}: {outcome.error[:200]}"


def once(history: History) -> Iterator[str]:
    """A job is called again only after its planned error, so a restart neither interrupts nor repeats a call."""
    for number, calls in history.calls_of.items():
        if any(call.raised != "PassingError" for call in calls[:-1]):
            yield f"job {number} ran in {', '.join(f'{call.pool} ({call.release})' for call in calls)}"


def works(history: History) -> Iterator[str]:
    """No pool is without a call for the whole patience while a job that it can run is due.

    - A job is due once the earlier jobs of its key have finished.
    - While the command is running, one of the pools that it restarts may idle, unless the new code is broken.
    - A retry may wait for a pool on another host that is busy or restarting, and for five more seconds.
    """
    plan = history.plan
    since = history.now - history.patience_s
    if history.broker_started > since:
        return
    due_jobs = [number for number, due in _find_due_times(history).items() if due < since]
    is_restarting = history.command is not None and history.command.end > since and not plan.is_broken
    excusable = plan.pools_to_restart if is_restarting else []

    for name, pool in history.pools.items():
        is_idle = max(pool.since, history.find_last_activity(name)) < since
        fitting = [number for number in due_jobs if plan.accepts(pool.release, history.jobs[number].names)]
        if not (is_idle and fitting):
            continue
        if name in excusable:
            excusable = []
        else:
            yield f"{name} idled for {history.patience_s:.0f} s beside {len(fitting)} jobs such as {fitting[0]}"


def _find_due_times(history: History) -> dict[int, float]:
    """Return for each unfinished job the time from which it could start. This is infinite if it cannot start yet."""
    due_times, key_free_since = {}, {}
    for number, job in history.jobs.items():
        outcome = history.outcomes.get(number)
        if outcome is None:
            due_times[number] = max(job.submitted, key_free_since.get(job.key, 0.0), _find_retry_time(history, number))
        if job.key is not None:
            key_free_since[job.key] = max(key_free_since.get(job.key, 0.0), inf if outcome is None else outcome.at)
    return due_times


def _find_retry_time(history: History, number: int) -> float:
    calls = history.calls_of[number]
    if not calls:
        return 0.0
    if history.plan.shared_host or not calls[-1].raised:
        return calls[-1].end
    others = [history.find_last_activity(name) for name in history.pools if name != calls[-1].pool]
    command_end = history.command.end if history.command else 0.0
    return max(calls[-1].end, command_end, *others) + HOST_WAITS_S[0]


def ordered(history: History) -> Iterator[str]:
    """A job starts after the previous job of its key has returned, even if a pool has refused that job."""
    previous_of_key = {}
    for number, job in history.jobs.items():
        previous = previous_of_key.get(job.key)
        if previous is not None and history.calls_of[number]:
            start = history.calls_of[number][0].start
            if not any(call.end <= start and not call.raised for call in history.calls_of[previous]):
                yield f"job {number} overtook job {previous}"
        if job.key is not None:
            previous_of_key[job.key] = number


def fails(history: History) -> Iterator[str]:
    """A job that was submitted by name and fits no running pool dies, and its error names the wrong argument.

    It may wait for its turn in each release. So the patience starts once no call is running.
    """
    quiet_since = max(history.find_last_activity(), history.broker_started)
    for number, job in history.jobs.items():
        if history.is_runnable(number):
            continue
        outcome = history.outcomes.get(number)
        if outcome is None:
            if max(job.submitted, quiet_since) < history.now - history.patience_s:
                yield f"job {number} with {job.names} fits no pool, but has not died in {history.patience_s:.0f} s"
        elif outcome.status != "dead" or job.names[0] not in outcome.error:
            yield f"job {number} with {job.names} fits no pool, but is {outcome.status}: {outcome.error[:200]}"


def updates(history: History) -> Iterator[str]:
    """With working code, the command succeeds. From then on, the pools that it names run the new release.

    The other old pools keep the old release, and no pool exits.
    """
    plan, command = history.plan, history.command
    if plan.is_broken:
        return
    yield from _list_exits(history)
    if command is None or command.exit_code is None:
        return
    if command.exit_code != 0:
        yield f"the command has exited with {command.exit_code}: {command.output[-400:]}"
        return
    for call in history.calls.values():
        expected = NEW if call.pool in plan.pools_to_restart else OLD
        if call.start > command.end and call.release != expected:
            yield f"{call.pool} ran job {call.jobs[0]} with the {call.release} release after the command"


def keeps(history: History) -> Iterator[str]:
    """With broken code, the command fails and names the cause, and all pools keep running the old release."""
    command = history.command
    if not history.plan.is_broken:
        return
    yield from _list_exits(history)
    yield from (f"{name} no longer has the old release" for name, pool in history.pools.items() if pool.release != OLD)
    has_ended = command is not None and command.exit_code is not None
    if has_ended and (command.exit_code == 0 or MISSING_MODULE not in command.output):
        yield f"the code is broken, but the command has exited with {command.exit_code}: {command.output[-400:]}"


def _list_exits(history: History) -> list[str]:
    return [f"{name} has exited" for name, pool in history.pools.items() if pool.has_exited]


LAWS = (survives, once, works, ordered, fails, updates, keeps)


def judge(history: History) -> dict[str, list[str]]:
    """Return the violations of each law that is broken."""
    return {law.__name__: violations for law in LAWS if (violations := [*law(history)])}
