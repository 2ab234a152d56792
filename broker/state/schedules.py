"""The stored state of schedules, which create jobs periodically, and the order in which they become due."""

from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from operator import attrgetter
from typing import Any, NamedTuple

from ...peers.commands import AppendMessages
from ...protocol.finished_times import FinishedTimes
from ...protocol.headers import DUE, ORIGIN_QUEUE, SCHEDULE
from ..queues.extents import Extents
from ..queues.wall_clock import WallClock
from .access import AccessTable

NEVER_MS = 2**53
STOPPED_LISTED_MAX = 100  # The most paused schedules that one reply lists.
RECENT_MAX = 10  # A schedule remembers the jobs of this many due times.
STEPS_MAX = 50  # An interval schedule remembers its earlier due times across this many changes of the wall clock.
STALE_MAX = 1_000  # The heap of due times is rebuilt when its stale entries outnumber the schedules by this many.


class Timing(NamedTuple):
    """Defines a schedule's due times, in wall-clock time.

    They come either from the `cron` expression in time zone `tz`, or every `every_ms` starting at `first_ms`. If the
    clock is changed, intervals shift with it (`Schedules.set_clock`), so they always last `every_ms`.
    """

    cron: str | None
    tz: str
    every_ms: int
    first_ms: int


class Run(NamedTuple):
    """A job that a schedule created, with its due time, its creation time (in log time), its queue and its offset."""

    due_ms: int
    at_ms: int
    queue_id: int
    offset: int


