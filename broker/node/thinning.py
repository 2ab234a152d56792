"""Thinning, which frees the released bodies of old log entries that a few messages or results keep on disk.

An entry at or below the log's floor is written again under its own index, with nil in place of each released body.
Positions stay the same, so the replicated state does not change, and each node thins on its own.

The rows that a checkpoint changes show which entries may have released bodies. All rows are scanned only once after a
start. These findings are just hints: before an entry is thinned, its rows are read again, and they must account for
every reference that the checkpoint counts. So a reference that was missed, or is of another kind, protects the entry.

A *holder* is a row that refers to an entry: an extent (a range of messages) or a step (the outcomes of the jobs that
one entry finished). The work is done by generators that yield its cost in bytes, so that a turn (one iteration of the
main loop) can stop after any row.
"""

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from typing import Final

from ...peers.entry import CorruptEntry, Entry, decode, encode_thinned, payload_of, payload_start
from ...protocol.job_status import JobStatus
from ...protocol.version import LONG_LIFE_PROTOCOL
from ..queues.extents import EXTENTS
from ..queues.outcomes import STEPS
from ..queues.ranges import RangeSet
from ..requests.due_times import list_due_bodies
from ..requests.payload import Bounds, body_count, bounds_of, thin_payload
from ..rows.row_store import END, NEVER_MS
from .checkpoint import Checkpoint, unpack_consensus
from .needed_bodies import Holder, NeededBodies
from .turn_context import TurnContext

GAIN_BYTES = 2 << 10  # An entry is thinned if that frees this many bytes, and a third of its payload.
DROPPED_GAIN_BYTES = 128  # The same if the entry has dropped messages, whose status keeps it for `result_ttl`.
STEP_BYTES = 1 << 20  # The work of one turn, which takes about 2 ms. A larger entry is thinned in one piece.
ROW_BYTES: Final = 4 << 10  # Looking up a row takes as long as thinning this many bytes.
ITEM_BYTES: Final = 1 << 10  # The same for a range of offsets, or for a row that has been read already.
QUIET_MS = 2_000  # An entry must be unchanged for this long, because consumers usually finish the rest of it soon.
SCAN_PAUSE_MS: Final = 10  # The pause between two steps of the scan.
SHORT_BYTES: Final = 256 << 20  # With less room than this, thinning neither waits nor pauses.

Work = Iterator[int]


