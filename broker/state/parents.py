"""Finds the finished jobs whose outcomes other jobs still need. Only the primary uses this module."""

from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import Final

from ...protocol.access import DEAD_SUFFIX
from ...protocol.headers import FIRST_JOB
from ...protocol.job_status import PARENT_FAILED, JobStatus
from ...protocol.queue_options import TOPIC
from ..queues.message_ranges import Extent, Outcome
from ..queues.outcomes import BLOCK
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from .children import SEARCH_STEP_MAX
from .state import State

PAUSE_FACTOR: Final = (
    20  # The pause after a search for job dependencies, as a multiple of the time that the search took.
)

NO_MESSAGE: Final = 0, 0, None
Range = tuple[str, int, int]  # A range of jobs: (queue name, first offset, count).


class Parents:
    """The jobs that unfinished jobs wait for or take results from, and the jobs that a retry of a pipeline needs.

    `ranges` maps each queue name to these jobs, as of the time `since_ms`. The state keeps no list of them, so all
    batches of unfinished jobs are searched repeatedly, a few in each iteration of the main loop. A dead letter counts
    as an unfinished job. `has_letter` says whether a dead job, given with its offset, still has its dead letter.

    A job that a parent's failure has cancelled is *stalled* while that parent may still be retried, and until the
    `result_ttl` after the retry. A stalled job is kept together with its parents and their retries. To *keep* a job
    means to add it to the next `ranges`, so that its outcome is not deleted.
    """

    def __init__(self, state: State, now_ms: int, has_letter: Callable[[State, Queue, int, int], bool]) -> None:
        self._state = state
        self._has_letter = has_letter
        self.ranges: dict[str, RangeSet] = {}
        # When the last complete search began. Jobs that were submitted later may depend on jobs that are not in
        # `ranges`.
        self.since_ms = -1
        # The results of the search in progress, by queue name: all jobs to keep, and the stalled jobs.
        self._collected: defaultdict[str, RangeSet] = defaultdict(RangeSet)
        self._stalled: defaultdict[str, RangeSet] = defaultdict(RangeSet)
        # When the latest search started, and when the next one is due.
        self._started_ms = self._next_ms = now_ms
        # The search in progress, or None. It is a generator that yields after each small step.
        self._search: Iterator[None] | None = None

    def continue_search(self, now_ms: int) -> bool:
        """Continue the search for job dependencies, or start a new one if it is due.

        Returns False while a search is unfinished, and True otherwise. A finished search replaces `ranges`.
        """
        if self._search is None:
            if now_ms < self._next_ms:
                return True
            self._collected = defaultdict(RangeSet)
            self._stalled = defaultdict(RangeSet)
            self._started_ms = now_ms
            self._search = self._search_queues()

        # Run up to SEARCH_STEP_MAX steps. If there were fewer, the search has finished.
        steps_taken = sum(1 for _ in islice(self._search, SEARCH_STEP_MAX))
        if steps_taken == SEARCH_STEP_MAX:
            return False

        self.ranges = self._collected
        self.since_ms = self._started_ms
        self._search = None
        self._next_ms = now_ms + PAUSE_FACTOR * (now_ms - self._started_ms)
        return True

    def _search_queues(self) -> Iterator[None]:
        """Collect the jobs that other jobs depend on, yielding after each queue or batch to allow a pause."""
        queues = self._state.queues
        cancelled = list[tuple[str, Outcome]]()
        followed = set[Range]()
        for queue_id in queues.ids():
            yield
            # Skip the queues whose jobs cannot have parents, if possible without loading an idle queue from disk.
            if queue_id in queues.idle and not queues.idle[queue_id].may_have_children:
                continue
            if (queue := queues.with_id(queue_id)) is None or queue.kind == TOPIC or not queue.has_properties:
                continue

            # Keep the parents (the property "after") of each batch of unfinished jobs. `groups[""]` is the queue's only
            # consumer group, and all jobs below its `floor` have finished.
            offset = 0
            while not queue.deleted and (offset := max(offset, queue.groups[""].floor)) < queue.next:
                if (ended_stop := queue.groups[""].ended.end_at(offset)) is not None:
                    offset = ended_stop
                    continue
                extent = queue.extents.at(offset)
                self._keep(parents := (extent.properties or {}).get("after", ()))
                if queue.name.endswith(DEAD_SUFFIX):  # These are dead letters, which may still be retried.
                    yield from self._keep_retries([*parents, *_list_first_jobs(extent)], followed)
                offset = extent.end
                yield

            # Collect the jobs that were cancelled because a parent failed.
            for outcome in _iter_outcomes(queue, [JobStatus.CANCELLED], 0, queue.next):
                if outcome.message is not None and outcome.reason.startswith(PARENT_FAILED):
                    cancelled.append((queue.name, outcome))
                yield

        # Check the cancelled jobs in the order in which they were cancelled.
        yield from self._keep_stalled(sorted(cancelled, key=lambda pair: pair[1].entry_index))

    def _keep(self, parents: Iterable[Range]) -> None:
        for name, first, count in parents:
            self._collected[name].include(first, first + count)

    def _keep_retries(self, parents: Iterable[Range], followed: set[Range]) -> Iterator[None]:
        """Keep these jobs and, recursively, their retries, yielding after each range to allow a pause.

        The retry of a dead job takes their results, or is found through their ids. `followed` collects the ranges that
        have been visited.
        """
        stack = [(name, first, count) for name, first, count in parents]
        while stack:
            name, first, count = jobs = stack.pop()
            if jobs not in followed and (queue := self._state.queues.get(name)) is not None:
                followed.add(jobs)
                self._keep([jobs])
                for low, high, record in queue.job_records.along(first, first + count):
                    # `again` is set for a retried job. It is (queue of the retry or None for the same queue, new offset
                    # minus old offset).
                    if record is not None and record.again is not None and record.again[0] in (None, name):
                        stack.append((name, low + record.again[1], high - low))
                yield

    def _keep_stalled(self, cancelled: list[tuple[str, Outcome]]) -> Iterator[None]:
        """Keep the stalled jobs among `cancelled`, with their parents and the parents' retries.

        `cancelled` has a (queue name, outcome) pair for each range of cancelled jobs. Yields to allow a pause.
        """
        # A stalled job also stalls its children, so repeat until a pass finds no more. A job is usually cancelled after
        # its parents, so a second pass seldom does.
        previous_count = -1
        while previous_count != len(cancelled):
            previous_count = len(cancelled)
            cancelled = yield from self._keep_stalled_once(cancelled)

    def _keep_stalled_once(
        self, cancelled: list[tuple[str, Outcome]]
    ) -> Generator[None, None, list[tuple[str, Outcome]]]:
        """Make one pass of `_keep_stalled`, and return the cancelled jobs for which it has found no stalling parent."""
        remaining = list[tuple[str, Outcome]]()
        # The retries of each range of parents, or None if that range does not stall its children.
        retries: dict[Range, list[Range] | None] = {}
        for name, outcome in cancelled:
            _, _, properties = outcome.message or NO_MESSAGE
            parents = [(*parent,) for parent in (properties or {}).get("after", ())]

            # Look up each range of parents only once.
            for jobs in parents:
                if jobs not in retries:
                    retries[jobs] = yield from self._find_stalling_retries(jobs)
            if all(retries[jobs] is None for jobs in parents):
                remaining.append((name, outcome))
                continue

            # The jobs are stalled. Keep the retries of all their parents, even of those that do not stall them.
            self._stalled[name].include(outcome.first, outcome.first + outcome.count)
            self._keep([(name, outcome.first, outcome.count), *parents])
            for jobs in parents:
                retry_ranges = retries[jobs]
                if retry_ranges is None:
                    retry_ranges = yield from self._find_stalling_retries(jobs, is_stalling=True)
                self._keep(retry_ranges or ())
            yield
        return remaining

    def _find_stalling_retries(
        self, jobs: Range, is_stalling: bool = False
    ) -> Generator[None, None, list[Range] | None]:
        """Return the retries of the failed jobs in a range if one of them stalls its children, and otherwise None.

        Retries of retries are included. If `is_stalling` is true, the retries are always returned. This generator
        yields only to allow a pause.
        """
        name, first, count = jobs
        queue = self._state.queues.get(name)
        if queue is None:
            return [] if is_stalling else None

        # Every final status except DONE counts as a failure here.
        failed_statuses = [status for status in queue.outcomes.counts.totals if status != JobStatus.DONE]
        retries = list[Range]()
        for outcome in _iter_outcomes(queue, failed_statuses, first, first + count):
            # Follow each chain of retries to its end, because only the latest retry can stall the children. The stack
            # holds (first, end, whether these jobs are retries).
            stack = [(outcome.first, outcome.first + outcome.count, False)]
            while stack and not queue.deleted:
                start, stop, is_retry = stack.pop()
                for low, high, record in [*queue.job_records.along(start, stop)]:
                    # For a retried job, `again` is (queue of the retry or None for the same queue, distance to it).
                    again = None if record is None else record.again
                    if again is not None and again[0] in (None, name):
                        distance = again[1]
                        retries.append((name, low + distance, high - low))
                        stack.append((low + distance, high + distance, True))
                    elif not is_stalling:
                        is_stalling = self._stalls_children(queue, low, high, is_retry)
                yield
        return retries if is_stalling else None

    def _stalls_children(self, queue: Queue, first: int, end: int, is_retry: bool) -> bool:
        """Return whether one of the jobs [first, end), which have no later retries, stalls its cancelled children.

        A job does so if it is unfinished, is stalled itself, is a retry that finished less than `result_ttl` ago, or is
        dead and still has its dead letter.
        """
        # Check for an unfinished job, and for a stalled job. If none of the jobs is stalled, the whole range is a
        # single gap in `_stalled`.
        if queue.groups[""].count_unfinished_between(first, end) or [*self._stalled[queue.name].gaps(first, end)] != [
            (first, end)
        ]:
            return True

        for outcome in queue.outcomes.between(first, end):
            if is_retry and outcome.stamp_ms + queue.options.result_ttl_ms > self._started_ms:
                return True
            # The range is empty unless the jobs went to the dead-letter queue.
            indexes = range(outcome.count if outcome.status == JobStatus.DEAD and outcome.dead_offset >= 0 else 0)
            if any(
                self._has_letter(self._state, queue, outcome.first + index, outcome.dead_offset + index)
                for index in indexes
            ):
                return True
        return False


