"""The `demand` request, which reports the resources that the jobs of some queues need.

Programs that start pools ask every few seconds, even about queues with a million jobs. So a queue's jobs are counted
once, and the counts are then updated with each change (`Group.count_unfinished_by_kind`). Queues that nobody asks about
are not counted.
"""

from collections.abc import Iterator
from typing import Any

from ...protocol.job_needs import JobKind, kind_of
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.job_status import job_queue
from ..state.state import State
from .payload_reader import PayloadReader, ReadResult
from .proposals import Args


def demand(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    queues = [job_queue(state, name) for name in dict.fromkeys(args["queues"])]
    return ReadResult({"kinds": [row for queue in queues for row in _describe_kinds(state, queue, now_ms)]})


def _describe_kinds(state: State, queue: Queue, now_ms: int) -> Iterator[dict[str, Any]]:
    """Yield one row for each kind of job (task and resource needs) in the queue that is leased or ready to run.

    A row has the kind's task and needs, its numbers of ready and leased jobs, and statistics on its finished jobs.
    """
    group = queue.groups[""]  # A queue has a single group, whose name is "".
    figures = state.job_figures.of(queue.id)
    spans = [(first, end) for lease in state.leases_of(queue) for first, end, _, _ in lease.spans]
    # Charge the scans to the work budget of this iteration of the main loop.
    state.work += len(state.leases) + len(spans) + len(group.kinds.names)

    # All counts are keyed by the kind's number, which is its index in `kinds.names`. `blocked` counts the jobs that
    # wait for parents or a due time.
    leased = group.kinds.count(spans)
    blocked = group.pending.count_unready_by_kind(now_ms)

    for number, count in sorted(group.count_unfinished_by_kind(queue.next).items()):
        name = group.kinds.names[number]
        leased_count = leased.get(number, 0)
        ready = 0 if queue.paused else count - leased_count - blocked[number]
        if ready or leased_count:
            # A tuple as the name means that the kind is unknown.
            kind = JobKind(None) if isinstance(name, tuple) else kind_of(name)
            yield {
                "queue": queue.name, "task": kind.task, **kind.needs._asdict(), "time_ms": kind.time_ms,
                "ready": ready, "leased": leased_count, "mean_ms": figures.mean_ms(name),
                "settled": figures.settled[name],
            }  # fmt: skip
