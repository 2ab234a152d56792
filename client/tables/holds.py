"""Holds, which are leases without messages. Rows and queues that are bound to a hold are deleted when it ends."""

from contextlib import suppress
from typing import Any

from ...common.errors import LeaseLost, PenstockError, SessionExpired
from ...common.units import Duration
from ...protocol.kinds import Milliseconds
from ...protocol.limits import DELAY_MAX_MS
from ..connection.async_methods import AsyncClosing, AsyncMethods, make_async
from ..connection.background import Background
from ..connection.base_connection import BaseConnection
from ..connection.closing import Closing
from ..connection.steps import Steps, Wait
from ..connection.sync_methods import SyncMethods
from ..session.request import Request

LEASE = Milliseconds(100, DELAY_MAX_MS)  # a lease below 100 ms could not be renewed in time


class BaseHold:
    """The base class of `Hold` and `AsyncHold`. It renews the lease after each third of its duration."""

    def __init__(self, connection: BaseConnection, lease: int, lease_ms: int, asked_ms: int) -> None:
        self.lease = lease
        self._connection: Any = connection
        self._lease_ms = lease_ms
        self._until_ms = asked_ms + lease_ms  # the earliest time at which the broker can end the lease
        self._is_over = False
        self._renewal = Background(connection, self._renew())

    @property
    def lost(self) -> bool:
        """Whether the lease may have ended, because the broker said so or the client could not renew it in time."""
        return self._is_over or self._connection.dead is not None or self._connection.now_ms() >= self._until_ms

    def _name(self) -> str:
        return "a hold"

    def _renew(self) -> Steps[None]:
        """Extend the lease periodically, until it is released or lost or a permanent error occurs."""
        while not self._is_over:
            yield Wait(lambda: False, self._lease_ms / 3000)  # sleep for a third of the lease, in seconds
            sent_ms = self._connection.now_ms()
            try:
                reply = yield Request("extend", {"leases": [self.lease], "lease_ms": self._lease_ms})
            except PenstockError as error:
                self._is_over = not error.retryable
            else:
                self._is_over = bool(reply.body["lost"])
                self._until_ms = sent_ms + self._lease_ms
                yield from self._after_renewal()

    def _after_renewal(self) -> Steps[None]:
        """Run after each renewal, so that a subclass can check its own state. An override must catch all errors."""
        yield from ()

    def _release(self) -> Steps[None]:
        if not self._is_over:
            self._end()
            if self._connection.dead is None:
                with suppress(LeaseLost, SessionExpired):  # the lease had already ended
                    yield Request("release", {"lease": self.lease})

    def abandon(self) -> None:
        """Release the lease without waiting for the broker's reply."""
        with self._connection.lock:
            if not self._is_over:
                self._end()
                if self._connection.dead is None:
                    self._connection.ask(Request("release", {"lease": self.lease}))

    def _end(self) -> None:
        self._is_over = True
        self._renewal.cancel()


def open_hold[H: "BaseHold"](connection: BaseConnection, lease: Duration, cls: type[H]) -> Steps[H]:
    """Acquire a lease without messages, and return it as an instance of `cls`."""
    lease_ms = LEASE.pack(lease, "lease")
    sent_ms = connection.now_ms()
    reply: Request = yield Request("hold", {"lease_ms": lease_ms}, orphaned=_release_orphaned)
    return cls(connection, reply.body["lease"], lease_ms, sent_ms)


def _release_orphaned(request: Request) -> list[Request]:
    return [Request("release", {"lease": request.body["lease"]})]


class Hold(SyncMethods, BaseHold, Closing):
    """A lease without messages, which the client renews in the background. `Client.hold` returns one.

    Rows and queues that you create with `lease=hold` are deleted when the hold ends. It ends on `release`, at the end
    of its `with` block, or when the process dies or loses its broker for longer than the lease.

    Attributes:
        lease: The id of the lease. Later leases have higher ids.
    """

    def release(self) -> None:
        """Release the lease now, which deletes everything bound to it.

        This does nothing if the lease has already ended.
        """
        return self._run(self._release())

    def close(self) -> None:
        """Release the lease. This is an alias for `release`."""
        return self._run(self._release())


class AsyncHold(AsyncMethods, BaseHold, AsyncClosing):
    """The asyncio version of `Hold`, which the event loop renews. Use it in `async with`, or await `release`."""

    release = make_async(Hold.release)
    close = make_async(Hold.close)
