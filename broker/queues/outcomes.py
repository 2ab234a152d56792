"""The outcomes of a queue's finished jobs, indexed by offset and by the order in which they finished.

The jobs that one log entry finished are called a *step*. Outcomes expire by the options `result_ttl_ms` and
`keep_results`, and are forgotten one step at a time. A client can ask to forget individual outcomes earlier.

`OutcomeCounts` counts the jobs with each status in each block of adjacent offsets. So a search for a few dead jobs
among a million others reads only the blocks that contain dead jobs.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgpack

from ...protocol.limits import OFFSET_MAX
from ..earlier_rows import has_counts, read_acked_ranges
from ..rows.row_store import Ranges, RowKind, Rows, RowStore, fields_of, number
from .message_ranges import Outcome
from .ranges import RangeSet

BLOCK: Final = 1 << 10  # Job statuses are counted per block of this many consecutive offsets.
ACKED_MAX: Final = 10_000  # The most ranges of acked jobs that are kept. Beyond this, the lowest ranges are forgotten.
JOB_BYTES: Final = 1 << 10  # For `keep_results`, each job counts as this much at least, which limits their number.


def weigh_results(size: int, job_count: int, array_count: int) -> int:
    """Return the size that `keep_results` limits. Arrays count too, because arrays of acked jobs have no outcomes."""
    return max(size, JOB_BYTES * max(job_count, array_count))


class Dropped(NamedTuple):
    """The log time up to which a queue with `keep_results` has given up its results, and why it last did so."""

    until_ms: int = -1
    cause: str = ""


class OutcomeCounts:
    """The number of finished jobs with each status, among the jobs whose outcomes are stored.

    `totals` is keyed by status, and `blocks` by status and then by offset // BLOCK.
    """

    __slots__ = ("blocks", "totals")

    def __init__(self) -> None:
        self.totals: dict[str, int] = {}
        self.blocks: dict[str, dict[int, int]] = {}

    @property
    def total(self) -> int:
        return sum(self.totals.values())

    def add(self, outcome: Outcome, sign: int = 1) -> None:
        """Count the jobs of an outcome. Pass `sign=-1` to subtract them when the outcome is forgotten."""
        first = outcome.first
        end = outcome.first + outcome.count
        status = outcome.status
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
        """Return (status, block numbers, job count per block) for each status, in a deterministic order."""
        block_numbers = [(status, sorted(blocks)) for status, blocks in sorted(self.blocks.items()) if blocks]
        return [
            (status, numbers, [self.blocks[status][number] for number in numbers]) for status, numbers in block_numbers
        ]

    @staticmethod
    def unpack(packed: Any) -> OutcomeCounts:
        """Rebuild the counts from the result of `pack`."""
        result = OutcomeCounts()
        for status, numbers, counts in packed:
            result.blocks[status] = dict(zip(numbers, counts, strict=True))
            result.totals[status] = sum(counts)
        return result


class Locator(NamedTuple):
    """An index entry that maps a range of jobs with the same outcome to the log entry that finished them."""

    first: int
    count: int  # type: ignore[assignment]
    entry_index: int

    @property
    def end(self) -> int:
        return self.first + self.count


type Step = dict[int, Outcome]  # The outcomes of one log entry, keyed by their first offset.


def _step_of(raw: bytes) -> Step:
    return {fields[0]: Outcome(*fields) for fields in fields_of(raw)}


def _pack_step(step: Step) -> bytes:
    packed: bytes = msgpack.packb([outcome if outcome.size else _trim(outcome) for outcome in step.values()])
    return packed


def _trim(outcome: Outcome) -> tuple[Any, ...]:
    """Return the stored fields of an outcome without a size. The format omits the last three if they are unused."""
    if outcome.runs:
        return outcome[:-1]
    return outcome[:-2] if outcome.message else outcome[:-3]


def entries_of(entry_index: int, step: Iterable[Outcome]) -> list[int]:
    """Return a log index for each reference that a step holds: to its own entry, and to cancelled jobs' messages."""
    return [entry_index, *(outcome.message[0] for outcome in step if outcome.message is not None)]


STEPS: Final = RowKind("steps", b"", _step_of, _pack_step, cached_bytes=1 << 20)
LOCATORS: Final = RowKind("outcomes", b"", lambda raw: Locator(*fields_of(raw)))