def _list_first_jobs(letters: Extent) -> list[Range]:
    """Return the original jobs of dead letters that have been retried before."""
    name, _, offset = (letters.extra_headers or {}).get(FIRST_JOB, "").rpartition("/")
    return [(name, int(offset), letters.count)] if name else []


def _iter_outcomes(queue: Queue, statuses: list[str], first: int, end: int) -> Iterator[Outcome]:
    """Yield the outcomes of the jobs [first, end) that have one of these statuses.

    The queue may change between two outcomes.
    """
    # Outcomes are counted by status for each block of BLOCK offsets, so only the blocks with a match need to be read.
    blocks_by_status = queue.outcomes.counts.blocks
    block_numbers = range(first // BLOCK, (end - 1) // BLOCK + 1)
    blocks_of_each_status = [blocks_by_status.get(status, {}) for status in statuses]
    matching_blocks = {
        block_number
        for status_blocks in blocks_of_each_status
        # Iterate over the shorter of the two collections to find their intersection.
        for block_number in min(status_blocks, block_numbers, key=len)
        if block_number in status_blocks and block_number in block_numbers
    }

    for block in sorted(matching_blocks):
        outcomes = (
            () if queue.deleted else queue.outcomes.between(max(first, block * BLOCK), min(end, (block + 1) * BLOCK))
        )
        # Build a list first, because the queue may change while this generator is paused.
        yield from [outcome for outcome in outcomes if outcome.status in statuses]
