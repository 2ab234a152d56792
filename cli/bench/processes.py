"""Runs the client processes of a benchmark. They start working at the same moment and exit with the command."""

from __future__ import annotations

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
READY_S: Final = 120.0  # Seconds to allow for 16 interpreters to start on a slow machine.

Ready = Callable[[], object]
# What one benchmark process runs: `function(ready, *arguments)`. The function calls `ready()` once it is connected.
Work = tuple[Callable[..., Any], tuple[Any, ...]]


def run_processes(works: Sequence[Work], patience_s: float) -> list[Any]:
    """Run each function in its own process and return their results. `ready()` is a barrier for all the processes.

    Raise Refused with the error of the first function that fails, or Timeout after `patience_s` seconds.
    """
    barrier = _CONTEXT.Barrier(len(works))
    members: list[tuple[SpawnProcess, Connection]] = []
    try:
        for function, arguments in works:
            here, there = _CONTEXT.Pipe(duplex=False)
            process = _CONTEXT.Process(
                target=_run, args=(function, arguments, barrier, there, os.getpid()), daemon=True
            )
            process.start()
            there.close()
            members.append((process, here))
        return _gather([here for _, here in members], monotonic() + READY_S + patience_s)
    finally:
        for process, here in members:
            here.close()
            process.kill()
            process.join()


def _gather(ends: Sequence[Connection], deadline: float) -> list[Any]:
    """Return the result of each process, in the order of the pipes in `ends`."""
    answers: dict[Connection, Any] = {}
    failed = False
    while len(answers) < len(ends):
        readable = wait([end for end in ends if end not in answers], timeout=max(0.0, deadline - monotonic()))
        if not readable:
            raise Timeout("the clients of the benchmark did not end in time")
        for end in ends:
            if end in readable:
                good, answers[end] = _receive(end)
                failed = failed or not good
                # A failure without a message means that the process was only waiting for another process, which failed.
                if not good and answers[end] is not None:
                    raise Refused(answers[end])
    if failed:
        raise Refused("the clients of the benchmark were not ready in time")
    return [answers[end] for end in ends]


def _receive(end: Connection) -> tuple[bool, Any]:
    try:
        good, value = end.recv()
    except EOFError:
        return False, "a client of the benchmark died"
    return bool(good), value


def _run(
    function: Callable[..., Any], arguments: tuple[Any, ...], barrier: Barrier, end: Connection, parent: int
) -> None:
    from threading import BrokenBarrierError

    end_with_parent(parent)
    try:
        end.send((True, function(lambda: barrier.wait(READY_S), *arguments)))
    except BrokenBarrierError:
        end.send((False, None))
    except Exception as error:  # Send any error to the parent, which raises it as Refused.
        barrier.abort()
        end.send((False, f"{type(error).__name__}: {error}"))