class Thinning:
    """Thins the log of one node. It must be created while the state is as the last checkpoint has stored it.

    `applied` and `floor` are the last entry in that checkpoint, and the log's floor on disk.
    """

    def __init__(self, context: TurnContext, now_ms: int) -> None:
        self._context = context
        self._disk = context.disk
        self._now_ms = now_ms
        self._bodies = NeededBodies(self._disk)
        consensus = self._disk.row("state", b"consensus")
        self.applied = context.state.applied
        self.floor = unpack_consensus(consensus).floor if consensus else 0
        # For each entry with several references in the checkpoint, the number of references beyond the first.
        self._shared = dict(context.state.references.shared)
        self._is_on = context.state.protocol >= LONG_LIFE_PROTOCOL  # Older protocols do not allow thinning.

        # The known rows of the entries that are to be examined, and of large entries that have several references.
        self._holders: dict[int, dict[Holder, None]] = {}
        self._due: OrderedDict[int, int] = OrderedDict()  # The entries to examine, with the time of their last change.
        self._above_floor: list[int] = []  # A heap of the entries that wait for the floor to pass them.
        self._dropping: set[int] = set()  # The entries in `_holders` that have dropped messages.
        self._without_space: set[int] = set()  # The entries whose thinned copies did not fit on the disk.
        self._changed: dict[bytes, bytes | None] = {}  # The earlier rows of the queues that are to be compared.

        # The unfinished work of each kind: scanning all rows, following changed rows, and examining the entries in
        # `_due`.
        self._scanning = deque[Work]()
        self._tracking = deque[Work]()
        self._examining = deque[Work]()
        self._examined = 0  # The entry that is being examined, as long as it gains no reference.
        self._thinned: list[tuple[int, bytes]] = []  # The result of the current `step`.
        # The rows that checkpoints have changed since the last `step`, the bytes that this turn writes, and the time at
        # which the scan continues.
        self._new_rows = self._turn_bytes = self._scan_ms = 0
        self.is_busy = False  # Whether work is left that needs no further checkpoint.
        self.scan(now_ms)

    def scan(self, now_ms: int) -> None:
        """Start to look through all rows of the checkpoint."""
        if self._is_on:
            self._scanning = deque([self._scan()])
            self._scan_ms = now_ms + QUIET_MS
            self.is_busy = True

    def on_checkpoint(self, context: TurnContext, checkpoint: Checkpoint, now_ms: int) -> None:
        """Record what a checkpoint changes. It must not be on disk yet, but must be there before the next `step`."""
        self.applied = checkpoint.applied
        self.floor = checkpoint.floor
        self._now_ms = now_ms
        if context.state.protocol < LONG_LIFE_PROTOCOL:
            return

        old_shared = self._shared
        self._shared = dict(context.state.references.shared)
        self._bodies.clear()
        if not self._is_on:  # The cluster has just upgraded to a protocol that allows thinning.
            self._is_on = True
            self.scan(now_ms)
            return

        # Examine an entry again if its references have changed, if the floor has passed it, or if its thinned copy did
        # not fit on the disk.
        watched = self._holders if old_shared != self._shared else ()
        changed = [index for index in watched if old_shared.get(index) != self._shared.get(index)]
        if self._examined in checkpoint.used:  # A message may have moved from a row that is still to be read.
            changed.append(self._examined)
            self._examined = 0
        while self._above_floor and self._above_floor[0] <= self.floor:
            changed.append(heappop(self._above_floor))
        for index in (*changed, *self._without_space):
            self._examine_later(index)
        self._without_space.clear()

        # Track the changed rows, which may have released bodies. The key of a queue's row starts with "q".
        for key in checkpoint.rows["state"]:
            if key[:1] == b"q" and key not in self._changed:
                self._changed[key] = self._disk.row("state", key)
                self._tracking.append(self._track_changed_queue(key))
        for table in (EXTENTS.table, STEPS.table):
            if rows := checkpoint.rows.get(table):
                self._tracking.append(self._track_rows(table, rows.items()))
                self._new_rows += len(rows)
        self.is_busy = self.is_busy or bool(self._tracking or self._due)

    def next_ms(self) -> int:
        """Return the time at which `step` has work to do. Call this only while `is_busy` is true."""
        if self._tracking or self._examining or self._context.room_bytes < SHORT_BYTES:
            return 0
        return min(self._scan_ms if self._scanning else NEVER_MS, next(iter(self._due.values()), NEVER_MS) + QUIET_MS)

    def step(self, context: TurnContext, written: list[Entry], now_ms: int) -> list[tuple[int, bytes]]:
        """Do one turn's work, and return the entries to overwrite, as (index, encoded entry).

        The work grows with the entries that the turn has `written`, so that thinning keeps up with any traffic.
        """
        self._context = context
        self._now_ms = now_ms
        self._thinned = []
        self.is_busy = not context.surroundings.only_reads
        if not self.is_busy or now_ms < self.next_ms():
            return []

        # The budget grows with the bytes and the number of entries that this turn writes.
        self._turn_bytes = sum([len(entry.payload) for entry in written])
        budget = STEP_BYTES + 2 * self._turn_bytes + ROW_BYTES * len(written)
        # Spend the budget on the changed rows first. Examining entries still gets at least half of the budget.
        remaining = self._run(self._tracking, budget + ITEM_BYTES * self._new_rows)
        self._new_rows = 0
        if not self._examining:
            self._examining.append(self._examine_due())
        remaining = self._run(self._examining, max(min(remaining, budget), budget // 2))

        # The scan of all rows gets what is left.
        if now_ms >= self._scan_ms or context.room_bytes < SHORT_BYTES:
            self._scan_ms = now_ms + SCAN_PAUSE_MS
            self._run(self._scanning, min(remaining, STEP_BYTES // 2))
        self.is_busy = bool(self._tracking or self._examining or self._scanning or self._due)
        return self._thinned

    def _run(self, works: deque[Work], budget: int) -> int:
        """Continue `works` until the budget is spent, and return what is left of it."""
        while works and budget > 0:
            try:
                for cost in works[0]:
                    if (budget := budget - cost) <= 0:
                        return 0
            # Even a damaged row is only reported. No client has asked for it, and it would stop every later start, too.
            except Exception as error:
                # A fatal type of exception would stop the node, so it is wrapped in an ordinary one.
                reported = RuntimeError(error) if isinstance(error, self._disk.fatal) else error
                self._context.errors.error_of(reported, "thinning the log")
            works.popleft()
        return budget

    # -- finding entries ----------------------------------------------------------------------------------------------

    def _scan(self) -> Work:
        for key, _ in self._bodies.read("state", b"q", b"r"):
            yield from self._track_queue(key, None)
            for table in (EXTENTS.table, STEPS.table):
                yield from self._track_rows(table, self._bodies.read(table, key[-4:], key[-4:] + END))

    def _track_changed_queue(self, key: bytes) -> Work:
        yield from self._track_queue(key, self._changed.pop(key))

    def _track_queue(self, queue_key: bytes, old_row: bytes | None) -> Work:
        """Remember the entries whose bodies a queue has released since its row was `old_row`. Yield the costs.

        If `old_row` is None, include everything that the queue has ever released.
        """
        # A `release` of None only offers a chance to pause.
        for release in self._bodies.scan_releases(queue_key, old_row):
            yield ROW_BYTES
            if release is not None:
                key, extent = release
                # A released row without an extent is a step of outcomes.
                yield from (
                    self._track_step(key)
                    if extent is None
                    else [self._track_holder(EXTENTS.table, key, extent.entry_index)]
                )
        # Charge for reading and unpacking the two versions of the queue's row.
        yield 4 * ROW_BYTES + len(old_row or b"")

    def _track_rows(self, table: str, rows: Iterable[tuple[bytes, bytes | None]]) -> Work:
        """Remember the entries that these (key, row) pairs of extents or steps refer to. Yield the costs."""
        for key, raw in rows:
            if raw is None:  # The row was deleted.
                continue
            if table == STEPS.table:
                yield from self._track_step(key)
            # An extent with all bodies of its entry is tracked only when some of its messages have finished.
            elif (extent := EXTENTS.unpack(raw)).count < extent.total:
                yield self._track_holder(table, key, extent.entry_index)
            yield ITEM_BYTES

    def _track_step(self, key: bytes) -> Work:
        """Remember the entries that one step of outcomes refers to. Yield the costs."""
        for index, outcomes in self._bodies.outcomes(key).items():
            yield self._track_holder(
                STEPS.table, key, index, outcomes[0].status == JobStatus.EXPIRED
            ) + ITEM_BYTES * len(outcomes)

    def _track_holder(self, table: str, key: bytes, index: int, has_dropped: bool = False) -> int:
        """Remember that a row refers to entry `index`, and schedule the entry's examination. Return the cost.

        An entry that is too small to thin is ignored. `has_dropped` is true if the row records expired messages.
        """
        size = 0
        min_gain_bytes = min(GAIN_BYTES, DROPPED_GAIN_BYTES) if has_dropped else GAIN_BYTES
        if index not in self._holders:
            # Measure the entry. Read it from disk only if the cached positions of its bodies do not show that it is
            # large.
            bounds = self._context.payload.get_cached_bounds(index)
            # The last position in `bodies` is where the bodies end.
            is_large = bounds is not None and bounds.bodies[-1] >= min_gain_bytes
            if not is_large and (size := len(self._disk.raw_entry(index) or b"")) < min_gain_bytes:
                return ITEM_BYTES
            self._holders[index] = {}
            if index > self.floor:
                heappush(self._above_floor, index)

        self._holders[index][table, key] = None
        if has_dropped:
            self._dropping.add(index)
        self._examine_later(index)
        # Reading an entry counts as a quarter of the cost of thinning it.
        return ITEM_BYTES + size // 4

    def _examine_later(self, index: int) -> None:
        if index <= self.floor and index in self._holders:
            self._due[index] = self._now_ms
            self._due.move_to_end(index)

    # -- thinning entries ---------------------------------------------------------------------------------------------

    def _examine_due(self) -> Work:
        """Examine the entries in `_due` that have been unchanged for QUIET_MS, oldest first. Yield the costs.

        If the disk is short of space, do not wait for QUIET_MS.
        """
        while self._due:
            index, changed_ms = next(iter(self._due.items()))
            if self._now_ms < changed_ms + QUIET_MS and self._context.room_bytes >= SHORT_BYTES:
                return
            del self._due[index]
            yield from self._examine(index)
            # Keep the entry's holders only if it has several references or will be examined again.
            if not (index in self._shared or index in self._due or index in self._without_space):
                del self._holders[index]
                self._dropping.discard(index)

    def _examine(self, index: int) -> Work:
        """Collect the bodies of an entry that its holders still need, and thin the entry. Yield the costs.

        The entry is left alone unless the known holders account for all of its references.
        """
        self._examined = index
        holders = self._holders[index]
        unaccounted_references = 1 + self._shared.get(index, 0)
        needed = RangeSet()

        for holder in [*holders]:
            references, ranges = self._bodies.find_needed(holder, index)
            unaccounted_references -= references
            if not references:
                del holders[holder]
            for first, end in ranges:
                needed.include(first, end)
                yield ITEM_BYTES
            yield ROW_BYTES
            if self._examined != index:  # The entry gained a reference during a pause, so it will be examined again.
                return

        self._examined = 0
        if not unaccounted_references:
            yield self._thin(index, needed)

    def _thin(self, index: int, needed: RangeSet) -> int:
        """Add a copy of an entry with only the `needed` bodies to `_thinned`, if that frees enough. Return the cost.

        If the copy does not fit on the disk, the entry is examined again after the next checkpoint.
        """
        bounds = self._context.payload.get_cached_bounds(index)
        min_gain_bytes = min(GAIN_BYTES, DROPPED_GAIN_BYTES) if index in self._dropping else GAIN_BYTES
        # Avoid reading the entry if the cached positions of its bodies (`bounds`) show too little gain. Each early
        # return gives an estimate of the work done so far.
        if bounds is not None and not _is_sparse(bounds, needed, min_gain_bytes):
            return ROW_BYTES

        raw = self._disk.raw_entry(index)
        if raw is None:  # The entry has been deleted.
            return ROW_BYTES
        if needed.total >= body_count(raw, payload_start(raw)):  # All bodies are still needed.
            return len(raw) // 4
        try:
            payload = payload_of(index, raw)
        except CorruptEntry:  # A new checksum would hide the damage from the reader that has to report it (rule 24).
            return len(raw)

        bounds = bounds or bounds_of(payload)
        if not _is_sparse(bounds, needed, min_gain_bytes):
            return _estimate_full_cost(raw, bounds)
        if list_due_bodies(self._context.state, decode(index, raw)):  # A retry needs the entry's command.
            return len(raw)

        thinned = encode_thinned(index, raw, thin_payload(payload, bounds, needed), self.applied)
        if len(raw) - len(thinned) < min_gain_bytes:  # The size was in headers that later results depend on.
            return len(raw)
        self._add_thinned(index, thinned)
        return _estimate_full_cost(raw, bounds)

    def _add_thinned(self, index: int, thinned: bytes) -> None:
        """Add the thinned copy of an entry to `_thinned`, or record that it does not fit on the disk."""
        if self._disk.can_write(self._turn_bytes + len(thinned)):
            self._turn_bytes += len(thinned) + ROW_BYTES
            self._thinned.append((index, thinned))
            self._context.payload.forget(index)
        else:
            self._without_space.add(index)


def _estimate_full_cost(raw: bytes, bounds: Bounds) -> int:
    """Return the cost of going through an entry: one part for its bytes, one for each body, and a fixed part."""
    return len(raw) + 64 * len(bounds.bodies) + 4 * ROW_BYTES


def _is_sparse(bounds: Bounds, needed: RangeSet, gain: int) -> bool:
    """Return whether keeping only the `needed` bodies frees at least `gain` bytes and a third of the payload."""
    count = len(bounds.bodies) - 1
    size = bounds.size(0, count)
    nils = (count - needed.total) * (1 if bounds.headers is None else 2)
    return size - nils - sum([bounds.size(*body_range) for body_range in needed]) >= max(gain, size // 3)
