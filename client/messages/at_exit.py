"""Flushing of producers and consumers that are still open when the program exits.

The exit handler waits for the broker's confirmations, and logs what may be lost. A sender adds itself to `unfinished`
while it waits for a reply, which also keeps it from being garbage-collected.
"""

import atexit
import logging
import sys
import time
from typing import Any, Protocol

from ...common.errors import PenstockError
from ..connection.base_connection import BaseConnection
from ..connection.connection import Connection
from ..connection.forks import after_fork_in_child, notice_fork

WAIT_S = 10.0  # the total number of seconds to wait for replies at exit

log = logging.getLogger("penstock")


class Sender(Protocol):
    """The interface that a producer, `AckSender` and `HeldAcks` offer to the exit handler."""

    @property
    def connection(self) -> BaseConnection:
        """The connection that the sender uses."""

    @property
    def is_answered(self) -> bool:
        """Whether the broker has answered everything that was sent."""

    def _send_last(self) -> None:
        """Send the messages or acks that are still waiting to be batched, and stop repeating refused messages."""

    def loss(self) -> str:
        """Return a sentence that describes what was refused or is unanswered, or "" if nothing is."""


unfinished: set[Sender] = set()
_is_registered = False


def register() -> None:
    """Install the exit handler once. Call this before adding a sender to `unfinished`."""
    global _is_registered
    if not _is_registered:
        _is_registered = True
        # Find out whether this is a child process of `multiprocessing`, without importing that package.
        process: Any = sys.modules.get("multiprocessing.process")
        # Another thread may still be importing that module. In a child process, the import would be complete.
        if getattr(process, "parent_process", lambda: None)() is not None:
            # child processes of `multiprocessing` do not run `atexit` handlers
            from multiprocessing.util import Finalize

            Finalize(None, finish, exitpriority=100)
        else:
            atexit.register(finish)


def finish() -> None:
    """Wait for the broker's outstanding replies, and log which messages or acks may be lost.

    Asyncio producers and consumers cannot wait, because their event loop has ended.
    """
    notice_fork()
    deadline_s = time.monotonic() + WAIT_S
    for sender in list(unfinished):
        if isinstance(sender.connection, Connection):
            _flush_sender(sender, sender.connection, deadline_s)
        if loss := sender.loss():
            log.error("%s", loss)
    unfinished.clear()


def _flush_sender(sender: Sender, connection: Connection, deadline_s: float) -> None:
    try:
        with connection.lock:
            sender._send_last()
            connection.wait(lambda: sender.is_answered, max(0.0, deadline_s - time.monotonic()))
    except PenstockError as error:
        log.debug("at the end of the program: %s", error)  # `finish` logs what may have been lost


def _after_fork_in_child() -> None:
    global _is_registered
    _is_registered = False
    unfinished.clear()  # the unfinished producers and consumers belong to the parent process


after_fork_in_child(_after_fork_in_child)
