"""Measuring, which finds out how much each message of a batch counts towards `max_bytes`."""

from collections.abc import Sequence
from itertools import accumulate, pairwise

from msgpack import packb

from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.large_values import inline_size, read_header_ids
from ...protocol.wire import Headers, unpack_payload
from ..state.sessions import Body
from ..state.state import State

# For each message, the size of its body, of its headers, and of the large values that it is the first to list.
Weights = Sequence[tuple[int, int, int]]


def weights_of(state: State, bodies: Sequence[bytes], headers: Headers) -> Weights:
    """Return (body size, header size, size of large values) for each message.

    A large value is stored outside of the message, and the headers list its id. It counts only for the first message
    that lists it, and not at all if it is code.
    """
    state.work += len(bodies)
    weights = []
    seen_ids = set[str]()
    for body, header in zip(bodies, headers or [None] * len(bodies), strict=True):
        values_size = 0
        if header:
            for id in read_header_ids(header):
                if id not in seen_ids and (value := state.values.get(id)) is not None and not value.is_code:
                    values_size += value.size
                seen_ids.add(id)
        weights.append((inline_size(body), len(packb(header)) if header else 0, values_size))
    return weights


def shares_of(total: int, weights: Weights) -> list[int]:
    """Divide the size of a batch among its messages.

    Not all commands count headers and listed values, so the bodies get their share first. What is left at the end is
    the payload's framing, which all messages share equally.
    """
    # `totals[i]` is the number of bytes given to the first `i` messages so far. Running totals keep rounding errors
    # from adding up.
    totals = [0] * (len(weights) + 1)
    # The columns are the sizes of the bodies, the headers and the large values, and lastly equal weights for the rest.
    for column in (*zip(*weights, strict=True), [total] * len(weights)):
        # Distribute as many of the remaining bytes as this column accounts for, in proportion to its weights.
        part = min(total - totals[-1], column_total := sum(column))
        if part:
            totals = [
                old_total + part * running_sum // column_total
                for old_total, running_sum in zip(totals, accumulate(column, initial=0), strict=True)
            ]
    return [high - low for low, high in pairwise(totals)]


def sizes_in(state: State, entry: Entry, start: int, count: int, total: int) -> list[int]:
    """Divide `total` bytes among `count` messages of the entry that is being applied, from index `start` on."""
    if count == 1:
        return [total]
    if state.sizes_cache[0] != entry.index:  # A transaction may have many batches in one payload.
        state.sizes_cache = entry.index, weights_of(state, *unpack_payload(entry.payload))
    return shares_of(total, state.sizes_cache[1][start : start + count])


def measure(state: State, entry: Entry, command: cmd.Measure) -> Body:
    """Store the size of each message of the given batches, which the primary has read from the log."""
    queue = state.queues.with_id(command.queue_id)
    if queue is None or queue.deleted:
        return {}
    for first, sizes in zip(command.offsets, command.sizes, strict=True):
        # Skip batches that are no longer stored (below `dropped` or in `holes`) or have already been measured.
        if first >= queue.dropped and queue.holes.end_at(first) is None and not queue.sizes.is_measured(first):
            queue.measure(queue.extents.at(first), sizes)
            state.changes += len(sizes)
    state.touched_queues.add(queue.id)
    return {}
