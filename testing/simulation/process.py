"""A simulated process: a function and the threads that it starts, which run only when the scheduler lets them."""

import math
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from random import Random
from threading import local
from types import FrameType
from typing import Any, Protocol

from ...common.errors import PenstockError
from .faults import Fault, Faults, Kind
from .network import Network
from .story import Story
from .thread import Thread
from .turn_thread import NotSimulated

# The delay before a failed simulated process restarts. It doubles with each non-retryable error in a row.
RESTART_MS = 1_000
ERRORS_MAX = 5  # The simulation fails if a process ends with a non-retryable error this many times in a row.
# How long an injected fault may freeze a process. The values outlast a 30 s lease, a session, and occasionally a 10 min
# lease.
FREEZES_MS = (35_000, 35_000, 70_000, 70_000, 700_000)
# How long an injected network outage may last. Some values are below the clients' retry time of 25 s, and some above.
OUTAGES_MS = (200, 10_000, 40_000, 90_000)
SLEEP_CALLS = 4  # The number of points during one `time.sleep` at which a fault can be injected.
NOW_MS = 0  # The `due_ms` value of a connection that has something to do right now.
KILLS = frozenset({Kind.kill_worker})
# The profiler events for Python functions. All other events are about C functions.
FUNCTION_EVENTS = ("call", "return")
# The code flags of generators and coroutines, which are entered and left several times.
RESUMABLE_FLAGS = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR
MODULE = "<module>"  # The `co_name` of a module's top-level code.
# The clock advances by 1 ms after this many calls to Penstock, so that time passes even for a program that never waits.
CALLS_PER_MS = 50


class NotDone(AssertionError):
    """The application does not finish its work."""


class World(Protocol):
    """The interface that a process needs from the simulation. `current` is the running process."""

    current: Process | None
    faults: Faults
    network: Network
    story: Story
    random: Random
    pids: Iterator[int]
    changed_ms: int
    owns: Callable[[str, str], bool]

    @property
    def monotonic_ms(self) -> int: ...

    def kill_primary(self, outage_ms: int) -> None: ...

    def record_pull(self, queues: Iterable[str]) -> None: ...

    def record_change(self) -> None: ...

    def record_fault(self, duration_ms: int) -> None: ...


class Connection(Protocol):
    """The interface that a process needs from its simulated connections."""

    @property
    def due_ms(self) -> int: ...

    @property
    def stands(self) -> bool: ...

    @property
    def awaits_messages(self) -> bool: ...

    @property
    def readable(self) -> Sequence[int]: ...

    def turn(self) -> None: ...

    def break_off(self) -> None: ...

    def lose_reply(self, outage_ms: int) -> None: ...

    def abandon(self, is_noticed: bool = True) -> None: ...


class Here(local):
    """Thread-local state: the simulation, simulated process and simulated thread that the current thread belongs to."""

    world: World | None = None
    process: Process | None = None
    thread: Thread | None = None


here = Here()


def current_process(action: str = "connects", hint: str = "connect in the function that uses the client") -> Process:
    """Return the simulated process of this thread. Outside of one, raise NotSimulated about the caller's `action`."""
    if here.process is None:
        raise NotSimulated(f"a module {action} while it is imported", f"in a simulation, {hint}")
    return here.process


def current_thread() -> Thread:
    assert here.thread is not None, "only a process can wait"
    return here.thread


def _pick_error(error: Exception) -> Exception:
    """Pick one exception from an ExceptionGroup, preferring an exception that is not a Penstock error."""
    if not isinstance(error, ExceptionGroup):
        return error
    errors = [_pick_error(member) for member in error.exceptions]
    return next((candidate for candidate in errors if not isinstance(candidate, PenstockError)), errors[0])


