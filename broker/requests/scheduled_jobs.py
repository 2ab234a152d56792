"""Keeps and finds the due times of scheduled jobs.

| job | where its due time is |
|---|---|
| unfinished or dead | in the headers that the broker has added to its extent |
| done | in the header SCHEDULED of the copy beside its result (see `kept_messages.py`) |
| cancelled | in the payload of the `Cancel` entry, which the state machine ignores |
| submitted again, or to fill a gap | in its own header SCHEDULED, and see `scheduled_batches.py` |

Retries keep the submitter of a job. So a job counts as scheduled only if its submitter names the schedule, and other
jobs cost no lookup.
"""

from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from typing import Any, Final

from msgpack import packb, unpackb

from ...peers import commands as cmd
from ...protocol.headers import SCHEDULED
from ...protocol.job_status import JobStatus
from ...protocol.queue_options import QUEUE
from ...protocol.scheduled import SUBMITTER_PREFIX, Scheduled, parse_header
from ..queues.message_ranges import Extent, Outcome
from ..queues.queue import Queue
from ..queues.submitters import NAME_MAX, UNKNOWN, name_of, user_of
from ..state.access import NODE_USER
from ..state.schedules import Schedule
from ..state.state import State
from .kept_messages import KeptOptions
from .payload_reader import PayloadReader

CANCELLED_MAX: Final = 5_000  # One `Cancel` entry keeps the due times of at most this many jobs.
ACKED_RUNS_MAX: Final = 100  # The most submitters of acked jobs that the description of a schedule looks up.


def pack_cancelled_times(command: cmd.Cancel, payloads: PayloadReader) -> bytes:
    """Return the payload of a `Cancel` entry, which is empty unless the command cancels scheduled jobs.

    The payload is a dictionary from offsets to values of the header SCHEDULED. It is not a list of bodies, so thinning
    leaves it alone.
    """
    queue = payloads.state.queues.get(command.queue)
    if queue is None or queue.kind != QUEUE:
        return b""
    jobs = _iterate_unfinished(queue, command.offset, command.offset + command.count, payloads)
    headers = {offset: scheduled.format_header() for offset, scheduled in islice(jobs, CANCELLED_MAX)}
    return packb(headers) if headers else b""


def _iterate_unfinished(queue: Queue, first: int, end: int, payloads: PayloadReader) -> Iterator[tuple[int, Scheduled]]:
    """Yield the offset, with the schedule and due time, of each unfinished scheduled job in [first, end)."""
    group = queue.groups[""]  # The queue's only group. All jobs below its `floor` have finished.
    first = max(first, group.floor)
    end = min(end, queue.next)
    if first >= end:
        return
    for start, stop in group.ended.gaps(first, end):
        for extent, first_job, end_job in queue.extents.between(start, stop):
            if extent.extra_headers is not None and (scheduled := payloads.read_scheduled(extent)):
                yield from ((offset, scheduled) for offset in range(first_job, end_job))


@lru_cache(maxsize=1)
def _unpack_cancelled_times(payload: bytes) -> dict[int, str]:
    headers: dict[int, str] = unpackb(payload, strict_map_key=False)
    return headers


def is_scheduled(queue: Queue, offset: int) -> bool:
    """Return whether the submitter of a job is named like a schedule."""
    return name_of(queue.submitters.run_at(offset)[0].submitter).startswith(SUBMITTER_PREFIX)


def may_have_acked_jobs(state: State, schedule: Schedule) -> bool:
    """Return whether one of the latest acked jobs in a schedule's queue is its own, or has an unknown submitter."""
    queue = state.queues.get(schedule.queue)
    if queue is None or queue.kind != QUEUE:
        return False
    submitters = islice(_iterate_acked_submitters(queue), ACKED_RUNS_MAX)
    return not {UNKNOWN, name_submitter(schedule.name)}.isdisjoint(submitters)


def _iterate_acked_submitters(queue: Queue) -> Iterator[str]:
    """Yield the submitter of each run of acked jobs, starting with the newest."""
    for first, end in reversed([*queue.outcomes.acked]):
        while first < end:
            yield name_of(queue.submitters.run_at(end - 1)[0].submitter)
            end = queue.submitters.start_of_run(end - 1)


