"""Proposes time-driven commands, for example to expire leases, sessions and messages.

Only the primary does housekeeping. A heap of timers says when a lease ends or when a group has a delayed or expiring
message; commands add timers to `State.timers` while they are applied. `RetentionScan` scans the queues, a few at a
time, for results and messages that are past their retention.

Nothing here is replicated: a new primary rebuilds it from the state. Each iteration of the main loop proposes a bounded
number of commands, because a primary that is busy for too long misses its heartbeats and loses its role.
"""

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from itertools import islice

from ...peers import commands as cmd
from ...peers.commands import Command
from ...protocol.job_status import JobStatus
from ...protocol.queue_options import TOPIC
from ..commands.topics import find_past_retention
from ..queues.message_ranges import Outcome
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..requests.job_details import has_dead_letter
from ..requests.schedule_runner import ScheduleRunner
from ..state.parents import Parents
from ..state.schedules import NEVER_MS
from ..state.state import GROUP_TIMER, RATE_TIMER, State, Timer
from ..tables.table import EXPIRED_MAX as EXPIRED_ROWS_MAX
from . import child_care
from .rate_history import RateHistory
from .size_scan import SizeScan
from .value_scan import ValueScan

SESSIONS_MS = 1_000  # The interval between checks for silent sessions and expired rows.
# The most tables per loop iteration from which expired rows are deleted. It also limits how many deleted tables have
# their rows freed.
TABLES_MAX = 1
SCANNED_TABLES_MAX = 200  # The most tables that one loop iteration searches for expired rows. This takes about 4 ms.
SCAN_MS = 5_000  # The interval between scans of all queues for results and messages that are past their retention.
SCANNED_MAX = 200  # The most queues that one loop iteration checks for data past its retention.
SCAN_STEP_MS = 50  # The pause after the retention scan has checked one batch of queues.
PARENTS_STEP_MS = 12  # The pause between two portions of the search for finished jobs that other jobs still depend on.
# The retention scan stops for this loop iteration after this many queues that have more to delete than one command can
# handle.
BEHIND_MAX = 4
ARRAYS_MAX = 100  # The most job arrays that one command forgets.
IDS_MAX = 200  # The most deduplication ids that one command forgets.
# One command forgets the job outcomes of at most this many log entries. This must not exceed `FORGET_MAX` in
# `state.py`.
STEPS_MAX = 100
# The most `ForgetJobs` commands, each for one range of jobs, that one loop iteration proposes per queue.
RANGES_MAX = 64
REVIEW_MS = 600_000  # The interval at which job outcomes that were still needed after their TTL are checked again.
SWEEPS_MAX = 16  # The most purged or deleted queues whose leftover data one loop iteration frees.
# The most leases that one loop iteration expires (about 5 ms). Thousands may expire at once after a network failure.
EXPIRED_MAX = 80
CHANGES_MAX = 2_000  # A loop iteration stops ending leases once doing so has changed this many messages and rows.
# The most sessions that one loop iteration ends. Thousands may time out at once after a network failure.
SILENT_MAX = 200
POOL_SILENT_MS = 15_000  # A pool reports every 2 s, and counts as lost after this long without a request.
TIMERS_MAX = 10_000  # When the heap of timers grows beyond this many entries, obsolete timers are removed.
PAUSE_MS = 3_000  # A gap this long between two loop iterations means that the process was suspended or its disk hung.
# After the process has stalled, it reads client requests for this long before it expires any lease or session.
# Clients pause for up to 2 s before they reconnect. The value must be below PAUSE_MS, since the node may sleep so long.
GRACE_MS = 2_500


FAILED_MS = 60_000  # The delay before proposing a command again after it failed because of a bug.
RESUME_MS = 1_000  # How long housekeeping pauses after one of its commands has failed because of a bug.


