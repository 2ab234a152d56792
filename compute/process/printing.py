"""What jobs print. Works on every system, since programs that only submit jobs import it, too."""

from __future__ import annotations

import io
import sys
from contextlib import suppress


def print_whole_lines() -> None:
    """Write each printed line at once and in one piece. All processes of a pool share one pipe: without buffering,
    Python writes a line and its line break separately, and lines of other processes come in between."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(line_buffering=True, write_through=False)


def flush_output() -> None:
    """Write what a job printed without a line break. Call it after each job: the next one may kill the process."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):  # the task may have closed or replaced the stream
            stream.flush()
