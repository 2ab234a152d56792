"""Sees to it that there are as many workers as the reads need.

Who is there, the table `data.workers` says: each row is bound to a lease of its worker, and ends with it. So this
program may be killed, too. The next one finds the workers as they are.
"""

from __future__ import annotations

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

READS_EACH = 20  # one more worker for so many reads in the window
LOOK_S = 0.2


class Workforce:
    """`window_s`: how long each read counts; `most`: workers, the master included."""

    def __init__(self, client: penstock.Client, window_s: float, most: int) -> None:
        self._client, self._window_s, self._most = client, window_s, most
        self._workers = client.table(WORKERS).mirror()
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self._wanted = 0

    def run(self) -> None:
        """Until Ctrl-C or SIGTERM. Then all workers end, too."""
        # When, and how many reads there had been until then. The queue counts them, whoever asks.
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
            for child in self._children.values():  # they still need the broker
                child.wait()

    def _want(self, reads: int) -> None:
        wanted = min(self._most, 1 + max(1, math.ceil(reads / READS_EACH)))
        if wanted != self._wanted:
            print(f"{reads} reads in {self._window_s:g} s: {wanted} workers, the master included", flush=True)
            self._client.table(WORKERS).put(WANTED, wanted)
        self._wanted = wanted

    def _keep(self) -> None:
        """Start or end workers until there are as many as wanted. The one with the highest pid ends first, and never
        the master."""
        pids = self._pids()
        for _ in range(self._wanted - len(pids)):
            command = [sys.executable, "-m", "shared.program", "data_service", "worker"]  # it ends with `up`
            child = subprocess.Popen(command, start_new_session=True)
            self._children[child.pid] = child
        readers = [pid for pid in pids if running(self._workers).get(pid) != WRITES]
        self._end(readers[::-1][: max(0, len(pids) - self._wanted)])

    def _pids(self) -> list[int]:
        """The workers that live, and those that are about to start."""
        dead = {pid for pid, child in self._children.items() if child.poll() is not None}
        return sorted((running(self._workers).keys() | self._children.keys()) - dead)

    def _end(self, pids: list[int]) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
