"""Producers, which send messages to one queue or topic.

`send` adds a message to the open batch, and `Batcher` decides when to send it. A batch is one `append` request, which
the broker accepts or refuses as a whole. A message's receipt refers to its batch, and knows the offset once the batch
is answered. `flush` and `close` raise any refusal that no receipt has reported, and the log gets it too. If
the process has a consumer, batches leave through their queue's `Lane`, which repeats the batches that acks depend on.
The connection's *tracker* then records which acks wait for which sends, and each batch has a `TrackedBatch`.

Messages share a batch only if they have the same *shape*, which is their send options. A batch is *parked* if it waits
in its lane's backlog behind a refused batch.
"""

__lazy_modules__ = ["penstock.client.types.queues"]

import json
import logging
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Unpack

from ...common.errors import Closed, InvalidArgument, PenstockError, TooLarge, is_duplicate, shown
from ...common.units import Duration, duration_ms, size_bytes
from ...protocol import wire
from ...protocol.headers import ZONES
from ...protocol.limits import STATUSES_MAX
from ...protocol.operations import ONCE
from ..connection.alarm import Alarm
from ..connection.base_connection import BaseConnection
from ..connection.closing import Closing
from ..connection.queue_ref import make_stale_key_error, warn_of_stale_key
from ..connection.steps import Deadline, Steps, Wait
from ..connection.sync_methods import SyncMethods
from ..large.stubs import with_stubs
from ..session.request import Request
from ..types.checks import as_bytes, read_bodies
from ..types.guesses import HidingGuesses, correct_guesses
from ..types.headers import Header, Headers, build_header, build_headers, with_parent_ids, with_parent_ids_each
from ..types.message_options import (
    SEND_ALL_OPTIONS,
    BatchOptions,
    Properties,
    SendOptions,
    Shape,
    pack_batch,
    pack_properties,
)
from ..types.queues import has_room
from . import at_exit
from .batch import BATCH_BYTES, BATCH_MAX, MESSAGE_OVERHEAD, NOT_STORED, Batch, Carrier, TrackedBatch
from .batcher import Batcher
from .in_order import PART_MAX, InOrder, Sent, args_of, split_bodies
from .leaving import unless_abandoned
from .receipt import BaseReceipt, Receipt, make_timeout
from .refusals import REFUSAL_GRACE_MS, REFUSED_MAX, SENDER, WARN_INTERVAL_MS, Refusals, find_sender
from .tracked_sends import find_tracker, open_tracker

if TYPE_CHECKING:
    from .large_messages import Resender


NEVER_MS = 2**62
CLOSE_HINT = "close the producer before exiting to get errors as exceptions"
NO_ARGS: Mapping[str, Any] = {}
_JSON_HEADER: dict[str, Any] = {"content-type": "application/json"}  # Messages share it, so it must never be changed.

_get_sender = SENDER.get

log = logging.getLogger("penstock")


class OneOptions(SendOptions, total=False):
    """The options of `Producer.send`: the `SendOptions`, and the idempotency key `once`."""

    once: str


def _append(
    connection: BaseConnection, queue: str, batch: Batch, first: int, count: int, on_reply: Callable[[Request], None]
) -> None:
    """Send `count` messages of a batch, from the index `first` on, as one `append` request."""
    bodies = batch.bodies
    properties = NO_ARGS if batch.shape is None else batch.properties()
    headers = None if batch.headers is None else batch.all_headers()
    if batch.tracked is not None and count < len(bodies):  # Only a lane sends a part of a batch.
        bodies = bodies[first : first + count]
        headers = headers and headers[first : first + count]
        properties = args_of(properties, range(first, first + count))
    if batch.span is None:  # Tracing is off.
        payload = wire.chain_payload(bodies, headers, batch.size)
    else:
        payload = batch.span.pack(bodies, headers, size_max=connection.session.max_message)

    request = Request("append", {"queue": queue, "count": count, **properties}, payload, then=on_reply)
    if connection.is_impatient:  # The default client's requests get a deadline, so that they fail soon in an outage.
        connection.limit(request)
    connection.ask(request)


def _make_key_error(once: str, queue: str) -> InvalidArgument:
    """Return the refusal of a message whose idempotency key was used for another message."""
    error = InvalidArgument(
        f"the message for {queue!r} was not stored: once={once!r} was used with other content, options or queue",
        'give each message its own key, as in once=f"invoice-{number}". If this is the same message again, leave '
        "out what changes, such as the time",
    )
    error._blames_input = False
    return error


class _JsonEncoder:
    """The encoder of `send_json`. It imports `client/values` only once a value needs more than the `json` module."""

    def __init__(self) -> None:
        self.encode: Callable[[Any], tuple[bytes, str]] = self._encode_builtin
        self._builtin_encoder = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))

    def _encode_builtin(self, value: Any) -> tuple[bytes, str]:
        """Return the JSON of a value and its header ZONES, like `encode_event`."""
        try:
            return self._builtin_encoder.encode(value).encode(errors="backslashreplace"), ""
        except TypeError:
            from ..values.json_events import encode_event

        self.encode = encode_event
        return encode_event(value)


