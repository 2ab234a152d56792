"""Chooses the jobs of a fair queue, so that its users or tenants get equal shares of the workers' time.

Nothing here is replicated or stored. The primary builds `FairShares` from the queue when it first needs it, and writes
its choice into the `Pull` command. See docs/internals/decisions/0055-fair-queues.md.

Each tenant has an account of the worker time that it has used, and the tenant with the lowest account goes next. A new
tenant starts at `level`, the account of the tenant that was served last, so waiting idle earns no credit.

The waiting jobs of a tenant are kept as *hints*: ranges of offsets that may be ready. A hint is checked against the
group before it is used, and dropped if it is stale. The group gives a new hint whenever a job is put back. A tenant's
hints are divided into *lanes*, one for each priority and kind of job. `numbers` identifies the kinds of jobs that a
pull accepts, and is None for all kinds.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush, nlargest
from typing import TYPE_CHECKING, Final, NamedTuple

from ...protocol.job_needs import kind_of
from ...protocol.queue_options import BY_USER
from ...protocol.runs import Run, RunFields
from .kind_index import Numbers
from .message_ranges import READY, PendingRange, Span
from .wall_clock import MOMENT

if TYPE_CHECKING:
    from .leases import Lease
    from .queue import Queue

# The most batches that one call examines, which takes about 10 ms. A longer backlog takes several turns.
SCAN_MAX: Final = 1_000
PASSED_MAX: Final = 32  # The most ranges of a tenant that one choice passes over.
FIRST_JOB_MS: Final = 100.0  # The assumed duration of a job until one has finished.
LEAST_MS: Final = 0.001
NO_LIMIT: Final = 1 << 62

Key = str | int  # The name of a tenant, which is "" for jobs without one, or the id of a user.
Lane = tuple[int, int]  # The negated priority, and the number of the job kind.


class Tenant:
    """The unfinished jobs of one user or tenant, and the worker time that its jobs have used."""

    __slots__ = ("job_ms", "key", "lanes", "leased", "since_ms", "turn", "unfinished", "used_ms")

    def __init__(self, key: Key, used_ms: float) -> None:
        self.key = key
        self.used_ms = used_ms
        self.job_ms: float | None = None  # The recent mean of the time that one job takes.
        self.unfinished = self.leased = 0
        self.since_ms = 0  # The sum of the times at which its leased jobs were leased.
        self.lanes: dict[Lane, list[tuple[int, int]]] = {}  # A heap of hints for each lane.
        self.turn = 0  # The number of its valid entry in `FairShares._turns`, or 0.


Turn = tuple[float, int, Tenant]  # The account of a tenant without leased jobs, the number of its turn, and the tenant.
# The account of a tenant with leased or chosen jobs, two numbers that break ties, and the tenant.
Rival = tuple[float, int, int, Tenant]


class Pick(NamedTuple):
    """The ready jobs [first, end), which were taken out of a tenant's hints."""

    tenant: Tenant
    lane: Lane
    first: int
    end: int


