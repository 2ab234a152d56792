"""Tracks which batches of jobs (children) are waiting for other jobs (their parents) to finish.

The parents' queue has a `Dependents` index, which maps ranges of offsets to the batches that wait for them. The
children's queue has a `WaitingBatch` for each batch, which counts its unfinished parents. When parents finish,
`Dependents.record_ended` creates a `ParentEnd` for each batch, and `broker/commands/dependencies.py` processes it.
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from ...protocol.job_status import JobStatus
from ...protocol.refusal_texts import describe_cause
from ..rows.cells import AWAITED, Key, PersistentMap
from ..rows.row_store import RowStore
from .range_index import Range, RangeIndex

Child = tuple[int, int]  # A batch of jobs that waits for other jobs, identified by (queue id, first offset).


class WaitingBatch(NamedTuple):
    """A batch of jobs that waits for its parents.

    The batch ends at offset `end`, and `unfinished` counts its unfinished parents. `due_ms` is its own due time, or 0.
    """

    end: int
    unfinished: int
    # What happens to the batch when a job that it waits for fails: "cancel", or "release" to run it anyway.
    on_failure: str
    due_ms: int


class ParentEnd(NamedTuple):
    """A notice to the batch at offset `first` that `record_ended` more of its parents have finished.

    `failed` is true if one of these parents, or an earlier one, has failed. `cause` then says which one, as in
    "study/17 is dead", or is empty if that is unknown.
    """

    queue_id: int
    first: int
    ended: int
    failed: bool
    cause: str = ""  # From format 9 on.


class AwaitedRange(NamedTuple):
    """A range of parent jobs that a batch of dependent jobs waits for.

    `unfinished` is how many of the parents were unfinished when the batch was last notified. `times` is how often the
    batch listed the range among its parents.
    """

    unfinished: int
    times: int


class Dependents:
    """The batches that wait for jobs of one queue. The ranges that they wait for may overlap.

    Thousands of batches may wait for the same job array. So the unfinished jobs of a range are counted once for all
    batches, and a batch is notified only when the whole range has finished or one of its jobs fails.
    """

    __slots__ = ("_by_offset", "_children", "_ranges", "_unfinished", "awaited")

    def __init__(self, store: RowStore, queue_id: int) -> None:
        # Which batch waits for which jobs, keyed by (first parent offset, end offset, batch's queue id, batch's first
        # offset).
        self.awaited: PersistentMap[AwaitedRange] = PersistentMap(
            store, AWAITED + queue_id.to_bytes(4, "big"), 4, lambda packed: AwaitedRange(*packed)
        )
        # The `awaited` keys of the batches that wait for a single job, by that job's offset.
        self._by_offset: dict[int, list[Key]] = {}
        # The `awaited` keys of the batches that wait for a range of several jobs, by that range.
        self._children: dict[Range, set[Key]] = {}
        self._unfinished: dict[Range, int] = {}  # The number of unfinished jobs in each awaited range of several jobs.
        self._ranges = RangeIndex()  # The awaited ranges of several jobs.

    def __bool__(self) -> bool:
        return bool(self.awaited.values)

    def add(self, first: int, end: int, child: Child, unfinished: int) -> None:
        """Record that the batch `child` waits for the jobs [first, end). `unfinished` counts the unfinished ones."""
        key = (first, end, *child)
        awaited_range = self.awaited.values.get(key)
        if awaited_range is None:
            self._index(key, lambda first, end: unfinished)
        self.awaited.put(key, AwaitedRange(unfinished, 1 if awaited_range is None else awaited_range.times + 1))

    def _index(self, key: Key, count_unfinished: Callable[[int, int], int]) -> None:
        first, end = job_range = key[0], key[1]
        if end - first == 1:
            self._by_offset.setdefault(first, []).append(key)
            return
        if job_range not in self._children:
            self._children[job_range], self._unfinished[job_range] = set(), count_unfinished(first, end)
            self._ranges.add(job_range)
        self._children[job_range].add(key)

    def record_ended(self, first: int, end: int, status: str, queue: str = "") -> list[ParentEnd]:
        """Record that the jobs [first, end) of `queue` have finished, and return notices for waiting batches.

        The notices are sorted by their `awaited` key, which starts with the first offset of the awaited range.
        """
        notices: list[tuple[Key, ParentEnd]] = []
        has_failed = status != JobStatus.DONE
        by_offset = self._by_offset

        # Notify the batches that wait for a single job. Iterate over the finished offsets or the awaited offsets,
        # whichever are fewer.
        for offset in (
            range(first, end)
            if end - first < len(by_offset)
            else [offset for offset in by_offset if first <= offset < end]
        ):
            notices += [(key, self._notice_for(key, 0, has_failed)) for key in by_offset.pop(offset, ())]

        # Notify the batches that wait for a range of jobs, once the whole range has finished or a job has failed.
        for job_range in self._ranges.overlapping(first, end):
            # Subtract the overlap between the awaited range and the finished jobs.
            unfinished = self._unfinished[job_range] = self._unfinished[job_range] - (
                min(job_range[1], end) - max(job_range[0], first)
            )
            if has_failed or not unfinished:
                notices += [(key, self._notice_for(key, unfinished, has_failed)) for key in self._children[job_range]]
            if not unfinished:
                del self._children[job_range], self._unfinished[job_range]
                self._ranges.remove(job_range)

        # Name the first failed parent in each notice.
        if has_failed and queue:
            notices = [
                # `key[0]` is the first offset of the awaited range.
                (key, notice._replace(cause=describe_cause(queue, max(first, key[0]), status)))
                for key, notice in notices
            ]
        return [parent_end for _, parent_end in sorted(notices)]

    def waiting_for(self, offset: int) -> list[Child]:
        """Return the batches that wait for the unfinished job at `offset`. Some may have been cancelled since."""
        keys = [key for job_range in self._ranges.overlapping(offset, offset + 1) for key in self._children[job_range]]
        return sorted({(key[2], key[3]) for key in (*keys, *self._by_offset.get(offset, ()))})

    def _notice_for(self, key: Key, unfinished: int, has_failed: bool) -> ParentEnd:
        """Build the `ParentEnd` that tells a waiting batch of jobs that some of its parent jobs have finished.

        `unfinished` is the number of jobs in the awaited range that are still unfinished. It is stored in `awaited`,
        and the range is removed from `awaited` if the number is 0.
        """
        awaited_range = self.awaited.values[key]
        if unfinished:
            self.awaited.put(key, awaited_range._replace(unfinished=unfinished))
        else:
            self.awaited.pop(key)
        # The key's last two fields identify the batch: its queue id and its first offset.
        return ParentEnd(key[2], key[3], (awaited_range.unfinished - unfinished) * awaited_range.times, has_failed)

    def take_all(self) -> list[tuple[Child, int]]:
        """Remove all waiting batches, and return them with the number of this queue's jobs that they wait for."""
        counts = Counter[Child]()
        for key, awaited_range in self.awaited.values.items():
            # The key's last two fields identify the batch: its queue id and its first offset.
            counts[key[2], key[3]] += awaited_range.unfinished * awaited_range.times

        self.awaited.clear()
        self._by_offset.clear()
        self._children.clear()
        self._unfinished.clear()
        self._ranges = RangeIndex()
        return sorted(counts.items())

    def restore(self, count_unfinished: Callable[[int, int], int]) -> None:
        """Load the waiting batches from the last checkpoint.

        `count_unfinished` returns the number of unfinished jobs in a range.
        """
        self.awaited.restore()
        for key in self.awaited.values:
            self._index(key, count_unfinished)
