"""Shows warnings that the user must see, however the program has configured logging."""

import logging
import sys
from functools import lru_cache

from .errors import visible

log = logging.getLogger("penstock")


@lru_cache(maxsize=1_000)
def warn_once(message: str) -> None:
    warn(message)


def warn(message: str) -> None:
    """Log a warning that the user must see."""
    log.warning("%s", visible(message))
    print_if_hidden(log, logging.WARNING, message)


def print_if_hidden(logger: logging.Logger, level: int, message: str) -> None:
    """Print an already logged message to stderr if the log has sent it only to a file, or nowhere.

    Do nothing if the program has configured the "penstock" logger, or has disabled logging for this level.
    """
    # `log` is the "penstock" logger, whereas `logger` is the one that has logged the message.
    if log.level or log.handlers or log.filters or not log.propagate or logging.root.manager.disable >= level:
        return

    # The user has seen the message if any handler other than a FileHandler or NullHandler has accepted it. Without any
    # handler, `logging` uses its handler of last resort.
    handlers = [*logger.handlers, *logging.root.handlers] or [logging.lastResort or logging.NullHandler()]
    visible_handlers = (
        handler for handler in handlers if not isinstance(handler, logging.FileHandler | logging.NullHandler)
    )
    is_shown = logger.isEnabledFor(level) and any(handler.level <= level for handler in visible_handlers)
    if not is_shown and sys.stderr is not None:
        sys.stderr.write(f"penstock: {visible(message)}\n")
