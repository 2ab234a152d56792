"""Waits for other ranks. A blocking MPI call would use a whole core for that."""

import os
import time
from array import array
from collections.abc import Sequence
from typing import Any

SPIN_S = 0.0002  # A waiting rank spins for this long before it starts to sleep.
SLEEP_SHARE = 1 / 64  # Each sleep lasts this fraction of the time waited so far, so it delays a batch only a little.
SLEEP_MAX_S = 0.02


def exchange(carrier: Any, *numbers: int) -> list[Sequence[int]]:
    """Exchange `numbers` among all ranks. For each number, return the sequence of its values on all ranks."""
    sent = array("q", numbers)
    received = array("q", numbers) * carrier.Get_size()
    wait(carrier.Iallgather(sent, received))
    return [received[start :: len(numbers)] for start in range(len(numbers))]


def wait(request: Any) -> None:
    """Wait for a nonblocking MPI call without keeping a core busy."""
    started_s = time.perf_counter()
    # Each `Test()` advances an MPI collective by at most one step, so one test per sleep would be too slow.
    while not (request.Test() or request.Test() or request.Test()):
        waited_s = time.perf_counter() - started_s
        if waited_s < SPIN_S:
            os.sched_yield()
        else:
            time.sleep(min(SLEEP_SHARE * waited_s, SLEEP_MAX_S))
