"""Reads messages from the log entries that hold them, and builds the payloads of deliveries.

An *extent* is a batch of messages in one log entry, and a *piece* is an extent together with a range of its offsets. A
*stub* is a body that refers to large values, and its *inline form* is the body with these values filled in. A *thinned*
entry has lost the bodies that are no longer needed.
"""

from bisect import bisect_right
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final, NamedTuple

from msgpack import packb

from ...common.errors import NotFound
from ...peers.commands import AddSchedule
from ...peers.entry import Entry
from ...peers.raft.core import Raft
from ...protocol.buffers import Buffer
from ...protocol.headers import DUE, PARENT_QUEUES, SCHEDULE, TENANT, ZONE
from ...protocol.incarnations import INCARNATIONS
from ...protocol.large_values import (
    FILES,
    MARK,
    Ref,
    inline_size,
    is_stub,
    make_missing_error,
    name_of,
    pieces_of,
    refs_in,
)
from ...protocol.limits import ANSWER_BYTES
from ...protocol.scheduled import Scheduled
from ...protocol.wire import Headers, mentions, pack_payload, unpack_payload, unpack_views
from ..queues.consumer_group import Piece
from ..queues.message_ranges import Extent
from ..state.headers import headers_at
from ..state.state import State
from .payload import NIL, Bounds, Part, bounds_of, join_payload

# The most message positions that are cached for all payloads together. They take about 8 MiB.
WEIGHT_MAX: Final = 1 << 20
ENTRY_WEIGHT: Final = 72  # The objects of one cached payload take as much memory as this many positions.
# A hard limit on the bytes that one pull delivers. Sizes are estimated from each batch's average, so the requested
# limit can be exceeded.
DELIVERY_BYTES: Final = 2 * ANSWER_BYTES
# The most log data read for one delivery. A few messages may be spread over many large batches.
READ_BYTES: Final = 64 << 20
# The size of the cache of payloads recently read from disk.
CACHE_BYTES: Final = 24 << 20
# A payload above half of that size is kept apart while it is being delivered, so that other reads do not displace it.
LARGE_BYTES: Final = 128 << 20  # The most bytes of such payloads, unless there is only one.
LARGE_MS: Final = 5_000  # Such a payload is dropped when it has not been read for this long.
BYTES_OF_WORK: Final = 4096  # Reading or copying this many bytes costs one unit of `State.work`.
# A function that returns up to a number of bytes from a position in the file of a large value, given the value's name.
FileReader = Callable[[str, int, int], bytes]


