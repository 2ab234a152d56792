"""Transactions, which change rows, settle received messages and send new messages atomically.

A transaction only collects its operations. At the end of the `with` block, it sends them as one request, which the
broker applies in one step. Single-row changes such as `Table.put` are transactions too.
"""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from random import random
from types import TracebackType
from typing import Any, NamedTuple, Self, Unpack

from ...common.errors import Conflict, InvalidArgument, LimitReached, PenstockError, PermissionDenied
from ...common.units import Duration
from ...protocol import wire
from ...protocol.incarnations import INCARNATIONS
from ...protocol.kinds import Milliseconds, Nullable
from ...protocol.limits import CHANGES_MAX, DELAY_MAX_MS, SENDS_MAX
from ...protocol.operations import AMOUNT, ONCE, VERSION
from ..connection.base_connection import BaseConnection
from ..connection.operations import describe
from ..connection.queue_ref import warn_of_stale_key
from ..connection.steps import Steps, Wait
from ..connection.sync_methods import SyncMethods
from ..connection.traced_steps import Pack, trace_steps
from ..jobs.inputs import check_broker
from ..jobs.spec import JobSpec, TaskLike, check_job_names, job_for, with_context
from ..jobs.submit import with_queue
from ..jobs.support import TRANSACTION
from ..messages.ack_batcher import merge_adjacent
from ..messages.message import pack_result
from ..messages.transacted import TransactedMessages
from ..session.request import Request
from ..types.headers import Header, without_origin
from ..types.message_options import JobOptions
from .rows import Leased, Locked, Row, check_key, check_table, get_rows, lease_of, pack_row

ATTEMPTS_MAX = 10  # the maximum number of attempts in `Client.transact`
PAUSE_S = 0.01  # the base of the random pause between attempts, which doubles each time
PRESENT = -1  # as an expected version, this means that the row must exist
EXPECTED_VERSION = Nullable(VERSION)
BOUND = Nullable(AMOUNT)
TTL = Nullable(Milliseconds(1, DELAY_MAX_MS))


class Batch(NamedTuple):
    """Messages of a transaction that go to one queue or topic with the same options."""

    queue: str
    properties: Mapping[str, Any]
    bodies: list[bytes]
    headers: list[Header]


