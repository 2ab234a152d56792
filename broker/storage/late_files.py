"""Writes the small files that tell clients about the broker: its endpoints, its address and the initial password.

A broker works without these files. So if the disk is full, the broker keeps running and writes them once there is
space.
"""

import logging
from pathlib import Path

from ...common.durable_file import write_durably
from .disk_reserve import FULL_ERRNOS

logger = logging.getLogger("penstock.daemon")


class LateFiles:
    """Writes files in the data directory, retrying while the disk is full.

    The main loop calls `write_outstanding` regularly.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._unwritten: dict[str, bytes] = {}  # The contents that could not be written yet, by file name.

    def write(self, name: str, text: str) -> bool:
        """Write a file, and return whether that succeeded. If the disk is full, `write_outstanding` retries later."""
        if self._unwritten.get(name) != text.encode():
            self._unwritten[name] = text.encode()
            self.write_outstanding()
            if name in self._unwritten:
                logger.warning("the disk is full: %s will be written when there is free space", self.directory / name)
        return name not in self._unwritten

    def remove(self, name: str) -> None:
        self._unwritten.pop(name, None)
        (self.directory / name).unlink(missing_ok=True)

    def write_outstanding(self) -> None:
        """Write the files that are still outstanding, skipping any that already have the right content.

        If the disk is full, the remaining files stay outstanding. Any other OSError is raised.
        """
        for name, content in list(self._unwritten.items()):
            path = self.directory / name
            try:
                if not (path.exists() and path.read_bytes() == content):
                    write_durably(path, content)
            except OSError as error:
                if error.errno not in FULL_ERRNOS:
                    raise
                return
            del self._unwritten[name]
