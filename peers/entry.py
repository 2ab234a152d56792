"""The entries of the replicated log, their checksummed disk format, and Raft's persistent state."""

import struct
from typing import Any, NamedTuple

import msgpack
from msgpack import Packer
from zlib_ng.zlib_ng import crc32  # It computes the same checksums as zlib, ten times as fast.

from ..protocol.users.audit import Act
from .commands import CODES, KINDS, WITH_LATE_FIELD, Command, Noop

_CHECKSUM = struct.Struct(">I")
_HEADER = struct.Struct(">QQI")  # A log entry's fixed header: the term, stamp_ms, and the length of the msgpack part.
# The fields of _HEADER preceded by the entry's index, which is checksummed but not stored.
_INDEXED_HEADER = struct.Struct(">QQQI")
_HEADER_BYTES = _CHECKSUM.size + _HEADER.size


class CorruptEntry(Exception):
    """A log entry on disk is damaged. It is never served: the node stops and reports the entry's index."""

    def __init__(self, index: int, problem: str) -> None:
        super().__init__(f"log entry {index} is corrupt: {problem}")
        self.index = index


class UnknownCommand(CorruptEntry):
    """A log entry holds an unknown command, probably because a later version wrote it."""


class HardState(NamedTuple):
    """The Raft state that a node must persist: its current term, and the node that it voted for in that term."""

    term: int
    vote: int


class Entry(NamedTuple):
    """One entry of the replicated log.

    `stamp_ms` is the primary's time. `session` is 0 if the node itself issued the command. `request_crc` is the
    checksum of the client's request, or 0 if there is none. `act` says who requested the command, if it belongs in the
    audit log. `once` is the id that deduplicates the request across sessions, or "". `values` lists the large values
    that the payload names, which the entry holds for as long as it is needed.
    """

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
    values: tuple[str, ...] = ()


def encode(entry: Entry) -> bytes:
    """Return the entry in its disk format, which starts with the checksum."""
    command = entry.command
    code = CODES[type(command)]
    # Some commands have gained a last field. The stored format omits it if it is empty.
    if code in WITH_LATE_FIELD and not command[-1]:
        command = command[:-1]

    fields: tuple[Any, ...] = (entry.session, entry.sequence, code, command, entry.request_crc)
    # The optional fields are stored by position, up to the last one that is set.
    if entry.values:
        fields += (entry.act, entry.once, entry.values)
    elif entry.act is not None or entry.once:
        fields += (entry.act, entry.once) if entry.once else (entry.act,)

    packed_fields = Packer().pack(fields)
    prefix = _INDEXED_HEADER.pack(entry.index, entry.term, entry.stamp_ms, len(packed_fields)) + packed_fields
    checksum = crc32(entry.payload, crc32(prefix))
    # Leave out the first 8 bytes, the index, which is checksummed but not stored.
    return b"".join((_CHECKSUM.pack(checksum), prefix[8:], entry.payload))


def verify(index: int, raw: bytes | memoryview) -> None:
    """Check an encoded entry against its checksum, and raise CorruptEntry if it is damaged."""
    if not raw:
        raise CorruptEntry(index, "its record in the journal is damaged, or all its bytes are gone")
    if len(raw) < _HEADER_BYTES:
        raise CorruptEntry(index, f"it has {len(raw)} bytes, less than its fixed header")

    # The checksum covers the entry's index and all bytes after the checksum itself.
    actual_checksum = crc32(memoryview(raw)[_CHECKSUM.size :], crc32(index.to_bytes(8, "big")))
    if actual_checksum != _CHECKSUM.unpack_from(raw)[0]:
        raise CorruptEntry(index, "the checksum does not match")


def payload_of(index: int, raw: bytes | memoryview) -> bytes:
    """Return a copy of the payload of an encoded entry. Raises CorruptEntry if the entry is damaged."""
    verify(index, raw)
    return bytes(raw[_HEADER_BYTES + _HEADER.unpack_from(raw, _CHECKSUM.size)[2] :])


def payload_start(raw: bytes) -> int:
    """Return where the payload of an encoded entry starts, without verifying the entry."""
    return _HEADER_BYTES + int.from_bytes(raw[_HEADER_BYTES - 4 : _HEADER_BYTES], "big")


def encode_thinned(index: int, raw: bytes, payload: bytes, applied: int) -> bytes:
    """Encode the entry `raw` with a payload that has only what the checkpoint at `applied` needs.

    The entry is never applied again. So its command becomes `Noop`, and its sequence number holds `applied`.
    """
    term, stamp_ms, _ = _HEADER.unpack_from(raw, _CHECKSUM.size)
    return encode(Entry(index, term, stamp_ms, 0, applied, Noop(), payload))


def get_thinning_index(entry: Entry) -> int:
    """Return the log index of the checkpoint for which an entry was thinned, or 0 if the entry is whole."""
    return entry.sequence if type(entry.command) is Noop and not entry.session else 0


def decode(index: int, raw: bytes) -> Entry:
    """Decode an entry from its disk format. Raises CorruptEntry if the entry is damaged."""
    verify(index, raw)
    term, stamp_ms, length = _HEADER.unpack_from(raw, _CHECKSUM.size)
    end = _HEADER_BYTES + length

    # The trailing fields are optional: disk format 5 has no request checksum, and most entries lack the others too.
    session, sequence, code, fields, *optional_fields = msgpack.unpackb(raw[_HEADER_BYTES:end], use_list=False)
    try:
        command = KINDS[code](*fields)
    except KeyError, TypeError:
        problem = f"command {code} ({len(fields)} fields) is unknown: was it written by a newer version?"
        raise UnknownCommand(index, problem) from None

    # The optional fields are `request_crc`, `act`, `once` and `values`. `act` is stored as a plain tuple.
    if len(optional_fields) > 1 and optional_fields[1] is not None:
        optional_fields[1] = Act(*optional_fields[1])
    return Entry(index, term, stamp_ms, session, sequence, command, raw[end:], *optional_fields)
