"""Keeps the digests of a study's declared files between runs, so that unchanged files are not read again."""

import json
import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ...common.system import system
from ..fingerprint import digest_of_file, doubt_on_error
from .record import stamp_in, time_to_settle_s

DIGESTS_FILE: Final = "file-digests.json"


class FileDigests:
    """The digests of files, which are kept in the directory `study` unless that is None. Thread-safe."""

    def __init__(self, study: Path | None) -> None:
        self._path = None if study is None else study / DIGESTS_FILE
        self._lock = threading.Lock()
        self._entries: dict[str, list[Any]] = {}  # for each path, the digest in hexadecimal and the stamp
        if self._path is not None:
            with suppress(FileNotFoundError, ValueError):  # After a crash in mid-write, the files are read again.
                self._entries = json.loads(self._path.read_bytes())

    def parts(self, paths: Sequence[str], directory: str) -> dict[str, bytes]:
        """Return the digest of each file, by a label with its path relative to `directory`. Raises Doubt.

        A file is read only if its stamp (size, times and inode) has changed. New digests are saved for later runs.
        """
        parts = {}
        new_entries = dict[str, list[Any]]()
        for path in paths:
            label = f"the file {os.path.relpath(path, directory)}"
            with doubt_on_error(label):
                system.refresh_status(path)
                status = os.stat(path)
                digest, *stamp = self._entries.get(path, [""])  # An unknown file gets an empty stamp, so it is read.
                if stamp != [*stamp_in(status)]:
                    # A file that was just written could change again without a new stamp, so its digest is not kept.
                    is_settled = not time_to_settle_s(status)
                    digest = digest_of_file(path).hex()
                    if is_settled:
                        new_entries[path] = [digest, *stamp_in(status)]
                parts[label] = bytes.fromhex(digest)

        with self._lock:
            self._entries |= new_entries
            if new_entries and self._path is not None:
                self._path.write_text(json.dumps(self._entries))
        return parts
