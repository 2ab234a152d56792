"""Recognizes the files of this process's logging handlers."""

import logging
import os
from collections.abc import Iterable


def select_log_files(paths: Iterable[str]) -> list[str]:
    """Return the paths to which a handler writes, or to which it has rotated its file."""
    from logging.handlers import BaseRotatingHandler  # Few calls change files.

    # Unlike the loggers, this list also has the handlers behind a `QueueListener` or a `MemoryHandler`.
    handlers = [reference() for reference in vars(logging)["_handlerList"]]
    handler_by_path = {
        os.path.realpath(handler.baseFilename): handler
        for handler in handlers
        if isinstance(handler, logging.FileHandler)
    }
    backup_prefixes = tuple(
        f"{path}." for path, handler in handler_by_path.items() if isinstance(handler, BaseRotatingHandler)
    )
    return [
        path
        for path in paths
        if (real_path := os.path.realpath(path)) in handler_by_path or real_path.startswith(backup_prefixes)
    ]
