"""Measures stored messages on the primary, for `broker/queues/message_sizes.py`.

The state machine cannot read old payloads, and a node's copy may lack the bodies of finished messages. So the primary
reads the sizes of the unfinished messages, and puts them into a `Measure` command. This happens for

- all unmeasured messages of a queue with `max_bytes`, which it has after an upgrade, an import or a new limit;
- messages that are about to move into such a queue;
- messages that stay behind in a large batch of any other queue, so that its reported size is right.

An *extent* is a batch of consecutive messages in one log entry. In a queue's only consumer group, `groups[""]`, all
messages below `floor` or in `ended` have finished, so the gaps of `ended` are the unfinished messages. `state.work`
counts the cost of a turn. `has_room` is false if the storage is too full for a command.
"""

from collections.abc import Iterator
from typing import Final

from ...common.errors import PenstockError
from ...peers import commands as cmd
from ...protocol.queue_options import QUEUE
from ...protocol.wire import unpack_payload
from ..commands.measure import shares_of, weights_of
from ..commands.move import find_oldest_ready
from ..commands.redrive import letters_of
from ..queues.message_ranges import Extent
from ..queues.queue import Queue
from ..requests.payload import Part, join_payload
from ..requests.payload_reader import PayloadReader
from ..state.job_status import job_queue
from ..state.state import State

NEED_SIZES: Final = frozenset({cmd.Measure, cmd.Move, cmd.Retry, cmd.RetryDead})
SCAN_MS: Final = 5_000  # The pause between two searches for messages that stay behind.
STEP_MS: Final = 10  # The pause between two steps of a search.
RANGES_MAX: Final = 100  # The most extents or ranges of messages that one step examines.
STEP_WORK: Final = 2_000  # One command measures no further extent after this much work, which takes about 4 ms.
MOVE_WORK: Final = 25_000  # The same limit for messages that move. The sizes of the rest are estimated.
BATCH_MIN: Final = 16 << 10  # A smaller batch is not worth a command in a queue without `max_bytes`.


class SizeScan:
    """Finds the extents to measure. Its commands get their sizes from `with_sizes` when they are proposed."""

    def __init__(self, state: State, now_ms: int) -> None:
        self._state = state
        state.request_measurement(*state.queues.loaded.values())
        self.due_ms = now_ms + SCAN_MS
        self._search = self._search_left_behind(set())
        self._seen: set[tuple[int, int]] = set()  # The partly finished extents so far, as (queue id, first offset).

    def measure_limited_queues(self, has_room: bool) -> Iterator[cmd.Measure]:
        """Yield at most one command, for the next unmeasured extents of one of the queues in `State.unmeasured`."""
        unmeasured = self._state.unmeasured
        # Take the first queue. If it has more to measure, it is added again at the end.
        del unmeasured[queue_id := next(iter(unmeasured))]
        queue = self._state.queues.with_id(queue_id)
        if not has_room or queue is None or not self._state.counts_sizes(queue):
            return

        sizes = queue.sizes
        offsets = []
        offset = max(sizes.searched, queue.first_needed)
        # Collect the next unmeasured extents, skipping measured ranges and holes, whose messages are no longer stored.
        for _ in range(RANGES_MAX):
            if offset < queue.next and (end := sizes.measured.end_at(offset) or queue.holes.end_at(offset)):
                offset = end
            elif offset < queue.next:
                offsets.append((extent := queue.extents.at(offset)).first)
                offset = extent.end

        # The next search starts at the first of these extents, because the command may not measure all of them.
        sizes.searched = offsets[0] if offsets else offset
        if sizes.searched < queue.next:
            unmeasured[queue_id] = None
        if offsets:
            yield cmd.Measure(queue_id, tuple(offsets))

    def measure_other_queues(self, now_ms: int, has_room: bool) -> Iterator[cmd.Measure]:
        """Continue the search for messages that stay behind, and yield at most one command."""
        self.due_ms = now_ms + STEP_MS
        if has_room:
            # Each call takes one step, which ends with a command or after RANGES_MAX ranges.
            for count, command in enumerate(self._search):
                if command is not None:
                    yield command
                if command is not None or count == RANGES_MAX:
                    return
        # The search has ended or cannot run now. Start a new one after a pause.
        self.due_ms, self._search, self._seen = now_ms + SCAN_MS, self._search_left_behind(self._seen), set()

    def _search_left_behind(self, seen_earlier: set[tuple[int, int]]) -> Iterator[cmd.Measure | None]:
        """Yield a command for each partly finished extent that is also in `seen_earlier`, and None in between.

        `seen_earlier` has the partly finished extents of the previous search, so only messages that stay behind are
        measured. The state may change at each yield.
        """
        for id in [*self._state.queues.loaded]:
            offset = 0
            while (queue := self._state.queues.loaded.get(id)) is not None:
                # If the two byte counts are equal, all stored messages have been measured.
                if queue.kind != QUEUE or queue.deleted or queue.bytes == queue.sizes.bytes:
                    break
                if self._state.counts_sizes(queue):  # It was skipped, for example because the storage was full.
                    self._state.request_measurement(queue)
                    break

                # Take the next (first, end) range of unfinished messages. Only the extents at its two ends can be
                # partly finished.
                group = queue.groups[""]
                if (unfinished_range := next(group.ended.gaps(max(offset, group.floor), queue.next), None)) is None:
                    break
                offset = unfinished_range[1]
                extent_keys = {(id, first) for first in _find_partly_finished(queue, *unfinished_range)}
                self._seen |= extent_keys
                offsets = tuple(sorted(first for _, first in extent_keys & seen_earlier))
                yield cmd.Measure(id, offsets) if offsets else None


