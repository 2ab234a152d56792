"""The status that a handler's process sends to its pool, as one line of JSON for each change."""

import json
from typing import Final, NamedTuple

REFUSED: Final = 77  # The exit code of a process that lacks a right. A restart would not help.


class HandlerStatus(NamedTuple):
    """The fields of `HandlerInfo` that only the handler's process knows. The counts start at 0 in each process."""

    phase: str = "starting"
    problem: str = ""
    done: int = 0
    failed: int = 0

    def to_line(self) -> bytes:
        return f"{json.dumps(self)}\n".encode()

    @classmethod
    def from_line(cls, line: bytes) -> HandlerStatus:
        return cls(*json.loads(line))
