"""Finds the source files and the recorded inputs that have changed since a study's run. It reads no large file."""

import os
import socket
from collections.abc import Iterable, Sequence
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, Final

from ...capture.inputs import record as inputs
from ...capture.inputs.record import Record, State
from ..reuse.run_record import Run

NAMED_MAX: Final = 5
CACHED_RECORDS_MAX: Final = 1_000
# Variables and libraries are left out, because the reader and the script may have different environments.
_KINDS_OF_FILES: Final = frozenset({inputs.READ, inputs.TESTED, inputs.MEASURED, inputs.LISTED, inputs.LINK})


class ChangedFiles:
    """Collects the changed files of one run. `study` is where the study is now."""

    def __init__(self, run: Run, study: Path) -> None:
        self._started_s = run.started_s
        self._old_study = os.fsdecode(run.study)
        self._study = str(study.resolve())
        self._paths: set[str] = set()
        self._check_once = cache(self._check)
        self.check_inputs = lru_cache(CACHED_RECORDS_MAX)(self._check_inputs)

    def check_sources(self, files: Iterable[Sequence[Any]]) -> None:
        """Check the `files` of a `Context`."""
        for path, size, modified_ns, digest in files:
            stamp = size, modified_ns, 0, 0  # A context has no change time and no inode.
            self._check_once(inputs.READ, os.fsdecode(path), (stamp, digest))

    def make_warning(self) -> str | None:
        if not self._paths:
            return None
        names = sorted(map(_shorten, self._paths))
        names_text = ", ".join(names[:NAMED_MAX])
        if len(names) > NAMED_MAX:
            names_text += f" and {len(names) - NAMED_MAX:,} more files"
        return f"{names_text} changed after this run had started, so the rows may be out of date: run the study again"

    def _check_inputs(self, packed: bytes) -> None:
        """Check each file in the packed record of a call's inputs, and collect the paths of the changed files."""
        record = Record.unpack(packed)
        is_other_host = record.host != socket.gethostname()
        for kind, name, state in record.inputs:
            # A call that writes through a memory map never matches its record, although nobody has changed an input.
            if kind not in _KINDS_OF_FILES or (kind, state) == (inputs.MEASURED, inputs.UNKNOWN):
                continue
            path = os.path.join(record.directory, name)
            # A directory that only the other host can see does not count as changed. In the name of a listing, a NUL
            # character separates the path from a pattern.
            is_out_of_sight = is_other_host and not os.path.isdir(os.path.dirname(path.partition("\0")[0]))
            if not is_out_of_sight:
                self._check_once(kind, path, state)

    def _check(self, kind: int, recorded_name: str, state: State) -> None:
        """Collect the path of one input if it no longer has its recorded `state`. `kind` says how it was used."""
        recorded_path, separator, pattern = recorded_name.partition("\0")  # A listing has a pattern behind its path.
        path = self._locate(recorded_path)
        if path is not None and not self._is_unchanged(kind, path + separator + pattern, state):
            self._paths.add(os.path.join(path, pattern) if pattern else path)

    def _locate(self, recorded_path: str) -> str | None:
        """Return where a file is now, or None if the study has been moved without that file."""
        if self._study == self._old_study:
            return recorded_path
        beside_study = os.path.normpath(os.path.join(self._study, os.path.relpath(recorded_path, self._old_study)))
        return next(filter(os.path.lexists, (beside_study, recorded_path)), None)

    def _is_unchanged(self, kind: int, name: str, state: State) -> bool:
        """Return whether an input still matches its recorded `state`.

        A large file is judged by its size and times alone.
        """
        stamp, _ = state  # A stamp has a file's size, modification time, change time and inode.
        # A missing or small file is cheap to check exactly.
        if stamp is None or stamp[0] < inputs.SMALL_BYTES:
            return inputs.is_unchanged(kind, name, state)

        size, modified_ns, _, _ = stamp
        status = inputs.status_of(name)
        if status is None or status.st_size != size:
            return False
        # If the modification time differs but the file has not changed since the run started, the run has itself
        # compared the contents before it reused the result.
        return status.st_mtime_ns == modified_ns or status.st_ctime < self._started_s


def _shorten(path: str) -> str:
    return os.path.normpath(path).removeprefix(os.getcwd() + os.sep)
