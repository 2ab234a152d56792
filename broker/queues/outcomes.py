"""How the jobs of a queue ended, by offset and in the order in which they ended.

The jobs that one log entry ended are a step. Outcomes are forgotten after `result_ttl_ms`, step by step; single ones
are forgotten before if a client asks for it.

`OutcomeCounts` knows how many jobs ended with which status, in each block of neighbouring offsets. So a search for a
few dead jobs among a million others reads only the blocks that have some.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeAlias

import msgpack

from ...peers.limits import OFFSET_MAX
from ..earlier_rows import acked_in, has_counts
from ..rows.row_store import Ranges, RowKind, Rows, RowStore, fields_of, number
from .message_ranges import Outcome
from .ranges import RangeSet

BLOCK: Final = 1 << 10  # offsets
ACKED_MAX: Final = 10_000  # ranges of acked jobs; the lowest ones are forgotten


class OutcomeCounts:
    """How many outcomes are kept: `totals` by status, and `blocks` by status and by offset // BLOCK."""

    __slots__ = ("blocks", "totals")

    def __init__(self) -> None:
        self.totals: dict[str, int] = {}
        self.blocks: dict[str, dict[int, int]] = {}

    def add(self, outcome: Outcome, sign: int = 1) -> None:
        """These jobs have ended, or with `sign` -1 their outcome is forgotten."""
        first, end, status = outcome.first, outcome.first + outcome.count, outcome.status
        self.totals[status] = self.totals.get(status, 0) + sign * outcome.count
        blocks = self.blocks.setdefault(status, {})
        while first < end:
            block = first // BLOCK
            stop = min(end, (block + 1) * BLOCK)
            if count := blocks.get(block, 0) + sign * (stop - first):
                blocks[block] = count
            else:
                del blocks[block]
            first = stop

    def pack(self) -> list[tuple[str, list[int], list[int]]]:
        """(status, blocks, the number of jobs in each of them); equal counts are packed alike."""
        found = [(status, sorted(blocks)) for status, blocks in sorted(self.blocks.items()) if blocks]
        return [(status, numbers, [self.blocks[status][number] for number in numbers]) for status, numbers in found]

    @staticmethod
    def unpack(packed: Any) -> OutcomeCounts:
        """What `pack` packed."""
        made = OutcomeCounts()
        for status, numbers, counts in packed:
            made.blocks[status] = dict(zip(numbers, counts, strict=True))
            made.totals[status] = sum(counts)
        return made


class Place(NamedTuple):
    """Jobs that log entry `entry_index` has ended alike."""

    first: int
    count: int  # type: ignore[assignment]
    entry_index: int

    @property
    def end(self) -> int:
        return self.first + self.count


Step: TypeAlias = dict[int, Outcome]  # by first offset


def _step_of(raw: bytes) -> Step:
    return {fields[0]: Outcome(*fields) for fields in fields_of(raw)}


STEPS: Final = RowKind("steps", b"", _step_of, lambda step: msgpack.packb([*step.values()]), cached_bytes=1 << 20)
PLACES: Final = RowKind("outcomes", b"", lambda raw: Place(*fields_of(raw)))


