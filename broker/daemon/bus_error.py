"""Stops the broker with a true message when a full disk causes SIGBUS.

LMDB writes to `lock.mdb` through a memory map. On a copy-on-write file system such as btrfs, even that write needs free
space, and the kernel can report the lack of it only with SIGBUS. A handler from the `signal` module would never run,
because the failed instruction is repeated forever. So the handler is installed through the C library.
"""

import ctypes
import faulthandler
import logging
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ...common.stderr_log import add_priority, is_journal
from ..storage.data_folder import free_space_hint
from ..storage.disk_reserve import is_full


@contextmanager
def explaining_bus_errors(directory: Path) -> Iterator[None]:
    """Within the block, exit with code 1 and an explanation if SIGBUS arrives while the disk of `directory` is full."""
    install = ctypes.CDLL(None).signal  # The C function signal(), which returns the previous handler.
    install.argtypes = (ctypes.c_int, ctypes.c_void_p)
    install.restype = ctypes.c_void_p

    def handle(signal_number: int) -> None:
        """Exit with an explanation if the disk is full.

        Otherwise print a traceback and let the signal end the process.
        """
        install(signal_number, None)  # Restore the default action, which ends the process.
        try:
            if is_full(directory):
                _write_error(
                    f"error: the broker stopped: the disk of {directory} is full\nhint: {free_space_hint(directory)}\n"
                )
                os._exit(1)  # LMDB is in the middle of a call, so the store cannot be closed.
            _write_error("Fatal Python error: Bus error\n\n")
            faulthandler.dump_traceback(2)  # 2 is the file descriptor of stderr.
        finally:
            signal.raise_signal(signal_number)

    handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(handle)
    old_handler = install(signal.SIGBUS, ctypes.cast(handler, ctypes.c_void_p))
    try:
        yield
    finally:
        install(signal.SIGBUS, old_handler)


def _write_error(text: str) -> None:
    """Write to stderr without a buffer, since the process is about to end."""
    if is_journal(sys.stderr):
        text = add_priority(text, logging.ERROR)
    os.write(2, os.fsencode(text))
