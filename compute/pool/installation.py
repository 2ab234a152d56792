"""Notices that another release of Penstock was installed. A process that starts from then on would not fit its pool."""

import math
import re
import time
from pathlib import Path
from typing import Final

from ...protocol import version
from ...sources.modules import stamp_of

POLL_S: Final = 0.05
INSTALL_S: Final = 60.0  # How long a pool waits for pip to finish.
MISSING_S: Final = 5.0  # If the files are missing for this long, the pool goes on with the processes that it has.


class Installation:
    """The release of Penstock on the disk. Only its version counts, so that edits in a checkout restart no pool.

    `release` is that version, or "" while Penstock's files are missing.
    """

    def __init__(self, version_file: str = version.__file__) -> None:
        self.release = version.VERSION
        self._file = version_file
        self._stamp: object = None  # The file's metadata at the last read, which shows whether it has changed.
        self._poll_s = math.inf
        self._replaced_s: float | None = None

    def watch(self) -> None:
        """Start to look at the disk, unless Penstock runs without its source files."""
        if self._file.endswith(".py") and Path(self._file).is_file():
            self._poll_s = 0.0

    def is_replaced(self) -> bool:
        """Return whether the disk has had another release, or none. Only `is_still_replaced` resets that."""
        if (now_s := time.monotonic()) >= self._poll_s:
            self._poll_s = now_s + POLL_S
            self._read_release()
            if self.release != version.VERSION and self._replaced_s is None:
                self._replaced_s = now_s
        return self._replaced_s is not None

    def is_changing(self) -> bool:
        """Return whether an installer has removed Penstock and may still put a release in its place."""
        return not self.release and self._replaced_s is not None and time.monotonic() < self._replaced_s + INSTALL_S

    def is_gone(self) -> bool:
        """Return whether Penstock has been missing for longer than an upgrade usually takes."""
        return not self.release and self._replaced_s is not None and time.monotonic() >= self._replaced_s + MISSING_S

    def is_still_replaced(self) -> bool:
        """Like `is_replaced`, but forget the replacement if the running release is on the disk again."""
        if self.is_replaced() and self.release == version.VERSION:
            self._replaced_s = None
        return self._replaced_s is not None

    def _read_release(self) -> None:
        """Update `release` from the version file, unless the file is unchanged since it was last read."""
        stamp = stamp_of(self._file)
        if stamp == self._stamp:
            return
        try:
            source = Path(self._file).read_bytes()
        except FileNotFoundError:
            source = b""
        except OSError:  # For example, the pool has run out of file descriptors.
            return
        match = re.search(rb'^VERSION\b[^=]*= "([^"]+)"', source, re.MULTILINE)
        self.release = match[1].decode(errors="replace") if match else ""
        self._stamp = stamp


installation: Final = Installation()
