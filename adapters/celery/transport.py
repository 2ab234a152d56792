"""The kombu transport: a connection whose channels share one inbox."""

import os
import sys
import time
from typing import Any, Final

from kombu.transport import virtual

from ...common.errors import Closed, NoQuorum, NotFound, PenstockError, SessionExpired, Timeout
from ...protocol.version import VERSION
from .channel import Channel
from .clients import PORT, Target, await_broker, client_of, probe
from .patience import choose_timeout_s, limit_wait
from .puller import PULL_MAX, Inbox
from .routes import Routes

# After these errors, kombu reconnects and redeclares all queues, which also restores deleted queues.
CONNECTION_ERRORS: Final = (OSError, Closed, NoQuorum, NotFound, SessionExpired, Timeout)


class Transport(virtual.Transport):
    """The Penstock transport. kombu creates one for each of its connections."""

    Channel = Channel
    default_port = PORT
    driver_type = driver_name = "penstock"
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )
    connection_errors = recoverable_connection_errors = CONNECTION_ERRORS
    channel_errors = (*virtual.Transport.channel_errors, PenstockError)
    recoverable_channel_errors = ()

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        # Add this transport to `Mingle.compatible_transports`. Only then does a starting Celery worker ask the other
        # workers for revoked tasks. Celery checks that set after creating the transport.
        if (mingle := sys.modules.get("celery.worker.consumer.mingle")) is not None:
            mingle.Mingle.compatible_transports |= {self.driver_type}

    def establish_connection(self) -> Any:
        """Get the process's shared client for the URL, and set up this connection's routes and inbox.

        Raise OSError or Timeout if the broker cannot be reached in time.
        """
        # kombu's `Connection` has the parsed URL, and its `alt` lists the fail-over URLs.
        kombu_connection = self.client
        self.target = Target.of(
            kombu_connection.hostname,
            kombu_connection.port,
            kombu_connection.userid,
            kombu_connection.password,
            kombu_connection.virtual_host,
        )
        other_nodes = [Target.parse(url) for url in kombu_connection.alt if "://" in url]
        seconds = choose_timeout_s(kombu_connection.connect_timeout)
        with limit_wait(seconds):
            self.penstock = client_of(self.target, other_nodes, kombu_connection.connect_timeout or None)
            # The shared client may have lost its connection. If so, fail quickly or wait until it has reconnected.
            if seconds is not None and not self.penstock._connection.stands:
                probe([self.target, *other_nodes], seconds)
                await_broker(self.penstock, seconds)

        self.routes = Routes(self.penstock, self.target)
        self.inbox = Inbox()
        self._pid = os.getpid()  # For detecting a fork.
        return super().establish_connection()

    @property
    def is_inherited(self) -> bool:
        """Whether this connection was inherited from the parent process through a fork, which makes it unusable."""
        return os.getpid() != self._pid

    def close_connection(self, connection: Any) -> None:
        if not self.is_inherited:
            super().close_connection(connection)
            self.routes.close()

    def _collect(self, connection: Any) -> None:
        """Discard a connection without waiting. kombu calls this for broken and for inherited connections."""
        if connection is not None and not self.is_inherited:
            for channel in [*self.channels]:
                channel.collect()
            self.routes.abandon()

    def driver_version(self) -> str:
        return VERSION

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {"port": PORT}

    # -- delivering messages ---------------------------------------------------------------------------------------

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Deliver the received messages, waiting for one if there are none. Raise socket.timeout after `timeout`."""
        self._pull()
        end_s = None if timeout is None else time.monotonic() + timeout
        while not self._deliver_all():
            remaining_s = None if end_s is None else end_s - time.monotonic()
            if remaining_s is not None and remaining_s <= 0:
                raise TimeoutError
            self.inbox.wakeup.wait(None if remaining_s is None else round(remaining_s * 1000) + 1)

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        loop.on_tick.add(self._pull)
        loop.add_reader(self.inbox.wakeup.fd, self._deliver_all)

    def unregister_from_event_loop(self, connection: Any, loop: Any) -> None:
        loop.on_tick.discard(self._pull)
        loop.remove_reader(self.inbox.wakeup.fd)

    def _pull(self) -> None:
        for channel in self.channels:
            channel.pull()

    def _deliver_all(self) -> int:
        """Deliver up to PULL_MAX messages from the inbox, and return how many were delivered.

        Raise an error that a `Puller` thread has put into the inbox.
        """
        count = 0
        while count < PULL_MAX and (item := self.inbox.take()) is not None:
            if isinstance(item, PenstockError):
                raise item
            assert item.puller is not None
            item.puller.count(waiting=-1)  # One message fewer is waiting to be delivered.
            item.puller.deliver(item)
            count += 1
        return count
