"""Measures the CPU time and memory that processes use."""

import time
from collections.abc import Iterable
from typing import NamedTuple

from ...common.system import system


class Usage(NamedTuple):
    """The resource usage of a group of processes. A field is None if its value is unknown.

    `cpu_percent` is the usage since the previous measurement, where 100 is one core. It is None the first time.
    """

    cpu_percent: int | None = None
    memory_bytes: int | None = None


class UsageMeter:
    """Measures processes and their descendants.

    Call `measure` periodically, with the same `key` for the same processes.
    """

    def __init__(self) -> None:
        # The time of the last measurement and the CPU time until then, in ns, by key.
        self._previous: dict[int, tuple[int, int]] = {}

    def measure(self, key: int, pids: Iterable[int]) -> Usage:
        """Return the total usage of these processes and their descendants, and remember their CPU time under `key`.

        If the processes have exited, forget `key`, and return a `Usage` without values.
        """
        cpu_ns = memory_bytes = 0
        for process_ns, process_bytes in map(system.cpu_and_memory, system.with_descendants(pids)):
            cpu_ns = cpu_ns + process_ns
            memory_bytes = memory_bytes + process_bytes
        if not memory_bytes:
            self._previous.pop(key, None)
            return Usage()

        now_ns = time.monotonic_ns()
        before_ns, before_cpu_ns = self._previous.get(key, (now_ns, cpu_ns))
        self._previous[key] = now_ns, cpu_ns
        elapsed_ns = now_ns - before_ns
        # The total CPU time can decrease when a process is replaced.
        percent = max(0, 100 * (cpu_ns - before_cpu_ns) // elapsed_ns) if elapsed_ns else None
        return Usage(percent, memory_bytes)
