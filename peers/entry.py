"""The replicated log: entries with a checksum, and hard state."""

from __future__ import annotations

import struct
import zlib
from typing import Any, NamedTuple

import msgpack
from msgpack import Packer

from .commands import CODES, KINDS, Command
from .users.audit import Act

_CHECK = struct.Struct(">I")
_FRONT = struct.Struct(">QQI")  # term, stamp_ms, length of the head
_CHECKED = struct.Struct(">QQQI")  # the index, (covered by the checksum, not in the value) and the front
_HEAD = _CHECK.size + _FRONT.size


class CorruptEntry(Exception):
    """An entry on disk is not what was written. It is never served: the node stops and says which one it is."""

    def __init__(self, index: int, what: str) -> None:
        super().__init__(f"log entry {index} is corrupt: {what}")
        self.index = index


class UnknownCommand(CorruptEntry):
    """An entry was written by a later version."""


class HardState(NamedTuple):
    """What a node must not forget: the term it has seen, and whom it voted for in it."""

    term: int
    vote: int


class Entry(NamedTuple):
    """One place in the log. `stamp_ms` is the primary's time; `session` 0 means: by the node itself. `request_crc`:
    the checksum of the client's request, 0 if there is none. `act`: who has asked for the command, if that is to be
    recorded in the audit log. `once`: the id under which the client repeats the request in any session, or ""."""

    index: int  # type: ignore[assignment]
    term: int
    stamp_ms: int
    session: int
    sequence: int
    command: Command
    payload: bytes
    request_crc: int = 0
    act: Act | None = None
    once: str = ""


def encode(entry: Entry) -> bytes:
    """The entry as it lies on disk, checksum first."""
    command = entry.command
    fields: tuple[Any, ...] = (entry.session, entry.sequence, CODES[type(command)], command, entry.request_crc)
    if entry.act is not None or entry.once:
        fields += (entry.act, entry.once) if entry.once else (entry.act,)
    head = Packer().pack(fields)
    front = _CHECKED.pack(entry.index, entry.term, entry.stamp_ms, len(head)) + head
    check = zlib.crc32(entry.payload, zlib.crc32(front))
    return b"".join((_CHECK.pack(check), front[8:], entry.payload))


def verify(index: int, raw: bytes) -> None:
    """Raises CorruptEntry if a single bit is not as it was written."""
    if not raw:
        raise CorruptEntry(index, "its record in the journal is damaged, or all its bytes are gone")
    if len(raw) < _HEAD:
        raise CorruptEntry(index, f"it has {len(raw)} bytes, less than its front")
    if zlib.crc32(memoryview(raw)[_CHECK.size :], zlib.crc32(index.to_bytes(8, "big"))) != _CHECK.unpack_from(raw)[0]:
        raise CorruptEntry(index, "the checksum does not match")


def payload_of(index: int, raw: bytes) -> bytes:
    """The payload of the entry alone. Raises CorruptEntry."""
    verify(index, raw)
    return raw[_HEAD + _FRONT.unpack_from(raw, _CHECK.size)[2] :]


def decode(index: int, raw: bytes) -> Entry:
    """The entry out of its bytes. Raises CorruptEntry."""
    verify(index, raw)
    term, stamp_ms, length = _FRONT.unpack_from(raw, _CHECK.size)
    end = _HEAD + length
    # Entries of disk format 5 have no checksum of the request, and most others neither act nor `once`.
    session, sequence, code, fields, *more = msgpack.unpackb(raw[_HEAD:end], use_list=False)
    try:
        command = KINDS[code](*fields)
    except (KeyError, TypeError):
        what = f"command {code} ({len(fields)} fields) is unknown: was it written by a newer version?"
        raise UnknownCommand(index, what) from None
    if len(more) > 1 and more[1] is not None:
        more[1] = Act(*more[1])
    return Entry(index, term, stamp_ms, session, sequence, command, raw[end:], *more)
