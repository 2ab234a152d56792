"""Warnings that explain why no pool takes a job, and which command would help.

A task that waits for another job occupies a rank (a worker of its pool), which that job may need. The task then *lends*
its rank to the job by calling `lending.lend_rank`. Outside a task, `lending.lend_rank` is None.
"""

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from ...common.errors import PenstockError, Timeout
from ...protocol.headers import COMMAND, pool_option
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.limits import RANGES_MAX
from ..connection.operations import describe_job, explain, search_jobs
from ..connection.steps import Deadline, Steps, Wait, within
from ..session.request import Request
from ..types.info import Reason
from ..types.job_ids import Span, parse_id
from . import lending
from .commands import COMMANDS_QUEUE
from .functions import FUNCTIONS_QUEUE

if TYPE_CHECKING:
    from ..connection.base_connection import BaseConnection

NO_CONSUMER = "no_consumer"
# reason codes of `Job.explain` that persist until someone acts
NOT_TAKEN = {
    NO_CONSUMER, "no_taker", "no_room", "paused", "drained", "other_host", "storage_full", "result_queue_full",
    "result_held",
}  # fmt: skip
# reason codes of a job that may just be waiting for a free worker
NEEDS_FREE_RANK = {NO_CONSUMER, "other_host", "turn", "behind", "next"}
# Warn after this many seconds in which no job has finished. Restarting a pool takes less time than that.
WARN_AFTER_S = 3
BACKOFF_FACTOR = 10  # the pause between two checks of whether a pool takes the jobs grows by this factor
EXPLAIN_TIMEOUT_S = 1.0  # after a timeout, spend at most this many seconds asking the broker why the job is late

log = logging.getLogger("penstock.idle")  # the command line disables this logger and prints its own warning


def with_idle_warning[T](connection: BaseConnection, queue: str, offset: int, steps: Steps[T]) -> Steps[T]:
    """Run `steps`, which wait for a job, and log a warning meanwhile if no pool takes the job."""
    from ..connection.background import Background

    idle_check = Background(connection, warn_if_not_taken(queue, offset, WARN_AFTER_S))
    try:
        return (yield from steps)
    finally:
        idle_check.cancel()


def warn_if_not_taken(queue: str, offset: int, after_s: float = 0) -> Steps[None]:
    """Wait for `after_s` seconds, and log one warning if no pool takes this job.

    Outside a task, the job is checked once. In a task, it is checked until it finishes, because it may need the task's
    rank only later.
    """
    reported_problem = ""
    with suppress(PenstockError):  # ignore errors here, because the caller that waits for the job gets them too
        if after_s:
            yield Wait(lambda: False, after_s)  # Sleep.
        while True:
            problem = yield from describe_problem(queue, offset)
            if problem and not reported_problem:
                log.warning("job %s/%d %s", queue, offset, reported_problem := problem)
            # Stop if this is not a task, or if the job has finished.
            if lending.lend_rank is None or not (yield from _find_unfinished([(queue, offset, 1)])):
                return
            yield Wait(lambda: False, WARN_AFTER_S)


def _find_unfinished(ranges: Sequence[tuple[str, int, int]]) -> Steps[tuple[str, int] | None]:
    """Return the queue and the offset of the first unfinished job in `ranges`, or None if all have finished.

    Each range is (queue, first offset, count).
    """
    for queue, offset, count in ranges:
        end = offset + count
        while offset < end:
            body = (yield Request("job_ranges", {"queue": queue, "offset": offset, "count": end - offset})).body
            for first, _, status, *_ in body["ranges"]:
                if status in UNFINISHED:
                    return queue, first
            offset = body["next"]
    return None


class IdleCheck:
    """A timer for waiting on many jobs.

    It checks at growing intervals whether pools take the jobs, and warns if not. While other jobs keep finishing, it
    only looks for jobs whose task or needs no pool accepts.
    """

    def __init__(self) -> None:
        # `_next` is restarted whenever a job finishes. `_next_if_busy` expires even while jobs keep finishing.
        self._pause_s: float = WARN_AFTER_S
        self._busy_pause_s: float = WARN_AFTER_S
        self._next = Deadline(self._pause_s)
        self._next_if_busy = Deadline(self._pause_s)
        self._warnings: dict[str, str] = {}  # the latest warning about each queue

    @property
    def over(self) -> bool:
        return self._next.over or self._next_if_busy.over

    def renew(self) -> None:
        """Restart the timer, because a job has finished."""
        self._pause_s = WARN_AFTER_S
        self._next = Deadline(self._pause_s)

    def check_jobs(self, jobs: Mapping[str, Sequence[Span]], waits_for: int | None = None) -> Steps[None]:
        """Warn if no pool takes one of these jobs.

        `jobs` maps each queue to ranges of jobs. If a queue has no ranges, its newest queued job is checked.
        `waits_for` is the offset of an unfinished job, and defaults to the last job.
        """
        # Restart the timers that have expired, with longer pauses. `is_idle` means that no job has finished lately.
        if is_idle := self._next.over:
            # In a task, the pause does not grow, because the task may have to lend its rank.
            self._pause_s *= BACKOFF_FACTOR if lending.lend_rank is None else 1
            self._next = Deadline(self._pause_s)
        if self._next_if_busy.over:
            self._busy_pause_s *= BACKOFF_FACTOR
            self._next_if_busy = Deadline(self._busy_pause_s)

        with suppress(PenstockError):  # ignore errors here, because the caller that waits for the jobs gets them too
            for queue, spans in jobs.items():
                if not spans:
                    # Find the newest queued job. The arguments mean: newest first, one job, from the start, without
                    # its arguments.
                    page = yield from search_jobs(queue, True, 1, None, False, {"status": JobStatus.QUEUED})
                    queued_jobs = page.jobs
                    spans = [(parse_id(job.id)[1], 1) for job in queued_jobs]  # An id is parsed into (queue, offset).

                # Choose the job to explain: one that no pool accepts, or else the job that the caller is waiting for.
                offset = yield from find_first_untaken(queue, spans)
                if offset is None and is_idle and spans:
                    # A span is (first offset, count), so its sum minus 1 is its last offset.
                    offset = sum(spans[-1]) - 1 if waits_for is None else waits_for

                # Warn only if the problem differs from the previous one of this queue.
                problem = "" if offset is None else (yield from describe_problem(queue, offset))
                if problem and problem != self._warnings.get(queue):
                    log.warning("job %s/%d %s", queue, offset, problem)
                self._warnings[queue] = problem


