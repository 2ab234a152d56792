"""The record of what a call has turned out to depend on. A worker writes it, and a later program checks it.

A record follows a pickled result as a trailer, which `pickle.loads` ignores. For other results and for checkpoints, it
is a saved value of the job.

Each *input* has a kind, a name and a *state*, which is a pair of a *stamp* and a digest. A stamp has a file's size,
times and inode, and shows without reading the file that it is unchanged.
"""

import glob
import os
import shutil
import stat
import sys
import time
import zlib
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import file_digest, sha256
from typing import Final, NamedTuple

import msgpack

from ...sources.own_files import is_of_study
from ..code.variables import LIBRARY_PATH, MISSING, digest_of_text
from .trees import digest_tree, read_tree

# The kinds of inputs. For TESTED, the call has only asked whether a path exists. For MEASURED it has used `stat`, and
# for ALLOWED `os.access`. The name of a LISTED input is a directory, a null character and a glob pattern.
READ, WRITTEN, TESTED, MEASURED, LISTED, VARIABLE, LIBRARY, LINK, ALLOWED = range(9)
# These are the kinds of outputs. The call has replaced a WRITTEN file. It may have kept some contents of an UPDATED
# file. The stamp of an APPENDED file has only the start and the end of the bytes by which it grew during the call.
UPDATED, APPENDED = range(9, 11)
TREE: Final = 11  # This input stands for the names, sizes and times of all files below a directory.
EDITED: Final = 12  # This is like UPDATED, but the call has read the old contents, so bytes that are added count too.
WHOLE_OUTPUTS: Final = frozenset({WRITTEN, UPDATED, EDITED})
OUTPUTS: Final = WHOLE_OUTPUTS | {APPENDED}
VERSION: Final = 1  # Records up to 0.10.0 have no version. They do not show the use of a server or of the date.
DIRECTORY = b"directory"
FILE = b"file"
UNREADABLE = b"unreadable"
HASHED_BYTES: Final = 256 << 20  # A larger file counts as changed as soon as its stamp differs.
SMALL_BYTES: Final = 1 << 20
_END: Final = b"\0inputs"  # No pickle ends like this.
IN_PATH: Final = "PATH, at the program "  # With this prefix, a VARIABLE stands for the place of that program.
IN_LIBRARY_PATH: Final = "LD_LIBRARY_PATH, at the library "
FROM_SETUP: Final = "of `setup`, "  # The name of a variable follows, which the program may override.
# A package follows this prefix, and then the digest of the state that its generator had in the program, or UNSEEDED.
DRAWN: Final = "the random numbers of "
UNSEEDED: Final = "0"
ALL_RANKS: Final = "the inputs of all ranks"  # Stored records of MPI batches without this mark have one rank's inputs.
WARNED: Final = "the warning that "  # A worker's warning follows this prefix, so that it is repeated on reuse.
JOB_SIZE: Final = "the size of the batch job"  # This VARIABLE marks a call that asks for it, itself or through mpiexec.
JOB_SIZE_WARNING: Final = (
    "a call does not get the whole batch job, so variables such as SLURM_NTASKS, and mpiexec or srun without a number, "
    "may give it only one rank: write the number, as in `srun -n 8`, or `mpiexec -n 8` for the call's own nodes"
)

Stamp = tuple[int, int, int, int]  # a file's size, modification time, change time and inode
# An equal stamp proves that a file is unchanged. Otherwise the digest decides, and an empty digest matches nothing.
State = tuple[Stamp | None, bytes]
UNKNOWN: Final[State] = None, b""


class Record(NamedTuple):
    """The kind, name and state of each input of a call. Relative paths start at the submitting program's directory."""

    inputs: tuple[tuple[int, str, State], ...]
    directory: str  # the directory of the program that submitted the call, if the worker knew it
    host: str
    prefix: str  # the worker's `sys.prefix`
    is_incomplete: bool  # true if the call may have read more files than could be listed
    setup: str = ""  # the digest of the commands that have prepared the node, which may choose compiled libraries
    of_setup: bytes = b""  # the packed record of the files that these commands have used, unless they only assign
    version: int = 0
    ambient: Sequence[str] = ()  # the fields of `Ambient`
    pool: Sequence[str] = ()  # the fields of `PoolDigests`, unless the pool was private

    def pack(self) -> bytes:
        return zlib.compress(msgpack.packb(self, unicode_errors="surrogateescape"), 1)

    @classmethod
    def unpack(cls, data: bytes) -> Record:
        """Unpack a record. Up to 0.10.0, a call that had used nothing left no record, for which `data` is empty."""
        if not data:
            return cls((), "", "", "", False)
        fields = msgpack.unpackb(zlib.decompress(data), use_list=False, unicode_errors="surrogateescape")
        return cls(*fields[: len(cls._fields)])


