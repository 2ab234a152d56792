"""Writes the timestamped log lines of brokers and pools to stderr.

stderr may be a pipe or terminal that nobody is reading, for example after Ctrl-S. A write then blocks, so a background
thread does the writing.
"""

import logging
import os
import sys
import time
from queue import Full, Queue
from threading import Thread
from typing import TextIO

from .errors import visible

LEVELS = ("debug", "info", "warning", "error")
PRIORITIES = {logging.CRITICAL: "<2>", logging.ERROR: "<3>", logging.WARNING: "<4>", logging.INFO: "<6>"}
# A pool sets this variable for its ranks, which cannot detect the journal if a launcher forwards their output.
TO_JOURNAL = "PENSTOCK_POOL_JOURNAL"
LINES_MAX = 10_000  # The maximum number of buffered lines. Further lines are dropped.
FLUSH_TIMEOUT_S = 1.0  # How long an exiting process waits for its last log lines to be written.


class _Formatter(logging.Formatter):
    """A formatter that escapes untrusted text, such as job errors, so it cannot control a terminal or forge lines."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # This overrides a method of `logging.Formatter`.
        return super().formatMessage(record).replace("\n", "\n    ")

    def format(self, record: logging.LogRecord) -> str:
        return visible(super().format(record))  # This includes the traceback, which has the exception's message.


class BackgroundHandler(logging.Handler):
    """A log handler that never blocks, because it passes lines to a writer thread."""

    def __init__(self, stream: TextIO) -> None:
        super().__init__()
        self._stream = stream
        self._lines: Queue[str] = Queue(LINES_MAX)
        self._dropped_count = 0
        self._is_journal = is_journal(stream)
        Thread(target=self._write, name="penstock log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        line = self.format(record)
        if self._dropped_count:
            line += f"\n    {self._dropped_count} earlier lines were dropped because stderr was not being read"
        try:
            self._lines.put_nowait(add_priority(line, record.levelno) if self._is_journal else line)
            self._dropped_count = 0
        except Full:
            self._dropped_count += 1

    def flush(self) -> None:
        """Wait up to FLUSH_TIMEOUT_S until all lines are written. Python calls this when the process exits."""
        end_s = time.monotonic() + FLUSH_TIMEOUT_S
        while self._lines.unfinished_tasks and time.monotonic() < end_s:
            time.sleep(0.001)

    def _write(self) -> None:
        """Write the queued lines to the stream, forever. Runs in the writer thread."""
        while True:
            line = self._lines.get()
            try:
                self._stream.write(line + "\n")
                self._stream.flush()
            except OSError, ValueError:  # The stream is closed, so there is nowhere to report the error.
                pass
            finally:
                self._lines.task_done()


def is_journal(stream: TextIO) -> bool:
    """Return whether systemd has connected a stream to its journal."""
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError, AttributeError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def add_priority(text: str, level: int) -> str:
    """Start each line with the prefix of sd-daemon(3) for a level of `logging`, unless the text has such a prefix."""
    if text[:1] + text[2:3] == "<>":
        return text
    prefix = next((priority for min_level, priority in PRIORITIES.items() if level >= min_level), "<7>")
    return prefix + text.removesuffix("\n").replace("\n", f"\n{prefix}") + "\n" * text.endswith("\n")


def line_formatter(prefix: str) -> logging.Formatter:
    """Return the formatter for log lines. `prefix` is a format string that is inserted before the message."""
    formatter = _Formatter(f"%(asctime)s.%(msecs)03dZ %(levelname)s {prefix}%(message)s", "%Y-%m-%dT%H:%M:%S")
    formatter.converter = time.gmtime
    return formatter


def log_to_stderr(level: str, process_name: str = "") -> None:
    """Write Penstock's log records of `level` and above to stderr. `process_name` identifies the process in each line.

    An application's handlers also receive the records, except handlers that would duplicate them on stderr or stdout.
    """
    handler = BackgroundHandler(sys.stderr)
    handler.setFormatter(line_formatter(f"{process_name}: ".replace("%", "%%") if process_name else ""))

    logger = logging.getLogger("penstock")
    # Make the handlers that write to stderr or stdout ignore Penstock's records.
    for existing_handler in (*logger.handlers, *logging.getLogger().handlers):
        if getattr(existing_handler, "stream", None) in (sys.stderr, sys.stdout):
            existing_handler.addFilter(lambda record: record.name.partition(".")[0] != "penstock")

    logger.addHandler(handler)
    logger.setLevel(level.upper())
    enable_penstock_loggers()


def enable_penstock_loggers() -> None:
    """Re-enable Penstock's loggers, because `logging.config.dictConfig` disables all existing loggers by default."""
    for name, logger in logging.getLogger().manager.loggerDict.copy().items():
        if name.partition(".")[0] == "penstock" and isinstance(logger, logging.Logger):
            logger.disabled = False
