"""Computes the status of jobs. A job is a message in a queue."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from heapq import merge
from itertools import islice, takewhile
from operator import itemgetter
from typing import Any

from ...common.errors import InvalidArgument
from ...protocol.job_status import ENDED, RETRIED, JobStatus
from ...protocol.queue_options import QUEUE
from ..queues.consumer_group import Group, delivery_order
from ..queues.kind_index import Numbers
from ..queues.leases import Lease
from ..queues.message_ranges import AWAITING_PARENTS, Outcome, PendingRange
from ..queues.queue import Queue
from ..queues.submitters import name_of, user_of
from .state import State

# The most ranges of retried, delayed or prioritized messages that are searched when counting the jobs ahead of a job.
AHEAD_MAX = 20_000
# How the key from `delivery_order` starts for jobs that are delivered in offset order, as fresh jobs are.
IN_OFFSET_ORDER = (0, 2)


def job_queue(state: State, name: str) -> Queue:
    """Return the queue with the given name. Raises NotFound, or InvalidArgument if it is a topic."""
    queue = state.queue(name)
    if queue.kind != QUEUE:
        raise InvalidArgument(f"{name} is a topic and has no jobs", "jobs live in queues")
    return queue


class Jobs:
    """A view of one queue's jobs at the time `now_ms`."""

    def __init__(self, state: State, queue: Queue, now_ms: int) -> None:
        """Index the queue's leased and running jobs, so that the methods can look them up by offset."""
        self.state = state
        self.queue = queue
        self.clock = state.clock
        self.group: Group = queue.groups[""]  # A queue has a single consumer group, whose name is "".
        self.now_ms = now_ms
        self._users = state.access.users

        # Scan the broker's leases only once. There may be very many, and this runs for every request about jobs.
        leases = state.leases_of(queue)
        # No two leases hold the same range of messages, so sorting never has to compare `Lease` objects.
        leased_spans = sorted([(span, lease) for lease in leases for span in lease.spans])
        self._leased = [span for span, _ in leased_spans]  # The ranges of leased messages, in offset order.
        self._holders = [lease for _, lease in leased_spans]  # The lease of each range in `_leased`.

        # The number of leases and leased ranges that had to be examined to build this view.
        self.leased = len(self._leased) + len(state.leases)
        state.work += len(self._leased) + len(state.leases)
        # The offsets of the leased jobs whose consumers have reported that they started.
        self._running = sorted(offset for lease in leases if lease.running for offset in lease.running)

    def submitter(self, offset: int) -> str:
        """Return a label for a job's submitter: the user's name, if there are users, and the client's own name."""
        submitter = self.queue.submitters.run_at(offset)[0].submitter
        client = name_of(submitter)
        if not (user_id := user_of(submitter)):
            return client
        name = self.user(offset) or f"removed user {user_id}"
        return name if client in ("", name) else f"{name} ({client})"

    def user(self, offset: int) -> str | None:
        """Return the name of the user who submitted a job, or None if there were no users or the user was removed."""
        ((_, _, user_id),) = self.queue.submitters.users(offset, offset + 1)
        user = self._users.get(user_id)
        return None if user is None else user.name

    def describe(self, offset: int) -> dict[str, Any]:
        """Return the status and counters of one job."""
        info: dict[str, Any] = {"offset": offset, "status": JobStatus.UNKNOWN, "attempt": 0, "failures": 0}
        if not 0 <= offset < self.queue.next:
            return info

        if self.group.has_ended(offset):
            outcome = self.queue.outcomes.at(offset)
            if outcome is not None:
                return info | self.describe_ended(outcome, offset)
            # A finished job without a stored outcome is reported as expired. If it was acked, `status_in` turns that
            # into done.
            info["status"] = JobStatus.EXPIRED
            return info if self.queue.outcomes.acked.end_at(offset) is None else info | {"acked": True}

        info["submitter"] = self.submitter(offset)
        # An unfinished job is leased, pending (for example, delayed or waiting for a retry), or simply queued.
        index = self._find_leased_span(offset)
        if index is not None:
            span = self._leased[index]
            ((_, _, status),) = self._split_by_running(offset, offset + 1)
        elif (item := self.group.pending.at(offset)) is not None:
            status = self._status(item)
            span = item.span
        else:
            return info | {"status": JobStatus.QUEUED}
        return info | {"attempt": span.attempt, "failures": span.failures, "status": status}

    def is_later(self, offset: int, term_ms: int) -> bool | None:
        """Return whether a job was submitted after the log time `term_ms`, or None if that cannot be determined.

        `term_ms` is the start of a term, which is the time at which a node became the primary.
        """
        if offset >= self.queue.next:
            return None
        # `firsts_of_term` has the first offset that each queue has used since this node became the primary.
        is_of_this_term = offset >= self.state.firsts_of_term.get(self.queue.id, self.queue.next)
        if is_of_this_term or term_ms == self.state.term_ms:
            return is_of_this_term

        # For another term, compare the job's submission time.
        if not self.group.has_ended(offset):
            return self.queue.extents.at(offset).stamp_ms > term_ms
        if (outcome := self.queue.outcomes.at(offset)) is None:
            return None
        # An outcome has only the submission time of the first job in its range. This decides the question only if
        # that job was submitted after `term_ms`, or if all the jobs had finished by then.
        is_known = outcome.submitted_ms > term_ms or outcome.stamp_ms <= term_ms
        return outcome.submitted_ms > term_ms if is_known else None

    def lease_at(self, offset: int) -> Lease | None:
        """Return the lease that holds a message, or None if the message is not leased."""
        index = self._find_leased_span(offset)
        return None if index is None else self._holders[index]

    def _find_leased_span(self, offset: int) -> int | None:
        index = bisect_right(self._leased, offset, key=itemgetter(0)) - 1
        return index if index >= 0 and offset < self._leased[index].end else None

    def describe_ended(self, outcome: Outcome, offset: int) -> dict[str, Any]:
        """Return the status and counters of a job that finished with this outcome."""
        info: dict[str, Any] = {
            "status": outcome.status, "attempt": outcome.attempt, "failures": outcome.failures,
            "submitter": self.submitter(offset),
        }  # fmt: skip
        if outcome.reason:
            info["reason"] = outcome.reason
        # `dead_offset` is where the outcome's first job is in the dead-letter queue, or -1 if it is not there.
        if outcome.dead_offset >= 0:
            info["dead_offset"] = outcome.dead_offset + offset - outcome.first

        if outcome.dead_offset >= 0 or self.queue.job_records.has_reruns:
            record = self.queue.job_records.at(offset)
            if record is not None and record.again is not None:
                # The job was retried as a new job. `distance` is the new offset minus the old one, and `queue` is None
                # for the same queue.
                queue, distance = record.again
                info["retried_as"] = f"{queue or self.queue.name}/{offset + distance}"
        return info

    def live(self, first: int, end: int) -> Iterator[tuple[int, int, str, Outcome | None]]:
        """Yield (first, end, status, None) for the unfinished jobs in [first, end), in offset order.

        The ranges are not clipped, so some may extend beyond [first, end) or be outside it.
        """
        # Find the first range of leased messages that ends after offset `first`.
        index = bisect_right(self._leased, first, key=itemgetter(1))
        spans = takewhile(lambda span: span.first < end, islice(self._leased, index, None))
        leased = ((*part, None) for span in spans for part in self._split_by_running(span.first, span.end))

        # Pending jobs are not delivered in offset order, for example because they are delayed or have a priority.
        waiting = self.group.pending.chunks.between(first, end)
        pending = ((item.first, item.end, self._status(item), None) for item in waiting)
        # Fresh jobs are ready and have never been delivered.
        fresh = ((start, stop, JobStatus.QUEUED, None) for start, stop in self.group.fresh(end, first))
        return merge(leased, pending, fresh, key=itemgetter(0))

    def counts(self) -> dict[str, int]:
        """Return the number of jobs with each status. Finished jobs count as long as their outcomes are kept."""
        # Count the unfinished jobs. Those that have no other status are queued.
        group = self.group
        pending = self.group.pending
        running = len(self._running)
        live: dict[str, int] = {
            JobStatus.DELAYED: pending.count_delayed_unfailed(self.now_ms), JobStatus.WAITING: pending.awaiting_parents,
            JobStatus.LEASED: group.leased - running, JobStatus.RUNNING: running, JobStatus.FAILED: pending.failed,
        }  # fmt: skip
        queued = group.count_unfinished(self.queue.next) - sum(live.values())

        # Count the finished jobs. Dead jobs that were retried are counted as RETRIED instead.
        outcome_totals = self.queue.outcomes.counts.totals
        retried = self.queue.job_records.retried
        finished: dict[str, int] = {status: outcome_totals.get(status, 0) for status in ENDED}
        # The difference could be negative, because the record that marks a job as retried may briefly outlive its
        # outcome.
        finished[JobStatus.DEAD] = max(0, finished[JobStatus.DEAD] - retried)
        return {JobStatus.QUEUED: queued, **live, **finished, RETRIED: retried}

    def _split_by_running(self, first: int, end: int) -> Iterator[tuple[int, int, JobStatus]]:
        """Split a leased range into running and not yet running jobs, and yield (first, end, status) for each part."""
        for offset in self._running[bisect_left(self._running, first) : bisect_left(self._running, end)]:
            if first < offset:
                yield first, offset, JobStatus.LEASED
            yield offset, offset + 1, JobStatus.RUNNING
            first = offset + 1
        if first < end:
            yield first, end, JobStatus.LEASED

    def due_ms(self, offset: int) -> int | None:
        """Return the log time at which a delayed job is due, or None if the job is not delayed."""
        item = self.group.pending.at(offset)
        return self.clock.stamp_ms(item.due_ms) if item is not None and item.due_ms > 0 else None

    def count_ahead(self, offset: int, numbers: Numbers | None) -> tuple[int, bool]:
        """Return how many ready jobs will be delivered before this job, and whether that count is complete.

        `numbers` restricts the count to certain kinds of job (task and resource needs).
        """
        group = self.group
        # Fresh jobs are ready and have never been delivered. Find the first of them, or else the end of the queue.
        first_fresh = next(group.fresh(self.queue.next, 0, numbers), (self.queue.next, 0))[0]
        # Pending jobs are not delivered in offset order, for example because they have a priority or were returned.
        pending_range = group.pending.at(offset)
        if pending_range is None:
            job_order = (*IN_OFFSET_ORDER, 0, offset)
            count = 0
        else:
            job_order = delivery_order(pending_range, first_fresh, self.clock)
            count = offset - pending_range.first  # The jobs before this job in its own range.

        ready = group.pending.ready_ranges(self.now_ms)
        count += self._count_sorted_before(job_order, islice(ready, AHEAD_MAX), first_fresh, numbers)

        # If the job is delivered in offset order, the fresh jobs with lower offsets are ahead of it too.
        if job_order[:2] == IN_OFFSET_ORDER:
            count += sum(stop - start for start, stop in group.fresh(offset, 0, numbers))

        is_complete = next(ready, None) is None  # No ready ranges are left beyond AHEAD_MAX.
        return count, is_complete

    def _count_sorted_before(
        self, job_order: tuple[int, ...], ranges: Iterator[PendingRange], first_fresh: int, numbers: Numbers | None
    ) -> int:
        """Count the jobs in `ranges` that have one of the kinds `numbers` and a `delivery_order` below `job_order`."""
        count = 0
        for item in ranges:
            self.state.work += 1
            is_counted = numbers is None or self.group.kinds.number_at(item.first) in numbers
            if is_counted and delivery_order(item, first_fresh, self.clock) < job_order:
                count += item.end - item.first
        return count

    def _status(self, item: PendingRange) -> JobStatus:
        if item.due_ms == AWAITING_PARENTS:
            return JobStatus.WAITING
        if item.failures:
            return JobStatus.FAILED
        return JobStatus.DELAYED if self.clock.stamp_ms(item.due_ms) > self.now_ms else JobStatus.QUEUED
