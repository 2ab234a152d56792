"""Combines the run records of jobs with what the broker knows about the end of each attempt.

The run that completed a job is stored in its outcome, and earlier runs are stored in its record. A pool also reports a
long job while it runs. If the pool never reports the end of that run, because the pool was lost or the job was
cancelled, the run lasts until the broker ended the attempt, or until the pool was last heard if that was earlier. If
the job was only returned to its queue, the run lasts until the pool stopped, and at least until its last save.

A *run* is a pool's record of when and for how long it executed a job. A *period* is a time during which a pool ran.
*Log time* is the time on the clock that stamps the log's entries, and `clock.at` converts it to wall-clock time.
"""

from typing import Final, NamedTuple

from ...protocol.job_status import JobStatus, began_ms
from ...protocol.runs import ESTIMATED, Run, slice_runs
from ..queues.job_records import EXPIRED, INTERRUPTED, NACKED, REJECTED
from ..queues.message_ranges import JobRecord, Outcome, StoredRun
from .job_status import Jobs
from .pool_history import LOST, STOPPED

RETURNED: Final = "returned"  # The pool gave the job back, and the attempt does not count as a failure.
AFTER_FAILURE: Final = {NACKED: "failed", REJECTED: "failed", EXPIRED: "lost", INTERRUPTED: "interrupted"}


class Attempt(NamedTuple):
    """A run with the number of its attempt, the client name of its pool, and how it ended (see `JobRun.status`)."""

    attempt: int
    owner: str
    status: str
    run: Run


def attempts_of(jobs: Jobs, first: int, end: int, outcome: Outcome | None, record: JobRecord | None) -> list[Attempt]:
    """Return the recorded runs of the jobs [first, end), oldest first. The jobs share `outcome` and `record`."""
    attempts: list[Attempt] = []
    final_runs = () if outcome is None else slice_runs(outcome.runs, first, end)

    # Add the runs from the job record, except for the final attempt if the outcome has its runs.
    if record is not None:
        final_attempt = outcome.attempt if outcome is not None and final_runs else None
        for stored in record.runs:
            if stored.attempt == final_attempt:
                continue

            status, end_ms = _find_attempt_end(jobs, first, stored, outcome, record)
            for run in map(Run._make, slice_runs([stored.run], first, end)):
                extra_us = 0
                if stored.open_ms:  # The pool reported the run at this time, while it was still going.
                    extra_us = _estimate_extra_us(jobs, stored, run, status, end_ms, outcome, record)
                attempts.append(Attempt(stored.attempt, stored.owner, status, _extend_run(run, extra_us)))

    if outcome is not None:
        attempts += [Attempt(outcome.attempt, outcome.owner, outcome.status, Run._make(run)) for run in final_runs]
    return attempts


def _estimate_extra_us(
    jobs: Jobs, stored: StoredRun, run: Run, status: str, end_ms: int, outcome: Outcome | None, record: JobRecord
) -> int:
    """Return how long an unfinished run went on after its report. Its attempt ended at `end_ms`, unless that is 0."""
    if not end_ms:
        # The end of the attempt is unknown, so the run lasts until its pool stopped or it last saved.
        took_us = max(stored.saved_us, _duration_at_stop_us(jobs, stored, outcome, record))
        return max(0, took_us - run.took_us)

    extra_us = 1000 * max(0, end_ms - stored.open_ms)
    if not extra_us or status == JobStatus.RUNNING:
        return extra_us

    # The run cannot have lasted beyond the loss of its pool.
    lost_us = _time_to_loss_us(jobs, stored)
    return extra_us if lost_us is None else min(extra_us, lost_us)


def _extend_run(run: Run, extra_us: int) -> Run:
    took_us = run.took_us + extra_us
    busy_us = None if run.busy_us is None else run.busy_us * took_us // max(1, run.took_us)
    return run._replace(took_us=took_us, busy_us=busy_us) if extra_us else run


