"""Writes files atomically and durably: after a power failure, either the old file or the whole new file exists.

The contents are written to `NAME.new`, which is synced and then renamed. Then the directory is synced. Without the
first sync, the name could refer to an empty file, and without the second, to the old file.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import BinaryIO

from .system import system

try:
    import fcntl
except ImportError:  # Windows has no fcntl.
    fcntl = None  # type: ignore[assignment]

LOCK_FILE = "lock"  # Used only on Windows, which cannot lock directories.


def write_durably(path: Path, *parts: bytes, mode: int = 0o600, replace: bool = True) -> None:
    """Write `parts` to the file `path`. With `replace=False`, raises FileExistsError if the file exists."""
    with writing_durably(path, mode, replace) as file:
        file.writelines(parts)


@contextmanager
def writing_durably(path: Path, mode: int = 0o600, replace: bool = True) -> Iterator[BinaryIO]:
    """Yield a file to write to. It appears at `path` only if the block exits without an error.

    With `replace=False`, raises FileExistsError if `path` exists.
    """
    draft_path = path.with_name(f"{path.name}.new")
    # Remove any existing `.new` file. It may be left over from a crash, or be a symbolic link to another user's file.
    draft_path.unlink(missing_ok=True)
    descriptor = os.open(draft_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)

    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            system.sync(descriptor)
        if replace:
            draft_path.replace(path)
        else:
            os.link(draft_path, path)  # Unlike a rename, this fails if `path` exists.
    finally:
        draft_path.unlink(missing_ok=True)
    sync_folder(path.parent)


def sync_folder(directory: Path) -> None:
    """Sync a directory, which makes file creations, renames and deletions durable. Do nothing on Windows."""
    if not hasattr(os, "O_DIRECTORY"):
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        system.sync(descriptor)
    finally:
        os.close(descriptor)


def make_folder(directory: Path, mode: int = 0o700) -> None:
    """Durably create a directory, by default accessible only to its owner, and any missing parent directories."""
    if not directory.exists():
        make_folder(directory.parent, 0o777)
        directory.mkdir(mode, exist_ok=True)
        sync_folder(directory.parent)


@contextmanager
def alone_in(directory: Path) -> Iterator[None]:
    """Hold an exclusive lock on a directory within the block. Other processes that want the lock wait."""
    if fcntl is None:  # Windows cannot lock a directory, so lock the first byte of a file in it.
        with (directory / LOCK_FILE).open("wb") as file:  # Closing the file releases the lock.
            msvcrt = import_module("msvcrt")
            msvcrt.locking(file.fileno(), msvcrt.LK_LOCK, 1)
            yield
        return

    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)  # This releases the lock.
