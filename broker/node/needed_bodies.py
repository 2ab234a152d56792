"""Reads from the last checkpoint which bodies of a log entry are still needed.

Only rows on disk are read, so a command that a crash or a failover could undo releases nothing, and no idle queue is
loaded. A released body is never needed again: commands pass on only unfinished messages of queues, retained messages of
topics, and what an outcome keeps.

Two types of rows refer to log entries. An *extent* locates consecutive messages of a queue in one log entry. A *step*
holds the outcomes of the jobs that one log entry finished. The key of either row is the queue's id (4 bytes), followed
by a number: an offset for an extent, and the log index for a step.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, NamedTuple

from ...protocol.queue_options import QUEUE
from ..queues.extents import EXTENTS
from ..queues.message_ranges import Extent, Outcome
from ..queues.outcomes import STEPS
from ..queues.queue_row import GroupRow, key_of, unpack_row
from ..queues.ranges import RangeSet
from ..rows.row_store import CheckpointReader, RowStore, number

Holder = tuple[str, bytes]  # The table and the key of an extent or of a step of outcomes.
COMPARE_BATCH: Final = 64  # The number of finished ranges that are compared at once.
QUEUES_MAX: Final = 256  # The most queues whose rows are cached.


class Released(NamedTuple):
    """What a queue no longer needs: the messages below `floor` and in `ended`, and the `forgotten` outcomes."""

    floor: int
    ended: RangeSet
    forgotten: dict[int, tuple[tuple[int, int], ...]]  # Ranges of offsets, by the log index of their step.


def _parse_released(raw: bytes | None) -> Released:
    if raw is None or (row := unpack_row(raw)).deleted:  # The rows of a deleted queue are about to be swept.
        return Released(0, RangeSet(), {})
    if row.kind != QUEUE:  # A group can go back to any retained message.
        return Released(row.trimmed, RangeSet(), {})
    group = GroupRow(*row.groups[0])
    return Released(group.floor, RangeSet.unpack(group.ended), dict(row.outcomes[1]))


class NeededBodies:
    """A view of the checkpoint on `disk`. Call `clear` whenever a new checkpoint replaces it."""

    def __init__(self, disk: CheckpointReader) -> None:
        self._disk = disk
        self.read = RowStore(disk).read
        self.clear()

    def clear(self) -> None:
        self._queues: dict[bytes, Released] = {}
        self._step: tuple[bytes, dict[int, list[Outcome]]] = b"", {}  # The key and result of the last `outcomes` call.

    def _get_released(self, key: bytes) -> Released:
        """Return what the queue has released whose id is at the start of `key`."""
        if (queue_prefix := key[:4]) not in self._queues:
            if len(self._queues) >= QUEUES_MAX:
                self._queues.clear()
            self._queues[queue_prefix] = _parse_released(
                self._disk.row("state", key_of(int.from_bytes(queue_prefix, "big")))
            )
        return self._queues[queue_prefix]

    def outcomes(self, key: bytes) -> dict[int, list[Outcome]]:
        """Return the outcomes of a step by the log entries to which they refer. A deleted step has none."""
        # The result for the latest key is cached in `_step`.
        if self._step[0] != key:
            by_entry: dict[int, list[Outcome]] = {}
            if (raw := self._disk.row(STEPS.table, key)) is not None:
                for outcome in STEPS.unpack(raw).values():
                    by_entry.setdefault(outcome.entry_index, []).append(outcome)
                    # A cancelled job may keep its message, whose first field is the index of the log entry that holds
                    # it.
                    if outcome.message is not None and outcome.message[0] != outcome.entry_index:
                        by_entry.setdefault(outcome.message[0], []).append(outcome)
            self._step = key, by_entry
        return self._step[1]

    def find_needed(self, holder: Holder, index: int) -> tuple[int, list[tuple[int, int]]]:
        """Return the number of references that a row has to log entry `index`, and the bodies that it needs.

        The bodies are given as (first, end) ranges of positions in the entry's payload.
        """
        table, key = holder
        if table == STEPS.table:
            return self._find_needed_by_step(key, index)

        # The row is an extent. It needs nothing if it has been deleted, or refers to another log entry.
        if (raw := self._disk.row(table, key)) is None or (extent := EXTENTS.unpack(raw)).entry_index != index:
            return 0, []
        # The unfinished messages are needed. Adding `shift` converts an offset to a position in the payload.
        (floor, ended, _) = self._get_released(key)
        shift = extent.start - extent.first
        return 1, [(first + shift, end + shift) for first, end in ended.gaps(max(floor, extent.first), extent.end)]

    def _find_needed_by_step(self, key: bytes, index: int) -> tuple[int, list[tuple[int, int]]]:
        """Return what `find_needed` returns, for a step.

        An outcome that has not been forgotten needs its result or error, and the message that it keeps, if any.
        """
        outcomes = self.outcomes(key).get(index, [])
        step_index = int.from_bytes(key[4:], "big")
        forgotten = RangeSet(self._get_released(key).forgotten.get(step_index, ()))
        # A step has one reference to its own log entry, and one more for each kept message.
        references = int(step_index == index and bool(outcomes))

        needed = []
        for outcome in outcomes:
            base = outcome.first
            # The jobs whose outcomes are not forgotten, relative to the outcome's first job.
            retained = [(first - base, end - base) for first, end in forgotten.gaps(base, base + outcome.count)]
            # `message` starts with (log index, position in the payload).
            if outcome.message is not None and outcome.message[0] == index:
                references += 1
                needed += [(outcome.message[1] + first, outcome.message[1] + end) for first, end in retained]
            # The results or errors are in the step's own entry, from position `start` on. Jobs may share a single one.
            if step_index == index and outcome.start >= 0 and retained:
                results = retained if outcome.is_per_job else [(0, 1)]
                needed += [(outcome.start + first, outcome.start + end) for first, end in results]
        return references, needed

    def scan_releases(self, queue_key: bytes, row_before: bytes | None) -> Iterator[tuple[bytes, Extent | None] | None]:
        """Yield the key of each row that has released bodies since a queue's row was `row_before`.

        The key comes with its extent, or with None for a step. None alone marks a point where the caller can pause.
        """
        queue_prefix = queue_key[-4:]  # The queue's id.
        old_released = _parse_released(row_before)
        new_released = self._get_released(queue_prefix)

        # Yield the steps in which more outcomes have been forgotten.
        for index, ranges in new_released.forgotten.items():
            if old_released.forgotten.get(index) != ranges:
                yield queue_prefix + number(index), None

        yielded_end = 0  # The extents below this offset have been yielded.
        for first, end in _find_newly_ended(old_released, new_released):
            yield None
            if (first := max(first, yielded_end)) >= end:
                continue
            # Yield the extents that overlap the newly finished range, going backwards from its end.
            for key, raw in self.read(
                EXTENTS.table, queue_prefix, queue_prefix + number(end), is_reverse=True, limit=1
            ):
                if (extent := EXTENTS.unpack(raw)).end > first:
                    yielded_end = max(yielded_end, extent.end)
                    yield key, extent
                if extent.first <= first:
                    break


def _find_newly_ended(old_released: Released, new_released: Released) -> Iterator[tuple[int, int]]:
    """Yield the ranges of messages that have finished between two versions of a queue's row.

    All messages below `floor` have finished, and their extents are deleted, except possibly the last one. So only the
    last of these messages is yielded.
    """
    if new_released.floor > old_released.floor:
        yield new_released.floor - 1, new_released.floor

    # `pack` returns the starts and the ends of the finished ranges as two arrays. Most ranges are unchanged, so compare
    # slices of the arrays, and look at single ranges only where the slices differ.
    old_starts, old_ends, starts, ends = (
        array("q", raw) for raw in (*old_released.ended.pack(), *new_released.ended.pack())
    )
    for index in range(0, len(starts), COMPARE_BATCH):
        new_slice = slice(index, index + COMPARE_BATCH)
        # Compare with the old ranges from the same offset on.
        old_slice = slice(old_index := bisect_left(old_starts, starts[index]), old_index + COMPARE_BATCH)
        if starts[new_slice] != old_starts[old_slice] or ends[new_slice] != old_ends[old_slice]:
            old_ranges = {*zip(old_starts[old_slice], old_ends[old_slice], strict=True)}
            for ended_range in zip(starts[new_slice], ends[new_slice], strict=True):
                if ended_range not in old_ranges:
                    # A new range may include old ranges, so yield only its new parts.
                    yield from old_released.ended.gaps(*ended_range)
