"""Finds the results, deduplication ids and messages of topics that are past their retention.

Only the primary scans, a few queues at a time. Nothing here is replicated: a new primary starts from the state.
"""

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from itertools import islice

from ...peers import commands as cmd
from ...peers.commands import Command
from ...protocol.job_status import JobStatus
from ...protocol.queue_options import TOPIC
from ...protocol.version import KEEPING_PROTOCOL
from ..commands.topics import find_past_retention
from ..queues.message_ranges import Outcome
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..requests.job_details import has_dead_letter
from ..state.parents import Parents
from ..state.state import State
from .older_results import OlderResults
from .rate_history import RateHistory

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

    In a queue with `keep_results`, an outcome expires only once `OlderResults` has dropped it too. The scan sets
    `needs_checkpoint` after it has dropped results for a short disk, because only a checkpoint frees their space.
    """

    def __init__(self, state: State, due_ms: int, rates: RateHistory, is_disk_short: Callable[[], bool]) -> None:
        self.state = state
        self.due_ms = due_ms
        self.needs_checkpoint = False
        self._rates = rates
        self._is_disk_short = is_disk_short
        self._older = OlderResults(is_disk_short=False)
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
            self._older = OlderResults(self._is_disk_short())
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
            keeps_older = self.state.protocol >= KEEPING_PROTOCOL and not self._older.is_disk_short
            if idle is not None and now_ms < idle.next_expiry_ms(self.state.rows, keeps_older):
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
            self.needs_checkpoint = self._older.has_made_room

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
        # The size of the results is right only after all expired ones are forgotten.
        if not is_behind and self._keeps_older(queue):
            is_behind = yield from self._drop_older(queue)

        # Forget the expired deduplication ids.
        ids = queue.message_ids.overdue(now_ms, IDS_MAX)
        if ids:
            yield cmd.ForgetIds(queue.id, tuple(ids))
        return is_behind or len(ids) == IDS_MAX

    def _keeps_older(self, queue: Queue) -> bool:
        """Return whether a queue keeps results beyond their TTL."""
        return queue.options.keep_results is not None and self.state.protocol >= KEEPING_PROTOCOL

    def _find_expired_until(self, queue: Queue) -> int:
        """Return the time up to which the outcomes and arrays of a queue have expired."""
        # Count from the time at which the dependencies between jobs were last searched, and not from the current time.
        until_ms = self._parents.since_ms - queue.options.result_ttl_ms
        return min(until_ms, queue.outcomes.dropped.until_ms) if self._keeps_older(queue) else until_ms

    def _drop_older(self, queue: Queue) -> Generator[Command, None, bool]:
        """Yield a command that lets the oldest results expire if there are too many. Return whether there was one."""
        passed_index = self._retained[queue.id].index if queue.id in self._retained else 0
        command = self._older.plan_drop(queue, passed_index, self._parents.since_ms - queue.options.result_ttl_ms)
        if command is not None:
            yield command
        return command is not None

    def _forget_arrays(self, queue: Queue) -> Generator[Command, None, bool]:
        """Yield a command that forgets some expired job arrays, and return whether there may be more.

        The command also continues to end the arrays whose jobs were purged. The jobs of the forgotten arrays are marked
        for review, so that their outcomes are forgotten too.
        """
        arrays = queue.arrays
        until_ms = self._parents.since_ms  # The latest time for which the dependencies between jobs are known.
        # Arrays of acked messages have no outcomes to keep. But a paused queue may be about to import the outcomes.
        if queue.paused or any(queue.outcomes.counts.totals.values()):
            until_ms = self._find_expired_until(queue)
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

        # Collect the oldest steps that have expired.
        until_ms = self._find_expired_until(queue)
        for step_index, step in islice(queue.outcomes.after(retained.index), STEPS_MAX):
            # Imported outcomes share a log entry but can have different finish times.
            ended_ms = max([outcome.stamp_ms for outcome in step], default=0)
            if ended_ms > until_ms:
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
        until_ms = self._find_expired_until(queue)
        for outcome in outcomes:
            # The TTL may have been raised since the scan passed this outcome.
            is_expired = outcome.stamp_ms <= until_ms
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
