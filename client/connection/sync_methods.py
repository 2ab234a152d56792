"""The base class for objects whose methods block the calling thread."""

from collections.abc import Callable

from .base_connection import Consistency
from .connection import Connection
from .queue_ref import QueueRef
from .steps import Steps


class SyncMethods:
    """The base class of `Client`, `Job` and the other classes whose methods block until the broker has replied.

    A public method either returns at once, or is `return self._run(steps)`, where `steps` is a generator of requests.
    That lets `awaited` derive an `async` method with the same name, parameters and docstring.
    """

    __slots__ = ()
    _connection: Connection

    def _run[T](self, steps: Steps[T], consistency: Consistency = "primary") -> T:
        connection = self._connection
        return (connection if consistency == "primary" else connection.reader(consistency)).run(steps)


class TiedMethods(SyncMethods):
    """The base class of handles, whose requests must reach only the queue `_ref`."""

    __slots__ = ()
    _ref: QueueRef
    _terms: int
    _check_kept: Callable[[], Steps[None]]

    def _run[T](self, steps: Steps[T], consistency: Consistency = "primary") -> T:
        return super()._run(self._ref.tie(steps, self), consistency)
