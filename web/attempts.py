"""Limits the work that unauthenticated senders can cause, so that they cannot lock out other users."""

import asyncio
import time
from collections import Counter, OrderedDict, defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from ..common.errors import LimitReached, Unauthenticated

CONCURRENT_CHECKS_MAX: Final = (
    2  # The most passwords to check at once. Each check takes half a second of CPU time and 128 MiB.
)
WAITING_MAX: Final = 20  # The most password checks from one host that may be queued.
PAUSE_MAX_S: Final = 60.0
# More invalid tokens from one host, or wrong passwords for one user, than this in a minute may be guesses.
REFUSED_MAX: Final = 10
USER_PAUSE_S: Final = 5.0  # The delay before each check of a password that somebody seems to be guessing.
USER_WAITING_MAX: Final = 100  # The most password checks for one user that may be queued.
REMEMBERED_MAX: Final = 10_000  # The most hosts, or pairs of user and host, for which failed attempts are remembered.


class WaitingLine:
    """Lets each host's requests proceed one at a time, so that a flood from one host does not delay other hosts.

    At most `size_max` requests from one host may be waiting or in progress. A line can also be keyed by user, with
    "for" as the `preposition` that precedes the name in its error message.
    """

    def __init__(self, size_max: int, preposition: str = "from") -> None:
        self._preposition = preposition
        self._size_max = size_max
        self._sizes: Counter[str] = Counter()
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    def size(self, host: str) -> int:
        return self._sizes[host]

    @asynccontextmanager
    async def turn(self, host: str) -> AsyncIterator[None]:
        """Wait for the earlier requests from `host` to finish. Raise LimitReached if too many are already waiting."""
        if self._sizes[host] == self._size_max:
            raise LimitReached(
                f"too many logins are in progress {self._preposition} {host}",
                "try again in a few seconds",
                retryable=True,
            )
        self._sizes[host] += 1
        try:
            async with self._locks[host]:
                yield
        finally:
            self._sizes[host] -= 1
            if not self._sizes[host]:
                del self._sizes[host], self._locks[host]


class Refusals:
    """Tracks the hosts that have recently sent invalid tokens, or the users for whom wrong passwords were sent."""

    def __init__(self) -> None:
        # For each host, the time until which its invalid tokens count against it. Each invalid token extends that time.
        self._until_s: dict[str, float] = {}

    def add(self, host: str) -> None:
        """Record one refusal for `host`. If too many hosts are remembered, forget the expired ones or the oldest."""
        now_s = time.monotonic()
        if len(self._until_s) >= REMEMBERED_MAX:
            self._until_s = {name: until_s for name, until_s in self._until_s.items() if until_s > now_s}
        if len(self._until_s) >= REMEMBERED_MAX:
            del self._until_s[next(iter(self._until_s))]
        self._until_s[host] = max(now_s, self._until_s.pop(host, 0.0)) + PAUSE_MAX_S / REFUSED_MAX

    def has_many(self, host: str) -> bool:
        """Return whether `host` sent more than `REFUSED_MAX` invalid tokens within the last minute."""
        return self._until_s.get(host, 0.0) > time.monotonic() + PAUSE_MAX_S


class Attempts:
    """Throttles password attempts. Each wrong password makes that host wait longer before it can retry that user.

    A guesser may have many addresses, or forge them. So the attempts for one user also proceed one at a time, and
    slowly after many wrong passwords. They are delayed instead of refused, and hosts from which the user has logged in
    are exempt, so that the guesser does not lock the user out.
    """

    def __init__(self) -> None:
        self._check_slots = asyncio.Semaphore(CONCURRENT_CHECKS_MAX)
        self._line = WaitingLine(WAITING_MAX)
        # For each user and host: the number of wrong passwords, and the time at which the next attempt is allowed.
        self._failures: OrderedDict[tuple[str, str], tuple[int, float]] = OrderedDict()
        self._user_line = WaitingLine(USER_WAITING_MAX, "for")
        self._user_refusals = Refusals()
        # The pairs of user and host that have given the right password, with the most recent last.
        self._trusted_pairs: OrderedDict[tuple[str, str], None] = OrderedDict()

    @asynccontextmanager
    async def attempt(self, user: str, host: str) -> AsyncIterator[None]:
        """Allow one password attempt within the block. Raise LimitReached if the host has to wait.

        If the block raises Unauthenticated, the password counts as wrong. If it succeeds, the host becomes trusted for
        this user.
        """
        self._check_pause(user, host)
        async with self._line.turn(host), AsyncExitStack() as stack:
            # Check again, because an earlier attempt of this host may have failed while this attempt was waiting.
            failure_count = self._check_pause(user, host)
            # An untrusted host also waits in the user's line, and pauses if somebody seems to be guessing the password.
            if (user, host) not in self._trusted_pairs:
                await stack.enter_async_context(self._user_line.turn(user))
                if self._user_refusals.has_many(user):
                    await asyncio.sleep(USER_PAUSE_S)
            await stack.enter_async_context(self._check_slots)

            try:
                yield
            except Unauthenticated:
                # Record the wrong password. The pause grows with each one: 0, 1, 3, 7 seconds and so on.
                self._user_refusals.add(user)
                # Cap the exponent, because 2.0**1024 overflows.
                pause_s = min(PAUSE_MAX_S, 2.0 ** min(failure_count, 10) - 1)
                self._failures[user, host] = failure_count + 1, time.monotonic() + pause_s
                self._failures.move_to_end((user, host))
                if len(self._failures) > REMEMBERED_MAX:
                    self._failures.popitem(last=False)
                raise

            # The password was right.
            self._failures.pop((user, host), None)
            self._trusted_pairs[user, host] = None
            self._trusted_pairs.move_to_end((user, host))
            if len(self._trusted_pairs) > REMEMBERED_MAX:
                self._trusted_pairs.popitem(last=False)

    def _check_pause(self, user: str, host: str) -> int:
        """Return the number of wrong passwords so far. Raise LimitReached during the pause after the last wrong one."""
        count, end_s = self._failures.get((user, host), (0, 0.0))
        remaining_s = end_s - time.monotonic()
        if remaining_s > 0:
            raise LimitReached(
                f"{count} wrong passwords for {user}", f"try again in {remaining_s:.0f} s", retryable=True
            )
        return count
