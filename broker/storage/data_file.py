"""Checks that LMDB can read the data file, before this process relies on it.

LMDB maps the file into memory and trusts its pages. If pages are overwritten, or missing because a copy was
interrupted, LMDB kills the process with SIGBUS, SIGSEGV or a failed assertion, usually without a message. So a child
process first reads everything that startup will read. That takes a few milliseconds, and only the child can crash.

The file size alone does not show whether pages are missing. LMDB counts pages that a transaction used and then freed,
but does not write them if they are at the end of the file. So a file that is shorter than LMDB's count is read
completely.
"""

import contextlib
import faulthandler
import os
import resource
import signal
import struct
import warnings
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, BinaryIO, Final

import lmdb

from .checkpoint_writer import log_floor
from .data_folder import DATA, StartError, free_space_hint
from .disk_reserve import is_full
from .rows import INDEX, TABLES

MAGIC: Final = 0xBEEFC0DE
# The size of the page header in bytes for each LMDB file format (1 for LMDB 0.9, and 3 for LMDB 1.0).
HEADER_BYTES: Final = {1: 16, 3: 24}
ENGINES: Final = {1: 0, 3: 1}  # Maps each file format to the major LMDB version that reads it. py-lmdb has one or both.
# The fields of an LMDB meta page: magic number, version, address, map size, page size, last page and transaction id.
# The flags and counts of the two internal tables are skipped.
META: Final = struct.Struct("=IIQQ I44x 48x QQ")
REMEDY: Final = (
    "a single broker: restore a backup. A node of a cluster must not return with older data: remove it (penstock "
    "cluster remove), clear its data directory, and let it join under a new id (penstock cluster add)"
)
# How much larger than the data file the LMDB map is made, to leave space for the pages that the test write copies.
SPARE_BYTES: Final = 64 << 20
SYSTEM_ERRORS: Final = (lmdb.MemoryError, lmdb.DiskError, lmdb.ReadonlyError, lmdb.LockError, MemoryError, OSError)
# Only these errors and signals indicate damage. No other error may lead an operator to discard healthy data.
DAMAGE_ERRORS: Final = (
    lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError, lmdb.PanicError, lmdb.IncompatibleError,
    lmdb.NotFoundError, lmdb.CursorFullError, lmdb.PageFullError, lmdb.BadValsizeError, lmdb.BadTxnError,
)  # fmt: skip
DAMAGE_SIGNALS: Final = (signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT, signal.SIGFPE, signal.SIGILL)
# The exit codes of the child process.
DAMAGE_CODE = 1
SYSTEM_CODE = 2
UNEXPECTED_CODE = 3


class Unreadable(Exception):
    """LMDB cannot use the data file, or crashes the process when it tries."""


class RefusedBySystem(Unreadable):
    """The operating system refused memory or access, or killed the process. The data may well be intact."""


class UnexpectedReadError(Unreadable):
    """Reading raised an exception that does not indicate damage, for example because of a bug."""


def cannot_open(directory: Path, error: Exception) -> StartError:
    """Build the error for data that cannot be opened. It advises discarding the data only in case of damage."""
    if isinstance(error, DAMAGE_ERRORS):
        return StartError(f"the data in {directory} cannot be opened: {error}", REMEDY)
    if is_full(directory):
        return StartError(
            f"the data in {directory} cannot be opened, and its disk is full: {error}", free_space_hint(directory)
        )
    if isinstance(error, (RefusedBySystem, *SYSTEM_ERRORS)):
        return StartError(
            f"the operating system does not let this process open the data in {directory}: {error}",
            "keep the data, which may well be intact. If memory is short: storage.map_size reserves address space, "
            "so give a smaller one, or allow the process more (ulimit -v). Otherwise check the disk and its "
            "permissions",
        )
    return StartError(
        f"an unexpected error occurred while opening the data in {directory}: {error}",
        "keep the data, because this error does not show that anything is wrong with it. It may be a bug in Penstock "
        f"or in py-lmdb {lmdb.__version__}: try again, try the newest py-lmdb, and report the error",
    )


def check_readable(directory: Path, everything: bool = False) -> None:
    """Test-read the data in a child process, and raise StartError if LMDB cannot read it.

    By default, only the parts needed at startup are read. Pass `everything=True` to read all tables.
    """
    try:
        _check_file(directory / DATA, everything)
    except (RefusedBySystem, UnexpectedReadError) as error:
        raise cannot_open(directory, error) from error
    except Unreadable as error:
        raise StartError(f"{directory / DATA} is damaged: {error}", REMEDY) from error


def _check_file(file: Path, everything: bool) -> None:
    """Check the file's LMDB format, and test-read the file in a child process.

    Raises StartError if the installed py-lmdb does not support the format, and Unreadable if reading fails.
    """
    size = file.stat().st_size
    with file.open("rb") as raw:
        data_format, metas = _read_metas(raw)
    if not _has_engine(data_format):
        raise StartError(
            f"{file} has format {data_format} of LMDB, and the installed py-lmdb {lmdb.__version__} cannot read it",
            "the data may well be intact: install the py-lmdb version that wrote it, or a newer one",
        )

    # The meta page with the higher transaction id (the last field) is the valid one. It says how large the file is.
    *_, page_bytes, last_page, _ = max(metas, key=lambda meta: meta[-1])
    expected_size = page_bytes * (last_page + 1)
    try:
        # A file that seems too short may still be intact, so read all of it to find out.
        run_in_child(lambda: _probe_file(file, size, everything or size < expected_size))
    except RefusedBySystem, UnexpectedReadError:
        raise
    except Unreadable as error:
        if size < expected_size:
            raise Unreadable(f"it has only {size} of {expected_size} bytes") from error
        raise


