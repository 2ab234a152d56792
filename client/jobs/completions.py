"""Waiting for many jobs, either one by one as they finish or until a queue is empty.

The broker stores a queue's outcomes in the order in which the jobs finished, and a client reads them from a cursor. So
one request covers 5,000 jobs. Two groups of jobs never appear in that stream: jobs that finished before the cursor, and
jobs that finished without an outcome (acked by a plain consumer, or expired). `Completions` finds them by their status.
"""

__lazy_modules__ = ["penstock.client.types.queues"]

from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any

from ...common.errors import NotFound, Timeout, make_overdue
from ...common.units import Duration
from ...protocol import wire
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.limits import RANGES_MAX, STATUSES_MAX
from ..connection.queue_ref import QueueRef
from ..connection.steps import Deadline, Steps, within
from ..session.request import Request
from ..types.checks import check_list
from ..types.info import ACKED, JobInfo
from ..types.job_ids import Span, spans_of
from ..types.queues import count_unfinished
from . import other_code
from .idle import IdleCheck, explain_on_timeout
from .job import BaseJob
from .outcomes import JobOutcome, complete_outcomes, explain_outcomes

WAIT_MS = 1_000  # how long to wait for outcomes before checking for jobs that finished without a stored outcome
OUTCOMES_MAX = 5_000  # the maximum number of outcomes in one reply
OTHERS_BYTES = 64 << 10  # a waiting program tolerates this many bytes of other programs' results in one reply


def decode_outcomes(queue: str, reply: Request) -> Steps[list[JobOutcome]]:
    """Decode a reply to `outcomes`, and mark the outcomes that other code has computed."""
    bodies = wire.unpack_payload(reply.data)[0] if reply.data else []
    outcomes: list[JobOutcome] = []
    for first, count, status, reason in reply.body["outcomes"]:
        for offset in range(first, first + count):
            outcomes.append(JobOutcome(queue, offset, status, bodies[len(outcomes)] if bodies else None, reason))
    yield from other_code.mark(queue, reply.body, outcomes)
    return outcomes


class OutcomeStream:
    """A reader for the job outcomes of a queue.

    It starts at the log position `cursor`, or at the oldest stored outcome if `cursor` is 0.
    """

    def __init__(self, queue: str, cursor: int = 0) -> None:
        self.cursor = cursor
        self.logged: Sequence[int] = ()  # the offsets of the jobs in the latest reply that have log lines
        self.saved: Sequence[int] = ()  # likewise, the jobs that have saved values
        self._queue = queue
        self._skips_results = False  # true if most results probably belong to other programs

    def read(self, wait_ms: int) -> Steps[list[JobOutcome]]:
        """Return the next outcomes, or [] if no job finishes within `wait_ms`. Large results are stubs."""
        return (yield from self._read(wait_ms, {}))

    def _read(self, wait_ms: int, extra_args: Mapping[str, Any]) -> Steps[list[JobOutcome]]:
        args = {"queue": self._queue, "after": self.cursor, "limit": OUTCOMES_MAX, "wait_ms": wait_ms, **extra_args}
        reply = yield Request("outcomes", args, wait_ms=wait_ms)
        outcomes = yield from decode_outcomes(self._queue, reply)
        self.cursor = int(reply.body["next"])
        self.logged = reply.body.get("logged", ())
        self.saved = reply.body.get("saved", ())
        return outcomes

    def read_own(
        self, wait_ms: int, get_own_offsets: Callable[[], Container[int]], may_filter: bool
    ) -> Steps[list[JobOutcome]]:
        """Like `read`, but avoid downloading the results of other programs. `get_own_offsets` lists the caller's jobs.

        The outcomes of other jobs are returned too, but may lack their results. If the previous reply was empty or had
        large results of other jobs, the outcomes are first read without results. `may_filter` is false for a broker
        that cannot do that.
        """
        start_cursor = self.cursor
        skipped_results = self._skips_results
        outcomes = yield from self._read(wait_ms, {"bodies": False} if skipped_results else {})
        own_offsets = get_own_offsets()

        # If this reply has all results, return it. Leave the results out of the next request if the caller is only
        # waiting, or if many of the downloaded bytes belong to other programs.
        if not skipped_results:
            wasted_bytes = sum(
                [len(outcome.data) for outcome in outcomes if outcome.data and outcome.offset not in own_offsets]
            )
            self._skips_results = may_filter and (not outcomes or wasted_bytes > OTHERS_BYTES)
            return outcomes

        # Otherwise the reply has no results, so read the caller's own jobs again, this time with their results. Go on
        # leaving results out, unless this reply had outcomes and all of them were the caller's.
        needed_offsets = sorted([outcome.offset for outcome in outcomes if outcome.offset in own_offsets])
        self._skips_results = len(needed_offsets) < len(outcomes) or not outcomes
        foreign_outcomes = [outcome for outcome in outcomes if outcome.offset not in own_offsets]
        own_outcomes = yield from self._read_with_results(start_cursor, self.cursor, spans_of(needed_offsets))
        return foreign_outcomes + own_outcomes

    def _read_with_results(self, cursor: int, end: int, spans: Sequence[Span]) -> Steps[list[JobOutcome]]:
        """Read the outcomes of the jobs in `spans` again, this time with their results.

        Each span is (first offset, count). The outcomes are between the log positions `cursor` and `end`.
        """
        outcomes: list[JobOutcome] = []
        # One request can name at most RANGES_MAX spans, and its outcomes may take several replies.
        for first in range(0, len(spans), RANGES_MAX):
            jobs = spans[first : first + RANGES_MAX]
            after = cursor
            expected_count = len(outcomes) + sum([count for _, count in jobs])
            while after < end and len(outcomes) < expected_count:
                args = {"queue": self._queue, "after": after, "limit": OUTCOMES_MAX, "wait_ms": 0, "jobs": jobs}
                reply = yield Request("outcomes", args)
                outcomes += yield from decode_outcomes(self._queue, reply)
                # An empty reply without `more` means that there is nothing left to read.
                after = int(reply.body["next"]) if reply.body["outcomes"] or reply.body.get("more") else end
        return outcomes


