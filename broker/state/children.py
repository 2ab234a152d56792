"""The primary's index of the unfinished jobs that have parents. A dead letter counts as an unfinished job.

`Dependents` knows a child only until its parents have finished. This index knows it until the child itself has
finished, because it needs their results for that long. The index is derived from the extents, and is not replicated.
So commands keep it up to date, but never read it.

A `Child` is a batch of such jobs, as (queue id, first offset). An *incarnation* is a string that tells a queue from an
earlier queue with the same name. It is empty for queues from before protocol 6. A *retained* outcome belongs to a job
that a user has forgotten, and stays only until no child needs it. An *orphan* is a child whose parents' queue has been
deleted.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import Final

from ...protocol.queue_options import TOPIC
from ..queues.dependents import Child
from ..queues.message_ranges import Extent, parents_in
from ..queues.queue import Queue
from ..queues.queues import Queues
from ..queues.range_index import Range, RangeIndex
from ..queues.ranges import RangeSet

SEARCH_STEP_MAX: Final = 500  # The most queues and batches in one step of a search. This takes about 4 ms.


class _Family:
    """The batches that have parents in one queue, and how often they name each range of its jobs."""

    def __init__(self) -> None:
        self.batches: dict[Child, None] = {}
        self.counts: Counter[Range] = Counter()
        self.index = RangeIndex()


class Children:
    """The unfinished children, by the name and the incarnation of their parents' queues.

    The index is empty until `continue_indexing` is first called, and may lack older batches until `is_complete`. It
    leaves two kinds of work to `broker/node/child_care.py`. `released` has the forgotten jobs, by queue id, that have
    lost a child. `orphans` has the batches that have lost the queue of a parent, or may have lost it before protocol 6.
    """

    def __init__(self, queues: Queues) -> None:
        self.is_complete = False
        self.released: defaultdict[int, RangeSet] = defaultdict(RangeSet)
        self.orphans: dict[Child, None] = {}
        self._queues = queues
        self._families: dict[str, dict[str, _Family]] = {}  # By the name of the parents' queue, then its incarnation.
        self._search: Iterator[None] | None = None  # The generator `_index_all`, once indexing has started.

    def continue_indexing(self) -> bool:
        """Index the next few batches that are older than the index, and return whether it is complete."""
        if not self.is_complete:
            self._search = self._search or self._index_all()
            self.is_complete = sum(1 for _ in islice(self._search, SEARCH_STEP_MAX)) < SEARCH_STEP_MAX
        return self.is_complete

    def _index_all(self) -> Iterator[None]:
        """Index the unfinished batches of all queues.

        This yields after each small step, so that the caller can pause.
        """
        queues = self._queues
        # An idle queue exists only on disk. Load it only if it may have jobs with parents.
        for queue_id in [*queues.loaded, *(id for id, idle in queues.idle.items() if idle.may_have_children)]:
            if (queue := queues.with_id(queue_id)) is None or queue.kind == TOPIC:
                continue
            if queue.outcomes.retained:
                # Have all retained outcomes of this queue checked again.
                self.released[queue.id].include(0, queue.next)

            # Skip each finished range, and index each other batch. A queue has one consumer group, "", and all jobs
            # below its `floor` have finished. The floor may rise while the generator is paused.
            offset = 0
            group = queue.groups[""]
            while queue.has_properties and not queue.deleted and (offset := max(offset, group.floor)) < queue.next:
                if (end := group.ended.end_at(offset)) is None:
                    extent = queue.extents.at(offset)
                    self.add(queue, extent)
                    end = extent.end
                offset = end
                yield
            yield

    def add(self, queue: Queue, extent: Extent) -> None:
        """Index a batch, unless it has no parents or is indexed already, and note whether it may be an orphan.

        Does nothing before indexing has started.
        """
        child = queue.id, extent.first
        if self._search:
            # A family has the children whose parents are in one incarnation of a queue. Add the batch to each of its
            # families.
            for (name, incarnation), ranges in parents_in(extent.properties).items():
                families = self._families.setdefault(name, {})
                family = families.get(incarnation) or families.setdefault(incarnation, _Family())
                if child not in family.batches:
                    family.batches[child] = None
                    for jobs in ranges:
                        family.counts[jobs] += 1
                        family.index.add(jobs)

                parent = self._queues.find(name, incarnation)
                # The batch is an orphan if its parents' queue is gone. Without an incarnation, it may also be one if
                # that queue is younger than the batch. The times say nothing about a batch with the broker's headers:
                # a dead letter or retry is younger than its job, and an imported job is older than its queues.
                if parent is None or (
                    not incarnation and (parent.created_ms > extent.stamp_ms or extent.extra_headers)
                ):
                    self.orphans[child] = None

    def remove(self, queue: Queue, extent: Extent) -> None:
        """Remove a batch whose jobs have all finished.

        Retained parents that lose their last child go into `released`.
        """
        if not self._families:
            return

        child = queue.id, extent.first
        for (name, incarnation), ranges in parents_in(extent.properties).items():
            family = self._families.get(name, {}).get(incarnation)
            if family is None or child not in family.batches:
                continue

            del family.batches[child]
            self.orphans.pop(child, None)
            parent = self._queues.find(name, incarnation)
            # Count one child less for each range of parents, and drop the ranges that have no child left.
            for jobs in ranges:
                family.counts[jobs] -= 1
                if family.counts[jobs]:  # Another child still names these jobs.
                    continue
                del family.counts[jobs]
                family.index.remove(jobs)
                if parent is not None and any(parent.outcomes.retained.within(*jobs)):
                    self.released[parent.id].include(*jobs)

            if not family.batches:
                del self._families[name][incarnation]
                if not self._families[name]:
                    del self._families[name]

    def on_queue_deleted(self, queue: Queue) -> None:
        """Record that the children of a queue's jobs have become orphans."""
        if (family := self._families.get(queue.name, {}).get(queue.incarnation)) is not None:
            self.orphans |= family.batches

    def find_needed(self, queue: Queue, first: int, end: int) -> RangeSet:
        """Return the jobs in [first, end) that have an unfinished child.

        While the index is incomplete, return all of them, and add them to `released` so that they are checked again
        later.
        """
        if not self.is_complete:
            self.released[queue.id].include(first, end)
            return RangeSet([(first, end)])
        parents = RangeSet()
        family = self._families.get(queue.name, {}).get(queue.incarnation)
        if family is not None:
            for start, stop in family.index.overlapping(first, end):
                parents.include(max(first, start), min(end, stop))
        return parents
