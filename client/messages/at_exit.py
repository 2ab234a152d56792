"""A program may end without closing its producers and consumers. Then what they have sent is confirmed first, or the
program says what may be lost.

They put themselves into `unfinished` while they wait for an answer, so that they live on if nothing else refers to
them.
"""

from __future__ import annotations

import atexit
import logging
import sys
import time
from typing import Any, Protocol

from ...peers.errors import PenstockError
from ..connection.base_connection import BaseConnection
from ..connection.connection import Connection
from ..connection.forks import after_fork_in_child

WAIT_S = 10.0  # for all answers together

log = logging.getLogger("penstock")


class Sender(Protocol):
    """A producer, or what sends the acks of a consumer."""

    @property
    def connection(self) -> BaseConnection:
        """Over which it sends."""

    @property
    def is_answered(self) -> bool:
        """Has everything its answer?"""

    def send_open(self) -> None:
        """Send what was gathered."""

    def loss(self) -> str:
        """What was refused or has no answer, as a sentence; "" if that is nothing."""


unfinished: set[Sender] = set()
_is_registered = False


def register() -> None:
    """Call it before the first sender of this process is in `unfinished`."""
    global _is_registered
    if not _is_registered:
        _is_registered = True
        process: Any = sys.modules.get("multiprocessing.process")
        if process is not None and process.parent_process() is not None:
            from multiprocessing.util import Finalize  # such a process ends without the functions of `atexit`

            Finalize(None, finish, exitpriority=100)
        else:
            atexit.register(finish)


def finish() -> None:
    """Wait for the answers, and log what may be lost. Event loops have ended by now: nobody can wait for theirs."""
    deadline_s = time.monotonic() + WAIT_S
    for sender in list(unfinished):
        if isinstance(sender.connection, Connection):
            _finish(sender, sender.connection, deadline_s)
        if loss := sender.loss():
            log.error("%s", loss)
    unfinished.clear()


def _finish(sender: Sender, connection: Connection, deadline_s: float) -> None:
    try:
        with connection.lock:
            sender.send_open()
            connection.wait(lambda: sender.is_answered, max(0.0, deadline_s - time.monotonic()))
    except PenstockError as error:
        log.debug("at the end of the program: %s", error)  # `loss` says what came of it


def _after_fork_in_child() -> None:
    global _is_registered
    _is_registered = False
    unfinished.clear()  # the parent sends it


after_fork_in_child(_after_fork_in_child)
