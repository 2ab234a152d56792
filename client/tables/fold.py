"""The implementation of `Client.fold`, which applies each message of a topic to tables exactly once.

The changes for up to BATCH messages go into one transaction, together with the acks of these messages. Several messages
of a batch may change the same row, because `BaseFoldTransaction` tracks the pending changes. Where it cannot, as for a
sum with bounds, the batch ends before that message.

If the broker refuses a transaction, the batch is halved until a single message is refused. That message fails, and the
others continue.
"""

import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from random import random
from typing import Any, Final, NamedTuple, Unpack

from ...common.errors import (
    AlreadyExists,
    Conflict,
    InvalidArgument,
    JobCancelled,
    JobFailed,
    LeaseLost,
    LimitReached,
    PenstockError,
    TooLarge,
)
from ...common.units import Duration
from ...protocol import values
from ..connection import operations
from ..connection.base_connection import BaseConnection
from ..connection.steps import Steps, Wait
from ..connection.sync_methods import SyncMethods
from ..jobs.spec import TaskLike
from ..types.job_errors import pack_error, reason_of
from ..types.message_options import JobOptions
from .rows import Row, check_key, check_table, get_rows, pack_row
from .transaction import ATTEMPTS_MAX, PAUSE_S, BaseTransaction

BATCH: Final = 100  # the maximum number of messages in one transaction
TRIM_S: Final = 5.0  # the seconds between two deletions of the topic's acked messages, with `trim=True`
# These errors can be caused by a single message. All other Penstock errors affect every message.
MESSAGE_ERRORS: Final = (InvalidArgument, Conflict, AlreadyExists, TooLarge, LimitReached, JobFailed, JobCancelled)

RowId = tuple[str, str]  # (table, key)


class _EndBatch(BaseException):
    """Raised to end a batch early, when a message's changes depend on uncommitted changes for earlier messages."""


class _Change(NamedTuple):
    """A pending change of a row: write the packed `data`, or add `amount`. If both are None, delete the row."""

    data: bytes | None = None
    ttl: Duration | None = None
    amount: int | None = None
    low: int | None = None
    high: int | None = None

    @property
    def is_unbounded_sum(self) -> bool:
        return self.amount is not None and self.low is None and self.high is None


