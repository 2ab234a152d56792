"""Tells machines apart: 127.0.0.1 is another place on each of them, and in each container with a network of its own."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

BOOT = Path("/proc/sys/kernel/random/boot_id")
NETWORK = "/proc/self/ns/net"


def network_id() -> str:
    """Equal for all processes that reach each other by loopback, until the machine starts again. "": nobody knows."""
    try:
        place = f"{BOOT.read_text().strip()} {os.stat(NETWORK).st_ino}"
    except OSError:
        return ""
    return hashlib.sha256(place.encode()).hexdigest()[:16]
