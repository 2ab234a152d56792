"""Runs schedules on the primary: checks new schedules, and proposes the commands that create jobs when due."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from msgpack import packb, unpackb

from ...common.errors import InvalidArgument, shown
from ...peers import commands as cmd
from ...peers.commands import Command
from ...protocol.access import OF_ADMIN
from ...protocol.message_options import PROPERTIES
from ...protocol.version import KEEPING_PROTOCOL
from ..commands.schedules import check, format_lost_right, may_run
from ..queues.queue import RateLimiter
from ..queues.submitters import Submitter, rights_of, user_of
from ..state.schedules import NEVER_MS, Schedule, Timing
from ..state.state import State
from ..state.submitter_rights import judge_schedule
from .cron import Calendar
from .proposals import Args, Bounds, Proposal, append

SINGLE_JOB_PROPERTIES = tuple(option.name for option in PROPERTIES.values() if not option.repeats)
FIRES_MAX = 200  # The most due schedules that one loop iteration handles. The next iteration continues with the rest.
ARREARS_MAX = 1_000  # With missed="all", the most missed due times in a row that get a job. The rest are skipped.
LATE_MS = 60_000  # With missed="skip", due times older than this are skipped. So a short failover skips nothing.
# If the wall clock is set back by more than this, repeated due times run again. Otherwise they run only once.
REPEAT_MS = 3 * 3_600_000


class ScheduleRunner:
    """Creates the commands for schedules on the primary.

    `calendar` computes due times. Due times are wall-clock times, but the methods take and return log times, which are
    times on the clock that stamps the log's entries. `rate` is the most jobs per second that all schedules together
    create; further jobs are delayed. `broken` maps the name of each schedule that must be paused to the internal error
    that stops it from creating jobs.
    """

    def __init__(self, state: State, calendar: Calendar, rate: int) -> None:
        self.broken: dict[str, str] = {}
        self.state = state
        self.calendar = calendar
        self.rate = rate
        self._limiter = RateLimiter()

    # -- requests -----------------------------------------------------------------------------------------------------

    def add(self, args: Args, payload: bytes | None, bounds: Bounds, now_ms: int) -> Proposal:
        """Build the command for a `schedule_add` request. Raises InvalidArgument."""
        name = args["name"]
        timing = self._parse_timing(args, now_ms)
        for property_name in SINGLE_JOB_PROPERTIES:
            if property_name in args:
                raise InvalidArgument(
                    f"{property_name} is for single jobs", "leave it out: the schedule says when its jobs run"
                )

        existing = self.state.schedules.by_name.get(name)
        # If the cron expression, the time zone and the interval are unchanged, keep the next due time.
        if existing is not None and existing.timing[:3] == timing[:3] and "first_ms" not in args:
            timing = timing._replace(first_ms=existing.next_ms)  # Otherwise frequent edits would postpone it forever.

        # Check and describe the job as if it were published now. The schedule stores that description.
        job, raw = append({**args, "count": 1}, payload, bounds)
        assert isinstance(job, cmd.AppendMessages)
        command = cmd.AddSchedule(
            name, job.queue, timing.cron, timing.tz, timing.every_ms, timing.first_ms, args["missed"],
            args["overlap"], args["replace"], job.size, job.plain, job.properties, job.keys,
            job.kinds, args.get("narrow", False) and self.state.protocol >= KEEPING_PROTOCOL,
        )  # fmt: skip
        return Proposal(command, raw)

    def keep_if_unchanged(self, proposal: Proposal, submitter: Submitter, stored: Callable[[int], bytes]) -> Proposal:
        """Return a command that keeps a schedule if `proposal` would replace it with an identical one.

        Otherwise return `proposal`. An application may add its schedules every time it starts. An unchanged schedule
        keeps its next due time and its last job, and stays paused if a user paused it. The substitute command produces
        the same reply as the original. `stored` reads the payload of a log entry. Raises NotFound or InvalidArgument.
        """
        command, payload = proposal
        assert isinstance(command, cmd.AddSchedule)
        schedule = self.state.schedules.by_name.get(command.name)
        if schedule is None or schedule.user != user_of(submitter) or _definition(schedule) != _definition_of(command):
            return proposal
        # An admin confirms a schedule that lacks an admin's rights by adding it again.
        was_admin = judge_schedule(self.state.access, schedule) == OF_ADMIN
        gains_rights = rights_of(submitter) == OF_ADMIN and not was_admin
        if gains_rights or stored(schedule.entry_index) != payload:
            return proposal
        check(self.state, schedule.job)  # Raise the same errors for the job as adding the schedule would.
        # Keep the schedule paused only if a user paused it, which leaves no reason. If the broker itself paused it,
        # resume it, because the cause, such as a missing queue, may be gone.
        return Proposal(cmd.PauseSchedule(schedule.name, schedule.paused and not schedule.reason, ""), b"")

    def _parse_timing(self, args: Args, now_ms: int) -> Timing:
        """Return the `Timing` of a `schedule_add` request, which must have either `cron` or `every_ms`.

        Raises InvalidArgument. The first due time is computed unless the request gives `first_ms`.
        """
        cron = args.get("cron")
        every_ms = args.get("every_ms")
        if (cron is None) == (every_ms is None):
            raise InvalidArgument(f"cron is {shown(cron)}, every_ms is {shown(every_ms)}", "give one of them")
        if cron is not None:
            timing = Timing(" ".join(cron.split()), args["tz"], 0, 0)
        else:
            timing = Timing(None, args["tz"], args["every_ms"], 0)
        first_ms = self.calendar.first_ms(timing, self.state.clock.at(now_ms))
        return timing._replace(first_ms=args.get("first_ms", first_ms))

    # -- time ---------------------------------------------------------------------------------------------------------

    def next_due_ms(self) -> int:
        """Return the log time at which the next schedule is due."""
        first = self.state.schedules.first()
        if first is None:
            return NEVER_MS
        return max(first.next_ms - self.state.clock.offset_ms, self._limiter.next_ms((self.rate, 1_000)))

    def iter_due_commands(self, now_ms: int) -> Iterator[Command]:
        """Yield the commands for schedules that are due. The caller must apply each one before taking the next.

        Each command creates a job, or pauses a schedule that is broken, has lost its right or has an unknown time zone.
        """
        wall_ms = self.state.clock.at(now_ms)
        rate = (self.rate, 1_000)  # (jobs, period in milliseconds)
        for _ in range(min(FIRES_MAX, self._limiter.allowance(rate, now_ms))):
            schedule = self.state.schedules.first()
            if schedule is None or schedule.next_ms > wall_ms:
                return
            if schedule.name in self.broken:
                yield cmd.PauseSchedule(schedule.name, True, self.broken.pop(schedule.name))
                continue
            if not may_run(self.state.access, schedule):
                yield cmd.PauseSchedule(schedule.name, True, format_lost_right(schedule))
                continue
            self._limiter.take(rate, now_ms, 1)
            try:
                yield self._build_fire_command(schedule, wall_ms)
            except InvalidArgument as error:  # This node does not know the time zone.
                yield cmd.PauseSchedule(schedule.name, True, error.message)

    def _build_fire_command(self, schedule: Schedule, wall_ms: int) -> cmd.FireSchedule:
        """Build the command that handles a due schedule, and applies its `missed` option to overdue times.

        The command has the due time that gets a job (`run_ms`, or None for no job), and the schedule's next due time.
        """
        timing = schedule.timing
        due_ms = schedule.next_ms
        if timing.cron is None:
            # Count intervals from the current due time, because a change of the wall clock may have shifted it.
            timing = timing._replace(first_ms=due_ms)

        run_ms: int | None = due_ms
        next_ms = self._next_ms(timing, due_ms)
        if schedule.missed == "all":
            # Each missed time gets a job, one command at a time. After ARREARS_MAX in a row, skip to the present.
            if next_ms <= wall_ms and schedule.arrears + 1 >= ARREARS_MAX:
                next_ms = self._next_ms(timing, wall_ms)
        else:
            # Only the latest missed time gets a job. With "skip", it gets none if it is too old.
            if next_ms <= wall_ms:
                run_ms = self.calendar.latest_ms(timing, due_ms, wall_ms)
                next_ms = self._next_ms(timing, wall_ms)
            if schedule.missed == "skip" and wall_ms - (run_ms or 0) > LATE_MS:
                run_ms = None
        return cmd.FireSchedule(schedule.name, due_ms, run_ms, next_ms)

    def set_clock(self, offset_ms: int, now_ms: int) -> cmd.SetClock:
        """Build the command that records a change of the wall clock, which is now `offset_ms` ahead of log time.

        A cron schedule normally continues with the first due time that has not run yet. But after a large step
        backwards, the old time was evidently wrong, and the schedule must not wait for it to come again, which could
        take a year.

        The due times of an interval move with the clock, and may then coincide with earlier due times. In that case
        they are shifted by 1 ms, because consumers tell a schedule's jobs apart by their due times.
        """
        next_times: list[tuple[str, int]] = []
        back_ms = self.state.clock.offset_ms - offset_ms  # How far the wall clock was set back.
        for schedule in self.state.schedules.by_name.values():
            if schedule.timing.cron is None:
                moved_ms = schedule.next_ms - back_ms
                if (next_ms := _find_unused_ms(schedule, moved_ms)) != moved_ms:
                    next_times.append((schedule.name, next_ms))
            elif back_ms > REPEAT_MS:
                # If this node does not know the time zone, `iter_due_commands` will pause the schedule.
                with suppress(InvalidArgument):
                    next_ms = self._next_ms(schedule.timing, now_ms + offset_ms)
                    if next_ms < schedule.next_ms:
                        next_times.append((schedule.name, next_ms))
        return cmd.SetClock(offset_ms, tuple(next_times))

    def _next_ms(self, timing: Timing, after_ms: int) -> int:
        next_ms = self.calendar.next_ms(timing, after_ms)
        return NEVER_MS if next_ms is None else next_ms


def _find_unused_ms(schedule: Schedule, from_ms: int) -> int:
    """Return the first time from `from_ms` on at which an interval schedule repeats no earlier due time."""
    every_ms = schedule.timing.every_ms
    used = {due_ms % every_ms for due_ms in schedule.list_past_due_times() if due_ms >= from_ms}
    return next((at_ms for at_ms in range(from_ms, from_ms + every_ms) if at_ms % every_ms not in used), from_ms)


def _definition(schedule: Schedule) -> Any:
    """Return a comparable form of a schedule's definition, excluding its payload and its owner."""
    timing = schedule.timing
    return _normalize(timing.cron, timing.tz, timing.every_ms, schedule.missed, schedule.overlap, schedule.job)


def _definition_of(command: cmd.AddSchedule) -> Any:
    return _normalize(command.cron, command.tz, command.every_ms, command.missed, command.overlap, command.job)


def _normalize(*fields: Any) -> Any:
    """Round-trip values through msgpack, so that tuples and lists compare equal, as they must after a restart."""
    return unpackb(packb(fields))
