"""Starts and stops workers to match the number of reads.

The table `data.workers` lists the running workers. Each row is bound to its worker's lease and is deleted when the
lease ends. This process can therefore be killed too, because its replacement finds the existing workers in the table.
"""

import math
import os
import signal
import subprocess
import sys
import time
from collections import deque
from contextlib import suppress

import penstock

from .worker import READS, WANTED, WORKERS, WRITES, running

READS_EACH = 20  # One worker is added for this many reads in the window.
LOOK_S = 0.2


class Workforce:
    """A supervisor that scales the number of workers.

    Reads are counted over the last `window_s` seconds. `most` is the maximum number of workers, including the master.
    """

    def __init__(self, client: penstock.Client, window_s: float, most: int) -> None:
        self._client, self._window_s, self._most = client, window_s, most
        self._workers = client.table(WORKERS).mirror()
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self._wanted = 0

    def run(self) -> None:
        """Manage the workers until Ctrl-C or SIGTERM, and then stop all of them."""
        # Pairs of a time and the total number of reads until then. The queue counts the reads of all clients.
        seen = deque[tuple[float, int]]()
        try:
            while True:
                now_s = time.monotonic()
                seen.append((now_s, self._client.describe(READS).next))
                while seen[0][0] < now_s - self._window_s:
                    seen.popleft()
                self._want(seen[-1][1] - seen[0][1])
                self._keep()
                time.sleep(LOOK_S)
        finally:
            self._end(self._pids())
            for child in self._children.values():  # Wait, because the workers need the broker to shut down.
                child.wait()

    def _want(self, reads: int) -> None:
        wanted = min(self._most, 1 + max(1, math.ceil(reads / READS_EACH)))
        if wanted != self._wanted:
            print(f"{reads} reads in {self._window_s:g} s: {wanted} workers, the master included", flush=True)
            self._client.table(WORKERS).put(WANTED, wanted)
        self._wanted = wanted

    def _keep(self) -> None:
        """Start or stop workers until the wanted number is running.

        The worker with the highest process id is stopped first. The master is never stopped.
        """
        pids = self._pids()
        for _ in range(self._wanted - len(pids)):
            # The `shared.program` wrapper makes the worker exit when `up` exits.
            command = [sys.executable, "-m", "shared.program", "data_service", "worker"]
            child = subprocess.Popen(command, start_new_session=True)
            self._children[child.pid] = child
        readers = [pid for pid in pids if running(self._workers).get(pid) != WRITES]
        self._end(readers[::-1][: max(0, len(pids) - self._wanted)])

    def _pids(self) -> list[int]:
        """Return the process ids of the workers that are running or starting."""
        dead = {pid for pid, child in self._children.items() if child.poll() is not None}
        return sorted((running(self._workers).keys() | self._children.keys()) - dead)

    def _end(self, pids: list[int]) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
