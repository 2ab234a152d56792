"""Finds out what the jobs of a pool are waiting for, so that a restart neither hangs them nor interrupts their helpers.

`compute/rank/lender.py` writes the files that this module reads.
"""

import os
import time
from typing import Final

from ..process.process_table import started_ticks
from ..protocol.pool_settings import PoolSettings

NEEDED_S: Final = 5.0  # A waiting job touches its file every 3 s.


def is_pool_needed(settings: PoolSettings) -> bool:
    """Return whether a running job is waiting for a job of this pool, to which it cannot lend its rank."""
    try:
        return time.time() - settings.needed_file.stat().st_mtime < NEEDED_S
    except OSError:
        return False


def has_extra_pools(settings: PoolSettings) -> bool:
    """Return whether a pool with a lent rank is running. It may have a job even after the waiting job has finished."""
    try:
        names = os.listdir(settings.lent_folder)
    except OSError:
        return False
    processes = (name.partition("-") for name in names)
    return any(ticks.isdecimal() and started_ticks(int(pid)) == int(ticks) for pid, _, ticks in processes)
