"""Encodes the messages between nodes as ZeroMQ frames, and decodes and validates incoming frames.

    "PP2", header, small entries, large entry, large entry, ...

The header is the msgpack list [cluster, sender, disk, kind, [message fields], [entry sizes]], where `disk` is a
DiskReport. Entries are encoded as on disk, with their checksum. All entries below SMALL_BYTES share one frame, because
a separate frame would cost more time than copying the entry.

libzmq encrypts a whole frame before it sends any of it, and serves no other connection meanwhile. So from protocol 7
on, frames are cut into pieces of FRAME_BYTES. Such a message starts with "PP3", which older nodes report as foreign.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, get_type_hints

import msgpack

from ...common.errors import PenstockError
from ...protocol.limits import NESTING_MAX
from ...protocol.received import unpack
from ..entry import CorruptEntry, Entry, UnknownCommand, decode, encode, verify
from ..raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    FetchEntries,
    NodeProtocol,
    RaftMessage,
    RequestVote,
    RequestVoteResponse,
    StaleTerm,
    TimeoutNow,
)
from .messages import (
    DiskReport,
    EntryCopy,
    IdentityMessage,
    MemberList,
    RequestEntry,
    SnapshotChunk,
    SnapshotChunkAck,
    ThinnedCopy,
    unpack_members,
)

MAGIC = b"PP2"
MAGIC_OF_CUT = b"PP3"
SMALL_BYTES = 4096
FRAME_BYTES = 256 << 10
NUMBER_MAX = 2**63 - 1
# The largest header in bytes, enough to list the sizes of 200,000 log entries. A larger header could take seconds to
# decode.
HEADER_MAX = 1 << 20

PeerMessage = RaftMessage | SnapshotChunk | SnapshotChunkAck | RequestEntry | EntryCopy | ThinnedCopy | MemberList
AnyMessage = PeerMessage | IdentityMessage  # The transport handles identity messages itself.
Encode = Callable[[Entry], bytes]

KINDS: dict[int, type[Any]] = {
    1: AppendEntries,
    2: AppendEntriesResponse,
    3: FetchEntries,
    4: StaleTerm,
    5: RequestVote,
    6: RequestVoteResponse,
    7: TimeoutNow,
    8: SnapshotChunk,
    9: SnapshotChunkAck,
    10: RequestEntry,
    11: EntryCopy,
    12: IdentityMessage,
    13: NodeProtocol,
    14: MemberList,
    15: ThinnedCopy,
}
CODES: dict[type[Any], int] = {kind: code for code, kind in KINDS.items()}
ENTRIES_TYPE = tuple[Entry, ...]
REPORT_TYPES = (int,) * len(DiskReport._fields)


class BadFrames(Exception):
    """The received frames are damaged, or are not a message from a node."""


class ForeignFrames(BadFrames):
    """The received frames come from another program, or from an incompatible version of Penstock."""


class MessageShape(NamedTuple):
    """How the fields of a message type are encoded.

    `types` are the types of the fields in the header. `entries` and `payload` are the indexes of fields that are sent
    in separate frames, or None.
    """

    types: tuple[type, ...]
    entries: int | None
    payload: int | None


class Header(NamedTuple):
    """The header of a message, which identifies the sender and describes the other frames."""

    cluster: str
    sender: int
    disk: DiskReport
    code: int
    fields: tuple[Any, ...]
    sizes: tuple[int, ...]


def _derive_shape(kind: type[Any]) -> MessageShape:
    hints = list(get_type_hints(kind).values())
    entries = hints.index(ENTRIES_TYPE) if ENTRIES_TYPE in hints else None
    payload = hints.index(bytes) if bytes in hints else None
    return MessageShape(tuple(hint for hint in hints if hint in (int, bool)), entries, payload)


SHAPES = {code: _derive_shape(kind) for code, kind in KINDS.items()}


def encode_message(message: AnyMessage, cluster: str, disk: DiskReport, encode: Encode = encode) -> list[bytes]:
    """Return the frames of one message. `disk` describes the sender's disk, and `encode` encodes a log entry."""
    code = CODES[type(message)]
    shape = SHAPES[code]
    fields: list[Any] = list(message)

    # Move the entries or the payload out of the fields, into frames after the header. The small entries share the first
    # of these frames, and each large entry gets its own.
    sizes: list[int] = []
    tail: list[bytes] = []
    if shape.entries is not None and (entries := fields.pop(shape.entries)):
        raws = [encode(entry) for entry in entries]
        sizes = [len(raw) for raw in raws]
        tail = [
            b"".join([raw for raw in raws if len(raw) < SMALL_BYTES]),
            *(raw for raw in raws if len(raw) >= SMALL_BYTES),
        ]
    elif shape.payload is not None:
        tail = [fields.pop(shape.payload)]

    return [MAGIC, msgpack.packb((cluster, message.sender, disk, code, fields, sizes)), *tail]


def cut_frames(frames: list[bytes]) -> list[bytes]:
    """Cut a message's large frames into pieces, without copying them. An empty frame follows the pieces of each."""
    # The first two frames, the magic bytes and the header, are never cut.
    if all(len(frame) <= FRAME_BYTES for frame in frames[2:]):
        return frames
    pieces: list[Any] = [MAGIC_OF_CUT, frames[1]]
    for frame in frames[2:]:
        view = memoryview(frame)
        pieces += [view[position : position + FRAME_BYTES] for position in range(0, len(view), FRAME_BYTES)]
        pieces.append(b"")
    return pieces