def pack_unobserved() -> bytes:
    """Return the record of a call in `penstock.testing`, which observes no inputs."""
    return Record(((VARIABLE, ALL_RANKS, (None, MISSING)),), "", "", "", False, version=VERSION).pack()


def with_trailer(pickled: bytes, record: bytes) -> bytes:
    return b"".join((pickled, record, len(record).to_bytes(4, "big"), _END))


def trailer_of(result: bytes) -> bytes:
    """Return the packed record at the end of a pickled result, or b"" if it has none."""
    if not result.endswith(_END):
        return b""
    end = len(result) - len(_END) - 4
    return result[end - int.from_bytes(result[end : end + 4], "big") : end]


def is_in_batch_job() -> bool:
    return "SLURM_JOB_ID" in os.environ or "PBS_JOBID" in os.environ


def status_of(path: str | int) -> os.stat_result | None:
    try:
        return os.stat(path)
    except OSError, ValueError:
        return None


def size_of(path: str) -> int:
    """Return the size of a file, or 0 if it is missing."""
    status = status_of(path)
    return 0 if status is None else status.st_size


def stamp_in(status: os.stat_result) -> Stamp:
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino


def clock_tick_s(ctime_ns: int) -> float:
    """Return by how much the times in a file's stamp may lag behind its last change, judging by one of them."""
    return 0.02 if ctime_ns % 10**9 else 2.0


def time_to_settle_s(status: os.stat_result) -> float:
    """Return for how much longer a file could be written without a change of its stamp, because clocks are coarse."""
    tick_s = clock_tick_s(status.st_ctime_ns)
    return max(0.0, min(tick_s, min(status.st_mtime, status.st_ctime) + tick_s - time.time()))


def state_of(kind: int, name: str, hashes: bool = True) -> State:
    """Return the present state of an input of this kind, as a stamp (or None) and a digest.

    A constant such as MISSING or DIRECTORY may take the place of the digest. Only a regular file that is read or
    written gets a stamp. Without `hashes`, its digest is left empty, unless the file is small and was just written.
    """
    if kind == LISTED:
        return None, _digest_listing(name)
    if kind == TREE:
        return None, digest_tree(read_tree(name))
    if kind == LINK:
        if not os.path.islink(name):
            return None, MISSING
        return None, digest_of_text(os.readlink(name))
    if kind == ALLOWED:
        return None, bytes(os.access(name, mode) for mode in (os.F_OK, os.R_OK, os.W_OK, os.X_OK))

    status = status_of(name)
    # SQLite creates an empty write-ahead log even for a reader.
    if status is None or (name.endswith("-wal") and not status.st_size):
        return None, MISSING
    if stat.S_ISDIR(status.st_mode):
        return None, DIRECTORY
    if kind == TESTED or not stat.S_ISREG(status.st_mode):
        return None, FILE
    if kind == MEASURED:
        return None, digest_of_text(f"{status.st_size} {status.st_mtime_ns}")
    return _state_of_contents(name, status, hashes)


def _digest_listing(name: str) -> bytes:
    """Return the digest of the names that match a listing's pattern, except the files of Python and of studies."""
    directory, _, pattern = name.partition("\0")
    matches = glob.glob(pattern, root_dir=directory, recursive=True, include_hidden=True)
    names = (
        match for match in matches if "__pycache__" not in match and not is_of_study(os.path.join(directory, match))
    )
    return digest_of_text("\0".join(sorted(names)))


