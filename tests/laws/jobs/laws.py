"""The six laws about outcomes. Each yields its violations, and holds at every moment of a run."""

from collections.abc import Iterator
from math import inf, log2

from .costs import COST_LAWS
from .history import Call, History, Outcome
from .plan import NEWCOMER
from .waits import start_times

FREE_REPLACEMENTS = 10
THREAD_LAG_S = 0.1  # A worker learns of a failure in a thread a moment after the thread has logged it.
KILL_BEATS, EXIT_BEATS = 5, 20  # A child may log this many beats while it is killed, or while its worker exits.


def alone(history: History) -> Iterator[str]:
    """A job ends as it would if the function got it alone, in a new process, up to `max_failures` times.

    A job that the run has cancelled may end as cancelled. A good job may die only in these cases:

    - A killed pool held its last attempt, so that it has no error.
    - Its last call returned too few results and had not grown. Only a fixed cost shows growth from outside, so this
      excuses the plans with uneven costs.
    - It has one attempt, its rank returned errors for a whole list of several jobs, and its error says "shared a call".
    - Its last call met a broken process, and the task had never succeeded in that pool, or the pool had replaced ten
      processes, or the call was concurrent and started before the call that broke the process was known to have failed.
    """
    for job, outcome in history.outcomes.items():
        if not _is_right(history, job, outcome):
            sizes = [len(call.shared) for call in history.calls_of[job]]
            yield f"job {job} is {outcome.status} after calls of {sizes} jobs: {outcome.error[:200] or outcome.value}"


def _is_right(history: History, job: int, outcome: Outcome) -> bool:
    if outcome.status == "cancelled":
        return job in history.cancelled
    if history.plan.must_die(job):
        return outcome.status == "dead" and len(history.calls_of[job]) + history.kills >= history.plan.max_failures
    if outcome.status == "dead":
        return _may_die(history, job, outcome)
    return (outcome.status, outcome.value) == ("done", 2 * job)


def _may_die(history: History, job: int, outcome: Outcome) -> bool:
    plan, parts = history.plan, history.last_call(job)
    if not outcome.error:
        is_last = history.failures_of(job) >= plan.max_failures - 1
        return is_last and history.kills > 0
    if (plan.trouble, plan.cost) == ("size_page", "uneven"):
        return any(len(call.jobs) > plan.size_max for call in parts)
    if plan.max_failures == 1 and "shared a call" in outcome.error:
        return any(
            job in call.jobs and len(call.jobs) > 1 and call.end and not call.raised and not call.done for call in parts
        )
    return any(call.raised == "BrokenProcess" and _may_meet_broken_process(history, call) for call in parts)


def _may_meet_broken_process(history: History, call: Call) -> bool:
    plan, earlier = history.plan, [each for each in history.in_pool(call.pool) if each.start <= call.start]
    # One rank's results are no success if another rank of that call has raised.
    spoiled = {(*each.shared,) for each in earlier if each.raised} if plan.is_mpi else set()
    if not any(each.done and each.over < call.start and (*each.shared,) not in spoiled for each in earlier):
        return True
    new_processes = len({each.pid for each in earlier}) - plan.ranks
    if new_processes >= FREE_REPLACEMENTS * (plan.ranks if plan.is_mpi else 1):
        return True
    known = min(each.over for each in history.in_process(call.pid) if any(map(plan.must_die, each.jobs)))
    return plan.concurrency > 1 and call.start < known + (THREAD_LAG_S if plan.kind == "threads" else 0)


def busy(history: History) -> Iterator[str]:
    """While a job is due and a serving pool has room for it, some call starts or ends within the patience.

    - A job is due after its retry delay, once the earlier jobs of its key have finished.
    - A host on which a job has failed may leave it to a busy, drained or killed host for 5, 20 and then 80 seconds.
      Before the last attempt, there is no limit.
    - A pool that has failed ten jobs in a row while another host succeeded may pause for as long as it has failed.
    - A worker in which a stopped attempt has left a thread or an executor's call has no room until its running jobs
      have finished.
    - Neither has a worker that repeats a job in the search for the cause of a crash.
    - The only rank of a pool takes no more concurrent jobs while a job of another task is waiting for it.
    - A concurrent worker that has failed a job has no room for last retries, until a later call has succeeded there.
      After three failures, that applies to all retries.
    """
    since = history.now - history.patience_s
    if history.changed < since and (due := [job for job, at in start_times(history).items() if at < since]):
        yield f"{len(due)} jobs such as {due[0]} waited for {history.patience_s:.0f} s beside a free rank"


