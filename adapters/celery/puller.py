"""Leases messages for a kombu channel in a background thread.

kombu waits for messages on all channels of a connection at once, through a file descriptor or a call with a timeout. So
each consuming channel has a `Puller`, which waits at the broker and puts messages into the connection's `Inbox`. It
leases no more than the channel's prefetch count, so that other workers get the rest.
"""

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ...client import Client, Message
from ...client.connection.wakeup import Wakeup
from ...common.errors import NoQuorum, PenstockError, Timeout

PULL_MAX: Final = 100  # The most messages to buffer in this process for the application.
# Seconds to wait for a message before checking that the connection's temporary queues still exist.
POLL_INTERVAL_S: Final = 10.0
CLOSE_TIMEOUT_S: Final = 30.0  # Seconds to wait at close for the broker to receive all acks.

log = logging.getLogger("penstock")


class Window:
    """The counters that enforce a channel's prefetch count.

    `limit` is the prefetch count, or 0 for no limit. `unsettled` counts the leased messages that are not yet acked or
    rejected, and `waiting` counts the messages that have not been delivered to the application yet.
    """

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.limit = self.unsettled = self.waiting = 0

    @property
    def free_slots(self) -> int:
        return max(0, min(PULL_MAX - self.waiting, self.limit - self.unsettled if self.limit else PULL_MAX))


class Arrival(NamedTuple):
    """A leased message and the `Puller` thread that leased it. `puller` is None for a message from `basic_get`."""

    message: Message
    puller: Puller | None

    def mark_settled(self) -> None:
        """Record that the message was acked, rejected or released."""
        if self.puller is not None:
            self.puller.count(unsettled=-1)

    def give_back(self) -> None:
        """Release the message for another consumer. This does not count as a failure."""
        with suppress(PenstockError):  # The lease has already expired.
            self.message.release()
        self.mark_settled()


class Inbox:
    """The messages and errors received for a connection. The `wakeup` descriptor is readable while there are any."""

    def __init__(self) -> None:
        self.wakeup = Wakeup()
        self._lock = threading.Lock()
        self._items: list[Arrival | PenstockError] = []

    def add(self, items: Sequence[Arrival | PenstockError]) -> None:
        with self._lock:
            self._items += items
            self.wakeup.set()

    def take(self) -> Arrival | PenstockError | None:
        """Remove and return the next item, or None if the inbox is empty."""
        with self._lock:
            item = self._items.pop(0) if self._items else None
            if not self._items:
                self.wakeup.clear()
            return item

    def withdraw(self, puller: Puller) -> list[Arrival]:
        """Remove and return the messages that `puller` added."""
        with self._lock:
            withdrawn: list[Arrival] = []
            remaining: list[Arrival | PenstockError] = []
            for item in self._items:
                if isinstance(item, Arrival) and item.puller is puller:
                    withdrawn.append(item)
                else:
                    remaining.append(item)
            self._items = remaining
            return withdrawn


class Puller:
    """Leases messages from `queues` in a thread, and adds them to `inbox`, until `stop` is called.

    The reader of the inbox calls `deliver` for each message. The thread calls `restore_queues` periodically, which
    recreates temporary queues that have expired.
    """

    def __init__(
        self,
        client: Client,
        queues: Sequence[str],
        window: Window,
        inbox: Inbox,
        deliver: Callable[[Arrival], None],
        restore_queues: Callable[[], None],
    ) -> None:
        self.deliver = deliver
        self._window = window
        self._consumer = client._new_consumer(queues, prefetch=0)
        self._inbox = inbox
        self._restore_queues = restore_queues
        self.stopped = False  # True after `stop`, or after an error has ended the leasing.
        self._unsettled = 0  # How many of this thread's messages are not yet acked, rejected or released.
        self._thread = threading.Thread(target=self._run, name="penstock-kombu", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop pulling, and release the undelivered messages. The application can still settle delivered messages."""
        with self._window.changed:
            self.stopped = True
            self._window.changed.notify_all()
        self._consumer.stop()
        for arrival in self._inbox.withdraw(self):
            self.count(waiting=-1)
            arrival.give_back()

    @property
    def is_alive(self) -> bool:
        """Whether the thread is still leasing messages, or waiting for its messages to be acked or rejected."""
        return self._thread.is_alive()

    def join(self) -> None:
        """Wait until the broker has received all acks. Call this after `stop`, once all messages are settled."""
        self._thread.join(CLOSE_TIMEOUT_S)

    def count(self, waiting: int = 0, unsettled: int = 0) -> None:
        """Add to the channel's counts of undelivered (`waiting`) and unacknowledged (`unsettled`) messages."""
        window = self._window
        with window.changed:
            window.waiting += waiting
            window.unsettled += unsettled
            self._unsettled += unsettled
            window.changed.notify_all()

    def _run(self) -> None:
        """Lease messages until `stop` is called or an error occurs, and then close the consumer. Runs in the thread.

        An error is put into the inbox, so that the application's thread raises it.
        """
        window = self._window
        try:
            while limit := self._await_free_slots():
                try:
                    self._add_arrivals(self._consumer.receive_many(limit, POLL_INTERVAL_S))
                    self._restore_queues()
                # Keep going, because the client reconnects by itself once the broker is back.
                except (NoQuorum, Timeout) as error:
                    log.warning("no messages for Celery: %s", error)
        except PenstockError as error:
            if not self.stopped:
                self.stopped = True
                self._inbox.add([error])

        # Keep the consumer open until the application has settled all messages that it has leased.
        with window.changed:
            window.changed.wait_for(lambda: not self._unsettled)
        # If an ack was refused, the client has already logged it, and the message will be delivered again.
        with suppress(PenstockError):
            self._consumer.close()

    def _await_free_slots(self) -> int:
        """Wait until the prefetch limit allows more messages, and return how many. Return 0 once stopped."""
        window = self._window
        with window.changed:
            window.changed.wait_for(lambda: self.stopped or window.free_slots)
            return 0 if self.stopped else window.free_slots

    def _add_arrivals(self, messages: Sequence[Message]) -> None:
        """Count newly leased messages and put them into the inbox, or release them if `stop` has been called."""
        if not messages:
            return
        first, *others = self._consumer.queues
        # The broker prefers the first queue, so rotate the queues for fairness.
        self._consumer.queues = (*others, first)

        arrivals = [Arrival(message, self) for message in messages]
        with self._window.changed:  # Hold the lock, so that messages are not added after `stop` has emptied the inbox.
            self.count(unsettled=len(arrivals))
            if not self.stopped:
                self.count(waiting=len(arrivals))
                self._inbox.add(arrivals)
                return
        for arrival in arrivals:
            arrival.give_back()
