"""Converts large values in worker processes, so that the server goes on answering other requests.

A thread would not do, because the parsers of JSON and msgpack and the garbage collector hold the interpreter's lock.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import BrokenExecutor, Executor
from contextlib import suppress
from typing import Final

from ..common.errors import PenstockError

WORKER_MIN_BYTES: Final = 64 << 10  # Smaller values are converted at once, in the server's process.
HUGE_MIN_BYTES: Final = 1 << 20  # Values of this size have workers of their own, so smaller ones never wait for them.
WORKERS_PER_POOL: Final = 2

_pools: dict[bool, Executor] = {}  # The key says whether the pool is for huge values.


async def run_conversion[*Arguments, T](size: int, convert: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Return `convert(*arguments)`, which converts `size` bytes of data. A large conversion runs in a worker.

    The server pickles the arguments and unpickles the result, so both must hold large values only as bytes or text.
    """
    if size < WORKER_MIN_BYTES:
        return convert(*arguments)

    is_huge = size >= HUGE_MIN_BYTES
    # A signal that stops the server may reach the workers too, while requests are still being answered.
    with suppress(BrokenExecutor):
        return await _run_in_worker(is_huge, convert, *arguments)
    try:
        return await _run_in_worker(is_huge, convert, *arguments)
    except BrokenExecutor as error:
        hint = "try again, and check that the machine of `penstock web` has enough memory"
        raise PenstockError("the process that converts large values has died", hint) from error


async def _run_in_worker[*Arguments, T](is_huge: bool, convert: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    try:
        os.getcwd()
    except FileNotFoundError:  # An old release was deleted. No worker can start in a missing directory.
        os.chdir("/")

    if is_huge not in _pools:
        _pools[is_huge] = _create_pool()
    pool = _pools[is_huge]
    try:
        return await asyncio.get_running_loop().run_in_executor(pool, convert, *arguments)
    except BrokenExecutor:
        if _pools.get(is_huge) is pool:
            del _pools[is_huge]
        raise


async def stop_workers() -> None:
    """Stop the workers once their current conversions have finished."""
    while _pools:
        _, pool = _pools.popitem()
        await asyncio.to_thread(pool.shutdown, cancel_futures=True)


def _create_pool() -> Executor:
    from concurrent.futures import ProcessPoolExecutor  # Many servers never see a large value.
    from multiprocessing import get_context

    return ProcessPoolExecutor(WORKERS_PER_POOL, get_context("spawn"), _prepare_worker)


def _prepare_worker() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the whole group, but the server stops its workers.
    threading.Thread(target=_exit_with_server, daemon=True).start()


def _exit_with_server() -> None:
    """End this worker if the server is killed."""
    from multiprocessing import parent_process

    server = parent_process()
    assert server is not None
    server.join()
    os._exit(1)