def turn(history: History) -> Iterator[str]:
    """A job with a higher priority, or of a queue or tenant that has used little, is passed over only briefly.

    Until it starts, each rank may start four calls, and one second of further work. This counts work, not time.
    """
    plan, until = history.plan, min((call.start for call in history.calls_of[NEWCOMER]), default=inf)
    slots = plan.ranks * plan.pools * plan.concurrency
    working = (call for call in history.of_main_task() if call.raised != "BrokenProcess")  # Those calls raise at once.
    ahead = sorted(call.work_s for call in working if history.newcomer_at < call.start < until)
    if sum(ahead[: -4 * slots]) > slots:
        yield f"{len(ahead)} calls with {sum(ahead):.1f} s of work started ahead of a newcomer ({plan.sharing})"


def order(history: History) -> Iterator[str]:
    """A job starts after all calls of the previous job of its key. A cancelled job may use its grace period."""
    for job in range(history.plan.keys, history.plan.count):
        previous = job - history.plan.keys
        if history.calls_of[job] and previous not in history.cancelled:
            start = history.calls_of[job][0].start
            if any((call.end or call.start) >= start for call in history.calls_of[previous]):
                yield f"job {job} started before job {previous} had finished"
            elif not history.calls_of[previous] and not history.kills:  # A kill can end a job uncalled.
                yield f"job {job} overtook job {previous}"


def bounded(history: History) -> Iterator[str]:
    """A job is called once for each attempt that it needs, and once more if a pool is killed or stopped.

    A crash adds a call, since it loses the results of the last few milliseconds. So does the replacement of a worker
    in which a cancelled job did not stop. If a call or a process that the job shared has failed, a search may add
    2 + log2(jobs) calls for each attempt of a bad job, and for one more. Jobs whose errors were returned may have
    failed together, so a search may repeat their last attempt.
    """
    plan = history.plan
    is_shared = plan.is_batch or (plan.concurrency > 1 and plan.trouble in ("crash", "hang"))
    is_returned = plan.trouble == "return_error" and plan.spread not in ("all", "tail")
    may_search = is_shared and plan.trouble != "none" and not is_returned
    extra = (plan.event in ("kill", "stop")) + (plan.trouble == "crash")
    if may_search:
        extra += (plan.max_failures + 1) * (2 + log2(plan.count))
    stopped = [call for job in history.cancelled for call in history.calls_of[job]]
    replaced = {call.pid for call in stopped if call.end is None or call.raised == "Killed"}
    for job, calls in history.calls_of.items():
        if len(calls) <= 1 + extra:
            continue
        needed = plan.max_failures if plan.must_die(job) or plan.trouble == "break" else 1
        needed += plan.trouble == "outage" or (job in plan.bad_set and plan.trouble in ("passing", "later"))
        if plan.trouble == "return_error" and plan.must_die(job):
            needed += 1 + log2(len(plan.bad))
        if len(calls) > needed + extra + len(replaced & {call.pid for call in calls}):
            yield f"job {job} was called {len(calls)} times"


def gone(history: History) -> Iterator[str]:
    """No child process of an attempt works on after the job's next call has started, or after the job has died.

    A cancelled job may use its grace period. A call in a `ProcessPoolExecutor` may go on while its worker is being
    replaced, which waits for the jobs that the worker had already started.
    """
    for call in (call for call in history.calls.values() if call.beats):
        job = next(filter(history.plan.must_die, call.jobs))
        died = history.outcomes[job].at if job in history.outcomes else inf
        over, allowed = (
            min([died, *(each.start for each in history.calls_of[job] if each.start > call.start)]),
            KILL_BEATS,
        )
        if history.plan.hang_in == "executor":
            over = max([over, *(each.over for each in history.in_process(call.pid) if each.start < over)])
            allowed = EXIT_BEATS
        if job not in history.cancelled and sum(at > over for at in call.beats) > allowed:
            yield f"a child of job {job} outlived its attempt"


LAWS = (alone, busy, turn, order, bounded, gone)


def judge(history: History, laws=None) -> dict[str, list[str]]:
    """Return the violations of each law that is broken. By default, costs are judged once all jobs have finished."""
    if laws is None:
        laws = LAWS + COST_LAWS if history.has_finished() else LAWS
    return {law.__name__: found for law in laws if (found := [*law(history)])}