class Schedule:
    """One schedule. Its job's body is stored in the log entry that added it, and all of its jobs refer to that entry.

    - `missed` decides what happens to due times that passed while there was no primary: "once" creates one job for all
      of them, "all" creates one job for each, and "skip" creates none.
    - If `overlap` is false, no job is created while the previous job is unfinished.
    - `arrears` counts the missed due times that have been caught up in a row.
    - `reason` says why the broker paused the schedule.
    - `past_due_ms` holds an interval's last due times before each clock change.
    - `former` is the last job of a replaced schedule that had another queue. It stands in for `last` to avoid overlaps.
    - `finished` has the due times for which a job has succeeded. It is None before protocol 8.
    - `recent` has the jobs of the latest due times, in the order of these times. It is empty before protocol 8.
    """

    __slots__ = (
        "arrears",
        "created_ms",
        "entry_index",
        "finished",
        "fired",
        "former",
        "job",
        "last",
        "missed",
        "name",
        "next_ms",
        "overlap",
        "past_due_ms",
        "paused",
        "reason",
        "recent",
        "rights",
        "skipped",
        "timing",
        "user",
    )  # fmt: skip

    def __init__(
        self, name: str, job: AppendMessages, timing: Timing, missed: str, overlap: bool, entry_index: int
    ) -> None:
        self.name = name
        self.job = job  # The command that appends one job.
        self.timing = timing
        self.missed = missed
        self.overlap = overlap
        self.entry_index = entry_index  # The log entry that holds the job's body.
        self.created_ms = 0
        self.next_ms = timing.first_ms
        self.paused = False
        self.reason = ""
        self.arrears = 0
        self.fired = 0  # The number of due times at which a job was created.
        self.skipped = 0  # The number of due times at which no job was created.
        self.last: Run | None = None  # The most recent job.
        self.former: Run | None = None
        self.recent: list[Run] = []
        self.finished: FinishedTimes | None = None
        self.past_due_ms: list[int] = []
        # The id of the user who owns the schedule and its jobs. This user must have the right to push to the queue.
        self.user = 0
        self.rights = ""  # The rights of the key that added the schedule. See `submitter_rights.py`.

    @property
    def queue(self) -> str:
        """The name of the queue that the schedule's jobs go to."""
        return self.job.queue

    def record_run(self, run: Run, replaces: bool = False) -> None:
        """Add a job to `recent`. If `replaces` is true, the job takes the place of earlier jobs with its due time."""
        if self.finished is None:  # Nodes from before protocol 8 could not store the jobs.
            return
        others = [other for other in self.list_runs() if not (replaces and other.due_ms == run.due_ms)]
        self.recent = sorted([*others, run], key=attrgetter("due_ms"))[-RECENT_MAX:]

    def list_runs(self) -> list[Run]:
        """Return `recent`, with the last job in front if its due time is missing, as after an upgrade."""
        last = self.last
        if last is None or any(run.due_ms == last.due_ms for run in self.recent):
            return self.recent
        return [last, *self.recent]

    def list_past_due_times(self) -> list[int]:
        """Return this interval schedule's last due time before each change of the wall clock, including one now.

        The result becomes `past_due_ms`. Each time in it also stands for all earlier due times at intervals of
        `every_ms`.
        """
        every_ms = self.timing.every_ms
        latest = {due_ms % every_ms: due_ms for due_ms in sorted([*self.past_due_ms, self.next_ms - every_ms])}
        return [*latest.values()][-STEPS_MAX:]

    def pack(self) -> list[Any]:
        """Return all fields, for a checkpoint or a digest."""
        finished = self.finished and self.finished.pack()
        optional_fields = [self.user, self.past_due_ms, self.former, finished, self.rights, self.recent]
        # The stored format omits unused trailing fields.
        while optional_fields and not optional_fields[-1]:
            optional_fields.pop()
        return [
            self.name,
            self.job,
            self.timing,
            self.missed,
            self.overlap,
            self.entry_index,
            self.created_ms,
            self.next_ms,
            self.paused,
            self.reason,
            self.arrears,
            self.fired,
            self.skipped,
            self.last,
            *optional_fields,
        ]

    @classmethod
    def unpack(cls, fields: list[Any]) -> Schedule:
        """Build a schedule from the fields that `pack` returned."""
        name, job, timing, missed, overlap, entry_index, *other_fields = fields
        append = AppendMessages(*job)
        # msgpack returns tuples as lists, so convert them back.
        if append.keys is not None:
            append = append._replace(keys=tuple(append.keys))
        if isinstance(append.kinds, list):
            append = append._replace(kinds=tuple(append.kinds))

        schedule = cls(name, append, Timing(*timing), missed, overlap, entry_index)
        schedule.created_ms, schedule.next_ms, schedule.paused, schedule.reason, *other_fields = other_fields
        schedule.arrears, schedule.fired, schedule.skipped, last, *optional_fields = other_fields

        # `pack` omits these fields from the end if they are unused.
        schedule.user = optional_fields[0] if optional_fields else 0
        schedule.past_due_ms = [*optional_fields[1]] if optional_fields[1:] else []
        schedule.former = Run(*optional_fields[2]) if optional_fields[2:] and optional_fields[2] else None
        schedule.finished = FinishedTimes(**optional_fields[3]) if optional_fields[3:] else None
        schedule.rights = optional_fields[4] if optional_fields[4:] else ""
        schedule.recent = [Run(*run) for run in optional_fields[5]] if optional_fields[5:] else []
        schedule.last = None if last is None else Run(*last)
        return schedule

    def info(self, clock: WallClock, access: AccessTable) -> dict[str, Any]:
        """Return the description that is sent to clients. Fields about a missing last job or owner are None."""
        timing = self.timing
        last = self.last
        owner = access.users.get(self.user)
        return {
            "name": self.name, "queue": self.queue, "cron": timing.cron, "tz": timing.tz,
            "every_ms": timing.every_ms or None, "missed": self.missed, "overlap": self.overlap,
            "properties": self.job.properties or {}, "created_ms": clock.at(self.created_ms), "paused": self.paused,
            "reason": self.reason, "next_ms": None if self.paused else self.next_ms, "fired": self.fired,
            "skipped": self.skipped, "last_due_ms": last and last.due_ms, "last_ms": last and clock.at(last.at_ms),
            "last_offset": last and last.offset, "user": owner and owner.name,
        }  # fmt: skip