class Outcomes:
    """The outcomes of one queue. Steps up to `floor` are forgotten."""

    __slots__ = ("_places", "_steps", "acked", "counts", "floor", "forgotten")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self.floor = 0
        self.forgotten: dict[int, RangeSet] = {}  # by entry index: forgotten jobs of steps that keep others
        self.counts = OutcomeCounts()
        self.acked = RangeSet()  # jobs that ended by an ack: they are done, and have no outcome
        self._steps = Rows(store, STEPS, queue_id)  # by entry index
        self._places = Ranges(store, PLACES, queue_id)

    def add(self, outcome: Outcome) -> bool:
        """True: this is the first outcome of its step."""
        key = number(outcome.entry_index)
        step = self._steps.recent.get(key)
        if is_first := step is None:
            self._steps.put(key, step := {})
        step[outcome.first] = outcome
        self._places.put(number(outcome.first), Place(outcome.first, outcome.count, outcome.entry_index))
        self.counts.add(outcome)
        return is_first

    def note_acked(self, first: int, end: int) -> None:
        """These jobs are done, without a result."""
        self.acked.add(first, end)
        if len(self.acked) > ACKED_MAX:
            self.acked.pop_first()

    def at(self, offset: int) -> Outcome | None:
        """The outcome of the job at `offset` and of its neighbours that ended alike; None if it is forgotten."""
        place = self._places.over(offset)
        if place is None:
            return None
        parts = self._kept(self._outcome_of(place))
        return next((part for part in parts if part.first <= offset < part.first + part.count), None)

    def _outcome_of(self, place: Place) -> Outcome:
        """The outcome, with jobs that were forgotten since."""
        step = self._steps.get(number(place.entry_index))
        assert step is not None, place
        return step[place.first]

    def step_of(self, offset: int) -> int:
        """The log entry that ended the job at `offset`, or 0. Who reads many outcomes in this order reads each step
        from disk once."""
        place = self._places.over(offset)
        return 0 if place is None else place.entry_index

    def _kept(self, outcome: Outcome) -> Iterator[Outcome]:
        """The parts of an outcome that are not forgotten."""
        forgotten = self.forgotten.get(outcome.entry_index)
        if forgotten is None:
            yield outcome
            return
        for first, end in forgotten.gaps(outcome.first, outcome.first + outcome.count):
            yield outcome.part(first, end)

    def between(self, first: int, end: int = OFFSET_MAX) -> Iterator[Outcome]:
        """The outcomes of the jobs [first, end), ascending by offset."""
        before = self._places.over(first)
        if before is not None:
            yield from self._kept_between(before, first, end)
            first = before.end
        if first < end:
            for _, place in self._places.scan(number(first), number(end)):
                yield from self._kept_between(place, first, end)

    def _kept_between(self, place: Place, first: int, end: int) -> Iterator[Outcome]:
        """The parts of an outcome within [first, end) that are not forgotten."""
        outcome = self._outcome_of(place)
        if place.first >= first and place.end <= end and place.entry_index not in self.forgotten:
            yield outcome
            return
        for part in self._kept(outcome):
            start, stop = max(first, part.first), min(end, part.first + part.count)
            if start < stop:
                yield part.part(start, stop)

    def lowest(self) -> int | None:
        """Below this offset no outcome is kept; None: there is none at all."""
        key = self._places.lowest()
        return None if key is None else int.from_bytes(key, "big")

    def common_status(self, block: int, ended: int) -> str | None:
        """How all jobs of a block have ended of which so many have; None: in several ways, or it is not known of all.
        This takes no look at the jobs."""
        return next((status for status, blocks in self.counts.blocks.items() if blocks.get(block) == ended), None)

    def before(self, offset: int) -> int:
        """A log entry behind which all steps lie that have ended jobs from `offset` on. It is not much earlier than the
        first of them, so that those who want these jobs need not pass all others."""
        lowest = next(self.between(offset), None)
        if lowest is None:
            return self.floor
        # None of these jobs has ended before the first of them was submitted, and steps are in the order of time. Only
        # restored ones are not; they come before all others, in the order of the offsets.
        before, behind = self.floor, lowest.entry_index
        while behind - before > 1:
            middle = (before + behind) // 2
            key, step = next(self._steps.scan(number(middle), limit=1))
            if next(iter(step.values())).stamp_ms >= lowest.submitted_ms:
                behind = middle
            else:
                before = min(int.from_bytes(key, "big"), behind - 1)
        return before

    def after(self, entry_index: int) -> Iterator[tuple[int, list[Outcome]]]:
        """The steps behind `entry_index`, in the order in which the jobs ended, without forgotten jobs."""
        for step_index, step in self.steps_after(entry_index):
            yield step_index, [part for outcome in step for part in self._kept(outcome)]

    def steps_after(self, entry_index: int) -> Iterator[tuple[int, list[Outcome]]]:
        """Like `after`, but with the forgotten jobs of each step, as it is on disk."""
        for key, step in self._steps.scan(number(max(entry_index, self.floor) + 1), limit=1):
            yield int.from_bytes(key, "big"), [*step.values()]

    def forget_step(self, entry_index: int, step: list[Outcome]) -> None:
        """Forget the oldest step, which is this one."""
        for outcome in step:
            for part in self._kept(outcome):
                self.counts.add(part, -1)
        self._drop(entry_index, {outcome.first: outcome for outcome in step})
        self.floor = entry_index
        self.forgotten.pop(entry_index, None)

    def forget(self, some: Iterable[Outcome]) -> list[int]:
        """Forget these outcomes. Returns the steps, by entry index, of which nothing is left."""
        changed: dict[int, RangeSet] = {}
        for outcome in some:
            changed[outcome.entry_index] = forgotten = self.forgotten.setdefault(outcome.entry_index, RangeSet())
            forgotten.add(outcome.first, outcome.first + outcome.count)
            self.counts.add(outcome, -1)
        gone: list[int] = []
        for entry_index, forgotten in changed.items():
            step = self._steps.get(number(entry_index))
            assert step is not None, entry_index
            if forgotten.total == sum([each.count for each in step.values()]):
                del self.forgotten[entry_index]
                self._drop(entry_index, step)
                gone.append(entry_index)
        return gone

    def _drop(self, entry_index: int, step: Step) -> None:
        self._steps.remove(number(entry_index), step)
        for outcome in step.values():
            self._places.remove(number(outcome.first), Place(outcome.first, outcome.count, entry_index))

    def pack(self) -> list[Any]:
        """What the row of the queue keeps; the outcomes have rows of their own."""
        return [
            self.floor,
            [(entry_index, list(forgotten)) for entry_index, forgotten in sorted(self.forgotten.items())],
            self.counts.pack(),
            *([self.acked.pack()] if self.acked else []),  # all releases open this; up to 0.2.0 they ignore it
        ]

    def restore(self, packed: Any) -> None:
        """The inverse of `pack`."""
        self.floor = packed[0]
        self.acked = RangeSet.unpack(acked_in(packed))
        self.forgotten = {entry_index: RangeSet(ranges) for entry_index, ranges in packed[1]}
        if has_counts(packed):
            self.counts = OutcomeCounts.unpack(packed[2])
            return
        for _, step in self.after(0):
            for outcome in step:
                self.counts.add(outcome)
