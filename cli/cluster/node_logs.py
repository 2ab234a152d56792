"""Points the user to the logs of the nodes, since only what Python code prints reaches the script."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...compute.process.worker_exit import UNFINISHED
from .run import last_lines

# Pools and Slurm write these lines, and some are empty.
_NOT_OF_CALLS: Final = re.compile(rb"\S+Z [A-Z]+ pool |(\[\S+\] )?(srun: |slurmstepd|error: \*\*\* )|\s*$")
LINE_BYTES: Final = 1 << 16


class NodeLogs:
    """What the nodes write to the logs in a directory from now on."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._starts = {path: path.stat().st_size for path in directory.glob("*.log")}

    def notes(self) -> Iterator[str]:
        """Yield what the user should know at the end of the run."""
        logs = [path for path in sorted(self._directory.glob("*.log")) if self._has_output(path)]
        if cut := next((it for it in logs if UNFINISHED in last_lines(it, self._starts.get(it, 0))), None):
            yield f"{UNFINISHED} in time, so its output may be incomplete: see {cut}"
        if logs:
            where = logs[0] if len(logs) == 1 else f"the latest files of {self._directory}"
            yield f"the whole output of the nodes, including that of subprocesses and compiled code, is in {where}"

    def _has_output(self, path: Path) -> bool:
        with suppress(FileNotFoundError), path.open("rb") as file:
            file.seek(self._starts.get(path, 0))
            return not all(map(_NOT_OF_CALLS.match, iter(lambda: file.readline(LINE_BYTES), b"")))
        return False