class Completions[J: BaseJob]:
    """A set of jobs that are returned as they finish.

    Any thread may add jobs. `over` is true once all have finished.
    """

    def __init__(self, jobs: Iterable[J], timeout: Duration | None) -> None:
        """Start waiting for `jobs`. `timeout` applies to all jobs together."""
        self._deadline = Deadline(timeout)
        self._added_jobs = deque(check_list(jobs, "jobs", "jobs"))  # jobs that were added since the last call of `more`
        # by queue: newly added jobs, which may have finished before the queue's outcome stream starts
        self._new: dict[QueueRef, list[J]] = {}
        # the unfinished jobs, by queue and offset; several handles may refer to the same job
        self._waiting: dict[QueueRef, dict[int, list[J]]] = {}
        # the reader of each queue's outcomes
        self._streams: dict[QueueRef, OutcomeStream] = {}
        self._refs: dict[tuple[str, str | None], QueueRef] = {}  # one key for the dictionaries above per queue
        # the queues that the current pass over all queues has yet to read; None before the first pass
        self._round: deque[QueueRef] | None = None
        self._idle_check = IdleCheck()  # warns if no pool takes the jobs
        # `QueueRef.tie` uses the next two attributes to notice that a restore from a backup may have lost jobs.
        self._connection: Any = None
        self._terms = 0  # the number of term changes that the client had seen when the jobs were last checked
        self._rewound: set[QueueRef] = set()  # the queues whose streams are beyond the log, since a restore or import

    @property
    def over(self) -> bool:
        return not (self._waiting or self._added_jobs)

    def add(self, jobs: Iterable[J]) -> None:
        self._added_jobs.extend(check_list(jobs, "jobs", "jobs"))

    def more(self, wait_ms: int = WAIT_MS) -> Steps[list[J]]:
        """Wait up to `wait_ms`, and return the jobs that have finished.

        Raises Timeout, or NotFound for an unknown job.
        """
        # Move the added jobs into the dictionaries of their queues.
        while self._added_jobs:
            job = self._added_jobs.popleft()
            # Keep the oldest check of any job, so that no restore from a backup is overlooked.
            self._terms = job._terms if self._connection is None else min(self._terms, job._terms)
            self._connection = self._connection or job._connection
            # All jobs of a queue share one `QueueRef`. The incarnation tells a queue from an earlier one of the same
            # name.
            queue = job._ref = self._refs.setdefault((job.queue, job._ref.incarnation), job._ref)
            self._waiting.setdefault(queue, {}).setdefault(job.offset, []).append(job)
            self._new.setdefault(queue, []).append(job)

        # If the wait times out, the error explains why the first waiting job has not finished.
        queue, waiting = next(iter(self._waiting.items()))
        return explain_on_timeout(
            self._deadline, queue.name, next(iter(waiting)), within(self._deadline, self._poll_next_queue(wait_ms))
        )

    def all(self) -> Steps[None]:
        """Wait until all jobs have finished. Raises Timeout, or NotFound if a job never existed."""
        while not self.over:
            yield from self.more()

    def _poll_next_queue(self, wait_ms: int) -> Steps[list[J]]:
        """Poll the queue whose turn it is, and return its jobs that have finished.

        Raises Timeout if the deadline has passed and each queue has been polled at least once.
        """
        # Start a new pass over all queues that have unfinished jobs.
        if not self._round:
            # `_round` is empty after a pass, and None before the first.
            if self._deadline.over and self._round is not None:
                example_id = next(
                    f"{ref.name}/{offset}" for ref, waiting in self._waiting.items() for offset in waiting
                )
                raise make_timeout(self._deadline, example_id, sum(map(len, self._waiting.values())))
            self._round = deque(self._waiting)

        queue = self._round[0]
        waiting = self._waiting[queue]
        # After a restore from a backup, the stream's cursor is invalid. Start again, as if all jobs were new.
        if queue in self._rewound:
            self._rewound.remove(queue)
            del self._streams[queue]
            self._new[queue] = [job for jobs in waiting.values() for job in jobs]

        # Jobs that were just added may have finished already, so check those before reading the stream of outcomes.
        # `tie` makes the requests raise NotFound if the queue was deleted or a restore has lost the jobs.
        if queue in self._new:
            ended = yield from queue.tie(self._check_new_jobs(queue, waiting), self)
        else:
            ended = yield from queue.tie(self._read(queue, waiting, wait_ms), self)

        self._round.popleft()
        if not waiting:
            del self._waiting[queue]
        return ended

    def _check_kept(self) -> Steps[None]:
        """Raise NotFound if a restore from a backup has lost one of the waiting jobs.

        Also record the queues whose streams must start again, because the restore has removed their log position.
        """
        from .restores import check_handles  # imported here because few programs need it

        terms = self._connection.session.terms  # A restore shows as a change of the broker's Raft term.
        count = terms.count
        for queue, stream in self._streams.items():
            # `rewind` returns a lower log position if a restore since the last check has taken the cursor back.
            if terms.rewind(self._terms, stream.cursor) < stream.cursor:
                self._rewound.add(queue)
        yield from check_handles(
            job for jobs_by_offset in self._waiting.values() for jobs in jobs_by_offset.values() for job in jobs
        )
        self._terms = count

    def _check_new_jobs(self, ref: QueueRef, waiting: dict[int, list[J]]) -> Steps[list[J]]:
        """Return the newly added jobs of a queue that finished too early to appear in the queue's outcome stream.

        These jobs are removed from `waiting`. The queue's stream is created if it does not exist yet.
        """
        queue = ref.name
        new_jobs = self._new[ref]
        stream = self._streams.get(ref)
        if stream is None:
            # Start at the earliest log position at which a job was submitted. For a job that another process
            # submitted, that position is unknown (0), so start at the current end of the log.
            cursor = min(job.cursor for job in new_jobs) or (yield from fetch_current_cursor())
            stream = OutcomeStream(queue, cursor)

        ended: list[J] = []
        # Ask for the statuses of the jobs that were submitted before the stream's position. The dictionary removes
        # duplicate offsets and keeps their order.
        early_offsets = {job.offset: None for job in new_jobs if job.cursor < stream.cursor}
        for info in (yield from fetch_statuses(queue, early_offsets)):
            check_exists(queue, info)
            if info.status not in UNFINISHED:
                for job in waiting.pop(info.offset, ()):
                    job.info = info
                    ended.append(job)

        self._streams[ref] = stream
        del self._new[ref]
        return ended

    def _read(self, queue: QueueRef, waiting: dict[int, list[J]], wait_ms: int) -> Steps[list[J]]:
        """Read the next outcomes of a queue, and return the jobs that have finished. They are removed from `waiting`.

        A warning is logged from time to time if no pool takes the jobs.
        """
        if self._idle_check.over:
            yield from self._idle_check.check_jobs(
                {ref.name: spans_of(sorted(jobs_by_offset)) for ref, jobs_by_offset in self._waiting.items()}
            )

        # All queues share the waiting time.
        outcomes = yield from self._streams[queue].read(self._deadline.wait_ms(wait_ms // len(self._waiting)))
        ended: list[J] = []
        # Download large results, and find the causes of cancellations.
        yield from complete_outcomes([outcome for outcome in outcomes if outcome.offset in waiting])
        # If the stream had nothing, look for jobs that were acked or have expired, since they never appear in it.
        for outcome in outcomes or (yield from find_ended_without_outcome(queue.name, waiting)):
            for job in waiting.pop(outcome.offset, ()):
                job.ended(outcome)
                ended.append(job)

        if ended:
            self._idle_check.renew()
        return ended


def make_timeout(deadline: Deadline, job: str, count: int) -> Timeout:
    """Return the error for `count` jobs that are unfinished at the deadline. `job` is the id of one of them."""
    when_text = f"within {deadline.timeout_s:g} s" if deadline.timeout_s else "yet"
    subject = f"job {job}" if count == 1 else f"{count} jobs, such as {job},"
    return make_overdue(f"{subject} did not end {when_text}", "wait longer")


def fetch_current_cursor() -> Steps[int]:
    """Return the current log position. The outcomes of all jobs that finish from now on come after it."""
    body = (yield Request("ping", {})).body
    # A broker that is too old still answers `ping`, possibly without this field. The next request reports its refusal.
    return int(body.get("applied", 0))


def find_ended_without_outcome(queue: str, waiting: Iterable[int]) -> Steps[list[JobOutcome]]:
    """Return outcomes for the `waiting` jobs that a plain consumer has acked, or that have expired."""
    outcomes = []
    for info in (yield from fetch_statuses(queue, waiting)):
        check_exists(queue, info)
        if info.status == JobStatus.EXPIRED or info.reason == ACKED:
            outcomes.append(JobOutcome(queue, info.offset, info.status, None, info.reason))
    yield from explain_outcomes(outcomes)
    return outcomes


def check_exists(queue: str, info: JobInfo) -> None:
    """Raise NotFound if the job never existed."""
    if info.status == JobStatus.UNKNOWN:
        raise NotFound(f"job {queue}/{info.offset} does not exist")


def fetch_statuses(queue: str, offsets: Iterable[int]) -> Steps[list[JobInfo]]:
    """Return the current status of these jobs, using as many requests as necessary."""
    offset_list = list(offsets)
    infos: list[JobInfo] = []
    for start in range(0, len(offset_list), STATUSES_MAX):
        reply = yield Request("job_status", {"queue": queue, "offsets": offset_list[start : start + STATUSES_MAX]})
        infos += map(JobInfo.from_body, reply.body["jobs"])
    return infos


def drain(queue: str, timeout: Duration | None) -> Steps[list[JobOutcome]]:
    """Wait until the queue has no unfinished jobs, and return all stored outcomes, sorted by offset."""
    deadline = Deadline(timeout)
    return within(deadline, QueueRef(queue).tie(_drain(queue, deadline)))


def _drain(queue: str, deadline: Deadline) -> Steps[list[JobOutcome]]:
    """Collect outcomes until the queue has no unfinished jobs, and return them sorted by offset.

    Logs a warning if no pool takes the jobs, and raises Timeout at the deadline.
    """
    stream = OutcomeStream(queue)
    idle_check = IdleCheck()
    outcome_by_offset: dict[int, JobOutcome] = {}
    while True:
        # Count the unfinished jobs before reading outcomes. If the count is 0, all outcomes are already stored, and an
        # empty reply means that all have been read. In the opposite order, a job that finishes in between would be
        # missed.
        body = (yield Request("describe", {"name": queue})).body
        unfinished_count = count_unfinished(body)
        wait_ms = deadline.wait_ms(WAIT_MS) if unfinished_count else 0
        while outcomes := (yield from stream.read(wait_ms)):
            yield from complete_outcomes(outcomes)
            outcome_by_offset.update((outcome.offset, outcome) for outcome in outcomes)
            wait_ms = 0
            idle_check.renew()

        if not unfinished_count:
            return [outcome_by_offset[offset] for offset in sorted(outcome_by_offset)]
        if idle_check.over:
            yield from idle_check.check_jobs({queue: ()})
        if deadline.over:
            raise make_overdue(
                f"{unfinished_count} jobs of {queue!r} are not done within {deadline.timeout_s:g} s",
                "is a pool running?",
            )