class Process:
    """A simulated process that runs `function`, and restarts it after a kill or a Penstock error.

    The process is finished when the function returns. With `is_spared`, it suffers no faults.
    """

    def __init__(self, world: World, name: str, function: Callable[[], None], is_spared: bool = False) -> None:
        self.world = world
        self.name = name
        self.connections: list[Connection] = []
        self.is_finished = False
        self.is_spared = is_spared
        self._errors = 0  # How many times in a row the process has ended with a non-retryable error.
        self._function = function
        # The times at which the process's injected freeze and its injected network outage end.
        self._frozen_until_ms = self._cut_until_ms = 0
        self._main = self._new_thread(name, function, wake_ms=0)
        self.threads = [self._main]
        self.pid = next(world.pids)
        self._thread_count = 0  # The number of threads that this process has started so far.
        self._dead_threads: list[Thread] = []  # Threads that were killed or left behind. `end` unwinds them.

    # -- called by the scheduler ---------------------------------------------------------------------------------------

    @property
    def is_cut(self) -> bool:
        return self.world.monotonic_ms < self._cut_until_ms

    @property
    def has_rounds(self) -> bool:
        """Whether one of the process's threads is sleeping between the iterations of a periodic loop."""
        return any(thread.is_between_rounds for thread in self.threads)

    def is_busy(self, since_ms: int, ignores_rounds: bool = False) -> bool:
        """Return whether the process still has work to do without outside input.

        `since_ms` is when the broker's state last changed. With `ignores_rounds`, a thread that sleeps between two
        rounds of a periodic loop does not count as busy.
        """
        if self.is_finished:
            return False

        now_ms = self.world.monotonic_ms
        # A process is busy if it is cut off or frozen, has not started yet, or has a thread that can run.
        if self.is_cut or now_ms < self._frozen_until_ms or not self._main.has_begun or self.list_runnable(now_ms):
            return True
        # It is also busy if a connection has something to do now, or has to reconnect. `stands` means "is connected".
        if any(connection.due_ms == NOW_MS or not connection.stands for connection in self.connections):
            return True
        # Otherwise it is busy only if a paused thread has more to do than to poll or to wait for messages.
        awaits_messages = any(connection.awaits_messages for connection in self.connections)
        return any(
            thread.is_busy(since_ms, awaits_messages) and not (ignores_rounds and thread.is_between_rounds)
            for thread in self.threads
        )

    def list_runnable(self, now_ms: int) -> list[Thread]:
        """Return the threads that can run now."""
        return (
            [] if now_ms < self._frozen_until_ms else [thread for thread in self.threads if thread.is_runnable(now_ms)]
        )

    def due_ms(self) -> int | None:
        """Return the next time at which the process has something to do, or None if it only waits for input."""
        due_times = [connection.due_ms for connection in self.connections]
        due_times += [thread.wake_ms for thread in self.threads if thread.wake_ms is not None]
        return max(min(due_times), self._frozen_until_ms) if due_times else None

    def turn_connections(self, now_ms: int) -> None:
        """Send and receive on the connections that are due, as a client's background thread would."""
        if now_ms < self._frozen_until_ms:
            return
        if self._frozen_until_ms:
            self._frozen_until_ms = 0
            self.world.story.tell(self.name, "goes on")
        for connection in [connection for connection in self.connections if connection.due_ms <= now_ms]:
            connection.turn()

    def resume(self, thread: Thread) -> None:
        """Run a thread until it waits or exits, and finish the process if that was its last working thread.

        A Penstock error ends only the thread, or restarts the process if it is the main thread. Other exceptions
        propagate, as do all exceptions of a process that is spared from faults.
        """
        thread.run_until_paused()
        if not thread.is_finished:
            return

        self.threads.remove(thread)
        error = None if thread.error is None else _pick_error(thread.error)
        if isinstance(error, PenstockError) and not (self.is_spared or isinstance(error, NotSimulated)):
            self._fail(thread, error)
        elif error is not None:
            self._finish()
            raise error

        # The process exits once its main thread has finished and the other threads are daemons or wait forever, as idle
        # executor threads do.
        if self._main.is_finished and all(
            other_thread.is_daemon or other_thread.wake_ms is None for other_thread in self.threads
        ):
            self._finish()

    def _fail(self, thread: Thread, error: PenstockError) -> None:
        if thread is not self._main:
            self.world.story.tell(self.name, f"loses a thread, which ends with {error.code}: {error.message}")
            return
        self.world.story.tell(self.name, f"ends with {error.code}: {error.message}, and restarts")
        self._errors = 0 if error.retryable else self._errors + 1
        if self._errors == ERRORS_MAX:
            raise NotDone(f"{self.name} ends with {error.code} again and again: {error.message}") from error
        self._restart(RESTART_MS << self._errors, is_noticed=True)

    def end(self) -> None:
        """End all threads and connections, because the simulation is over."""
        for thread in (*self._dead_threads, *self.threads):
            thread.end()
        self._abandon(is_noticed=True)

    # -- called by the process's own threads ---------------------------------------------------------------------------

    def start(self, thread: threading.Thread) -> None:
        """Start a `threading.Thread` as a simulated thread of this process."""

        def run() -> None:
            threading._active[threading.get_ident()] = thread  # type: ignore[attr-defined]  # for `current_thread`
            thread.run()

        def join(timeout: float | None = None) -> None:
            # Do not wait when called from outside the simulation, as when Python joins executor threads at exit.
            if here.thread is not None:
                self.wait_for(lambda: simulated.is_finished, timeout)

        self._thread_count += 1
        simulated = self._new_thread(f"{self.name}.{self._thread_count}", run, self.world.monotonic_ms, thread.daemon)

        # The real thread never starts. Make the object report the state of the simulated thread instead.
        thread._started.set()  # type: ignore[attr-defined]  # so it cannot be started again
        thread.is_alive = lambda: not simulated.is_finished  # type: ignore[method-assign]
        thread.join = join  # type: ignore[method-assign]
        self.threads.append(simulated)

    def _new_thread(self, name: str, function: Callable[[], object], wake_ms: int, is_daemon: bool = False) -> Thread:
        """Return a simulated thread of this process, which starts to run `function` at `wake_ms`."""

        def run() -> None:
            # Fill in the thread-local state, from which the patches learn that this thread is simulated.
            here.world = self.world
            here.process = self
            here.thread = thread
            if not self.is_spared:
                # Use `setprofile` to see function calls, because debuggers need `settrace`.
                sys.setprofile(self._on_profile_event)
            function()

        thread = Thread(name, run, wake_ms, is_daemon)
        return thread

    def call(self) -> None:
        """Mark a point at which the current thread may be paused or suffer a fault.

        Each call to Penstock has such points, and so has each sleep. Their number identifies the place of a fault.
        """
        thread = here.thread
        if thread is not None and thread.is_ending:
            thread.pause()  # The run is over, so this raises `Ended`.
        # Faults hit only the threads of the running process.
        if thread is None or self.world.current is not self or self.is_spared:
            return

        thread.calls += 1
        fault = self.world.faults.draw_fault(thread.name, thread.calls)
        if fault is not None:
            self._inject_fault(fault)

        # Pause for a random delay, or for 1 ms at every `CALLS_PER_MS`-th call.
        delay_ms = self.world.faults.delay_ms(thread.name, thread.calls) or int(thread.calls % CALLS_PER_MS == 0)
        if delay_ms:
            thread.pause_until(self.world.monotonic_ms + delay_ms, is_delayed=True)

    def _on_profile_event(self, frame: FrameType, event: str, _: Any) -> None:
        """Possibly kill the process as one of the user's functions starts or returns. This is a profiler callback.

        That finds bugs such as a crash between a payment and its database record. Only kills happen here, because other
        faults would interleave processes inside a function that stands in for an external system.
        """
        # Ignore C functions, and code that does not belong to the application.
        if event not in FUNCTION_EVENTS or not self.world.owns(
            frame.f_code.co_filename, frame.f_globals.get("__name__", "")
        ):
            return

        thread = current_thread()
        name = frame.f_code.co_name
        flags = frame.f_code.co_flags
        if name == MODULE:  # Do not kill a process during an import, because all simulated processes share the module.
            thread.spare_depth += 1 if event == "call" else -1
        # `spare_depth` is positive while the thread must not be killed.
        if thread.spare_depth or thread.is_ending or self.world.current is not self:
            return

        # These events are counted separately from the calls to Penstock, under the name "THREAD.code".
        thread.functions += 1
        if fault := self.world.faults.draw_fault(f"{thread.name}.code", thread.functions, KILLS):
            # Kill the process, and say where in the event log. A generator or a coroutine may be in the middle of its
            # code.
            if flags & RESUMABLE_FLAGS:
                position = "in"
            elif event == "call":
                position = "before"
            else:
                position = "after"
            self._die(fault.random, f" {position} {name}()")

    def sleep(self, seconds: float) -> None:
        """Sleep in simulated time. Programs use sleeps to represent work, so faults can happen during them."""
        self.call()  # A fault can be injected at each `call`.
        thread = current_thread()
        end_ms = self.world.monotonic_ms + math.ceil(seconds * 1000)

        # Record the sleep, so that the scheduler can recognize a loop that only polls.
        thread.sleeps += 1
        thread.count(f"sleep {seconds}", self.world.monotonic_ms, self.world.changed_ms)

        # Sleep in `SLEEP_CALLS` equal parts. `parts_left` is the number of parts that follow the current one.
        for parts_left in reversed(range(SLEEP_CALLS)):
            thread.pause_until(end_ms - (end_ms - self.world.monotonic_ms) * parts_left // (parts_left + 1))
            self.call()

    def wait_for(self, ready: Callable[[], object], timeout_s: float | None, counts: bool = True) -> bool:
        """Yield to the scheduler until `ready()` is true. Return False after a timeout.

        If `counts` is true, a timeout is counted like a sleep, which helps to recognize a periodic loop that waits on a
        stop event.
        """
        thread = current_thread()
        end_ms = None if timeout_s is None else self.world.monotonic_ms + math.ceil(timeout_s * 1000)
        while not ready():
            if end_ms is not None and self.world.monotonic_ms >= end_ms:
                thread.sleeps += counts  # True counts as 1.
                return False
            # Tell the scheduler to resume this thread once the condition is true, or at `end_ms`.
            thread.ready = ready
            thread.in_wait = True
            thread.pause_until(end_ms)
        return True

    def cut(self, outage_ms: int) -> None:
        """Break the process's connections, and refuse new ones for `outage_ms`."""
        self.world.record_fault(outage_ms)
        self._cut_until_ms = self.world.monotonic_ms + outage_ms
        for connection in self.connections:
            connection.break_off()

    # -- faults ----------------------------------------------------------------------------------------------------

    def _inject_fault(self, fault: Fault) -> None:
        """Carry out a fault in this process, and add it to the run's event log, where "*" marks faults."""
        random = fault.random
        world = self.world
        # `tell` adds a line to the event log. `record_fault` tells the world how long the fault lasts.
        tell = world.story.tell
        match fault.kind:
            case Kind.kill_worker:
                self._die(random)
            case Kind.expire_lease:  # Freeze the whole process, so that it cannot renew its leases.
                freeze_ms = random.choice(FREEZES_MS)
                tell(self.name, f"* stands still for {freeze_ms // 1000} s")
                world.record_fault(freeze_ms)
                self._frozen_until_ms = world.monotonic_ms + freeze_ms
                current_thread().pause_until(self._frozen_until_ms, is_delayed=True)
            case Kind.lose_reply:
                outage_ms = random.choice(OUTAGES_MS)
                tell(self.name, f"* will lose the next reply, and reach no node for {outage_ms / 1000:g} s")
                world.record_fault(outage_ms)
                for connection in self.connections:
                    connection.lose_reply(outage_ms)
            case Kind.cut_network:
                outage_ms = random.choice(OUTAGES_MS)
                tell(self.name, f"* reaches no node for {outage_ms / 1000:g} s")
                self.cut(outage_ms)
            case Kind.kill_primary:
                tell("broker", "* the primary is killed")
                world.kill_primary(random.choice((100, 5_000)))  # The milliseconds until it restarts.

    def _die(self, random: Random, where: str = "") -> None:
        """Kill the process and schedule its restart. The thread is never resumed, so no `finally` block runs."""
        is_noticed = random.random() < 0.7
        self.world.story.tell(self.name, f"* is killed{'' if is_noticed else ' with its machine'}{where}")
        pause_ms = random.choice((100, 5_000, 60_000))
        self.world.record_fault(pause_ms)
        self._restart(pause_ms, is_noticed)
        current_thread().pause()

    def _restart(self, pause_ms: int, is_noticed: bool) -> None:
        """End the process's threads and connections, and start it again with a new pid after `pause_ms`.

        With `is_noticed`, the nodes see the connections close.
        """
        self._finish(is_noticed)
        self.is_finished = False
        calls = self._main.calls
        functions = self._main.functions
        self._main = self._new_thread(self.name, self._function, self.world.monotonic_ms + pause_ms)
        # Continue the counts that locate faults, so that each location stays unique across restarts.
        self._main.calls = calls
        self._main.functions = functions
        self.pid = next(self.world.pids)
        self.threads = [self._main]

    def _finish(self, is_noticed: bool = True) -> None:
        self.is_finished = True
        for thread in self.threads:
            thread.is_abandoned = True
        self._dead_threads += self.threads
        self.threads = []
        self._abandon(is_noticed)

    def _abandon(self, is_noticed: bool) -> None:
        """Drop all connections. With `is_noticed`, the nodes see them close."""
        for connection in list(self.connections):
            connection.abandon(is_noticed)
