"""Flushing of producers and consumers that are still open when the program exits.

The exit handler waits for the broker's confirmations, and logs what may be lost. If messages were not stored, it
makes the exit code non-zero. A sender adds itself to `unfinished` while it waits for a reply, which also keeps it from
being garbage-collected.
"""

import atexit
import logging
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Protocol, runtime_checkable

from ...common.errors import AlreadyExists, PenstockError, is_duplicate
from ..connection.base_connection import BaseConnection
from ..connection.connection import Connection
from ..connection.forks import after_fork_in_child, notice_fork
from .batch import Batch
from .batcher import Batcher
from .refusals import SENDER, Refusals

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


@runtime_checkable
class MessageSender(Protocol):
    """The parts of a producer that tell whether its messages were stored."""

    _batcher: Batcher
    _refused: Refusals
    _waits_later: bool

    def send_open(self) -> None:
        """Send the batch that is being filled."""


unfinished: set[Sender] = set()
_is_registered = False
_is_test_run = False  # Whether pytest has run while a sender was created. It has finished before the exit handler.
_is_exiting = False
_has_lost_messages = False


def register() -> None:
    """Install the exit handler once. Call this before adding a sender to `unfinished`."""
    global _is_registered, _is_test_run
    if "_pytest.config" in sys.modules and "PYTEST_VERSION" in os.environ:  # A test's script has only the variable.
        _is_test_run = True
    if not _is_registered:
        _is_registered = True
        if _is_multiprocessing_child():
            # child processes of `multiprocessing` do not run `atexit` handlers
            from multiprocessing.util import Finalize

            Finalize(None, finish, exitpriority=100)
        else:
            atexit.register(finish)


def _is_multiprocessing_child() -> bool:
    """Return whether `multiprocessing` has started this process, without importing that package."""
    process: Any = sys.modules.get("multiprocessing.process")
    # Another thread may still be importing that module. In a child process, the import would be complete.
    return getattr(process, "parent_process", lambda: None)() is not None


def finish() -> None:
    """Wait for the broker's outstanding replies, log what may be lost, and fail the process if messages are lost.

    Asyncio producers and consumers cannot wait, because their event loop has ended.
    """
    global _is_exiting
    notice_fork()
    _is_exiting = True
    deadline_s = time.monotonic() + WAIT_S
    with recording_losses():
        for sender in list(unfinished):
            if isinstance(sender.connection, Connection):
                _flush_sender(sender, sender.connection, deadline_s)
            if loss := sender.loss():
                log.error("%s", loss)
    unfinished.clear()


@contextmanager
def recording_losses(connection: BaseConnection | None = None) -> Iterator[None]:
    """Surround a flush whose errors the program cannot see. If it leaves messages unstored, fail the process at exit.

    With `connection`, only the producers of that connection count.
    """
    global _has_lost_messages
    # List the batches first, because the flush marks their errors as seen.
    senders = [sender for sender in list(unfinished) if connection in (None, sender.connection)]
    batches = [batch for sender in senders for batch in list_unseen_batches(sender)]
    try:
        yield
    finally:
        _has_lost_messages = _has_lost_messages or any(map(_is_lost, batches))
        # Changing the exit code any earlier would also change it in the children that the program still forks.
        if _has_lost_messages and _is_exiting:
            _has_lost_messages = False
            _fail_process()


def _fail_process() -> None:
    from .. import exit_code

    if _is_multiprocessing_child():
        exit_code.fail_child()
    elif not _is_test_run:  # Tests provoke refusals, and pytest's code says whether they have passed.
        exit_code.fail_script()


def announce_refusal(producer: MessageSender, error: PenstockError) -> None:
    """Note that a receipt raises this error. The connection's lock must be held.

    A loop over receipts ends at the first error, so that error also stands for equal refusals of what was sent so far.
    """
    if not isinstance(error, AlreadyExists):  # A taken id says nothing about other messages.
        producer.send_open()  # Later messages must not join a batch that is excused.
        for batch in _list_batches(producer):
            batch.announced_error = type(error)


def _list_batches(producer: MessageSender) -> list[Batch]:
    """Return a producer's batches that are unanswered or refused. The connection's lock must be held."""
    batches = [*producer._batcher.in_flight, *producer._refused.batches]
    if producer._batcher.open is not None:
        batches.append(producer._batcher.open)
    # The producer keeps only its first refusals, which may all be taken ids. The thread keeps its latest ones.
    return batches + [batch for batch, (owner, _) in [*SENDER.get().refused.items()] if owner is producer._refused]


def list_unseen_batches(sender: Sender) -> list[Batch]:
    """Return the program's batches that are unanswered, or whose refusal it has not seen."""
    # A message whose ack is lost is delivered again, and the futures of an executor report their own errors.
    if not isinstance(sender, MessageSender) or sender._waits_later:
        return []
    with sender.connection.lock:
        batches = _list_batches(sender)
    return [batch for batch in batches if not batch.error_seen and not batch.is_checked]


def _is_lost(batch: Batch) -> bool:
    """Return whether a batch may not be stored. If all its ids are taken, the queue has its messages."""
    if batch.error is None:
        return not batch.done
    if type(batch.error) is batch.announced_error:
        return False

    # An answered batch has forgotten its ids, and its `size` is the number of refused messages.
    is_id_taken = is_duplicate(batch.error) and batch.error.message.startswith("the id ")
    was_split = batch.tracked is not None and not batch.tracked.is_atomic  # Its other messages are stored.
    return not (is_id_taken and (batch.size == 1 or batch.is_repeat or was_split))


def _flush_sender(sender: Sender, connection: Connection, deadline_s: float) -> None:
    try:
        with connection.lock:
            sender._send_last()
            connection.wait(lambda: sender.is_answered, max(0.0, deadline_s - time.monotonic()))
    except PenstockError as error:
        log.debug("at the end of the program: %s", error)  # `finish` logs what may have been lost


def _after_fork_in_child() -> None:
    global _is_registered, _is_exiting, _has_lost_messages
    _is_registered = False
    _is_exiting = False
    _has_lost_messages = False
    unfinished.clear()  # the unfinished producers and consumers belong to the parent process


after_fork_in_child(_after_fork_in_child)
atexit.register(finish)  # This second call runs later, and flushes what the program's own exit handlers have sent.