class FairShares:
    """The tenants of one queue that have unfinished jobs. `work` adds up the steps taken, for the caller to reset."""

    def __init__(self, queue: Queue) -> None:
        self.tenants: dict[Key, Tenant] = {}
        self.work = 0
        self._queue = queue
        self._group = queue.groups[""]  # A queue has a single consumer group, whose name is "".
        self._examined_end = self._group.floor  # Jobs from this offset on have not been examined yet.
        self._has_leases = False  # Whether the leased jobs have been counted.
        self._level_ms = 0.0  # The account at which a new tenant starts.
        self._job_ms = FIRST_JOB_MS  # The recent mean time of a job, over all tenants.
        # Tenants with hints and no leased job are in the heap `_turns`, as (account, number, tenant). Those with leased
        # jobs are in `_busy`, because their accounts grow as time passes.
        self._turns: list[Turn] = []
        self._busy: dict[Key, Tenant] = {}
        self._last_turn = 0  # The number of the latest entry in `_turns`.
        # Heaps of (due time, first, end) of delayed jobs, in log time and in wall-clock time.
        self._delayed: tuple[list[tuple[int, int, int]], ...] = [], []
        self._settled_ms: dict[int, int] = {}  # When jobs last left each lease that still has others.
        self._new_hint_count = 0  # The number of hints that `on_pending` has added since the last choice.

    # -- building ----------------------------------------------------------------------------------------------------

    def catch_up(self, leases: Iterable[Lease], now_ms: int) -> bool:
        """Add some of the jobs that are not in the index yet, and return whether the index is complete.

        The first time that it is complete, the leased jobs are counted too. `leases` may include leases of other
        queues.
        """
        queue = self._queue
        group = self._group
        budget = SCAN_MAX
        # Count the unfinished jobs of each tenant and add their hints, until the budget is used up.
        for start, stop in group.ended.gaps(max(self._examined_end, group.floor), queue.next):
            for key, first, end in self._split_by_key(start, stop):
                if budget <= 0:
                    self._examined_end = first
                    return False
                tenant = self.tenants.get(key) or self.tenants.setdefault(key, Tenant(key, self._level_ms))
                tenant.unfinished += end - first
                budget -= 1 + self._add_hints(tenant, first, end, now_ms)
        self._examined_end = queue.next

        if not self._has_leases:
            self._has_leases = True
            for lease in leases:
                if lease.group is group:
                    self.on_leased(lease)
            # The accounts of an earlier primary are unknown, so let the tenants with few jobs go first.
            for tenant in sorted(self.tenants.values(), key=lambda tenant: tenant.unfinished):
                self._enqueue(tenant)
        return True

    def key_at(self, offset: int) -> Key:
        """Return the user or tenant of an unfinished job."""
        return next(self._split_by_key(offset, offset + 1))[0]

    def find_tenant(self, first: int, end: int) -> tuple[Tenant, int]:
        """Return the tenant of the unfinished job `first`, and an offset, at most `end`, up to which jobs share it."""
        key, _, stop = next(self._split_by_key(first, end))
        return self.tenants[key], stop

    def _split_by_key(self, first: int, end: int) -> Iterator[tuple[Key, int, int]]:
        queue = self._queue
        if queue.options.fair_by == BY_USER:
            return ((user, start, stop) for start, stop, user in queue.submitters.users(first, end))
        parts = queue.extents.between(first, end)
        return (((extent.properties or {}).get("tenant", ""), start, stop) for extent, start, stop in parts)

    def _split_by_tenant(self, first: int, end: int) -> Iterator[tuple[Tenant, int, int]]:
        """Split the unfinished jobs [first, end) by tenant, leaving out those that have not been examined."""
        for key, start, stop in self._split_by_key(first, min(end, self._examined_end)):
            yield self.tenants[key], start, stop

    def _add_hints(self, tenant: Tenant, first: int, end: int, now_ms: int) -> int:
        """Add hints for a tenant's ready jobs in [first, end), and remember its delayed jobs for later.

        Returns the number of waiting ranges that were examined.
        """
        range_count = 0
        for start, stop, item in self._group.waiting_between(first, end):
            range_count += 1
            # The jobs are delayed, or wait for their parents or their key.
            if item is not None and item.due_ms != READY and not self._group.pending.is_ready(item, now_ms):
                self._delay(item, start, stop)
            else:
                self._add_hint(tenant, 0 if item is None else item.priority, start, stop)
        self.work += 1 + range_count
        return range_count

    def _add_hint(self, tenant: Tenant, priority: int, first: int, end: int) -> None:
        """Add the ready jobs [first, end) to a tenant's lanes. A tenant that had no hints joins the turns again."""
        kinds = self._group.kinds
        was_empty = not tenant.lanes
        # Split the range wherever the kind of job changes.
        while first < end:
            number = kinds.number_at(first)
            stop = end if len(kinds.names) == 1 else next(kinds.within(first, end, (number,)))[1]
            hints = tenant.lanes.setdefault((-priority, number), [])
            # A hint is (first, end). If the last one ends here, extend it.
            if hints and hints[-1][1] == first:  # Extending a leaf keeps the heap in order.
                hints[-1] = hints[-1][0], stop
            else:
                heappush(hints, (first, stop))
            first = stop
        if was_empty:
            # The tenant earns no credit for the time in which it had no ready jobs.
            tenant.used_ms = max(tenant.used_ms, self._level_ms)
            self._enqueue(tenant)

    def _delay(self, item: PendingRange, first: int, end: int) -> None:
        """Remember the jobs [first, end) of `item` if they have a due time.

        They go into the first heap if it is in log time, and into the second if it is in wall-clock time.
        """
        if item.due_ms > READY:
            heappush(self._delayed[item.due_ms >= MOMENT], (item.due_ms, first, end))

    def _enqueue(self, tenant: Tenant) -> None:
        """Give a tenant a new turn, which makes its earlier entry in `_turns` stale."""
        self._last_turn += 1
        tenant.turn = self._last_turn
        if tenant.lanes and not tenant.leased:
            heappush(self._turns, (tenant.used_ms, tenant.turn, tenant))
        self._drop_stale_turns()

    def _drop_stale_turns(self) -> None:
        if len(self._turns) > 2 * len(self.tenants):
            self._turns = [entry for entry in self._turns if entry[1] == entry[2].turn]
            heapify(self._turns)

    # -- what the state machine reports ------------------------------------------------------------------------------

    def on_pending(self, item: PendingRange) -> None:
        """Record that jobs were put back, or that they no longer wait for their parents."""
        # Ignore jobs that `catch_up` will still find, and jobs that wait for their parents or their key (below READY).
        if item.first >= self._examined_end or item.due_ms < READY:
            return
        self._new_hint_count += 1
        if item.due_ms != READY:
            self._delay(item, item.first, min(item.end, self._examined_end))
            return
        for tenant, first, end in self._split_by_tenant(item.first, item.end):
            self._add_hint(tenant, item.priority, first, end)

    def on_leased(self, lease: Lease) -> None:
        for span in lease.spans:
            for tenant, first, end in self._split_by_tenant(span.first, span.end):
                tenant.leased += end - first
                tenant.since_ms += (end - first) * lease.since_ms
                tenant.turn = 0
                self._busy[tenant.key] = tenant

    def on_returned(self, lease: Lease, spans: Sequence[Span], now_ms: int, runs: Sequence[RunFields] | None) -> None:
        """Charge the tenants for the jobs `spans` that leave a lease, and stop counting these jobs as leased.

        `runs` has the run times that the consumer has measured, or is None if it has not worked on the jobs. Jobs
        without a measured time share the time since the lease was granted or jobs last left it.
        """
        if not self._has_leases:
            return

        count = sum([span.end - span.first for span in spans])
        elapsed_ms = now_ms - self._settled_ms.pop(lease.id, lease.since_ms)
        # If the lease keeps other jobs, remember from when their time counts. Time that nobody was charged for carries
        # over.
        if lease.spans and lease.spans is not spans:  # `spans` is the lease's own list if the whole lease ends.
            self._settled_ms[lease.id] = now_ms - (elapsed_ms if runs is None else 0)
        # Sort the runs in descending order, so that those before the current jobs can be popped from the end.
        sorted_runs = sorted([Run(*fields) for fields in runs or ()], key=lambda run: -run.first)

        for span in sorted(spans):
            for tenant, first, end in self._split_by_tenant(span.first, span.end):
                # Drop the runs that end before these jobs.
                while sorted_runs and sorted_runs[-1].first + sorted_runs[-1].count <= first:
                    sorted_runs.pop()
                if runs is not None:
                    measured_ms = _sum_run_times_ms(sorted_runs, first, end)
                    self._charge(tenant, first, end - first, measured_ms or elapsed_ms * (end - first) / count)
                tenant.leased -= end - first
                tenant.since_ms -= (end - first) * lease.since_ms
                if not tenant.leased:
                    del self._busy[tenant.key]
                    self._enqueue(tenant)

    def _charge(self, tenant: Tenant, offset: int, count: int, took_ms: float) -> None:
        kind = self._group.kinds.between(offset, offset + 1)
        needs = kind_of(None if isinstance(kind, tuple) else kind).needs
        job_ms = max(LEAST_MS, took_ms * (needs.ranks or 1) * (needs.cores or 1) / count)
        tenant.used_ms += job_ms * count
        tenant.job_ms = job_ms if tenant.job_ms is None else (tenant.job_ms + job_ms) / 2
        self._job_ms += (job_ms - self._job_ms) / 8

    def on_finished(self, first: int, end: int) -> None:
        """Record that the jobs [first, end) have finished, and forget the tenants that have no unfinished jobs left."""
        for tenant, start, stop in self._split_by_tenant(first, end):
            tenant.unfinished -= stop - start
            if not tenant.unfinished:
                # Raise the account at which new tenants start. Without this, a stream of new tenants with one job each
                # would keep all others waiting.
                self._level_ms += (tenant.job_ms or 0) / len(self.tenants)
                del self.tenants[tenant.key]
                tenant.turn = 0
                tenant.lanes = {}
                self._drop_stale_turns()
        if not self.tenants:
            self._delayed = [], []

    def can_follow(self, lease: Lease) -> bool:
        """Return whether this index is complete enough to record a new lease, which another primary may have chosen."""
        return self._has_leases and lease.spans[-1].end <= self._examined_end

    @property
    def is_bloated(self) -> bool:
        """Whether so many hints may be stale that the index should be built again."""
        pending = self._group.pending.total
        return self._new_hint_count + sum(map(len, self._delayed)) > 2 * pending + 100 * SCAN_MAX

    # -- choosing ----------------------------------------------------------------------------------------------------

    def choose(
        self, count: int, ranges_max: int, numbers: Numbers | None, now_ms: int,
        admits: Callable[[Pick], bool] | None = None,
    ) -> list[Pick]:  # fmt: skip
        """Return up to `count` ready jobs with one of these kinds, in the order of their turns.

        The caller must pass the result to `restore` after it has leased some, all or none of the jobs. The result
        also has the picks that `admits` has refused, but they use up nobody's turn.
        """
        self._new_hint_count = 0
        self._promote_due_jobs(now_ms)

        leased_max = self._queue.options.max_leased_per_tenant
        if leased_max is None:
            leased_max = NO_LIMIT
        portion = max(1, count // max(1, len(self.tenants)))  # The most jobs per turn while other tenants compete.
        # The rivals are the tenants that have leased jobs, or that have already got jobs in this call.
        rivals = self._rank_busy_tenants(now_ms)

        picks: list[Pick] = []
        popped_turns: list[Turn] = []
        chosen_counts: dict[Key, int] = {}
        pass_counts: dict[Key, int] = {}  # How many picks of each tenant `admits` has refused.
        while count > 0 and len(picks) < ranges_max:
            # Take the tenant with the lowest account from either heap. The account is the first field of an entry.
            is_rival_next = rivals and (not self._turns or rivals[0][0] < self._turns[0][0])
            if is_rival_next:
                tenant = heappop(rivals)[-1]
            elif self._turns:
                _, turn, tenant = entry = heappop(self._turns)
                if turn != tenant.turn:  # The entry is stale.
                    continue
                popped_turns.append(entry)
            else:
                break

            # Pick the tenant's next jobs.
            self.work += 1
            key = tenant.key
            chosen_count = chosen_counts.get(key, 0)
            job_count = tenant.leased + chosen_count
            # A tenant that has no competitor left may get all remaining jobs.
            share = portion if rivals or self._turns else count
            pick = self._pick(tenant, min(count, share, leased_max - job_count), numbers, now_ms)

            if pick is not None:
                # Put the tenant back among the rivals, with an account that includes the jobs that it has got.
                picks.append(pick)
                admitted_count = pick.end - pick.first if admits is None or admits(pick) else 0
                count -= admitted_count
                chosen_counts[key] = chosen_count + admitted_count
                pass_counts[key] = pass_counts.get(key, 0) + (not admitted_count)
                if pass_counts[key] < PASSED_MAX:
                    account_ms = self._account_ms(tenant, job_count + admitted_count, now_ms)
                    # The 1 and the pick's number only break ties: the tenant goes behind others with the same account.
                    heappush(rivals, (account_ms, 1, len(picks), tenant))
            elif key not in chosen_counts:  # A tenant earns no credit while its jobs cannot run.
                tenant.used_ms = max(tenant.used_ms, self._level_ms)

        self._put_back_turns(popped_turns, chosen_counts)
        return picks

    def _rank_busy_tenants(self, now_ms: int) -> list[Rival]:
        """Return a heap of the tenants that have leased jobs, with the lowest account first."""
        rivals = [
            (self._account_ms(tenant, tenant.leased, now_ms), 0, index, tenant)
            for index, tenant in enumerate(self._busy.values())
        ]
        heapify(rivals)
        self.work += len(rivals)
        return rivals

    def _put_back_turns(self, popped_turns: list[Turn], chosen: Container[Key]) -> None:
        """Return tenants to the heap of turns if they still have hints, or `restore` may give them some back."""
        for _, turn, tenant in popped_turns:
            if tenant.lanes or tenant.key in chosen:
                heappush(self._turns, (tenant.used_ms, turn, tenant))

    def restore(self, picks: Sequence[Pick]) -> None:
        """Give back the hints of the chosen jobs that have not been leased."""
        for tenant, lane, first, end in picks:
            if tenant.leased and not self._group.waits(first):
                self._level_ms = max(self._level_ms, tenant.used_ms)
            if tenant.unfinished and self._group.waits(end - 1):
                heappush(tenant.lanes.setdefault(lane, []), (first, end))

    def _account_ms(self, tenant: Tenant, job_count: int, now_ms: int) -> float:
        """Return a tenant's used time, plus the expected or elapsed time of `job_count` jobs, whichever is longer."""
        job_ms = tenant.job_ms or self._job_ms
        elapsed_ms = tenant.leased * now_ms - tenant.since_ms
        return tenant.used_ms + max(elapsed_ms, tenant.leased * job_ms) + (job_count - tenant.leased) * job_ms

    def has_due(self, now_ms: int) -> bool:
        """Return whether delayed jobs have become due that `choose` has had no time to examine."""
        times = now_ms, self._queue.clock.moment(now_ms)
        return any(heap and heap[0][0] <= present_ms for heap, present_ms in zip(self._delayed, times, strict=True))

    def _promote_due_jobs(self, now_ms: int) -> None:
        """Turn the delayed jobs that have become due into hints."""
        # There is one heap for due times in log time, and one for those in wall-clock time.
        for heap, present_ms in zip(self._delayed, (now_ms, self._queue.clock.moment(now_ms)), strict=True):
            for _ in range(SCAN_MAX):
                if not heap or heap[0][0] > present_ms:
                    break
                due_ms, first, end = heappop(heap)
                # Ignore jobs that have been leased, finished or given another due time since.
                for start, stop, item in [*self._group.waiting_between(first, end)]:
                    if item is not None and item.due_ms == due_ms:
                        for tenant, *part in self._split_by_tenant(start, stop):
                            self._add_hint(tenant, item.priority, *part)
                self.work += 1

    def _pick(self, tenant: Tenant, count: int, numbers: Numbers | None, now_ms: int) -> Pick | None:
        """Take up to `count` of a tenant's next ready jobs out of its hints, or return None if it has none.

        The highest priority comes first, and then the lowest offset. Stale hints are dropped on the way.
        """
        if count <= 0:
            return None

        # List each accepted lane as (negated priority, first hint, lane), so that the minimum is the next lane.
        while lanes := [
            (lane[0], lane_hints[0], lane)
            for lane, lane_hints in tenant.lanes.items()
            if numbers is None or lane[1] in numbers
        ]:
            lane = min(lanes)[2]
            hints = tenant.lanes[lane]
            first, end = heappop(hints)
            # Find the first jobs in the hint that still wait. `rest_start` is where the unused rest of the hint begins.
            start, stop, item = next(self._group.waiting_between(first, end), (end, end, None))
            is_ready = start < stop and (item is None or self._group.pending.is_ready(item, now_ms))
            # Decide how much of the hint is used up. If it started with stale jobs, only those are, because another
            # hint may be next. Otherwise it is the jobs to pick, or the jobs that are not ready.
            if start > first:
                rest_start = start
            elif is_ready:
                rest_start = min(stop, start + count)
            else:
                rest_start = stop

            while hints and hints[0][0] < rest_start:  # Merge hints that overlap, so that no job is chosen twice.
                end = max(end, heappop(hints)[1])
            if rest_start < end:
                heappush(hints, (rest_start, end))
            elif not hints:
                del tenant.lanes[lane]

            self.work += 1
            # Return the jobs if the hint was valid. If they are not ready yet, remember them for their due time.
            if start == first and is_ready:
                return Pick(tenant, lane, start, rest_start)
            if start == first and item is not None and not item.is_over(now_ms):
                self._delay(item, start, stop)
        return None

    # -- describing --------------------------------------------------------------------------------------------------

    def find_largest(self, count: int) -> list[Tenant]:
        """Return the tenants with the most unfinished jobs."""
        self.work += len(self.tenants) >> 3
        return nlargest(count, self.tenants.values(), key=lambda tenant: tenant.unfinished)

    def find_tenants_before(self, key: Key, now_ms: int) -> list[Key]:
        """Return the tenants with waiting jobs whose turn comes before the next turn of `key`, in order."""
        self._promote_due_jobs(now_ms)
        leased_max = self._queue.options.max_leased_per_tenant
        self.work += len(self.tenants)
        # Rank this tenant, and the tenants that have waiting jobs and are below the limit, by account and then by turn.
        ranks = {
            tenant.key: (self._account_ms(tenant, tenant.leased, now_ms), tenant.turn)
            for tenant in self.tenants.values()
            if tenant.key == key
            or (tenant.lanes and tenant.unfinished > tenant.leased and tenant.leased < (leased_max or NO_LIMIT))
        }
        return sorted((other_key for other_key, rank in ranks.items() if rank < ranks[key]), key=ranks.__getitem__)

    def count_jobs_ahead(self, offset: int) -> tuple[int, bool]:
        """Return how many waiting jobs of the same tenant come before this job, and whether all were counted."""
        item = self._group.pending.at(offset)
        count = 0
        budget = SCAN_MAX
        # A rank is a negated priority, so a lower rank is delivered earlier.
        job_rank = 0 if item is None else -item.priority

        # Count all waiting jobs of lanes with a higher priority, and those before `offset` in lanes with the same
        # priority. `counted_end` keeps overlapping hints from being counted twice.
        for (lane_rank, _), hints in self.tenants[self.key_at(offset)].lanes.items():
            counted_end = 0
            if lane_rank <= job_rank:
                for first, end in sorted(hints[:SCAN_MAX]):
                    # With the same priority, only the jobs before `offset` count.
                    for start, stop, _ in self._group.waiting_between(
                        max(first, counted_end), end if lane_rank < job_rank else min(end, offset)
                    ):
                        count = count + stop - start
                        counted_end = stop
                        budget = budget - 1
                        if budget <= 0:
                            return count, False
            # The count is incomplete if the lane had more hints than were examined.
            budget = 0 if lane_rank <= job_rank and len(hints) > SCAN_MAX else budget
        return count, budget > 0


def _sum_run_times_ms(records: Sequence[Run], first: int, end: int) -> float:
    """Return the time that the jobs [first, end) took according to `records`, which are in descending order."""
    total_us = 0.0
    for run in reversed(records):
        if run.first >= end:
            break
        total_us += run.charged_us * max(0, min(end, run.first + run.count) - max(first, run.first)) / run.count
    return total_us / 1000
