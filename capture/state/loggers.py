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
    loggers = []
    for name, logger in [("", logging.root), *logging.root.manager.loggerDict.copy().items()]:
        package = name.partition(".")[0]
        if isinstance(logger, logging.Logger) and package != "penstock":
            # A logger is the user's unless its name belongs to an imported library.
            is_users = package == "__main__" or package not in sys.modules or is_own_module(package)
            descriptions = [
                (_get_target(handler), handler.level, handler.formatter, [*handler.filters])
                for handler in logger.handlers
                if is_users
            ]
            # Keep only the handlers that have a target, which is a file or a standard stream.
            handlers = [description for description in descriptions if description[0] is not None]
            filters = [*logger.filters] if is_users else []
            if handlers or filters or logger.level != (0 if name else logging.WARNING):  # Only the root has no name.
                # The second item is the module that a worker must have imported before it configures the logger.
                loggers.append(
                    (name, "logging" if is_users else package, logger.level, logger.propagate, handlers, filters)
                )

    logs_warnings = getattr(warnings.showwarning, "__module__", "") == "logging"
    # The factory of log records is included only if the user has written it.
    factory = logging.getLogRecordFactory()
    is_users = (factory_module := getattr(factory, "__module__", "")) == "__main__" or is_own_module(factory_module)
    return logging.getLevelNamesMapping(), loggers, logs_warnings, factory if is_users else None


def keep_rank_loggers(warns: bool) -> None:
    """Keep `configure` from changing the loggers that the modules of this MPI rank have configured."""
    for name, _, level, _, handlers, _ in configuration(None)[1]:
        if name not in _applied_digests and (
            name or handlers or level != logging.INFO
        ):  # The pool sets the root's level.
            _rank_loggers[name] = warns


def configure(module: object, found: Configuration) -> None:
    """Apply the program's logging configuration, which `configuration` has described, in a worker.

    `found` has the level names, the loggers, whether warnings are logged, and the record factory. `module` is unused.
    """
    # Apply the global settings: the names of new levels, the logging of warnings, and the record factory.
    for name in found[0].keys() - logging.getLevelNamesMapping().keys():
        logging.addLevelName(found[0][name], name)
    logging.captureWarnings(found[2])
    logging.setLogRecordFactory(found[3] or logging.getLogRecordFactory())

    # Each entry is a `Logger` tuple, which starts with the logger's name and its library. The logger is configured
    # once that library is imported, because the library may have to create it with a class of its own.
    for entry in found[1]:
        # Only the entries that have changed are applied, because calls may have changed the other loggers.
        if _applied_digests.get(entry[0]) != (digest := Contents((), entry, {}).result):
            _applied_digests[entry[0]] = digest
            # A logger that an MPI rank has configured itself stays as it is, with a warning if one is needed.
            if entry[0] not in _rank_loggers:
                when_imported(entry[1], partial(_configure_logger, entry[0], *entry[2:]))
            elif _rank_loggers[entry[0]]:
                name = entry[0] or "root"
                sys.stderr.write(f"penstock: an MPI rank configures the logger {name} itself, without the script\n")


def _configure_logger(name: str, level: int, propagates: bool, handlers: list[Any], logger_filters: list[Any]) -> None:
    """Give a logger the program's level, filters and handlers.

    Each item of `handlers` has a target, a level, a formatter and filters. The target is the name of a standard stream,
    or the path and the encoding of a file.
    """
    logger = logging.getLogger(name)
    logger.filters = logger_filters or logger.filters
    logger.setLevel(level)

    # Skip the files whose directory does not exist on this host. `description[0]` is the target.
    handlers = [
        description
        for description in handlers
        if type(description[0]) is str or os.path.isdir(os.path.dirname(description[0][0]))
    ]
    # The new handlers replace those for files and standard streams. Other handlers stay.
    if handlers:
        logger.propagate, logger.handlers = (
            propagates,
            [existing for existing in logger.handlers if _get_target(existing) is None],
        )

    for target, handler_level, formatter, filters in handlers:
        handler: logging.Handler
        if type(target) is str:
            handler = logging.StreamHandler(getattr(sys, target))
        else:  # Only the program may empty or rotate the file.
            handler = logging.FileHandler(target[0], encoding=target[1], delay=True)
        handler.level = handler_level
        handler.formatter = formatter
        handler.filters = filters
        logger.addHandler(handler)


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