class Housekeeping:
    """Finds the commands that have become due on the primary.

    `last_request_ms` maps each session to the time of its latest request. The node does not call `due_commands` before
    the time `resume_ms`.
    """

    def __init__(self, state: State, schedule_runner: ScheduleRunner, now_ms: int) -> None:
        self.state = state
        self.schedule_runner = schedule_runner
        self.resume_ms = 0
        self._schedules_ms = 0  # No schedule fires before this time, because the storage was full.
        # Under a new primary, every session starts with its full timeout.
        self.last_request_ms = dict.fromkeys(state.sessions, now_ms)
        # Maps each disconnected session to the time when its leases end. Only connections that broke on this primary
        # count, because clients of the previous primary may still be reconnecting.
        self.disconnected: dict[int, int] = {}

        downtime_ms = max(0, now_ms - state.stamp_ms)
        self._timers = self._build_timers(downtime_ms)
        self._timers_max = max(TIMERS_MAX, 2 * len(self._timers))  # Above this size, the heap is pruned.
        self._sessions_ms = now_ms + SESSIONS_MS  # The time of the next check of the sessions.

        self.rates = RateHistory(state)
        self._scan = RetentionScan(state, now_ms + SCAN_MS, self.rates)
        self._sizes = SizeScan(state, now_ms)
        self._values = ValueScan(state)
        # When this object was created, and the log's last time before that.
        self._takeover_times = (now_ms, state.stamp_ms)
        self._earlier_pools = [*state.pools.open]  # The sessions of the pools that were running at that time.
        self._last_due_ms = now_ms  # The time of the latest call of `due_commands`.
        self._grace_ms = now_ms  # No lease or session expires before this time.
        # The housekeeping commands that failed because of a bug, each with the time when it may be proposed again.
        self._failed: dict[Command, int] = {}

    def _build_timers(self, downtime_ms: int) -> list[Timer]:
        """Build the heap of all timers from the state, delaying the end of each lease by `downtime_ms`.

        Clients cannot extend their leases while there is no primary, so leases keep the time that they had left.
        """
        # A lease's timer names no queue and no group. A hold is a lease without messages.
        timers = [Timer(lease.ends_ms + downtime_ms, lease.id, "", "") for lease in self.state.leases.values()]
        holds = self.state.holds.values.items()
        timers += [Timer(hold.ends_ms + downtime_ms, lease_id, "", "") for (lease_id,), hold in holds]
        # Queues that are not loaded from disk have no delayed or expiring messages, so they need no timers.
        for queue in self.state.queues.loaded.values():
            for group in queue.groups.values():
                group.timer_ms = None
                # Passing -1 includes messages that became due or expired while there was no primary.
                self.state.set_group_timer(queue, group, -1)

        # `set_group_timer` has added the timers of the groups to `state.timers`.
        timers += self.state.timers
        self.state.timers.clear()
        heapify(timers)
        return timers

    def next_due_ms(self) -> int:
        """Return the time at which `due_commands` will next have something to propose."""
        # Some work is due as soon as possible: freeing deleted data, resolving dependencies, and checking large values.
        if self.state.unswept or self.state.unswept_tables or self.state.parent_ends or self.state.values.to_check:
            return self.resume_ms
        # `child_care` cleans up after jobs that depend on other jobs.
        # A new primary must sleep until its first commit, after which `due_commands` is called and starts the rates.
        if child_care.has_work(self.state) and self.rates.since_ms is not None:
            return self.resume_ms

        # Otherwise take the earliest deadline. Messages whose size has yet to be measured are due immediately.
        due_ms = 0 if self.state.unmeasured else self.next_timer_ms()
        for other_ms in (self._sessions_ms, self._scan.due_ms, self._sizes.due_ms):
            if other_ms < due_ms:
                due_ms = other_ms
        if self.disconnected:
            due_ms = min(due_ms, *self.disconnected.values())
        # The grace period after a stall delays everything except schedules.
        if due_ms < self._grace_ms:
            due_ms = self._grace_ms
        if self.state.schedules.by_name:
            due_ms = min(due_ms, max(self._schedules_ms, self.schedule_runner.next_due_ms()))
        return due_ms if due_ms > self.resume_ms else self.resume_ms

    def next_timer_ms(self) -> int:
        """Return the time at which the next lease ends, or the next message becomes ready or expires."""
        if self.state.timers:
            self._take_timers()
        timers = self._timers
        while timers and not self._is_valid(timers[0]):
            heappop(timers)
        return timers[0].due_ms if timers else NEVER_MS

    def renew_timers(self) -> None:
        """Recreate the timers after the state was rebuilt."""
        if self.state.timers:
            self._take_timers()
        lease_timers = [timer for timer in self._timers if timer.lease != GROUP_TIMER]
        # Keep existing lease timers: a lease from before this primary may have been given extra time.
        lease_ids = {timer.lease for timer in lease_timers}
        self._timers = lease_timers + [timer for timer in self._build_timers(0) if timer.lease not in lease_ids]
        heapify(self._timers)

    def record_failure(self, command: Command, now_ms: int, reason: str) -> None:
        """Record that a command failed because of a bug.

        It is not proposed for a while, so that other commands can proceed.
        """
        self._failed[command] = now_ms + FAILED_MS
        if isinstance(command, cmd.FireSchedule):
            self.schedule_runner.broken[command.name] = reason

    def is_failed(self, command: Command, now_ms: int) -> bool:
        """Return whether this command failed within the last minute.

        If so, housekeeping pauses briefly to avoid a busy loop.
        """
        if command not in self._failed:
            return False
        self.resume_ms = now_ms + RESUME_MS
        return True

    def _try_failed_again(self, now_ms: int) -> None:
        still_blocked = {command: retry_ms for command, retry_ms in self._failed.items() if now_ms < retry_ms}
        if len(still_blocked) < len(self._failed):
            # Recreate the timers that triggered the failed commands, because each timer fires only once.
            self.renew_timers()
        self._failed = still_blocked

    def due_commands(self, now_ms: int, session_timeout_ms: int, spare_bytes: Callable[[], int]) -> Iterator[Command]:
        """Yield the commands that are due. The caller must apply each command before taking the next one.

        `spare_bytes` returns the free space, which is 0 if the storage is full.
        """
        # The first call starts the history of message rates.
        if self.rates.since_ms is None:
            self.rates.begin(now_ms)
        # Commands that failed a while ago may be proposed again.
        if self._failed:
            self._try_failed_again(now_ms)
        # If this process has stalled, give the clients extra time.
        if now_ms - self._last_due_ms >= PAUSE_MS:
            self._forgive_pause(now_ms, now_ms - self._last_due_ms)
        self._last_due_ms = now_ms

        # Expire leases and messages.
        if self.state.timers:
            self._take_timers()
        if now_ms >= self._grace_ms and self._timers and self._timers[0].due_ms <= now_ms:
            yield from self._fire_timers(now_ms)

        # Continue the work that earlier commands have left: free deleted data, release or cancel dependent jobs,
        # measure message sizes, and free the large values that nothing holds.
        if self.state.unswept or self.state.unswept_tables:
            yield from self._sweep()
        if self.state.parent_ends:
            yield cmd.ResolveDependencies()
        if self.state.unmeasured:
            yield from self._sizes.measure_limited_queues(bool(spare_bytes()))
        if self.state.values.unheld:
            yield from self._values.due_commands(now_ms)

        if self.state.schedules.by_name and now_ms >= self._schedules_ms:
            yield from self._fire_schedules(now_ms, spare_bytes)

        # Everything below waits for the end of the grace period that follows a stall of this process.
        if now_ms < self._grace_ms:
            return
        if self.disconnected:
            yield from self._end_leases(now_ms)
        if now_ms >= self._sessions_ms:
            yield from self._check_sessions_and_rows(now_ms, session_timeout_ms)

        if now_ms >= self._sizes.due_ms:
            yield from self._sizes.measure_other_queues(now_ms, bool(spare_bytes()))
        if now_ms >= self._scan.due_ms:
            yield from self._scan.due_commands(now_ms)

    def _sweep(self) -> Iterator[Command]:
        """Yield a `Sweep` command for a limited number of the queues and tables that wait for one."""
        for queue_id in list(islice(self.state.unswept, SWEEPS_MAX)):
            yield cmd.Sweep(queue_id)
        for table_id in list(islice(self.state.unswept_tables, TABLES_MAX)):
            yield cmd.Sweep(table_id)

    def _fire_schedules(self, now_ms: int, spare_bytes: Callable[[], int]) -> Iterator[Command]:
        """Yield the commands of the schedules that are due, or put them off while the storage is full."""
        if self.schedule_runner.next_due_ms() <= now_ms and not spare_bytes():
            self._schedules_ms = now_ms + RESUME_MS  # The schedules treat this time like an outage of the broker.
        else:
            yield from self.schedule_runner.iter_due_commands(now_ms)

    def _check_sessions_and_rows(self, now_ms: int, session_timeout_ms: int) -> Iterator[Command]:
        """Yield the commands for silent pools, silent sessions and expired rows, and set the time of the next check."""
        silent_pools = (
            id for id in self.state.pools.open if self.last_request_ms.get(id, now_ms) + POOL_SILENT_MS <= now_ms
        )
        yield from map(self._lose_pool, list(islice(silent_pools, SILENT_MAX)))

        has_more_sessions = yield from self._end_silent(now_ms - session_timeout_ms)
        has_more_rows = yield from self._expire_rows(now_ms)
        self._sessions_ms = now_ms if has_more_sessions or has_more_rows else now_ms + SESSIONS_MS

    def lose_earlier_pools(self) -> list[Command]:
        """Return the commands that give up the pools from before this primary, for a broker that they cannot rejoin."""
        return [self._lose_pool(id) for id in self._earlier_pools if id in self.state.pools.open]

    def _lose_pool(self, session_id: int) -> Command:
        request_ms = self.last_request_ms[session_id]
        # A pool that has not reached this primary at all disappeared some time before.
        return cmd.LosePool(
            session_id, self._takeover_times[1] if request_ms == self._takeover_times[0] else request_ms
        )

    def _end_silent(self, since_ms: int) -> Generator[Command, None, bool]:
        """Yield commands that end sessions which have been silent since `since_ms`.

        Stops at `SILENT_MAX` sessions or `CHANGES_MAX` changes to the state, and returns whether there may be more.
        """
        silent = (id for id, request_ms in self.last_request_ms.items() if request_ms <= since_ms)
        session_ids = list(islice(silent, SILENT_MAX))
        changes_max = self.state.changes + CHANGES_MAX
        for session_id in session_ids:
            # The caller applies each command before this loop continues, which increases `state.changes`.
            if self.state.changes > changes_max:
                return True
            yield cmd.EndSession(session_id, True)  # True means that the session has timed out.
        return len(session_ids) == SILENT_MAX

    def _expire_rows(self, now_ms: int) -> Generator[Command, None, bool]:
        """Yield commands that delete expired rows from a limited number of tables. Return whether there may be more."""
        all_due_tables = (table for table in self.state.tables.values() if table.due_ms <= now_ms)
        due_tables = list(islice(all_due_tables, SCANNED_TABLES_MAX))
        # The generators are lazy, so the search stops as soon as `TABLES_MAX` tables with expired rows are found.
        overdue_keys = ((table.id, table.find_overdue(now_ms)) for table in due_tables)
        commands = list(islice((cmd.ExpireRows(id, keys) for id, keys in overdue_keys if keys), TABLES_MAX))
        yield from commands

        # There may be more if any limit was reached: on scanned tables, on commands, or on the rows of one command.
        is_behind = len(due_tables) == SCANNED_TABLES_MAX or len(commands) == TABLES_MAX
        return is_behind or any(len(command.keys) == EXPIRED_ROWS_MAX for command in commands)

    def _end_leases(self, now_ms: int) -> Iterator[Command]:
        """Yield commands that end the leases of clients that did not reconnect in time.

        The clients are removed from `disconnected`, and a client that is a pool is recorded as lost.
        """
        overdue = (id for id, until_ms in self.disconnected.items() if until_ms <= now_ms)
        changes_max = self.state.changes + CHANGES_MAX
        for session_id in list(islice(overdue, SILENT_MAX)):
            # The caller applies each command before this loop continues, which increases `state.changes`.
            if self.state.changes > changes_max:
                return
            del self.disconnected[session_id]
            session = self.state.sessions[session_id]
            if session_id in self.state.pools.open:
                yield self._lose_pool(session_id)
            if session.leases or session.holds:
                yield cmd.EndLeases(session_id)

    def await_clients(self, until_ms: int) -> None:
        """Give disconnected clients until `until_ms` to return, because their hello may still be unread."""
        for session_id, deadline_ms in self.disconnected.items():
            self.disconnected[session_id] = max(until_ms, deadline_ms)

    def _forgive_pause(self, now_ms: int, pause_ms: int) -> None:
        """Extend session timeouts after this process was stalled and could not read client requests."""
        self._grace_ms = now_ms + GRACE_MS
        for session_id, request_ms in self.last_request_ms.items():
            self.last_request_ms[session_id] = min(now_ms, request_ms + pause_ms)

    def extend_leases(self, slept_ms: int) -> None:
        """Extend all leases by the time that this machine, and possibly its consumers, were suspended."""
        if self.state.timers:
            self._take_timers()
        # Drop obsolete timers first. Once shifted, the old timer of an extended lease could end it too early.
        # Only the timers of leases are shifted. A group's timer has a `lease` of 0 or less.
        self._timers = [
            timer._replace(due_ms=timer.due_ms + slept_ms) if timer.lease > 0 else timer
            for timer in filter(self._is_valid, self._timers)
        ]
        heapify(self._timers)
        self.disconnected = {session_id: until_ms + slept_ms for session_id, until_ms in self.disconnected.items()}

    def _fire_timers(self, now_ms: int) -> Iterator[Command]:
        """Pop the timers that are due, and yield the commands that expire their leases or messages.

        Stops at `EXPIRED_MAX` leases or `CHANGES_MAX` changes to the state. The remaining timers stay in the heap.
        """
        expired_count = 0
        changes_max = self.state.changes + CHANGES_MAX
        while self._timers and self._timers[0].due_ms <= now_ms and expired_count < EXPIRED_MAX:
            if self.state.changes > changes_max:
                return
            timer = heappop(self._timers)
            if not self._is_valid(timer):
                continue
            if timer.lease <= 0:  # This is GROUP_TIMER or RATE_TIMER instead of a lease id.
                yield from self._fire_group_timer(timer, now_ms)
                continue

            ends_ms = self.state.lease_end_ms(timer.lease)
            if ends_ms is not None and ends_ms <= now_ms:
                expired_count += 1
                yield cmd.ExpireLease(timer.lease, ends_ms)
                self._take_timers()

    def _fire_group_timer(self, timer: Timer, now_ms: int) -> Iterator[Command]:
        """Yield a command if the timer's group has expired messages.

        Then wake the group's waiting pulls, and set its next timer.
        """
        queue = self.state.queues.get(timer.queue)
        group = None if queue is None else queue.groups.get(timer.group)
        if queue is None or group is None:
            return

        if group.timer_ms == timer.due_ms:
            group.timer_ms = None  # The group's current timer has fired.
        if group.pending.next_expired(now_ms) is not None:
            yield cmd.ExpireMessages(queue.id)
            # If more messages have expired than one command can handle, continue in a millisecond.
            if group.pending.next_expired(now_ms) is not None:
                group.timer_ms = now_ms + 1
                self.state.timers.append(Timer(now_ms + 1, GROUP_TIMER, queue.name, group.name))

        self.state.wake_group(queue.name, group.name)
        self.state.set_group_timer(queue, group, now_ms)
        self._take_timers()

    def _take_timers(self) -> None:
        """Move the timers that recent commands have set into the heap.

        If the heap has grown too large, prune it first.
        """
        new_timers = self.state.timers
        self.state.timers = []
        if len(self._timers) > self._timers_max:
            # Most timers in the heap are obsolete by now: their leases were acked or extended, or their groups have an
            # earlier timer.
            self._timers = self._prune_timers(self._timers)
            heapify(self._timers)
            self._timers_max = max(TIMERS_MAX, 2 * len(self._timers))

        for timer in new_timers:
            if self._is_valid(timer):
                heappush(self._timers, timer)

    def _prune_timers(self, timers: list[Timer]) -> list[Timer]:
        """Return the valid timers, keeping only the earliest timer of a lease that was extended many times."""
        earliest: dict[int | Timer, Timer] = {}
        for timer in filter(self._is_valid, timers):
            key = timer.lease if timer.lease > 0 else timer
            earliest[key] = min(timer, earliest.get(key, timer))
        return [*earliest.values()]

    def _is_valid(self, timer: Timer) -> bool:
        """Return whether the timer still has something to do when it fires."""
        if timer.lease > 0:  # Only the timer of a lease has a positive value here.
            ends_ms = self.state.lease_end_ms(timer.lease)
            # A timer before the lease's end is obsolete, because the lease was extended and has a newer timer.
            return ends_ms is not None and timer.due_ms >= ends_ms
        if timer.lease == RATE_TIMER:
            return True
        # Only the latest timer that was set for a group is valid.
        queue = self.state.queues.get(timer.queue)
        group = None if queue is None else queue.groups.get(timer.group)
        return group is not None and group.timer_ms == timer.due_ms


