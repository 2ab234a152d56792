"""The patches that are active during a simulation: time, random numbers, `print`, threads and connections.

Each replacement first checks whether its thread belongs to a simulation. Other threads are therefore unaffected, and so
is a module that keeps one of these functions afterwards.
"""

import asyncio
import builtins
import logging
import os
import queue
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

import penstock

from ...client import factory
from ...client.connection import async_connection, connection, io_loop
from ...client.login import keys
from ...client.messages import at_exit, loose_sends
from .connection import SimulatedAsyncConnection, SimulatedConnection, SimulatedSocket
from .event_loop import EventLoop
from .lock import Lock
from .process import World, current_process, here
from .turn_thread import start_thread
from .world import START_MS, UPTIME_MS

WALL_MS = START_MS - UPTIME_MS  # The offset from the simulated monotonic clock to the simulated wall clock.

# The loggers that are muted during a simulation, because they would log every injected fault.
MUTED_LOGGERS = frozenset({"penstock", "asyncio"})
real_call_handlers = logging.Logger.callHandlers
real_print = builtins.print
real_getpid = os.getpid
real_signal = signal.signal


def _switch(simulated: Callable[..., Any], real: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls `simulated(world, ...)` inside a simulation, and `real(...)` outside."""

    def dispatch(*args: Any, **options: Any) -> Any:
        return real(*args, **options) if here.world is None else simulated(here.world, *args, **options)

    return dispatch


def _sleep(world: World, seconds: float) -> None:
    current_process("sleeps", 'call time.sleep only in a function, or under if __name__ == "__main__"').sleep(seconds)


def _create_event_loop(world: World) -> EventLoop:
    hint = 'call asyncio.run only in a function, or under if __name__ == "__main__"'
    return EventLoop(current_process("starts an event loop", hint))


def _start(world: World, thread: threading.Thread) -> None:
    if here.process is None:  # The simulator itself is starting this thread, so make it a real thread.
        start_thread(thread)
    else:
        here.process.start(thread)


def _print(world: World, *values: object, sep: str | None = " ", file: Any = None, **options: Any) -> None:
    if file is not None or here.process is None:
        real_print(*values, sep=sep, file=file, **options)
    else:
        world.story.tell(here.process.name, "prints " + (" " if sep is None else sep).join(map(str, values)))


def _signal(world: World, number: int, handler: Any) -> Any:
    """Ignore signal handlers in simulated processes, which get no signals and do not run in the main thread."""
    return signal.SIG_DFL if here.process is not None else real_signal(number, handler)


def _log(world: World, logger: logging.Logger, record: logging.LogRecord) -> None:
    """Send a simulated process's log record to the run's event log. This replaces `Logger.callHandlers`.

    Records of the muted loggers are dropped, and records from outside a simulated process are handled as usual.
    """
    if record.name.partition(".")[0] in MUTED_LOGGERS:
        return
    if here.process is None or here.thread is None:
        real_call_handlers(logger, record)
    else:
        # Formatting may call user code, and must not count towards faults: only the final run formats log lines, and it
        # must match the other runs.
        with here.thread.prevent_kills():
            text = record.getMessage()
        world.story.tell(here.process.name, f"logs {text}")


class _Random(random.Random):
    """A `random.Random` that takes its default seed from the simulation."""

    def __init__(self, seed: Any = None) -> None:
        super().__init__(here.world.random.getrandbits(64) if seed is None and here.world is not None else seed)


def _resolve_endpoints(*_: Any) -> tuple[list[str], None]:
    """Replace endpoint resolution, so that every client reaches the simulated broker."""
    return [], None


@contextmanager
def install_patches(world: World) -> Iterator[None]:
    """Install the patches, so that this thread and the processes of `world` run in the simulation."""
    # Trigger Penstock's lazy imports now. A module that was first imported under the patches would keep simulated
    # locks.
    for name in dir(penstock):
        getattr(penstock, name)

    monotonic = _switch(lambda simulation: simulation.monotonic_ms / 1000, time.monotonic)
    # Each patch is (object, attribute name, replacement).
    patches: list[tuple[Any, str, Any]] = [
        # Clocks.
        (time, "time", _switch(lambda simulation: (simulation.monotonic_ms + WALL_MS) / 1000, time.time)),
        (time, "time_ns", _switch(lambda simulation: (simulation.monotonic_ms + WALL_MS) * 1_000_000, time.time_ns)),
        (time, "monotonic", monotonic),
        (time, "monotonic_ns", _switch(lambda simulation: simulation.monotonic_ms * 1_000_000, time.monotonic_ns)),
        (time, "perf_counter", _switch(lambda simulation: simulation.monotonic_ms / 1000, time.perf_counter)),
        (time, "sleep", _switch(_sleep, time.sleep)),
        # Process ids and random numbers.
        (
            os,
            "getpid",
            _switch(lambda simulation: real_getpid() if here.process is None else here.process.pid, os.getpid),
        ),
        (os, "urandom", _switch(lambda simulation, size: simulation.random.randbytes(size), os.urandom)),
        (random, "_urandom", _switch(lambda simulation, size: simulation.random.randbytes(size), os.urandom)),
        (random, "Random", _Random),
        # Threads, and the locks and queues that they wait on.
        (threading.Thread, "start", lambda thread: _switch(_start, start_thread)(thread)),
        (threading, "Lock", Lock),
        (threading, "_allocate_lock", Lock),
        (threading, "RLock", threading._PyRLock),  # type: ignore[attr-defined]  # made of a lock
        (threading, "_time", monotonic),
        (queue, "time", monotonic),
        (queue, "SimpleQueue", queue._PySimpleQueue),  # type: ignore[attr-defined]  # made of locks
        # Output and signals.
        (logging.Logger, "callHandlers", lambda *args: _switch(_log, real_call_handlers)(*args)),
        (signal, "signal", _switch(_signal, real_signal)),
        (builtins, "print", _switch(_print, real_print)),
        # Event loops and Penstock's own connections.
        (connection, "Connection", SimulatedConnection),
        (async_connection, "AsyncConnection", SimulatedAsyncConnection),
        (asyncio.events, "new_event_loop", _switch(_create_event_loop, asyncio.new_event_loop)),
        (asyncio, "new_event_loop", _switch(_create_event_loop, asyncio.new_event_loop)),
        (keys, "resolve", _resolve_endpoints),
        (factory, "_default_name", lambda: current_process().name),
        (at_exit, "unfinished", set()),  # Keep simulated producers out of the set that the real exit handler flushes.
        (loose_sends, "processes", {}),  # Simulated process ids repeat in each run.
        (io_loop, "NodeSocket", lambda process, endpoint, *_: SimulatedSocket(process, endpoint)),
    ]

    # Seed the global random generator for this run, and restore its state afterwards.
    random_state = random.getstate()
    random.seed(world.random.getrandbits(64))
    try:
        with ExitStack() as stack:
            for owner, name, replacement in patches:
                stack.enter_context(patch.object(owner, name, replacement))
            yield
    finally:
        random.setstate(random_state)
