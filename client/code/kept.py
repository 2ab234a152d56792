"""Keeps a program's code and large arguments where its workers can read them.

They are large values (`protocol/large_values.py`), which the program claims until it releases them. A broker before
0.5.0 has no such values, so there they are rows of the queue's code table, which expire.
"""

import time
from collections.abc import Iterable
from typing import Any, NamedTuple

from ...protocol.bundles import Reference
from ...protocol.large_values import Buffer
from ..connection.base_connection import BaseConnection
from ..connection.steps import AllOf, Steps
from ..large import parts
from ..large.files import Files, files_of
from ..session.request import Request
from . import rows


class _Item(NamedTuple):
    """Something that is kept: either a value, with the arguments that claim it, or rows.

    `claim` is None for rows, and empty for a file that is not claimed. Only rows have `keys` and `expires_s`.
    """

    claim: dict[str, Any] | None
    keys: list[str]
    expires_s: float


class CodeStore:
    """What one program keeps for the jobs of one queue, by name. Any thread may call `release`."""

    def __init__(self, connection: BaseConnection, reference: Reference) -> None:
        self.reference = reference
        self._connection = connection
        self._items: dict[str, _Item] = {}
        self._released_keys: list[str] = []  # the keys of the rows that were released
        self._epoch = 0  # the session in which the values were claimed

    def has(self, name: str, delay_s: float) -> bool:
        """Return whether this name is kept long enough for a job with this delay."""
        item = self._items.get(name)
        return item is not None and (item.claim is not None or time.time() + delay_s + rows.KEPT_S / 2 < item.expires_s)

    def ids(self, names: Iterable[str]) -> list[str]:
        """Return the ids that a job must list to hold these names. Rows and unclaimed files have none."""
        return [str(item.claim["id"]) for item in map(self._items.get, names) if item is not None and item.claim]

    def add(self, name: str, data: Buffer, delay_s: float, is_code: bool, is_claimed: bool = True) -> Steps[bool]:
        """Keep `data` under its name. Return False if a file of this name has other contents, and True otherwise.

        There are three ways to keep it: as rows in an old broker, as a plain file of a temporary executor, or as a
        large value. A value is claimed, which makes the broker keep it until this program releases it.

        Rows are kept `delay_s` longer, for delayed jobs. If `is_claimed` is false, a temporary executor may use a plain
        file, which is kept as long as the executor. `is_code` tells the broker that the value is code.
        """
        connection = self._connection
        files = files_of(self._connection)  # None unless the broker is private, and keeps large values as files.

        # Remember the session of the first claim, and find the owner with which the ids of values start.
        self._epoch = self._epoch or connection.session.epoch
        self.reference = self.reference._replace(user=(yield from parts.owner_of(connection)))
        value_id = f"{self.reference.user}/{name}"

        # An old broker has no large values, so store rows.
        if not parts.has_values(connection):
            yield from self.remove_released_rows()
            keys = yield from rows.store(connection, self.reference, name, data, rows.KEPT_S + delay_s)
            self._items[name] = _Item(None, keys, time.time() + rows.KEPT_S + delay_s)
            return True

        # A temporary executor's files are not durable. If no claim is wanted, just write the file.
        if files is not None and not (is_claimed or files.is_durable):
            files.write(name, [data])
            self._items[name] = _Item({}, [], 0)
            return True

        # Otherwise claim the value, so that the broker keeps it, and then write its file or send its contents.
        claim = {"queue": self.reference.queue, "id": value_id, "size": len(data), "code": is_code, "shared": True}
        # Count the claim only once for each name. A name that has an id is already claimed.
        if not self.ids([name]):
            parts.count_claim(connection, value_id)
        self._items[name] = _Item(claim, [], 0)
        try:
            if files is not None:
                return (yield from self._write(files, claim, name, data))
            yield from parts.send(connection, claim, [data])
        except BaseException:
            self.release([name])
            raise
        return True

    def _write(self, files: Files, claim: dict[str, Any], name: str, data: Buffer) -> Steps[bool]:
        if not files.is_durable:
            yield from files.claim_and_write(self._connection, claim, [data])
            return True
        yield Request("value_put", claim)  # From now on, the broker does not delete an existing file.
        if files.has(name, len(data)):
            return files.has_contents(name, data)
        files.write(name, [data])
        return True

    @property
    def is_claimed(self) -> bool:
        """Whether the client still has the session in which it has claimed the values."""
        return self._epoch in (0, self._connection.session.epoch)

    def claim_again(self) -> Steps[list[str]]:
        """Claim the values in the current session. Forget those that the broker has lost, and return their names."""
        epoch = self._connection.session.epoch
        files = files_of(self._connection)
        # Repeat the request of each claim, without the value's contents. The replies tell what the broker still has.
        requests = {name: Request("value_put", item.claim) for name, item in [*self._items.items()] if item.claim}
        yield AllOf([*requests.values()])

        # A value is lost if its file is gone, or if the broker has stored fewer bytes than its size.
        sizes = {name: int(request.args["size"]) for name, request in requests.items()}
        lost_names = [
            name
            for name, size in sizes.items()
            if not (files.has(name, size) if files else requests[name].body["stored"] == size)
        ]

        self.release(lost_names)
        self._epoch = epoch
        return lost_names

    def release(self, names: Iterable[str]) -> None:
        """Stop keeping these names. The broker keeps a value while a job holds it."""
        items = [item for name in names if (item := self._items.pop(name, None)) is not None]
        self._released_keys += [key for item in items for key in item.keys]
        parts.release(self._connection, [str(item.claim["id"]) for item in items if item.claim])

    def remove_released_rows(self) -> Steps[None]:
        """Delete the rows that were released."""
        keys = self._released_keys
        self._released_keys = []
        return rows.remove(self._connection, self.reference.table, keys)

    def close(self, keeps_rows: bool) -> Steps[None]:
        """Release everything. With `keeps_rows`, the rows stay until they expire, because a job may be retried."""
        self.release([name for name, item in [*self._items.items()] if not (keeps_rows and item.keys)])
        return self.remove_released_rows()
