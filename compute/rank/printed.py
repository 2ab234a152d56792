"""Copies what a job writes to `sys.stdout` and `sys.stderr` into the job's log. That includes logging and warnings."""

import io
import logging
import os
import sys
from types import FrameType
from typing import Final

from ...common.stderr_log import TO_JOURNAL, add_priority
from ..tasks.current_job import JobLogHandler, printing_call

_EMIT: Final = logging.StreamHandler.emit.__code__


def log_what_jobs_print() -> None:
    """Replace stdout and stderr. Call this before importing the tasks, because logging handlers keep their stream."""
    sys.stdout, sys.stderr = _CopyingStream(sys.stdout, False), _CopyingStream(sys.stderr, True)


class _CopyingStream(io.TextIOWrapper):
    def __init__(self, stream: io.TextIOWrapper | object, is_stderr: bool) -> None:
        assert isinstance(stream, io.TextIOWrapper)
        super().__init__(stream.buffer, stream.encoding, stream.errors, line_buffering=True)
        vars(self)["mode"] = "w"  # Code may expect `sys.stdout.mode`, which the original stream has.
        self._is_stderr = is_stderr
        self._pid = os.getpid()
        self._is_journal = bool(os.environ.get(TO_JOURNAL))

    def write(self, text: str) -> int:
        """Write the text to the stream, and copy it into the log of the job that prints it, if there is one."""
        # A forked child process cannot write to the job's log.
        running = printing_call() if self._pid == os.getpid() else None
        try:
            # If the output goes to the systemd journal, a log record gets a prefix with its priority.
            super().write(_with_priority(text, sys._getframe().f_back) if self._is_journal else text)
        except BrokenPipeError:
            if running is None:  # The death of its MPI launcher is not a job's error, and its log still gets the text.
                raise
        if running is not None and not _is_logged(sys._getframe().f_back):
            running.log_output(text, self._is_stderr)
        return len(text)

    def __del__(self) -> None:
        """Leave the underlying buffer open, because a task that replaces `sys.stdout` may still use it."""


def _with_priority(text: str, caller: FrameType | None) -> str:
    """Mark a log record for the journal, whichever handler writes it."""
    if caller is None or caller.f_code is not _EMIT:
        return text
    return add_priority(text, caller.f_locals["record"].levelno)


def _is_logged(caller: FrameType | None) -> bool:
    """Return whether the caller is writing a log record that a JobLogHandler already adds to the job's log."""
    if caller is None or caller.f_code is not _EMIT:
        return False
    # The caller is `StreamHandler.emit`, so take the record from its local variables.
    record = caller.f_locals["record"]
    logger: logging.Logger | None = logging.getLogger(record.name)
    while logger is not None:
        if any(isinstance(handler, JobLogHandler) and handler.level <= record.levelno for handler in logger.handlers):
            return True
        logger = logger.parent if logger.propagate else None
    return False
