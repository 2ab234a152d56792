"""Runs some cases on one system, and prints JSON with each case's measurement or the reason why the case failed."""

import json
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from time import perf_counter
from typing import Any

from job_systems.measure import WAIT_S, WORKERS
from job_systems.penstock_pool import pool_of

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

from .cases import CASES, Runner, ramp_task, warm_up
from .probes import PROBES


def start(system: str, stack: ExitStack) -> Runner:
    """Start a system, which runs until `stack` is closed."""
    executor: Executor
    broker = ("", 0)
    if system == "dask":
        return _start_dask(stack)
    if system in ("executor", "task"):
        daemon = stack.enter_context(PrivateDaemon())
        broker = (daemon.endpoint, daemon.pid)
        stack.enter_context(pool_of(daemon, ramp_task.__module__, allow=("*",)))
        client = stack.enter_context(penstock.connect(daemon.endpoint))
        if system == "task":
            return Runner(partial(_map_task, client), broker=broker)
        executor = penstock.Executor(client, pickled_results=True)
    elif system in ("local", "study"):
        executor = penstock.Executor.local("study" if system == "study" else None, max_workers=WORKERS)
    elif system == "loky":
        from joblib.externals import loky

        executor = loky.ProcessPoolExecutor(WORKERS)
    else:
        executor = ProcessPoolExecutor(WORKERS)
    return Runner(partial(stack.enter_context(executor).map, timeout=WAIT_S), broker=broker)


def _map_task(client: penstock.Client, _: object, starts: range, sizes: list[int]) -> list[Any]:
    """Call `ramp` as a task. The probes need no other function."""
    jobs = [ramp_task.submit(client, start=n, mb=mb) for n, mb in zip(starts, sizes, strict=True)]
    return [job.result(timeout=WAIT_S) for job in jobs]


def _start_dask(stack: ExitStack) -> Runner:
    from job_systems.dask_cluster import dask_client, map_in_chunks

    client = stack.enter_context(dask_client())
    scatter = partial(client.scatter, direct=True, hash=False)

    def run(function: Callable[..., Any], *columns: Any, chunksize: int = 1) -> Iterable[Any]:
        if chunksize > 1:
            return map_in_chunks(client, function, columns[0], chunksize)
        # Dask advises against large arguments in the task graph, so arrays go straight to the workers.
        arguments = [[scatter(item) if hasattr(item, "nbytes") else item for item in column] for column in columns]
        return client.gather(client.map(function, *arguments, pure=False), direct=True)

    return Runner(run, partial(scatter, broadcast=True))


def measure(runner: Runner, case: str, mb: int) -> float | str:
    """Return the seconds of a workload or the value of a probe. If the case fails, return the reason."""
    try:
        if case in PROBES:
            return PROBES[case](runner, mb)
        began_s = perf_counter()
        CASES[case][1](runner)
        list(runner.map(abs, [began_s]))  # Any work that the system has put off counts for this case.
        return perf_counter() - began_s
    except Exception as error:  # Each system raises its own exceptions.
        return f"{type(error).__name__}: {error}"


if __name__ == "__main__":
    system, mb, *cases = sys.argv[1:]
    with ExitStack() as stack:
        runner = start(system, stack)
        list(runner.map(warm_up, range(-4 * WORKERS, 0), [1] * 4 * WORKERS))
        found = {case: measure(runner, case, int(mb)) for case in cases}
    sys.stdout.write(f"\n{json.dumps(found)}\n")
