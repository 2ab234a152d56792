"""Reads messages out of the log entries in which they lie, and composes the payload of a delivery of them."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from msgpack import packb

from ...peers.limits import ANSWER_BYTES
from ...peers.raft.core import Raft
from ...peers.wire import Headers, unpack_payload
from ..queues.consumer_group import Piece
from ..state.headers import headers_at
from ..state.state import State
from .payload import Bounds, Part, bounds_of, join_payload

WEIGHT_MAX: Final = 1 << 20  # numbers of all kept bounds: about 8 MiB
DELIVERY_BYTES: Final = 2 * ANSWER_BYTES  # the most that is delivered if a batch has messages of very different sizes
READ_BYTES: Final = 64 << 20  # of log entries that are read for one delivery: a few messages may lie in many batches
KEPT_BYTES: Final = 24 << 20  # of the payloads that were read from disk last; larger ones are not kept
BYTES_OF_WORK: Final = 4096  # that are read or copied for one unit of `State.work`


class PayloadReader:
    """Call it with the index of a log entry: it returns the payload, from memory or from disk. Raises CorruptEntry."""

    def __init__(self, raft: Raft, stored: Callable[[int], bytes], state: State) -> None:
        self._raft, self._stored, self.state = raft, stored, state
        self._bounds: dict[int, Bounds] = {}
        self._weight = 0
        self._kept: dict[int, bytes] = {}  # by entry, the latest ones last: neighbours may be asked for one by one
        self._kept_bytes = 0

    def __call__(self, index: int) -> bytes:
        entry = self._raft.log.recent(index)
        if entry is not None:
            return entry.payload
        kept = self._kept.get(index)
        if kept is not None:
            return kept
        payload = self._stored(index)
        self.state.work += 1 + len(payload) // BYTES_OF_WORK
        if len(payload) <= KEPT_BYTES:
            self._kept[index] = payload
            self._kept_bytes += len(payload)
            while self._kept_bytes > KEPT_BYTES:
                self._kept_bytes -= len(self._kept.pop(next(iter(self._kept))))
        return payload

    def bounds(self, index: int, payload: bytes) -> Bounds:
        """Where each message begins and ends in the payload of this entry. The result is kept, since the messages of a
        large batch may be delivered one by one."""
        found = self._bounds.get(index)
        if found is None:
            if self._weight > WEIGHT_MAX:
                self._bounds, self._weight = {}, 0
            self._bounds[index] = found = bounds_of(payload)
            self._weight += found.weight
            self.state.work += found.weight // 16
        return found

    def messages(self, index: int, start: int, count: int) -> tuple[list[bytes], Headers]:
        """Some bodies of an entry, and their headers. The others are not unpacked: there may be a hundred thousand."""
        payload = self(index)
        return unpack_payload(join_payload([Part(payload, start, start + count, False, self.bounds(index, payload))]))


class ReadResult(NamedTuple):
    """The body of a reply, and its payload."""

    body: dict[str, Any]
    payload: bytes | None = None


def delivery(pieces: list[Piece], payloads: PayloadReader) -> tuple[list[list[int]], bytes | None]:
    """The ranges and the payload of a delivery. It ends early, but not before the first message, if the messages are
    larger than they seemed: the size of a piece is a part of the size of its batch."""
    ranges: list[list[int]] = []
    parts: list[Part] = []
    raws: dict[int, bytes] = {}  # the pieces may all lie in one large batch
    offset_ms = payloads.state.clock.offset_ms
    left, left_to_read = DELIVERY_BYTES, READ_BYTES
    for extent, (start, end, attempt, failures) in pieces:
        place, entry_index, total = extent.start + start - extent.first, extent.entry_index, extent.total
        raw = raws.get(entry_index)
        if raw is None:
            if left_to_read <= 0:
                break
            raw = raws[entry_index] = payloads(entry_index)
            left_to_read -= len(raw)
        cut = end - start < total or extent.extra_headers is not None or len(raw) > left
        bounds = payloads.bounds(entry_index, raw) if cut else None
        count = end - start
        if bounds is not None:
            added = 0 if extent.extra_headers is None else len(packb(extent.extra_headers))  # to each message
            count = _fitting(bounds, place, count, left, added) or (0 if ranges else 1)
            if not count:
                break
            left -= bounds.size(place, place + count) + added * count
        else:
            left -= len(raw)
        ranges.append([start, count, attempt, extent.stamp_ms + offset_ms, failures])
        if extent.extra_headers is None:
            parts.append(Part(raw, place, place + count, extent.plain, bounds))
        else:
            for at in range(count):  # dead letters: the headers of each say where it came from
                headers = headers_at(extent.extra_headers, start + at - extent.first)
                parts.append(Part(raw, place + at, place + at + 1, extent.plain, bounds, headers))
        if count < end - start:
            break
    return ranges, join_payload(parts) if parts else None


def _fitting(bounds: Bounds, place: int, count: int, size_max: int, added: int) -> int:
    """How many of `count` messages from `place` on have `size_max` bytes together, with `added` bytes for each."""
    if bounds.size(place, place + count) + added * count <= size_max:
        return count
    return bisect_right(range(1, count + 1), size_max, key=lambda some: bounds.size(place, place + some) + added * some)


def left_out(pieces: list[Piece], ranges: list[list[int]]) -> list[tuple[int, int]]:
    """The messages that `delivery` has left out, as (first, count). `ranges`: what it has returned."""
    first, count, *_ = ranges[-1]
    end = pieces[len(ranges) - 1][1].end
    rest = [(first + count, end - first - count)] if first + count < end else []
    return rest + [(span.first, span.end - span.first) for _, span in pieces[len(ranges) :]]
