"""Describes all files below a directory, without reading them."""

import os
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from itertools import islice
from typing import Final

from ...sources.own_files import is_of_study

TREE_MAX: Final = 10_000  # A directory with more files is not recorded as a whole.

Tree = dict[str, os.stat_result]  # by path


def read_tree(directory: str) -> Tree | None:
    """Return the status of each file below a directory, or None if there are too many."""
    tree = dict(islice(_walk(directory), TREE_MAX + 1))
    return tree if len(tree) <= TREE_MAX else None


def digest_tree(tree: Tree | None) -> bytes:
    """Return the digest of the files' paths, sizes and modification times. It is empty if there were too many."""
    if tree is None:
        return b""
    lines = sorted(f"{path}\0{status.st_size} {status.st_mtime_ns}\0" for path, status in tree.items())
    return sha256(os.fsencode("".join(lines))).digest()[:16]


def _walk(directory: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the regular files below a directory. Skip Python's caches, studies and unreadable directories."""
    if os.path.basename(directory) == "__pycache__" or is_of_study(directory):
        return
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(OSError):  # Another process may delete the file meanwhile.
                if entry.is_dir(follow_symlinks=False):
                    yield from _walk(entry.path)
                elif entry.is_file():
                    yield entry.path, entry.stat()