@dataclass
class RetainedOutcomes:
    """The outcomes of one queue that the retention scan has kept beyond their TTL. None is after the entry `index`."""

    review_ms: int
    index: int = 0
    needed: RangeSet = field(default_factory=RangeSet)  # The jobs to check again at the time `review_ms`.
    to_review: RangeSet = field(default_factory=RangeSet)  # The jobs to check again now.

    def start_review_if_due(self, now_ms: int) -> None:
        """Check the jobs that were still needed again, if the last review is complete and the next one is due."""
        if not self.to_review and now_ms >= self.review_ms:
            self.to_review = self.needed
            self.needed = RangeSet()
            self.review_ms = now_ms + REVIEW_MS


class RetentionScan:
    """Scans all queues, a few per loop iteration, for expired job outcomes, deduplication ids and topic messages.

    Some outcomes are kept beyond their TTL. A dead job's outcome is kept while its dead letter exists. A parent's
    outcome is kept while an unfinished job waits for it or uses its result, and so are the jobs that a retry of a
    pipeline needs. The expired outcomes in between are forgotten
    range by range with `ForgetJobs`, the command that clients use, so nodes of all releases behave the same.

    The outcomes of an array are kept until the array expires. The scan passes them once, and returns only then.
    """

    def __init__(self, state: State, due_ms: int, rates: RateHistory) -> None:
        self.state = state
        self.due_ms = due_ms
        self._rates = rates
        self._start_ms = due_ms
        # The ids of the queues that this scan has yet to visit. They are taken from the end of the list.
        self._remaining_ids: list[int] = []
        self._parents = Parents(state, due_ms, has_dead_letter)
        self._retained: dict[int, RetainedOutcomes] = {}  # The keys are queue ids.

    def due_commands(self, now_ms: int) -> Iterator[Command]:
        """Check the next few queues, and yield the commands that delete their expired data.

        This also sets `due_ms`, the time for the next call.
        """
        if not self._remaining_ids:
            # Start a new scan, but only once it is known which finished jobs other jobs still depend on. Each of these
            # two calls does a portion of that search, and returns whether it is complete.
            if not (self.state.children.continue_indexing() and self._parents.continue_search(now_ms)):
                self.due_ms = now_ms + PARENTS_STEP_MS
                return
            self._start_ms = now_ms
            self._rates.forget_deleted()
            self._remaining_ids = self.state.queues.ids()[::-1]
            # Drop the notes on queues that are no longer loaded.
            self._retained = {id: retained for id, retained in self._retained.items() if id in self.state.queues.loaded}

        behind: list[int] = []  # The ids of the queues that have more to delete.
        scanned = 0
        while self._remaining_ids and scanned < SCANNED_MAX and len(behind) < BEHIND_MAX:
            scanned += 1
            queue_id = self._remaining_ids.pop()
            # An idle queue exists only on disk. Do not load it unless something in it has expired.
            idle = self.state.queues.idle.get(queue_id)
            if idle is not None and now_ms < idle.next_expiry_ms(self.state.rows):
                continue
            if (queue := self.state.queues.with_id(queue_id)) is not None and not queue.deleted:
                self._rates.sample(queue, now_ms)
                is_behind = yield from self._delete_expired(queue, now_ms)
                behind += [queue.id] if is_behind else []

        # Queues with more to delete are visited again last, so that a queue that never catches up cannot block the
        # other queues.
        self._remaining_ids = behind + self._remaining_ids
        if behind:
            self.due_ms = now_ms
        elif self._remaining_ids:
            self.due_ms = now_ms + SCAN_STEP_MS
        else:
            self.due_ms = max(now_ms + SCAN_STEP_MS, self._start_ms + SCAN_MS)

    def _delete_expired(self, queue: Queue, now_ms: int) -> Generator[Command, None, bool]:
        """Yield a bounded number of commands that delete a queue's data that is past its retention.

        Returns whether there is more to delete.
        """
        if queue.kind == TOPIC:
            excess = find_past_retention(queue, now_ms)
            if excess.before > queue.trimmed:
                yield cmd.TrimTopic(queue.name, excess.before)
            return excess.has_more

        # Forget the job arrays first, so that their outcomes can usually be forgotten in bulk.
        # Each `yield from` below passes on a helper's commands, and evaluates to whether the helper has more to do.
        is_behind = bool(queue.arrays.count or queue.arrays.purged) and (yield from self._forget_arrays(queue))
        if queue.id in self._retained:  # Some outcomes were kept beyond their TTL, and may no longer be needed.
            is_behind = (yield from self._review(queue, self._retained[queue.id])) or is_behind
        is_behind = (yield from self._forget_outcomes(queue)) or is_behind

        # Forget the expired deduplication ids.
        ids = queue.message_ids.overdue(now_ms, IDS_MAX)
        if ids:
            yield cmd.ForgetIds(queue.id, tuple(ids))
        return is_behind or len(ids) == IDS_MAX

    def _forget_arrays(self, queue: Queue) -> Generator[Command, None, bool]:
        """Yield a command that forgets some expired job arrays, and return whether there may be more.

        The command also continues to end the arrays whose jobs were purged. The jobs of the forgotten arrays are marked
        for review, so that their outcomes are forgotten too.
        """
        arrays = queue.arrays
        until_ms = self._parents.since_ms  # The latest time for which the dependencies between jobs are known.
        # Arrays of acked messages have no outcomes to keep. But a paused queue may be about to import the outcomes.
        if queue.paused or any(queue.outcomes.counts.totals.values()):
            until_ms -= queue.options.result_ttl_ms
        expired_ids = arrays.find_ended_by(until_ms, ARRAYS_MAX)[0]  # The first item of the result has the ids.
        expired = {id: arrays[id].jobs for id in expired_ids}
        if not expired and not arrays.purged:
            return False

        yield cmd.ForgetArrays(queue.id, tuple(expired))
        is_behind = bool(arrays.purged) or len(expired) == ARRAYS_MAX
        for id, jobs in expired.items():
            if (remainder := arrays.get(id)) is not None:
                # The command has forgotten only a portion of this array. Review just the ranges that it has reached.
                # `remainder.jobs` has the ranges that are left. The first of them may have been shortened, so include
                # it.
                jobs = jobs[: len(jobs) - len(remainder.jobs) + 1]
                is_behind = True
            if queue.id in self._retained:
                for first, end in jobs:
                    self._retained[queue.id].to_review.include(first, end)
        return is_behind

    def _forget_outcomes(self, queue: Queue) -> Generator[Command, None, bool]:
        """Yield commands that forget the outcomes that have newly expired, and return whether there may be more.

        A step consists of the outcomes of the jobs that one log entry finished. If outcomes are still needed,
        `_retained` records how far the scan has come, so that it does not examine them again.
        """
        retained = self._retained.get(queue.id) or RetainedOutcomes(self._start_ms + REVIEW_MS)
        expired: list[Outcome] = []
        last_index = retained.index
        steps = 0

        # Collect the oldest steps whose TTL has passed.
        for step_index, step in islice(queue.outcomes.after(retained.index), STEPS_MAX):
            # Imported outcomes share a log entry but can have different finish times.
            ended_ms = max([outcome.stamp_ms for outcome in step], default=0)
            # Compare with the time at which the dependencies between jobs were last searched, and not with the current
            # time.
            if ended_ms + queue.options.result_ttl_ms > self._parents.since_ms:
                break
            last_index = step_index
            steps = steps + 1
            expired += step

        if not steps:
            return False
        unneeded = self._select_unneeded(queue, expired, retained)
        # If no outcome has to be kept, now or from earlier scans, one command forgets all of these steps.
        if not retained.index and unneeded.total == sum([outcome.count for outcome in expired]):
            yield cmd.ForgetOutcomes(queue.name, last_index)
            return steps == STEPS_MAX

        # Otherwise forget the unneeded jobs range by range, and move on only when all of them are forgotten.
        if (yield from self._forget(queue, unneeded)):
            return True
        retained.index = last_index
        self._retained[queue.id] = retained
        return steps == STEPS_MAX

    def _review(self, queue: Queue, retained: RetainedOutcomes) -> Generator[Command, None, bool]:
        """Yield commands that forget outcomes which were kept beyond their TTL. Return whether there may be more."""
        if not _has_outcomes_up_to(queue, retained.index):
            del self._retained[queue.id]
            return False

        retained.start_review_if_due(self._start_ms)
        if not retained.to_review:
            return False

        outcomes, checked_end = _list_first_outcomes(queue, retained.to_review)
        retained_outcomes = [outcome for outcome in outcomes if outcome.entry_index <= retained.index]
        unneeded = self._select_unneeded(queue, retained_outcomes, retained)
        has_more = yield from self._forget(queue, unneeded)
        # Move on only when all the unneeded outcomes are forgotten.
        if not has_more:
            retained.to_review.cut_below(checked_end)
        return True

    def _forget(self, queue: Queue, jobs: RangeSet) -> Generator[Command, None, bool]:
        """Yield commands that forget the first few ranges of jobs, and return whether there are more."""
        for first, end in islice(jobs, RANGES_MAX):
            yield cmd.ForgetJobs(queue.name, first, end - first)
        return len(jobs) > RANGES_MAX

    def _select_unneeded(self, queue: Queue, outcomes: list[Outcome], retained: RetainedOutcomes) -> RangeSet:
        """Return the jobs whose outcomes can be forgotten, and note in `retained` which jobs need another review."""
        unneeded = RangeSet()
        for outcome in outcomes:
            # The TTL may have been raised since the scan passed this outcome.
            is_expired = outcome.stamp_ms + queue.options.result_ttl_ms <= self._parents.since_ms
            # Split the outcome's jobs into parts that belong to the same job arrays.
            for first, end, arrays in queue.arrays.along(outcome.first, outcome.first + outcome.count):
                if not arrays:  # The jobs of an array are skipped here, and reviewed when the array expires.
                    if is_expired:
                        for free_range in self._find_unneeded_ranges(queue, outcome.part(first, end)):
                            unneeded.add(*free_range)
                    # The jobs that cannot be forgotten yet need another review.
                    for needed_range in unneeded.gaps(first, end):
                        retained.needed.include(*needed_range)
        return unneeded

    def _find_unneeded_ranges(self, queue: Queue, outcome: Outcome) -> Iterator[tuple[int, int]]:
        """Yield the ranges of jobs in `outcome` that neither a dependent job nor a dead letter still needs."""
        first = outcome.first
        end = outcome.first + outcome.count
        # Leave out the jobs that other jobs depend on. Both `children` and `_parents` know of such jobs, and `gaps`
        # returns the ranges that are not in a set.
        parents = self._parents.ranges.get(queue.name)
        free_ranges = self.state.children.find_needed(queue, first, end).gaps(first, end)
        if parents is not None:
            free_ranges = (part for jobs in free_ranges for part in parents.gaps(*jobs))

        if outcome.status != JobStatus.DEAD or outcome.dead_offset < 0:  # These jobs have no dead letters.
            yield from free_ranges
            return

        # Check dead jobs one by one. Adding `dead_shift` to a job's offset gives its offset in the dead-letter queue.
        dead_shift = outcome.dead_offset - first
        offsets = (offset for start, stop in free_ranges for offset in range(start, stop))
        yield from (
            (offset, offset + 1)
            for offset in offsets
            if not has_dead_letter(self.state, queue, offset, offset + dead_shift)
        )


def _has_outcomes_up_to(queue: Queue, index: int) -> bool:
    """Return whether a queue still has outcomes from the log entry `index` or an earlier one."""
    # `steps_after` yields tuples that start with a log index, oldest first.
    oldest_step = next(queue.outcomes.steps_after(0), None)
    return oldest_step is not None and oldest_step[0] <= index


def _list_first_outcomes(queue: Queue, jobs: RangeSet) -> tuple[list[Outcome], int]:
    """Return a limited number of outcomes from the start of `jobs`, and the offset at which the search has ended."""
    ranges = [*islice(jobs, STEPS_MAX)]
    outcomes = [*islice((outcome for job_range in ranges for outcome in queue.outcomes.between(*job_range)), STEPS_MAX)]
    if len(outcomes) == STEPS_MAX:
        return outcomes, outcomes[-1].first + outcomes[-1].count
    _, end = ranges[-1]
    return outcomes, end