_json_encoder = _JsonEncoder()


@correct_guesses("Producer", "publish produce")
class BaseProducer[R: BaseReceipt](metaclass=HidingGuesses):
    """The base class of `Producer` and `AsyncProducer`."""

    RECEIPT: type[R]

    def __init__(
        self,
        connection: BaseConnection,
        queue: str,
        *,
        linger: Duration = 0,
        batch_max: int = BATCH_MAX,
        batch_bytes: int | str = BATCH_BYTES,
    ) -> None:
        self.queue = queue
        self.due_ms = NEVER_MS  # when the connection must call `tick`, because the open batch's `linger` ends
        # reading an instance attribute is faster than a class attribute, and every message needs it
        self._receipt = self.RECEIPT
        self._connection: Any = connection
        self._lock = connection.lock
        self._tracing = connection.tracing
        self._linger_ms = duration_ms(linger, "linger")
        session = connection.session
        batch_size = min(size_bytes(batch_bytes, "batch_bytes"), session.max_message // 2)
        self._expects_more = False  # If true, the caller is adding several messages, and then calls `send_open`.
        self._batcher = Batcher(self._linger_ms, min(batch_max, session.max_batch), batch_size)
        self._dead: PenstockError | None = None  # the error that `send` raises once the producer is closed
        self._refused = Refusals()
        self._resender: Resender | None = None  # The first message that is too large for the queue creates it.
        self._identify = self._make_identify()
        self._tracker = open_tracker(connection, self._identify)
        self._waits_later = False  # true for the producer of an executor, which reads all its receipts
        self._next_warning_ms = 0  # the earliest time for the next warning about refusals
        at_exit.register()

    @cached_property
    def _lane(self) -> Carrier:
        """Return the lane of this queue, which all its producers on the connection share. Create it if necessary."""
        from .lane import Lane

        connection = self.connection
        tracker = self._tracker
        if (lane := tracker.lanes.get(self.queue)) is None:
            lane = tracker.lanes[self.queue] = Lane(
                connection, tracker, self.queue, partial(_append, connection, self.queue)
            )
        return lane

    def _make_identify(self) -> Callable[[], int]:
        """Return a function that identifies the calling thread or task."""
        return threading.get_ident

    @cached_property
    def _log_alarm(self) -> Alarm:
        return Alarm(self._connection, self._log_refusals)

    @property
    def closed(self) -> bool:
        """Whether the producer was closed."""
        return self._dead is not None

    @property
    def max_batch(self) -> int:
        """The maximum number of messages that the broker accepts in one batch."""
        return int(self._connection.session.max_batch)

    def _name(self) -> str:
        return f"the producer of {self.queue!r}"

    # -- for the exit handler --------------------------------------------------------------------------------------

    @property
    def connection(self) -> BaseConnection:
        """The connection that the producer uses. For internal use."""
        connection: BaseConnection = self._connection
        return connection

    @property
    def is_answered(self) -> bool:
        """Whether the broker has answered every message that was sent."""
        return not self._batcher.in_flight and self._batcher.open is None

    def loss(self) -> str:
        """Return a warning about unanswered or refused messages, or `""`. For internal use when the program exits."""
        if count := self._count_unanswered():
            return (
                f"{count} messages for {self.queue!r} may be lost: the program exited before their replies; "
                f"{CLOSE_HINT}"
            )
        error, _ = self._refused.take_error(is_closing=True)
        return "" if error is None else f"messages for {self.queue!r} were refused: {error}; {CLOSE_HINT}"

    def _count_unanswered(self) -> int:
        with self._lock:
            count = sum(len(batch.bodies) for batch in self._batcher.in_flight)
            return count + (len(self._batcher.open.bodies) if self._batcher.open is not None else 0)

    # -- steps -----------------------------------------------------------------------------------------------------

    def _send_packed(self, bodies: list[bytes], headers: Headers, args: Mapping[str, Any] = NO_ARGS) -> Steps[R]:
        """Send messages that are already validated as one batch, and return its receipt.

        The messages may have `penstock-` headers. If they are jobs, their large arguments are uploaded separately
        first.
        """

        def send(bodies: list[bytes]) -> Steps[R]:
            batch = Batch(Shape(args) if args else None)
            batch.bodies = bodies
            batch.headers = headers
            batch.is_checked = True  # The caller looks at the receipt, so a refusal is not logged.
            receipt = self._send_batch(batch)
            yield from self._await_room()
            return receipt

        return with_stubs(self._connection, self.queue, bodies, send) if "jobs" in args else send(bodies)

    def _send_all(
        self,
        bodies: Iterable[bytes],
        headers: Mapping[str, Any] | None,
        key: str | None,
        once: str | None,
        timeout: Duration | None,
        options: Mapping[str, Any],
    ) -> Steps[Sent]:
        """Send any number of messages in order, one batch at a time, and return what was stored.

        `Producer.send_all` describes the arguments. An error from sending says which messages were stored before it.
        """
        if isinstance(bodies, (str, bytes, bytearray, memoryview, Mapping)) or not isinstance(bodies, Iterable):
            raise InvalidArgument(f"bodies is {shown(bodies)}, which is not a list", "give an iterable of bytes")
        if options.get("id") is not None:
            raise InvalidArgument(
                "id is given for several messages", "pass once= instead, or send each message with its own id"
            )
        # All messages share the same request arguments and header, so build them once, as for a single message.
        args = pack_batch({name: value for name, value in options.items() if name != "id"}, 1, SEND_ALL_OPTIONS)
        header = with_parent_ids(build_header(headers, key), args)

        sender = InOrder(self, once, timeout)
        try:
            for part in split_bodies(map(as_bytes, bodies), min(PART_MAX, self.max_batch)):
                yield from sender.send(part, None if header is None else [header] * len(part), args)
        except PenstockError as error:
            raise sender.annotate_error(error) from None
        return sender.sent

    def _await_room(self) -> Steps[None]:
        if self._batcher.is_crowded or self._batcher.parked:
            yield Wait(self._has_room)

    def _has_room(self) -> bool:
        if not self._batcher.is_crowded and not (self._batcher.parked and self._lane.is_heavy):
            return True
        # A service that was told to stop has to reach the end of its loop.
        tracker = find_tracker(self._connection)
        return bool(self._connection.has_long_outage and tracker is not None and tracker.is_stopping)

    def _send_last(self) -> None:
        """Send the open batch, and make the next refusal of each batch final. The lock must be held."""
        self.send_open()
        for batch in self._batcher.in_flight:
            if (tracked := batch.tracked) is not None:
                # A flush by another thread or task tells the sender nothing, so the acks still need all the messages.
                if tracked.is_owed and SENDER.get() not in batch.senders and not tracked.has_receipt():
                    tracked.has_own_ack = True
                tracked.hasten(is_final=True)

    def _flush(self, timeout: Duration | None, is_closing: bool = False) -> Steps[None]:
        """Send the open batch, and wait for the replies to all batches so far.

        Raises Timeout, or the first refusal that the application has not seen.
        """
        timeout_s = Deadline(timeout).timeout_s
        self._connection.check()
        with self._lock:
            self._send_last()
            batches = list(self._batcher.in_flight)
        if not (yield Wait(lambda: all(batch.done for batch in batches), timeout_s)):
            raise make_timeout(f"the replies for {self._name()}", timeout_s)

        with self._lock:
            error, refused = self._refused.take_error(is_closing)
            if error is not None:
                if (tracker := find_tracker(self._connection)) is not None:
                    # The acks that wait for the refused messages need to know that the program has seen the error.
                    tracker.record_raised(self, error, refused, is_closing)
                raise error

    def _close(self) -> Steps[None]:
        """Flush and close the producer. It is closed even if the flush raises an error."""
        if self._dead is not None:
            return
        try:
            if self._connection.dead is None:
                # If the program is being stopped, `unless_abandoned` gives up after a long outage.
                yield from unless_abandoned(self._connection, self._flush(None, is_closing=True))
            # In a forked child, no producer of the parent is unfinished.
            elif self in at_exit.unfinished and at_exit.list_unseen_batches(self):
                self._raise_loss()
        finally:
            self._dead = Closed(f"{self._name()} is closed", "create a new one")
            at_exit.unfinished.discard(self)
            with self._lock:
                self._stop_timer()

    def _raise_loss(self) -> None:
        """Raise an error if the connection has ended before all messages were confirmed, or with an unseen refusal."""
        if count := self._count_unanswered():
            raise Closed(
                f"{count} messages for {self.queue!r} may be lost: {self._closed_error().message}",
                "connect again, and send them again",
            )
        with self._lock:
            error, _ = self._refused.take_error(is_closing=True)
        if error is not None:
            raise error

    def _can_send(self, messages: int) -> Steps[bool]:
        unanswered = self._count_unanswered()
        reply = yield Request("describe", {"name": self.queue})
        return has_room(reply.body, unanswered + messages)

    # -- sending ---------------------------------------------------------------------------------------------------

    def _gather(self, body: bytes, header: Header, shape: Shape | None, time_ms: int = 0) -> R:
        """Add a validated message to the open batch, send the batch if it is due, and return the message's receipt.

        `time_ms` is the message's delay or due time, if it has one.
        """
        size = len(body)
        with self._lock:
            batch = self._batcher.open
            # This runs for every message, so `_find_batch` is called only if the open batch may not fit.
            if batch is None or batch.shape is not shape or size > BATCH_BYTES or batch.span is not None:
                batch = self._find_batch(shape, size)
            index = batch.add(body, size, header)
            if shape is not None and shape.clock:  # The messages have a delay or a due time.
                batch.times.append(time_ms)
            make_receipt = self._receipt  # `self._receipt(...)` would use Python's slower lookup for method calls
            receipt = make_receipt(self, batch, index)

            # Record which thread or task has added to the batch, so that its `flush` can raise the batch's refusal.
            # Skip that if it has added to this batch before. A new task inherits its parent's `Sender` with the
            # context, so the identity has to be checked.
            if (sender := _get_sender()).batch is not batch:
                if sender.ident != self._identify():
                    sender = find_sender(self._identify())
                sender.batch = batch
                batch.senders += (sender,)

            # Let later acks wait for this message.
            must_confirm = False
            if self._tracker.is_active and not self._waits_later:
                tracked = batch.tracked or TrackedBatch(batch, self, self._lane)
                must_confirm = self._tracker.record_send(tracked, index, receipt)
            # Send the batch if it is due. Only a full batch, a first message or a `linger` can make it so.
            if batch.full or index == 0 or self._linger_ms:
                self._on_message_added(index)
        if must_confirm:
            self._confirm(receipt)
        return receipt

    def _confirm(self, receipt: BaseReceipt) -> None:
        """Make the current send wait for its answer, and raise a refusal. The lock must not be held."""
        self._connection.run(receipt._confirm())

    def _send_alone(self, body: bytes, header: Header, properties: Properties, once: str | None) -> R:
        """Send a message in a batch of its own, and return its receipt.

        The message has an `id` or `once`, and the broker applies these checks to a whole batch.
        """
        shape = properties.shape
        dedup_args: dict[str, Any] = {} if properties.id is None else {"ids": [properties.id]}
        if once is not None:
            dedup_args["once"] = ONCE.pack(once, "once")
        batch = Batch(Shape({**shape.args, **dedup_args}, shape.clock))
        batch.bodies = [body]
        batch.times = [properties.time_ms]
        # The output of a message or job that is delivered again may differ from the first, which rightly stands.
        batch.must_match = once is not None and not self._may_repeat_output()
        batch.headers = None if header is None else [header]
        return self._send_batch(batch)

    def _may_repeat_output(self) -> bool:
        from .repeated_jobs import is_in_repeated_job  # Imported late to keep startup fast.

        if is_in_repeated_job():
            return True
        return self._tracker.is_active and any(tracker.has_redelivery for tracker in self._tracker.process.trackers)

    def _find_batch(self, shape: Shape | None, size: int) -> Batch:
        """Return the open batch if a message of `size` bytes may join it, and otherwise send it and open a new batch.

        A large message always starts a new batch. Raises TooLarge if the broker would refuse the message. The lock must
        be held.
        """
        batcher = self._batcher
        is_large = size > BATCH_BYTES
        if is_large:
            self._check_size(size, 1)  # for one message
        while (batch := batcher.open) is not None:  # another thread may open a new batch while this thread waits
            # With tracing, only messages from the same trace context may share a batch.
            is_same_trace = batch.span is None or batch.span.has_caller
            if batch.shape == shape and is_same_trace and not is_large:
                return batch
            self._send(batch)
            if batcher.is_crowded or batcher.parked:
                self._wait_for_room()

        batch = batcher.begin(shape, self._connection.now_ms() if self._linger_ms else 0)
        at_exit.unfinished.add(self)
        batch.span = None if self._tracing is None else self._tracing.send(self.queue)
        return batch

    def _on_message_added(self, index: int) -> None:
        """Send the open batch if it is due, after a message was added to it at `index`.

        A synchronous producer then blocks while too many batches are unanswered. The lock must be held.
        """
        batcher = self._batcher
        batch = self._batcher.open
        if self._expects_more and batch is not None and not batch.full:
            return
        # The batch is due if it is full, or if nothing is in flight and there is no `linger`.
        if batch is not None and (batch.full or not (batcher.in_flight or self._linger_ms)):
            self._send(batch)
            if batcher.is_crowded or batcher.parked:
                self._wait_for_room()
        elif self._linger_ms:
            self._send_if_due()
        elif index == 0:
            # The new batch waits for the reply to the previous batch, so make the connection look for that reply.
            self._connection.listen()

        # A backlog also takes batches that are not full, so check for room whenever a new batch starts.
        if index == 0 and batcher.parked:
            self._wait_for_room()

    def _send_batch(self, batch: Batch) -> R:
        """Send a complete batch as one request, after the open batch, and return its receipt.

        Raises Closed or TooLarge. A synchronous producer blocks while too many batches are unanswered.
        """
        batch.size = sum(map(len, batch.bodies)) + MESSAGE_OVERHEAD * len(batch.bodies)
        if self._dead is not None or self._connection.dead is not None:
            raise self._closed_error()
        # The broker's limit applies to the bodies alone.
        self._check_size(batch.size - MESSAGE_OVERHEAD * len(batch.bodies), len(batch.bodies))

        must_confirm = False
        with self._lock:
            if self._batcher.open is not None:  # send the open batch first, to preserve the order of the messages
                self._send(self._batcher.open)
            at_exit.unfinished.add(self)
            batch.span = None if self._tracing is None else self._tracing.send(self.queue)
            receipt = self.RECEIPT(self, batch, 0)
            # `is_one_send` says that this one receipt stands for all messages of the batch.
            batch.is_one_send = True
            tracker = find_tracker(self._connection)

            # A *checked* batch comes from Penstock itself, which looks at its receipt. For any other batch, record its
            # sender, and let later acks wait for it.
            if not batch.is_checked:
                batch.senders = [find_sender(self._identify())]
                if tracker is not None:
                    batch.bodies = [*batch.bodies]  # The caller may reuse its list while the batch waits.
                    must_confirm = tracker.record_send(TrackedBatch(batch, self, self._lane), 0, receipt)
            elif tracker is not None and "jobs" not in batch.properties() and self._lane.is_busy:
                # `send_all` must not overtake earlier sends that wait in the lane. Creating a `TrackedBatch` sets
                # `batch.tracked`, which sends the batch through the lane. Job submissions bypass the lane.
                TrackedBatch(batch, self, self._lane)

            self._send(batch)
            if self._batcher.is_crowded or self._batcher.parked:
                self._wait_for_room()
        if must_confirm:
            self._confirm(receipt)
        return receipt

    def _wait_for_room(self) -> None:
        """Block while too many batches are unanswered.

        Only `Producer` overrides this; `AsyncProducer` must not block.
        """

    # -- batches; the lock is held ---------------------------------------------------------------------------------

    def tick(self, now_ms: int) -> None:
        """Send the open batch if its `linger` time is over. For internal use."""
        self._stop_timer()
        self._send_if_due()

    def _stop_timer(self) -> None:
        if self.due_ms != NEVER_MS:
            self.due_ms = NEVER_MS
            self._connection.timers.remove(self)

    def send_open(self) -> None:
        """Send the open batch without waiting for more messages."""
        with self._lock:
            if self._batcher.open is not None:
                self._send(self._batcher.open)

    def _send_if_due(self) -> None:
        batch = self._batcher.find_due(self._connection.now_ms() if self._linger_ms else 0)
        if batch is not None:
            self._send(batch)
        elif self._linger_ms and (due_ms := self._batcher.due_ms()) is not None:
            if self.due_ms == NEVER_MS:
                self._connection.timers.append(self)
            self.due_ms = due_ms
            self._connection.hurry(due_ms)

    def _end_linger(self, batch: Batch) -> None:
        if self._linger_ms:
            batch.opened_ms -= self._linger_ms
            self._send_if_due()

    def _send(self, batch: Batch) -> None:
        """Send a batch through its lane if it is tracked, and directly otherwise.

        If there is a resender, it decides when the batch leaves, and then calls this method a second time.
        """
        if not batch.sent:
            self._batcher.mark_sent(batch)
            if self._resender is not None:
                self._resender.add(batch)
                return

        if batch.tracked is not None:
            batch.tracked.lane.add(batch.tracked)
        else:
            count = len(batch.bodies)
            _append(self._connection, self.queue, batch, 0, count, partial(self._on_reply, batch, count))

    def _on_reply(self, batch: Batch, count: int, request: Request) -> None:
        if request.error is None:
            self._end(batch, request.body, None, count)
        elif isinstance(request.error, TooLarge) and not self._waits_later:
            self._handle_too_large(batch, request.error)
        elif is_duplicate(request.error) and len(batch.ids) > 1 and not batch.is_checked:
            self._look_up_ids(batch, request.error)
        else:
            self._end(batch, NOT_STORED, request.error, count)

    def _look_up_ids(self, batch: Batch, error: PenstockError, first: int = 0) -> None:
        """Find out whether the ids of a refused batch are all taken, from the index `first` on, and then end the batch.

        The refusal names only one id, but a mere repeat has lost nothing, and must not fail the program.
        """
        ids = batch.ids[first : first + STATUSES_MAX]

        def on_reply(request: Request) -> None:
            are_taken = request.error is None and None not in request.body["offsets"]
            if are_taken and first + len(ids) < len(batch.ids):
                self._look_up_ids(batch, error, first + len(ids))
                return
            batch.is_repeat = are_taken
            self._end(batch, NOT_STORED, error, len(batch.bodies))

        tenant_filter = self._connection.build_tenant_filter(batch.properties())
        request = Request("job_find", {"queue": self.queue, "ids": ids, **tenant_filter}, then=on_reply)
        if self._connection.is_impatient:
            self._connection.limit(request)
        self._connection.ask(request)

    def _handle_too_large(self, batch: Batch, error: TooLarge) -> None:
        """Handle a batch that was refused as too large.

        If single messages exceed the queue's limit, the resender sends the other messages again. Otherwise the whole
        batch fails.
        """
        from .large_messages import Resender, find_oversize

        oversize = find_oversize(self.queue, batch, error)
        if oversize is None:
            self._end(batch, NOT_STORED, error, len(batch.bodies))
            return

        if self._resender is None:
            self._resender = Resender(self, partial(_append, self._connection, self.queue))
        self._resender.on_refusal(batch, oversize)

    def _park(self, batch: Batch) -> None:
        self._batcher.park(batch)

    def _finish(self, tracked: TrackedBatch) -> None:
        refused = [part for part in tracked.parts if part.error is not None]
        count = sum(part.end - part.first for part in refused)
        self._end(tracked.batch, tracked.batch.answer or NOT_STORED, refused[0].error if refused else None, count)

    def _end(self, batch: Batch, body: Mapping[str, Any], error: PenstockError | None, refused_count: int) -> None:
        """Record the final outcome of a batch, and send the next batch if it is due.

        `body` is the broker's reply. If there is an `error`, `refused_count` messages were not stored.
        """
        # The reply has "deleted" if the idempotency key `once` was used for another queue, or before this queue was
        # deleted. For the batches that Penstock checks itself, `InOrder` refuses that.
        is_stale = "deleted" in body and not batch.is_checked
        if batch.must_match and (is_stale or batch.differs_from_first(body)):
            if batch.differs_from_first(body):
                error = _make_key_error(batch.properties()["once"], self.queue)
            else:
                error = make_stale_key_error(self.queue)
            refused_count = 1
            body = NOT_STORED
        elif is_stale:
            warn_of_stale_key(self.queue)
        # Note how often the broker's Raft term has changed so far, which helps to notice a later restore from a backup.
        batch.terms = self._connection.session.terms.count
        self._batcher.mark_answered(batch, body["offset"], body["index"], error)
        batch.answer = body
        if batch.span is not None:
            batch.span.end(error)

        if error is not None:
            self._refused.add(batch, refused_count, is_logged=not (batch.is_checked or self._waits_later))
            # The refusal is logged later, unless the application has seen it by then.
            self._log_alarm.set(max(REFUSAL_GRACE_MS, self._next_warning_ms - self._connection.now_ms()))
        else:  # Break the cycles of references, so that the memory is freed at once.
            batch.senders = []
            if (tracked := batch.tracked) is not None and not tracked.parts:  # Receipts read their offsets from parts.
                batch.tracked = None
                tracked.shares = []

        # Send what has waited for this batch. If nothing is left, the exit handler no longer needs this producer.
        if self._resender is not None:
            self._resender.advance()
        if self._batcher.open is not None:
            self._send_if_due()
        elif not self._batcher.in_flight and not self._refused.batches:
            at_exit.unfinished.discard(self)

    def _log_refusals(self) -> None:
        if warning := self._refused.describe_new(self.queue):
            self._next_warning_ms = self._connection.now_ms() + WARN_INTERVAL_MS
            log.warning("%s", warning)
        # A dropped producer stays alive so that closing the client raises its refusal, but they must not pile up.
        if self.is_answered and (not self._refused.batches or len(at_exit.unfinished) > REFUSED_MAX):
            at_exit.unfinished.discard(self)

    def _closed_error(self) -> PenstockError:
        return self._dead or self._connection.dead or Closed("the producer is closed")

    def _check_size(self, size: int, count: int) -> None:
        session = self._connection.session
        if count > session.max_batch:
            raise TooLarge(f"a batch of {count} messages is more than the broker takes", f"at most {session.max_batch}")
        if size > session.max_message:
            raise TooLarge(
                f"{size} bytes are more than the broker takes at once",
                f"at most {session.max_message}: write larger data to a file and send its path",
            )


class Producer(SyncMethods, BaseProducer[Receipt], Closing):
    """Sends messages to one queue or topic in batches. `Client.producer` returns one.

    The producer is thread-safe. Use it in a `with` statement, or call `close`. A message leaves at once if nothing is
    in flight; otherwise it joins the next batch. `send` returns before the message is durable, while `Receipt.wait`,
    `flush` and `close` wait for that.

    A batch that would exceed a queue's limit is refused as a whole. With small limits, wait for each receipt, or check
    `can_send`. If you send between receiving a message and acknowledging it, the client repeats refused messages, and
    the ack waits for them. Any other refusal that you do not look at is logged.

    A script whose messages were not stored exits with code 1. A refusal that the script has caught does not count, and
    neither does a single taken id. A child process fails only itself.

    This also holds for sends from other threads, tasks and clients of the process. If a thread or task that receives no
    messages sends to a queue that stores nothing for 25 seconds, the refusal is final, and the acks that have waited
    become releases. From then on, such sends of the client to that queue wait for their answer, and raise a refusal.

    With `send` and `send_json`, a message above the queue's `max_message` is refused alone. Only if a later batch is
    already stored is the rest of its batch refused too, to keep the order.

    Attributes:
        queue: The name of the queue or topic.
    """

    RECEIPT = Receipt

    def send(
        self,
        body: bytes,
        headers: Mapping[str, Any] | None = None,
        key: str | None = None,
        **options: Unpack[OneOptions],
    ) -> Receipt:
        """Send one message, and return a receipt without waiting for the broker.

        The call blocks only while 16 batches or 16 MiB are in flight. A message with an `id` or `once` is sent in a
        batch of its own, and messages share a batch only if their options are equal apart from `delay` or `due`.

        Messages keep their order. A service repeats refused messages, so a full disk, a limit that you add while the
        service runs, or a failure beside a full queue can reorder its messages once.

        Args:
            body: The content of the message, as bytes.
            headers: A dictionary of your own metadata, with string keys. It is copied, including its nested values.
            key: The ordering key. A queue with `ordered_by="key"` delivers one message of each key at a time.
            **options: The `SendOptions`, such as `priority`, `delay` or `ttl`, and the idempotency key `once`. If the
                same user has sent a message with that key within 24 hours, nothing is sent, and the receipt has the
                first offset. If that message had other content or options, or its queue was deleted, the receipt and
                `flush` raise `InvalidArgument`, but an ack still stands. That check is left out in a job that has run
                before, and while the process handles a message that has been delivered before. With tracing, it needs a
                broker of 0.11.0, and a first message that was traced too.

        Returns:
            A receipt, which gives the message's offset or raises the broker's refusal. If you do not check the receipt,
            `flush` and `close` raise the refusal.

        Raises:
            InvalidArgument: The body is not bytes, or an option is invalid.
            TooLarge: The body exceeds `Client.max_message`.
            Closed: The producer or the client is closed.
        """
        if type(body) is not bytes:
            body = as_bytes(body)
        header = None if headers is None and key is None else build_header(headers, key)
        properties = None
        once = None
        if options:
            once = options.pop("once", None)  # `once` is not a named parameter, because that would slow down every call
            properties = pack_properties(options)
            if once is not None and properties is None:
                # `_send_alone` needs properties, so make some with no options, no delay and no id.
                properties = Properties(Shape({}), 0, None)

        if self._dead is not None or self._connection.dead is not None:
            raise self._closed_error()
        shape = None
        if properties is not None:
            # If the message waits for parent jobs, a header lists their ids.
            header = with_parent_ids(header, properties.shape.args)
            if properties.id is not None or once is not None:
                return self._send_alone(body, header, properties, once)
            shape = properties.shape
        return self._gather(body, header, shape, 0 if properties is None else properties.time_ms)

    def send_json(
        self,
        value: Any,
        headers: Mapping[str, Any] | None = None,
        key: str | None = None,
        **options: Unpack[OneOptions],
    ) -> Receipt:
        """Send a value as JSON, with the header `content-type`, and return a receipt. `Message.json` reads it.

        The value may contain dataclasses, pydantic models, enums, sets, UUIDs, decimals, paths, dates, times and
        NumPy's numbers. A `timedelta` becomes seconds. pydantic writes its own models and dataclasses, with their
        aliases, serializers and computed fields. A model's excluded fields are left out, and so is a computed field
        that raises an exception or is NaN. The names of time zones go into the header `penstock.zones`.

        `headers`, `key` and `options` are as for `send`. Raises `InvalidArgument` if JSON cannot represent `value`, as
        with NaN, or if a part would be lost although its class does not declare so. That applies to a `SecretStr`, a
        subclass under the annotation of its base class, a changed attribute that is not a field, a time zone without a
        name, and a value that its own class would change when reading it.
        """
        try:
            body, zones = _json_encoder.encode(value)
        except (TypeError, ValueError, RecursionError) as error:
            raise InvalidArgument(
                f"the value cannot be sent as JSON: {error}",
                "use dataclasses, models, dictionaries, lists, strings, finite numbers, booleans and None",
            ) from None

        header = _JSON_HEADER
        if headers is not None or (key is not None and not options):
            header = header | (build_header(headers, None if options else key) or {})
            header.pop(ZONES, None)  # Headers that are passed on from another message describe its body.
        if zones:
            header = header | {ZONES: zones}
        # Options need the general path. It names the class, because `AsyncProducer` borrows this method.
        if options:
            return Producer.send(self, body, header, key, **options)
        if self._dead is not None or self._connection.dead is not None:
            raise self._closed_error()
        return self._gather(body, header, None)

    def send_many(
        self,
        bodies: Iterable[bytes],
        headers: Sequence[Mapping[str, Any] | None] | None = None,
        key: str | None = None,
        **options: Unpack[BatchOptions],
    ) -> Receipt:
        """Send messages as one atomic batch, and return a receipt for the offset of the first message.

        Args:
            bodies: The contents of the messages, as bytes.
            headers: A dictionary or `None` for each message.
            key: The ordering key of all the messages.
            **options: The `SendOptions` for all messages, except `id`. `ids`, `delays` and `dues` take one value for
                each message. One id that is taken refuses the whole batch. But if you ack a message before a receipt
                or `flush` has given you that refusal, the other messages are stored, and later messages may overtake
                them. The receipt still raises `AlreadyExists`. If all ids are taken, an unread refusal does not change
                a script's exit code.

        Raises:
            InvalidArgument: The batch is empty, or an option is invalid.
            TooLarge: The batch has more than `max_batch` messages or `Client.max_message` bytes.
            Closed: The producer or the client is closed.
        """
        batch = Batch()
        batch.bodies = read_bodies(bodies, "bodies")
        if not batch.bodies:
            raise InvalidArgument("an empty batch cannot be sent", "give at least one body")
        if headers is not None or key is not None:
            batch.headers = build_headers(headers, len(batch.bodies), key)
        if options and (args := pack_batch(options, len(batch.bodies))):
            batch.shape = Shape(args)
            # If the messages wait for parent jobs, a header of each message lists their ids.
            batch.headers = with_parent_ids_each(batch.headers, args, len(batch.bodies))
        return self._send_batch(batch)

    def send_all(
        self,
        bodies: Iterable[bytes],
        headers: Mapping[str, Any] | None = None,
        key: str | None = None,
        *,
        once: str | None = None,
        timeout: Duration | None = None,
        **options: Unpack[SendOptions],
    ) -> Sent:
        """Send any number of messages in order, and wait until all are durable.

        The first refusal ends the call, and raises an error as `Receipt.wait` does. The error's `stored` is the number
        of messages that were stored; no later message is stored.

        Args:
            bodies: The contents of the messages. It may be a generator, since only a few MiB are in memory at a time.
                They wait until there are 5,000 of them or 1 MiB, so use `send` for a slow source.
            headers: The headers of every message.
            key: The ordering key of every message.
            once: An idempotency key of up to 90 characters. If the same user repeats the call with this key within 24
                hours, only the missing messages are added.
            timeout: How long to wait for the reply to each batch.
            **options: The `SendOptions` for every message, except `id`.

        Returns:
            A named tuple with the number of `messages` and the offset of the `last` one.

        Raises:
            InvalidArgument: An option is invalid, or `once` was used for different messages.
        """
        return self._run(self._send_all(bodies, headers, key, once, timeout, options))

    def send_packed(self, bodies: list[bytes], headers: Headers, args: Mapping[str, Any] = NO_ARGS) -> Receipt:
        """Send `bodies` with validated `headers` and request `args` as one batch. For internal use."""
        return self._run(self._send_packed(bodies, headers, args))

    def can_send(self, messages: int = 1) -> bool:
        """Ask the broker whether the queue's limits allow this many more messages, and return the answer.

        Nothing is reserved, so another producer may still fill the queue first.
        """
        return self._run(self._can_send(messages))

    def flush(self, timeout: Duration | None = None) -> None:
        """Wait until all messages sent so far are durable.

        An ack needs no `flush`, because it waits for the sends before it. Call `flush` before a transaction or a job
        that must follow your messages, because those can overtake single sends and refused batches.

        Args:
            timeout: How long to wait. `None` waits as long as the client keeps retrying.

        Raises:
            Timeout: The broker did not confirm in time.
            PenstockError: The first refusal that no receipt has raised, such as `QueueFull`. Its hint says how many
                messages were refused. Each thread or task also gets the refusals of its own messages, even if another
                one has already been given them.
        """
        return self._run(self._flush(timeout))

    def close(self) -> None:
        """Flush and close the producer. A second call does nothing.

        This raises the errors of `flush`, but the producer is closed in any case.
        """
        return self._run(self._close())

    def _gather_at_once(self, body: bytes, header: Header, shape: Shape) -> Receipt:
        """Add a message to the open batch without blocking.

        The caller must store the receipt, and then call `_wait_if_crowded`.
        """
        self._waits_later = True
        return self._gather(body, header, shape)

    def _wait_if_crowded(self) -> None:
        if self._batcher.is_crowded or self._batcher.parked:
            with self._lock:
                self._connection.wait(self._has_room, None)

    def _wait_for_room(self) -> None:
        if not self._waits_later:
            self._connection.wait(self._has_room, None)
