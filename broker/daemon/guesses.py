"""Slows down password guessing by delaying the reply to keys that may be guesses.

The broker cannot distinguish a wrong password from any other unknown key, or tell which user it was meant for. So
unknown keys are counted per *source* address. A source may try a burst of keys, and then one key per second, no matter
how many connections it opens.

Correct passwords are delayed too. Otherwise an attacker would not need to wait: any password without an immediate reply
would be wrong. The keys of logins, tokens and nodes are random, and are never delayed.
"""

import ipaddress
from collections.abc import Hashable

BURST_MAX = 20  # The number of unknown keys that one client address may try without delay.
PAUSE_S = 1.0  # The delay for each further key that an address tries after its first BURST_MAX unknown keys.
# The longest delay of the reply to a login attempt. It must be below the client's handshake timeout of 5 s.
WAIT_MAX_S = 3.0
REMEMBERED_MAX = 100  # The most unknown keys that are remembered per client address.
SOURCES_MAX = 2_000
# IPv6 addresses are grouped by a prefix of this length, because a client can choose the remaining bits freely.
PREFIX_BITS = 64


def source_of(address: str) -> Hashable:
    """Return the identity under which login attempts from a libzmq peer address are counted.

    Addresses that one client can easily switch between, such as those in one IPv6 network, have the same identity.
    """
    if address.startswith("localhost:"):  # An IPC address has the form localhost:UID:GID:PID. Use the UID.
        return address.split(":")[1]
    try:
        ip = ipaddress.ip_address(address.partition("%")[0])  # An IPv6 address may end with "%" and an interface.
    except ValueError:
        return address
    if isinstance(ip, ipaddress.IPv6Address):
        ip = ip.ipv4_mapped or ip
    if ip.is_loopback:
        return "loopback"
    return int(ip) >> PREFIX_BITS if ip.version == 6 else str(ip)


class _Source:
    __slots__ = ("refilled_s", "tried_keys")

    def __init__(self) -> None:
        self.refilled_s = 0.0  # The time at which this client address may again try BURST_MAX keys without delay.
        # The unknown keys that this client address has tried, most recent last.
        self.tried_keys: dict[bytes, None] = {}


class Guesses:
    """Tracks the unknown keys that each client address has tried. All times are in seconds of the monotonic clock."""

    def __init__(self) -> None:
        self._sources: dict[Hashable, _Source] = {}

    def wait_s(self, address: str, key: bytes, is_known: bool, now_s: float) -> float | None:
        """Return how many seconds to delay the reply to a login, or None to refuse it after too many attempts.

        Each unknown key counts only once, because a program that keeps retrying a revoked token is not guessing.
        """
        name = source_of(address)
        source = self._sources.get(name)
        if source is None:
            if is_known:
                return 0.0
            self._evict_sources(now_s)
            source = self._sources[name] = _Source()

        if key in source.tried_keys:
            source.tried_keys[key] = source.tried_keys.pop(key)  # Move the key to the end, as the most recent.
            return 0.0
        # Each unknown key moves `refilled_s` PAUSE_S into the future. A client waits only for the part beyond its
        # burst.
        wait_s = max(0.0, source.refilled_s - now_s - (BURST_MAX - 1) * PAUSE_S)
        if wait_s > WAIT_MAX_S:
            return None

        if not is_known:
            source.refilled_s = max(source.refilled_s, now_s) + PAUSE_S
            source.tried_keys[key] = None
            if len(source.tried_keys) > REMEMBERED_MAX:
                del source.tried_keys[next(iter(source.tried_keys))]
        return wait_s

    def _evict_sources(self, now_s: float) -> None:
        """Forget client addresses if SOURCES_MAX are tracked, starting with those that have not guessed recently."""
        if len(self._sources) >= SOURCES_MAX:
            self._sources = {name: source for name, source in self._sources.items() if source.refilled_s > now_s}
        if len(self._sources) >= SOURCES_MAX:
            del self._sources[next(iter(self._sources))]
