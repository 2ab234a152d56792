"""Warns if calls write files into an unpacked bundle, which the pool deletes later."""

import os
import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...protocol.bundles import reference_in
from ...protocol.log_lines import NOTE
from ..tasks.current_job import Running

TICK_NS: Final = 20_000_000  # A second change within this time may leave the change time of a path as it is.


class LostFiles:
    """Watches the directory `tree`, into which `count` files of a bundle were unpacked."""

    def __init__(self, tree: Path, count: int) -> None:
        self._tree = tree
        self._count = count
        self._unpacked_ns = tree.stat().st_ctime_ns
        self._clean: dict[str, int] = {}  # The change time of each path at the last search that found nothing.
        self._warned: set[str] = set()

    def warn(self, running: Running) -> None:
        """Add a warning to the log of a call that has ended, if files in the tree were created or changed.

        Each submitting program gets only one warning.
        """
        # Skip the search if nothing has changed since the last search that found nothing.
        if self._clean and all(_read_ctime_ns(path) == at_ns for path, at_ns in self._clean.items()):
            return
        if (reference := reference_in(running.headers)) is None or reference.program in self._warned:
            return

        # Collect the change time of each directory and file.
        directories = dict[str, int]()
        files = dict[str, int]()
        self._clean = {}
        for directory, subdirectories, names in os.walk(self._tree):
            subdirectories[:] = [name for name in subdirectories if name != "__pycache__"]
            directories[directory] = _read_ctime_ns(directory)
            files |= {path: _read_ctime_ns(path) for path in (os.path.join(directory, name) for name in names)}

        # Warn if there are more files than were unpacked, or if a file has changed since then.
        if len(files) > self._count or any(at_ns > self._unpacked_ns for at_ns in files.values()):
            self._warned.add(reference.program)
            running.log([
                f"{NOTE}calls on {socket.gethostname()} write files into a temporary directory, which the pool will "
                "delete, because that host lacks the program's directory or has other files in it: return the data, "
                "or write to an absolute path on a shared disk"
            ])  # fmt: skip
        elif max(directories.values(), default=0) + TICK_NS < time.time_ns():
            # The change times are old enough to reveal any later change, so remember them.
            self._clean = directories | {path: at_ns for path, at_ns in files.items() if not path.endswith(".py")}


def _read_ctime_ns(path: str) -> int:
    with suppress(OSError):  # Another worker's call has just removed the file.
        return os.lstat(path).st_ctime_ns
    return 0
