"""Bounds what people without a valid key can have this process do, so that they keep nobody else out."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, OrderedDict, defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from ..peers.errors import LimitReached, Unauthenticated

AT_ONCE: Final = 2  # passwords: each takes half a second of a core, and 128 MiB
WAITING_MAX: Final = 20  # passwords of one host
PAUSE_MAX_S: Final = 60.0
REFUSED_MAX: Final = 10  # tokens of one host in a minute: who sends more may be guessing
REMEMBERED_MAX: Final = 10_000  # users and hosts with wrong passwords


class Line:
    """Those who wait for something, in one line for each host. So somebody who comes thousands of times keeps no other
    host out."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._sizes: Counter[str] = Counter()
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    def size(self, host: str) -> int:
        return self._sizes[host]

    @asynccontextmanager
    async def turn(self, host: str) -> AsyncIterator[None]:
        """Be the first one of this host in this `async with`. Raises LimitReached."""
        if self._sizes[host] == self._size_max:
            raise LimitReached(f"too many people log in from {host}", "try again in some seconds", retryable=True)
        self._sizes[host] += 1
        try:
            async with self._turns[host]:
                yield
        finally:
            self._sizes[host] -= 1
            if not self._sizes[host]:
                del self._sizes[host], self._turns[host]


class Refusals:
    """Hosts from which wrong tokens came. Each of them counts for some time."""

    def __init__(self) -> None:
        self._until_s: dict[str, float] = {}  # when the last one of a host no longer counts

    def add(self, host: str) -> None:
        now_s = time.monotonic()
        if len(self._until_s) >= REMEMBERED_MAX:
            self._until_s = {name: until_s for name, until_s in self._until_s.items() if until_s > now_s}
        if len(self._until_s) >= REMEMBERED_MAX:
            del self._until_s[next(iter(self._until_s))]
        self._until_s[host] = max(now_s, self._until_s.pop(host, 0.0)) + PAUSE_MAX_S / REFUSED_MAX

    def are_many(self, host: str) -> bool:
        """Whether there were more than `REFUSED_MAX` within the last minute."""
        return self._until_s.get(host, 0.0) > time.monotonic() + PAUSE_MAX_S


class Attempts:
    """Passwords that people try. After each wrong one, the same host has to wait longer before it may try the next one
    for that user."""

    def __init__(self) -> None:
        self._free = asyncio.Semaphore(AT_ONCE)
        self._line = Line(WAITING_MAX)
        # By user and host: how many wrong passwords, and when the pause after the last one ends.
        self._wrong: OrderedDict[tuple[str, str], tuple[int, float]] = OrderedDict()

    @asynccontextmanager
    async def one(self, user: str, host: str) -> AsyncIterator[None]:
        """Try a password in this `async with`. Raises LimitReached."""
        self._check(user, host)
        async with self._line.turn(host), self._free:
            count = self._check(user, host)
            try:
                yield
            except Unauthenticated:
                pause_s = min(PAUSE_MAX_S, 2.0 ** min(count, 10) - 1)  # 2.0**1024 would be an error
                self._wrong[user, host] = count + 1, time.monotonic() + pause_s
                self._wrong.move_to_end((user, host))
                if len(self._wrong) > REMEMBERED_MAX:
                    self._wrong.popitem(last=False)
                raise
            self._wrong.pop((user, host), None)

    def _check(self, user: str, host: str) -> int:
        """How many wrong passwords there were. Raises LimitReached during the pause after the last one."""
        count, end_s = self._wrong.get((user, host), (0, 0.0))
        left_s = end_s - time.monotonic()
        if left_s > 0:
            raise LimitReached(f"{count} wrong passwords for {user}", f"try again in {left_s:.0f} s", retryable=True)
        return count
