"""Replaces large bodies by stubs before they are sent, and stubs by their inline forms when they arrive.

A *stub* is a short body that refers to large values, which the broker stores separately. The *inline form* is the
original body, with the values in place. A client *claims* a value, so that the broker keeps it until a job names it.
"""

import io
import zlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from hashlib import sha256
from itertools import pairwise
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import msgpack

from ...common.errors import NotFound
from ...protocol.buffers import find_item_bounds, read_container_header
from ...protocol.large_values import (
    FILES,
    Piece,
    Ref,
    is_stub,
    make_too_large_error,
    name_of,
    pack_stub,
    pieces_of,
    refs_in,
)
from ..connection.operations import fetch_saved_value
from ..connection.steps import Steps
from . import parts
from .files import UNCHECKED, Files

if TYPE_CHECKING:  # Worker processes must not import ZeroMQ before they need it.
    from ..connection.base_connection import BaseConnection


LARGE_VALUE_BYTES: Final = 1 << 20  # An argument of at least this size is a value of its own, which jobs can share.
ITEMS_MAX: Final = 256  # A longer list or dictionary is one value, whatever it contains.
DEPTH: Final = 2  # The arguments of a function are two levels below the top of the body.


def stub_threshold(connection: BaseConnection) -> int:
    """Return the size from which a body is sent as a stub."""
    return min(LARGE_VALUE_BYTES, connection.session.max_message * 3 // 4)


def with_stubs[T](
    connection: BaseConnection, queue: str, bodies: list[bytes], steps: Callable[[list[bytes]], Steps[T]]
) -> Steps[T]:
    """Store the large arguments in these bodies, and then run `steps` with the bodies to send. Raises TooLarge.

    Each large body is replaced by a stub. Its values stay claimed until `steps` has finished.
    """
    threshold = stub_threshold(connection)
    session = connection.session
    # The bodies are sent unchanged if the broker has not told its limits yet, is an executor's private broker, or all
    # are small.
    if not session.max_body or session.files or (longest := max(map(len, bodies), default=0)) < threshold:
        return (yield from steps(bodies))
    if longest > session.max_body:
        raise make_too_large_error("a job", longest, session.max_body)

    user = yield from parts.user_of(connection)
    claimed = dict[str, None]()  # the ids of the values that have been sent, as an ordered set
    bodies_to_send = list[bytes]()
    try:
        for body in bodies:
            # The pieces of the stub are a `Ref` for each large item, and the bytes between the items.
            pieces: list[Piece] = []
            if len(body) >= threshold and not is_stub(body):
                for item, is_large in split_body(body, threshold):
                    # The id is a hash of the contents, so a value that several jobs share is sent only once.
                    ref = Ref(f"{user}/{sha256(item).hexdigest()[:32]}", len(item)) if is_large else None
                    if ref is not None and ref.id not in claimed:
                        parts.count_claim(connection, ref.id)
                        claimed[ref.id] = None
                        yield from parts.send(connection, {"queue": queue, "id": ref.id, "size": ref.size}, [item])
                    pieces.append(ref or bytes(item))
            bodies_to_send.append(pack_stub(pieces) if pieces else body)
        return (yield from steps(bodies_to_send))
    finally:
        parts.release(connection, claimed)


def split_body(body: bytes, threshold: int) -> Iterator[tuple[memoryview, bool]]:
    """Cut a body into large items and the bytes between them, and yield (piece, whether it is a large item).

    The bytes between the large items are fewer than `threshold` together.
    """
    view = memoryview(body)
    position = 0
    try:
        spans = _find_large_spans(view, 0, len(body), threshold, DEPTH)
    except ValueError, msgpack.UnpackException:  # A body may be any bytes.
        spans = [(0, len(body))]

    for start, end in spans:
        yield view[position:start], False
        yield view[start:end], True
        position = end
    yield view[position:], False


def _find_large_spans(view: memoryview, start: int, end: int, threshold: int, depth: int) -> list[tuple[int, int]]:
    """Return (start, end) for each large item inside the MessagePack item [start, end), or for that item itself.

    An item is large from `threshold` bytes on. Lists and dictionaries are searched `depth` levels deep.
    """
    spans = list[tuple[int, int]]()
    count, first = read_container_header(view, start)
    if depth and count <= ITEMS_MAX:
        for item_start, item_end in pairwise(find_item_bounds(view, first, count)):
            if item_end - item_start >= threshold:
                spans += _find_large_spans(view, item_start, item_end, threshold, depth - 1)

    # If what remains without the large items is still large, the whole item becomes one value.
    if end - start - sum([item_end - item_start for item_start, item_end in spans]) < threshold:
        return spans
    return [(start, end)]


def read_inline(queue: str, offset: int, data: bytes) -> Steps[bytes]:
    """Return a job's body, result or saved value with the large values downloaded and in place.

    Data that is not a stub is returned unchanged. Raises NotFound or PermissionDenied.
    """
    if not is_stub(data):
        return data

    file = io.BytesIO()
    for piece in pieces_of(data):
        if not isinstance(piece, Ref):
            file.write(piece)
            continue
        start = file.tell()
        yield from parts.read(queue, offset, piece.id, piece.size, file.write)
        # A value from an executor's files has its checksum at the start of its name, unless it is UNCHECKED.
        if piece.id.startswith(f"{FILES}/") and not (name := name_of(piece.id)).startswith(UNCHECKED):
            with file.getbuffer() as view:
                if not name.startswith(f"{zlib.crc32(view[start:]):08x}"):
                    raise NotFound(f"the file {name} of job {queue}/{offset} is damaged", "delete the file")
    return file.getvalue()


def read_saved_inline(queue: str, offset: int, name: str) -> Steps[bytes | None]:
    """Return the packed value that a job has saved under this name, or None."""
    data = yield from fetch_saved_value(queue, offset, name)
    while data is not None:
        try:
            return (yield from read_inline(queue, offset, data))
        except NotFound:  # The job may have replaced the value during the download.
            # If the saved value is unchanged, the error has another cause. Otherwise download the new value.
            if data == (data := (yield from fetch_saved_value(queue, offset, name))):
                raise
    return None


def open_pickle(
    run: Callable[..., Any], files: Files | None, queue: str, offset: int, stub: bytes, is_old: bool
) -> BinaryIO:
    """Return a file from which the pickled result of a call can be loaded without a copy. Raises NotFound.

    `stub` refers to the pickle, which is either in the broker or in one of the executor's `files`. `run` calls a
    function and runs the steps that it returns, here to download the pickle. If `is_old`, a file is compared with its
    checksum first.
    """
    # The stub of a result refers to a single value, which is the pickle.
    ref = refs_in(pieces_of(stub))[0]
    if files is None or not ref.id.startswith(f"{FILES}/"):
        return io.BufferedReader(_ValueReader(run, queue, offset, ref))
    if not files.has(ref.id, ref.size):
        raise NotFound(f"the result of job {queue}/{offset} has been deleted from {files.directory}")
    if is_old:
        files.verify(ref.id)
    return io.BufferedReader(io.FileIO(files.path_of(ref.id)))


class _ValueReader(io.RawIOBase):
    """A file that reads a value from the broker part by part."""

    def __init__(self, run: Callable[..., Any], queue: str, offset: int, ref: Ref) -> None:
        self._parts = self._read(run, queue, offset, ref)
        self._part = memoryview(b"")

    @staticmethod
    def _read(run: Callable[..., tuple[int, Sequence[bytes]]], queue: str, offset: int, ref: Ref) -> Iterator[bytes]:
        start = 0
        while start < ref.size:
            next_parts = run(partial(parts.read_next_parts, queue, offset, ref.id, start, ref.size))[1]
            start += parts.size_of(next_parts)
            yield from next_parts

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        part = self._part or memoryview(next(self._parts, b""))
        count = min(len(buffer), len(part))
        buffer[:count], self._part = part[:count], part[count:]
        return count