class BaseFoldTransaction:
    """The base class of `FoldTransaction` and `AsyncFoldTransaction`."""

    def __init__(self, connection: BaseConnection) -> None:
        self._connection: Any = connection
        # The rows that were read, each with a packed copy of its value in case the application mutates the value.
        self._read_rows: dict[RowId, tuple[Row, bytes] | None] = {}
        self._changes: dict[RowId, _Change] = {}
        self._sends: list[tuple[str | TaskLike, Any, str | None, Any]] = []
        # The pending changes and the number of sends before the current message, so that its changes can be undone.
        self._undo_point: tuple[dict[RowId, _Change], int] = {}, 0

    def put(self, table: str, key: str, value: Any, *, ttl: Duration | None = None) -> None:
        """Write a row. It is deleted after `ttl`, which defaults to the table's `ttl`."""
        self._change(table, key, _Change(pack_row(value), ttl))

    def add(self, table: str, key: str, amount: int, *, low: int | None = None, high: int | None = None) -> None:
        """Add `amount` to the integer in a row. A missing row counts as 0.

        The message fails if the sum would be below `low` or above `high`.
        """
        change = _Change(amount=amount, low=low, high=high)
        previous = self._changes.get((table, key))
        if previous is not None:
            # Two additions to a row can be combined if neither has bounds. Otherwise the earlier change must be
            # committed first.
            if not change.is_unbounded_sum or not previous.is_unbounded_sum:
                raise _EndBatch
            change = change._replace(amount=amount + (previous.amount or 0))
        self._change(table, key, change)

    def delete(self, table: str, key: str) -> None:
        """Delete a row if it exists."""
        self._change(table, key, _Change())

    def send(self, queue: str | TaskLike, body: Any, *, task: str | None = None, **options: Unpack[JobOptions]) -> None:
        """Send a message to a queue or topic, or submit a job. The arguments are the same as for `Transaction.send`."""
        self._sends.append((queue, body, task, options))

    def _get(self, table: str, key: str) -> Steps[Row | None]:
        """Return a row as the pending changes leave it, or None if it does not exist.

        The row is read from the broker only once, and each call returns a new copy of its value.
        """
        row_id = check_table(table), check_key(key)
        change = self._changes.get(row_id)
        if change is not None and change.amount is not None:
            raise _EndBatch  # only the broker computes the sum of a pending `add`
        if row_id not in self._read_rows:
            (row,) = yield from get_rows(self._connection, table, [key])
            self._read_rows[row_id] = None if row is None else (row, values.pack(row.value))

        # `cached` is the row as it was read together with its packed value, or None if the row did not exist.
        cached = self._read_rows[row_id]
        if change is not None:  # The row has a pending `put`, or a pending `delete`, whose `data` is None.
            # A row that only the pending `put` creates has no version yet.
            old = Row(key, None, 0, 0, None) if cached is None else cached[0]
            return None if change.data is None else old._replace(value=values.unpack(change.data))
        return None if cached is None else cached[0]._replace(value=values.unpack(cached[1]))

    def _change(self, table: str, key: str, change: _Change) -> None:
        row_id = check_table(table), check_key(key)
        previous = self._changes.get(row_id)
        if previous is not None and previous.amount is not None and not previous.is_unbounded_sum:
            raise _EndBatch  # an earlier `add` to this row has bounds, which the broker must check first
        self._changes[row_id] = change

    def _begin_message(self) -> None:
        self._undo_point = {**self._changes}, len(self._sends)

    def _undo_message(self) -> None:
        self._changes, sends = self._undo_point
        del self._sends[sends:]

    def _fill(self, transaction: BaseTransaction, messages: list[Any]) -> None:
        """Copy all pending changes into a real transaction, together with acks for these messages."""
        # Require that the rows that were read are unchanged. Version 0 means that a row must still be missing.
        for (table, key), cached in self._read_rows.items():
            transaction.expect(table, key, 0 if cached is None else cached[0].version)
        for (table, key), change in self._changes.items():
            if change.amount is not None:
                transaction.add(table, key, change.amount, low=change.low, high=change.high)
            elif change.data is None:
                transaction.delete(table, key)
            else:
                transaction._put_packed(table, key, change.data, ttl=change.ttl)
        for queue, body, task, options in self._sends:
            transaction.send(queue, body, task=task, **options)
        for message in messages:
            transaction.ack(message)


class FoldTransaction(SyncMethods, BaseFoldTransaction):
    """The transaction that the function of `Client.fold` gets for each message.

    Its changes are committed together with the message's ack, and with the changes for other messages.
    """

    def get(self, table: str, key: str) -> Row | None:
        """Return a row as the pending changes leave it, or `None` if it does not exist.

        If another client changes the row before the commit, the fold's function is called again.
        """
        return self._run(self._get(table, key))


