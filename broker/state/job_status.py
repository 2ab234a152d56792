"""The status of jobs. A job is a message of a queue."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from heapq import merge
from itertools import islice, takewhile
from operator import itemgetter
from typing import Any

from ...peers.errors import InvalidArgument
from ...peers.job_status import ENDED, RETRIED, JobStatus
from ...peers.queue_options import QUEUE
from ..queues.consumer_group import Group, delivery_order
from ..queues.kind_index import Numbers
from ..queues.leases import Lease
from ..queues.message_ranges import AWAITING_PARENTS, Outcome, PendingRange
from ..queues.queue import Queue
from .state import State

AHEAD_MAX = 20_000  # pending ranges that are searched for the jobs before another one


def job_queue(state: State, name: str) -> Queue:
    """The queue of that name. Raises NotFound, and InvalidArgument for a topic."""
    queue = state.queue(name)
    if queue.kind != QUEUE:
        raise InvalidArgument(f"{name} is a topic and has no jobs", "jobs live in queues")
    return queue


class Jobs:
    """The jobs of one queue at `now_ms`."""

    def __init__(self, state: State, queue: Queue, now_ms: int) -> None:
        self.state = state
        self.queue = queue
        self.clock = state.clock
        self.group: Group = queue.groups[""]
        self.now_ms = now_ms
        self._users = state.access.users
        leases = state.leases_of(queue)  # perhaps very many, and each request comes here
        held = sorted([(span, lease) for lease in leases for span in lease.spans])  # no two spans are equal
        self._leased, self._holders = [span for span, _ in held], [lease for _, lease in held]
        self.leased = len(self._leased) + len(state.leases)  # so many things were looked at
        state.work += len(self._leased) + len(state.leases)
        self._running = sorted(offset for lease in leases if lease.running for offset in lease.running)

    def submitter(self, offset: int) -> str:
        """Who published a job: the name of the user, if there are users, and the name that the client gave itself."""
        submitter = self.queue.submitters.run_at(offset)[0].submitter
        if isinstance(submitter, str):
            return submitter
        client, user_id = submitter
        name = self.user(offset) or f"removed user {user_id}"
        return name if client in ("", name) else f"{name} ({client})"

    def user(self, offset: int) -> str | None:
        """The user who published a job. None: there were no users then, or this one was removed."""
        ((_, _, user_id),) = self.queue.submitters.users(offset, offset + 1)
        user = self._users.get(user_id)
        return None if user is None else user.name

    def describe(self, offset: int) -> dict[str, Any]:
        """Status and counters of one job."""
        info: dict[str, Any] = {"offset": offset, "status": JobStatus.UNKNOWN, "attempt": 0, "failures": 0}
        if not 0 <= offset < self.queue.next:
            return info
        if self.group.has_ended(offset):
            outcome = self.queue.outcomes.at(offset)
            if outcome is not None:
                return info | self.ended(outcome, offset)
            info["status"] = JobStatus.EXPIRED  # for a job that was acked, `status_in` corrects it
            return info if self.queue.outcomes.acked.end_at(offset) is None else info | {"acked": True}
        info["submitter"] = self.submitter(offset)
        at = self._place_among_leased(offset)
        if at is not None:
            span = self._leased[at]
            ((_, _, status),) = self._in_hand(offset, offset + 1)
        elif (item := self.group.pending.at(offset)) is not None:
            status, span = self._status(item), item.span
        else:
            return info | {"status": JobStatus.QUEUED}
        return info | {"attempt": span.attempt, "failures": span.failures, "status": status}

    def lease_at(self, offset: int) -> Lease | None:
        """The lease of a message; None: it is not leased."""
        at = self._place_among_leased(offset)
        return None if at is None else self._holders[at]

    def _place_among_leased(self, offset: int) -> int | None:
        at = bisect_right(self._leased, offset, key=itemgetter(0)) - 1
        return at if at >= 0 and offset < self._leased[at].end else None

    def ended(self, outcome: Outcome, offset: int) -> dict[str, Any]:
        """Status and counters of a job with this outcome."""
        info: dict[str, Any] = {
            "status": outcome.status, "attempt": outcome.attempt, "failures": outcome.failures,
            "submitter": self.submitter(offset),
        }  # fmt: skip
        if outcome.reason:
            info["reason"] = outcome.reason
        if outcome.dead_offset >= 0:
            info["dead_offset"] = outcome.dead_offset + offset - outcome.first
            record = self.queue.job_records.at(offset)
            if record is not None and record.again is not None:
                queue, by = record.again
                info["retried_as"] = f"{queue}/{offset + by}"
        return info

    def live(self, first: int, end: int) -> Iterator[tuple[int, int, str, Outcome | None]]:
        """(first, end, status, None) of the jobs in [first, end) that have not ended, ascending. Some may reach
        beyond, or lie outside."""
        at = bisect_right(self._leased, first, key=itemgetter(1))  # the first that ends behind `first`
        spans = takewhile(lambda span: span.first < end, islice(self._leased, at, None))
        leased = ((*part, None) for span in spans for part in self._in_hand(span.first, span.end))
        waiting = self.group.pending.chunks.between(first, end)
        pending = ((item.first, item.end, self._status(item), None) for item in waiting)
        fresh = ((start, stop, JobStatus.QUEUED, None) for start, stop in self.group.fresh(end, first))
        return merge(leased, pending, fresh, key=itemgetter(0))

    def counts(self) -> dict[str, int]:
        """How many jobs have which status. What has ended counts as long as its outcome is kept."""
        group, pending, running = self.group, self.group.pending, len(self._running)
        live: dict[str, int] = {
            JobStatus.DELAYED: pending.delayed_at_first(self.now_ms), JobStatus.WAITING: pending.awaiting_parents,
            JobStatus.LEASED: group.leased - running, JobStatus.RUNNING: running, JobStatus.FAILED: pending.failed,
        }  # fmt: skip
        queued = group.unfinished_count(self.queue.next) - sum(live.values())
        ended, retried = self.queue.outcomes.counts.totals, self.queue.job_records.retried
        ends: dict[str, int] = {status: ended.get(status, 0) for status in ENDED}
        ends[JobStatus.DEAD] = max(0, ends[JobStatus.DEAD] - retried)  # records may outlive an outcome for a moment
        return {JobStatus.QUEUED: queued, **live, **ends, RETRIED: retried}

    def _in_hand(self, first: int, end: int) -> Iterator[tuple[int, int, JobStatus]]:
        """(first, end, status) of leased jobs: each running one, and those between them."""
        for offset in self._running[bisect_left(self._running, first) : bisect_left(self._running, end)]:
            if first < offset:
                yield first, offset, JobStatus.LEASED
            yield offset, offset + 1, JobStatus.RUNNING
            first = offset + 1
        if first < end:
            yield first, end, JobStatus.LEASED

    def due_ms(self, offset: int) -> int | None:
        """The log time at which a delayed job falls due; None: it is not delayed."""
        item = self.group.pending.at(offset)
        return self.clock.stamp_ms(item.due_ms) if item is not None and item.due_ms > 0 else None

    def ahead(self, offset: int, numbers: Numbers | None) -> tuple[int, bool]:
        """How many ready jobs come before this one, and whether all of them were counted. `numbers`: only those of
        these kinds."""
        group = self.group
        first = next(group.fresh(self.queue.next, 0, numbers), (self.queue.next, 0))[0]
        own = group.pending.at(offset)
        mine = (0, 2, 0, offset) if own is None else delivery_order(own, first, self.clock)
        count = 0 if own is None else offset - own.first
        ready = group.pending.ready_ranges(self.now_ms)
        for item in islice(ready, AHEAD_MAX):
            self.state.work += 1
            is_counted = numbers is None or group.kinds.number_at(item.first) in numbers
            if is_counted and delivery_order(item, first, self.clock) < mine:
                count += item.end - item.first
        if mine[:2] == (0, 2):
            count += sum(stop - start for start, stop in group.fresh(offset, 0, numbers))
        return count, next(ready, None) is None

    def _status(self, item: PendingRange) -> JobStatus:
        if item.due_ms == AWAITING_PARENTS:
            return JobStatus.WAITING
        if item.failures:
            return JobStatus.FAILED
        return JobStatus.DELAYED if self.clock.stamp_ms(item.due_ms) > self.now_ms else JobStatus.QUEUED
