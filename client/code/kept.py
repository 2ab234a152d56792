"""Keeps a program's code and large arguments where its workers can read them.

They are large values (`protocol/large_values.py`), which the program claims until it releases them.
"""

from collections.abc import Iterable
from typing import Any

from ...protocol.buffers import Buffer
from ...protocol.bundles import Reference
from ..connection.base_connection import BaseConnection
from ..connection.steps import AllOf, Steps
from ..large import parts
from ..large.files import Files, files_of
from ..session.request import Request


class CodeStore:
    """What one program keeps for the jobs of one queue, by name. Any thread may call `release`."""

    def __init__(self, connection: BaseConnection, reference: Reference) -> None:
        self.reference = reference
        self._connection = connection
        # The arguments that claim each value, by its name. They are empty for a file that is not claimed.
        self._claims: dict[str, dict[str, Any]] = {}
        self._epoch = 0  # the session in which the values were claimed

    def has(self, name: str) -> bool:
        return name in self._claims

    def ids(self, names: Iterable[str]) -> list[str]:
        """Return the ids that a job must list to hold these names. Unclaimed files have none."""
        return [str(claim["id"]) for claim in map(self._claims.get, names) if claim]

    def add(self, name: str, data: Buffer, is_code: bool, is_claimed: bool = True) -> Steps[bool]:
        """Keep `data` under its name. Return False if a file of this name has other contents, and True otherwise.

        The data becomes a large value and is claimed, which makes the broker keep it until this program releases it.
        If `is_claimed` is false, a temporary executor may use a plain file instead, which is kept as long as the
        executor. `is_code` tells the broker that the value is code.
        """
        connection = self._connection
        files = files_of(self._connection)  # None unless the broker is private, and keeps large values as files.

        # Remember the session of the first claim, and find the owner with which the ids of values start.
        self._epoch = self._epoch or connection.session.epoch
        self.reference = self.reference._replace(user=(yield from parts.owner_of(connection)))
        value_id = f"{self.reference.user}/{name}"

        # A temporary executor's files are not durable. If no claim is wanted, just write the file.
        if files is not None and not (is_claimed or files.is_durable):
            files.write(name, [data])
            self._claims[name] = {}
            return True

        # Otherwise claim the value, so that the broker keeps it, and then write its file or send its contents.
        claim = {"queue": self.reference.queue, "id": value_id, "size": len(data), "code": is_code}
        # Count the claim only once for each name. A name that has an id is already claimed.
        if not self.ids([name]):
            parts.count_claim(connection, value_id)
        self._claims[name] = claim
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
        requests = {name: Request("value_put", claim) for name, claim in [*self._claims.items()] if claim}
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
        claims = [self._claims.pop(name, None) for name in names]
        parts.release(self._connection, [str(claim["id"]) for claim in claims if claim])

    def close(self) -> None:
        """Release everything."""
        self.release([*self._claims])