class Schedules:
    """All schedules, indexed by name and by their next due time."""

    def __init__(self) -> None:
        self.by_name: dict[str, Schedule] = {}
        self.stopped: dict[str, None] = {}  # The names of the schedules that the broker has paused, most recent last.
        # When each schedule is due next, as a heap of (next_ms, name). Stale entries are skipped.
        self._due: list[tuple[int, str]] = []

    def put(self, schedule: Schedule) -> None:
        """Add a schedule, replacing any schedule with the same name."""
        self.by_name[schedule.name] = schedule
        self.arm(schedule)

    def remove(self, schedule: Schedule) -> None:
        del self.by_name[schedule.name]
        self.stopped.pop(schedule.name, None)

    def pause(self, schedule: Schedule, reason: str) -> None:
        """Pause a schedule. `reason` says why the broker paused it, and is "" if a user did."""
        schedule.paused = True
        schedule.reason = reason
        if reason:
            self.stopped[schedule.name] = None
        else:
            self.stopped.pop(schedule.name, None)

    def resume(self, schedule: Schedule) -> None:
        schedule.paused = False
        schedule.reason = ""
        self.stopped.pop(schedule.name, None)
        self.arm(schedule)

    def start_records(self, wall_ms: int) -> None:
        """Give each schedule from before protocol 8 a record of the times that finish from now on."""
        for schedule in self.by_name.values():
            schedule.finished = schedule.finished or FinishedTimes(started_ms=wall_ms)

    def record_done(self, extents: Extents, first: int, end: int) -> None:
        """Record the due times of the scheduled jobs among the jobs [first, end), which have succeeded."""
        while first < end:
            extent = extents.at(first)
            first = extent.end
            headers = extent.extra_headers
            # A dead letter keeps its due time, but a consumer that acks it has not done the job.
            if headers is None or DUE not in headers or ORIGIN_QUEUE in headers:
                continue
            schedule = self.by_name.get(headers.get(SCHEDULE, ""))
            if schedule is not None and schedule.finished is not None:
                schedule.finished.add(headers[DUE])

    def arm(self, schedule: Schedule) -> None:
        """Add a schedule to the heap of due times. Call this whenever its next due time has changed."""
        if len(self._due) > 2 * len(self.by_name) + STALE_MAX:
            self._due = [(active.next_ms, active.name) for active in self.by_name.values() if not active.paused]
            heapify(self._due)
        heappush(self._due, (schedule.next_ms, schedule.name))

    def set_clock(self, shift_ms: int, next_times: Iterable[tuple[str, int]], remembers: bool) -> None:
        """Adjust the schedules after the wall clock was set forward by `shift_ms`, which may be negative.

        Interval schedules shift with the clock. `next_times` gives new due times by schedule name. If `remembers` is
        true, interval schedules record their earlier due times in `past_due_ms`, which all nodes must support.
        """
        for schedule in self.by_name.values():
            if schedule.timing.cron is None:
                if remembers:
                    schedule.past_due_ms = schedule.list_past_due_times()
                schedule.timing = schedule.timing._replace(first_ms=schedule.timing.first_ms + shift_ms)
                schedule.next_ms += shift_ms
                self.arm(schedule)

        for name, next_ms in next_times:
            self.by_name[name].next_ms = next_ms
            self.arm(self.by_name[name])

    def first(self) -> Schedule | None:
        """Return the schedule that is due next, or None if no schedule is active."""
        while self._due:
            next_ms, name = self._due[0]
            schedule = self.by_name.get(name)
            if schedule is not None and schedule.next_ms == next_ms and not schedule.paused:
                return schedule
            heappop(self._due)
        return None

    def pack(self) -> list[Any]:
        return [schedule.pack() for _, schedule in sorted(self.by_name.items())]

    def restore(self, rows: list[Any]) -> None:
        for fields in rows:
            schedule = Schedule.unpack(fields)
            self.by_name[schedule.name] = schedule
            self.arm(schedule)
            if schedule.reason:
                self.stopped[schedule.name] = None
