"""Operating system helpers for the open-file limit, keeping and releasing memory, and notifying systemd."""

import ctypes
import logging
import os
import resource
import socket

OWN_FILES = 100  # File descriptors that the broker reserves for purposes other than connections.
FILES_MAX = 1 << 20  # The limit to assume if the system has none.
# The numbers of two options of glibc's `mallopt`.
M_TRIM_THRESHOLD = -1
M_MMAP_THRESHOLD = -3
KEPT_BYTES = 32 << 20  # A heap keeps this much free memory at its end.
MAPPED_BYTES = 32 << 20  # Only a block of this size gets pages of its own. glibc accepts no higher value.
logger = logging.getLogger("penstock.daemon")


def count_free_files() -> int:
    """Return how many connections the process can have open at once."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return FILES_MAX if soft == resource.RLIM_INFINITY else soft - OWN_FILES


def keep_freed_memory() -> None:
    """Make glibc reuse the memory of large requests until `return_memory` is called. This affects the whole process.

    Otherwise each large request gets new pages, and copying into them is ten times as slow.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(M_TRIM_THRESHOLD, KEPT_BYTES)
        mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES)


def return_memory() -> None:
    """Return freed memory to the system, if the C library supports that (glibc does)."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)


def tell_systemd(state: str) -> None:
    """Send "READY=1" or "STOPPING=1" to systemd, if the service has Type=notify."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):  # A leading @ means a name in the abstract socket namespace, not a file.
        address = "\0" + address[1:]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
            channel.sendto(state.encode(), address)
    except OSError as error:
        logger.warning("cannot send %s to systemd: %s", state, error.strerror)
