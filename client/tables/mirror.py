"""An in-memory copy of a table that stays up to date. `Table.mirror` returns one."""

from collections.abc import Iterator, Mapping
from typing import Any

from ...common.errors import Closed, PenstockError
from ...common.units import Duration
from ...protocol import values
from ...protocol.kinds import Integer
from ...protocol.limits import OFFSET_MAX
from ..connection.async_methods import AsyncClosing, AsyncMethods, make_async
from ..connection.background import Background
from ..connection.base_connection import BaseConnection
from ..connection.closing import Closing
from ..connection.steps import Deadline, Steps, Wait
from ..connection.streams import LONG_POLL_MS
from ..connection.sync_methods import SyncMethods
from ..messages.receipt import make_timeout
from .rows import PackedRow, Row
from .watch import RowStream

PAUSE_S = 1.0  # the pause in seconds after a temporary error
CATCH_UP_MS = 100  # how long a request for changes waits at the broker while a caller is in `Mirror.wait`
VERSION = Integer(0, OFFSET_MAX)


class BaseMirror(Mapping[str, Any]):
    """The base class of `Mirror` and `AsyncMirror`."""

    def __init__(self, connection: BaseConnection, table: str, prefix: str) -> None:
        self.table = table
        self._connection: Any = connection
        self._stream = RowStream(connection, table, prefix, None)
        self._rows: dict[str, PackedRow] = {}
        self._error: PenstockError | None = None  # the error that stopped the updates
        self._awaited_versions: list[int] = []  # the row versions that callers of `wait` are waiting for
        self._following = Background(connection, self._follow())

    def _follow(self) -> Steps[None]:
        """Apply the table's changes to the copy, until an error stops the updates and is stored in `_error`."""
        while self._error is None:
            # Poll briefly while a caller of `wait` needs a later version. A reply advances the position even if it has
            # no changes.
            wait_ms = CATCH_UP_MS if self._stream.position < max(self._awaited_versions, default=0) else LONG_POLL_MS
            try:
                changes = yield from self._stream.more(wait_ms)
            except PenstockError as error:
                # A temporary error is retried after a pause, but only once the first copy is complete (`is_current`).
                if not error.retryable or not self._stream.is_current or self._connection.dead is not None:
                    self._error = error
                else:
                    yield Wait(lambda: False, PAUSE_S)
                changes = []

            for change in changes:
                if change.packed is not None:  # The row was written. Otherwise it was deleted.
                    self._rows[change.key] = change.packed
                else:
                    self._rows.pop(change.key, None)

    # -- the copy --------------------------------------------------------------------------------------------------

    @property
    def version(self) -> int:
        """The log index up to which the mirror contains all changes."""
        return self._stream.position

    def row(self, key: str) -> Row | None:
        """Return the whole `Row` with this key, including its version, or `None` if there is none."""
        self._check()
        packed = self._rows.get(key)
        return None if packed is None else packed.unpacked()

    def __getitem__(self, key: str) -> Any:
        self._check()
        return values.unpack(self._rows[key].data)

    def __contains__(self, key: object) -> bool:
        self._check()
        return key in self._rows

    def __iter__(self) -> Iterator[str]:
        """Iterate over a sorted snapshot of the keys, so that concurrent changes do not disturb the iteration."""
        self._check()
        return iter(sorted(self._rows))

    def __len__(self) -> int:
        self._check()
        return len(self._rows)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.table}, {len(self._rows)} rows at {self.version}>"

    def _check(self) -> None:
        error = self._error or self._connection.dead
        if error is not None:
            raise error

    def _name(self) -> str:
        return f"the mirror of {self.table!r}"

    # -- steps -----------------------------------------------------------------------------------------------------

    def _wait(self, version: int, timeout: Duration | None) -> Steps[None]:
        """Wait until the mirror has reached `version`. Raises Timeout, or the error that stopped the updates."""
        version = VERSION.pack(version, "version")
        deadline = Deadline(timeout)
        self._awaited_versions.append(version)
        try:
            with self._connection.lock:
                # End the long poll that is waiting at the broker, so that `_follow` gets the current position at once.
                if self._stream.position < version and self._stream.parked is not None:
                    self._connection.end_wait(self._stream.parked)
            if not (yield Wait(lambda: self._error or self._stream.position >= version, deadline.remaining_s)):
                raise make_timeout(f"version {version} in {self._name()}", deadline.timeout_s)
        finally:
            self._awaited_versions.remove(version)
        self._check()

    def _close(self) -> Steps[None]:
        with self._connection.lock:
            self._error = self._error or Closed(f"{self._name()} is closed", "create a new one")
            self._following.cancel()
        self._stream.stop(self._connection)
        yield from ()


def open_mirror[M: "BaseMirror"](connection: BaseConnection, table: str, prefix: str, cls: type[M]) -> Steps[M]:
    """Start following a table, and return the mirror once its copy is complete."""
    mirror = cls(connection, table, prefix)
    try:
        yield Wait(lambda: mirror._error or mirror._stream.is_current)
        mirror._check()
    except BaseException:
        mirror._following.cancel()
        raise
    return mirror


class Mirror(SyncMethods, BaseMirror, Closing):
    """A read-only mapping of a table's keys to its values, which stays up to date. `Table.mirror` returns one.

    The mirror is thread-safe, keeps all rows in memory, and sends no request when you read it. Each read returns a new
    copy of the value, which you may modify. Use the mirror in a `with` statement, or call `close`.

    The mirror lags behind the table by the network delay; use `wait` if you need a specific change. While the
    connection is lost, it keeps the last known rows. If the table is deleted, or you lose the right to read it, every
    read raises that error.

    Attributes:
        table: The name of the table.
    """

    def wait(self, version: int, timeout: Duration | None = None) -> None:
        """Wait until the mirror contains the change with this version.

        Args:
            version: A version, as `Table.put` and `Table.delete` return it.
            timeout: How long to wait. `None` waits forever.

        Raises:
            Timeout: The change did not arrive in time.
        """
        return self._run(self._wait(version, timeout))

    def close(self) -> None:
        """Stop following the table. Later reads raise `Closed`. A second call does nothing."""
        return self._run(self._close())


class AsyncMirror(AsyncMethods, BaseMirror, AsyncClosing):
    """The asyncio version of `Mirror`, a read-only mapping of a table. Only `wait` and `close` are awaited."""

    wait = make_async(Mirror.wait)
    close = make_async(Mirror.close)
