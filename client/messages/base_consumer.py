"""The logic that `Consumer` and `AsyncConsumer` share, from pulling a message to settling it.

A consumer has two parts. `Prefetcher` pulls messages ahead of the application and renews their leases. `AckSender`
sends acks in batches. This class connects them: `_take` hands prefetched messages to the application, `_settle` hands
acks to the sender, and deliveries report changes to their leases through `cancel`, `lose` and `keep`. An ack that
follows unconfirmed sends first waits in `HeldAcks`, and is called a *held* ack. A *delivery* has the messages of one
pull request, which share a lease. The connection's *tracker* records which sends each ack has to wait for.

Methods that wait, such as `_flush`, are generators of steps. `Consumer` runs them in the calling thread, and
`AsyncConsumer` in an event loop.
"""

import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ...common.errors import Closed, InvalidArgument, Timeout, shown
from ...common.library_values import to_built_in
from ...common.units import Duration, duration_ms
from ...protocol.job_needs import ROOM, Room
from ..connection import operations
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps, Wait
from ..types.checks import check_list
from ..types.guesses import HidingGuesses, correct_guesses
from . import at_exit
from .ack_batcher import Settlement
from .ack_sender import AckSender
from .delivery import Delivery
from .held_acks import HeldAcks, Hold
from .leaving import unless_abandoned
from .message import BaseMessage, runs_of
from .prefetch import Prefetcher
from .receipt import BaseAckReceipt, make_timeout
from .tracked_sends import Outputs, Trail, open_tracker

# A task filter: a list of task names (None matches jobs without a task), a list for each queue, or None for all jobs.
type TaskNames = Sequence[str | None] | Mapping[str, Sequence[str | None] | None] | None


