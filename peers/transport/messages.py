"""The non-Raft messages between nodes: identities, member lists, snapshots, and copies of damaged entries."""

import struct
import zlib
from collections.abc import Mapping
from typing import NamedTuple

import msgpack

from ...protocol.limits import NESTING_MAX
from ...protocol.received import unpack
from ..node_address import Address

# The values of IdentityMessage.standing: whether the sender counts the receiver as a member.
STRANGER, MEMBER, REMOVED = range(3)
_POSITION = struct.Struct(">QQQ?")  # The fields that a snapshot chunk's checksum covers in addition to its payload.


class DiskReport(NamedTuple):
    """The state of the sender's disk, which is included in every message between nodes."""

    number: int  # The random number that identifies the data directory.
    process: int  # A random id of the process that is using the disk.
    opened: int  # The disk's transaction count when this process started.
    written: int  # The disk's current transaction count, which never decreases.
    room_bytes: int  # How many more bytes may be published before the disk counts as full.


class IdentityMessage(NamedTuple):
    """A message in which one node tells another node what it knows about that node's disk and membership.

    `known` is the random id of the receiver's disk. `written` is the latest count of disk transactions that the sender
    has seen from the receiver, and `process` is the process that reported that count. All three are 0 if unknown.
    `answer` asks for an IdentityMessage in return.

    `standing` is the receiver's membership status according to the sender's log. `founders` is a checksum of the
    sender's node list while it waits for a new replicated broker to form, and 0 afterwards.
    """

    sender: int
    known: int
    process: int
    written: int
    answer: bool
    standing: int = MEMBER
    founders: int = 0


class SnapshotChunk(NamedTuple):
    """Chunk `number` (from 0) of a snapshot of the state as of entry `index`, whose term is `index_term`.

    A chunk has the same content each time it is sent, so a receiver can resume after an interruption.
    """

    term: int
    sender: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody calls
    index_term: int
    number: int
    last: bool  # Whether this is the final chunk.
    checksum: int
    payload: bytes

    @property
    def is_sound(self) -> bool:
        """Return whether the chunk's position and payload match its checksum."""
        return self.checksum == _checksum(self.index, self.index_term, self.number, self.last, self.payload)


class SnapshotChunkAck(NamedTuple):
    """Confirms that the receiver has all snapshot chunks before `next`. It discards chunks after a gap."""

    term: int
    sender: int
    index: int  # type: ignore[assignment]
    index_term: int
    next: int


class RequestEntry(NamedTuple):
    """Requests an intact copy of the committed entry `index`, because the sender's copy is damaged."""

    term: int
    sender: int
    index: int  # type: ignore[assignment]


class EntryCopy(NamedTuple):
    """The committed entry `index` as stored on the sender's disk. `raw` includes its checksum."""

    term: int
    sender: int
    index: int  # type: ignore[assignment]
    raw: bytes


class ThinnedCopy(NamedTuple):
    """Like `EntryCopy`, for an entry that lacks released bodies. `commit` is the sender's last committed entry."""

    term: int
    sender: int
    index: int  # type: ignore[assignment]
    commit: int
    commit_term: int
    raw: bytes


class MemberList(NamedTuple):
    """The nodes of the replicated broker as of log entry `index`, according to the sender's log.

    `payload` holds their addresses and keys (see `pack_members`).
    """

    sender: int
    index: int  # type: ignore[assignment]
    checksum: int
    payload: bytes


def pack_members(sender: int, index: int, addresses: Mapping[int, Address]) -> MemberList:
    payload = msgpack.packb([(node, *address) for node, address in addresses.items()])
    return MemberList(sender, index, zlib.crc32(payload), payload)


def unpack_members(member_list: MemberList) -> dict[int, Address]:
    """Return the addresses in a MemberList. Raises ProtocolError, TypeError or ValueError if it is damaged."""
    if member_list.checksum != zlib.crc32(member_list.payload):
        raise ValueError("the checksum does not match")
    rows = unpack(member_list.payload, "the list of members", False, NESTING_MAX)
    return {int(node): Address(*map(str, address)) for node, *address in rows}


def make_chunk(
    term: int, sender: int, index: int, index_term: int, number: int, last: bool, payload: bytes
) -> SnapshotChunk:
    """Return a snapshot chunk with its checksum filled in."""
    checksum = _checksum(index, index_term, number, last, payload)
    return SnapshotChunk(term, sender, index, index_term, number, last, checksum, payload)


def _checksum(index: int, index_term: int, number: int, last: bool, payload: bytes) -> int:
    return zlib.crc32(payload, zlib.crc32(_POSITION.pack(index, index_term, number, last)))