class PayloadReader:
    """A callable that returns the payload of a log entry, from memory or from disk. Raises CorruptEntry."""

    def __init__(
        self, raft: Raft, stored: Callable[[int], bytes], state: State, max_message: int = 0,
        read_file: FileReader | None = None,
    ) -> None:  # fmt: skip
        """Create a reader that takes recent entries from `raft`, and older payloads from the function `stored`."""
        self._raft = raft
        self._read_stored = stored
        self.state = state
        self.max_message = max_message
        self.read_file = read_file
        self._bounds: dict[int, Bounds] = {}  # The cached message boundaries of payloads, by log index.
        self._weight = 0  # The size of that cache, in message positions.
        self._entry: Entry | None = None  # The entry that `read_entry` has read last.
        # Cached payloads by log index, newest last. A batch's messages may be requested one at a time.
        self._cache: dict[int, bytes] = {}
        self._cache_bytes = 0
        # The large payloads by log index, each with the time at which `expire` first saw it after its last use.
        self.large: dict[int, tuple[bytes, int | None]] = {}

    def __call__(self, index: int) -> bytes:
        """Return the payload of the log entry `index`, and cache it if it had to be read from disk."""
        entry = self._raft.log.recent(index)
        if entry is not None:
            return entry.payload
        cached = self._cache.get(index)
        if cached is not None:
            return cached

        # A large payload is taken out of its cache and added again below, which makes it the newest.
        if index in self.large:
            payload, _ = self.large.pop(index)
        else:
            payload = self._read_stored(index)
            self.state.work += 1 + len(payload) // BYTES_OF_WORK

        # Very large payloads have a cache of their own. Both caches drop their oldest payloads, which come first.
        if len(payload) > CACHE_BYTES // 2:
            while (
                self.large
                and len(payload) + sum([len(other_payload) for other_payload, _ in self.large.values()]) > LARGE_BYTES
            ):
                del self.large[next(iter(self.large))]
            self.large[index] = payload, None  # `expire` fills in the time of this use.
        else:
            self._cache[index] = payload
            self._cache_bytes += len(payload)
            while self._cache_bytes > CACHE_BYTES:
                self._cache_bytes -= len(self._cache.pop(next(iter(self._cache))))
        return payload

    def read_entry(self, index: int) -> Entry:
        """Return a log entry without its payload. The latest one is cached."""
        if self._entry is None or self._entry.index != index:
            (entry,) = self._raft.log.entries(index, 0)
            self.state.work += 1 + len(entry.payload) // BYTES_OF_WORK
            self._entry = entry._replace(payload=b"")
        return self._entry

    def read_scheduled(self, extent: Extent) -> Scheduled | None:
        """Return the schedule, due time and time zone of a job that a schedule has created, and None for other jobs."""
        headers = extent.extra_headers
        if headers is None or SCHEDULE not in headers or DUE not in headers:
            return None
        if ZONE in headers:
            return Scheduled(headers[SCHEDULE], headers[DUE], headers[ZONE])

        schedule = self.state.schedules.by_name.get(headers[SCHEDULE])
        zone = "" if schedule is None else schedule.timing.tz
        if schedule is None or schedule.entry_index != extent.entry_index:
            # The schedule may have been replaced or removed, but its entry stays, because it holds the job's body.
            command = self.read_entry(extent.entry_index).command
            if isinstance(command, AddSchedule):
                zone = command.tz
        return Scheduled(headers[SCHEDULE], headers[DUE], zone)

    def expire(self, now_ms: int) -> None:
        """Drop the large payloads that are no longer being read."""
        self.large = {
            index: (payload, now_ms if used_ms is None else used_ms)
            for index, (payload, used_ms) in self.large.items()
            if used_ms is None or now_ms < used_ms + LARGE_MS
        }

    def bounds(self, index: int, payload: bytes) -> Bounds:
        """Return the message boundaries in an entry's payload.

        The result is cached, because the messages of a large batch may be delivered one at a time.
        """
        bounds = self._bounds.get(index)
        if bounds is None:
            # When the cache is full, simply start again with an empty one.
            if self._weight > WEIGHT_MAX:
                self._bounds = {}
                self._weight = 0
            self._bounds[index] = bounds = bounds_of(payload)
            self._weight += bounds.weight + ENTRY_WEIGHT
            self.state.work += bounds.weight // 16
        return bounds

    def get_cached_bounds(self, index: int) -> Bounds | None:
        """Return the message boundaries in an entry's payload if they are cached."""
        return self._bounds.get(index)

    def forget(self, index: int) -> None:
        """Remove an entry from the caches, because a thinned copy replaces it."""
        self._cache_bytes -= len(self._cache.pop(index, b""))
        self.large.pop(index, None)
        if (bounds := self._bounds.pop(index, None)) is not None:
            self._weight -= bounds.weight + ENTRY_WEIGHT

    def has_body(self, index: int, position: int) -> bool:
        """Return whether an entry still has the body at `position`. Thinning drops finished messages' bodies."""
        if index > self._raft.log.floor:
            return True
        payload = self(index)
        return payload[self.bounds(index, payload).bodies[position]] != NIL[0]

    def messages(self, index: int, start: int, count: int) -> tuple[list[bytes], Headers]:
        """Return `count` bodies and their headers from a log entry, without unpacking its other messages."""
        payload = self(index)
        return unpack_payload(join_payload([Part(payload, start, start + count, False, self.bounds(index, payload))]))

    def value(self, id: str, start: int, count: int) -> tuple[int, bytes]:
        """Return the size of a large value, and up to `count` of its bytes from `start` on. Raises NotFound."""
        value = self.state.values.get(id)
        if value is None or value.stored < value.size:
            raise make_missing_error(id)

        # A value is stored in parts, each in its own log entry. `stop` is the position at which a part ends in the
        # value.
        chunks = list[Buffer]()
        end = min(start + count, value.size)
        for stop, index in self.state.values.parts_after(id, start):
            entry = self._raft.log.recent(index)  # A part is read once, so it must not displace the cached payloads.
            (part,), _ = unpack_views(self._read_stored(index) if entry is None else entry.payload)
            first = stop - len(part)
            chunks.append(part[max(0, start - first) : end - first])
            if stop >= end:
                break

        # A private broker may keep the value in a file instead.
        if not chunks and start < end and self.read_file is not None and id.startswith(f"{FILES}/"):
            chunks.append(self.read_file(name_of(id), start, end - start))

        if len(data := b"".join(chunks)) < end - start:
            raise make_missing_error(id)
        # Reading a value is charged at four times the usual cost per byte.
        self.state.work += 4 * len(data) // BYTES_OF_WORK
        return value.size, data

    def inline_values(self, payload: bytes, entry_indexes: Collection[int], inline_max: int | None = None) -> bytes:
        """Replace the stubs in a reply's payload, which comes from these log entries, by their inline forms.

        A stub stays if its inline form is larger than `inline_max` or `max_message`, or if one of its values is lost.
        """
        # There is nothing to do if inlining is off, or if the payload lacks the bytes that mark a stub.
        if inline_max == 0 or not self.state.values.count or not mentions(payload, MARK):
            return payload

        size_max = min(self.max_message, inline_max or self.max_message)
        # Only the values of an entry were checked. Anybody can put a stub into an error, for example.
        checked_ids = {id for index in entry_indexes for id in self.state.values.get_held(index).ids}
        bodies, headers = unpack_views(payload)
        remaining_bytes = size_max + DELIVERY_BYTES

        for index, body in enumerate(bodies):
            # Inline a stub only if it really refers to large values, so that `size`, the size of its inline form,
            # differs from its own, and if that size is within the limits.
            if is_stub(body) and len(body) != (size := inline_size(body)) <= min(size_max, remaining_bytes):
                pieces = pieces_of(body)
                remaining_bytes = remaining_bytes - size
                with suppress(NotFound):
                    if checked_ids.issuperset([ref.id for ref in refs_in(pieces)]):
                        # Replace each reference with the bytes of its value. If a value is lost, NotFound leaves the
                        # stub as it is.
                        parts = [
                            self.value(piece.id, 0, piece.size)[1] if isinstance(piece, Ref) else piece
                            for piece in pieces
                        ]
                        bodies[index] = b"".join(parts)
        return pack_payload(bodies, headers)


