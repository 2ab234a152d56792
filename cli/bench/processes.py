"""Runs the client processes of a benchmark. They start working at the same moment and exit with the command."""

import multiprocessing
import os
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection, wait
from multiprocessing.context import SpawnProcess
from multiprocessing.synchronize import Barrier
from time import monotonic
from typing import Any, Final

from ...common.errors import Timeout
from ..common.exit_codes import Refused
from ..local.processes import end_with_parent

# Do not use "fork": this process has threads and sockets, and a forked copy could hang.
_CONTEXT: Final = multiprocessing.get_context("spawn")
START_TIMEOUT_S: Final = 120.0  # Seconds to allow for 16 interpreters to start on a slow machine.

Ready = Callable[[], object]
# What one benchmark process runs: `function(ready, *arguments)`. The function calls `ready()` once it is connected.
Work = tuple[Callable[..., Any], tuple[Any, ...]]


def run_processes(workloads: Sequence[Work], timeout_s: float) -> list[Any]:
    """Run each function in its own process and return their results. `ready()` is a barrier for all the processes.

    Raise Refused with the error of the first function that fails, or Timeout after `timeout_s` seconds.
    """
    barrier = _CONTEXT.Barrier(len(workloads))
    children: list[tuple[SpawnProcess, Connection]] = []
    try:
        for function, arguments in workloads:
            reader, writer = _CONTEXT.Pipe(duplex=False)
            process = _CONTEXT.Process(
                target=_run, args=(function, arguments, barrier, writer, os.getpid()), daemon=True
            )
            process.start()
            writer.close()
            children.append((process, reader))
        return _gather([reader for _, reader in children], monotonic() + START_TIMEOUT_S + timeout_s)
    finally:
        for process, reader in children:
            reader.close()
            process.kill()
            process.join()


def _gather(readers: Sequence[Connection], deadline_s: float) -> list[Any]:
    """Return the result of each process, in the order of the pipes in `readers`.

    Raise Refused if a process fails, or Timeout if a result is still missing at `deadline_s`.
    """
    results: dict[Connection, Any] = {}
    has_failed = False
    while len(results) < len(readers):
        readable = wait(
            [reader for reader in readers if reader not in results], timeout=max(0.0, deadline_s - monotonic())
        )
        if not readable:
            raise Timeout("the clients of the benchmark did not end in time")

        for reader in readers:
            if reader in readable:
                is_ok, results[reader] = _receive(reader)
                has_failed = has_failed or not is_ok
                # A failure without a message means that the process was only waiting for another process, which failed.
                if not is_ok and results[reader] is not None:
                    raise Refused(results[reader])

    if has_failed:
        raise Refused("the clients of the benchmark were not ready in time")
    return [results[reader] for reader in readers]


def _receive(reader: Connection) -> tuple[bool, Any]:
    """Return (True, result) or (False, error message) for one process. The message may be None; see `_run`."""
    try:
        is_ok, value = reader.recv()
    except EOFError:
        return False, "a client of the benchmark died"
    return bool(is_ok), value


def _run(
    function: Callable[..., Any], arguments: tuple[Any, ...], barrier: Barrier, writer: Connection, parent_pid: int
) -> None:
    """Run `function` in a child process, and send (True, result) or (False, error message) to the parent.

    The message is None if the barrier broke, because another process failed or was not ready in time.
    """
    from threading import BrokenBarrierError

    end_with_parent(parent_pid)
    try:
        writer.send((True, function(lambda: barrier.wait(START_TIMEOUT_S), *arguments)))
    except BrokenBarrierError:
        writer.send((False, None))
    except Exception as error:  # Send any error to the parent, which raises it as Refused.
        # Release the processes that are waiting for this process.
        barrier.abort()
        writer.send((False, f"{type(error).__name__}: {error}"))