class Folding:
    """The state of one `Client.fold` call. Call `receive`, run the function on each of `messages`, then `commit`.

    `count` is the number of messages applied so far. The function gets an instance of `transaction_class`.
    """

    def __init__(
        self, connection: BaseConnection, consumer: Any, transaction_class: type[Any], wait: Duration | None, trim: bool
    ) -> None:
        self.count = 0
        self.transaction: Any = None
        self._connection = connection
        self._consumer = consumer
        self._transaction_class = transaction_class
        self._wait = wait
        self._trim_s = time.monotonic() + TRIM_S if trim else None  # when to trim the topic next, or None for never
        self._limit = BATCH  # the current maximum size of a batch, which shrinks after a refusal
        self._conflicts = 0  # the number of consecutive conflicts
        self._todo: deque[Any] = deque()  # the received messages that are not in a transaction yet
        self._done: list[Any] = []  # the messages in the current transaction
        self._is_ended = False  # true if the current batch must end early

    def receive(self) -> Steps[bool]:
        """Receive messages if none are pending. Return False if none arrived within `wait`."""
        if not self._todo:
            self._todo += yield from self._consumer._receive_many(BATCH, self._wait)
        return bool(self._todo)

    def messages(self) -> Iterator[Any]:
        """Start a new transaction, and yield the messages for it until the batch is full or must end early."""
        self.transaction = self._transaction_class(self._connection)
        self._done = []
        self._is_ended = False
        while self._todo and len(self._done) < self._limit and not self._is_ended:
            self.transaction._begin_message()
            message = self._todo.popleft()
            self._done.append(message)
            yield message

    def on_error(self, error: BaseException) -> None:
        """Undo the latest message's changes after the fold's function has raised an exception for it.

        The message is then moved to the next batch, or it fails. An error that would affect all messages is raised
        again.
        """
        message = self._done.pop()
        self.transaction._undo_message()
        # `_EndBatch` means that the message depends on uncommitted changes, so it has to start the next batch.
        if isinstance(error, _EndBatch) and self._done:
            self._todo.appendleft(message)
            self._is_ended = True
        elif isinstance(error, _EndBatch):  # the message is the first of its batch, so a new batch would not help
            self._fail(message, InvalidArgument("a row is changed and read again", "change it once for each message"))
        elif isinstance(error, MESSAGE_ERRORS) or (
            isinstance(error, Exception) and not isinstance(error, PenstockError)
        ):
            self._fail(message, error)
        else:
            self._todo.appendleft(message)
            raise error

    def commit(self) -> Steps[None]:
        """Commit the transaction, and trim the topic if that is due.

        If the broker refuses the transaction, the next call of `messages` yields its messages again.
        """
        if self._done:
            transaction = BaseTransaction(self._connection)
            try:
                self.transaction._fill(transaction, self._done)
                yield from transaction._commit()
            except (*MESSAGE_ERRORS, LeaseLost) as error:
                # A conflict may pass if the transaction is repeated, unless it comes from a sum that is out of bounds.
                may_pass_later = isinstance(error, Conflict) and not transaction._breaks_bound(error)
                yield from self._handle_refusal(error, may_pass_later)
            else:
                self.count += len(self._done)
                self._limit = min(BATCH, 2 * self._limit)  # let the batches grow again after a refusal
                self._conflicts = 0
            self._done = []
        if self._trim_s is not None and time.monotonic() >= self._trim_s:
            yield from self.trim()

    def _handle_refusal(self, error: PenstockError, is_conflict: bool) -> Steps[None]:
        """Handle a refused transaction: retry with half as many messages, or nack the message if it was the only one.

        `is_conflict` is true after a conflict, where repeating the same transaction may succeed. A single message is
        then retried too, up to ATTEMPTS_MAX times, and each retry follows a pause.
        """
        messages = self._done
        self._limit = max(1, len(messages) // 2)
        self._conflicts += is_conflict
        if len(messages) > 1 or (is_conflict and self._conflicts < ATTEMPTS_MAX):
            # Put the messages back in their order, except those whose lease is lost.
            self._todo.extendleft(reversed([message for message in messages if not message.lost]))
        # after LeaseLost, a nack is pointless: the message is redelivered or gone
        elif not isinstance(error, LeaseLost):
            self._conflicts = 0
            self._fail(messages[0], error)
        if is_conflict:
            # Sleep for a random time, which grows with the number of conflicts.
            yield Wait(lambda: False, random() * PAUSE_S * 2 ** min(self._conflicts, 5))

    def _fail(self, message: Any, error: BaseException) -> None:
        self._consumer._settle("nack", [message], {"error": pack_error(error), "reason": reason_of(error)})

    def trim(self) -> Steps[None]:
        """Delete the messages that every group of the topic has acked, if trimming is on."""
        if self._trim_s is not None:
            info = yield from operations.describe(self._consumer.queue)
            floor = min(group.floor for group in info.groups)
            if floor > info.first:
                yield from operations.trim(info.name, floor)
            self._trim_s = time.monotonic() + TRIM_S

    def close(self) -> Steps[None]:
        """Give back the unprocessed messages, and close the consumer."""
        with suppress(PenstockError):  # the client may already be closed
            self._consumer._settle("release", [*self._done, *self._todo], {})
        with suppress(PenstockError):  # ignore LeaseLost too, because other consumers get the lost messages
            yield from self._consumer._close()