def find_former_queue(state: State, schedule: Schedule) -> str | None:
    """Return the name of the queue that a schedule used before it was replaced, or None.

    The result is also None once that queue is deleted or has forgotten the schedule's last job in it.
    """
    last_run = schedule.former  # The last job that the schedule created in its former queue.
    if last_run is None:
        return None
    queue = state.queues.with_id(last_run.queue_id)
    if queue is None or queue.deleted:
        return None
    is_forgotten = queue.groups[""].has_ended(last_run.offset) and queue.outcomes.at(last_run.offset) is None
    return None if is_forgotten else queue.name


class ScheduledJobs:
    """Finds the schedules and due times of one queue's jobs, for one request.

    In all methods, `location` is where the job's message is, if it still has one.
    """

    def __init__(self, queue: Queue, payloads: PayloadReader) -> None:
        self._queue = queue
        self._payloads = payloads
        self._kept_options = KeptOptions(payloads)

    def find(self, offset: int, location: tuple[Extent, int] | None, outcome: Outcome | None) -> Scheduled | None:
        """Return what is known about a job's schedule, or None if the job is not scheduled."""
        submitter = name_of(self._queue.submitters.run_at(offset)[0].submitter)
        if not submitter.startswith(SUBMITTER_PREFIX):
            return None

        # Use the stored name and due time only if the name agrees with the submitter.
        scheduled = self._read(offset, location, outcome)
        if scheduled is not None and name_submitter(scheduled.name) == submitter:
            return scheduled

        # Otherwise the due time is unknown, and the job counts as scheduled only if the schedule still uses this queue.
        schedule = _find_schedule(self._payloads.state, submitter)
        is_of_this_queue = schedule is not None and schedule.queue == self._queue.name
        return Scheduled(schedule.name) if schedule and is_of_this_queue else None

    def describe(
        self, offset: int, location: tuple[Extent, int] | None, outcome: Outcome | None
    ) -> dict[str, Any] | None:
        """Return the field `scheduled` of a job in the reply to `jobs`, or None if the job is not scheduled."""
        scheduled = self.find(offset, location, outcome)
        if scheduled is None:
            return None
        schedule = self._payloads.state.schedules.by_name.get(scheduled.name)
        user = user_of(self._queue.submitters.run_at(offset)[0].submitter)
        # A job without a user came before the first user, or was submitted with a node's key, which has all rights.
        is_of_owner = schedule is not None and user in (schedule.user, NODE_USER)
        return {"name": scheduled.name, "due_ms": scheduled.due_ms, "is_of_owner": is_of_owner}

    def _read(self, offset: int, location: tuple[Extent, int] | None, outcome: Outcome | None) -> Scheduled | None:
        if location is not None and (scheduled := self._payloads.read_scheduled(location[0])):
            return scheduled
        if outcome is not None and (scheduled := self._read_cancelled(offset, outcome)):
            return scheduled
        return parse_header(self._kept_options.find_header(SCHEDULED, offset, location, outcome))

    def _read_cancelled(self, offset: int, outcome: Outcome) -> Scheduled | None:
        if outcome.status != JobStatus.CANCELLED:
            return None
        if not isinstance(self._payloads.read_entry(outcome.entry_index).command, cmd.Cancel):
            return None
        payload = self._payloads(outcome.entry_index)
        return parse_header(_unpack_cancelled_times(payload).get(offset)) if payload else None


def name_submitter(schedule: str) -> str:
    """Return the submitter that the broker records for the jobs of a schedule."""
    return f"{SUBMITTER_PREFIX}{schedule}"[:NAME_MAX]


def _find_schedule(state: State, submitter: str) -> Schedule | None:
    schedules = state.schedules.by_name
    if len(submitter) < NAME_MAX:
        return schedules.get(submitter.removeprefix(SUBMITTER_PREFIX))
    state.work += len(schedules) // 16  # The name may have been cut off, so all schedules are compared.
    return next((schedule for name, schedule in schedules.items() if name_submitter(name) == submitter), None)
