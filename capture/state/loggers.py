"""Reads and restores the levels of loggers, and their handlers for files and for the standard streams."""

import logging
import os
import sys
import warnings
from contextlib import suppress
from functools import partial
from typing import Any

from ..objects.contents import Contents, is_own_module
from .imports import when_imported

Logger = tuple[str, str, int, bool, list[Any], list[Any]]  # the name, library, level, `propagate`, handlers and filters
# The names of the levels, the loggers, whether warnings are logged, and the factory of records.
Configuration = tuple[dict[str, int], list[Logger], bool, Any]

_applied_digests: dict[str, bytes] = {}  # in a worker, the digest of the configuration last applied to each logger
# the loggers that an MPI rank has configured itself, and whether that needs a warning
_rank_loggers: dict[str, bool] = {}


def configuration(module: object) -> Configuration:
    """Return the `Configuration` of this process's logging, with the loggers that differ from a new logger.

    Only the level of a library's logger counts, because the library adds its own handlers when it is imported. `module`
    is unused; every reader in `settings.py` receives its module.
    """
    loggers: list[Logger] = []
    for name, logger in [("", logging.root), *logging.root.manager.loggerDict.copy().items()]:
        if isinstance(logger, logging.Logger) and (description := _describe_logger(name, logger)) is not None:
            loggers.append(description)

    logs_warnings = getattr(warnings.showwarning, "__module__", "") == "logging"
    # The factory of log records is included only if the user has written it.
    factory = logging.getLogRecordFactory()
    factory_module = getattr(factory, "__module__", "")
    is_users = factory_module == "__main__" or is_own_module(factory_module)
    return logging.getLevelNamesMapping(), loggers, logs_warnings, factory if is_users else None


def _describe_logger(name: str, logger: logging.Logger) -> Logger | None:
    """Return the description of a logger, or None if it is Penstock's or does not differ from a new logger."""
    package = name.partition(".")[0]
    if package == "penstock":
        return None

    library = package  # the module that a worker must have imported before it configures the logger
    handlers = []
    filters = []
    is_users = package == "__main__" or package not in sys.modules or is_own_module(package)
    if is_users:
        library = "logging"
        for handler in logger.handlers:
            if (target := _get_target(handler)) is not None:
                handlers.append((target, handler.level, handler.formatter, [*handler.filters]))
        filters = [*logger.filters]

    default_level = logging.NOTSET if name else logging.WARNING  # Only the root has no name.
    if handlers or filters or logger.level != default_level:
        return name, library, logger.level, logger.propagate, handlers, filters
    return None


def keep_rank_loggers(warns: bool) -> None:
    """Keep `configure` from changing the loggers that the modules of this MPI rank have configured."""
    _, loggers, _, _ = configuration(None)
    for name, _, level, _, handlers, _ in loggers:
        is_set_by_pool = not name and not handlers and level == logging.INFO  # The pool sets the root's level.
        if name not in _applied_digests and not is_set_by_pool:
            _rank_loggers[name] = warns


def configure(module: object, program_configuration: Configuration) -> None:
    """Apply the program's logging configuration, which `configuration` has described, in a worker.

    `module` is unused.
    """
    levels, loggers, logs_warnings, record_factory = program_configuration
    for level_name in levels.keys() - logging.getLevelNamesMapping().keys():
        logging.addLevelName(levels[level_name], level_name)
    logging.captureWarnings(logs_warnings)
    logging.setLogRecordFactory(record_factory or logging.getLogRecordFactory())

    for description in loggers:
        name, library, level, propagates, handlers, filters = description
        # Only the loggers that the program has changed are set, because calls may have changed the others.
        digest = Contents((), description, {}).result
        if _applied_digests.get(name) == digest:
            continue
        _applied_digests[name] = digest

        if name not in _rank_loggers:
            # The library may have to create the logger, with a class of its own.
            when_imported(library, partial(_configure_logger, name, level, propagates, handlers, filters))
        elif _rank_loggers[name]:
            shown_name = name or "root"
            sys.stderr.write(f"penstock: an MPI rank configures the logger {shown_name} itself, without the script\n")


def _configure_logger(name: str, level: int, propagates: bool, handlers: list[Any], logger_filters: list[Any]) -> None:
    """Give a logger the program's level, filters and handlers.

    Each item of `handlers` has a target, a level, a formatter and filters. The target is the name of a standard stream,
    or the path and the encoding of a file.
    """
    logger = logging.getLogger(name)
    logger.filters = logger_filters or logger.filters
    logger.setLevel(level)

    # The new handlers replace those for files and standard streams. Other handlers stay.
    handlers = [(target, *options) for target, *options in handlers if _is_available(target)]
    if handlers:
        logger.propagate = propagates
        logger.handlers = [existing for existing in logger.handlers if _get_target(existing) is None]

    for target, handler_level, formatter, filters in handlers:
        handler: logging.Handler
        if type(target) is str:
            handler = logging.StreamHandler(getattr(sys, target))
        else:  # Only the program may empty or rotate the file.
            path, encoding = target
            handler = logging.FileHandler(path, encoding=encoding, delay=True)
        handler.level = handler_level
        handler.formatter = formatter
        handler.filters = filters
        logger.addHandler(handler)


def _is_available(target: Any) -> bool:
    """Return whether a handler's target is a standard stream, or a file whose directory exists on this host."""
    if type(target) is str:
        return True
    path, _ = target
    return os.path.isdir(os.path.dirname(path))


def _get_target(handler: logging.Handler) -> str | tuple[str, str | None] | None:
    """Return the name of a standard stream, or the path and the encoding of a file, or None for other handlers.

    As a side effect, a handler's open file is switched to append mode.
    """
    if isinstance(handler, logging.FileHandler) and type(handler).__module__ in ("logging", "logging.handlers"):
        # Workers append to the file, so this process must not write at its own position. Windows lacks `fcntl`.
        with suppress(ImportError, OSError, ValueError):
            if handler.stream is not None and "a" not in handler.mode:
                import fcntl

                fcntl.fcntl(handler.stream, fcntl.F_SETFL, fcntl.fcntl(handler.stream, fcntl.F_GETFL) | os.O_APPEND)
        return handler.baseFilename, handler.encoding
    if type(handler) is logging.StreamHandler:
        return next((name for name in ("stderr", "stdout") if handler.stream is getattr(sys, name)), None)
    return None
