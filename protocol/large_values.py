"""The names by which jobs refer to large values. See docs/internals/decisions/0057-large-values.md.

A large value is an immutable string of bytes with the id `OWNER/NAME`. A job names values in two ways:

- A body, a result or a saved value that is too large for a message is replaced by a *stub*. A stub lists pieces, which
  are bytes and references to values. Together they are the original bytes, which are called the inline form.
- The header `VALUES` lists the values that a worker fetches by itself, such as a bundle.

A stub is a msgpack extension, so a reader that does not know it raises an error instead of returning it.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgpack

from ..common.errors import InvalidArgument, NotFound, TooLarge
from ..common.units import size_text
from .buffers import Buffer
from .headers import VALUES

LARGE_BYTES: Final = 128 << 10  # A value of at least this size is stored only once if several calls use it.
PART_BYTES: Final = 1 << 20  # The largest part of a value in one request, reply or log entry.
# A pool gets bodies of up to this size inline, and sends results of up to this size inline. That is faster than parts.
INLINE_BYTES: Final = 4 << 20
FILES: Final = "@file"  # The owner in the ids of the values that a private executor keeps in files.
DIRECTORY: Final = "values"  # The directory with those files, inside the data directory of the private broker.
DRAFT_SUFFIX: Final = ".new"  # The suffix of a file that is being written.
STUB: Final = 86  # The msgpack extension code of a stub ("V" in ASCII).
NEEDLE: Final = VALUES.encode()  # Every payload that names a value contains these bytes.
MARK: Final = bytes([STUB]) + NEEDLE + b"\0"
MARK_OFFSET: Final = 5  # The position of MARK in a stub, after the extension's type byte and length.
MARK_END: Final = MARK_OFFSET + len(MARK)
SEARCHED_BYTES: Final = 256  # Searching this many bytes takes as long as calling `is_stub`.
MISSING: Final = "the broker lacks the large value"  # The start of the error's message. Clients match this text.
# The operations whose replies may have stubs if the request has the argument `inline_max`.
OPS_WITH_STUBS: Final = frozenset({"job_result", "call", "outcomes", "job_saved"})
ID: Final = re.compile(r"[^/ ]{1,230}/[0-9a-f]{32}")


class Ref(NamedTuple):
    """A reference to a value."""

    id: str
    size: int


type Piece = bytes | Ref


class InPieces(NamedTuple):
    """A packed result that has not been joined. If it is stored, `buffers` become the value."""

    buffers: list[Buffer]
    head: bytes = b""
    tail: bytes = b""

    @classmethod
    def of_bytes(cls, buffers: list[Buffer], tail: bytes = b"") -> InPieces:
        """Return the packed form of the bytes that consist of `buffers` and `tail`.

        Above 4 GiB, the header is not valid msgpack, but such a result is only ever read through its value.
        """
        return cls(buffers, cls.pack_header(sum(map(len, buffers)) + len(tail)), tail)

    @staticmethod
    def pack_header(size: int) -> bytes:
        """Return the five bytes that precede this many bytes in their packed form."""
        return b"\xc6" + min(size, 2**32 - 1).to_bytes(4, "big")


def is_stub(data: Buffer) -> bool:
    return data[MARK_OFFSET:MARK_END] == MARK


def pack_stub(pieces: Iterable[Piece]) -> bytes:
    """Return the stub whose inline form consists of these pieces."""
    data: bytes = MARK + msgpack.packb([piece for piece in pieces if piece])
    return b"\xc9" + (len(data) - 1).to_bytes(4, "big") + data


def pieces_of(stub: Buffer) -> list[Piece]:
    """Return the pieces of a stub. Raises InvalidArgument if it is malformed."""
    try:
        # After MARK comes a msgpack list, whose items are either bytes or [id, size].
        pieces = [piece if type(piece) is bytes else Ref(*piece) for piece in msgpack.unpackb(stub[MARK_END:])]
        refs = refs_in(pieces)
        # A valid stub has at least one reference, and all references are well-formed.
        if refs and all(ID.fullmatch(id) and type(size) is int and size > 0 for id, size in refs):
            return pieces
    except ValueError, TypeError, msgpack.UnpackException:
        pass
    raise InvalidArgument("a body starts like the stub of a large value, but is not one", "send other bytes")


def refs_in(pieces: Iterable[Piece]) -> list[Ref]:
    return [piece for piece in pieces if isinstance(piece, Ref)]


def size_of(pieces: Sequence[Piece]) -> int:
    """Return the size of the inline form of these pieces."""
    return sum([piece.size if isinstance(piece, Ref) else len(piece) for piece in pieces])


def inline_size(data: Buffer) -> int:
    """Return the size of a body or, if it is a stub, the size of its inline form."""
    try:
        return size_of(pieces_of(data)) if data[MARK_OFFSET:MARK_END] == MARK else len(data)
    except InvalidArgument:  # An earlier release has stored these bytes.
        return len(data)


def total_inline_size(bodies: Sequence[Buffer]) -> int:
    """Return the sum of `inline_size`."""
    return sum(map(inline_size, bodies)) if may_have_stubs(bodies) else sum(map(len, bodies))


def may_have_stubs(bodies: Sequence[Buffer]) -> bool:
    """Return False if none of the bodies is a stub. For many small bodies, one search saves a call for each."""
    if sum(map(len, bodies)) < SEARCHED_BYTES * len(bodies):
        return MARK in b"".join(bodies)
    return any(map(is_stub, bodies))


def ids_in(data: bytes) -> list[str]:
    """Return the ids of the values that a body names, which is none unless it is a stub."""
    try:
        return [ref.id for ref in refs_in(pieces_of(data))] if is_stub(data) else []
    except InvalidArgument:
        return []


def read_header_ids(headers: Mapping[str, Any] | None) -> list[str]:
    """Return the ids in a job's header VALUES."""
    header = headers.get(VALUES) if headers else None
    return header.split() if type(header) is str else []


def name_of(id: str) -> str:
    """Return the part of an id that follows the owner."""
    return id[-32:]


def make_missing_error(id: str) -> NotFound:
    return NotFound(f"{MISSING} {id}", "it was deleted, or lost in a restore or a repair: submit the job again")


def make_too_large_error(subject: str, size: int, limit: int) -> TooLarge:
    return TooLarge(
        f"{subject} has {size} bytes, but the broker's limit is {limit} ({size_text(limit)})",
        "write the data to a file and send its path, or raise [storage] max_value, which follows a lowered max_message",
    )
