"""Decides which unused worker processes a pool keeps ("parks") for reuse.

A worker process runs the code of one bundle for its whole life. When a rank switches to another bundle, its process is
parked, so that alternating between two bundles does not start a new process each time. Parked processes use memory, so
their number is limited.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from ...common.system import system

PARKED_PER_RANK: Final = 2  # The maximum number of parked (idle, reusable) processes per rank.
MEMORY_SHARE: Final = 8  # Idle worker processes that are kept for reuse may use 1/MEMORY_SHARE of the pool's memory.
UNUSED_S: Final = 300.0  # A process that runs a code bundle is stopped after being idle for this long.


class Parking(NamedTuple):
    """The limits for keeping idle worker processes for reuse.

    `memory_bytes` is the pool's memory. `has_no_module` is true if the pool has no tasks module, in which case a fresh
    process can load any bundle.
    """

    memory_bytes: int = 0
    has_no_module: bool = False
    cache_of: Callable[[str], Path] | None = None  # Returns the directory of a bundle, given its digest.

    def count_surplus(self, pids: Sequence[int], ranks: int) -> int:
        """Return how many of these idle processes must be stopped to stay within the limits on their number and memory.

        `pids` lists the oldest process first.
        """
        free_bytes = self.memory_bytes // MEMORY_SHARE
        retained = 0
        # Keep the newest processes until one of the limits is reached.
        for pid in reversed(pids):
            free_bytes -= system.resident_bytes(pid)
            if free_bytes < 0 or retained == PARKED_PER_RANK * ranks:
                break
            retained += 1
        return len(pids) - retained