class BaseTransaction:
    """The base class of `Transaction` and `AsyncTransaction`."""

    def __init__(self, connection: BaseConnection, once: str | None = None) -> None:
        # The commit sets these public attributes, which `Transaction` documents.
        self.version: int | None = None
        self.sums: list[int] = []
        self.sent: list[str] = []
        self.repeated = self.differs = False
        self._is_stale = False  # Whether the ids in `sent` belong to a queue that was deleted.

        self._connection: Any = connection
        self._once = None if once is None else ONCE.pack(once, "once")
        self._read_rows: dict[tuple[str, str], Row | None] = {}  # the rows that were read, by (table, key)
        self._changed: set[tuple[str, str]] = set()  # the (table, key) of each changed row
        self._values: list[bytes] = []  # the packed value of each `put`
        self._results: list[bytes] = []  # the packed result of each `complete`
        self._batches: list[Batch] = []
        self._creating: dict[str, JobSpec] = {}  # the jobs that may create their queue, by the queue's name
        # The queues of the jobs' parents, as an ordered set. Each name comes with the queue's incarnation, a string
        # that tells it from an earlier queue with the same name.
        self._incarnations: dict[tuple[str, str], None] = {}
        self._settled = TransactedMessages(connection)  # the received messages that are acked or completed
        self._lists: dict[str, list[list[Any]]] = {  # the list arguments of the `transact` request
            name: [] for name in ("expect", "put", "remove", "add", "ack", "complete")
        }
        self._is_over = False  # true once the commit has started

    def expect(self, table: str | Locked, key: str | None = None, version: int = PRESENT) -> None:
        """Add a condition. If it does not hold at the commit, the transaction raises `Conflict`.

        Args:
            table: The name of a table, or a `Lock` that must still be held.
            key: The key of the row. Omit it for a lock.
            version: The version that the row must have. 0 means that the row must not exist, and the default of -1
                means that it must exist.
        """
        if isinstance(table, Locked):
            self._add("expect", [table.table, table.row, table.token])
        elif key is None:
            raise InvalidArgument("key is missing", "give a table and a key, or a lock")
        else:
            self._add("expect", [check_table(table), check_key(key), VERSION.pack(version, "version")])

    def put(
        self,
        table: str,
        key: str,
        value: Any,
        version: int | None = None,
        *,
        ttl: Duration | None = None,
        lease: Leased | None = None,
    ) -> None:
        """Write a row in `table` when the transaction commits. The other arguments are the same as for `Table.put`."""
        self._put_packed(table, key, pack_row(value), version, ttl=ttl, lease=lease)

    def _put_packed(
        self, table: str, key: str, packed: bytes, version: int | None = None, *, ttl: Duration | None = None,
        lease: Leased | None = None,
    ) -> None:  # fmt: skip
        """Do the same as `put`, with a value that is already packed."""
        version = EXPECTED_VERSION.pack(version, "version")
        lease_id = lease_of(lease)
        ttl_ms = TTL.pack(ttl, "ttl")
        self._add("put", [*self._record_change(table, key), version, ttl_ms, lease_id])
        self._values.append(packed)

    def add(self, table: str, key: str, amount: int, *, low: int | None = None, high: int | None = None) -> None:
        """Add `amount` to the integer in a row when the transaction commits. A missing row counts as 0.

        The commit raises `Conflict` if the sum would be below `low` or above `high`. Afterwards, `sums` has the sum.
        """
        amount = AMOUNT.pack(amount, "amount")
        low = BOUND.pack(low, "low")
        high = BOUND.pack(high, "high")
        self._add("add", [*self._record_change(table, key), amount, low, high])

    def delete(self, table: str, key: str, version: int | None = None) -> None:
        """Delete a row, if it exists, when the transaction commits. With `version`, the row must have that version."""
        version = EXPECTED_VERSION.pack(version, "version")
        self._add("remove", [*self._record_change(table, key), version])

    def send(self, queue: str | TaskLike, body: Any, *, task: str | None = None, **options: Unpack[JobOptions]) -> None:
        """Send a message or submit a job when the transaction commits. Afterwards, `sent` has its id.

        Args:
            queue: The name of a queue or topic, or a task. With a task, the arguments are checked now, the job gets the
                task's options, and a missing queue is created.
            body: Bytes for a plain message. Any other value becomes the arguments of a job.
            task: The name of the task, if the queue has several.
            **options: The `JobOptions`, except `if_exists` and `once`. Give `once` to `Client.transaction`.

        Raises:
            LimitReached: The transaction already has 100 batches. Consecutive messages share a batch if they have the
                same queue and options.
        """
        # Validate the options, and find the job's specification.
        check_job_names(options, TRANSACTION, BaseTransaction.send)
        spec, packed = job_for(TRANSACTION, queue, body, task, options)
        check_broker(self._connection, spec.inputs)

        # Bytes are sent as a plain message. Anything else is a job, as the last argument of `pack` says.
        is_raw = isinstance(body, (bytes, bytearray, memoryview))
        spec = spec if is_raw else with_context(spec)
        packed, header, properties = spec.pack(bytes(body) if is_raw else packed, not is_raw)
        header = without_origin(header) if is_raw else header

        self._check_open()
        # Move the queues of parent jobs out of the properties, because the request lists them once for all batches.
        self._incarnations |= dict.fromkeys(properties.pop(INCARNATIONS, ()))
        name = check_table(spec.queue)  # Queues and tables have the same rules for names.
        last = self._batches[-1] if self._batches else None
        # Join the last batch if it has the same queue and options. A message with a deduplication id starts a new one.
        if last is None or last.queue != name or last.properties != properties or "ids" in properties:
            if len(self._batches) == SENDS_MAX:
                raise LimitReached(
                    f"a transaction sends at most {SENDS_MAX} batches",
                    "consecutive messages share a batch if they have the same queue and options",
                )
            last = Batch(name, properties, [], [])
            self._batches.append(last)

        last.bodies.append(packed)
        last.headers.append(header)
        if "create" in spec.options:  # The commit creates this queue if it is missing.
            self._creating[name] = spec

    def ack(self, message: Any) -> None:
        """Ack a received message when the transaction commits.

        The message must come from a consumer of the same client. Raises `LeaseLost` if it is already settled or lost.
        """
        lease, offset_range = self._settled.add(message)
        acks = self._lists["ack"]
        # Each item is [lease, offset ranges]. Consecutive acks for the same lease share one item.
        if acks and acks[-1][0] == lease:
            acks[-1][1].append(offset_range)
        else:
            self._add("ack", [lease, [offset_range]])

    def complete(self, message: Any, result: Any = None) -> None:
        """Ack a received job and store its result when the transaction commits.

        The message must come from a consumer of the same client. Raises `LeaseLost` if it is already settled or lost.
        """
        packed = pack_result(message, result)
        lease, offset_range = self._settled.add(message)
        self._add("complete", [lease, [offset_range]])
        self._results.append(packed)

    # -- steps -----------------------------------------------------------------------------------------------------

    def _get(self, table: str, key: str) -> Steps[Row | None]:
        """Return a row or None, and add the condition that it is unchanged at the commit.

        Each row is read only once.
        """
        row_id = check_table(table), check_key(key)
        self._check_open()
        if row_id in self._changed:
            raise InvalidArgument(f"the row {key!r} of {table} was changed before", "read rows before you change them")
        if row_id not in self._read_rows:
            (row,) = yield from get_rows(self._connection, table, [key])
            self._add("expect", [*row_id, 0 if row is None else row.version])  # version 0: the row must not exist
            self._read_rows[row_id] = row
        return self._read_rows[row_id]

    def _commit(self) -> Steps[None]:
        if not self._batches:
            return self._execute(wire.pack_payload)
        queues = dict.fromkeys(batch.queue for batch in self._batches)
        first = len(self._values) + len(self._results)
        return trace_steps(self._connection, "send", ", ".join(queues), self._execute, first)

    def _execute(self, pack: Pack) -> Steps[None]:
        """Send all collected operations as one request, and store the outcome in the public attributes.

        `pack` builds the payload from bodies and headers. An empty transaction sends nothing, unless it has `once`, the
        id that makes the broker execute it only once.
        """
        self._check_open()
        self._is_over = True

        # Build the request's arguments.
        args: dict[str, Any] = {name: items for name, items in self._lists.items() if items}
        if "ack" in args:
            args["ack"] = [[lease, merge_adjacent(ranges)] for lease, ranges in args["ack"]]
        if self._batches:
            args["send"] = [[batch.queue, len(batch.bodies), batch.properties] for batch in self._batches]
        if self._incarnations:
            args[INCARNATIONS] = [*self._incarnations]
        if not args and self._once is None:
            return
        if self._once is not None:
            args["once"] = self._once

        # The payload has the values of the rows, then the results of the jobs, and then the new messages.
        bodies = self._values + self._results
        headers: list[Header] = [None] * len(bodies)
        for batch in self._batches:
            bodies += batch.bodies
            headers += batch.headers
        payload = pack(bodies, headers if any(headers) else None)

        # Create missing queues. Then mark the received messages as settled, which is undone if the commit fails.
        for name, spec in self._creating.items():
            with suppress(PermissionDenied):  # A user who may only push cannot describe the queue.
                yield from with_queue(self._connection, spec, partial(describe, name))
        yield from self._settled.wait_for_sends()
        self._settled.settle()

        try:
            body = (yield Request("transact", args, payload)).body
        except PenstockError as error:
            yield from self._settled.undo(error)
            raise
        except BaseException:  # the caller was interrupted, so nobody will see the reply
            self._settled.finish()
            raise

        self._settled.finish()
        self._connection.saw(body["version"])
        self.version, self.sums, self.repeated = body["version"], list(body["sums"]), bool(body.get("repeated"))
        self.differs = bool(body.get("differs"))
        self._is_stale = "deleted" in body
        if self._is_stale:
            warn_of_stale_key(body["deleted"])
        # If `once` was used before, the offsets belong to the earlier transaction, which may have had a different
        # number of batches.
        for batch, first in zip(self._batches, body["offsets"], strict=False):
            self.sent += [f"{batch.queue}/{first + number}" for number in range(len(batch.bodies))]

    def _try_commit(self, attempt: int) -> Steps[bool]:
        """Try to commit, for `Client.transact`, and return True on success.

        After a conflict that a retry may resolve, pause and return False. In the last attempt, the conflict is raised.
        """
        try:
            yield from self._commit()
        except Conflict as error:
            if attempt == ATTEMPTS_MAX or self._breaks_bound(error):
                raise
            # Sleep for a random time, which grows with the number of attempts.
            yield Wait(lambda: False, random() * PAUSE_S * 2 ** min(attempt, 5))
            return False
        return True

    def _breaks_bound(self, error: Conflict) -> bool:
        """Return whether the conflict comes from an `add` whose sum is out of bounds, which a retry would not fix."""
        row_id = error.table, error.key
        if row_id in self._read_rows:
            row = self._read_rows[row_id]
            if error.version != (0 if row is None else row.version):
                return False
        return any((table, key) == row_id for table, key, *_ in self._lists["add"])

    # -- arguments -------------------------------------------------------------------------------------------------

    def _record_change(self, table: str, key: str) -> tuple[str, str]:
        """Record that a row is changed, and return its (table, key). Raises InvalidArgument for a second change."""
        row_id = check_table(table), check_key(key)
        if row_id in self._changed:
            raise InvalidArgument(f"the row {key!r} of {table} is changed twice", "a transaction changes a row once")
        self._check_open()
        self._changed.add(row_id)
        return row_id

    def _add(self, name: str, item: list[Any]) -> None:
        self._check_open()
        if len(self._lists[name]) == CHANGES_MAX:
            raise LimitReached(f"a transaction has at most {CHANGES_MAX} changes", "use several transactions")
        self._lists[name].append(item)

    def _check_open(self) -> None:
        if self._is_over:
            raise InvalidArgument("this transaction is over", "start a new transaction")


