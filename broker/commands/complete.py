"""The `Complete` command, which atomically finishes jobs, stores their results and appends messages to other queues."""

from collections import Counter
from itertools import islice
from typing import Any

from ...common.errors import InvalidArgument
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.headers import JOB, STATUS
from ...protocol.job_status import JobStatus
from ...protocol.queue_options import QUEUE, Options
from ...protocol.runs import slice_runs
from ..queues.consumer_group import Group
from ..queues.leases import Lease
from ..queues.message_ranges import Span
from ..queues.queue import Queue
from ..state.sessions import Body
from ..state.state import SAVED_TABLE, State
from .continued_calls import drop_saved
from .delivery import finish, take_from_lease
from .endings import check_room, holder_of, record_outcome
from .measure import sizes_in
from .publish import Bodies, add, add_all

type TakenJobs = tuple[Queue, Group, list[Span]]  # Ranges of jobs that were removed from their lease.


class Additions:
    """The total number of messages and bytes that one command is about to add to each queue."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._bytes: Counter[str] = Counter()

    def add(self, queue: str, count: int, size: int) -> None:
        self._counts[queue] += count
        self._bytes[queue] += size

    def add_results(self, state: State, lease: Lease, ranges: cmd.Ranges, size: int) -> None:
        """Add the results of the leased jobs in `ranges` to the totals for their result queue, if they have one.

        Raises InvalidArgument if the lease is for a topic or the result queue is a table.
        """
        queue = state.queues.of(lease)
        if queue.kind != QUEUE:
            # Several groups could complete the same message, but a message can have only one outcome.
            raise InvalidArgument(
                f"{queue.name} is a topic and has no jobs", "ack a topic's messages instead of completing them"
            )
        target = queue.options.result_queue
        # A table may have taken the name before the first result caused the result queue to be created.
        if target in state.tables:
            raise InvalidArgument(f"the result queue of {queue.name} is {target}, a table", "configure another one")
        # A result queue that does not exist yet is created later and has no limits.
        if target is not None and target in state.queues:
            self.add(target, sum([count for _, count in ranges]), size)

    def check(self, state: State) -> None:
        """Check that every queue can take the messages added for it. Raises NotFound or QueueFull."""
        for name, count in self._counts.items():
            check_room(state.queue(name), count, self._bytes[name])


def complete(state: State, entry: Entry, command: cmd.Complete) -> Body:
    """Finish leased jobs with their results, and publish the new messages in `command.outputs`.

    The entry's payload holds one result per job, followed by the bodies of the new messages. If the lease is lost or a
    queue is full, an error is raised and nothing changes.
    """
    lease = state.leases.get(command.lease)
    additions = Additions()
    # Check that the results and new messages fit. If the session does not hold the lease, `take_jobs` raises below.
    if lease is not None and state.is_held_by(lease, entry.session):
        for name, count, size, *_ in command.outputs:
            additions.add(name, count, size)
        additions.add_results(state, lease, command.ranges, command.size)
        additions.check(state)

    jobs = take_jobs(state, entry, command.lease, command.ranges, 0, command.runs)
    outputs_start = sum([count for _, count in command.ranges])
    # An output starts with (queue, count, size). None means that its messages have no properties, such as a delay.
    batches = [cmd.AppendMessages(*output[:3], command.plain, None, *output[3:]) for output in command.outputs]
    add_all(state, entry, batches, Bodies(entry.index, outputs_start, command.total))
    end_jobs(state, entry, jobs, Bodies(entry.index, 0, command.total), command.size, command.plain)
    return {}


def take_jobs(
    state: State, entry: Entry, lease_id: int, ranges: cmd.Ranges, start: int, runs: cmd.Runs = ()
) -> TakenJobs:
    """Remove jobs from their lease and record them as done. Return them for `end_jobs`.

    Their results are the bodies in the entry's payload, starting at index `start`. `runs` has the consumer's
    measurements of the jobs, such as their run times. Raises LeaseLost without changing anything.
    """
    holder = holder_of(state, state.leases.get(lease_id))
    queue, group, spans = take_from_lease(state, entry, lease_id, ranges, runs=runs)
    for span in spans:
        span_runs = runs and slice_runs(runs, span.first, span.end)
        record_outcome(state, queue, span, JobStatus.DONE, holder=holder, start=start, is_per_job=True, runs=span_runs)
        start += span.end - span.first
    return queue, group, spans


def end_jobs(state: State, entry: Entry, jobs: TakenJobs, results: Bodies, size: int, is_headerless: bool) -> None:
    """Finish the jobs from `take_jobs`, and append their results (`size` bytes) to the result queue, if any."""
    queue, group, spans = jobs
    if queue.options.result_queue is not None:
        _append_results(state, entry, queue, spans, results, size, is_headerless)
    if queue.has_properties and queue.job_records.rows and SAVED_TABLE in state.tables:
        drop_saved(state, queue, spans)
    finish(state, queue, group, spans, "job.done")


def _append_results(
    state: State, entry: Entry, queue: Queue, spans: list[Span], results: Bodies, size: int, is_headerless: bool
) -> None:
    """Append the results of the jobs in `spans` to the queue's result queue, which is created if necessary.

    `results` locates the results in the log entry, and `size` is their total size in bytes.
    """
    name = queue.options.result_queue
    assert name is not None
    target = state.queues.get(name) or state.new_queue(name, QUEUE, Options(), queue.user)
    job_count = sum([span.end - span.first for span in spans])
    # If the result queue does not need the size of each message, `size` is divided evenly instead.
    result_sizes = iter(sizes_in(state, entry, results.start, job_count, size)) if state.counts_sizes(target) else None

    for span in spans:
        headers: dict[str, Any] = {JOB: f"{queue.name}/{span.first}", STATUS: JobStatus.DONE}
        count = span.end - span.first
        span_size = size // job_count * count if result_sizes is None else sum(islice(result_sizes, count))
        batch = cmd.AppendMessages(name, count, span_size, is_headerless, kinds=None)
        add(state, entry, target, batch, results, headers, may_exceed=False)
        results = results._replace(start=results.start + count)
