"""Points the user to the logs of the nodes, since only what Python code prints reaches the script."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...compute.process.worker_exit import UNFINISHED
from .run import last_lines

# Pools and Slurm write these lines, and some are empty.
_NOT_OF_CALLS: Final = re.compile(rb"\S+Z [A-Z]+ pool |(\[\S+\] )?(srun: |slurmstepd|error: \*\*\* )|\s*$")
LINE_BYTES: Final = 1 << 16
LOOK_S: Final = 1.0


class NodeLogs:
    """What the nodes write to the logs in a directory from now on."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._starts = {path: path.stat().st_size for path in directory.glob("*.log")}
        self._positions = {**self._starts}  # Up to these positions, the logs have no output of calls.
        self._look_s, self._has_told = 0.0, False

    def notes(self, active: Iterable[Path]) -> Iterator[str]:
        """Yield a note as soon as one of these logs has output, because the program may be killed before its end."""
        if self._has_told or time.monotonic() < self._look_s:
            return
        self._look_s = time.monotonic() + LOOK_S
        if any(map(self._has_output, active)):
            self._has_told = True
            yield f"all output of the calls, also from subprocesses and compiled code, is in {self._directory}"

    def last_notes(self) -> Iterator[str]:
        """Yield what the user should still know at the end of the run."""
        logs, self._look_s = sorted(self._directory.glob("*.log")), 0.0
        if cut := next((it for it in logs if UNFINISHED in last_lines(it, self._starts.get(it, 0))), None):
            yield f"{UNFINISHED} in time, so its output may be incomplete: see {cut}"
        yield from self.notes(logs)

    def _has_output(self, path: Path) -> bool:
        # An outage of the file server must not end the run. The log is read again next time.
        with suppress(OSError), path.open("rb") as file:
            file.seek(self._positions.get(path, 0))
            while line := file.readline(LINE_BYTES):
                if not _NOT_OF_CALLS.match(line):
                    return True
                if line.endswith(b"\n"):
                    self._positions[path] = file.tell()
        return False