def _duration_at_stop_us(jobs: Jobs, stored: StoredRun, outcome: Outcome | None, record: JobRecord) -> int:
    """Return how many microseconds a run had lasted when its pool stopped, or 0 if the pool has not stopped.

    If a later attempt started before the pool stopped, the run counts only until then.
    """
    run = Run._make(stored.run)
    # Find the period in which the pool was running at `open_ms`, the time at which it reported the unfinished run.
    open_ms = jobs.clock.at(stored.open_ms)
    periods = jobs.state.pools.periods.values
    jobs.state.work += len(periods) >> 2  # Scanning four periods costs one unit of the work budget.
    matching_periods = (
        candidate
        for candidate in periods.values()
        if candidate.owner == stored.owner and candidate.began_ms <= open_ms <= candidate.ended_ms
    )
    if (period := next(matching_periods, None)) is None or period.how != STOPPED:
        return 0

    # Collect the starts of later attempts. The final attempt started with its lease, or else when the job finished.
    later_starts_ms = [
        Run._make(other_run.run).began_us // 1000 for other_run in record.runs if other_run.attempt > stored.attempt
    ]
    later_starts_ms += [] if outcome is None else [jobs.clock.at(outcome.leased_ms or outcome.stamp_ms)]
    # `took_us` is how long the run had lasted at `open_ms`.
    return run.took_us + 1000 * (min([period.ended_ms, *later_starts_ms]) - open_ms)


def _time_to_loss_us(jobs: Jobs, stored: StoredRun) -> int | None:
    """Return the microseconds from the report of a run to the loss of its pool, or None if the pool is not lost."""
    open_ms = jobs.clock.at(stored.open_ms)
    periods = jobs.state.pools.periods.values
    jobs.state.work += len(periods) >> 2
    last = next((period for period in reversed(periods.values()) if period.owner == stored.owner), None)
    return 1000 * max(0, last.ended_ms - open_ms) if last is not None and last.how == LOST else None


def _find_attempt_end(
    jobs: Jobs, offset: int, stored: StoredRun, outcome: Outcome | None, record: JobRecord
) -> tuple[str, int]:
    """Return how the attempt of the run `stored` ended, and the log time at which it did, or 0 if that is unknown.

    An attempt that is still going is returned as RUNNING, with the current time. An attempt that neither failed nor
    finished the job is returned as RETURNED.
    """
    for failure in record.failures:
        if failure.attempt == stored.attempt:
            return AFTER_FAILURE.get(failure.how, "failed"), failure.at_ms
    if outcome is not None:
        # The outcome ends this attempt only if the job was still leased when it finished.
        is_last = outcome.attempt == stored.attempt and outcome.leased_ms
        return (outcome.status, outcome.stamp_ms) if is_last else (RETURNED, 0)
    if jobs.lease_at(offset) is not None and jobs.describe(offset)["attempt"] == stored.attempt:
        return JobStatus.RUNNING, jobs.now_ms
    return RETURNED, 0


def estimate_run(jobs: Jobs, first: int, end: int, outcome: Outcome | None, record: JobRecord | None) -> Run | None:
    """Estimate the latest run of the jobs [first, end) from their lease, for consumers that report no runs.

    The run lasts until the jobs finished, or until now. Returns None if the jobs are not leased, or were not leased
    when they finished.
    """
    if outcome is not None:
        leased_ms = outcome.leased_ms
        end_ms = outcome.stamp_ms
    else:
        lease = jobs.lease_at(first)
        leased_ms = 0 if lease is None else lease.since_ms
        end_ms = jobs.now_ms

    if not leased_ms:
        return None

    # `record.start` is the (attempt, time) of the last reported start. That may belong to an earlier attempt, so
    # `began_ms` chooses between it and the start of the lease.
    start_ms = int(began_ms(leased_ms, 0 if record is None or record.start is None else record.start[1]))
    return Run(first, end - first, 1000 * jobs.clock.at(start_ms), 1000 * max(0, end_ms - start_ms), ESTIMATED)