@correct_guesses("Consumer", "subscribe nak poll commit")
class BaseConsumer[M: BaseMessage, R: BaseAckReceipt](metaclass=HidingGuesses):
    """The base class of `Consumer` and `AsyncConsumer`. `MESSAGE` and `RECEIPT` are the classes that it returns."""

    MESSAGE: type[M]
    RECEIPT: type[R]
    _outline: str | None = None  # The version of the handler for which this consumer pulls, if any.
    _keeps_stubs = False  # If true, bodies that are too large for a message are not downloaded.
    _SENDER = AckSender
    _PREFETCHER = Prefetcher

    def __init__(
        self,
        connection: BaseConnection,
        queue: str | Sequence[str],
        *,
        group: str = "",
        tasks: TaskNames = None,
        room: Room | None = None,
        lease: Duration = 30.0,
        prefetch: int | None = None,
        renew: bool = True,
    ) -> None:
        """Check the arguments, which `Client.consumer` describes, and connect the parts of the consumer."""
        from .unsettled import UnsettledMessages

        prefetch = to_built_in(prefetch)
        if prefetch is not None and (not isinstance(prefetch, int) or isinstance(prefetch, bool) or prefetch < 0):
            raise InvalidArgument(f"prefetch is {prefetch!r}", "give a number of messages, 0 or more, or leave it out")
        lease_ms = duration_ms(lease, "lease")
        if lease_ms == 0:
            raise InvalidArgument(f"lease is {lease!r}", "give a duration that is long enough to process a message")

        self.group = group
        self.take_from(queue, tasks)
        self.room = room
        self.on_cancelled: Callable[[Any], None] | None = None
        self._connection: Any = connection
        self._lock = connection.lock
        self._stopped = False
        self._closed = False

        self._ack_sender = self._SENDER(connection, self.queue, group, lease_ms, self._lose_lease)
        self._prefetcher = self._PREFETCHER(
            self, connection, self._ack_sender, self._source_args, lease_ms, prefetch, renew
        )
        # These two parts have the acks that wait for sends, and the messages that the application has not settled.
        self._held_acks = HeldAcks(self, self._prefetcher, self._ack_sender)
        self._unsettled = UnsettledMessages(self._held_acks, lease_ms)
        self._outer_error: BaseException | None = None  # the exception that was being handled when the consumer started

    def _make_identify(self) -> Callable[[], int]:
        """Return a function that identifies the calling thread or task."""
        return threading.get_ident

    def _protect(self) -> None:
        """Let acks wait for earlier sends, and look after unsettled messages. Pools and Celery have their own rules."""
        self._outer_error = sys.exception()  # An error that is already being handled is not about any message.
        with self._lock:
            tracker = open_tracker(self._connection, self._make_identify())
            tracker.consumers.add(self)
            tracker.process.add_receiver(tracker)
            self._prefetcher.tracker = tracker
            self._prefetcher.on_renewal = self._unsettled.review
            self._ack_sender.on_refused = self._unsettled.on_refused

    def _unprotect(self) -> None:
        self._prefetcher.tracker = self._prefetcher.on_renewal = None

    @property
    def queue(self) -> str:
        """The name of the queue or topic. For several queues, it has all names, separated by commas."""
        return ", ".join(self._sources)

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues or topics in order of preference. The first that has messages delivers them.

        You can assign other queues, or another order, at any time. It takes effect with the next request for messages.
        """
        return tuple(self._sources)

    @queues.setter
    def queues(self, queues: Sequence[str]) -> None:
        self.take_from(queues, self._tasks)

    def take_from(self, queues: str | Sequence[str], tasks: TaskNames) -> None:
        """Change both the queues and the task filter, starting with the next request for messages.

        The arguments have the same form as `queue` and `tasks` of `Client.consumer`. Raises `InvalidArgument` if they
        are invalid.
        """
        names = [queues] if isinstance(queues, str) else check_list(queues, "queue", "names of queues")
        if not names or not all(isinstance(name, str) for name in names):
            raise InvalidArgument(f"queue is {shown(queues)}", "give the name of a queue, or a list of names")
        self._sources = {name: self._tasks_of(name, tasks) for name in names}
        self._tasks = tasks

    @property
    def room(self) -> Room | None:
        """The resources available for one job. The consumer gets only jobs that fit, or all jobs if this is `None`.

        You can assign a new value at any time. It takes effect with the next request for messages.
        """
        return self._room

    @room.setter
    def room(self, room: Room | None) -> None:
        if room is not None and not (isinstance(room, Room) and ROOM.fits(tuple(room))):
            raise InvalidArgument(
                f"room is {shown(room)}", "give a Room of non-negative integers, or None for all jobs"
            )
        self._room = room

    @staticmethod
    def _tasks_of(queue: str, tasks: TaskNames) -> list[str | None] | None:
        """Return the task filter for one queue, or None for all tasks."""
        if isinstance(tasks, Mapping):
            if queue not in tasks:
                raise InvalidArgument(f"tasks lacks the queue {queue!r}", "name tasks for each queue, or None for all")
            tasks = tasks[queue]
        if tasks is not None and not tasks:
            raise InvalidArgument("tasks is empty", "name the tasks that this consumer can run, or leave it out")
        return None if tasks is None else [*check_list(tasks, "tasks", "names of tasks")]

    def _source_args(self) -> dict[str, Any]:
        """Return the arguments of a pull request that select the queues, the tasks and the resource limits."""
        sources = self._sources
        extra_args: dict[str, Any] = {} if self._room is None else {"room": self._room}
        if self._outline is not None and self._connection.knows_event_outlines:
            extra_args["outline"] = self._outline
        if len(sources) > 1:
            return {"queues": [[queue, self.group, tasks] for queue, tasks in sources.items()], **extra_args}
        ((queue, tasks),) = sources.items()
        return {"queue": queue, "group": self.group, **extra_args} | ({} if tasks is None else {"tasks": tasks})

    @property
    def lost(self) -> int:
        """The number of received messages whose lease ended before they were settled."""
        return self._prefetcher.lost + self._ack_sender.lost

    @property
    def completed(self) -> int:
        """The number of results that the broker has confirmed as durable."""
        return self._ack_sender.completed

    def stop(self) -> None:
        """End all iterations and waiting `receive` calls. You may call this from any thread or a signal handler.

        If an output's queue is still full after that, the `with` block gives the inputs back and raises `QueueFull`. If
        the broker has been away for 25 seconds, the block raises `Timeout`.
        """
        self._stopped = True
        with self._lock:
            self._connection.notify()

    @property
    def closed(self) -> bool:
        """Whether the consumer is closed."""
        return self._closed

    def _name(self) -> str:
        return f"the consumer of {self.queue!r}"

    def note_cancelled(self, first: int, count: int, queue: str | None = None) -> None:
        """Tell the consumer that `count` jobs, starting at offset `first`, were cancelled and cannot be settled.

        Call this for `"job.cancelled"` events from `Client.watch` to react sooner. Otherwise the consumer finds out at
        the next renewal of the lease. If the consumer has several queues, `queue` names the queue of the jobs.
        """
        with self._lock:
            for delivery in list(self._prefetcher.open.values()):
                if queue is None or delivery.queue == queue:
                    self.cancel(delivery, first, count)

    def retire(self) -> None:
        """Stop receiving and give back the prefetched messages, without waiting for the broker. Prefer `close`."""
        with self._lock:
            self._closed = True
            self._prefetcher.close()
            self._connection.notify()

    # -- steps -----------------------------------------------------------------------------------------------------

    def _receive_many(self, limit: int, timeout: Duration | None) -> Steps[list[M]]:
        """Wait for messages, and return up to `limit` of them. Return [] at the timeout or after `stop`."""
        deadline = Deadline(timeout)
        while True:
            # The wait for room returns False if the time is up first, or if the consumer is stopped or closed.
            # While too many acks wait for unconfirmed sends, hand over no further messages.
            if self._held_acks.count >= self._held_acks.limit and not (
                yield from self._held_acks.wait_for_room(deadline.remaining_s)
            ):
                self._check_open()
                return []

            yield from self._prefetcher.wait(limit, deadline, lambda: self._stopped or self._closed)
            self._check_open()
            with self._lock:
                messages = self._take(limit)
            # Another thread may have taken the messages first. In that case, wait again.
            if messages or deadline.over or self._stopped:
                if not self._prefetcher.has_stubs:
                    return messages
                # Some bodies are only stubs that refer to large values, so download those values.
                from .large_bodies import with_whole_bodies

                return (yield from with_whole_bodies(messages))

    def _receive(self, timeout: Duration | None) -> Steps[M | None]:
        messages = yield from self._receive_many(1, timeout)
        return messages[0] if messages else None

    def _size(self) -> Steps[int]:
        self._check_open()
        size = 0
        for queue in self._sources:
            info = yield from operations.describe_group(queue, self.group)
            size += info.ready + info.delayed + info.waiting
        return size + self._prefetcher.buffered

    def _settle_until(self, ready: Callable[[], object], timeout_s: float | None) -> Steps[bool]:
        """Send the collected acks, and wait until `ready()`. Return False if `timeout_s` passes first."""
        self._connection.check()
        with self._lock:
            if self._held_acks.count:
                self._held_acks.hasten(is_final=False)  # Send the open batches that the held acks wait for.
            self._ack_sender.send_gathered()

        # Refused sends are repeated while acks wait for them. So that a wait without a timeout ends, make their next
        # refusal final once the client's `retry_for` has passed.
        if (
            self._held_acks.count
            and timeout_s is None
            and not (yield Wait(ready, self._connection.retry_for_ms / 1000))
        ):
            with self._lock:
                self._held_acks.hasten(is_final=True)

        is_ready: bool = yield Wait(ready, timeout_s)
        return is_ready

    def _flush(self, timeout: Duration | None) -> Steps[None]:
        """Wait until the broker has answered all acks, and raise an error that has not been reported yet.

        The error is about a refused ack, a lost lease, or a held ack whose sends were refused. Raises Timeout if the
        replies do not arrive in time.
        """
        timeout_s = Deadline(timeout).timeout_s
        if not (yield from self._settle_until(lambda: self._held_acks.is_answered, timeout_s)):
            raise make_timeout(f"the replies for {self._name()}", timeout_s)

        with self._lock:
            # Clear all stored errors, although only one of them is raised.
            prefetcher = self._prefetcher
            lost_error = prefetcher.lost_error
            prefetcher.lost_error = None
            held_error = self._held_acks.error
            self._held_acks.error = None
            # Only an open consumer reports the error of a held ack.
            error = self._ack_sender.take_refusal() or lost_error or (None if self._closed else held_error)

        if error is not None:
            raise error

    def _close(self) -> Steps[None]:
        """Stop receiving, give back the prefetched messages, and wait for the last acks. A second call does nothing."""
        if self._closed:
            return
        # An exception that was already being handled when the consumer started is not about any message.
        error = None if sys.exception() is self._outer_error else sys.exception()
        self.retire()
        try:
            # If the program is being stopped, `unless_abandoned` gives up after a long outage.
            yield from unless_abandoned(self._connection, self._settle_last(error))
        except Timeout:
            at_exit.unfinished.discard(self._held_acks)  # The error says what the exit handler would say.
            raise

    def _settle_last(self, error: BaseException | None) -> Steps[None]:
        """Settle what is left when the consumer closes, and wait for the broker's replies.

        `error` is the exception that closes the consumer, if there is one. The connection may die during any wait, so
        each phase checks it again.
        """
        # Wait for the open pulls, so that the messages which they bring can be given back.
        if self._connection.dead is None:
            yield Wait(lambda: not self._prefetcher.pulling)

        # Send the messages that held acks wait for once more, and treat another refusal as final.
        if self._connection.dead is None and self._held_acks.count:
            yield from self._held_acks.finish(error)

        # Deal with the messages that the application has left unsettled. They may have caused `error`. Consumers
        # without a tracker, such as the consumers of pools, have their own rules for this.
        if self._connection.dead is None and self._prefetcher.tracker is not None:
            yield from self._settle_until(lambda: self._held_acks.is_answered, None)
            with self._lock:
                self._unsettled.settle_refused(is_closing=True)
            yield from self._unsettled.fail(error)

        if self._connection.dead is None:
            yield from self._flush(None)

    # -- for the application; the lock is held ---------------------------------------------------------------------

    def _take(self, limit: int) -> list[M]:
        """Take up to `limit` prefetched messages."""
        messages = self._prefetcher.take(limit)
        # Request more messages before the application works on this batch, so that they arrive in the meantime.
        self._prefetcher.pull_if_low()
        return messages

    def _find_outputs(self, delivery: Delivery, first: int, end: int) -> Outputs | None:
        """Return the unconfirmed sends that an ack of the messages at the indexes [first, end) depends on."""
        tracker = self._prefetcher.tracker
        if tracker is None or not (tracker.has_sends or tracker.process.logged_at):
            return None
        _, clock, receiver, _ = take = delivery.take_of(first)
        if end - first == 1 or take is delivery.take_of(end - 1):
            return tracker.find_outputs(clock, (receiver,))
        return tracker.find_outputs(clock, (*dict.fromkeys(delivery.take_of(index)[2] for index in range(first, end)),))

    def _record_return(self, op: str, delivery: Delivery, first: int, end: int) -> None:
        """Tell the tracker that the caller nacks, rejects or releases the messages at the indexes [first, end)."""
        if (tracker := self._prefetcher.tracker) is None:
            return
        if tracker.process.logged_at:
            tracker.record_settlement(delivery.take_of(first)[1])
        if op == "release" and tracker.has_sends:
            tracker.record_release(
                delivery.take_of(first)[1], {delivery.take_of(index)[2] for index in range(first, end)}
            )

    def _has_redelivery(self) -> bool:
        return any(delivery.has_redelivery for delivery in [*self._prefetcher.open.values()])

    def _find_oldest(self, trail: Trail | None) -> int | None:
        return self._prefetcher.find_oldest(trail)

    def _check_owner(self, delivery: Delivery) -> None:
        if delivery.consumer is not self:
            raise InvalidArgument(
                "this message was received by another consumer", "settle it with the consumer that received it"
            )

    # -- for deliveries; the lock is held --------------------------------------------------------------------------

    def keep(self, delivery: Delivery) -> None:
        """Keep renewing a delivery's lease, because one of its messages is unsettled again. For internal use."""
        self._prefetcher.open[delivery.lease] = delivery
        self._prefetcher.start_renewing()

    def cancel(self, delivery: Delivery, first: int, count: int) -> None:
        """Mark `count` jobs from offset `first` as cancelled, and call `on_cancelled`. For internal use."""
        for message in delivery.cancel(first, count):
            if self.on_cancelled is not None:
                self.on_cancelled(message)
        if delivery.unsettled_count == 0:
            self._prefetcher.drop(delivery)

    def lose(self, delivery: Delivery) -> None:
        """Record that a delivery's lease has ended. For internal use."""
        self._prefetcher.lose(delivery, "its lease has ended")

    def drop(self, delivery: Delivery) -> None:
        """Stop renewing a delivery's lease, because all its messages are settled. For internal use."""
        self._prefetcher.drop(delivery)

    def renew(self, delivery: Delivery) -> Settlement:
        """Renew a delivery's lease now, which also reveals lost and cancelled jobs. For internal use."""
        return self._ack_sender.extend(delivery)

    def _lose_lease(self, lease: int) -> None:
        if (delivery := self._prefetcher.open.get(lease)) is not None:
            self.lose(delivery)

    # -- settling --------------------------------------------------------------------------------------------------

    def _settle(
        self, op: str, messages: Sequence[BaseMessage], args: Mapping[str, Any], bodies: Sequence[bytes] | None = None
    ) -> R:
        """Apply `op`, such as "ack" or "nack", to these messages, and return one receipt for all of them.

        `bodies` has a result for each message if `op` is "complete". This method does not wait for the broker.
        """
        self._check_open()
        messages = check_list(messages, "messages", "messages")
        settlements: list[Settlement | Hold] = []
        ack_sender = self._ack_sender
        open_deliveries = self._prefetcher.open

        with self._lock:
            body_index = 0
            # A run is a range of consecutive messages in one delivery.
            for run in runs_of(messages):
                delivery, first, end = run
                self._check_owner(delivery)
                count = end - first
                results = None if bodies is None else bodies[body_index : body_index + count]

                # An ack is held until the messages that were sent since the receive are durable.
                if op in ("ack", "complete") and (pending_sends := self._find_outputs(delivery, first, end)):
                    settlements += self._held_acks.add(run, pending_sends, results)
                else:
                    if op not in ("ack", "complete"):
                        self._record_return(op, delivery, first, end)
                    settlements += ack_sender.settle(op, run, args, results)

                # Stop renewing a lease that has nothing left to settle.
                if delivery.unsettled_count == 0 and not delivery.lost_reason and not ack_sender.needs(delivery):
                    open_deliveries.pop(delivery.lease, None)
                body_index += count
            ack_sender.push_if_due()
        return self.RECEIPT(self, settlements)

    def _report(self, message: BaseMessage, op: str, args: Mapping[str, Any]) -> R:
        """Report the start, progress or log lines of a job."""
        self._check_open()
        with self._lock:
            self._check_owner(message._delivery)
            return self.RECEIPT(self, [self._ack_sender.report(message, op, args)])

    def _check_open(self) -> None:
        self._connection.check()
        if self._closed:
            raise Closed(
                f"the consumer of {self.queue!r} is closed",
                "create a new one; messages from `peek` or `replay` cannot be settled",
            )