class ReadResult(NamedTuple):
    """The result of a read request: the body of the reply, and its optional payload."""

    body: dict[str, Any]
    payload: bytes | None = None


def build_delivery(
    pieces: list[Piece], payloads: PayloadReader, inline_max: int | None = None, is_leased: bool = False
) -> tuple[list[list[int]], bytes | None]:
    """Build the list of offset ranges and the payload that deliver the messages in `pieces` to a client.

    Each range is [first offset, count, attempt, time of publishing, failures]. The payload is None without messages.

    The messages were chosen by their batch's average size. If they turn out to be larger, the delivery is cut short,
    but it always includes the first message. See `PayloadReader.inline_values` for `inline_max`.
    """
    ranges: list[list[int]] = []
    parts: list[Part] = []
    # The payloads read so far, by log index. All delivered messages may come from one large entry, which should be read
    # only once.
    raws: dict[int, bytes] = {}
    # Adding this to a timestamp of the log gives wall-clock time.
    offset_ms = payloads.state.clock.offset_ms
    remaining_bytes = DELIVERY_BYTES
    readable_bytes = READ_BYTES

    for extent, (start, end, attempt, failures) in pieces:
        entry_index = extent.entry_index
        raw = raws.get(entry_index)
        if raw is None:
            if readable_bytes <= 0:
                break
            raw = raws[entry_index] = payloads(entry_index)
            readable_bytes -= len(raw)

        # Find the headers that the broker adds. A consumer also gets some of the batch's properties as headers.
        extra = extent.extra_headers
        properties = extent.properties
        has_lease_properties = properties is not None and ("tenant" in properties or INCARNATIONS in properties)
        if is_leased and (extra is not None or has_lease_properties):
            extra = _build_lease_headers(extent, payloads)

        # The payload must be cut into messages if only some are delivered, if they get headers, or if it is too large.
        # An extent that is larger than its payload may have large values, which count too.
        count = end - start
        body_index = extent.start + start - extent.first
        must_cut = count < extent.total or extra is not None or len(raw) > remaining_bytes
        bounds = payloads.bounds(entry_index, raw) if must_cut else None
        part = Part(raw, body_index, body_index + count, extent.plain, bounds, extra)
        if must_cut or extent.size > len(raw):
            count, remaining_bytes = _append_fitting(parts, part, extent, payloads, remaining_bytes)
        else:  # The whole payload fits, and is delivered as it is.
            parts.append(part)
            remaining_bytes -= len(raw)

        # Stop after a piece that was cut short.
        if count:
            ranges.append([start, count, attempt, extent.stamp_ms + offset_ms, failures])
        if count < end - start:
            break
    payload = payloads.inline_values(join_payload(parts), raws, inline_max) if parts else None
    return ranges, payload