class Transaction(SyncMethods, BaseTransaction):
    """A set of changes that are applied atomically at the end of a `with` block. `Client.transaction` returns one.

    If the block raises an exception, nothing is sent. Use a transaction from one thread only.

    The commit raises `Conflict` if a condition fails, `LeaseLost` if a message is not leased any more, and the errors
    of `Table.put` and `Client.submit`. Nothing is changed then, and you can still settle the messages that are not
    lost.

    A transaction can check or change 1,000 rows, and send 100 batches of messages, and at most `Client.max_message`
    bytes. It can change each row only once. Conditions apply to single rows, not to ranges of keys. A transaction stays
    on disk as long as one of its messages waits, so write large values separately from long-lived messages.

    Attributes:
        version: After the commit, the new version of all written rows.
        sums: After the commit, the result of each `add`, in order.
        sent: After the commit, the id (`QUEUE/OFFSET`) of each message from `send`, in order.
        repeated: Whether a transaction with the same `once` had already been committed. Nothing was done then, and the
            other attributes describe that earlier transaction.
        differs: Whether that earlier transaction had different contents.
    """

    def get(self, table: str, key: str) -> Row | None:
        """Return a row, or `None` if it does not exist, and require that it is unchanged at the commit.

        Raises `InvalidArgument` if this transaction has already changed the row.
        """
        return self._run(self._get(table, key))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None:
            self._run(self._commit())
