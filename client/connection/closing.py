"""Support for closing clients, producers and consumers at the end of a `with` block."""

import logging
from abc import ABC, abstractmethod
from types import TracebackType
from typing import Self

from ...common.errors import PenstockError

log = logging.getLogger("penstock")


class Closing(ABC):
    """The base class of objects that are closed at the end of a `with` block."""

    @abstractmethod
    def close(self) -> None:
        """Finish what is in progress, then close. Raises the first error, but closes in any case."""

    @abstractmethod
    def _name(self) -> str:
        """Return the name of this object for log messages."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.close()
        except PenstockError as close_error:
            raise_or_log(close_error, error, self._name())


def raise_or_log(close_error: PenstockError, block_error: BaseException | None, name: str) -> None:
    """Raise `close_error`, which occurred while closing an object at the end of a `with` block.

    If the block itself has raised `block_error`, only log `close_error`, so that it does not hide `block_error`.
    """
    if block_error is None:
        raise close_error
    log.warning("closing %s: %s", name, close_error)