def _build_lease_headers(extent: Extent, payloads: PayloadReader) -> dict[str, Any] | None:
    """Return the headers that the broker adds to the messages of a batch when they are leased, or None."""
    headers = extent.extra_headers
    if headers is not None and (scheduled := payloads.read_scheduled(extent)):
        headers = {**headers, ZONE: scheduled.zone}

    properties = extent.properties or {}
    if "tenant" in properties:
        headers = {**(headers or {}), TENANT: properties["tenant"]}
    # The incarnations tell the queues of the job's parents from later queues with the same names.
    if INCARNATIONS in properties:
        headers = {**(headers or {}), PARENT_QUEUES: properties[INCARNATIONS]}
    return headers


def _append_fitting(
    parts: list[Part], part: Part, extent: Extent, payloads: PayloadReader, remaining_bytes: int
) -> tuple[int, int]:
    """Append the messages of `part` that fit to `parts`, and return their number and the bytes that then remain.

    If `parts` is empty, at least one message is appended.
    """
    raw, start, end, is_headerless, bounds, extra = part
    count = end - start
    # An extent that is larger than its payload either has large values or was thinned. Charge the large values.
    if extent.size > len(raw) and payloads.state.values.get_held(extent.entry_index).ids:
        # Give up if the messages' share of the extent's size, `extent.size * count / extent.count`, does not fit.
        if parts and extent.size * count > remaining_bytes * extent.count:
            return 0, remaining_bytes
        remaining_bytes -= extent.size * count // extent.count

    if bounds is None:  # The whole payload is delivered uncut.
        parts.append(part)
        return count, remaining_bytes - len(raw)

    # The size of the headers that the broker adds to each message, in bytes.
    added_bytes = 0 if extra is None else len(packb(extra))
    size = bounds.size(start, end) + added_bytes * count
    # Cut the part short if it does not fit. Only the first part of a delivery may exceed the limit, by one message.
    if size > remaining_bytes:
        count = _count_fitting(bounds, start, count, remaining_bytes, added_bytes)
        if not count and parts:
            return 0, remaining_bytes
        count = max(count, 1)
        size = bounds.size(start, start + count) + added_bytes * count
        part = part._replace(end=start + count)

    # Only headers that are stored with the extent, such as dead-letter headers, can differ between its messages.
    if extent.extra_headers is None or extra is None:
        parts.append(part)
    else:
        # Each dead letter gets its own headers, which say where it came from.
        for index in range(start, start + count):
            headers = headers_at(extra, index - extent.start)
            parts.append(Part(raw, index, index + 1, is_headerless, bounds, headers))
    return count, remaining_bytes - size


def _count_fitting(bounds: Bounds, start: int, count: int, size_max: int, added_bytes: int) -> int:
    """Return how many of the `count` messages from index `start` on fit into `size_max` bytes.

    Each message counts with `added_bytes` extra bytes.
    """
    return bisect_right(
        range(1, count + 1), size_max, key=lambda number: bounds.size(start, start + number) + added_bytes * number
    )


def list_omitted(pieces: list[Piece], ranges: list[list[int]]) -> list[tuple[int, int]]:
    """Return the messages that `build_delivery` omitted, as (first, count).

    `ranges` is what `build_delivery` returned.
    """
    first, count, *_ = ranges[-1]
    end = pieces[len(ranges) - 1][1].end
    remainder = [(first + count, end - first - count)] if first + count < end else []
    return remainder + [(span.first, span.end - span.first) for _, span in pieces[len(ranges) :]]
