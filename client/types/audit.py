"""The record type of the audit log."""

import json
from dataclasses import dataclass
from typing import Any

from .older_pickles import load_older_pickles


@load_older_pickles
@dataclass(frozen=True, slots=True)
class AuditRecord:
    """A record of the audit log, which describes a change or a refused request.

    Attributes:
        number: The position of the record in the log, starting at 1.
        time_ms: The time of the record, in milliseconds since 1970.
        user: The user, or `None` if the user is unknown or the client had a node's key.
        kind: The type of the key, as in `Identity.kind`.
        key: The name of the token, if the key is a token.
        address: The host of the client.
        op: The request, such as `"delete"`. Special values are `"connect"` (a key's first connection from this
            address), `"handshake"` (no valid key), `"further"` (more refusals in the same minute), `"first_user"` and
            `"force_new"`.
        args: The arguments of the request.
        outcome: `"ok"`, or the name of the error.
        count: How often this error occurred within a minute.
        index: The index of the entry in the broker's replicated log.
        previous: The SHA-256 hash of the previous record's `line`.
        line: The record as the broker stores it.
        fingerprint: The fingerprint of the key, which distinguishes tokens that had the same name.
    """

    number: int
    time_ms: int
    user: str | None
    kind: str | None
    key: str
    address: str | None
    op: str
    args: dict[str, Any]
    outcome: str
    count: int
    index: int
    previous: str
    line: str
    fingerprint: str = ""

    @classmethod
    def from_line(cls, line: str) -> AuditRecord:
        """Parse a record from its JSON `line`."""
        return cls(**json.loads(line), line=line)
