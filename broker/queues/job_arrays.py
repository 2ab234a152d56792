"""Records which jobs were submitted as one array, so that their outcomes expire together.

The retention scan keeps the outcome of every member of an array. An array expires like the outcome of its last
job. Arrays can overlap, because a submission may return jobs that exist already.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from ..rows.cells import ARRAY, ARRAY_END, ARRAY_MEMBERS
from ..rows.row_store import Ranges, RowKind, Rows, RowStore, fields_of, number
from .ranges import RangeSet

Range = tuple[int, int]  # A half-open range of offsets: (first, end).
STEP_MAX: Final = 256  # The most ranges of members that one command removes.
FEW: Final = 8  # A job that is in this many arrays leaves the finished arrays when it joins another array.


class Array(NamedTuple):
    """A job array with `unfinished` jobs. If there are none, `ended_ms` is when the last job finished.

    The array stops when `lives` more of its jobs have died. If that is 0, it has no limit or has stopped already.
    """

    user: int
    jobs: tuple[Range, ...]
    unfinished: int
    ended_ms: int
    lives: int = 0


class Members(NamedTuple):
    """The jobs [first, end), and the ids of the arrays that they belong to."""

    first: int
    end: int
    ids: tuple[int, ...]


ARRAYS: Final[RowKind[Array]] = RowKind(
    "cells",
    ARRAY,
    lambda raw: Array(*fields_of(raw)),
    due_prefix=ARRAY_END,
    due_ms=lambda array: None if array.unfinished else array.ended_ms,
)
MEMBERS: Final = RowKind("cells", ARRAY_MEMBERS, lambda raw: Members(*fields_of(raw)))


class JobArrays:
    """The `count` job arrays of one queue. An array's id is the index of the log entry that created it."""

    __slots__ = ("_arrays", "_member_rows", "_members", "count", "purged", "unfinished")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self.count = self.unfinished = self._member_rows = 0
        # The purged jobs that their arrays still count as unfinished. A purge may end too many arrays for one command.
        self.purged = RangeSet()
        self._arrays = Rows(store, ARRAYS, queue_id)
        self._members = Ranges(store, MEMBERS, queue_id)

    # -- reading ------------------------------------------------------------------------------------------------------

    def get(self, id: int) -> Array | None:
        """Return the array with this id, or None."""
        return self._arrays.get(number(id))

    def __getitem__(self, id: int) -> Array:
        array = self.get(id)
        assert array is not None, id
        return array

    def all(self) -> Iterator[Array]:
        """Yield all arrays, oldest first."""
        return (array for _, array in self._arrays.scan())

    def along(self, first: int, end: int) -> Iterator[Members]:
        """Split the jobs [first, end) into ranges that belong to the same arrays, or to none."""
        while first < end:
            members = self._members.next_over(first, end) if self._member_rows else None
            if members is None or first < members.first:
                members = Members(first, end if members is None else members.first, ())
            yield Members(first, min(end, members.end), members.ids)
            first = members.end

    def find_ended_by(self, stamp_ms: int, limit: int) -> tuple[list[int], int]:
        """Return the ids of up to `limit` arrays that had finished by this time, and the next end if there are none."""
        keys, next_ms = self._arrays.find_overdue(stamp_ms, limit)
        return [int.from_bytes(key, "big") for key in keys], next_ms

    # -- writing ------------------------------------------------------------------------------------------------------

    def add(
        self, id: int, user: int, jobs: Iterable[Range], stamp_ms: int, count_unfinished: Callable[[int, int], int]
    ) -> None:
        """Add jobs to an array, and create it if needed. `count_unfinished` counts the unfinished jobs in a range."""
        old_array = self.get(id)
        ranges, unfinished = ([], 0) if old_array is None else ([*old_array.jobs], old_array.unfinished)

        # Visit the parts of `jobs` that are not in this array yet. `ids` are the arrays that a part belongs to already.
        for first, end, ids in (part for job_range in jobs for part in self.along(*job_range) if id not in part.ids):
            # A job that is in many arrays leaves the finished ones.
            other_ids = ids if len(ids) < FEW else [other_id for other_id in ids if self[other_id].unfinished]
            self._assign(Members(first, end, (*other_ids, id)))
            # Purged jobs count as unfinished until `finish_purged` has handled them.
            unfinished += count_unfinished(first, end) + self.purged.count_between(first, end)
            # Extend the array's last range if this part directly follows it, by popping that range and appending a
            # longer one. Otherwise start a new range.
            ranges.append((ranges.pop()[0] if ranges and ranges[-1][1] == first else first, end))

        self._replace(
            id, old_array, Array(user, tuple(ranges), unfinished, stamp_ms, old_array.lives if old_array else 0)
        )

    def add_retries(
        self, first: int, end: int, shift: int, stamp_ms: int, count_unfinished: Callable[[int, int], int]
    ) -> None:
        """Add the retries of the jobs [first, end), which are `shift` offsets later, to the arrays of these jobs."""
        for part in self.along(first, end):
            for id in part.ids:
                self.add(id, self[id].user, [(part.first + shift, part.end + shift)], stamp_ms, count_unfinished)

    def finish(self, first: int, end: int, stamp_ms: int) -> None:
        """Record that the jobs [first, end) have finished."""
        for start, stop, ids in self.along(first, end):
            for id in ids:
                # An array that had finished before its export is imported before its jobs.
                if (array := self[id]).unfinished:
                    self._replace(
                        id, array, array._replace(unfinished=array.unfinished - (stop - start), ended_ms=stamp_ms)
                    )

    def set_lives(self, id: int, lives: int) -> None:
        self._replace(id, self[id], self[id]._replace(lives=lives))

    def count_dead(self, first: int, end: int) -> Iterator[int]:
        """Record that the jobs [first, end) have died, and yield the ids of the arrays that must now stop."""
        for start, stop, ids in self.along(first, end):
            for id in ids:
                if lives := self[id].lives:
                    self.set_lives(id, max(0, lives - (stop - start)))
                    # Yield the id if these deaths have used up the array's lives.
                    yield from [id] * (lives <= stop - start)

    def finish_purged(self, stamp_ms: int) -> None:
        """Record that the next few of the `purged` jobs have finished."""
        for first, end, _ in [
            *islice((part for job_range in self.purged for part in self.along(*job_range)), STEP_MAX)
        ]:
            self.purged.cut_below(end)
            self.finish(first, end, stamp_ms)

    def forget(self, ids: Iterable[int]) -> None:
        """Remove up to STEP_MAX ranges from the front of these finished arrays, and delete the empty arrays."""
        budget = STEP_MAX
        for id in ids:
            if (array := self.get(id)) is None or array.unfinished:
                continue

            for index, (first, end) in enumerate(array.jobs):
                for part in self.along(first, end):
                    if not budget:  # Keep the ranges that have not been handled yet for the next command.
                        self._replace(id, array, array._replace(jobs=((part.first, end), *array.jobs[index + 1 :])))
                        return
                    budget -= 1
                    self._assign(part._replace(ids=tuple(other_id for other_id in part.ids if other_id != id)))

            self._arrays.remove(number(id), array)
            self.count -= 1

    def sweep(self) -> bool:
        """Remove some of the rows after the queue was deleted, and return whether more remain."""
        array_count = min(STEP_MAX, self.count)
        member_count = min(STEP_MAX, self._member_rows)
        for rows, count in ((self._arrays, array_count), (self._members, member_count)):
            if count:
                rows.sweep(count)

        self.count = self.count - array_count
        self._member_rows = self._member_rows - member_count
        self.unfinished = 0
        return bool(self.count or self._member_rows)

    def _replace(self, id: int, old_array: Array | None, array: Array) -> None:
        self._arrays.put(number(id), array, old_array)
        self.count += old_array is None
        self.unfinished += bool(array.unfinished) - bool(old_array and old_array.unfinished)

    def _assign(self, part: Members) -> None:
        """Store which arrays the jobs in `part` belong to. `part` must be a range that `along` has yielded."""
        rows = [part]
        # Replace the row that covers `part`, keeping its jobs before and after `part` in rows of their own.
        if (old := self._members.over(part.first)) is not None:
            self._members.remove(number(old.first), old)
            self._member_rows -= 1
            rows += [old._replace(end=part.first), old._replace(first=part.end)]
        # Empty ranges, and jobs that belong to no array, need no row.
        for row in rows:
            if row.ids and row.first < row.end:
                self._members.put(number(row.first), row)
                self._member_rows += 1

    # -- disk ---------------------------------------------------------------------------------------------------------

    def pack(self) -> tuple[Any, ...]:
        """Return the fields that are stored in the queue's row, or no fields if the queue has no arrays."""
        is_used = self.count or self._member_rows or self.purged
        return (self.count, self.unfinished, self._member_rows, self.purged.pack()) if is_used else ()

    def restore(self, packed: Any) -> None:
        """Load the fields that `pack` returned."""
        if packed:
            self.count, self.unfinished, self._member_rows = packed[:3]
            self.purged = RangeSet.unpack(packed[3])