def join_frames(pieces: list[bytes]) -> list[bytes]:
    """Undo `cut_frames`, or return the frames unchanged if they were not cut.

    Raises BadFrames if the last frame is incomplete.
    """
    if not pieces or pieces[0] != MAGIC_OF_CUT:
        return pieces
    # After the magic bytes and the header, each empty piece marks the end of a frame.
    frames = [MAGIC, *pieces[1:2]]
    start = 2
    for end in range(2, len(pieces)):
        if not pieces[end]:
            frames.append(b"".join(pieces[start:end]))
            start = end + 1
    if start != len(pieces):
        raise BadFrames("the pieces of a frame have no end")
    return frames


def read_header(frames: Sequence[bytes]) -> Header:
    """Decode only the header, so that the sender can be checked first. Raises BadFrames if it is invalid."""
    if not frames or frames[0] != MAGIC:
        raise ForeignFrames(f"the first frame is not {MAGIC!r}")
    if len(frames) > 1 and len(frames[1]) > HEADER_MAX:
        raise BadFrames(f"the header has {len(frames[1])} bytes")

    try:
        # The argument False makes msgpack arrays decode as tuples.
        header = Header(*unpack(frames[1], "the header", False, NESTING_MAX))
    except Exception as error:  # This includes the TypeError for a wrong number of fields.
        raise BadFrames(f"the header cannot be decoded: {type(error).__name__}") from error

    if tuple(map(type, header)) != (str, int, tuple, int, tuple, tuple) or header.code not in KINDS:
        raise BadFrames("the header has other fields")
    if tuple(map(type, header.disk)) != REPORT_TYPES:
        raise BadFrames("the report about the disk has other fields")

    disk = DiskReport(*header.disk)
    if not (0 < header.sender <= NUMBER_MAX and disk.number > 0 and min(disk) >= 0 and max(disk) <= NUMBER_MAX):
        raise BadFrames("sender or disk are out of range")
    return header._replace(disk=disk)


def decode_message(header: Header, frames: Sequence[bytes]) -> tuple[AnyMessage, list[bytes]]:
    """Return the decoded message and the raw bytes of its entries. Raises BadFrames if anything is damaged."""
    types, entries_index, payload_index = SHAPES[header.code]
    fields = list(header.fields)
    if tuple(map(type, fields)) != types or min(fields) < 0 or max(fields) > NUMBER_MAX:
        raise BadFrames("the fields of the message are of other types or out of range")

    # The entries or the payload travel in the frames after the header. Put them back among the fields. The entries get
    # a placeholder, because decoding them needs the other fields.
    raws: list[bytes] = []
    if entries_index is not None:
        raws = _split_entries(header.sizes, frames[2:])
        fields.insert(entries_index, ())
    elif payload_index is not None:
        if len(frames) != 3:
            raise BadFrames(f"{len(frames)} frames instead of 3")
        fields.insert(payload_index, frames[2])
    elif len(frames) != 2:
        raise BadFrames(f"{len(frames)} frames instead of 2")

    message = KINDS[header.code](*fields)
    if message.sender != header.sender:
        raise BadFrames(f"node {header.sender} sent a message of node {message.sender}")

    # Decode or verify the contents of the message types that carry data.
    if type(message) is AppendEntries:
        return message._replace(entries=_decode_entries(message, raws)), raws
    if type(message) is SnapshotChunk and not message.is_sound:
        raise BadFrames(f"the checksum of piece {message.number} does not match")
    if type(message) is MemberList:
        try:
            unpack_members(message)
        except (PenstockError, TypeError, ValueError) as error:
            raise BadFrames(f"the list of members is invalid: {error}") from error
    if type(message) is EntryCopy or type(message) is ThinnedCopy:
        try:
            verify(message.index, message.raw)
        except CorruptEntry as error:
            raise BadFrames(str(error)) from error
    return message, raws


def _split_entries(sizes: tuple[Any, ...], tail: Sequence[bytes]) -> list[bytes]:
    """Split the frames after the header into the raw bytes of each entry. Raises BadFrames if `sizes` does not fit.

    The first frame holds all small entries, and each further frame holds one large entry.
    """
    if not sizes and not tail:
        return []
    if {*map(type, sizes)} != {int} or min(sizes) < 0:
        raise BadFrames("the sizes of the entries are not numbers")

    small_frame = tail[0] if tail else b""
    large_frames = iter(tail[1:])
    position = 0
    raws: list[bytes] = []
    for size in sizes:
        if size < SMALL_BYTES:
            raws.append(small_frame[position : position + size])
            position += size
        else:
            raws.append(next(large_frames, b""))

    # All frames must be used up, and no entry may be shorter or longer than announced.
    if position != len(small_frame) or next(large_frames, None) is not None or sum(map(len, raws)) != sum(sizes):
        raise BadFrames("the entries are of other sizes than the header says")
    return raws


def _decode_entries(append: AppendEntries, raws: Sequence[bytes]) -> tuple[Entry, ...]:
    """Decode and return the log entries of an AppendEntries message.

    Raises BadFrames if a checksum is wrong, or if the entries' terms decrease or exceed the primary's term.
    """
    index = append.prev_index
    term = append.prev_term
    entries: list[Entry] = []
    for raw in raws:
        index += 1
        try:
            entry = decode(index, raw)
        except UnknownCommand as error:
            raise ForeignFrames(str(error)) from error
        except Exception as error:  # CorruptEntry, or a command with unexpected fields.
            raise BadFrames(f"entry {index}: {error}") from error
        if not term <= entry.term <= append.term:
            raise BadFrames(f"entry {index} has the term {entry.term}, outside of {term} to {append.term}")
        term = entry.term
        entries.append(entry)
    return tuple(entries)
