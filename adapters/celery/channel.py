"""The kombu channel, which declares queues and exchanges, publishes and consumes.

The base class provides what all non-AMQP transports share: the message format and the routing rules of exchanges.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, NamedTuple

from amqp.basic_message import Message
from amqp.exceptions import ChannelError
from amqp.protocol import queue_declare_ok_t
from kombu.transport import virtual
from kombu.utils.uuid import uuid

from ...client import Consumer
from ...common.errors import InvalidArgument, NotFound, PermissionDenied, ProtocolError
from ...protocol.limits import TENANT_MAX
from ...protocol.message_options import Tenant
from .patience import choose_timeout_s, limit_wait
from .publisher import Publisher
from .puller import Arrival, Puller, Window
from .routes import CONSUMERS, PRIVATE, Binding

PROPERTIES: Final = frozenset(name for name, _ in Message.PROPERTIES)  # The standard AMQP message properties.
# The task headers that hold a printable form of the arguments, for logs and monitoring.
REPR_HEADERS: Final = ("argsrepr", "kwargsrepr")
ORDERS: Final = ("asc", "desc")


class Subscription(NamedTuple):
    """A kombu consumer of one queue. `queue` is kombu's name for the queue, and `name` is Penstock's."""

    queue: str
    name: str
    no_ack: bool
    callback: Callable[[Any], object]
    record: Binding | None  # The row that keeps a queue with `auto_delete` from being deleted.


class Channel(virtual.Channel):
    """A kombu channel on Penstock.

    The transport option `priority_order` sets the meaning of priorities. With "asc", 9 comes first, as in RabbitMQ.
    With "desc", 0 comes first, as in Redis.
    """

    body_encoding = None  # Bodies are stored as raw bytes, without base64.
    from_transport_options = ("priority_order",)
    priority_order = "asc"

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        if self.priority_order not in ORDERS:
            raise InvalidArgument(f"priority_order is {self.priority_order!r}", 'give "asc" or "desc"')
        # `connection` is the `Transport`, and `connection.client` is kombu's connection.
        self._client = connection.penstock
        self._target = connection.target  # The parsed URL, which maps kombu's names to Penstock's.
        self._routes = connection.routes  # The exchanges' bindings and the temporary queues.
        self._publisher = Publisher(self._client, connection.client, self._ensure_queue)
        self._timeout_s = connection.client.connect_timeout
        self._window = Window()  # The counters that enforce the prefetch count.
        self._subscriptions: dict[str, Subscription] = {}  # The channel's consumers, keyed by consumer tag.
        # The delivered messages that are not yet acked or rejected, keyed by delivery tag.
        self._unacked: dict[str, Arrival] = {}
        self._getters: dict[str, Consumer] = {}  # The consumers that `basic_get` uses, keyed by queue.
        # The threads that lease messages. Only the last one is active; earlier ones wait until their messages are
        # acked.
        self._pullers: list[Puller] = []
        self._pulled_queues: Sequence[str] = ()  # The queues from which the channel is currently leasing messages.

    # -- queues and exchanges --------------------------------------------------------------------------------------

    def exchange_declare(self, exchange: Any = None, type: Any = "direct", **options: Any) -> None:
        if type and type not in self.exchange_types:
            raise InvalidArgument(f"the exchange {exchange!r} is of type {type!r}", "use direct, topic or fanout")
        super().exchange_declare(exchange, type, **options)

    def exchange_delete(self, exchange: str, if_unused: bool = False, nowait: bool = False) -> None:
        for binding in self._routes.of(exchange):
            self._routes.unbind(binding)
        self.state.exchanges.pop(exchange, None)

    def queue_declare(
        self,
        queue: str | None = None,
        passive: bool = False,
        durable: bool = True,
        exclusive: bool = False,
        auto_delete: bool = False,
        **options: Any,
    ) -> Any:
        """Create a queue if it is missing, and return its name and its numbers of ready messages and consumers.

        With `passive`, only look the queue up, and raise ChannelError if it is missing. A queue that only this
        connection uses is temporary: it is deleted with the connection. Any other queue with `auto_delete` is deleted
        by its last consumer.
        """
        queue = queue or f"amq.gen-{uuid()}"
        name = self._target.name(queue)

        try:
            with limit_wait(choose_timeout_s(self._timeout_s)):
                if passive:
                    info = self._client.describe(name)
                else:
                    is_new = not self._routes.is_temporary(queue)  # This connection has not created the queue before.
                    # A private queue is temporary. `PRIVATE` matches the names that Celery gives to the queues of a
                    # single process.
                    is_private = exclusive or (auto_delete and PRIVATE.search(queue))
                    info = self._routes.create_temporary(queue) if is_private else self._ensure_queue(name)
                    # Remember whether the queue's last consumer has to delete it.
                    if auto_delete and not is_private:
                        self._routes.auto_deleted.add(queue)
                    else:
                        self._routes.auto_deleted.discard(queue)
                    if is_new and exclusive and info.ready:
                        # A new exclusive queue must start empty. These messages were meant for a killed worker with
                        # the same name, and may include a shutdown command.
                        self._client.purge(name)
        except NotFound as error:
            # Imitate RabbitMQ's error. (50, 10) is the AMQP class and method id of queue.declare.
            raise ChannelError(f"NOT_FOUND - {error}", (50, 10), "Channel.queue_declare", "404") from error
        return queue_declare_ok_t(queue, info.ready, info.consumers or 0)

    def _ensure_queue(self, name: str) -> Any:
        try:
            return self._client.create_queue(name, exist_ok=True)
        except PermissionDenied as denied:  # A user who may only publish can still use a queue that already exists.
            try:
                return self._client.describe(name)
            except NotFound, PermissionDenied:
                raise denied from None

    def queue_bind(
        self, queue: str, exchange: Any = None, routing_key: str = "", arguments: Any = None, **options: Any
    ) -> None:
        exchange = exchange or "amq.direct"
        with limit_wait(choose_timeout_s(self._timeout_s)):
            self._routes.bind(Binding(exchange, self.typeof(exchange).type, queue, routing_key or ""))

    def queue_unbind(
        self, queue: str, exchange: Any = None, routing_key: str = "", arguments: Any = None, **options: Any
    ) -> None:
        exchange = exchange or "amq.direct"
        self._routes.unbind(Binding(exchange, self.typeof(exchange).type, queue, routing_key or ""))

    def list_bindings(self) -> Any:
        return (
            (binding.queue, binding.exchange, binding.routing_key)
            for binding in self._routes.of()
            if binding.exchange != CONSUMERS
        )

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **options: Any) -> None:
        with suppress(NotFound):
            if if_unused or if_empty:
                info = self._client.describe(self._target.name(queue))
                if (if_empty and info.ready) or (if_unused and info.consumers):
                    return
        self._routes.delete_queue(queue)

    def _purge(self, queue: str) -> int:
        return int(self._client.purge(self._target.name(queue)))

    def _size(self, queue: str) -> int:
        return int(self._client.describe(self._target.name(queue)).ready)

    # -- publishing ------------------------------------------------------------------------------------------------

    def prepare_message(
        self,
        body: Any,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: Any = None,
        properties: Mapping[str, Any] | None = None,
    ) -> Any:
        """Build a message, removing what the broker could not store.

        Non-AMQP properties are dropped, because they may not be serializable. Invalid Unicode, such as file names that
        are not UTF-8, is escaped in Celery's printable argument headers. The body already has such characters escaped.
        """
        amqp_properties = {name: value for name, value in (properties or {}).items() if name in PROPERTIES}
        texts = {name: headers[name] for name in REPR_HEADERS if isinstance((headers or {}).get(name), str)}
        escaped = {name: text.encode(errors="backslashreplace").decode() for name, text in texts.items()}
        return super().prepare_message(
            body, priority, content_type, content_encoding, {**(headers or {}), **escaped}, amqp_properties
        )

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **options: Any) -> None:
        """Publish a message, and return once it is durable in every queue that the exchange routes it to.

        Without an exchange, the routing key names the queue. The tasks of a Celery group are confirmed together, after
        the whole group has been sent.
        """
        self._inplace_augment_message(message, exchange, routing_key)  # kombu adds the delivery tag and delivery info.
        seconds = options.get("confirm_timeout") or options.get("timeout") or choose_timeout_s(self._timeout_s)
        with limit_wait(seconds):
            queues = self._lookup(exchange, routing_key) if exchange else [routing_key]
            self._publisher.publish([*map(self._target.name, queues)], message, self._build_options(message), seconds)

    def _lookup(self, exchange: str, routing_key: str, default: Any = None) -> list[str]:
        queues: set[str] = set()
        for binding in self._routes.of(exchange):
            kind = self.exchange_types[binding.kind]
            table = [kind.prepare_bind(binding.queue, exchange, binding.routing_key, None)]
            queues |= kind.lookup(table, exchange, routing_key, None)
        return sorted(queues)

    def _build_options(self, message: Mapping[str, Any]) -> dict[str, Any]:
        """Translate a kombu message's priority, expiry, ETA and tenant into Penstock's message options."""
        properties = message["properties"]
        headers = message["headers"]
        options: dict[str, Any] = {
            "priority": self._get_message_priority(message, reverse=self.priority_order == "desc")
        }
        if "task" not in headers:  # A plain kombu message, such as an event.
            if properties.get("expiration") is not None:  # The expiration is a string of milliseconds.
                options["ttl"] = f"{max(1, int(properties['expiration']))}ms"
        # A Celery task gets no TTL. The worker must see an expired task, so that it can tell callers waiting for the
        # result.
        else:
            # Use the task's name as the message key, so that it is visible to anyone who inspects the queue.
            options["key"] = str(headers["task"])
            if headers.get("tenant") is not None:
                # An application may have its own header of this name, so a task is never refused because of it.
                with suppress(InvalidArgument):
                    options["tenant"] = Tenant(TENANT_MAX, 1).pack(headers["tenant"], "tenant")
            if isinstance(headers.get("eta"), str):
                # The broker keeps the task until it is due. Otherwise a worker would have to keep it in memory.
                with suppress(ValueError):  # Leave an invalid ETA for the worker to report.
                    due = datetime.fromisoformat(headers["eta"])
                    # The worker also treats a naive time as UTC.
                    options["due"] = due if due.tzinfo else due.replace(tzinfo=UTC)
        return options

    # -- consuming -------------------------------------------------------------------------------------------------

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        with self._window.changed:
            self._window.limit = prefetch_count or 0
            self._window.changed.notify_all()

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **options: Any
    ) -> None:
        record = self._routes.join(queue) if queue in self._routes.auto_deleted else None
        self._subscriptions[consumer_tag] = Subscription(queue, self._target.name(queue), no_ack, callback, record)

    def basic_cancel(self, consumer_tag: str) -> None:
        """Remove a consumer. If it was the last consumer of a temporary or `auto_delete` queue, delete the queue."""
        if (cancelled := self._subscriptions.pop(consumer_tag, None)) is None:
            return
        self.pull()  # Stop leasing from the queue, unless it has another consumer.
        if cancelled.record is not None:  # The queue has `auto_delete`, and other processes may consume it too.
            self._routes.leave(cancelled.record)
        elif self._routes.is_temporary(cancelled.queue) and all(
            subscription.queue != cancelled.queue for subscription in self._subscriptions.values()
        ):
            self._routes.delete_queue(cancelled.queue)

    def pull(self) -> None:
        """Start or replace the background thread, so that it leases from exactly the queues that have a consumer."""
        queues = [*dict.fromkeys(subscription.name for subscription in self._subscriptions.values())]
        # Keep the current thread if the queues are unchanged, unless an error has stopped it.
        if queues == self._pulled_queues and not (queues and self._pullers[-1].stopped):
            return

        if self._pulled_queues:
            self._pullers[-1].stop()
        self._pullers = [puller for puller in self._pullers if puller.is_alive]
        self._pulled_queues = queues
        if queues:
            inbox = self.connection.inbox
            restore_queues = self._routes.keep  # Recreates the temporary queues if their lease has expired.
            self._pullers.append(Puller(self._client, queues, self._window, inbox, self._deliver, restore_queues))

    def _deliver(self, arrival: Arrival) -> None:
        """Pass a message to the callback of its queue's consumer, or release it if that consumer is gone."""
        for subscription in self._subscriptions.values():
            if subscription.name == arrival.message.queue:
                message = self._unpack_message(arrival, subscription.no_ack)
                if message is not None:
                    subscription.callback(message)
                return
        arrival.give_back()

    def _unpack_message(self, arrival: Arrival, no_ack: bool) -> Any:
        """Convert a leased message to a kombu message. If it is not in kombu's format, reject it and return None.

        The message is recorded under its delivery tag until it is settled. With `no_ack`, it is acked at once.
        """
        message = arrival.message
        try:
            payload = message.arguments
            payload["properties"]["delivery_tag"] = tag = f"{message.id}@{message.lease}"
            payload["properties"]["delivery_info"]["redelivered"] = message.attempt > 1
            kombu_message = self.Message(payload, channel=self)
        except (ProtocolError, LookupError, TypeError) as error:
            message.reject("no message of kombu", error)
            arrival.mark_settled()
            return None

        self._unacked[tag] = arrival
        if no_ack:
            self.basic_ack(tag)
        return kombu_message

    def basic_get(self, queue: str, no_ack: bool = False, **options: Any) -> Any:
        name = self._target.name(queue)
        if name not in self._getters:
            self._getters[name] = self._client._new_consumer(name, prefetch=0)
        message = self._getters[name].receive(0)
        return None if message is None else self._unpack_message(Arrival(message, None), no_ack)

    # -- settling, which is thread-safe ----------------------------------------------------------------------------

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        if (arrival := self._unacked.pop(delivery_tag, None)) is not None:
            arrival.message.ack()
            arrival.mark_settled()

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Release a message if `requeue` is true, and otherwise make it a dead letter."""
        if (arrival := self._unacked.pop(delivery_tag, None)) is None:
            return
        if requeue:
            arrival.give_back()
        else:
            arrival.message.reject("rejected by its consumer")
            arrival.mark_settled()

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in [*self._unacked]:
            self.basic_reject(tag, requeue=True)

    def close(self) -> None:
        """Release unsettled messages, and wait until the broker has received all publishes and acks."""
        if not self.closed and not self.connection.is_inherited:
            self._publisher.confirm_group()
        for wait in self._stop_consuming():
            wait()

    def collect(self) -> None:
        """Close the channel without waiting for the broker. kombu calls this when the connection is broken."""
        self._stop_consuming()

    def _stop_consuming(self) -> list[Callable[[], None]]:
        """Stop consuming, release all unacked messages, and close the channel without waiting for the broker.

        Return the functions that finish the job when they are called in order: they wait for all acks, and then delete
        the unused `auto_delete` queues. Return [] if the channel is closed or was inherited through a fork.
        """
        if self.closed or self.connection.is_inherited:
            return []

        # A subscription has a `record` if its queue has `auto_delete`. Removing the last record deletes the queue.
        record_removals = [
            partial(self._routes.leave, subscription.record)
            for subscription in self._subscriptions.values()
            if subscription.record
        ]
        self._subscriptions.clear()
        self.pull()  # Without subscriptions, this stops the thread that leases messages.
        self.basic_recover()  # Release the unacked messages.
        getters = [*self._getters.values()]
        for consumer in getters:
            consumer.retire()  # Stop the consumer without waiting for the broker.
        super().close()

        return [*(puller.join for puller in self._pullers), *(consumer.flush for consumer in getters), *record_removals]
