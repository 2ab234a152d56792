"""The simulated world: nodes, processes and one clock. It schedules the processes one at a time.

The clock moves only when no process can run. A run ends when the application is idle: nothing changes any more, and all
queues that have consumers are empty.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import count
from random import Random
from typing import Self

from ...broker.state.queue_info import queue_info
from ...protocol.access import DEAD_SUFFIX
from .faults import Faults
from .network import Network
from .process import NotDone, Process, here
from .story import Story

NODES = 1  # One simulated node is enough, because to an application a restarted primary looks the same as a fail-over.
START_MS = 1_893_456_000_000  # The wall-clock time at which each run starts: 2030-01-01 00:00 UTC.
UPTIME_MS = 1_000_000  # The value of the simulated monotonic clock when a run starts.
IDLE_MS = 10_000  # The application counts as idle after this long without changing anything in the broker.
UNCONSUMED_MS = 300_000  # Ready messages that no consumer takes for this long do not keep the run from ending.
PID_MIN = 1001  # The process id of the first simulated process.
ROUNDS_MS = 180_000  # How long after the last fault the application's periodic loops keep the run from ending.
LIMIT_MS = 3_600_000  # The time limit of a run, in simulated time.


class World:
    """One run of a simulation. `current` is the running process. `owns(file, module)` identifies the user's code."""

    def __init__(
        self, seed: int, faults: Faults, owns: Callable[[str, str], bool], records_story: bool = False
    ) -> None:
        self.faults = faults
        self.owns = owns
        self.random = Random(seed)  # The source of the application's random numbers.
        self.current: Process | None = None
        self.processes: list[Process] = []
        self.pids: Iterator[int] = count(PID_MIN)
        self.network = Network(NODES, START_MS, seed)
        self.story = Story(lambda: self.monotonic_ms - UPTIME_MS, records_story)
        self._pulled_queues: set[str] = set()  # The names of the queues and topics from which a process has pulled.
        # The time at which the killed nodes restart, or None if all nodes are running.
        self._restart_ms: int | None = None
        self._fault_ms = UPTIME_MS  # The time at which the last injected fault ends.
        # The time at which a process last changed something in the broker or received a message.
        self.changed_ms = UPTIME_MS

    @property
    def monotonic_ms(self) -> int:
        return self.network.nodes.now_ms - START_MS + UPTIME_MS

    def start(self, name: str, function: Callable[[], None], is_spared: bool = False) -> Process:
        """Add a simulated process. It starts running when the scheduler first picks it."""
        process = Process(self, name, function, is_spared)
        self.processes.append(process)
        return process

    def run_alone(self, name: str, function: Callable[[], None]) -> None:
        """Run a function as a process without faults until it returns. Its exceptions propagate."""
        process = self.start(name, function, is_spared=True)
        try:
            while not process.is_finished:
                self._step([process])
        finally:
            self.processes.remove(process)
            process.end()

    def run(self) -> None:
        """Run all processes until the application is idle. Raises their exceptions, or NotDone."""
        while not self._is_idle():
            self._step(self.processes)

    def __enter__(self) -> Self:
        here.world = self
        return self

    def __exit__(self, *error: object) -> None:
        for process in self.processes:
            process.end()
        here.world = None

    def kill_primary(self, outage_ms: int) -> None:
        self.record_fault(outage_ms)
        self.network.kill_primary()
        self._restart_ms = self.monotonic_ms + outage_ms

    def record_pull(self, queues: Iterable[str]) -> None:
        """Record that these queues have a consumer."""
        self._pulled_queues.update(queues)

    def record_change(self) -> None:
        """Record that a process has changed something or received a message."""
        self.changed_ms = self.monotonic_ms

    def record_fault(self, duration_ms: int) -> None:
        self._fault_ms = max(self._fault_ms, self.monotonic_ms + duration_ms)

    # -- scheduling ----------------------------------------------------------------------------------------------------

    def _step(self, eligible: list[Process]) -> None:
        """Serve all connections that are due, and run one thread of the `eligible` processes until it pauses.

        If no thread can run, move the clock instead.
        """
        now_ms = self.monotonic_ms
        for process in self.processes:
            process.turn_connections(now_ms)

        runnable = [(process, thread) for process in eligible for thread in process.list_runnable(now_ms)]
        if not runnable:
            self._advance()
            return

        # Pick the next thread by a hash of its name and call count. With a shared random generator, removing one fault
        # would change the order of everything after it.
        self.current, thread = min(runnable, key=lambda pair: self.faults.rank(pair[1].name, pair[1].calls))
        try:
            self.current.resume(thread)
        finally:
            self.current = None

    def _advance(self) -> None:
        """Move the clock to the next time at which a process or node has something to do.

        The clock moves by at least 1 ms and at most `IDLE_MS`. Killed nodes are restarted when their time has come.
        """
        now_ms = self.monotonic_ms
        due_times = [due_ms for process in self.processes if (due_ms := process.due_ms()) is not None]
        if self._restart_ms is not None:
            due_times.append(self._restart_ms)
        end_ms = max(now_ms + 1, min([*due_times, now_ms + IDLE_MS]))
        self.network.advance(end_ms - now_ms)

        if self._restart_ms is not None and self._restart_ms <= self.monotonic_ms:
            self._restart_ms = None
            self.network.start_nodes()

    # -- the end ---------------------------------------------------------------------------------------------------

    def _is_idle(self) -> bool:
        """Return whether the run can end, because the application has no work left.

        Raise NotDone if work is still left well after the time limit.
        """
        now_ms = self.monotonic_ms
        if now_ms > UPTIME_MS + LIMIT_MS:
            # A schedule can keep the application active forever, so accept any moment at which no work is left.
            reason = self._describe_unfinished()
            if reason and now_ms > UPTIME_MS + LIMIT_MS + UNCONSUMED_MS:
                raise NotDone(f"after {LIMIT_MS // 60_000} minutes, {reason}")
            return not reason

        if self.network.primary is None:
            return False
        # The run normally ends after `IDLE_MS` without a change in the broker, if no work is left.
        # Periodic loops never stop, so ignore them once they have had `ROUNDS_MS` to recover from the last fault.
        if now_ms >= self._fault_ms + ROUNDS_MS and any(process.has_rounds for process in self.processes):
            return not self._describe_unfinished(ignores_rounds=True)
        return now_ms >= self.changed_ms + IDLE_MS and not self._describe_unfinished()

    def _describe_unfinished(self, ignores_rounds: bool = False) -> str:
        """Describe the remaining work, or return "" if there is none. `ignores_rounds` excludes periodic loops."""
        for process in self.processes:
            if process.is_busy(self.changed_ms, ignores_rounds):
                return f"{process.name} is not done"
        if self.network.in_flight:
            return "a request is not answered"

        # Look for unfinished messages in the queues that have a consumer, except for dead-letter queues.
        node = self.network.primary
        state = None if node is None else node.context.state
        for name in sorted(self._pulled_queues):
            if state is not None and name in state.queues and not name.endswith(DEAD_SUFFIX):
                info = queue_info(state, state.queue(name), self.network.nodes.now_ms)
                remaining = info["delayed"] + info["leased"]
                # Ready and waiting messages count only until nothing has changed for `UNCONSUMED_MS`.
                if self.monotonic_ms < self.changed_ms + UNCONSUMED_MS:
                    remaining += info["ready"] + info["waiting"]
                if remaining:
                    return f"{remaining} messages of {name} are not done"
        return ""
