"""Controls the buffering of what jobs print. This module must be portable, because clients also import it."""

import io
import sys
from contextlib import suppress


def print_whole_lines() -> None:
    """Make stdout and stderr write each line immediately and in one piece.

    All processes of a pool share one pipe. Without line buffering, Python writes a line and its line break separately,
    so lines from other processes could come in between.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(line_buffering=True, write_through=False)


def flush_output() -> None:
    """Flush any unfinished line of output. Call this after each job, because the next job may crash the process."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):  # The task may have closed or replaced the stream.
            stream.flush()