def _find_partly_finished(queue: Queue, first: int, end: int) -> Iterator[int]:
    """Yield the first offsets of the large unmeasured extents that stick out of a run of unfinished messages."""
    for inside, outside in ((first, first - 1), (end - 1, end)):
        is_stored = queue.dropped <= outside < queue.next and queue.holes.end_at(outside) is None
        if is_stored and not queue.sizes.is_measured(inside):
            extent = queue.extents.at(inside)
            if extent.first <= outside < extent.end and extent.size >= BATCH_MIN:
                yield extent.first


def measure_before_moving(command: cmd.Command, payloads: PayloadReader) -> list[cmd.Measure]:
    """Return the commands that measure the messages which `command` would move into a queue with `max_bytes`."""
    assert isinstance(command, cmd.Move | cmd.Retry | cmd.RetryDead)
    state = payloads.state
    target = state.queues.get(command.target if isinstance(command, cmd.Move) else command.queue)
    if target is None or not state.counts_sizes(target):
        return []

    try:
        if isinstance(command, cmd.Move):
            parts = find_oldest_ready(state, job_queue(state, command.queue), command.limit)
        else:
            # `[:3]` is (dead-letter queue, first offset, end offset).
            parts = [letters[:3] for letters in letters_of(state, target, command)]
    except PenstockError:
        return []  # The command will be refused for the same reason.

    # Collect the first offsets of the extents whose sizes are only estimates. The inner dictionaries are ordered sets.
    offsets_by_queue: dict[int, dict[int, None]] = {}
    for queue, start, stop in parts:
        for extent, first, end in queue.extents.between(start, stop):
            if not queue.sizes.is_exact(extent, first, end):
                offsets_by_queue.setdefault(queue.id, {})[extent.first] = None
    return [
        with_sizes(cmd.Measure(id, tuple(offsets)), payloads, MOVE_WORK) for id, offsets in offsets_by_queue.items()
    ]


def with_sizes(command: cmd.Measure, payloads: PayloadReader, work: int = STEP_WORK) -> cmd.Measure:
    """Add the sizes to a command, and leave out the extents that would take too long. Raises CorruptEntry."""
    state = payloads.state
    sizes = []
    queue = state.queues.loaded[command.queue_id]
    work_max = state.work + work
    for first in command.offsets:
        sizes.append(_sizes_of(queue, queue.extents.at(first), payloads))
        if state.work > work_max:
            break
    return cmd.Measure(queue.id, command.offsets[: len(sizes)], tuple(sizes))


def _sizes_of(queue: Queue, extent: Extent, payloads: PayloadReader) -> tuple[int, ...]:
    """Return the size in bytes of each message of an extent. Finished messages have the size 0."""
    group = queue.groups[""]
    unfinished_ranges = [*group.ended.gaps(max(extent.first, group.floor), extent.end)]
    # Charge one unit of work per eight messages.
    payloads.state.work += extent.count >> 3
    # There is no need to read the payload if all messages have finished, or if it has only one message.
    if not unfinished_ranges or extent.total == 1:
        return (extent.size if unfinished_ranges else 0,) * extent.count

    # Read the unfinished messages from the log, and get the sizes of their bodies, headers and large values.
    raw = payloads(extent.entry_index)
    # Adding `shift` converts an offset to a position in the payload.
    shift = extent.start - extent.first
    bounds = payloads.bounds(extent.entry_index, raw)
    unfinished = join_payload(
        [Part(raw, first + shift, end + shift, False, bounds) for first, end in unfinished_ranges]
    )
    # Charge one unit of work per 2 KiB.
    payloads.state.work += len(unfinished) >> 11
    weights = weights_of(payloads.state, *unpack_payload(unfinished))

    # Divide the total size among them. If they are only a part of the payload, compute their total first.
    total = extent.size
    if len(weights) < extent.total:
        # A listed value counts only as far as the extent has counted it, because other batches may share it.
        bodies_size, headers_size, values_size = map(sum, zip(*weights, strict=True))
        total = max(bodies_size + headers_size, min(total, bodies_size + headers_size + values_size))
    sizes = dict(
        zip(
            (offset for offset_range in unfinished_ranges for offset in range(*offset_range)),
            shares_of(total, weights),
            strict=True,
        )
    )
    return tuple([sizes.get(offset, 0) for offset in range(extent.first, extent.end)])
