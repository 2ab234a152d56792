"""Detects changes to files that this process has read, and whose old contents it may have cached."""

import os
import sys
from collections.abc import Sequence
from typing import Any, Final

from ...common.audit_hook import listen
from ...sources.modules import stamp_of

# The most files to track. Later files matter less, because modules usually read their settings on import.
FILES_MAX: Final = 10_000
_IGNORED: Final = ("/proc/", "/sys/", "/dev/", sys.prefix + os.sep, sys.base_prefix + os.sep)


class ReadFiles:
    """Tracks the files that Python code opens for reading from now on, except modules and paths under `ignored`."""

    def __init__(self, ignored: Sequence[str]) -> None:
        self._ignored = (*_IGNORED, *ignored)
        self._stamps: dict[str, object] = {}
        listen(["open"], self._on_open)

    def have_changed(self) -> bool:
        return any(stamp_of(path) != stamp for path, stamp in self._stamps.copy().items())

    def _on_open(self, event: str, event_args: tuple[Any, ...]) -> None:
        """Handle the audit event "open": remember the modification time and size of a file that is read."""
        if len(self._stamps) >= FILES_MAX:
            return
        name, _, flags = event_args
        # Skip file descriptors, files that are opened for writing, and directories.
        if isinstance(name, int) or flags & os.O_ACCMODE != os.O_RDONLY or flags & os.O_DIRECTORY:
            return
        try:
            path = os.path.abspath(os.fsdecode(name))
        except OSError:  # The working directory was deleted.
            return
        if path not in self._stamps and not path.startswith(self._ignored) and not path.endswith((".py", ".pyc")):
            self._stamps[path] = stamp_of(path)
