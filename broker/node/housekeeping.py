"""Proposes time-driven commands, for example to expire leases, sessions and messages.

Only the primary does housekeeping. A heap of timers says when a lease ends or when a group has a delayed or expiring
message; commands add timers to `State.timers` while they are applied. `RetentionScan` (`retention.py`) finds the
results and messages that are past their retention.

Nothing here is replicated: a new primary rebuilds it from the state. Each iteration of the main loop proposes a bounded
number of commands, because a primary that is busy for too long misses its heartbeats and loses its role.
"""

from collections.abc import Callable, Generator, Iterator
from heapq import heapify, heappop, heappush
from itertools import islice

from ...peers import commands as cmd
from ...peers.commands import Command
from ..requests.schedule_runner import ScheduleRunner
from ..state.schedules import NEVER_MS
from ..state.state import GROUP_TIMER, RATE_TIMER, State, Timer
from ..tables.table import EXPIRED_MAX as EXPIRED_ROWS_MAX
from . import child_care
from .rate_history import RateHistory
from .retention import SCAN_MS, RetentionScan
from .size_scan import SizeScan
from .value_scan import ValueScan

SESSIONS_MS = 1_000  # The interval between checks for silent sessions and expired rows.
# The most tables per loop iteration from which expired rows are deleted. It also limits how many deleted tables have
# their rows freed.
TABLES_MAX = 1
SCANNED_TABLES_MAX = 200  # The most tables that one loop iteration searches for expired rows. This takes about 4 ms.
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

    def __init__(
        self, state: State, schedule_runner: ScheduleRunner, now_ms: int, is_disk_short: Callable[[], bool]
    ) -> None:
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
        self.retention = RetentionScan(state, now_ms + SCAN_MS, self.rates, is_disk_short)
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
        for other_ms in (self._sessions_ms, self.retention.due_ms, self._sizes.due_ms):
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
        if now_ms >= self.retention.due_ms:
            yield from self.retention.due_commands(now_ms)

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
