"""Finds the jobs that a restore has lost, whose offsets may now belong to other jobs (decision 60).

A restore from a backup starts a new Raft term, and `Terms.count` counts the term changes that the client has seen.
A handle knows in which term it has got its job. The job at its offset is another job if it was submitted in a later
term. An import keeps the times of submission, so its handles stay valid although the log begins again.

An *incarnation* is a string that tells a queue from an earlier queue with the same name.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from ...common.errors import NotFound, PermissionDenied
from ...protocol.job_status import JobStatus
from ...protocol.limits import STATUSES_MAX
from ..connection.queue_ref import QueueRef
from ..connection.steps import Steps
from ..session.request import Request
from ..session.terms import Term, Terms

PROBES_MAX: Final = 24  # The probes of one request reach about 8 million jobs ahead.


class KeptJobs:
    """The jobs of one queue that are known to be older than a term, which are all jobs up to the offset `last`.

    Offsets grow with time, so one old job vouches for all jobs before it. The probes therefore look ahead, at
    distances that double, and a loop over many handles needs only a few requests.
    """

    def __init__(self) -> None:
        self.last = -1
        self._probe_count = PROBES_MAX

    def extend(self, queue: str, term: Term, offset: int) -> Steps[None]:
        """Ask the broker which jobs from `offset` on are older than `term`, and raise `last` accordingly.

        A try that is refused or does not reach `offset` halves the number of probes, to waste few requests.
        """
        while self.last < offset and self._probe_count:
            offsets = [offset + 2**power - 1 for power in range(self._probe_count)]  # At distances 0, 1, 3, 7, ...
            try:
                reply = yield Request("job_status", {"queue": queue, "offsets": offsets, "term_ms": term.began_ms})
            except PermissionDenied:  # A job belongs to another user.
                self._probe_count //= 2
                continue

            # `is_later` is False for a job that was submitted before the term.
            self.last = max([self.last, *(job["offset"] for job in reply.body["jobs"] if job.get("is_later") is False)])
            if self.last < offset:
                self._probe_count //= 2
            return


# For each client: the current `Terms.count`, and the kept jobs by queue, incarnation and first doubted term.
_kept_by_client: Final = WeakKeyDictionary[Terms, tuple[int, dict[tuple[str, str | None, Term], KeptJobs]]]()


def find_lost_in(terms: Terms, ref: QueueRef, term: Term, indexes: Mapping[int, int]) -> Steps[list[int]]:
    """Return the lost offsets like `find_lost`, but share the broker's replies among all handles of a client.

    `indexes` maps the offset of each job to its log index, or to 0 if that is unknown.
    """
    # A job is safe if it is known to have been stored before the term started.
    doubted = [offset for offset, index in indexes.items() if not 0 < index < term.start]
    if not doubted:
        return []

    # Get the client's record of the kept jobs. It is discarded whenever the term changes, and -1 matches no count.
    count, by_queue = _kept_by_client.get(terms, (-1, {}))
    if count != terms.count:  # The latest term may have begun on a backup.
        by_queue = {}
        _kept_by_client[terms] = terms.count, by_queue
    kept_jobs = by_queue.setdefault((ref.name, ref.incarnation, term), KeptJobs())

    # Probing clears most jobs at once. Ask about the others one by one.
    yield from kept_jobs.extend(ref.name, term, max(doubted))
    remaining = {offset: indexes[offset] for offset in doubted if offset > kept_jobs.last}
    return (yield from find_lost(ref.name, term, remaining))


def find_lost(queue: str, term: Term, indexes: Mapping[int, int]) -> Steps[list[int]]:
    """Return the offsets of the jobs that a restore has lost, among jobs that were submitted before `term`.

    `indexes` maps the offset of each job to its log index, or to 0 if that is unknown.
    """
    # A job is safe if it is known to have been stored before the term started.
    doubted = [offset for offset, index in indexes.items() if not 0 < index < term.start]
    is_later: dict[int, bool] = {}  # By offset: whether the job that is there now is a later one, or is missing.
    for start in range(0, len(doubted), STATUSES_MAX):
        args = {"queue": queue, "offsets": doubted[start : start + STATUSES_MAX], "term_ms": term.began_ms}
        with suppress(PermissionDenied):  # The job belongs to another user.
            jobs = (yield Request("job_status", args)).body["jobs"]
            is_later |= {job["offset"]: job["is_later"] for job in jobs if "is_later" in job}
            is_later |= {job["offset"]: True for job in jobs if job["status"] == JobStatus.UNKNOWN}

    # If the broker has not answered for a job, it counts as lost if its log index is at or after the term's start.
    return [offset for offset in doubted if is_later.get(offset, indexes[offset] >= term.start)]


def make_error(queue: str, offset: int) -> NotFound:
    return NotFound(
        f"job {queue}/{offset} was lost when the broker was restored from a backup",
        "submit it again; its id may now belong to another job",
    )


class _HandleGroup(NamedTuple):
    """What handles must have in common to be checked together: their client, their last check and their queue."""

    terms: Terms  # Each client has its own.
    checked_count: int  # `terms.count` at the last check.
    queue: str
    incarnation: str | None


def check_handles(handles: Iterable[Any]) -> Steps[None]:
    """Raise NotFound if a restore has lost one of these jobs, and otherwise mark their handles as checked.

    A handle is a `Job`, of which these attributes are updated:

    - `_terms` is the value of `Terms.count` when the handle was last checked.
    - `_index` is the earliest log index at which the job was stored, or 0 if that is unknown.
    - `cursor` is the log position from which the job's outcome is searched for, or 0 if that is unknown.
    """
    for group, jobs in _group_unchecked(handles).items():
        current_count = group.terms.count
        term = group.terms.find_next(group.checked_count)  # The earliest term that has started since the last check.

        # Skip the handles that were created from an id and have not found a job yet. They have no job to lose.
        bound_jobs = (job for job in jobs if job._ref.incarnation is not None and not _was_unknown(job))
        indexes = {job.offset: job._index for job in bound_jobs}
        lost_offsets = yield from find_lost_in(group.terms, QueueRef(group.queue, group.incarnation), term, indexes)
        if lost_offsets:
            raise make_error(group.queue, lost_offsets[0])

        for job in jobs:
            job._terms = current_count
            # The cursor is older than the term, so within one log it would lie before the term's start. If it does
            # not, and yet the job is not lost, an import has put the job into a new log, with other positions.
            if job.cursor >= term.start:
                job.cursor = job._index = 0


def _group_unchecked(handles: Iterable[Any]) -> dict[_HandleGroup, list[Any]]:
    """Group the handles that have not been checked in the current term."""
    groups: dict[_HandleGroup, list[Any]] = {}
    for job in handles:
        terms = job._connection.session.terms
        checked_count = job._terms
        if checked_count != terms.count:
            group = _HandleGroup(terms, checked_count, job.queue, job._ref.incarnation)
            groups.setdefault(group, []).append(job)
    return groups


def _was_unknown(job: Any) -> bool:
    return not job._index and any(
        state is not None and state.status == JobStatus.UNKNOWN for state in (job.info, job._outcome)
    )