def _read_metas(raw: BinaryIO) -> tuple[int, list[tuple[int, ...]]]:
    """Return the file's LMDB format and the fields of its two meta pages. Raises Unreadable."""
    length = max(HEADER_BYTES.values()) + META.size
    first_page = raw.read(length)
    if len(first_page) < length:
        raise Unreadable(f"it has only {len(first_page)} bytes")

    # The size of the page header depends on the format, so try each size until the magic number matches.
    for header_bytes in HEADER_BYTES.values():
        first = META.unpack_from(first_page, header_bytes)
        # Fields 0, 1 and 4 of META are the magic number, the format and the page size. The second meta page starts one
        # page into the file.
        if first[0] == MAGIC:
            raw.seek(first[4])
            second_page = raw.read(length)
            if len(second_page) == length and (second := META.unpack_from(second_page, header_bytes))[0] == MAGIC:
                return first[1], [first, second]
    raise Unreadable("it does not start like an LMDB data file")


def _has_engine(data_format: int) -> bool:
    major = ENGINES.get(data_format)
    return major is not None and major in engines()


@cache
def engines() -> tuple[int, ...]:
    """Return the major LMDB versions that the installed py-lmdb includes."""
    versions = []
    for major in ENGINES.values():
        try:
            lmdb.version(lib_version=major)
        except lmdb.Error:
            continue
        versions.append(major)
    return tuple(versions)


def _probe_file(file: Path, size: int, everything: bool) -> None:
    """Read the data file as the broker does at startup, and try a write that is then aborted.

    If `everything` is true, all tables are read. Runs in a child process, because LMDB may crash on a damaged file.
    """
    is_writable = os.access(file, os.W_OK)
    with lmdb.open(
        str(file.parent), map_size=size + SPARE_BYTES, max_dbs=16, lock=False, readonly=not is_writable
    ) as env:
        tables: dict[bytes, Any] = {}
        for table in TABLES:
            # The data may come from a release that did not have this table.
            with contextlib.suppress(lmdb.NotFoundError):
                tables[table] = env.open_db(table, create=False)

        # Startup reads the table `state`, and the log from its floor (the index up to which it was deleted) on.
        with env.begin() as txn:
            for table in tables if everything else tables.keys() & {b"state"}:
                _read_rows(txn.cursor(tables[table]))
            if b"log" in tables and (cursor := txn.cursor(tables[b"log"])).set_range(
                INDEX.pack(_read_floor(txn, tables))
            ):
                _read_rows(cursor)

        if not is_writable:
            return
        with env.begin(write=True) as txn:
            txn.put(b"\0", bytes(1 << 16))  # A write needs free pages, so this makes LMDB read its free list.
            txn.abort()


def _read_floor(txn: Any, tables: dict[bytes, Any]) -> int:
    # Ignore a row that is damaged or from another version here, because the normal startup reports it.
    with contextlib.suppress(Exception):
        return log_floor(txn, tables[b"state"])
    return 0


def _read_rows(cursor: Any) -> None:
    for _ in cursor:
        pass


def run_in_child(work: Callable[[], None]) -> None:
    """Run `work`, which uses LMDB, in a child process. If it fails, raise Unreadable with LMDB's message."""
    reader, writer = os.pipe()
    with warnings.catch_warnings():
        # Python warns that other threads may hold locks, but the child never takes any of those locks.
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()

    # In the child, run the work. Report the kind of error in the exit code, and its message through the pipe.
    if not child:
        code = UNEXPECTED_CODE
        try:
            faulthandler.disable()
            os.dup2(writer, 2)  # LMDB writes the reason to stderr before it aborts.
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            work()
            code = 0
        except BaseException as error:
            if isinstance(error, (*DAMAGE_ERRORS, *SYSTEM_ERRORS)):
                code = DAMAGE_CODE if isinstance(error, DAMAGE_ERRORS) else SYSTEM_CODE
            os.write(2, (f"{type(error).__name__}: {error}" if code == UNEXPECTED_CODE else str(error)).encode())
        finally:
            os._exit(code)

    # In the parent, collect the message and the exit code. A negative code is the signal that killed the child.
    os.close(writer)
    with open(reader, "rb") as output:
        message = output.read().decode(errors="replace").strip()
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)

    if code < 0:
        message = f"LMDB ended with {signal.Signals(-code).name}{message and ': '}{message}"
    if code == DAMAGE_CODE or -code in DAMAGE_SIGNALS:
        raise Unreadable(message)
    # A signal that is not in DAMAGE_SIGNALS came from outside, for example from the out-of-memory killer.
    if code == SYSTEM_CODE or code < 0:
        raise RefusedBySystem(message)
    if code:
        raise UnexpectedReadError(message)