class Outcomes:
    """The outcomes (final status and location of the result) of one queue's finished jobs.

    The outcomes of jobs that finished in log entries up to index `floor` have been forgotten.
    """

    __slots__ = ("_locators", "_steps", "acked", "bytes", "counts", "dropped", "floor", "forgotten", "retained")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self.floor = 0  # The outcomes from log entries up to this index have been forgotten.
        # For each log entry of which only some outcomes were forgotten, the offsets of the forgotten jobs.
        self.forgotten: dict[int, RangeSet] = {}
        self.counts = OutcomeCounts()
        self.bytes = 0  # The sum of the sizes of the outcomes in all stored steps.
        self.dropped = Dropped()
        self.acked = RangeSet()  # Jobs that were acked. They are done but have no stored outcome.
        # Jobs that a user has forgotten, but whose outcomes stay for their unfinished children.
        self.retained = RangeSet()
        # The outcomes of the jobs that each log entry finished, keyed by log index.
        self._steps = Rows(store, STEPS, queue_id)
        # For each range of offsets, the log entry that finished those jobs.
        self._locators = Ranges(store, LOCATORS, queue_id)

    def add(self, outcome: Outcome) -> bool:
        """Store an outcome, and return whether it is the first one from its log entry."""
        key = number(outcome.entry_index)
        # The outcome's log entry is being applied, so its step can only be among the rows that are still in memory.
        step = self._steps.recent.get(key)
        if is_first := step is None:
            self._steps.put(key, step := {})
        step[outcome.first] = outcome
        self._locators.put(number(outcome.first), Locator(outcome.first, outcome.count, outcome.entry_index))
        self.counts.add(outcome)
        self.bytes += outcome.size
        return is_first

    def record_acked(self, first: int, end: int) -> None:
        """Record that these jobs were acked, so they are done without a result."""
        self.acked.add(first, end)
        if len(self.acked) > ACKED_MAX:
            self.acked.pop_first()

    def at(self, offset: int) -> Outcome | None:
        """Return the outcome that covers the job at `offset`, or None if there is none or it was forgotten."""
        locator = self._locators.over(offset)
        if locator is None:
            return None
        parts = self._remembered_parts(self._outcome_of(locator))
        return next((part for part in parts if part.first <= offset < part.first + part.count), None)

    def _outcome_of(self, locator: Locator) -> Outcome:
        """Return the stored outcome of the jobs in `locator`, including any jobs that have since been forgotten."""
        step = self._steps.get(number(locator.entry_index))
        assert step is not None, locator
        return step[locator.first]

    def step_of(self, offset: int) -> int:
        """Return the index of the log entry that finished the job at `offset`, or 0.

        Sort jobs by this index before reading many outcomes, so that each entry's outcomes are read from disk only
        once.
        """
        locator = self._locators.over(offset)
        return 0 if locator is None else locator.entry_index

    def _remembered_parts(self, outcome: Outcome) -> Iterator[Outcome]:
        """Yield the parts of an outcome that have not been forgotten."""
        forgotten = self.forgotten.get(outcome.entry_index)
        if forgotten is None:
            yield outcome
            return
        for first, end in forgotten.gaps(outcome.first, outcome.first + outcome.count):
            yield outcome.part(first, end)

    def between(self, first: int, end: int = OFFSET_MAX) -> Iterator[Outcome]:
        """Yield the outcomes of the jobs [first, end) in offset order."""
        first_locator = self._locators.over(first)
        if first_locator is not None:
            yield from self._remembered_between(first_locator, first, end)
            first = first_locator.end
        if first < end:
            for _, locator in self._locators.scan(number(first), number(end)):
                yield from self._remembered_between(locator, first, end)

    def _remembered_between(self, locator: Locator, first: int, end: int) -> Iterator[Outcome]:
        """Yield the parts of an outcome that are within [first, end) and have not been forgotten."""
        outcome = self._outcome_of(locator)
        # Take a shortcut if the whole outcome is wanted.
        if locator.first >= first and locator.end <= end and locator.entry_index not in self.forgotten:
            yield outcome
            return
        for part in self._remembered_parts(outcome):
            start = max(first, part.first)
            stop = min(end, part.first + part.count)
            if start < stop:
                yield part.part(start, stop)

    def has_any(self, first: int, end: int) -> bool:
        """Return whether an outcome of the jobs [first, end) may be stored, without reading it."""
        return self._locators.next_over(first, end) is not None

    def lowest(self) -> int | None:
        """Return a lower bound on the offsets of the stored outcomes, or None if there are no outcomes."""
        key = self._locators.lowest()
        return None if key is None else int.from_bytes(key, "big")

    def common_status(self, block: int, ended: int) -> str | None:
        """Return the status that all finished jobs in a block of BLOCK offsets have, without reading their outcomes.

        `ended` is the number of finished jobs in the block. Returns None if their statuses differ, or if some are
        unknown.
        """
        return next((status for status, blocks in self.counts.blocks.items() if blocks.get(block) == ended), None)

    def before(self, offset: int) -> int:
        """Return a log index such that all jobs from `offset` on finished in later entries.

        The index is close to the first of those entries, so a reader of these jobs can skip most older outcomes.
        """
        first_outcome = next(self.between(offset), None)
        if first_outcome is None:
            return self.floor
        # Use binary search: the log entries are ordered by time, and none of these jobs finished before the first of
        # them was submitted. Imported outcomes are not ordered by time, but they come before all others, in offset
        # order.
        low = self.floor
        high = first_outcome.entry_index
        while high - low > 1:
            middle = (low + high) // 2
            # Look at the first step from `middle` on. All outcomes of a step have the same time.
            key, step = next(self._steps.scan(number(middle), limit=1))
            if next(iter(step.values())).stamp_ms >= first_outcome.submitted_ms:
                high = middle
            else:
                low = min(int.from_bytes(key, "big"), high - 1)
        return low

    def after(self, entry_index: int) -> Iterator[tuple[int, list[Outcome]]]:
        """Yield (log index, outcomes) for each log entry after `entry_index` that finished jobs.

        Jobs whose outcomes have been forgotten are left out.
        """
        for step_index, step in self.steps_after(entry_index):
            yield step_index, [part for outcome in step for part in self._remembered_parts(outcome)]

    def steps_after(self, entry_index: int) -> Iterator[tuple[int, list[Outcome]]]:
        """Yield (log index, outcomes) for each log entry after `entry_index` that finished jobs.

        Unlike `after`, this includes the jobs whose outcomes were forgotten individually.
        """
        for key, step in self._steps.scan(number(max(entry_index, self.floor) + 1), limit=1):
            yield int.from_bytes(key, "big"), [*step.values()]

    def forget_step(self, entry_index: int, step: list[Outcome]) -> None:
        """Forget all outcomes of log entry `entry_index`, which must be the oldest entry that still has outcomes."""
        for outcome in step:
            for part in self._remembered_parts(outcome):
                self.counts.add(part, -1)
        self._drop(entry_index, {outcome.first: outcome for outcome in step})
        self.floor = entry_index
        self.forgotten.pop(entry_index, None)

    def forget(self, outcomes: Iterable[Outcome]) -> list[int]:
        """Forget these outcomes, and delete each step (the outcomes of one log entry) that has none left.

        Return the indexes of the log entries that the deleted steps referred to, once per reference.
        """
        changed: dict[int, RangeSet] = {}
        for outcome in outcomes:
            changed[outcome.entry_index] = forgotten = self.forgotten.setdefault(outcome.entry_index, RangeSet())
            forgotten.add(outcome.first, outcome.first + outcome.count)
            self.counts.add(outcome, -1)

        released_indexes: list[int] = []
        for entry_index, forgotten in changed.items():
            step = self._steps.get(number(entry_index))
            assert step is not None, entry_index
            if forgotten.total == sum([outcome.count for outcome in step.values()]):
                del self.forgotten[entry_index]
                self._drop(entry_index, step)
                released_indexes += entries_of(entry_index, step.values())
        return released_indexes

    def _drop(self, entry_index: int, step: Step) -> None:
        self._steps.remove(number(entry_index), step)
        for outcome in step.values():
            self.bytes -= outcome.size
            self._locators.remove(number(outcome.first), Locator(outcome.first, outcome.count, entry_index))

    def pack(self) -> list[Any]:
        """Return the fields that are stored in the queue's row. The outcomes themselves have their own rows."""
        return [
            self.floor,
            [(entry_index, list(forgotten)) for entry_index, forgotten in sorted(self.forgotten.items())],
            self.counts.pack(),
            # The stored format omits this field if it is empty.
            *([self.acked.pack()] if self.acked else []),
        ]

    def pack_keeping(self) -> tuple[Any, ...]:
        """Return the size of the outcomes and the fields of `dropped`, or nothing if they are unused."""
        return (self.bytes, *self.dropped) if self.bytes or self.dropped.cause else ()

    def restore_keeping(self, packed: Sequence[Any]) -> None:
        """Load the fields that `pack_keeping` returned."""
        if packed:
            self.bytes = packed[0]
            self.dropped = Dropped(*packed[1:])

    def restore(self, packed: Any) -> None:
        """Load the fields that `pack` returned."""
        self.floor = packed[0]
        self.acked = RangeSet.unpack(read_acked_ranges(packed))
        self.forgotten = {entry_index: RangeSet(ranges) for entry_index, ranges in packed[1]}
        if has_counts(packed):
            self.counts = OutcomeCounts.unpack(packed[2])
            return
        # An early release did not store the counts, so compute them from the outcomes.
        for _, step in self.after(0):
            for outcome in step:
                self.counts.add(outcome)
