"""Writes the small files that tell clients about the broker: its endpoints, its address and the initial password.

A broker works without these files. So if the disk is full, the broker keeps running and writes them once there is
space.
"""

from __future__ import annotations

import logging
from pathlib import Path

from ...common.durable_file import write_durably
from .disk_reserve import FULL

logger = logging.getLogger("penstock.daemon")


class LateFiles:
    """Writes files in the data directory, retrying while the disk is full. The main loop calls `look` regularly."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self._due: dict[str, bytes] = {}  # The contents that could not be written yet, by file name.

    def write(self, name: str, text: str) -> bool:
        """Write a file, and return whether that succeeded. If the disk is full, `look` retries later."""
        if self._due.get(name) != text.encode():
            self._due[name] = text.encode()
            self.look()
            if name in self._due:
                logger.warning("the disk is full: %s will be written when there is free space", self.folder / name)
        return name not in self._due

    def remove(self, name: str) -> None:
        self._due.pop(name, None)
        (self.folder / name).unlink(missing_ok=True)

    def look(self) -> None:
        """Write the files that are still outstanding. Raises OSError for any error except a full disk."""
        for name, content in list(self._due.items()):
            path = self.folder / name
            try:
                if not (path.exists() and path.read_bytes() == content):
                    write_durably(path, content)
            except OSError as error:
                if error.errno not in FULL:
                    raise
                return
            del self._due[name]
