"""Shows the log records of tasks in the pool's output, unless the application already writes them somewhere.

The handler is not added to a root logger that has no handlers, because `logging.basicConfig` would then do nothing. It
replaces `logging.lastResort` instead.
"""

import logging
import sys
from collections.abc import Iterator
from typing import Any, Final

from ...common.stderr_log import enable_penstock_loggers, line_formatter
from ...protocol.headers import BUNDLED, TASK, pool_option, without_suffix
from ..calls.shipped_programs import shipped_programs
from ..tasks.current_job import JobLogHandler, printing_call


class _Handler(logging.StreamHandler[Any]):
    """Writes to the current `sys.stderr`, which also copies the lines into the log of the job."""

    def __init__(self) -> None:
        logging.Handler.__init__(self)
        self.has_chosen_level = False
        self._with_time = line_formatter("%(penstock_job)s%(name)s: ")

    @property
    def stream(self) -> Any:
        return sys.stderr

    def filter(self, record: logging.LogRecord) -> bool:
        if _is_of_call() and not self.has_chosen_level:
            bundle = shipped_programs.support and shipped_programs.support.bundle
            program_level = bundle.log_level if bundle else 0
            if record.levelno < min(program_level or logging.WARNING, logging.WARNING):
                return False
        return not any(_is_regular_log(handler) for handler in _handlers_of(record) if handler is not self)

    def format(self, record: logging.LogRecord) -> str:
        # The job is an executor call, and the submitting program prints this line, so use Python's default format.
        if _is_of_call():
            return super().format(record)
        running = printing_call()
        job = running and running.first_metadata
        record.penstock_job = f"job {job.queue}/{job.offset} " if job else ""
        return self._with_time.format(record)


_handler: Final = _Handler()


def prepare_logging(level: str | None, has_tasks: bool) -> None:
    """Set the logging defaults before the tasks are imported. Without tasks, the level stays at Python's default."""
    logging.lastResort = _handler
    _handler.has_chosen_level = level is not None
    if has_tasks and logging.getLogger().level == logging.WARNING:
        logging.getLogger().setLevel(logging.INFO)


def show_records(level: str | None) -> None:
    """Add Penstock's log handler to the root logger again, after imported modules may have configured logging.

    `level` is the pool's `--log-level`. If it is given, it overrides the level that the modules set.
    """
    root = logging.getLogger()
    if root.handlers:
        root.addHandler(_handler)
    if level is not None:
        root.setLevel(level.upper())
    enable_penstock_loggers()


def _is_of_call() -> bool:
    running = printing_call()
    task = None if running is None else running.headers.get(TASK)
    return isinstance(task, str) and without_suffix(task) != BUNDLED and pool_option(task) is not None


def _handlers_of(record: logging.LogRecord) -> Iterator[logging.Handler]:
    logger: logging.Logger | None = logging.getLogger(record.name)
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def _is_regular_log(handler: logging.Handler) -> bool:
    """Return whether a handler writes the application's regular log, as opposed to only reporting errors."""
    if isinstance(handler, logging.StreamHandler):
        return True
    return handler.level < logging.ERROR and not isinstance(handler, logging.NullHandler | JobLogHandler)
