"""Identifies this machine's loopback network, because 127.0.0.1 differs between machines and between containers."""

import hashlib

from ..system import system


def network_id() -> str:
    """Return an id for this machine's loopback network, or "" if it is unknown.

    Processes that can reach each other through 127.0.0.1 get the same id. It changes with each reboot.
    """
    boot, namespace = system.namespace("net")
    return hashlib.sha256(f"{boot} {namespace}".encode()).hexdigest()[:16] if boot else ""