def _state_of_contents(path: str, status: os.stat_result, hashes: bool) -> State:
    """Return the state of a regular file that is read or written. `hashes` is as for `state_of`."""
    stamp = stamp_in(status)
    # A file that was just written could change again without a new stamp.
    if wait_s := time_to_settle_s(status):
        if status.st_size < SMALL_BYTES:  # Reading it again at each check is cheaper than waiting.
            return None, _digest_of_file.__wrapped__(path, stamp)  # `__wrapped__` bypasses the cache.
        time.sleep(wait_s)

    if hashes and status.st_size <= HASHED_BYTES:
        return stamp, _digest_of_file(path, stamp)
    return stamp, b""


def state_of_output(kind: int, path: str) -> State:
    """Return the state of one of the WHOLE_OUTPUTS.

    Unless the file is WRITTEN, it always gets a size, for `has_only_grown`, and a time that orders its versions.
    """
    now_ns = time.time_ns()
    stamp, digest = state_of(kind, path)
    if kind != WRITTEN and stamp is None and os.path.isfile(path):
        return (size_of(path), now_ns, 0, 0), digest
    return stamp, digest


def state_of_range(path: str, start: int, end: int) -> State:
    """Return the state of the bytes from `start` to `end` of a file. Of a long range, only the last part counts."""
    position = max(start, end - HASHED_BYTES)
    range_hash = sha256()
    try:
        with open(path, "rb") as file:
            file.seek(position)
            while position < end and (data := file.read(min(SMALL_BYTES, end - position))):
                range_hash.update(data)
                position += len(data)
    except OSError:
        return (start, end, 0, 0), UNREADABLE if os.path.exists(path) else MISSING
    return (start, end, 0, 0), range_hash.digest()[:16]


def has_only_grown(path: str, state: State) -> bool:
    """Return whether an UPDATED file still starts with its recorded contents."""
    stamp, digest = state
    return stamp is not None and size_of(path) > stamp[0] and state_of_range(path, 0, stamp[0])[1] == digest


def state_of_mapped(path: str) -> object:
    """Return a value that changes when a file is written through a map, which does not always change its times."""
    if (status := status_of(path)) is not None and status.st_size < SMALL_BYTES:
        return _digest_of_file.__wrapped__(path, stamp_in(status))
    return state_of(READ, path, hashes=False)


def is_unchanged(kind: int, name: str, state: State) -> bool:
    """Return whether a file or a listing still has this state."""
    stamp, digest = state
    if stamp is not None and kind == APPENDED:
        start, end, _, _ = stamp
        return state_of_range(name, start, end) == state
    if stamp is not None:
        size = stamp[0]
        status = status_of(name)
        if status is None or status.st_size != size:
            return False
        if stamp_in(status) == stamp:
            return True

    if not digest:
        return False
    _, present_digest = state_of(kind, name)
    return present_digest == digest


@lru_cache(maxsize=20_000)
def _digest_of_file(path: str, stamp: Stamp) -> bytes:
    size = stamp[0]
    try:
        with open(path, "rb", buffering=0) as file:
            file_hash = sha256(file.read()) if size < SMALL_BYTES else file_digest(file, "sha256")
            return file_hash.digest()[:16]
    except OSError:
        return UNREADABLE


def digest_of_variables(prefix: str, variables: Mapping[str, str | None]) -> bytes:
    """Return the digest for an input such as "SIM_*", which stands for all variables with a prefix."""
    matches = sorted(
        (name, value) for name, value in variables.items() if name.startswith(prefix) and value is not None
    )
    return digest_of_text(ascii(matches))


def digest_of_program(name: str, path: str | None) -> bytes:
    """Return the digest of the place where `path` has a program. All standard places count as the same."""
    program_path = shutil.which(name, path=path)
    standard_directories = "/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/", f"{sys.prefix}/bin/"
    if program_path is None or program_path.startswith(standard_directories):
        return FILE
    return digest_of_text(os.path.realpath(program_path))


def find_library_file(name: str, entries: str | None = None) -> str:
    """Return the first file of a shared library in the search path `entries`, or "" if there is none.

    The default is the loader's search path. A name with a slash is not searched for, so it gives "".
    """
    if entries is None:
        entries = os.environ.get(LIBRARY_PATH, "")
    if not entries or "/" in name:
        return ""

    paths = (os.path.abspath(os.path.join(directory, name)) for directory in entries.split(os.pathsep))
    return next(filter(os.path.isfile, paths), "")
