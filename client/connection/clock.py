"""The clock for timeouts. It keeps running while an application's test has frozen the time with freezegun."""

from __future__ import annotations

import sys
import time


def monotonic_ns() -> int:
    clock = time.monotonic_ns
    if clock.__module__ == "freezegun.api":
        clock = sys.modules[clock.__module__].real_monotonic_ns
    return clock()


def monotonic() -> float:
    clock = time.monotonic
    if clock.__module__ == "freezegun.api":
        clock = sys.modules[clock.__module__].real_monotonic
    return clock()
