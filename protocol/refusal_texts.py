"""The broker's error messages that clients parse. Released programs rely on them, so they must not change."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

MESSAGES: Final = "messages"
BYTES: Final = "bytes"


class Fullness(NamedTuple):
    """Why a queue has refused a batch: it has `held` of at `most` so many messages or bytes, and needs more room."""

    held: int
    most: int
    unit: str
    needed: int

    def describe(self, queue: str) -> str:
        return f"queue {queue} holds {self.held} of at most {self.most} {self.unit}: no room for {self.needed}"


def parse_fullness(message: str) -> Fullness | None:
    found = re.search(r" holds (\d+) of at most (\d+) (\w+): no room for (\d+)", message)
    return None if found is None else Fullness(int(found[1]), int(found[2]), found[3], int(found[4]))
