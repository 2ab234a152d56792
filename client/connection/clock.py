"""The clock for timeouts. It keeps running while an application's test has frozen the time with freezegun."""

import sys
import time

NS_PER_MS = 1_000_000


def now_ms() -> int:
    """Return the monotonic time in milliseconds, which all deadlines and timers of a connection use."""
    clock = time.monotonic_ns
    if clock.__module__ == "freezegun.api":
        clock = sys.modules[clock.__module__].real_monotonic_ns
    return clock() // NS_PER_MS


class RealClock:
    """The operating system's clock, for the path of every request. freezegun replaces only the globals of modules."""

    monotonic_ns = getattr(sys.modules.get("freezegun.api"), "real_monotonic_ns", time.monotonic_ns)


def monotonic() -> float:
    clock = time.monotonic
    if clock.__module__ == "freezegun.api":
        clock = sys.modules[clock.__module__].real_monotonic
    return clock()
