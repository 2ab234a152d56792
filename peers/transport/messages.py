"""The messages between nodes that do not belong to Raft: identities, members, snapshots and copies of damaged
entries."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Mapping
from typing import NamedTuple

import msgpack

from ..commands import Address
from ..limits import NESTING_MAX
from ..received import unpack

STRANGER, MEMBER, REMOVED = range(3)  # values of IdentityMessage.standing
_POSITION = struct.Struct(">QQQ?")  # what the checksum of a chunk covers besides the payload


class DiskReport(NamedTuple):
    """What every message says about the disk of its sender."""

    number: int  # the disk number
    process: int  # a random number of the process that uses the disk
    opened: int  # the write number of the disk when this process began
    written: int  # and now: it counts the transactions, so it never falls
    room_bytes: int  # how much may still be published there


class IdentityMessage(NamedTuple):
    """How the sender knows the receiver: by the disk number `known`, whose write number was `written` when `process`
    used it (0: not at all yet). `answer`: reply with the same.

    `standing`: what the receiver is by the log of the sender. `founders`: a checksum of the nodes that the sender
    lists, as long as it waits for a new cluster to begin; then 0."""

    sender: int
    known: int
    process: int
    written: int
    answer: bool
    standing: int = MEMBER
    founders: int = 0


class SnapshotChunk(NamedTuple):
    """Piece `number` (from 0) of a snapshot of the state as of entry `index`, whose term is `index_term`.

    A piece has the same content each time it is sent, so a receiver can continue after an interruption.
    """

    term: int
    sender: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody calls
    index_term: int
    number: int
    last: bool  # no piece follows
    checksum: int
    payload: bytes

    @property
    def is_sound(self) -> bool:
        """Whether position and payload are as they were when the piece was made."""
        return self.checksum == _checksum(self.index, self.index_term, self.number, self.last, self.payload)


class SnapshotChunkAck(NamedTuple):
    """The receiver has all pieces before `next`. It does not keep pieces behind a gap."""

    term: int
    sender: int
    index: int  # type: ignore[assignment]
    index_term: int
    next: int


class RequestEntry(NamedTuple):
    """The sender's copy of the committed entry `index` is damaged: asks for a sound one."""

    term: int
    sender: int
    index: int  # type: ignore[assignment]


class EntryCopy(NamedTuple):
    """The committed entry `index` as it is on the sender's disk. `raw` contains its checksum."""

    term: int
    sender: int
    index: int  # type: ignore[assignment]
    raw: bytes


class MemberList(NamedTuple):
    """Who belongs to the cluster since log entry `index`, by the log of the sender. `payload`: the addresses and keys
    of these nodes, see `pack_members`."""

    sender: int
    index: int  # type: ignore[assignment]
    checksum: int
    payload: bytes


def pack_members(sender: int, index: int, addresses: Mapping[int, Address]) -> MemberList:
    payload = msgpack.packb([(node, *address) for node, address in addresses.items()])
    return MemberList(sender, index, zlib.crc32(payload), payload)


def unpack_members(told: MemberList) -> dict[int, Address]:
    """Raises ProtocolError, TypeError or ValueError if the list is damaged."""
    if told.checksum != zlib.crc32(told.payload):
        raise ValueError("the checksum does not match")
    rows = unpack(told.payload, "the list of members", False, NESTING_MAX)
    return {int(node): Address(*map(str, address)) for node, *address in rows}


def make_chunk(
    term: int, sender: int, index: int, index_term: int, number: int, last: bool, payload: bytes
) -> SnapshotChunk:
    """A piece with its checksum."""
    checksum = _checksum(index, index_term, number, last, payload)
    return SnapshotChunk(term, sender, index, index_term, number, last, checksum, payload)


def _checksum(index: int, index_term: int, number: int, last: bool, payload: bytes) -> int:
    return zlib.crc32(payload, zlib.crc32(_POSITION.pack(index, index_term, number, last)))