def find_first_untaken(queue: str, spans: Sequence[Span]) -> Steps[int | None]:
    """Return the first waiting job in `spans` whose task or needs none of the running pools accepts, or None."""
    for start in range(0, len(spans), RANGES_MAX):
        args = {"queue": queue, "offset": spans[start][0], "jobs": spans[start : start + RANGES_MAX]}
        untaken: int | None = (yield Request("job_explain", args)).body["untaken"]
        if untaken is not None:
            return untaken
    return None


def explain_on_timeout[T](deadline: Deadline, queue: str, offset: int, steps: Steps[T]) -> Steps[T]:
    """Run `steps`, which wait for a job. If they raise Timeout, add a hint that says why the job has not finished.

    A timeout of 0 only polls the job, so it gets no explanation.
    """
    try:
        return (yield from steps)
    except Timeout as error:
        if deadline.over and deadline.timeout_s:
            with suppress(PenstockError):
                explanation = yield from within(Deadline(EXPLAIN_TIMEOUT_S), explain_delay(queue, offset))
                error.hint = explanation or error.hint
        raise


def explain_delay(queue: str, offset: int) -> Steps[str]:
    """Return why a job has not finished.

    If there are reasons that persist until someone acts, such as a missing pool, only those reasons are returned.
    """
    reasons = yield from explain(queue, offset)
    return (yield from _format_lasting_reasons(queue, offset, reasons)) or "; ".join(reason.text for reason in reasons)


def explain_not_taken(queue: str, offset: int) -> Steps[str]:
    """Return why no pool will take or finish this job and what to do, or "" if nothing is wrong."""
    return (yield from describe_problem(queue, offset)).partition(": ")[2]


def describe_problem(queue: str, offset: int) -> Steps[str]:
    """Return the words that follow a job's id in a warning, such as "does not run: ...", or "" if nothing is wrong.

    In a task, this also lends the task's rank to the job, or to the unfinished ancestor for which the job waits.
    """
    reasons = yield from explain(queue, offset)
    if lending.lend_rank is None:
        return (yield from _describe_obstacle(queue, offset, reasons))

    # While the job waits for parents, move on to an unfinished parent, because the rank is needed there first.
    prefix = ""
    while any(reason.code == "parents" for reason in reasons):
        parents = (yield Request("job_info", {"queue": queue, "offset": offset})).body["parents"]
        if (unfinished_parent := (yield from _find_unfinished(parents))) is None:
            break
        queue, offset = unfinished_parent
        prefix = f"waits for job {queue}/{offset}, which "
        reasons = yield from explain(queue, offset)

    # If the job only lacks a free worker, try to lend this task's rank to it. A job that needs several ranks may
    # already be leased, because a pool holds it while it gathers the ranks.
    codes = {reason.code for reason in reasons}
    if codes <= NEEDS_FREE_RANK or codes == {JobStatus.LEASED}:
        job = yield from describe_job(queue, offset)
        awaited_job = lending.AwaitedJob(queue, job.task, job.needs, JobStatus.LEASED in codes)
        # `lend_rank` returns "" if it has lent the rank, the reason if it cannot, and None if it is not concerned.
        if (problem := lending.lend_rank(awaited_job)) is not None:
            return problem and f"{prefix}has not started: {problem}"

    problem = yield from _describe_obstacle(queue, offset, reasons)
    return problem and prefix + problem  # Without a problem, the result is "".


def _describe_obstacle(queue: str, offset: int, reasons: Sequence[Reason]) -> Steps[str]:
    problem = yield from _format_lasting_reasons(queue, offset, reasons)
    is_taken = any(reason.code in (JobStatus.LEASED, JobStatus.RUNNING, "result_held") for reason in reasons)
    return problem and f"{'is held up' if is_taken else 'does not run'}: {problem}"


def _format_lasting_reasons(queue: str, offset: int, reasons: Sequence[Reason]) -> Steps[str]:
    """Join the reasons that persist until someone acts into one string, which is empty if there are none.

    If the queue has no pool, the string includes the command that starts one.
    """
    texts = []
    for reason in reasons:
        if reason.code == NO_CONSUMER:
            command = pool_command(queue, (yield from describe_job(queue, offset)).task)
            texts.append(
                f"no pool runs jobs of {queue}: start one with `{command}`, "
                "or see `penstock alloc explain` if an allocator starts its pools"
            )
        elif reason.code in NOT_TAKEN:
            texts.append(reason.text)
    return "; ".join(texts)


def pool_command(queue: str, task: str | None) -> str:
    """Return the command that starts a pool for the jobs of this queue and task."""
    if (option := pool_option(task)) is None:
        return "penstock pool start --tasks MODULE"
    default_queue = COMMANDS_QUEUE if task == COMMAND else FUNCTIONS_QUEUE
    return f"penstock pool start {option}" + ("" if queue == default_queue else f" --queue {queue}")
