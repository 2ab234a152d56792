"""The files in which a private executor keeps large values. Its broker deletes them when nothing needs them.

A private executor is one that runs a broker of its own. A study is a directory in which such a broker keeps its calls
and results for later runs. In a study, a file is flushed before a job names it, and its name starts with its checksum.
"""

import errno
import mmap
import os
import shutil
import weakref
import zlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ...common.durable_file import sync_folder
from ...common.errors import NotFound, StorageFull
from ...common.system import system
from ...common.units import size_text
from ...protocol.buffers import Buffer
from ...protocol.large_values import DRAFT_SUFFIX, name_of
from ..connection.steps import Steps, Wait
from ..session.request import Request

if TYPE_CHECKING:  # Worker processes must not import ZeroMQ before they need it.
    from ..connection.base_connection import BaseConnection

UNCHECKED: Final = "00000000"  # The start of the name of a file without a checksum.
# From these sizes on, a value is a file. A study has fewer files, because clusters limit their number.
FILE_BYTES = 128 << 10
STUDY_BYTES = 1 << 20
BLOCK_BYTES: Final = 256 << 10  # A block of this size stays in the processor's cache.
MAPPED_BYTES: Final = 1 << 20  # A smaller file is always read.
READ_BYTES_MAX: Final = 32 << 20  # A larger file is always mapped, so that all processes share its memory.
MAPPINGS_MAX: Final = 64  # Each mapping takes a file descriptor.
HUGE_BYTES: Final = 4 << 20
SAMPLES: Final = 64
# The broker refuses jobs when less than a tenth of the disk, or 1 GiB, is free. It needs some space itself.
RESERVE_BYTES = 1 << 30
BROKER_BYTES = 64 << 20

_mappings: Final = weakref.WeakSet[mmap.mmap]()


class Files(NamedTuple):
    """The directory of a private executor's values. `is_durable` is true for a study."""

    directory: str
    is_durable: bool

    def path_of(self, id: str) -> str:
        """Return the path of a value. An id that is not hexadecimal raises ValueError, so it can never be a path."""
        return os.path.join(self.directory, bytes.fromhex(name_of(id)).hex())

    def new_name(self, buffers: Sequence[Buffer]) -> str:
        """Return a name that no other value has."""
        return (checksum_of(buffers) if self.is_durable else UNCHECKED) + os.urandom(12).hex()

    def write(self, id: str, buffers: Sequence[Buffer]) -> None:
        """Write a value, which appears only when it is complete. Raises StorageFull."""
        path = self.path_of(id)
        draft = path + DRAFT_SUFFIX
        try:
            with open(draft, "wb") as file:  # Writing through a mapping would end in SIGBUS on a full disk.
                file.writelines(buffers)
                if self.is_durable:
                    file.flush()
                    system.sync(file.fileno())
            os.replace(draft, path)
        except BaseException as error:
            Path(draft).unlink(missing_ok=True)
            if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
                raise self.make_full_error(sum(map(len, buffers))) from error
            raise
        if self.is_durable:
            sync_folder(Path(self.directory))

    def claim_and_write(
        self, connection: BaseConnection, claim: Mapping[str, Any], buffers: Sequence[Buffer]
    ) -> Steps[None]:
        """Write a new value to its file, while the broker records that this session needs the value.

        `claim` has the arguments of that `value_put` request. If the broker refuses it, the file is deleted and the
        error is raised.
        """
        connection.tell(request := Request("value_put", claim))
        self.write(claim["id"], buffers)
        yield Wait(lambda: request.done)
        if request.error is not None:
            os.unlink(self.path_of(claim["id"]))
            raise request.error

    def make_full_error(self, size: int) -> StorageFull:
        hint = "free some space" if self.is_durable else "set TMPDIR to a directory on a larger disk"
        return StorageFull(f"the disk of {self.directory} has no room for a value of {size_text(size)}", hint)

    def free_bytes(self) -> int:
        """Return how many bytes can be written before the broker gets short of space."""
        total, _, free = shutil.disk_usage(self.directory)
        return free - min(RESERVE_BYTES, total // 10) - BROKER_BYTES

    def has_contents(self, id: str, data: Buffer) -> bool:
        """Return whether the value's file exists and has exactly these bytes."""
        block = bytearray(BLOCK_BYTES)
        view = memoryview(data)
        try:
            with open(self.path_of(id), "rb", buffering=0) as file:
                # The range includes the end of the data, so that a longer file does not count as equal.
                for offset in range(0, len(view) + 1, BLOCK_BYTES):
                    del block[file.readinto(block) :]  # At the end of the file, cut the block to what was read.
                    # A bytearray is compared with memcmp, whereas two memoryviews are compared item by item.
                    if block != view[offset : offset + BLOCK_BYTES]:
                        return False
        except FileNotFoundError:
            return False
        return True

    def has(self, id: str, size: int) -> bool:
        try:
            return os.stat(self.path_of(id)).st_size == size
        except FileNotFoundError:
            return False

    def verify(self, id: str) -> None:
        """Delete a file that does not match its checksum, so that its call runs again, and raise NotFound."""
        if name_of(id).startswith(UNCHECKED):
            return
        with open(path := self.path_of(id), "rb", buffering=0) as file:
            checksum = checksum_of(iter(lambda: file.read(BLOCK_BYTES), b""))
        if not name_of(id).startswith(checksum):
            os.unlink(path)
            raise NotFound(f"the stored result in {path} is damaged", "run the program again to compute it again")


def files_of(connection: BaseConnection) -> Files | None:
    """Return the directory for large values if the connection's broker is private."""
    files = connection.session.files
    return None if files is None else Files(files["directory"], files["durable"])


def checksum_of(buffers: Iterable[Buffer]) -> str:
    checksum = 0
    for buffer in buffers:
        checksum = zlib.crc32(buffer, checksum)
    return f"{checksum:08x}"


def sample_of(data: Buffer) -> str:
    """Return 24 digits that are equal for equal data. Different data may have the same sample."""
    step = max(1, len(data) // SAMPLES)
    return f"{len(data):016x}" + checksum_of([data[offset : offset + 64] for offset in range(0, len(data), step)])


def new_buffer(size: int) -> Any:
    """Allocate memory. Huge pages make a large buffer several times cheaper to fill."""
    if size < HUGE_BYTES or not hasattr(mmap, "MADV_HUGEPAGE"):
        return bytearray(size)
    buffer = mmap.mmap(-1, size, mmap.MAP_PRIVATE)
    with suppress(OSError):  # The kernel may have been built without huge pages.
        buffer.madvise(mmap.MADV_HUGEPAGE)
    return buffer


def load_private_buffer(path: str | Path, is_shared: bool) -> Any:
    """Return the contents of a file as a buffer that the caller may change without changing the file.

    A large file is mapped copy-on-write, and a small file is read. A file that other calls share (`is_shared`) is
    mapped from a smaller size on, because that costs nothing for the pages that a call does not write to.
    """
    with open(path, "rb") as file:
        size = os.fstat(file.fileno()).st_size
        if size >= (MAPPED_BYTES if is_shared else READ_BYTES_MAX) and len(_mappings) < MAPPINGS_MAX:
            _mappings.add(mapping := mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
            return mapping
        buffer = new_buffer(size)
        if file.readinto(buffer) < size:
            raise OSError(errno.EIO, "the file has become shorter", str(path))
        return buffer
